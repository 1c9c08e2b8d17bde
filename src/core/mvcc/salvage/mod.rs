//! Reads what is left of a damaged store. Nothing is written.
//!
//! Each byte that is returned has passed a checksum. An invalid page leaves a [`Hole`], whose bounds are known from the
//! page above it. An invalid packed row leaves its [`Head`].

mod tree;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use lockstep_proto::mvccpb::KeyValue;
use zstd::zstd_safe::{DCtx, DDict};

use self::tree::{Item, Pages, Tree};
use super::backend::{FORMAT, META_CONSISTENT_INDEX, META_FINISHED_COMPACT, META_SCHEDULED_COMPACT, OpenError};
use super::overlay::Bucket;
use super::read::Revision;
use super::row::{encode, parse_row_key, without_value};
use super::values::{NO_DICTIONARY, Stored, Stub, UNCOMPRESSED};
use crate::bit_flip::Corrector;
use crate::ports::disk::{Disk, Open};

/// The state of a store at one of its commits.
pub struct Commit {
    pages: Rc<Pages>,
    rows: Tree,
    dictionaries: BTreeMap<u32, DDict<'static>>,
    buckets: BTreeMap<Bucket, Table>,
}

/// What is left of a bucket.
#[derive(Debug, Default)]
pub struct Table {
    pub entries: BTreeMap<Vec<u8>, Vec<u8>>,
    pub holes: Vec<Hole<Vec<u8>>>,
}

/// The keys of a table that may be missing. `None` is no bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hole<K> {
    pub after: Option<K>,
    pub up_to: Option<K>,
}

/// A row whose value is unreadable.
#[derive(Clone, Debug)]
pub struct Head {
    pub revision: Revision,
    /// All fields but the value.
    pub kv: KeyValue,
    /// The [`hash_of`] the whole row.
    pub hash: u32,
}

#[derive(Debug)]
pub enum Found<'a> {
    Row(Revision, &'a [u8]),
    Head(Head),
    Hole(Hole<Revision>),
}

/// The commits whose list of tables is readable, the newest first: redb keeps two. A missing file has none. Fails if
/// the file cannot be opened, has a newer format, or is etcd's.
pub fn commits(disk: &dyn Disk, path: &str, corrector: &Corrector) -> Result<Vec<Commit>, OpenError> {
    let io = |source| OpenError::Io { path: path.to_owned(), doing: "opening", source };
    if !disk.exists(path).map_err(io)? {
        return Ok(Vec::new());
    }
    let pages = Rc::new(Pages::open(disk.open(path, Open::Existing).map_err(io)?, path, corrector.clone())?);
    let mut commits = Vec::new();
    for tables in pages.commits(path)? {
        let tables = Table::read(&pages, tables);
        let tree = |name: &str| tables.entries.get(name.as_bytes()).and_then(|value| Tree::of_table(value));
        let table = |name: &str| Table::read(&pages, tree(name).unwrap_or_default());
        let format = table("lockstep").fixed(b"format").map(u32::from_be_bytes);
        if let Some(found) = format.filter(|found| *found > FORMAT) {
            return Err(OpenError::Newer { path: path.to_owned(), found, known: FORMAT });
        }
        let Some(rows) = tree("key").filter(|_| tables.holes.is_empty()) else { continue };
        let dictionaries = table("lockstepDictionaries").entries.into_iter().filter_map(|(number, bytes)| {
            Some((u32::from_le_bytes(number.try_into().ok()?), DDict::try_create(&bytes)?))
        });
        let buckets = Bucket::EVERY.into_iter().map(|bucket| (bucket, table(bucket.name()))).collect();
        commits.push(Commit { pages: pages.clone(), rows, dictionaries: dictionaries.collect(), buckets });
    }
    Ok(commits)
}

/// The hash of a row, as a stub has it.
pub fn hash_of(row: &[u8]) -> u32 {
    crc32c::crc32c(row)
}

impl Commit {
    pub fn table(&self, bucket: Bucket) -> &Table {
        &self.buckets[&bucket]
    }

