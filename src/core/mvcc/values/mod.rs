//! Packs large rows: compresses them, and writes them beside redb's pages. redb gets a [stub](stub) in their place.
//!
//! So each value is written once, in order, and a start or a compaction reads only stubs. Three rules keep this safe:
//!
//! 1. Values are durable before the commit with their stubs begins. After a crash, redb verifies only its own pages.
//! 2. A block is reused only when no reader can see a stub that points into it.
//! 3. A block is also kept for one more commit, because redb returns to the commit before a damaged one.
//!
//! # Compression and space
//!
//! * **Compression.** Each row is [compressed](compress) separately with zstd, with the dictionary of its resource. It
//!   is stored as it is unless that halves it.
//! * **Blocks.** Each commit begins a new block of 4 KiB.
//! * **Reuse.** A block is free when no view and neither of the last two commits has a stub for it. If the used blocks
//!   are less than half full, each commit moves some values out of sparse blocks.
//! * **Reads.** A read of only keys or sizes uses the stubs. Up to 4 MiB of frequently read rows are cached
//!   decompressed.

mod compress;
mod dictionary;
mod hot;
mod sampling;
mod source;
mod space;
mod stub;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use redb::{ReadTransaction, WriteTransaction};

use self::compress::Compressor;
use self::dictionary::Dictionaries;
pub(super) use self::dictionary::{Known, NO_DICTIONARY, UNCOMPRESSED};
use self::hot::Hot;
pub(crate) use self::source::PackedRow;
pub(super) use self::source::{Source, unpack};
use self::space::Space;
pub(super) use self::stub::{Stored, Stub};
use super::backend::{BUG, Trouble, append_rows};
use super::blocks::BLOCK_BYTES;
use super::layout::StoreFile;
use super::read::Revision;
use super::reader::Reader;
use super::row::{RowKey, header};
use crate::tunable::Tunable;

/// A row is packed if it has this many bytes beside its key. For less, a stub and a second read gain little.
const LARGE_BYTES: usize = 384;
/// Values are written in pieces of about this size.
const WRITE_BYTES: Tunable = Tunable::new(128 << 10, 4 << 10);
/// While blocks are sparse, a commit reads about this many bytes of stubs and values to move some.
const TIDIED_BYTES: Tunable = Tunable::new(256 << 10, 2 << 10);

/// The writer of one file's values.
pub(super) struct Values {
    file: StoreFile,
    /// Whether large rows are packed. The first one migrates the file.
    pub packs: bool,
    space: Space,
    dictionaries: Dictionaries,
    compressor: Compressor,
    hot: Arc<Hot>,
    run: Option<Run>,
    is_unsynced: bool,
    /// See [`Source::saved_bytes`].
    saved_bytes: i64,
    /// The commits that may still be read, oldest first. The last one is the newest commit.
    commits: VecDeque<Commit>,
    /// Where [`Values::tidy`] continues.
    tidy_from: Revision,
}

/// The free blocks that are being filled.
struct Run {
    /// Where `unwritten` belongs.
    offset: u64,
    unwritten: Vec<u8>,
    /// `None` at the end of the file.
    end: Option<u64>,
}

#[derive(Default)]
struct Commit {
    /// Each [`Source`] of this commit has a clone.
    pin: Arc<()>,
    /// The blocks that the next commit no longer needs.
    emptied: Vec<Range<u64>>,
}

impl std::fmt::Debug for Values {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Values")
    }
}

impl Values {
    pub(super) fn new(file: StoreFile) -> Values {
        Values::with(file, Dictionaries::default())
    }

    /// [`Values::restore`] must follow for each stub of the file, and then [`Values::restored`].
    pub(super) fn open(file: StoreFile, txn: &ReadTransaction) -> Result<Values, Trouble> {
        Ok(Values::with(file, Dictionaries::read(txn)?))
    }

    fn with(file: StoreFile, dictionaries: Dictionaries) -> Values {
        Values {
            packs: true,
            file,
            space: Space::default(),
            compressor: Compressor::new(&dictionaries),
            dictionaries,
            hot: Arc::new(Hot::new()),
            run: None,
            is_unsynced: false,
            saved_bytes: 0,
            commits: VecDeque::from([Commit::default()]),
            tidy_from: Revision::default(),
        }
    }

    /// Whether the file has format 3.
    pub(super) fn has_packed(&self) -> bool {
        self.file.is_shared()
    }

