//! Verifies the file of a store that is in use, whose damage redb's cache may hide until the next start.
//!
//! A step walks the commit of its view, which is complete, and whose pages are not reused meanwhile. A pass continues
//! by key, so it pins nothing between steps. No view pins redb's own lists of free pages, so they are left out.

use super::tree::{Item, Pages, Tree};
use super::{ROWS, Table};
use crate::mvcc::View;
use crate::mvcc::read::Read;

/// The position of a pass. The default is its beginning.
#[derive(Clone, Debug, Default)]
pub struct FileCheck {
    table: Vec<u8>,
    after: Option<Vec<u8>>,
    /// The store's revision when the pass began. Without this end, it might never catch up with new rows.
    upto: Option<i64>,
}

#[derive(Debug)]
pub enum Checked {
    Next(FileCheck),
    Intact,
    /// Repeat the step before you report this: a commit may have written the header while it was read.
    Damaged(String),
    /// The store is being opened or closed.
    Unknown,
}

impl FileCheck {
    /// Verifies the header, and the pages of about `bytes` bytes of entries. [`View::verify`] covers packed rows.
    pub fn step(&self, view: &View, bytes: usize) -> Checked {
        let source = view.base().reader.values();
        let (Some((file, path)), Some((commit, tables))) = (source.file.settled(), Tree::primary(&source.header))
        else {
            return Checked::Unknown;
        };
        let checked = Pages::in_use(file, commit).map_err(str::to_owned);
        let checked = checked.and_then(|pages| self.walk(&pages, tables, self.upto.unwrap_or(view.rev()), bytes));
        checked.unwrap_or_else(|detail| Checked::Damaged(format!("{path} is damaged: {detail}")))
    }

    fn walk(&self, pages: &Pages, tables: Tree, upto: i64, bytes: usize) -> Result<Checked, String> {
        let (tables, mut read) = (Table::read(pages, tables), 0);
        if !tables.holes.is_empty() {
            return Err("its list of tables is unreadable".to_owned());
        }
        for (table, definition) in tables.entries.iter().filter(|(table, _)| **table >= self.table) {
            let Some(tree) = Tree::of_table(definition) else { return Ok(Checked::Unknown) };
            let after = self.after.as_deref().filter(|_| *table == self.table);
            let is_new = |key: &[u8]| {
                table == ROWS.as_bytes() && key.first_chunk().is_some_and(|main| i64::from_be_bytes(*main) > upto)
            };
            // `Err(None)` ends the table, and `Err(Some(_))` the step.
            let walked = pages.walk_after(tree, after, &mut |item| match item {
                Item::Hole(_) => Err(Some(Err(format!("a page of the table {} is unreadable", table.escape_ascii())))),
                Item::Pair(key, _) if Some(key) <= after => Ok(()),
                Item::Pair(key, _) if is_new(key) => Err(None),
                Item::Pair(key, value) => {
                    read += key.len() + value.len();
                    if read < bytes { Ok(()) } else { Err(Some(Ok(key.to_vec()))) }
                }
            });
            if let Err(Some(last)) = walked {
                return Ok(Checked::Next(FileCheck { table: table.clone(), after: Some(last?), upto: Some(upto) }));
            }
        }
        Ok(Checked::Intact)
    }
}
