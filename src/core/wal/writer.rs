//! The writer of the log. It encodes each batch into a reusable buffer, and writes the batch with one `write_at`.
//! After a failed write or fsync, the writer refuses all further writes.

use std::sync::Arc;

use lockstep_proto::raftpb::{Entry, HardState};
use parking_lot::RwLock;
use prost::Message;

use super::error::Error;
use super::format::{
    HEADER_BYTES, Header, Kind, MARK_RECORD_BYTES, MAX_RECORD_BYTES, Position, RESERVE_BYTES, SnapshotMark, State,
    encode_mark, encode_record, encode_words, record_bytes, u32_at,
};
use super::index::{Index, Reader, Segment};
use super::sectors::{Sectors, file_bytes};
use super::segment::{Builder, Listing, Preparation, SPARES, Spare, join, segment_name, spare_name};
use crate::ports::disk::Disk;
use crate::tunable::Tunable;

const STATE_RECORD_BYTES: u64 = 64;
/// The size of a log's first segment. A member fills it with zeros before it serves, and most members never write more.
const FIRST_SEGMENT_BYTES: Tunable = Tunable::new(1 << 20, 2 << 10);
/// About what a file system writes to its journal when a sync covers blocks that were only reserved.
const JOURNAL_BYTES: Tunable = Tunable::new(16 << 10, 32);
/// A buffer that is larger than this is freed after use, so that one huge batch does not occupy memory permanently.
const BUFFER_KEPT_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of a segment in bytes. The first segments of a log begin with 1 MiB, and double up to this size. A
    /// segment is larger if its first batch does not fit.
    pub segment_bytes: u64,
    /// Whether writes are synced. This is `false` for `--unsafe-no-fsync`: then a crash of the machine may lose any
    /// data, or leave a log that cannot be opened.
    pub sync: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options { segment_bytes: 64 << 20, sync: true }
    }
}

impl Options {
    /// The size of the segment with this number.
    pub fn bytes_of(&self, sequence: u64) -> u64 {
        self.segment_bytes.min(FIRST_SEGMENT_BYTES.get_u64() << sequence.saturating_sub(1).min(32))
    }
}

/// The member and the cluster that the log belongs to. The caller checks that they are the expected ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    pub member_id: u64,
    pub cluster_id: u64,
}

/// The log of one member. Its guarantees are described in [`wal`](super).
#[derive(Debug)]
pub struct Wal {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: String,
    pub(super) options: Options,
    pub(super) metadata: Metadata,
    pub(super) state: State,
    pub(super) index: Arc<RwLock<Index>>,
    pub(super) file: Sectors,
    pub(super) path: String,
    /// The size of the current segment, without the checksums of its sectors.
    pub(super) size: u64,
    /// The position of the next record.
    pub(super) at: Position,
    /// The value of `at.offset` at the last sync. Everything below this offset is durable.
    pub(super) synced: u64,
    /// The value of `at.offset` after the last sync and its mark. If `at.offset` still has this value, there is
    /// nothing to sync.
    pub(super) clean: u64,
    pub(super) spares: Vec<String>,
    pub(super) preparation: Arc<Preparation>,
    pub(super) buffer: Vec<u8>,
    /// The number of bytes that were written since the log was opened.
    pub(super) written: u64,
    /// The number of syncs of these records.
    pub(super) syncs: u64,
    pub(super) failed: Option<String>,
}

