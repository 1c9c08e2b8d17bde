//! Bulk-loads a B+ tree: elements arrive in key order, and each node is written as soon as it is full.
//!
//! The code is generic over keys and values. The pass that plans a file has only the lengths of keys and values;
//! the pass that writes the file has their bytes. Because both passes run the same code, they split nodes in the
//! same way. Only one open node per level is in memory.

use bytes::Bytes;

use super::Error;
use super::page::{BUCKET, ELEMENT, HEADER, Header, LEAF, encode_node, node_bytes};

/// The minimum number of elements in a node, if the tree has that many. bbolt uses the same minimum when it splits a
/// node. When bbolt merges nodes, it fails on a branch with only one child.
const MIN_ELEMENTS: usize = 2;
/// A node of large elements has up to so many pages. Each node is padded to whole pages, so with bbolt's two elements
/// in a node, up to half of the file would be padding. bbolt splits such a node when it changes it.
const WIDE_PAGES: usize = 16;

/// A key or a value, represented by its bytes or only by its length.
pub(super) trait Field: Clone {
    fn len(&self) -> usize;
    /// Returns a copy that does not share memory with the original, which may be part of a large buffer.
    fn owned(&self) -> Self;
    fn text(text: &[u8]) -> Self;
    /// The value of the leaf element for a bucket. If the bucket is stored inline, `within` has its elements;
    /// otherwise `root` is the number of its root page.
    fn bucket(root: u64, within: Option<&[Item<Self>]>) -> Self;
}

impl Field for usize {
    fn len(&self) -> usize {
        *self
    }

    fn owned(&self) -> usize {
        *self
    }

    fn text(text: &[u8]) -> usize {
        text.len()
    }

    fn bucket(_: u64, within: Option<&[Item<usize>]>) -> usize {
        BUCKET + within.map_or(0, node_bytes)
    }
}

impl Field for Bytes {
    fn len(&self) -> usize {
        Bytes::len(self)
    }

    fn owned(&self) -> Bytes {
        Bytes::copy_from_slice(self)
    }

    fn text(text: &[u8]) -> Bytes {
        Bytes::copy_from_slice(text)
    }

    fn bucket(root: u64, within: Option<&[Item<Bytes>]>) -> Bytes {
        let mut value = root.to_le_bytes().to_vec();
        value.extend_from_slice(&[0; 8]);
        if let Some(items) = within {
            encode_node(Header { id: 0, kind: LEAF, count: 0, overflow: 0 }, items, &mut value);
        }
        value.into()
    }
}

/// An element of a node. `tag` holds the element's flags in a leaf, and the child's page number in a branch.
#[derive(Clone, Debug)]
pub(super) struct Item<F> {
    pub key: F,
    pub value: F,
    pub tag: u64,
}

impl<F: Field> Item<F> {
    pub(super) fn bytes(&self) -> usize {
        ELEMENT + self.key.len() + self.value.len()
    }
}

/// Receives the finished nodes of a tree.
pub(super) trait Pages<F> {
    fn page_bytes(&self) -> usize;
    /// Writes a node and returns the number of its page.
    fn put(&mut self, is_leaf: bool, items: &[Item<F>]) -> Result<u64, Error>;
}

/// The root of a finished tree.
pub(super) enum Root<F> {
    Page(u64),
    /// A single leaf that is small enough to be stored inline in the parent's leaf.
    Within(Vec<Item<F>>),
}

pub(super) struct Tree<F> {
    /// The levels of the tree, from the leaves up to the root.
    levels: Vec<Level<F>>,
}

/// The items of one level of the tree that are not written yet: those of the open node and, once this node is full,
/// the first ones of the next node.
struct Level<F> {
    items: Vec<Item<F>>,
    bytes: usize,
    /// The number of items in the open node if it is full; otherwise `None`. A full node is written when the next
    /// node has [`MIN_ELEMENTS`] items.
    full: Option<usize>,
}

impl<F: Field> Tree<F> {
    pub(super) fn new() -> Tree<F> {
        Tree { levels: vec![Level::new()] }
    }

    pub(super) fn push(&mut self, item: Item<F>, pages: &mut impl Pages<F>) -> Result<(), Error> {
        self.push_at(0, item, pages)
    }

    /// Ends the tree and writes the remaining nodes. If `may_lie_within` is true and the tree is a single small
    /// leaf, the leaf is returned instead of written.
    pub(super) fn finish(mut self, may_lie_within: bool, pages: &mut impl Pages<F>) -> Result<Root<F>, Error> {
        let mut at = 0;
        loop {
            let level = std::mem::replace(&mut self.levels[at], Level::new());
            let (first, second) = level.close(pages.page_bytes());
            if second.is_none() && at + 1 == self.levels.len() {
                let fits = node_bytes(&first) <= pages.page_bytes() / 4;
                if may_lie_within && at == 0 && fits {
                    return Ok(Root::Within(first));
                }
                return pages.put(at == 0, &first).map(Root::Page);
            }
            for items in [Some(first), second].into_iter().flatten() {
                self.put(at, &items, pages)?;
            }
            at += 1;
        }
    }

    fn push_at(&mut self, at: usize, item: Item<F>, pages: &mut impl Pages<F>) -> Result<(), Error> {
        if at == self.levels.len() {
            self.levels.push(Level::new());
        }
        match self.levels[at].push(item, pages.page_bytes()) {
            Some(items) => self.put(at, &items, pages),
            None => Ok(()),
        }
    }

    fn put(&mut self, at: usize, items: &[Item<F>], pages: &mut impl Pages<F>) -> Result<(), Error> {
        let page = pages.put(at == 0, items)?;
        let parent = Item { key: items[0].key.owned(), value: F::text(&[]), tag: page };
        self.push_at(at + 1, parent, pages)
    }
}

impl<F: Field> Level<F> {
    fn new() -> Level<F> {
        Level { items: Vec::new(), bytes: HEADER, full: None }
    }

    /// Adds an item. If the open node is full and the next node now has [`MIN_ELEMENTS`] items, returns the full
    /// node. As configured by etcd for bbolt, a node is full at nine tenths of a page, which leaves space for later
    /// insertions. See [`WIDE_PAGES`] for the exception.
    fn push(&mut self, item: Item<F>, page_bytes: usize) -> Option<Vec<Item<F>>> {
        let is_wide = self.bytes > self.items.len() * page_bytes / 8;
        let is_beyond = self.bytes + item.bytes() > if is_wide { WIDE_PAGES * page_bytes } else { page_bytes * 9 / 10 };
        if self.full.is_none() && self.items.len() >= MIN_ELEMENTS && is_beyond {
            self.full = Some(self.items.len());
        }
        self.bytes += item.bytes();
        self.items.push(item);
        let full = self.full.filter(|full| self.items.len() == full + MIN_ELEMENTS)?;
        let rest = self.items.split_off(full);
        let items = std::mem::replace(&mut self.items, rest);
        self.bytes = node_bytes(&self.items);
        self.full = None;
        Some(items)
    }

    /// Ends the level, and returns its remaining items: as two nodes if they do not fit into one page and are more
    /// than four, otherwise as one node.
    fn close(mut self, page_bytes: usize) -> (Vec<Item<F>>, Option<Vec<Item<F>>>) {
        if self.full.is_none() || self.bytes <= page_bytes || self.items.len() <= 2 * MIN_ELEMENTS {
            return (self.items, None);
        }
        let last = self.items.split_off(self.items.len() - MIN_ELEMENTS);
        (self.items, Some(last))
    }
}
