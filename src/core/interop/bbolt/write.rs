//! The second of the two passes that write a database: writes the pages sequentially, without seeking.
//!
//! Pages are written in the order of their numbers: the meta pages, an empty free list, then each node as soon as it
//! is full. So a parent comes after its children. Regardless of the file's size, memory holds only one open node per
//! level and one encoded node. The file could have been written by bbolt itself, so a real etcd can continue to use
//! it.

use std::io;

use bytes::Bytes;

use super::Error;
use super::page::{BRANCH, FREE_LIST, Header, LEAF, Meta, encode_node, node_bytes, short};
use super::plan::{FREE_LIST_PAGE, Forest, Plan};
use super::tree::{Item, Pages};

/// The transaction number of the newer meta page. It is even, so this meta page is page 0.
const TRANSACTION: u64 = 2;

pub struct Writer<W> {
    forest: Forest<Bytes>,
    pages: Out<W>,
    last_key: Bytes,
}

impl<W: io::Write> Writer<W> {
    /// Begins a database: writes the meta pages and the free list to `out`. Here and later, each write to `out` is
    /// at least one page long, so `out` needs no buffer.
    pub fn new(plan: Plan, out: W) -> Result<Writer<W>, Error> {
        let mut pages = Out { plan, out, next: FREE_LIST_PAGE + 1, buffer: Vec::new() };
        let Plan { page_bytes, root, pages: count, .. } = plan;
        for transaction in [TRANSACTION, TRANSACTION - 1] {
            let meta = Meta { page_bytes, root, free_list: FREE_LIST_PAGE, pages: count, transaction };
            meta.encode(&mut pages.buffer);
        }
        Header { id: FREE_LIST_PAGE, kind: FREE_LIST, count: 0, overflow: 0 }.encode(&mut pages.buffer);
        pages.flush()?;
        Ok(Writer { forest: Forest::new(), pages, last_key: Bytes::new() })
    }

    /// Begins the next bucket. Buckets must be passed in the order of their names.
    pub fn bucket(&mut self, name: &str) -> Result<(), Error> {
        self.last_key = Bytes::new();
        self.forest.bucket(name, &mut self.pages)
    }

    /// Writes the next row of the current bucket. Rows must be passed in the order of their keys.
    pub fn row(&mut self, key: Bytes, value: Bytes) -> Result<(), Error> {
        if key <= self.last_key {
            return Err(Error::Unfit(format!("row {} was written after {}", short(&key), short(&self.last_key))));
        }
        self.last_key = key.clone();
        self.forest.row(key, value, &mut self.pages)
    }

    /// Ends the database and returns `out`. Fails if the number or total length of the rows differs from the plan.
    pub fn finish(mut self) -> Result<W, Error> {
        let plan = self.pages.plan;
        let (root, seen) = self.forest.finish(&mut self.pages)?;
        if (root, self.pages.next, seen) != (plan.root, plan.pages, plan.seen) {
            return Err(Error::Unfit(format!("the plan was made for {:?}, not for {seen:?}", plan.seen)));
        }
        Ok(self.pages.out)
    }
}

struct Out<W> {
    plan: Plan,
    out: W,
    next: u64,
    buffer: Vec<u8>,
}

impl<W: io::Write> Out<W> {
    /// Pads the buffer with zeros to whole pages, and writes it.
    fn flush(&mut self) -> Result<(), Error> {
        let len = self.buffer.len().next_multiple_of(self.page_bytes());
        self.buffer.resize(len, 0);
        self.out.write_all(&self.buffer).map_err(|source| Error::Io { doing: "writing", source })?;
        self.buffer.clear();
        Ok(())
    }
}

impl<W: io::Write> Pages<Bytes> for Out<W> {
    fn page_bytes(&self) -> usize {
        self.plan.page_bytes as usize
    }

    fn put(&mut self, is_leaf: bool, items: &[Item<Bytes>]) -> Result<u64, Error> {
        let id = self.next;
        let pages = node_bytes(items).div_ceil(self.page_bytes()) as u64;
        self.next += pages;
        if self.next > self.plan.pages {
            return Err(Error::Unfit(format!("the plan was made for {:?}, and there are more", self.plan.seen)));
        }
        let overflow = u32::try_from(pages - 1)
            .map_err(|_| Error::Unfit(format!("{} rows take {pages} pages together", items.len())))?;
        let kind = if is_leaf { LEAF } else { BRANCH };
        encode_node(Header { id, kind, count: 0, overflow }, items, &mut self.buffer);
        self.flush()?;
        Ok(id)
    }
}
