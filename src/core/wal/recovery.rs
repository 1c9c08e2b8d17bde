//! Opens a log: verifies its records, cuts off a torn tail, and refuses a corrupt log.
//!
//! [`wal`](super) explains the rules that distinguish a torn tail from corruption. Only this file implements them.

mod stale;

use std::sync::Arc;

use lockstep_proto::raftpb::{Entry, HardState};
use parking_lot::RwLock;
use prost::Message;

use super::cursor::Cursor;
use super::error::Error;
use super::format::{
    HEADER_BYTES, Header, Kind, MARK_RECORD_BYTES, PREFIX_BYTES, Position, Prefix, SnapshotMark, State, verify_mark,
    words,
};
use super::index::{Index, Segment};
use super::sectors::{Sectors, whole_sectors};
use super::segment::{Builder, Listing, SPARES, join, segment_name};
use super::writer::{Metadata, Options, Wal, first_position};
use crate::ports::disk::{Disk, Open};
use crate::tunable::Tunable;

const COPY_BYTES: Tunable = Tunable::new(256 << 10, 4 << 10);
const SCAN_BYTES: u64 = 16 << 10;
static ZEROS: [u8; SCAN_BYTES as usize] = [0; SCAN_BYTES as usize];

/// The contents of a log when it was opened.
#[derive(Debug)]
pub struct Recovered {
    pub metadata: Metadata,
    pub hard_state: HardState,
    /// The last recorded boot epoch; zero if there is none.
    pub epoch: u64,
    /// The snapshot that the log continues from; zeros if there is none.
    pub snapshot: SnapshotMark,
    /// The index of the oldest entry in the files.
    pub first_index: u64,
    pub last_index: u64,
    /// The entries from `keep_from` on, an index that the caller passes to [`Wal::open`].
    pub entries: Vec<Entry>,
    /// For each run of entries with the same term: the index of its first entry, and the term. Covers all entries
    /// in the files.
    pub term_runs: Vec<(u64, u64)>,
    /// Describes the torn tail that was cut off, if there was one. In rare cases the tail is old data of a recycled
    /// segment, in which eight bytes look like the start of a record. At a boot, it also names stale segments.
    pub repaired: Option<String>,
}

impl Wal {
    /// Reads whose log is in `dir`. A member may be writing it.
    pub fn owner(disk: &dyn Disk, dir: &str) -> Result<Metadata, Error> {
        let segments = open_segments(disk, dir, &Listing::of(disk, dir)?)?;
        let (_, oldest) = segments.first().expect("there is one");
        Ok(Metadata { member_id: oldest.member_id, cluster_id: oldest.cluster_id })
    }

    /// Opens the log in `dir`: verifies all records, cuts off a torn tail, and makes all remaining records durable.
    /// Entries below `keep_from` are verified, but not kept in memory.
    pub fn open(disk: Arc<dyn Disk>, dir: &str, options: Options, keep_from: u64) -> Result<(Wal, Recovered), Error> {
        let listing = Listing::of(&*disk, dir)?;
        let segments = open_segments(&*disk, dir, &listing)?;
        let (_, oldest) = segments.first().expect("there is one");
        let metadata = Metadata { member_id: oldest.member_id, cluster_id: oldest.cluster_id };
        let mut replay = Replay::new(oldest, keep_from);

        for (position, (segment, header)) in segments.iter().enumerate() {
            let Some((_, next)) = segments.get(position + 1) else { break };
            replay.index.segments.insert(header.sequence, Segment { end: next.previous_end, ..segment.clone() });
            check_middle(&mut replay, segment, header, next)?;
        }
        let (last, header) = segments.last().expect("there is one");
        let tail = check_last(&mut replay, last, header, dir)?;
        replay.index.segments.insert(header.sequence, Segment { end: tail.end.offset, ..last.clone() });

        let builder = Builder { disk: &*disk, dir, bytes: options.segment_bytes, sync: options.sync };
        let repaired = settle(&builder, last, &tail)?;
        last.file.uncache();
        let spares = tidy(&disk, dir, listing)?;
        if options.sync {
            builder.sync_dir()?;
        }
        let recovered = Recovered {
            metadata,
            hard_state: replay.state.hard_state(),
            epoch: replay.state.epoch,
            snapshot: replay.state.snapshot,
            first_index: replay.index.first,
            last_index: replay.index.last,
            entries: replay.entries,
            term_runs: replay.term_runs,
            repaired,
        };
        let mut wal = Wal {
            dir: dir.to_owned(),
            options,
            metadata,
            state: replay.state,
            index: Arc::new(RwLock::new(replay.index)),
            file: last.file.clone(),
            path: last.path.clone(),
            size: tail.len,
            at: tail.end,
            synced: tail.end.offset,
            clean: tail.end.offset,
            spares,
            preparation: Arc::default(),
            buffer: Vec::new(),
            written: 0,
            syncs: 0,
            failed: None,
            disk,
        };
        if options.sync && tail.end.offset > tail.synced_to + MARK_RECORD_BYTES {
            wal.mark()?;
        }
        Ok((wal, recovered))
    }
}

