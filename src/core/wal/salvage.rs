//! Reads the entries that are left of a damaged log. Nothing is written.
//!
//! A record can be verified without those before it, so the scan continues at the next valid one after damage. A torn
//! tail is left out by the rules of [`wal`](super), and is no damage.
//!
//! A lost record may have replaced earlier entries. These are therefore kept only if they were committed, or if the
//! next readable entry has the same term as the last of them. This also holds if the end of the log is lost.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use lockstep_proto::raftpb::Entry;
use prost::Message;

use super::cursor::Cursor;
use super::error::Error;
use super::format::{HEADER_BYTES, Header, Kind, PREFIX_BYTES, Position, Prefix, u32_at, words};
use super::sectors::{SECTOR_BYTES, Sectors, verifies};
use super::segment::{Listing, join, segment_name};
use super::writer::{Metadata, first_position};
use crate::bit_flip::Corrector;
use crate::ports::disk::{Disk, DiskFile, Open, read_with_retry};

const SCAN_BYTES: u64 = 16 << 10;
static ZEROS: [u8; SCAN_BYTES as usize] = [0; SCAN_BYTES as usize];
/// The offset in a mark of the chain that it continues.
const MARK_CHAIN_AT: u64 = 16;

/// The readable entries of a log. Only their positions are in memory.
#[derive(Debug, Default)]
pub struct Log {
    /// `None` if no header is readable.
    pub metadata: Option<Metadata>,
    /// The last entry that the log is known to have had.
    pub last_index: u64,
    /// Whether the end of the log is missing or damaged, so that it may have had later entries.
    pub is_cut: bool,
    /// The index and the term of the last snapshot that has replaced all entries; zeros if none is known.
    pub snapshot: (u64, u64),
    /// Whether it has the epoch of a boot.
    pub(crate) has_booted: bool,
    /// That of its last hard state.
    pub(crate) term: u64,
    segments: BTreeMap<u64, (Sectors, String)>,
    /// In ascending order, with gaps.
    places: Vec<Place>,
    commit: u64,
    /// The commit index at the first damage since the last entry.
    commit_at_damage: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Place {
    index: u64,
    term: u64,
    at: Position,
}

/// A segment's file, in whose sectors a flipped bit is corrected. An unreadable sector reads as a corrupt one.
#[derive(Debug)]
struct Corrected {
    file: Arc<dyn DiskFile>,
    sequence: u64,
    corrector: Corrector,
}

impl Log {
    /// Fails if a file cannot be opened, has a newer format, or is etcd's or another member's. `report` gets the number
    /// of scanned segments, and that of all.
    pub fn read(
        disk: &dyn Disk,
        dir: &str,
        corrector: &Corrector,
        report: &mut dyn FnMut(u64, u64),
    ) -> Result<Log, Error> {
        let listing = Listing::of(disk, dir)?;
        if let Some(name) = &listing.foreign {
            let what = "it is a file of etcd's log, which `lockstepctl import --from-etcd` converts".to_owned();
            return Err(Error::NotOurs { file: join(dir, name), what });
        }
        let (mut log, mut end) =
            (Log { is_cut: true, ..Log::default() }, Position { sequence: 0, offset: 0, chain: 0 });
        for (nth, &sequence) in listing.sequences.iter().enumerate() {
            report(nth as u64, listing.sequences.len() as u64);
            let path = join(dir, &segment_name(sequence));
            let file = disk.open(&path, Open::Existing).map_err(Error::io("open", &path))?;
            let file = Sectors::new(Arc::new(Corrected { file, sequence, corrector: corrector.clone() }));
            let mut cursor = Cursor::new(file.clone(), &path)?;
            let header = match cursor.header() {
                Err(error @ Error::NewerFormat { .. }) if matches!(file.corrupt_sector(0, HEADER_BYTES), Ok(None)) => {
                    return Err(error);
                }
                header => header.ok().filter(|header| header.sequence == sequence),
            };
            let continues = end.sequence + 1 == sequence && header.is_some_and(|next| next.previous_end <= end.offset);
            if !continues {
                log.damage();
            }
            let mut start = Position { sequence, offset: HEADER_BYTES, chain: 0 };
            if let Some(header) = &header {
                log.begin(header, &path)?;
                start = first_position(header);
            }
            end = log.scan(&mut cursor, start, nth + 1 == listing.sequences.len())?;
            log.segments.insert(sequence, (file, path));
        }
        // No entry follows that could confirm the uncommitted ones. `last_index` stays, so they count as lost.
        if let Some(commit) = log.commit_at_damage.or(log.is_cut.then_some(log.commit)) {
            log.keep_up_to(commit);
        }
        log.last_index = log.last_index.max(log.commit);
        Ok(log)
    }

