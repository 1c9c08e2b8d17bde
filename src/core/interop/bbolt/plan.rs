//! The first of the two passes that write a database. From the lengths of keys and values, it computes the number of
//! pages and the page number of the root.
//!
//! The meta pages at the start of the file contain both numbers. So both must be known before the first page is
//! written: the output is a stream, which cannot seek back.

use super::Error;
use super::page::{IS_BUCKET, MAX_KEY, MAX_VALUE, PAGE_SIZES, node_bytes};
use super::tree::{Field, Item, Pages, Root, Tree};

/// The page of the free list. The list is empty, so it takes one page, and the data pages begin after it.
pub(super) const FREE_LIST_PAGE: u64 = 2;

/// The result of the first pass, which the second pass must match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    pub(super) page_bytes: u32,
    pub(super) pages: u64,
    pub(super) root: u64,
    pub(super) seen: Seen,
}

impl Plan {
    /// The length of the database.
    pub fn bytes(&self) -> u64 {
        self.pages * u64::from(self.page_bytes)
    }
}

/// Counts the buckets, rows and bytes that a pass received, to check that both passes received the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    pub buckets: u64,
    pub rows: u64,
    pub bytes: u64,
}

/// Plans the layout of a database. The caller passes the lengths of all rows of all buckets, in the same order in
/// which the writer will receive the rows.
pub struct Layout {
    forest: Forest<usize>,
    pages: Counter,
}

impl Layout {
    /// `page_bytes` must be a power of two, and is usually [`PAGE_BYTES`](super::PAGE_BYTES).
    pub fn new(page_bytes: u32) -> Layout {
        assert!(page_bytes.is_power_of_two() && PAGE_SIZES.contains(&page_bytes), "pages of {page_bytes} bytes");
        Layout { forest: Forest::new(), pages: Counter { page_bytes, next: FREE_LIST_PAGE + 1 } }
    }

    /// Begins the next bucket.
    pub fn bucket(&mut self, name: &str) -> Result<(), Error> {
        self.forest.bucket(name, &mut self.pages)
    }

    pub fn row(&mut self, key_len: usize, value_len: usize) -> Result<(), Error> {
        self.forest.row(key_len, value_len, &mut self.pages)
    }

    pub fn finish(mut self) -> Result<Plan, Error> {
        let (root, seen) = self.forest.finish(&mut self.pages)?;
        Ok(Plan { page_bytes: self.pages.page_bytes, pages: self.pages.next, root, seen })
    }
}

struct Counter {
    page_bytes: u32,
    next: u64,
}

impl Pages<usize> for Counter {
    fn page_bytes(&self) -> usize {
        self.page_bytes as usize
    }

    fn put(&mut self, _: bool, items: &[Item<usize>]) -> Result<u64, Error> {
        let page = self.next;
        self.next += node_bytes(items).div_ceil(self.page_bytes()) as u64;
        Ok(page)
    }
}

/// The bucket that is being written, and the tree that contains the finished buckets. Both passes share this code.
pub(super) struct Forest<F> {
    buckets: Tree<F>,
    open: Option<(String, Tree<F>)>,
    seen: Seen,
}

impl<F: Field> Forest<F> {
    pub(super) fn new() -> Forest<F> {
        Forest { buckets: Tree::new(), open: None, seen: Seen::default() }
    }

    pub(super) fn bucket(&mut self, name: &str, pages: &mut impl Pages<F>) -> Result<(), Error> {
        if name.is_empty() || name.len() > MAX_KEY {
            return Err(Error::Unfit(format!("a bucket's name has {} bytes", name.len())));
        }
        if let Some((last, _)) = self.open.as_ref().filter(|(last, _)| last.as_str() >= name) {
            return Err(Error::Unfit(format!("bucket {name} was written after {last}")));
        }
        self.close(pages)?;
        self.seen.buckets += 1;
        self.seen.bytes += name.len() as u64;
        self.open = Some((name.to_string(), Tree::new()));
        Ok(())
    }

    pub(super) fn row(&mut self, key: F, value: F, pages: &mut impl Pages<F>) -> Result<(), Error> {
        let Some((name, tree)) = &mut self.open else {
            return Err(Error::Unfit("a row was written before the first bucket".to_string()));
        };
        if !(1..=MAX_KEY).contains(&key.len()) || value.len() > MAX_VALUE {
            let (key, value) = (key.len(), value.len());
            return Err(Error::Unfit(format!("a row of {name} has a key of {key} bytes and a value of {value}")));
        }
        self.seen.rows += 1;
        self.seen.bytes += (key.len() + value.len()) as u64;
        tree.push(Item { key, value, tag: 0 }, pages)
    }

    /// Ends the last bucket. Returns the root page of the database, and the totals of this pass.
    pub(super) fn finish(mut self, pages: &mut impl Pages<F>) -> Result<(u64, Seen), Error> {
        self.close(pages)?;
        match self.buckets.finish(false, pages)? {
            Root::Page(root) => Ok((root, self.seen)),
            Root::Within(_) => unreachable!("the root has a page of its own"),
        }
    }

    fn close(&mut self, pages: &mut impl Pages<F>) -> Result<(), Error> {
        let Some((name, tree)) = self.open.take() else { return Ok(()) };
        let value = match tree.finish(true, pages)? {
            Root::Page(page) => F::bucket(page, None),
            Root::Within(items) => F::bucket(0, Some(&items)),
        };
        self.buckets.push(Item { key: F::text(name.as_bytes()), value, tag: IS_BUCKET }, pages)
    }
}
