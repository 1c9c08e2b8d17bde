//! Walks redb's B-trees without redb, which verifies either all pages of a file or none.
//!
//! The pointer to a page has its checksum, and a commit slot has its own. So a page that verifies belongs to that
//! commit. This is redb's format 3; numbers are little-endian, and keys of a fixed width have no list of their ends.
//!
//! ```text
//! slot     version | has root | 6 unused | root | ... | 104: transaction | 112: checksum
//! root     u64 page | u128 checksum | u64 length
//! table    type | u64 length | has root | root | has key width | u32 key width | ...      a value of the slot's tree
//! leaf     1 | unused | u16 keys | ends of keys | ends of values | keys | values
//! branch   2 | unused | u16 keys | 4 unused | checksums of children | their pages | ends of keys | keys
//! ```

use std::cell::{Cell, OnceCell};
use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use twox_hash::XxHash3_128;

use super::Hole;
use super::search::Search;
use crate::bit_flip::Corrector;
use crate::mvcc::backend::OpenError;
use crate::mvcc::blocks::{BLOCK_BYTES, SECTOR_BYTES};
use crate::mvcc::layout::{BBOLT_MAGIC, BBOLT_MAGIC_AT, Layout, MAGIC, is_store};
use crate::ports::disk::{DiskFile, read_with_retry};

const REDB_FORMAT: u8 = 3;
/// The offsets of the commit slots in redb's header.
const SLOTS_AT: [u64; 2] = [64, 192];
/// Its lowest bit selects the slot of the last commit.
const PRIMARY_AT: usize = 9;
/// The number of full regions, and that of the pages behind them.
const LENGTH_AT: [usize; 2] = [24, 28];
const SLOT_BYTES: u64 = 128;
const SLOT_CHECKSUM_AT: usize = 112;
/// A page's number has its index and its region in 20 bits each, and the logarithm of its size in the highest 5.
const NUMBER_MASK: u64 = (1 << 20) - 1;
const REGION_BYTES: u64 = 4 << 30;
const MOST_DEPTH: usize = 64;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// The keys that a page may have.
type Bounds = Hole<Vec<u8>>;

/// The file of a store.
pub(super) struct Pages {
    file: Arc<dyn DiskFile>,
    pub len: u64,
    /// The parts that make up redb's file.
    extents: Vec<Range<u64>>,
    pub corrector: Corrector,
    /// Once the file has been searched, pages are also found by their checksum.
    search: OnceCell<Search>,
    /// Off while roots are compared: the reused pages of earlier commits would use up the corrector's budget.
    pub corrects: Cell<bool>,
}

/// The default is an empty tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tree {
    root: Option<Pointer>,
    key_width: Option<usize>,
    /// The number of its entries.
    pub len: u64,
}

pub(super) enum Item<'a> {
    Pair(&'a [u8], &'a [u8]),
    Hole(Bounds),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pointer {
    page: u64,
    checksum: u128,
}

/// A page with arbitrary contents.
pub(super) struct Node<'a> {
    bytes: &'a [u8],
    is_leaf: bool,
    keys: usize,
    key_width: Option<usize>,
}

impl Pages {
    pub(super) fn open(file: Arc<dyn DiskFile>, path: &str, corrector: Corrector) -> Result<Pages, OpenError> {
        let len = file.len().map_err(|source| OpenError::Io { path: path.to_owned(), doing: "reading", source })?;
        let (extents, search) = (Vec::from_iter(Some(0..len)), OnceCell::new());
        let mut pages = Pages { file, len, extents, corrector, search, corrects: Cell::new(true) };
        let first = pages.read(0, SECTOR_BYTES as u64).and_then(|bytes| bytes.try_into().ok());
        let mut first = first.unwrap_or([0; SECTOR_BYTES]);
        if !first.starts_with(MAGIC) && first[BBOLT_MAGIC_AT..].starts_with(&BBOLT_MAGIC) {
            return Err(OpenError::Bbolt { path: path.to_owned() });
        }
        let is_layout = |sector: &[u8]| {
            let (checked, checksum) = sector.split_at(SECTOR_BYTES - 4);
            sector.starts_with(MAGIC) && crc32fast::hash(checked).to_le_bytes() == *checksum
        };
        if pages.corrector.verify(0, &mut first, is_layout) {
            pages.extents = Layout::decode(&first, path)?.extents;
        } else if first.starts_with(MAGIC) || !is_store(&first) {
            // Without the layout, a page's number locates it only in the first extent.
            pages.search();
        }
        Ok(pages)
    }

