//! Reads and validates etcd's write-ahead log: its entries, the hard state, and the snapshots it refers to. Also writes
//! such a log.
//!
//! ```text
//! frames.rs    one file: frames, records, and the detection of a torn tail
//! request.rs   translates entries, including those of older releases
//! nested.rs    decodes txns that are nested too deeply for prost
//! write.rs     writes a log
//! ```
//!
//! Files are read in the order of their sequence numbers. A rolling CRC-32C covers the data of all records in all
//! files, and each file begins with the checksum of the files before it. Only the last file may end in the middle
//! of a record: a crash interrupted that write, so the record was never acknowledged. Any other damage is an error.
//! Memory holds only the positions of the entries.

mod frames;
pub mod nested;
pub mod request;
pub mod write;

use lockstep_proto::raftpb::{ConfState, Entry, EntryType, HardState};
use prost::Message;

use super::ReadAt;
use frames::{Frames, Next, Record};

/// The maximum length of a record. etcd never writes longer records, so a longer one is treated as damage.
pub(crate) const MAX_RECORD_BYTES: u64 = 64 << 20;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("reading {file}: {source}")]
    Io { file: String, source: std::io::Error },
    #[error(
        "{file} is damaged at offset {offset}: {what}; entries after it may have been acknowledged and cannot be \
         recovered: import another member's directory, or restore from a snapshot"
    )]
    Damaged { file: String, offset: u64, what: String },
    #[error("file {sequence:016x}-*.wal of the write-ahead log is missing: copy all of its files")]
    FileMissing { sequence: u64 },
    #[error(
        "there is no write-ahead log (*.wal): it is in another directory, or this is not the data directory of an \
         initialised etcd member"
    )]
    Empty,
    #[error("entry {index} is not in the write-ahead log, which holds entries {first} to {last}")]
    NoEntry { index: u64, first: u64, last: u64 },
}

/// One file of a log.
#[derive(Debug)]
pub struct File<S> {
    /// The file's name for error texts.
    pub name: String,
    pub sequence: u64,
    pub bytes: u64,
    pub data: S,
}

/// A snapshot record of the log. It has the index and term of a snapshot: the one from which the log starts, or one
/// that was taken later.
#[derive(Clone, PartialEq, Message)]
pub struct Mark {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(message, optional, tag = "3")]
    pub conf_state: Option<ConfState>,
}

/// The member that the log belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Metadata {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(uint64, tag = "2")]
    pub cluster_id: u64,
}

/// The position of an entry. The entry is read from this position when it is needed.
#[derive(Clone, Copy, Debug)]
struct Place {
    file: u32,
    offset: u64,
}

/// A validated log with random access to its entries.
#[derive(Debug)]
pub struct Log<S> {
    files: Vec<File<S>>,
    metadata: Metadata,
    hard_state: HardState,
    /// All snapshot records, in the order of the log.
    marks: Vec<Mark>,
    /// The index of the entry at `places[0]`.
    first: u64,
    places: Vec<Place>,
    torn: Option<String>,
}

impl<S: ReadAt> Log<S> {
    pub fn read(files: Vec<File<S>>) -> Result<Log<S>, Error> {
        if files.is_empty() {
            return Err(Error::Empty);
        }
        if let Some(pair) = files.windows(2).find(|pair| pair[0].sequence.checked_add(1) != Some(pair[1].sequence)) {
            return Err(Error::FileMissing { sequence: pair[0].sequence.saturating_add(1) });
        }
        let mut replay = Replay::default();
        for (at, file) in files.iter().enumerate() {
            replay.file(at as u32, file, at + 1 == files.len())?;
        }
        let Replay { metadata, hard_state, marks, first, places, torn, .. } = replay;
        let metadata = metadata.ok_or_else(|| damaged(&files[0], 0, "it has no metadata record"))?;
        Ok(Log { files, metadata, hard_state, marks, first, places, torn })
    }

    pub fn metadata(&self) -> Metadata {
        self.metadata
    }

    /// The last hard state in the log.
    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub fn marks(&self) -> &[Mark] {
        &self.marks
    }

    pub fn first_index(&self) -> u64 {
        self.first
    }

    pub fn last_index(&self) -> u64 {
        (self.first + self.places.len() as u64).saturating_sub(1)
    }

    /// Describes the torn record at the end of the log, if there was one. This record was left out.
    pub fn torn(&self) -> Option<&str> {
        self.torn.as_deref()
    }

