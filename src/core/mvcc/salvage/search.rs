//! Finds pages by reading the whole file, for a store that has lost its layout, its header, or an upper page.
//!
//! A root that is found has no checksum above it, and may be that of an earlier commit. But its pointers have
//! checksums, so all pages below it are verified as usual.

use std::collections::BTreeMap;
use std::ops::Range;

use super::tree::{Node, Pages, Tree};
use super::{ABOUT, ROWS};
use crate::mvcc::blocks::BLOCK_BYTES;
use crate::mvcc::read::Revision;
use crate::mvcc::row::{ROW_KEY_LEN, parse_row_key};

/// Those of the buckets, the dictionaries and the rows.
const KEY_WIDTHS: [Option<usize>; 3] = [None, Some(4), Some(ROW_KEY_LEN)];
/// A zstd dictionary begins with these bytes.
const DICTIONARY_MAGIC: [u8; 4] = 0xEC30_A437_u32.to_le_bytes();
/// Bounds the work for a block that only looks like the beginning of a page.
const MOST_PAGE_BYTES: usize = 4 << 20;

/// All that looks like a page, in use or not.
#[derive(Default)]
pub(super) struct Search {
    /// Where the used part of each page is in the file, by its checksum.
    pub places: BTreeMap<u128, Range<u64>>,
    pub lists_of_tables: Vec<Tree>,
    pub leaves_of_dictionaries: Vec<Tree>,
    pub branches_of_rows: Vec<Tree>,
    /// In the order of their first revisions.
    pub leaves_of_rows: Vec<Leaf>,
}

pub(super) struct Leaf {
    pub first: Revision,
    pub last: Revision,
    pub rows: u64,
    pub place: Range<u64>,
}

impl Search {
    pub(super) fn of(pages: &Pages) -> Search {
        let mut search = Search::default();
        for at in (BLOCK_BYTES..pages.len).step_by(BLOCK_BYTES as usize) {
            let Some(block) = pages.read(at, BLOCK_BYTES) else { continue };
            for key_width in KEY_WIDTHS {
                search.take(pages, at, &block, key_width);
            }
        }
        search.leaves_of_rows.sort_by_key(|leaf| leaf.first);
        search
    }

    /// `None` if no page with such keys begins with this block.
    fn take(&mut self, pages: &Pages, at: u64, block: &[u8], key_width: Option<usize>) -> Option<()> {
        let len = Node::of(block, key_width)?.plausible_len().filter(|len| *len <= MOST_PAGE_BYTES)?;
        let page = block.get(..len).map(<[u8]>::to_vec).or_else(|| pages.read(at, len as u64))?;
        let node = Node::of(&page, key_width)?;
        let checksum = node.checksum()?;
        self.places.insert(checksum, at..at + len as u64);
        let tree = Tree::found(checksum, key_width);
        match node.pairs() {
            Some(pairs) if [ROWS, ABOUT].iter().all(|name| pairs.iter().any(|(key, _)| *key == name.as_bytes())) => {
                self.lists_of_tables.push(tree);
            }
            Some(pairs) if key_width == Some(ROW_KEY_LEN) && pairs.is_sorted_by(|one, next| one.0 < next.0) => {
                let (first, last) = (parse_row_key(pairs.first()?.0)?, parse_row_key(pairs.last()?.0)?);
                self.leaves_of_rows.push(Leaf { first, last, rows: pairs.len() as u64, place: at..at + len as u64 });
            }
            Some(pairs) if key_width == Some(4) && pairs.iter().all(|(_, it)| it.starts_with(&DICTIONARY_MAGIC)) => {
                self.leaves_of_dictionaries.push(tree);
            }
            None if key_width == Some(ROW_KEY_LEN) && node.key(0).and_then(parse_row_key).is_some() => {
                self.branches_of_rows.push(tree);
            }
            _ => {}
        }
        Some(())
    }
}