    /// The ranges of the file that are for values.
    pub(super) fn gaps(&self) -> io::Result<Vec<Range<u64>>> {
        self.file.gaps()
    }

    /// Returns `false` if the file cannot have this value.
    pub(super) fn restore(&mut self, stub: &Stub<'_>, gaps: &[Range<u64>]) -> bool {
        let Range { start, end } = stub.place();
        self.compressor.resume(header(stub.header).unwrap_or_default().key, stub.dictionary);
        start < end && gaps.iter().rev().any(|gap| gap.start <= start && end <= gap.end) && self.count(stub)
    }

    pub(super) fn restored(&mut self, gaps: Vec<Range<u64>>) {
        gaps.into_iter().for_each(|gap| self.space.free_unused(gap));
    }

    pub(super) fn source(&self) -> Source {
        let newest = self.commits.back().expect("the newest commit stays");
        let dictionaries = self.dictionaries.known.clone();
        Source {
            file: self.file.blocks.clone(),
            header: self.file.header(),
            dictionaries,
            saved_bytes: self.saved_bytes,
            hot: self.hot.clone(),
            _pin: newest.pin.clone(),
        }
    }

    /// Returns what redb gets for a row. [`Values::flush`] must come before redb writes again, because both take their
    /// space from the end of the file.
    pub(super) fn pack<'a>(&mut self, row: &'a [u8]) -> io::Result<Cow<'a, [u8]>> {
        let header = (self.packs && row.len() >= LARGE_BYTES).then(|| header(row)).flatten();
        let Some(header) = header.filter(|header| row.len() - header.key.len() >= LARGE_BYTES) else {
            return Ok(row.into());
        };
        let mut buffer = Vec::new();
        let (dictionary, packed) = self.compressor.pack((header.key, row), &mut self.dictionaries, &mut buffer);
        let stub = Stub {
            offset: 0,
            len: packed.len() as u32,
            checksum: crc32fast::hash(packed),
            dictionary,
            row_len: row.len().try_into().map_err(io::Error::other)?,
            row_hash: crc32c::crc32c(row),
            header: &stub::encode_header(&header),
        };
        self.place(stub, packed).map(Cow::Owned)
    }

    /// Like [`Values::pack`], for a row that is packed already. Returns its stub, with the new offset.
    pub(super) fn place(&mut self, mut stub: Stub<'_>, packed: &[u8]) -> io::Result<Vec<u8>> {
        if !self.file.is_shared() {
            self.file.share()?;
        }
        self.make_room(packed.len() as u64)?;
        let run = self.run.as_mut().expect("there is room");
        stub.offset = run.offset + run.unwritten.len() as u64;
        let fits = run.end.is_none_or(|end| stub.offset + packed.len() as u64 <= end);
        assert!(fits, "{BUG}: a value ends behind its free blocks");
        run.unwritten.extend_from_slice(packed);
        if run.unwritten.len() >= WRITE_BYTES.get() {
            let whole = run.unwritten.len() / BLOCK_BYTES as usize * BLOCK_BYTES as usize;
            self.file.blocks.write(run.offset, run.unwritten.drain(..whole).as_slice())?;
            run.offset += whole as u64;
        }
        self.is_unsynced = true;
        assert!(self.count(&stub), "a new value has free space and a dictionary");
        Ok(stub.encode())
    }

    /// Returns this file's number for a dictionary of another file. `None` if the bytes are no dictionary.
    pub(super) fn adopt(&mut self, dictionary: &[u8]) -> Option<u32> {
        self.dictionaries.add(dictionary)
    }

    /// Adds rows to a file that is not in use yet, and so needs no sync between values and stubs.
    pub(super) fn append<'a>(
        &mut self,
        txn: &WriteTransaction,
        rows: impl Iterator<Item = (RowKey, &'a [u8])>,
    ) -> Result<(), redb::Error> {
        let rows: Vec<_> = rows.map(|(key, row)| Ok((key, self.pack(row)?))).collect::<io::Result<_>>()?;
        self.flush()?;
        append_rows(txn, rows.iter().map(|(key, stored)| (*key, &**stored)))
    }

    /// Forgets a row that the next commit no longer has.
    pub(super) fn remove(&mut self, stored: &[u8]) {
        let Stored::Stub(stub) = Stored::parse(stored) else { return };
        self.saved_bytes -= stub.saved_bytes();
        self.dictionaries.release(stub.dictionary);
        self.commits.back_mut().expect("the newest commit stays").emptied.extend(self.space.remove(stub.place()));
    }

    /// Whether [`Values::tidy`] has work.
    pub(super) fn is_untidy(&self) -> bool {
        self.space.is_wasteful()
    }

    /// Moves some values out of blocks that are mostly unused. Returns their new stubs, for the next commit.
    pub(super) fn tidy(&mut self, reader: &Reader) -> io::Result<Vec<(Revision, Vec<u8>)>> {
        let (mut sparse, mut bytes) = (Vec::new(), 0);
        // What is unreadable stays where it is. Those who need it report the error.
        let _ = reader.for_each_stored(std::mem::take(&mut self.tidy_from), i64::MAX, |revision, stored| {
            if bytes >= TIDIED_BYTES.get() {
                self.tidy_from = revision;
                return Ok(false);
            }
            bytes += stored.len();
            if let Stored::Stub(stub) = Stored::parse(stored)
                && self.space.is_sparse(stub.place())
                && let Ok(packed) = reader.values().packed(&stub)
            {
                bytes += packed.len();
                sparse.push((revision, stored.to_vec(), packed));
            }
            Ok(true)
        });
        sometimes!(!sparse.is_empty(), "values moved out of sparse blocks");
        let moved = sparse.into_iter().map(|(revision, stored, packed)| {
            let Stored::Stub(stub) = Stored::parse(&stored) else { unreachable!("it was a stub") };
            self.remove(&stored);
            Ok((revision, self.place(stub, &packed)?))
        });
        moved.collect()
    }

    /// Writes all values so far. The next one begins a new block.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        let Some(Run { offset, mut unwritten, end }) = self.run.take() else { return Ok(()) };
        unwritten.resize(unwritten.len().next_multiple_of(BLOCK_BYTES as usize), 0);
        self.space.free(offset + unwritten.len() as u64..end.unwrap_or(0));
        if unwritten.is_empty() || mutation!(ValuesNotFlushed) {
            Ok(())
        } else {
            self.file.blocks.write(offset, &unwritten)
        }
    }

    /// Makes all values so far durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.flush()?;
        if std::mem::take(&mut self.is_unsynced) { self.file.blocks.sync_data() } else { Ok(()) }
    }

    pub(super) fn is_durable(&self) -> bool {
        self.run.is_none() && !self.is_unsynced
    }

    /// Frees the blocks and the dictionaries that nobody needs any more.
    pub(super) fn reclaim(&mut self) {
        self.dictionaries.drop_unused(|number| self.compressor.uses(number));
        while self.commits.len() > 2 && Arc::get_mut(&mut self.commits[0].pin).is_some() {
            let oldest = self.commits.pop_front().expect("there are several");
            let is_needed = Arc::strong_count(&oldest.pin) > 1 || self.commits.len() < 2;
            assert!(!is_needed, "{BUG}: blocks are freed that a reader or a recovery needs");
            oldest.emptied.into_iter().for_each(|run| self.space.free(run));
        }
    }

    /// Commits a transaction together with the dictionaries that its stubs need.
    pub(super) fn commit(&mut self, txn: WriteTransaction) -> Result<(), redb::Error> {
        self.dictionaries.record(&txn)?;
        txn.commit()?;
        self.dictionaries.committed();
        self.commits.push_back(Commit::default());
        Ok(())
    }

    fn count(&mut self, stub: &Stub<'_>) -> bool {
        self.saved_bytes += stub.saved_bytes();
        self.space.add(stub.place()) && self.dictionaries.acquire(stub.dictionary)
    }

    /// Ensures that the run has room for a value. The file grows only if no free blocks have.
    fn make_room(&mut self, bytes: u64) -> io::Result<()> {
        if self.run.as_ref().is_some_and(|run| run.end >= Some(run.offset + run.unwritten.len() as u64 + bytes)) {
            return Ok(());
        }
        let free = self.space.take(bytes);
        if free.is_none() && self.run.as_ref().is_some_and(|run| run.end.is_none()) {
            return Ok(());
        }
        self.flush()?;
        sometimes!(free.is_some(), "blocks of values reused");
        let offset = free.as_ref().map_or_else(|| self.file.end(), |free| Ok(free.start))?;
        self.run = Some(Run { offset, unwritten: Vec::new(), end: free.map(|free| free.end) });
        Ok(())
    }
}