    pub fn entry(&self, index: u64) -> Result<Entry, Error> {
        let none = || Error::NoEntry { index, first: self.first, last: self.last_index() };
        let at = index.checked_sub(self.first).and_then(|at| usize::try_from(at).ok()).ok_or_else(none)?;
        let place = self.places.get(at).ok_or_else(none)?;
        let file = &self.files[place.file as usize];
        let changed = || damaged(file, place.offset, "the file changed while it was read");
        let Next::Record { record, .. } = Frames::new(file).at(place.offset)? else { return Err(changed()) };
        Entry::decode(record.data()).ok().filter(|entry| entry.index() == index).ok_or_else(changed)
    }
}

fn damaged<S>(file: &File<S>, offset: u64, what: impl Into<String>) -> Error {
    Error::Damaged { file: file.name.clone(), offset, what: what.into() }
}

/// The state of the log up to the record that was read last.
#[derive(Default)]
struct Replay {
    /// The rolling checksum. If it is 0, a CRC record with any value is accepted, as in etcd: the first file of the
    /// log may continue older files that were deleted.
    crc: u32,
    metadata: Option<Metadata>,
    hard_state: HardState,
    marks: Vec<Mark>,
    first: u64,
    places: Vec<Place>,
    torn: Option<String>,
}

impl Replay {
    fn file<S: ReadAt>(&mut self, at: u32, file: &File<S>, is_last: bool) -> Result<(), Error> {
        let mut frames = Frames::new(file);
        loop {
            let offset = frames.offset();
            match frames.next(self.crc)? {
                Next::End => return Ok(()),
                Next::Record { record, crc } => {
                    self.crc = crc;
                    let place = Place { file: at, offset };
                    self.record(&record, place).map_err(|what| damaged(file, offset, what))?;
                }
                Next::Torn if is_last => {
                    self.torn =
                        Some(format!("{} ends at offset {offset} in a write that a crash cut short", file.name));
                    return Ok(());
                }
                Next::Torn => return Err(damaged(file, offset, "a record is incomplete, and another file follows")),
                Next::Damaged(what) => return Err(damaged(file, offset, what)),
            }
        }
    }

    fn record(&mut self, record: &Record, place: Place) -> Result<(), String> {
        let data = record.data();
        match record.kind {
            frames::METADATA => {
                let metadata = Metadata::decode(data).map_err(|e| format!("not a metadata record: {e}"))?;
                if self.metadata.is_some_and(|before| before != metadata) {
                    return Err("the log continues with another member's metadata".to_owned());
                }
                self.metadata = Some(metadata);
            }
            frames::ENTRY => {
                let entry = Entry::decode(data).map_err(|e| format!("not an entry: {e}"))?;
                self.entry(&entry, place)?;
            }
            frames::STATE => {
                let state = HardState::decode(data).map_err(|e| format!("not a hard state: {e}"))?;
                // The checksum does not cover the record's kind, so an entry with a corrupt kind could get here. An
                // entry with data also decodes as a hard state, but as one that encodes to fewer bytes.
                if state.encoded_len() != data.len() {
                    return Err("not a hard state".to_owned());
                }
                self.hard_state = state;
            }
            frames::CRC => {}
            frames::SNAPSHOT => {
                let mark = Mark::decode(data).map_err(|e| format!("not a snapshot record: {e}"))?;
                // If the snapshot is newer than all entries so far, it replaces them. Either the log starts from
                // this snapshot, or the member received it from a leader.
                if mark.index >= self.first + self.places.len() as u64 {
                    self.first = mark.index.checked_add(1).ok_or("a snapshot at the highest possible index")?;
                    self.places.clear();
                }
                self.marks.push(mark);
            }
            other => return Err(format!("unknown record type {other}")),
        }
        Ok(())
    }

    /// Adds an entry. If the log already has an entry with this index, that entry and all after it are replaced.
    fn entry(&mut self, entry: &Entry, place: Place) -> Result<(), String> {
        let index = entry.index();
        if index == 0 || index == u64::MAX || EntryType::try_from(entry.r#type.unwrap_or_default()).is_err() {
            return Err(format!("an entry with index {index} and type {}", entry.r#type.unwrap_or_default()));
        }
        // In a log by `etcdctl backup`, the record of its snapshot follows the entries after that snapshot.
        if self.places.is_empty() || index < self.first {
            self.first = index;
            self.places.clear();
        }
        let at = (index - self.first) as usize;
        if at > self.places.len() {
            let last = self.first + self.places.len() as u64 - 1;
            return Err(format!("entry {index} follows entry {last}"));
        }
        self.places.truncate(at);
        self.places.push(place);
        Ok(())
    }
}
