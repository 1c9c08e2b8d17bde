//! The names, headers and bodies of the objects in an archive.
//!
//! ```text
//! timelines/000001                               begins timeline 1
//! 000001/log/000000000000/0001/2345              the entries from index 12345 on, or a gap that begins there
//! 000001/snapshots/INDEX-LOGFROM-REVISION-TIME   completes a snapshot
//! 000001/parts/LOGFROM-ATTEMPT/000000            the bytes of a snapshot
//! 000001/clock/FIRST-FROM-TO                     the times go back with the log object FIRST
//! ```
//!
//! A log object is named after its first index alone. So two writers that continue from the same end compete for one
//! name, and the log of a timeline is a single chain.
//!
//! # Bodies and headers
//!
//! A body has at most about 8 MiB before compression; readers refuse more than 80 MiB. The body of a log object
//! contains:
//!
//! 1. the number of *moments*, and for each its index, revision and time in milliseconds since 1970, all as varints;
//! 2. the entries, each as a `raftpb.Entry` preceded by its length as a varint.
//!
//! Each object has a header in JSON:
//!
//! * `format`: 1. A reader refuses any other format, and ignores unknown fields.
//! * `kind`: `timeline`, `log`, `gap`, `part` or `snapshot`; or `clock`, which has no further field.
//! * `first`, `previous` of a log object: its first index, and the hash of the witness before it. A gap has `first`
//!   only.
//! * `attempt`, `number`, `parts`, `bytes` of parts and snapshots: a random ID of the upload; which part; how many
//!   parts and bytes.
//! * `writer_term`, `keys_id` of log objects, snapshots and parts, since 0.4.0: the writer's term as leader; a hash of
//!   its recipients, or 0.
//! * `history` of the same objects, since 0.5.0: `origin`, `seal` and `recovery` of the writer's history, once known.
//! * `end.timeline`: `number`, a random `id`, and `cluster_id`.
//! * `end.since`, `end.index`, `end.term`, `end.moment`: the log has no gap from `since` to `index`; its last term and
//!   moment.
//! * `end.witness`: `index` of the newest entry with a request, and `hash`: the first 8 bytes of the SHA-256 of its
//!   term (8 bytes, big-endian) and data.

use bytes::{Buf, Bytes};
use lockstep_proto::raftpb::{Entry, EntryType};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};
use serde::{Deserialize, Serialize};

use crate::interop::sha256::Sha256;
use crate::member::membership::history::History;
use crate::member::moments::Moment;
use crate::ports::bucket::Error;

pub const FORMAT: u64 = 1;
pub const TIMELINES: &str = "timelines";
/// No index, revision or time is higher, so sums of them cannot overflow.
const MOST: u64 = 1 << 62;

/// One history of one cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    pub number: u64,
    /// Random, because a number can be used again after its timeline was deleted.
    pub id: u64,
    pub cluster_id: u64,
}

/// The newest entry that contains a request. Its request id is random, so no other history has this entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    /// 0 if no such entry is known.
    pub index: u64,
    pub hash: u64,
}

/// Where the log of a timeline ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    pub timeline: Timeline,
    /// The log has no gap from this index on.
    pub since: u64,
    pub index: u64,
    pub term: u64,
    pub witness: Witness,
    /// The newest moment up to `index`.
    pub moment: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Kind {
    Timeline,
    /// `previous` is the hash of the witness before `first`.
    Log {
        first: u64,
        previous: u64,
    },
    /// The entries from `first` to the end were released before they were archived.
    Gap {
        first: u64,
    },
    Snapshot {
        attempt: u64,
        parts: u64,
        bytes: u64,
    },
    Part {
        attempt: u64,
        number: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    #[serde(flatten)]
    pub kind: Kind,
    /// The end of the log with this object. For a snapshot and its parts: when the snapshot was begun.
    pub end: End,
}

/// Further fields of a header. Objects of release 0.3.0 lack them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Writer {
    /// The term that the writer led. Its times for entries of earlier terms are only upper bounds.
    pub writer_term: Option<u64>,
    /// A hash of the keys for which the object is encrypted; 0 without encryption.
    pub keys_id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
}

/// The first moment of a log object is earlier than the moment before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockStep {
    /// The first index of that object.
    pub first: u64,
    pub from_ms: u64,
    pub to_ms: u64,
}

/// A complete snapshot, as its name describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub moment: Moment,
    /// The chain of log objects that continues the snapshot begins with this one.
    pub log_from: u64,
}

