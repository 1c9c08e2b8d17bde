//! Reads what is left of a damaged store. Nothing is written.
//!
//! Each byte that is returned has passed a checksum. An invalid page leaves a [`Hole`], whose bounds are known from the
//! page above it. An invalid packed row leaves its [`Head`]. The one exception is [`Commit::for_each_loose_row`].

mod live;
mod search;
mod searched;
mod tree;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;
use zstd::zstd_safe::{DCtx, DDict};

pub use self::live::{Checked, FileCheck};
use self::search::Search;
use self::tree::{Item, Node, Pages, Tree};
use super::backend::{FORMAT, META_CONSISTENT_INDEX, META_FINISHED_COMPACT, META_SCHEDULED_COMPACT, OpenError};
use super::overlay::Bucket;
use super::read::Revision;
use super::row::{ROW_KEY_LEN, encode, parse_row_key, without_value};
use super::values::{NO_DICTIONARY, Stored, Stub, UNCOMPRESSED};
use crate::bit_flip::Corrector;
use crate::ports::disk::{Disk, Open};

/// The names of the table of rows, and of the one with the store's format.
const ROWS: &str = "key";
const ABOUT: &str = "lockstep";
/// No cluster reaches this revision, so a row above it is damaged.
const MOST_REVISION: i64 = 1 << 62;

/// The state of a store at one of its commits.
pub struct Commit {
    /// Whether it was found without the file's header, so that the store may have had later commits.
    pub is_searched: bool,
    pages: Rc<Pages>,
    rows: Tree,
    /// The holes before and behind `rows`, if that tree may be only a part. They include the holes at its ends.
    sides: [Option<Hole<Revision>>; 2],
    dictionaries: BTreeMap<u32, DDict<'static>>,
    buckets: BTreeMap<Bucket, Table>,
    /// Apart from that of `pages`, so that each walk of a tree finds the same holes.
    loose: OnceCell<Search>,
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
    /// That of the lost page, which is 1 for a root. 0 if the hole is no page.
    depth: usize,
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

/// The commits whose list of tables is readable, the newest first: redb keeps two. If it has neither, the file is
/// searched. A missing file has none. Fails if the file cannot be opened, has a newer format, or is etcd's.
pub fn commits(disk: &dyn Disk, path: &str, corrector: &Corrector) -> Result<Vec<Commit>, OpenError> {
    let io = |source| OpenError::Io { path: path.to_owned(), doing: "opening", source };
    if !disk.exists(path).map_err(io)? {
        return Ok(Vec::new());
    }
    let pages = Rc::new(Pages::open(disk.open(path, Open::Existing).map_err(io)?, path, corrector.clone())?);
    let mut commits = Vec::new();
    for tables in pages.commits(path)? {
        commits.extend(Commit::read(&pages, tables, path)?);
    }
    if commits.is_empty() { searched::commits(&pages, path) } else { Ok(commits) }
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
        self.table(Bucket::Meta).index()
    }

    /// The revision of the last compaction, finished or not; 0 if there was none. `None` if it may be lost.
    pub fn compacted(&self) -> Option<i64> {
        self.table(Bucket::Meta).compacted()
    }

    /// The number of rows, with those that are lost; 0 if the list of tables is lost.
    pub fn row_count(&self) -> u64 {
        self.rows.len
    }

    /// Calls `f` in the order of revisions.
    pub fn for_each_row<E>(&self, mut f: impl FnMut(Found<'_>) -> Result<(), E>) -> Result<(), E> {
        let mut context = DCtx::create();
        let bound = |key: Option<Vec<u8>>| parse_row_key(&key?);
        let [before, behind] = self.sides;
        before.into_iter().try_for_each(|hole| f(Found::Hole(hole)))?;
        self.pages.walk(self.rows, &mut |item: Item<'_>| match item {
            Item::Pair(key, stored) => match parse_row_key(key) {
                // A page may have become readable since the sides were chosen.
                Some(revision) if self.sides.iter().flatten().any(|side| side.contains(&revision)) => Ok(()),
                Some(revision) => self.with_row(revision, stored, &mut context, &mut f),
                None => f(Found::Hole(Hole::default())),
            },
            Item::Hole(Hole { after, up_to, depth }) => {
                let hole = Hole { after: bound(after), up_to: bound(up_to), depth };
                let is_at_side = before.is_some_and(|side| hole.up_to.is_some() && hole.up_to <= side.up_to)
                    || behind.is_some_and(|side| hole.after >= side.after);
                if is_at_side { Ok(()) } else { f(Found::Hole(hole)) }
            }
        })?;
        behind.into_iter().try_for_each(|hole| f(Found::Hole(hole)))
    }