    /// Corrects and searches nothing. Fails if a start would not find the transaction `commit`, or a later one.
    pub(super) fn in_use(file: Arc<dyn DiskFile>, commit: u64) -> Result<Pages, &'static str> {
        const INVALID: &str = "its header is unreadable";
        let mut sectors = [[0; SECTOR_BYTES]; 2];
        read_with_retry(&*file, 0, sectors.as_flattened_mut()).map_err(|_| INVALID)?;
        let (len, is_shared) = (file.len().map_err(|_| INVALID)?, sectors[0].starts_with(MAGIC));
        let header = &sectors[usize::from(is_shared)];
        if Tree::primary(header).ok_or(INVALID)?.0 < commit {
            return Err("it was overwritten with an earlier state");
        }
        let [regions, pages] = LENGTH_AT.map(|at| u64::from(array(header, at).map_or(0, u32::from_le_bytes)));
        let extents = if is_shared {
            Layout::decode(&sectors[0], "").map_err(|_| INVALID)?.extents
        } else if len < (regions * REGION_BYTES).saturating_add((1 + pages) * BLOCK_BYTES) {
            return Err("it is truncated");
        } else {
            Vec::from_iter(Some(0..len))
        };
        let corrector = Corrector::with_budget(0);
        Ok(Pages { file, len, extents, corrector, search: OnceCell::new(), corrects: Cell::new(false) })
    }

    pub(super) fn search(&self) -> &Search {
        self.search.get_or_init(|| Search::of(self))
    }

    /// The last readable key of a tree, and its depth.
    pub(super) fn last_key(&self, tree: Tree) -> Option<(Vec<u8>, usize)> {
        let mut page = self.page(tree.root?, tree.key_width)?;
        for depth in 1..=MOST_DEPTH {
            let node = Node::of(&page, tree.key_width)?;
            if node.is_leaf {
                return Some((node.key(node.keys - 1)?.to_vec(), depth));
            }
            page = node
                .children(&Bounds::default())?
                .iter()
                .rev()
                .find_map(|(child, _)| self.page(*child, tree.key_width))?;
        }
        None
    }

    /// The trees of tables in the valid commit slots, the newest first. The header is in the first or second sector.
    pub(super) fn commits(&self, path: &str) -> Result<Vec<Tree>, OpenError> {
        let mut commits: Vec<(Option<u64>, Tree)> = Vec::new();
        for at in SLOTS_AT.into_iter().flat_map(|at| [at, at + SECTOR_BYTES as u64]) {
            let Some(mut slot) = self.read(at, SLOT_BYTES) else { continue };
            if !self.corrector.verify(at.into(), &mut slot, is_slot) {
                continue;
            }
            if slot[0] != REDB_FORMAT {
                let detail = format!("redb file format {}, which this release cannot read", slot[0]);
                return Err(OpenError::NotAStore { path: path.to_owned(), detail });
            }
            let transaction = array(&slot, 104).map(u64::from_le_bytes);
            commits.extend(Tree::at(&slot, 1, 8).map(|tree| (transaction, tree)));
        }
        commits.sort_by_key(|(transaction, _)| Reverse(*transaction));
        commits.dedup_by_key(|(_, tree)| *tree);
        Ok(commits.into_iter().map(|(_, tree)| tree).collect())
    }

    /// Calls `f` with the entries of a tree and its holes, in order.
    pub(super) fn walk<E>(&self, tree: Tree, f: &mut impl FnMut(Item<'_>) -> Result<(), E>) -> Result<(), E> {
        self.walk_after(tree, None, f)
    }

    /// Skips the pages that have no key above `after`.
    pub(super) fn walk_after<E>(
        &self,
        tree: Tree,
        after: Option<&[u8]>,
        f: &mut impl FnMut(Item<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let is_wanted = |bounds: &Bounds| bounds.up_to.is_none() || bounds.up_to.as_deref() > after;
        let mut stack = Vec::from_iter(tree.root.map(|root| (root, Bounds { depth: 1, ..Bounds::default() })));
        while let Some((pointer, bounds)) = stack.pop() {
            let page = self.page(pointer, tree.key_width).filter(|_| bounds.depth <= MOST_DEPTH).unwrap_or_default();
            let node = Node::of(&page, tree.key_width);
            if let Some(pairs) = node.as_ref().and_then(Node::pairs) {
                pairs.into_iter().try_for_each(|(key, value)| f(Item::Pair(key, value)))?;
            } else if let Some(children) = node.and_then(|node| node.children(&bounds)) {
                stack.extend(children.into_iter().rev().filter(|(_, bounds)| is_wanted(bounds)));
            } else {
                f(Item::Hole(bounds))?;
            }
        }
        Ok(())
    }

    /// `None` if the file does not have these bytes, or the disk cannot read them.
    pub(super) fn read(&self, offset: u64, len: u64) -> Option<Vec<u8>> {
        if offset.checked_add(len)? > self.len {
            return None;
        }
        let mut bytes = vec![0; len as usize];
        read_with_retry(&*self.file, offset, &mut bytes).ok().map(|()| bytes)
    }

    /// A verified page.
    fn page(&self, Pointer { page: number, checksum }: Pointer, key_width: Option<usize>) -> Option<Vec<u8>> {
        let is_valid = |page: &[u8]| Node::of(page, key_width).and_then(|node| node.checksum()) == Some(checksum);
        if let Some(place) = self.search.get().and_then(|search| search.places.get(&checksum)) {
            return self.read(place.start, place.end - place.start).filter(|page| is_valid(page));
        }
        let order = number >> 59;
        let (region, index, len) =
            ((number >> 20) & NUMBER_MASK, number & (NUMBER_MASK >> order), BLOCK_BYTES << order);
        let start = BLOCK_BYTES + region * REGION_BYTES + index * len;
        let (mut page, mut first) = (Vec::<u8>::new(), 0);
        for extent in &self.extents {
            let next = first + (extent.end - extent.start);
            let (from, to) = (start.max(first), (start + len).min(next));
            if from < to {
                page.extend(self.read(extent.start + (from - first), to - from)?);
            }
            first = next;
        }
        let is_sound =
            if self.corrects.get() { self.corrector.verify(checksum, &mut page, is_valid) } else { is_valid(&page) };
        is_sound.then_some(page)
    }
}

impl Tree {
    /// The tree below a page of a [`Search`]. Its length is unknown.
    pub(super) fn found(checksum: u128, key_width: Option<usize>) -> Tree {
        Tree { root: Some(Pointer { page: 0, checksum }), key_width, len: 0 }
    }

    /// The transaction and the tree of tables of the last commit in redb's header.
    pub(super) fn primary(header: &[u8]) -> Option<(u64, Tree)> {
        let at = SLOTS_AT[usize::from(header.get(PRIMARY_AT)? & 1)] as usize;
        let slot = header.get(at..at + SLOT_BYTES as usize).filter(|slot| is_store(header) && is_slot(slot))?;
        Some((u64::from_le_bytes(array(slot, 104)?), Tree::at(slot, 1, 8)?))
    }

    /// The tree that a value in the tree of tables describes.
    pub(super) fn of_table(value: &[u8]) -> Option<Tree> {
        let key_width = (*value.get(42)? != 0).then_some(u32::from_le_bytes(array(value, 43)?) as usize);
        Some(Tree { key_width, ..Tree::at(value, 9, 10)? })
    }

    fn at(bytes: &[u8], has_root_at: usize, root_at: usize) -> Option<Tree> {
        let root = Pointer::at(bytes, root_at, root_at + 8)?;
        let len = u64::from_le_bytes(array(bytes, root_at + 24)?);
        Some(Tree { root: (*bytes.get(has_root_at)? != 0).then_some(root), key_width: None, len })
    }
}

impl Pointer {
    fn at(bytes: &[u8], page_at: usize, checksum_at: usize) -> Option<Pointer> {
        let page = u64::from_le_bytes(array(bytes, page_at)?);
        Some(Pointer { page, checksum: u128::from_le_bytes(array(bytes, checksum_at)?) })
    }
}

impl<'a> Node<'a> {
    pub(super) fn of(bytes: &'a [u8], key_width: Option<usize>) -> Option<Node<'a>> {
        let keys = usize::from(u16::from_le_bytes(array(bytes, 2)?));
        (keys > 0).then_some(Node { bytes, is_leaf: bytes[0] == LEAF, keys, key_width })
    }

    /// The length of the used part, if the page's type and offsets are possible. Its first block is enough to tell.
    pub(super) fn plausible_len(&self) -> Option<usize> {
        let start = [LEAF, BRANCH].contains(&self.bytes[0]).then(|| self.keys_at())?;
        self.bytes.get(..start)?;
        let values = (0..self.keys).filter(|_| self.is_leaf).map(|nth| self.value_end(nth));
        let mut ends = (0..self.keys).map(|nth| self.key_end(nth)).chain(values);
        ends.try_fold(start, |before, end| end.filter(|end| *end >= before))
    }

    /// It covers the used part of the page.
    pub(super) fn checksum(&self) -> Option<u128> {
        let end = if self.is_leaf { self.value_end(self.keys - 1) } else { self.key_end(self.keys - 1) };
        self.bytes.get(..end?).map(XxHash3_128::oneshot)
    }

    /// `None` for a branch.
    pub(super) fn pairs(&self) -> Option<Vec<(&'a [u8], &'a [u8])>> {
        let pair = |nth: usize| {
            let start = if nth == 0 { self.key_end(self.keys - 1) } else { self.value_end(nth - 1) };
            Some((self.key(nth)?, self.bytes.get(start?..self.value_end(nth)?)?))
        };
        if self.is_leaf { (0..self.keys).map(pair).collect() } else { None }
    }

    /// The children, each with its part of `bounds`. `None` for a leaf.
    fn children(&self, bounds: &Bounds) -> Option<Vec<(Pointer, Bounds)>> {
        let child = |nth: usize| {
            let after = if nth == 0 { bounds.after.clone() } else { Some(self.key(nth - 1)?.to_vec()) };
            let up_to = if nth == self.keys { bounds.up_to.clone() } else { Some(self.key(nth)?.to_vec()) };
            Some((
                Pointer::at(self.bytes, 8 + 16 * (self.keys + 1) + 8 * nth, 8 + 16 * nth)?,
                Hole { after, up_to, depth: bounds.depth + 1 },
            ))
        };
        if self.is_leaf { None } else { (0..=self.keys).map(child).collect() }
    }

    pub(super) fn key(&self, nth: usize) -> Option<&'a [u8]> {
        let start = if nth == 0 { self.keys_at() } else { self.key_end(nth - 1)? };
        self.bytes.get(start..self.key_end(nth)?)
    }

    fn key_end(&self, nth: usize) -> Option<usize> {
        match self.key_width {
            Some(width) => Some(self.keys_at() + width * (nth + 1)),
            None => self.offset(self.ends_at() + 4 * nth),
        }
    }

    fn value_end(&self, nth: usize) -> Option<usize> {
        self.offset(self.keys_at() - 4 * (self.keys - nth))
    }

    fn ends_at(&self) -> usize {
        if self.is_leaf { 4 } else { 8 + 24 * (self.keys + 1) }
    }

    fn keys_at(&self) -> usize {
        self.ends_at() + 4 * self.keys * (usize::from(self.key_width.is_none()) + usize::from(self.is_leaf))
    }

    fn offset(&self, at: usize) -> Option<usize> {
        array(self.bytes, at).map(|bytes| u32::from_le_bytes(bytes) as usize)
    }
}

fn is_slot(slot: &[u8]) -> bool {
    XxHash3_128::oneshot(&slot[..SLOT_CHECKSUM_AT]).to_le_bytes() == slot[SLOT_CHECKSUM_AT..]
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