/// Opens every segment and checks that together they are one unbroken log of one member.
fn open_segments(disk: &dyn Disk, dir: &str, listing: &Listing) -> Result<Vec<(Segment, Header)>, Error> {
    if let Some(name) = &listing.foreign {
        let what = "it is a file of etcd's log, which `lockstepctl import --from-etcd` converts".to_owned();
        return Err(Error::NotOurs { file: join(dir, name), what });
    }
    if listing.sequences.is_empty() {
        return Err(Error::NotFound { dir: dir.to_owned() });
    }
    let mut segments: Vec<(Segment, Header)> = Vec::new();
    for sequence in &listing.sequences {
        if let Some((_, before)) = segments.last()
            && before.sequence + 1 != *sequence
        {
            let file = join(dir, &segment_name(before.sequence + 1));
            return Err(Error::MissingSegment { file, why: "the segments before and after it exist".into() });
        }
        let path = join(dir, &segment_name(*sequence));
        let file = disk.open(&path, Open::Existing).map_err(Error::io("open", &path))?;
        let file = Sectors::new(file);
        let header = Cursor::new(file.clone(), &path)?.with_read_ahead(0).header()?;
        if header.sequence != *sequence || header.sequence == u64::MAX || header.first_index == 0 {
            return Err(Error::corrupt(&path, 0, format!("its header is that of segment {:016x}", header.sequence)));
        }
        if let Some((_, before)) = segments.last()
            && (before.member_id, before.cluster_id) != (header.member_id, header.cluster_id)
        {
            let what = format!(
                "it was written by member {:x} of cluster {:x}, the one before it by member {:x} of cluster {:x}",
                header.member_id, header.cluster_id, before.member_id, before.cluster_id
            );
            return Err(Error::NotOurs { file: path, what });
        }
        segments.push((Segment { file, path, end: HEADER_BYTES }, header));
    }
    Ok(segments)
}

/// Verifies a segment that another segment follows. The header of the next segment says where this one ends.
/// Everything below that offset was durable, so an invalid record below it is corruption.
fn check_middle(replay: &mut Replay, segment: &Segment, header: &Header, next: &Header) -> Result<(), Error> {
    let mut cursor = Cursor::new(segment.file.clone(), &segment.path)?;
    let mut at = first_position(header);
    while at.offset < next.previous_end {
        let Some(record) = cursor.record(at)? else {
            sometimes!("corruption refused in a finished segment");
            return Err(Error::corrupt(
                &segment.path,
                at.offset,
                "a record's checksum is wrong, and another segment follows",
            ));
        };
        let after = record.next;
        replay.apply(&segment.path, at, record.kind, record.payload)?;
        at = after;
    }
    if at.offset != next.previous_end || at.chain != next.previous_chain {
        return Err(Error::corrupt(&segment.path, at.offset, "the next segment does not continue this one"));
    }
    if replay.state != next.state || replay.index.last + 1 != next.first_index {
        return Err(Error::corrupt(
            &segment.path,
            at.offset,
            "the state at its end differs from the one in the next segment's header",
        ));
    }
    Ok(())
}

/// The end of the log, and what follows it in the last segment.
struct Tail {
    end: Position,
    len: u64,
    /// The offset of the last mark, or the end of the header if there is no mark. Everything below this offset was
    /// durable.
    synced_to: u64,
    leftovers: Leftovers,
}

/// The remains of an interrupted write after the end of the log.
#[derive(Default)]
struct Leftovers {
    /// The offset at which the last record in the remains ends, according to its prefix; the record itself may be
    /// incomplete. Zero if there is no record.
    end: u64,
    /// Whether the remains contain a record other than a mark. Marks hold no data, so nothing is lost if only marks
    /// are cut off.
    records: bool,
}