    /// The last entry to which the log leads without a gap, for a store that has applied the entry `index`.
    pub fn reach(&self, index: u64) -> u64 {
        let later = self.places_from(index.saturating_add(1)).iter();
        index + later.enumerate().take_while(|(nth, place)| place.index == index + 1 + *nth as u64).count() as u64
    }

    pub fn term(&self, index: u64) -> Option<u64> {
        self.places_from(index).first().filter(|place| place.index == index).map(|place| place.term)
    }

    /// Consecutive entries of about `max_bytes`, from the first readable one at or after `index`. Empty at the end.
    pub fn entries(&self, index: u64, max_bytes: usize) -> Result<Vec<Entry>, Error> {
        let places = self.places_from(index);
        let Some(first) = places.first() else { return Ok(Vec::new()) };
        let (file, path) = &self.segments[&first.at.sequence];
        let (mut cursor, mut entries, mut bytes) = (Cursor::new(file.clone(), path)?, Vec::new(), 0);
        for (place, next) in places.iter().zip(first.index..) {
            if bytes > max_bytes || place.index != next || place.at.sequence != first.at.sequence {
                break;
            }
            let entry = cursor.record(place.at)?.and_then(|record| Entry::decode(record.payload).ok());
            let entry = entry.ok_or_else(|| Error::corrupt(path, place.at.offset, "a second read gives other data"))?;
            bytes += entry.encoded_len();
            entries.push(entry);
        }
        Ok(entries)
    }

    fn places_from(&self, index: u64) -> &[Place] {
        &self.places[self.places.partition_point(|place| place.index < index)..]
    }

    /// Takes over the state of the log from a segment's header.
    fn begin(&mut self, header: &Header, path: &str) -> Result<(), Error> {
        let metadata = Metadata { member_id: header.member_id, cluster_id: header.cluster_id };
        if *self.metadata.get_or_insert(metadata) != metadata {
            let what = "another member has written the segments before it".to_owned();
            return Err(Error::NotOurs { file: path.to_owned(), what });
        }
        self.places.retain(|place| place.index > header.state.snapshot.index && place.index < header.first_index);
        self.snapshot = (header.state.snapshot.index, header.state.snapshot.term);
        self.has_booted |= header.state.epoch > 0;
        self.term = header.state.term;
        (self.last_index, self.commit, self.is_cut) =
            (header.first_index.saturating_sub(1), header.state.commit, false);
        Ok(())
    }

    /// Returns the end of the segment's last valid record.
    fn scan(&mut self, cursor: &mut Cursor, mut at: Position, is_last: bool) -> Result<Position, Error> {
        loop {
            while let Some(record) = cursor.record(at)? {
                self.take(at, record.kind, record.payload);
                at = record.next;
            }
            // For other segments, the next header tells whether this is the end.
            let is_corrupt = is_last && (cursor.corrupt_sector(at)?.is_some() || is_truncated(cursor, at)?);
            let is_durable = !is_last || is_corrupt || find(cursor, at, Some(Kind::Mark))?.is_some();
            let next = if is_durable { find(cursor, at, None)? } else { None };
            if is_corrupt || next.is_some() {
                self.damage();
            }
            let Some(next) = next else { return Ok(at) };
            at = next;
        }
    }