impl Wal {
    /// Creates an empty log. The creation is atomic, and the log is durable when this function returns.
    pub fn create(disk: Arc<dyn Disk>, dir: &str, metadata: Metadata, options: Options) -> Result<Wal, Error> {
        disk.create_dir_all(dir).map_err(Error::io("create", dir))?;
        let listing = Listing::of(&*disk, dir)?;
        if !listing.sequences.is_empty() || listing.foreign.is_some() {
            return Err(Error::Exists { dir: dir.to_owned() });
        }
        let header = Header {
            sequence: 1,
            member_id: metadata.member_id,
            cluster_id: metadata.cluster_id,
            first_index: 1,
            previous_end: 0,
            previous_chain: 0,
            state: State::default(),
        };
        let bytes = options.bytes_of(1).max(file_bytes(HEADER_BYTES + RESERVE_BYTES));
        let builder = Builder { disk: &*disk, dir, bytes, sync: options.sync };
        let file = builder.build(&header, None)?;
        if options.sync {
            // The parent directories may be new as well, so their names must be made durable too.
            for (end, _) in dir.match_indices('/').chain([(0, "")]) {
                disk.sync_dir(&dir[..end]).map_err(Error::io("fsync", dir))?;
            }
        }
        let path = join(dir, &segment_name(1));
        let size = file.len().map_err(Error::io("get the length of", &path))?;
        let mut index = Index::new(1);
        index.segments.insert(1, Segment { file: file.clone(), path: path.clone(), end: HEADER_BYTES });
        Ok(Wal {
            dir: dir.to_owned(),
            options,
            metadata,
            state: State::default(),
            index: Arc::new(RwLock::new(index)),
            file,
            path,
            size,
            at: first_position(&header),
            synced: HEADER_BYTES,
            clean: HEADER_BYTES,
            spares: listing.spares,
            preparation: Arc::default(),
            buffer: Vec::new(),
            written: 0,
            syncs: 0,
            failed: None,
            disk,
        })
    }

    pub fn exists(disk: &dyn Disk, dir: &str) -> Result<bool, Error> {
        let listing = Listing::of(disk, dir)?;
        Ok(!listing.sequences.is_empty() || listing.foreign.is_some())
    }

    pub fn metadata(&self) -> Metadata {
        self.metadata
    }

    pub fn hard_state(&self) -> HardState {
        self.state.hard_state()
    }

    pub fn epoch(&self) -> u64 {
        self.state.epoch
    }

    /// The index of the oldest entry that can be read; `last_index() + 1` if there is none.
    pub fn first_index(&self) -> u64 {
        self.index.read().first
    }

    pub fn last_index(&self) -> u64 {
        self.index.read().last
    }

    /// How the size of the log is distributed over its entries. For each run of consecutive entries, in ascending
    /// order: the index of its last entry, and the run's approximate size in bytes.
    pub fn sizes(&self) -> Vec<(u64, u64)> {
        self.index.read().sizes()
    }

    /// The first index in the newest segments that together take at most about `bytes` bytes.
    pub fn first_within(&self, bytes: u64) -> u64 {
        let (index, mut left) = (self.index.read(), Some(bytes));
        let fitting = index.segments.keys().rev().take_while(|sequence| {
            left = left.and_then(|left| left.checked_sub(self.options.bytes_of(**sequence)));
            left.is_some()
        });
        index.first_from(fitting.last().map_or(self.at.sequence + 1, |oldest| *oldest))
    }