    /// The consistent index. `None` if it is lost.
    pub fn index(&self) -> Option<u64> {
        let meta = self.table(Bucket::Meta);
        meta.fixed(META_CONSISTENT_INDEX).map(u64::from_be_bytes).or(meta.holes.is_empty().then_some(0))
    }

    /// The revision of the last compaction, finished or not; 0 if there was none. `None` if it may be lost.
    pub fn compacted(&self) -> Option<i64> {
        let meta = self.table(Bucket::Meta);
        let revision = |key: &[u8]| meta.entries.get(key).and_then(|value| parse_row_key(value)).unwrap_or_default();
        meta.holes.is_empty().then(|| revision(META_SCHEDULED_COMPACT).main.max(revision(META_FINISHED_COMPACT).main))
    }

    /// The number of rows, with those that are lost.
    pub fn row_count(&self) -> u64 {
        self.rows.len
    }

    /// Calls `f` in the order of revisions.
    pub fn for_each_row<E>(&self, mut f: impl FnMut(Found<'_>) -> Result<(), E>) -> Result<(), E> {
        let mut context = DCtx::create();
        let bound = |key: Option<Vec<u8>>| parse_row_key(&key?);
        self.pages.walk(self.rows, &mut |item: Item<'_>| {
            let (revision, stored) = match item {
                Item::Pair(key, stored) => (parse_row_key(key), Stored::parse(stored)),
                Item::Hole(hole) => return f(Found::Hole(Hole { after: bound(hole.after), up_to: bound(hole.up_to) })),
            };
            match (revision, stored) {
                (None, _) => f(Found::Hole(Hole::default())),
                (Some(revision), Stored::Row(row)) => f(Found::Row(revision, row)),
                (Some(revision), Stored::Stub(stub)) => match self.unpack(&stub, &mut context) {
                    Some(row) => f(Found::Row(revision, &row)),
                    None => f(match without_value(stub.header, revision) {
                        Ok(kv) => Found::Head(Head { revision, kv, hash: stub.row_hash }),
                        Err(_) => Found::Hole(Hole::default()),
                    }),
                },
            }
        })
    }

    fn unpack(&self, stub: &Stub<'_>, context: &mut DCtx<'_>) -> Option<Vec<u8>> {
        let mut packed = self.pages.read(stub.offset, stub.len.into())?;
        let is_valid = |packed: &[u8]| crc32fast::hash(packed) == stub.checksum;
        if !self.pages.corrector.verify(stub.offset.into(), &mut packed, is_valid) {
            return None;
        }
        let mut row: Vec<u8> = Vec::with_capacity(stub.row_len as usize);
        match stub.dictionary {
            UNCOMPRESSED => row = packed,
            NO_DICTIONARY => _ = context.decompress(&mut row, &packed).ok()?,
            number => _ = context.decompress_using_ddict(&mut row, &packed, self.dictionaries.get(&number)?).ok()?,
        }
        (hash_of(&row) == stub.row_hash).then_some(row)
    }
}

impl Table {
    fn read(pages: &Pages, tree: Tree) -> Table {
        let mut table = Table::default();
        let Ok(()) = pages.walk(tree, &mut |item: Item<'_>| {
            match item {
                Item::Pair(key, value) => _ = table.entries.insert(key.to_vec(), value.to_vec()),
                Item::Hole(hole) => table.holes.push(hole),
            }
            Ok::<(), Infallible>(())
        });
        table
    }

    fn fixed<const N: usize>(&self, key: &[u8]) -> Option<[u8; N]> {
        self.entries.get(key)?.as_slice().try_into().ok()
    }
}

impl<K: Ord> Hole<K> {
    pub fn contains(&self, key: &K) -> bool {
        self.after.as_ref().is_none_or(|after| after < key) && self.up_to.as_ref().is_none_or(|up_to| key <= up_to)
    }
}

impl Head {
    /// The row, if this is its value.
    pub fn row_with(&self, value: &Bytes) -> Option<Bytes> {
        let row = encode(&KeyValue { value: value.clone(), ..self.kv.clone() });
        (hash_of(&row) == self.hash).then_some(row)
    }
}