/// Verifies the last segment, and finds the end of the log.
fn check_last(replay: &mut Replay, segment: &Segment, header: &Header, dir: &str) -> Result<Tail, Error> {
    let zeros_from = segment.file.zeros_from();
    let mut cursor = Cursor::new(segment.file.clone(), &segment.path)?;
    let mut at = first_position(header);
    let mut synced_to = HEADER_BYTES;
    while let Some(record) = cursor.record(at)? {
        let (next, kind) = (record.next, record.kind);
        replay.apply(&segment.path, at, kind, record.payload)?;
        if kind == Kind::Mark {
            synced_to = at.offset;
        }
        if kind == Kind::Next {
            let file = join(dir, &segment_name(header.sequence + 1));
            return Err(Error::MissingSegment {
                file,
                why: format!("{} ends with a record that names it", segment.path),
            });
        }
        at = next;
    }
    if let Some(sector) = cursor.corrupt_sector(at)?.filter(|_| !mutation!(CorruptionCutOff)) {
        let what = format!("the checksum of the sector at offset {sector} is wrong");
        return Err(Error::corrupt(&segment.path, at.offset, what));
    }
    let leftovers = scan_after(&mut cursor, &segment.path, at, zeros_from)?;
    Ok(Tail { end: at, len: cursor.len(), synced_to, leftovers })
}

/// Scans the rest of the segment after `end`, the end of the last valid record. Fails if a mark follows, which
/// proves that the invalid record at `end` was durable. Otherwise, returns what an interrupted write has left there.
/// No record begins at or after `zeros_from`.
fn scan_after(cursor: &mut Cursor, path: &str, end: Position, zeros_from: u64) -> Result<Leftovers, Error> {
    let mut leftovers = Leftovers::default();
    let mut offset = end.offset;
    while offset + PREFIX_BYTES <= cursor.len() && offset < zeros_from {
        let count = SCAN_BYTES.min((cursor.len() - offset) / PREFIX_BYTES * PREFIX_BYTES);
        let chunk = cursor.bytes(offset, count)?.unwrap_or_default();
        // A fast path: most segments contain only zeros after their last record.
        let found: Vec<(u64, Prefix)> = if chunk == &ZEROS[..chunk.len()] {
            Vec::new()
        } else {
            let prefixes = chunk.chunks_exact(PREFIX_BYTES as usize).zip((offset..).step_by(PREFIX_BYTES as usize));
            prefixes.filter_map(|(bytes, at)| Some((at, Prefix::decode(bytes, end.sequence)?))).collect()
        };
        for (at, prefix) in found {
            let record = if prefix.kind == Kind::Mark { cursor.bytes(at, MARK_RECORD_BYTES)? } else { None };
            let synced_to = record.and_then(|record| verify_mark(record, end.sequence, at));
            if let Some(synced_to) = synced_to.filter(|upto| *upto > end.offset && !mutation!(CorruptionCutOff)) {
                sometimes!("corruption refused before a mark");
                let what = format!("a record's checksum is wrong, and everything below offset {synced_to} was durable");
                return Err(Error::corrupt(path, end.offset, what));
            }
            leftovers.end = cursor.len().min(at + prefix.record_bytes()).max(leftovers.end);
            leftovers.records |= prefix.kind != Kind::Mark;
        }
        offset += count;
    }
    Ok(leftovers)
}

/// Overwrites the torn tail with zeros, so that it can never be mistaken for records. Makes the records before the
/// tail durable. Returns a message if records were cut off.
fn settle(builder: &Builder<'_>, segment: &Segment, tail: &Tail) -> Result<Option<String>, Error> {
    let (end, leftovers) = (tail.end.offset, &tail.leftovers);
    // If the fsync of an earlier recovery has failed, its zeros are only in the page cache, and the disk has the tail.
    let mut wiped = leftovers.end.max(segment.file.wiped_to(end).map_err(Error::io("read", &segment.path))?);
    let torn = wiped > end;
    if leftovers.records && mutation!(TornTailRefused) {
        return Err(Error::corrupt(&segment.path, end, "a record's checksum is wrong"));
    }
    sometimes!(leftovers.records, "torn tail repaired");
    sometimes!(leftovers.end > end && !leftovers.records, "torn mark wiped");
    if torn {
        fill(&segment.file, &segment.path, end, wiped, |_, _| Ok(()))?;
        // `fill` writes zeros up to the end of a sector. If this sector boundary separates the length of a record
        // from its kind, the length becomes zero, but the kind remains. Zero is a valid length, so these bytes may
        // now look like the start of a record, even if their former length was invalid. Scan again to find such
        // bytes, and overwrite them too.
        loop {
            let mut cursor = Cursor::new(segment.file.clone(), &segment.path)?;
            let again = scan_after(&mut cursor, &segment.path, tail.end, u64::MAX)?;
            if again.end <= wiped {
                break;
            }
            fill(&segment.file, &segment.path, end, again.end, |_, _| Ok(()))?;
            wiped = again.end;
        }
    }
    // Records after the last mark may be only in the page cache. After a failed fsync of an earlier process, the
    // kernel may even treat their pages as clean, so that the next fsync would not write them. Writing the records
    // again makes the pages dirty.
    if builder.sync && (end > tail.synced_to || torn) {
        sometimes!(end > tail.synced_to + MARK_RECORD_BYTES, "tail without a mark made durable again");
        let file = &segment.file;
        fill(file, &segment.path, tail.synced_to, end, |offset, out| {
            file.read_at(offset, out).map_err(Error::io("read", &segment.path))
        })?;
        builder.sync_file(file, &segment.path)?;
    }
    Ok(leftovers.records.then(|| {
        let cut = leftovers.end - end;
        format!(
            "{}: cut off {cut} bytes at offset {end}, probably the remains of a write that a crash interrupted",
            segment.path
        )
    }))
}