/// The body of a log object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Segment {
    pub moments: Vec<Moment>,
    pub entries: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: u64,
    #[serde(flatten)]
    rest: T,
}

#[derive(Serialize)]
struct Written {
    #[serde(flatten)]
    header: Header,
    #[serde(flatten)]
    writer: Writer,
}

#[derive(Deserialize)]
struct Version {
    format: u64,
}

impl Witness {
    /// The witness among these entries.
    pub fn of(entries: &[Entry]) -> Option<Witness> {
        let is_request = |entry: &&Entry| entry.r#type() == EntryType::EntryNormal && !entry.data().is_empty();
        let entry = entries.iter().rev().find(is_request)?;
        let mut hash = Sha256::default();
        hash.update(&entry.term().to_be_bytes());
        hash.update(entry.data());
        let hash = hash.finish().first_chunk().copied().map_or(0, u64::from_be_bytes);
        Some(Witness { index: entry.index(), hash })
    }
}

impl End {
    /// The end after a segment that continues this one.
    pub fn after(self, segment: &Segment) -> End {
        let Some(last) = segment.entries.last() else { return self };
        End {
            index: last.index(),
            term: last.term(),
            witness: Witness::of(&segment.entries).unwrap_or(self.witness),
            moment: segment.moments.last().copied().unwrap_or(self.moment),
            ..self
        }
    }
}

impl Header {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&Versioned { format: FORMAT, rest: self }).expect("a header has only numbers")
    }

    /// `name` is for errors.
    pub fn decode(name: &str, bytes: &[u8]) -> Result<Header, Error> {
        let damaged = |error| Error::damaged(name, format_args!("its header cannot be read: {error}"));
        let Version { format } = serde_json::from_slice(bytes).map_err(damaged)?;
        if format != FORMAT {
            let why = format!("it has format {format}, and this release reads only {FORMAT}; use a newer Lockstep");
            return Err(Error::damaged(name, why));
        }
        let header = serde_json::from_slice::<Versioned<Header>>(bytes).map_err(damaged)?.rest;
        let End { since, index, witness, moment, .. } = header.end;
        let is_ordered = match header.kind {
            Kind::Log { first, .. } | Kind::Gap { first } => first <= index,
            _ => true,
        };
        let is_small = [since, index, moment.revision as u64, moment.unix_ms].iter().all(|number| *number < MOST);
        if !is_ordered || !is_small || witness.index > index {
            return Err(Error::damaged(name, "its header contradicts itself"));
        }
        Ok(header)
    }

    /// Like [`Header::decode`], and checks that the object is the one of this timeline's log that begins at `index`.
    pub(crate) fn of_log(timeline: u64, index: u64, bytes: &[u8]) -> Result<Header, Error> {
        let name = log_name(timeline, index);
        let header = Header::decode(&name, bytes)?;
        let is_named = matches!(header.kind, Kind::Log { first, .. } | Kind::Gap { first } if first == index);
        if !is_named || header.end.timeline.number != timeline {
            return Err(Error::damaged(&name, "it was written under another name"));
        }
        Ok(header)
    }
}

impl Writer {
    pub(super) fn encode(self, header: Header) -> Vec<u8> {
        let rest = Written { header, writer: self };
        serde_json::to_vec(&Versioned { format: FORMAT, rest }).expect("a header has only numbers")
    }

    pub(super) fn of(header: &[u8]) -> Writer {
        serde_json::from_slice(header).unwrap_or_default()
    }
}

impl ClockStep {
    pub(super) const HEADER: &[u8] = br#"{"format":1,"kind":"clock"}"#;

    pub fn name(&self, timeline: u64) -> String {
        format!("{}-{}-{}", clock_bound(timeline, self.first), self.from_ms, self.to_ms)
    }

    pub fn parse(timeline: u64, name: &str) -> Option<ClockStep> {
        let [first, from_ms, to_ms] = numbers(name)?;
        Some(ClockStep { first, from_ms, to_ms }).filter(|step| step.name(timeline) == name)
    }
}

impl Snapshot {
    pub fn name(&self, timeline: u64) -> String {
        let Moment { index, revision, unix_ms } = self.moment;
        format!("{}/{index:020}-{}-{revision}-{unix_ms}", snapshots_folder(timeline), self.log_from)
    }

    pub fn parse(timeline: u64, name: &str) -> Option<Snapshot> {
        let [index, log_from, revision, unix_ms] = numbers(name)?;
        let snapshot = Snapshot { moment: Moment { index, revision: revision as i64, unix_ms }, log_from };
        (snapshot.name(timeline) == name && (1..=index + 1).contains(&log_from)).then_some(snapshot)
    }
}