    /// If the hole is a lost branch, calls `f` in order with the rows in it that any leaf of the file has. The branch
    /// had the checksums of its leaves, so these rows may be damaged, or may have been compacted.
    pub fn for_each_loose_row<E>(
        &self,
        hole: Hole<Revision>,
        mut f: impl FnMut(Revision, Found<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let leaves = || &self.loose.get_or_init(|| Search::of(&self.pages)).leaves_of_rows;
        let is_branch = match self.pages.last_key(self.rows) {
            _ if self.sides.contains(&Some(hole)) => true,
            Some((_, depth_of_leaves)) => (1..depth_of_leaves).contains(&hole.depth),
            None => hole.depth == 1 && leaves().iter().all(|leaf| leaf.rows < self.rows.len),
        };
        if !is_branch {
            return Ok(());
        }
        // Rows are only appended and removed. So an outdated leaf has all rows that are left between its ends.
        let (mut rest, mut context) = (hole, DCtx::create());
        for leaf in leaves().iter().take_while(|leaf| hole.up_to.is_none_or(|up_to| leaf.first <= up_to)) {
            if Some(leaf.last) <= rest.after {
                continue;
            }
            let page = self.pages.read(leaf.place.start, leaf.place.end - leaf.place.start).unwrap_or_default();
            for (key, stored) in Node::of(&page, Some(ROW_KEY_LEN)).and_then(|node| node.pairs()).unwrap_or_default() {
                let Some(revision) = parse_row_key(key).filter(|revision| rest.contains(revision)) else { continue };
                self.with_row(revision, stored, &mut context, |found| {
                    if !found.is_plausible_at(revision) {
                        return Ok(());
                    }
                    rest.after = Some(revision);
                    f(revision, found)
                })?;
            }
        }
        Ok(())
    }

    fn with_row<T>(
        &self,
        revision: Revision,
        stored: &[u8],
        context: &mut DCtx<'_>,
        f: impl FnOnce(Found<'_>) -> T,
    ) -> T {
        match Stored::parse(stored) {
            Stored::Row(row) => f(Found::Row(revision, row)),
            Stored::Stub(stub) => match self.unpack(&stub, context) {
                Some(row) => f(Found::Row(revision, &row)),
                None => f(match without_value(stub.header, revision) {
                    Ok(kv) => Found::Head(Head { revision, kv, hash: stub.row_hash }),
                    Err(_) => Found::Hole(Hole::default()),
                }),
            },
        }
    }

    /// `None` if this list of tables is unreadable.
    fn read(pages: &Rc<Pages>, list: Tree, path: &str) -> Result<Option<Commit>, OpenError> {
        let tables = Table::read(pages, list);
        let table = |name: &str| Table::read(pages, tables.tree(name).unwrap_or_default());
        let format = table(ABOUT).fixed(b"format").map(u32::from_be_bytes);
        if let Some(found) = format.filter(|found| *found > FORMAT) {
            return Err(OpenError::Newer { path: path.to_owned(), found, known: FORMAT });
        }
        // Damage to a list that a search has found must not make a table look empty.
        let is_whole = tables.holes.is_empty() && Bucket::ALL.iter().all(|it| tables.tree(it.name()).is_some());
        let Some(rows) = tables.tree(ROWS).filter(|_| is_whole) else { return Ok(None) };
        let buckets = Bucket::EVERY.into_iter().map(|bucket| (bucket, table(bucket.name()))).collect();
        let (pages, dictionaries) = (pages.clone(), table("lockstepDictionaries").dictionaries().collect());
        let (sides, loose) = ([None; 2], OnceCell::new());
        Ok(Some(Commit { is_searched: false, pages, rows, sides, dictionaries, buckets, loose }))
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

    /// For the list of tables.
    fn tree(&self, name: &str) -> Option<Tree> {
        Tree::of_table(self.entries.get(name.as_bytes())?)
    }

    /// For the table of dictionaries.
    fn dictionaries(self) -> impl Iterator<Item = (u32, DDict<'static>)> {
        self.entries.into_iter().filter_map(|(number, bytes)| {
            Some((u32::from_le_bytes(number.try_into().ok()?), DDict::try_create(&bytes)?))
        })
    }

    /// For the bucket `meta`.
    fn index(&self) -> Option<u64> {
        self.fixed(META_CONSISTENT_INDEX).map(u64::from_be_bytes).or(self.holes.is_empty().then_some(0))
    }

    /// For the bucket `meta`.
    fn compacted(&self) -> Option<i64> {
        let revision = |key: &[u8]| self.entries.get(key).and_then(|value| parse_row_key(value)).unwrap_or_default();
        self.holes.is_empty().then(|| revision(META_SCHEDULED_COMPACT).main.max(revision(META_FINISHED_COMPACT).main))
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

impl Found<'_> {
    fn is_plausible_at(&self, Revision { main, .. }: Revision) -> bool {
        let fits = |kv: &KeyValue| {
            let is_put = kv.mod_revision == main && kv.version > 0 && (1..=main).contains(&kv.create_revision);
            !kv.key.is_empty() && (is_put || *kv == KeyValue { key: kv.key.clone(), ..KeyValue::default() })
        };
        (1..MOST_REVISION).contains(&main)
            && match self {
                Found::Row(_, row) => KeyValue::decode(*row).is_ok_and(|kv| fits(&kv)),
                Found::Head(head) => fits(&head.kv),
                Found::Hole(_) => false,
            }
    }
}

impl Head {
    /// The row, if this is its value.
    pub fn row_with(&self, value: &Bytes) -> Option<Bytes> {
        let row = encode(&KeyValue { value: value.clone(), ..self.kv.clone() });
        (hash_of(&row) == self.hash).then_some(row)
    }
}