    /// The number of bytes of records written since the log was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written
    }

    /// Appends the entries, then the hard state, in one write. The entries must be consecutive. If the log already
    /// has entries with the index of the first new entry or a higher index, the new entries replace all of these.
    /// The data is durable only after [`Wal::sync`].
    pub fn append(&mut self, hard_state: Option<&HardState>, entries: &[Entry]) -> Result<(), Error> {
        self.check_usable()?;
        let entries = if mutation!(ConflictingSuffixKept) {
            &entries[entries.partition_point(|entry| entry.index() <= self.last_index())..]
        } else {
            entries
        };
        let need = self.check_entries(entries)?;
        let mut state = self.state;
        if let Some(hard_state) = hard_state {
            state.set_hard_state(hard_state);
        }
        if entries.is_empty() && state == self.state {
            return Ok(());
        }
        self.ensure_capacity(need + STATE_RECORD_BYTES)?;
        let mut at = self.at;
        self.buffer.clear();
        for entry in entries {
            encode_record(&mut self.buffer, &mut at, Kind::Entry, entry.encoded_len(), |out| entry.encode_raw(out));
        }
        if state != self.state {
            encode_words(&mut self.buffer, &mut at, Kind::HardState, &[state.term, state.vote, state.commit]);
        }
        let mut offset = self.at.offset;
        self.write(at)?;
        self.state = state;
        let mut index = self.index.write();
        let overwrites = entries.first().is_some_and(|entry| entry.index() <= index.last);
        sometimes!(overwrites, "conflicting suffix overwritten in the log");
        for entry in entries {
            index.push(entry.index(), at.sequence, offset);
            offset += record_bytes(entry.encoded_len() as u64);
        }
        Ok(())
    }

    /// Records the boot epoch, which is greater after each start of the member.
    pub fn append_epoch(&mut self, epoch: u64) -> Result<(), Error> {
        let state = State { epoch, ..self.state };
        self.append_state(state, Kind::Epoch, &[epoch])
    }

    /// Records that a snapshot replaces all entries of the log. The log continues after `snapshot.index`.
    pub fn append_snapshot(&mut self, snapshot: SnapshotMark) -> Result<(), Error> {
        if snapshot.index == u64::MAX {
            return Err(Error::Gap { index: snapshot.index, first: self.first_index(), last: self.last_index() });
        }
        let state = State { snapshot, ..self.state };
        self.append_state(state, Kind::Snapshot, &[snapshot.index, snapshot.term])?;
        self.index.write().restart_after(snapshot.index);
        Ok(())
    }

    /// Makes everything that was appended so far durable. After an error, it is not known what is durable, and the
    /// log refuses all further writes.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.make_durable()?;
        self.mark_durable()
    }

    /// The first half of [`Wal::sync`]: everything is durable, but no mark says so yet. The caller may already
    /// acknowledge the data, and must then call [`Wal::mark_durable`].
    pub fn make_durable(&mut self) -> Result<(), Error> {
        self.check_usable()?;
        if !self.is_unsynced() {
            return Ok(());
        }
        let result = self.builder().sync_file(&self.file, &self.path);
        sometimes!(result.is_err(), "fsync of the log failed");
        self.syncs += 1;
        if !mutation!(FsyncErrorIgnored) {
            self.keep(result)?;
        }
        Ok(())
    }

    /// The second half of [`Wal::sync`].
    pub fn mark_durable(&mut self) -> Result<(), Error> {
        if self.is_unsynced() { self.mark() } else { Ok(()) }
    }

    fn is_unsynced(&self) -> bool {
        self.at.offset != self.clean && self.options.sync
    }

    /// Reads the entries `low..high`, but stops before their encoded size exceeds `max_bytes`. Always returns at
    /// least one entry, unless the range is empty.
    pub fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, Error> {
        self.reader().read(low, high, max_bytes)
    }

    pub fn term(&self, index: u64) -> Result<u64, Error> {
        self.reader().term(index)
    }

    /// Returns a handle with which other threads can read entries.
    pub fn reader(&self) -> Reader {
        Reader::new(self.index.clone())
    }

    /// Releases the oldest segments, as long as they have only entries below `index`. Their files are recycled or
    /// deleted. The caller ensures that no member needs these entries.
    pub fn release_below(&mut self, index: u64) -> Result<(), Error> {
        self.check_usable()?;
        let needed = index.max(self.first_index());
        loop {
            let sequence = {
                let log = self.index.read();
                let (oldest, _) = log.segments.first_key_value().expect("a log has a segment");
                if *oldest == self.at.sequence || log.needs(*oldest, index) {
                    return Ok(());
                }
                *oldest
            };
            let result = self.release(sequence, needed);
            self.keep(result)?;
        }
    }

    /// Returns a job that prepares the next segment on another thread. Returns `None` if there is nothing to
    /// prepare, and while less than a quarter of the current segment is used: a member that writes little needs no
    /// second segment.
    pub fn spare(&self) -> Option<Spare> {
        let is_early = self.at.offset < self.size / 4;
        if is_early || self.failed.is_some() || !self.spares.is_empty() || !self.preparation.begin() {
            return None;
        }
        // Zeros spare each later sync a write to the journal. A segment below the full size is not recycled, so its
        // zeros are worth their bytes only if syncs are small.
        let bytes = self.options.bytes_of(self.at.sequence + 1);
        let fills = bytes == self.options.segment_bytes || self.written <= self.syncs * JOURNAL_BYTES.get_u64();
        Some(Spare {
            disk: self.disk.clone(),
            dir: self.dir.clone(),
            bytes,
            fills,
            sync: self.options.sync,
            preparation: self.preparation.clone(),
        })
    }

    /// Appends a mark after data that was just made durable. The mark itself becomes durable with the next sync.
    pub(super) fn mark(&mut self) -> Result<(), Error> {
        self.synced = self.at.offset;
        let mut at = self.at;
        // If the segment is full, no mark is needed: the header of the next segment says that this one was durable.
        if at.offset + RESERVE_BYTES <= self.size {
            self.buffer.clear();
            encode_mark(&mut self.buffer, &mut at);
            self.write(at)?;
        }
        self.clean = self.at.offset;
        Ok(())
    }

    fn append_state(&mut self, state: State, kind: Kind, words: &[u64]) -> Result<(), Error> {
        self.check_usable()?;
        self.ensure_capacity(STATE_RECORD_BYTES)?;
        let mut at = self.at;
        self.buffer.clear();
        encode_words(&mut self.buffer, &mut at, kind, words);
        self.write(at)?;
        self.state = state;
        Ok(())
    }

    fn check_usable(&self) -> Result<(), Error> {
        match &self.failed {
            None => Ok(()),
            Some(first) => Err(Error::Failed { dir: self.dir.clone(), first: first.clone() }),
        }
    }

    /// Checks that the entries can be appended, and returns the total size of their records.
    fn check_entries(&self, entries: &[Entry]) -> Result<u64, Error> {
        let (first, last) = {
            let index = self.index.read();
            (index.first, index.last)
        };
        let begin = entries.first().map_or(0, |entry| entry.index().clamp(first, last + 1));
        let mut need = 0;
        for (expected, entry) in (begin..).zip(entries) {
            let (index, bytes) = (entry.index(), entry.encoded_len() as u64);
            if index != expected {
                return Err(Error::Gap { index, first, last });
            }
            if bytes > MAX_RECORD_BYTES {
                return Err(Error::TooLarge { index, bytes, limit: MAX_RECORD_BYTES });
            }
            need += record_bytes(bytes);
        }
        Ok(need)
    }

    /// Begins a new segment if `need` bytes do not fit into the current one, or if that is retired.
    fn ensure_capacity(&mut self, need: u64) -> Result<(), Error> {
        if self.at.offset + need + RESERVE_BYTES <= self.size && !self.is_retired(self.at.sequence) {
            return Ok(());
        }
        let result = self.rotate(need);
        self.keep(result)
    }

    /// Begins the next segment. The current segment is completely durable before the next one gets its name, so
    /// only the last segment can have a torn tail.
    fn rotate(&mut self, need: u64) -> Result<(), Error> {
        if self.synced < self.at.offset {
            self.builder().sync_file(&self.file, &self.path)?;
            self.synced = self.at.offset;
        }
        assert_eq!(self.synced, self.at.offset, "only the last segment can have a torn tail");
        let header = Header {
            sequence: self.at.sequence + 1,
            member_id: self.metadata.member_id,
            cluster_id: self.metadata.cluster_id,
            first_index: self.last_index() + 1,
            previous_end: self.at.offset,
            previous_chain: self.at.chain,
            state: self.state,
        };
        let spare = self.spares.pop().or_else(|| self.preparation.take());
        sometimes!(spare.is_some(), "segment recycled");
        sometimes!(need + RESERVE_BYTES + HEADER_BYTES > self.options.segment_bytes, "segment made long for a batch");
        // A spare that came too late for the segment before is smaller. Clients would wait while it is made longer.
        let mut usual = self.options.bytes_of(header.sequence - u64::from(spare.is_some()));
        let is_late = spare.is_none() && self.preparation.is_running();
        if is_late {
            // This segment only bridges the time until the spare is ready, which takes the next size on the disk.
            usual = usual.min(file_bytes(self.size));
        }
        let bytes = usual.max(file_bytes(HEADER_BYTES + need + RESERVE_BYTES));
        let builder = Builder { bytes, ..self.builder() };
        let spare = match spare {
            // The log is written faster than the zeros, and all clients would wait for more of them.
            None if is_late || self.is_retired(self.at.sequence) => Some(builder.quick_spare()?),
            spare => spare,
        };
        let file = builder.build(&header, spare.as_deref())?;

        // Now that the name of the new segment is durable, append a record that says so to the old segment. If the
        // new file is missing later, recovery detects this.
        sometimes!("log went on in a new segment");
        let mut at = self.at;
        self.buffer.clear();
        encode_words(&mut self.buffer, &mut at, Kind::Next, &[header.sequence]);
        self.file.write_at(self.at.offset, &self.buffer).map_err(Error::io("write", &self.path))?;
        self.builder().sync_file(&self.file, &self.path)?;

        self.path = join(&self.dir, &segment_name(header.sequence));
        self.file = file.clone();
        self.size = file.len().map_err(Error::io("get the length of", &self.path))?;
        self.at = first_position(&header);
        self.synced = HEADER_BYTES;
        self.clean = HEADER_BYTES;
        let segment = Segment { file, path: self.path.clone(), end: HEADER_BYTES };
        self.index.write().segments.insert(header.sequence, segment);
        Ok(())
    }

    /// Recycles or deletes the file of the oldest segment. The removal of the file's old name is made durable before
    /// the file is written to again. Otherwise, the new contents could appear under the old name after a power
    /// failure. The entries from `needed` on must stay.
    fn release(&mut self, sequence: u64, needed: u64) -> Result<(), Error> {
        let Some(segment) = self.index.write().release(sequence) else { return Ok(()) };
        assert!(self.first_index() <= needed, "a released segment has no entry from {needed} on");
        let usual = self.options.segment_bytes;
        let reusable = segment.file.len().is_ok_and(|len| usual <= file_bytes(len) && len <= 2 * usual);
        if reusable && self.spares.len() < SPARES && !self.is_retired(sequence) {
            sometimes!("released segment kept as a spare");
            let spare = spare_name(sequence);
            self.disk.rename(&segment.path, &join(&self.dir, &spare)).map_err(Error::io("recycle", &segment.path))?;
            self.builder().sync_dir()?;
            self.spares.push(spare);
            return Ok(());
        }
        sometimes!("released segment removed");
        self.disk.remove(&segment.path).map_err(Error::io("remove", &segment.path))?;
        self.builder().sync_dir()
    }

    fn is_retired(&self, sequence: u64) -> bool {
        sequence <= self.index.read().retired
    }

    fn builder(&self) -> Builder<'_> {
        Builder { disk: &*self.disk, dir: &self.dir, bytes: self.options.segment_bytes, sync: self.options.sync }
    }

    /// Writes the buffer at the end of the log. The log then ends at `end`.
    fn write(&mut self, end: Position) -> Result<(), Error> {
        assert_eq!(self.at.offset + self.buffer.len() as u64, end.offset, "records follow each other without gaps");
        let fits = end.offset + MARK_RECORD_BYTES <= self.size;
        assert!(fits || mutation!(DiskFullIgnored), "a segment keeps room for the record that names the next one");
        let result = self.file.append_at(self.at.offset, &self.buffer, self.size);
        let result = result.map_err(Error::io("write", &self.path));
        self.keep(result)?;
        self.written += self.buffer.len() as u64;
        self.at = end;
        self.index.write().segments.entry(end.sequence).and_modify(|segment| segment.end = end.offset);
        if self.buffer.capacity() > BUFFER_KEPT_BYTES {
            self.buffer = Vec::new();
        }
        Ok(())
    }

    /// Returns `result` unchanged. Remembers the first error, after which the log refuses all writes.
    fn keep(&mut self, result: Result<(), Error>) -> Result<(), Error> {
        let is_full = matches!(result, Err(Error::Full { .. }));
        sometimes!(is_full, "log met a full disk");
        if is_full && mutation!(DiskFullIgnored) {
            return Ok(());
        }
        if let Err(error) = &result
            && self.failed.is_none()
        {
            self.failed = Some(error.to_string());
        }
        result
    }
}

/// The position of the first record after a header. Its CRC is seeded with the CRC of the header.
pub(super) fn first_position(header: &Header) -> Position {
    Position {
        sequence: header.sequence,
        offset: HEADER_BYTES,
        chain: u32_at(&header.encode(), HEADER_BYTES as usize - 4),
    }
}