impl Segment {
    pub fn encode(&self) -> Vec<u8> {
        let entry_bytes: usize = self.entries.iter().map(|entry| entry.encoded_len() + 4).sum();
        let mut out = Vec::with_capacity(entry_bytes + 20 * self.moments.len() + 10);
        encode_varint(self.moments.len() as u64, &mut out);
        for Moment { index, revision, unix_ms } in &self.moments {
            [*index, *revision as u64, *unix_ms].into_iter().for_each(|number| encode_varint(number, &mut out));
        }
        for entry in &self.entries {
            entry.encode_length_delimited(&mut out).expect("a vector grows");
        }
        out
    }

    /// Decodes the body of the object that begins at index `first`.
    pub fn decode(first: u64, mut body: Bytes) -> Result<Segment, String> {
        let mut segment = Segment::default();
        let mut next = || decode_varint(&mut body).ok().filter(|number| *number < MOST).ok_or("a moment is invalid");
        for _ in 0..next()? {
            let moment = Moment { index: next()?, revision: next()? as i64, unix_ms: next()? };
            if moment.index < segment.moments.last().map_or(first, |last| last.index + 1) {
                return Err("its moments are out of order".to_owned());
            }
            segment.moments.push(moment);
        }
        while body.has_remaining() {
            let expected = first.saturating_add(segment.entries.len() as u64);
            let entry = Entry::decode_length_delimited(&mut body).ok().filter(|entry| entry.index() == expected);
            segment.entries.push(entry.ok_or_else(|| format!("entry {expected} is invalid"))?);
        }
        Ok(segment)
    }
}

pub fn timeline_name(timeline: u64) -> String {
    format!("{TIMELINES}/{timeline:06}")
}

pub fn parse_timeline_name(name: &str) -> Option<u64> {
    number(name.rsplit('/').next()?).filter(|timeline| timeline_name(*timeline) == name)
}

pub(crate) fn timeline_folder(timeline: u64) -> String {
    format!("{timeline:06}")
}

/// The timeline in whose folder an object lies.
pub(super) fn timeline_of(name: &str) -> Option<u64> {
    let (folder, _) = name.split_once('/')?;
    number(folder).filter(|timeline| timeline_folder(*timeline) == folder)
}

pub(super) fn clock_folder(timeline: u64) -> String {
    format!("{timeline:06}/clock")
}

/// The steps of all log objects before `first` have smaller names than this.
pub(super) fn clock_bound(timeline: u64, first: u64) -> String {
    format!("{}/{first:020}", clock_folder(timeline))
}

pub fn snapshots_folder(timeline: u64) -> String {
    format!("{timeline:06}/snapshots")
}

pub fn log_folder(timeline: u64) -> String {
    format!("{timeline:06}/log")
}

pub(crate) fn parts_folder(timeline: u64) -> String {
    format!("{timeline:06}/parts")
}

/// The index is split, so that no directory of a file system gets more than 10,000 names.
pub fn log_name(timeline: u64, first: u64) -> String {
    format!("{}/{:012}/{:04}/{:04}", log_folder(timeline), first / 100_000_000, first / 10_000 % 10_000, first % 10_000)
}

pub fn parse_log_name(timeline: u64, name: &str) -> Option<u64> {
    let digits = name.strip_prefix(&log_folder(timeline))?.replace('/', "");
    number(&digits).filter(|first| log_name(timeline, *first) == name)
}

/// The parts of all snapshots whose log begins before `log_from` have smaller names than this.
pub(crate) fn parts_bound(timeline: u64, log_from: u64) -> String {
    format!("{}/{log_from:020}", parts_folder(timeline))
}

pub(super) fn attempt_folder(timeline: u64, log_from: u64, attempt: u64) -> String {
    format!("{}-{attempt:016x}", parts_bound(timeline, log_from))
}

pub fn part_name(timeline: u64, log_from: u64, attempt: u64, number: u64) -> String {
    format!("{}/{number:06}", attempt_folder(timeline, log_from, attempt))
}

/// The numbers in the last part of a name.
fn numbers<const N: usize>(name: &str) -> Option<[u64; N]> {
    name.rsplit('/').next()?.split('-').map(number).collect::<Option<Vec<u64>>>()?.try_into().ok()
}

fn number(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|number| *number < MOST)
}