    fn take(&mut self, at: Position, kind: Kind, payload: &[u8]) {
        match kind {
            Kind::Entry => match Entry::decode(payload) {
                Ok(entry) if (1..u64::MAX).contains(&entry.index()) => {
                    self.push(Place { index: entry.index(), term: entry.term(), at });
                }
                _ => self.damage(),
            },
            Kind::HardState => [self.term, _, self.commit] = words(payload).unwrap_or([self.term, 0, self.commit]),
            Kind::Snapshot => {
                self.places.clear();
                self.snapshot = words::<2>(payload).unwrap_or_default().into();
                (self.last_index, self.is_cut) = words::<2>(payload).map_or((0, true), |[index, _]| (index, false));
            }
            // Until the header of that segment is read.
            Kind::Next => self.is_cut = true,
            Kind::Epoch => self.has_booted = true,
            Kind::Mark => {}
        }
    }

    fn push(&mut self, place: Place) {
        self.keep_up_to(place.index - 1);
        if let Some(commit) = self.commit_at_damage.take()
            && self.places.last().is_some_and(|last| last.term != place.term)
        {
            self.keep_up_to(commit);
        }
        self.places.push(place);
        (self.last_index, self.is_cut) = (place.index, false);
    }

    fn keep_up_to(&mut self, index: u64) {
        while self.places.pop_if(|place| place.index > index).is_some() {}
    }

    fn damage(&mut self) {
        self.commit_at_damage = self.commit_at_damage.or(Some(self.commit));
        self.is_cut = true;
    }
}

impl DiskFile for Corrected {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    /// [`Sectors`] reads only whole sectors.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let is_read = self.file.read_at(offset, out).is_ok();
        let size = SECTOR_BYTES as usize;
        for (sector, at) in out.chunks_exact_mut(size).zip((offset..).step_by(size)) {
            if is_read || read_with_retry(&*self.file, at, sector).is_ok() {
                self.corrector.verify((u128::from(self.sequence) << 64) | u128::from(at), sector, verifies);
            } else {
                sector.fill(0xff);
            }
        }
        Ok(())
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn reserve(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

/// Whether the file ends within the record at `at`. A segment always has room behind its last record.
fn is_truncated(cursor: &mut Cursor, at: Position) -> Result<bool, Error> {
    let prefix = cursor.bytes(at.offset, PREFIX_BYTES)?.and_then(|bytes| Prefix::decode(bytes, at.sequence));
    Ok(at.offset + prefix.map_or(PREFIX_BYTES, |prefix| prefix.record_bytes()) > cursor.len())
}

/// The first valid record from `from` on, of this kind or of any.
fn find(cursor: &mut Cursor, from: Position, wanted: Option<Kind>) -> Result<Option<Position>, Error> {
    let (mut start, step) = (from.offset, PREFIX_BYTES as usize);
    while start + PREFIX_BYTES <= cursor.len() {
        let count = SCAN_BYTES.min((cursor.len() - start) / PREFIX_BYTES * PREFIX_BYTES);
        let chunk = cursor.bytes(start, count)?.filter(|chunk| **chunk != ZEROS[..chunk.len()]).unwrap_or_default();
        let prefixes = chunk.chunks_exact(step).zip((start..).step_by(step));
        let found = prefixes.filter_map(|(bytes, offset)| Some((offset, Prefix::decode(bytes, from.sequence)?.kind)));
        let found: Vec<(u64, Kind)> = found.filter(|(_, kind)| wanted.is_none_or(|wanted| wanted == *kind)).collect();
        for (offset, kind) in found {
            let chain_at = if kind == Kind::Mark { offset + MARK_CHAIN_AT } else { offset - 4 };
            let Some(chain) = cursor.bytes(chain_at, 4)?.map(|bytes| u32_at(bytes, 0)) else { continue };
            let at = Position { offset, chain, ..from };
            if cursor.record(at)?.is_some() {
                return Ok(Some(at));
            }
        }
        start += count;
    }
    Ok(None)
}