/// Overwrites `from..to` in chunks. Each chunk consists of zeros, which `source` may replace by data.
fn fill(
    file: &Sectors,
    path: &str,
    from: u64,
    to: u64,
    source: impl Fn(u64, &mut [u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut buffer = Vec::new();
    let mut offset = from;
    while offset < to {
        buffer.clear();
        // A write fills the rest of its last sector with zeros. So only the last chunk may end within a sector: any
        // other chunk would erase data that `source` has not read yet.
        let end = to.min(whole_sectors(offset + COPY_BYTES.get_u64()));
        buffer.resize((end - offset) as usize, 0);
        source(offset, &mut buffer)?;
        file.write_at(offset, &buffer).map_err(Error::io("write", path))?;
        offset += buffer.len() as u64;
    }
    Ok(())
}

/// Removes temporary files of an earlier process, and spare files beyond the maximum. Returns the names of the
/// remaining spare files.
fn tidy(disk: &Arc<dyn Disk>, dir: &str, listing: Listing) -> Result<Vec<String>, Error> {
    let mut spares = listing.spares;
    let surplus = spares.split_off(spares.len().min(SPARES));
    sometimes!(!listing.leftovers.is_empty(), "half-made segment removed at boot");
    sometimes!(!spares.is_empty(), "spare segment found at boot");
    for name in listing.leftovers.iter().chain(&surplus) {
        let path = join(dir, name);
        disk.remove(&path).map_err(Error::io("remove", &path))?;
    }
    Ok(spares)
}

/// The state of the log while its records are replayed.
struct Replay {
    keep_from: u64,
    state: State,
    index: Index,
    entries: Vec<Entry>,
    term_runs: Vec<(u64, u64)>,
}

impl Replay {
    fn new(oldest: &Header, keep_from: u64) -> Replay {
        let index = Index::new(oldest.first_index);
        Replay { keep_from, state: oldest.state, index, entries: Vec::new(), term_runs: Vec::new() }
    }

    /// Applies a record with a correct checksum. If its contents are invalid all the same, this is corruption.
    fn apply(&mut self, path: &str, at: Position, kind: Kind, payload: &[u8]) -> Result<(), Error> {
        let invalid = |what: String| Error::corrupt(path, at.offset, what);
        let length = || invalid(format!("a {kind:?} record has {} bytes", payload.len()));
        match kind {
            Kind::Entry => {
                let entry =
                    Entry::decode(payload).map_err(|error| invalid(format!("an entry cannot be decoded: {error}")))?;
                let last = self.index.last;
                if entry.index() == 0 || entry.index() > last.saturating_add(1) || entry.index() == u64::MAX {
                    return Err(invalid(format!("entry {} follows entry {last}", entry.index())));
                }
                self.push(at, entry);
            }
            Kind::HardState => {
                let [term, vote, commit] = words(payload).ok_or_else(length)?;
                self.state = State { term, vote, commit, ..self.state };
            }
            Kind::Epoch => [self.state.epoch] = words(payload).ok_or_else(length)?,
            Kind::Snapshot => {
                let [index, term] = words(payload).ok_or_else(length)?;
                if index == u64::MAX {
                    return Err(invalid("a snapshot's index is out of range".into()));
                }
                self.state.snapshot = SnapshotMark { index, term };
                self.index.restart_after(index);
                self.entries.clear();
                self.term_runs.clear();
            }
            Kind::Mark | Kind::Next => {}
        }
        Ok(())
    }

    fn push(&mut self, at: Position, entry: Entry) {
        let index = entry.index();
        sometimes!(index <= self.index.last, "recovery dropped a conflicting suffix");
        self.index.push(index, at.sequence, at.offset);
        while self.term_runs.last().is_some_and(|run| run.0 >= index) {
            self.term_runs.pop();
        }
        if self.term_runs.last().is_none_or(|run| run.1 != entry.term()) {
            self.term_runs.push((index, entry.term()));
        }
        let kept = self.entries.partition_point(|kept| kept.index() < index);
        self.entries.truncate(kept);
        if index >= self.keep_from {
            self.entries.push(entry);
        }
    }
}
