//! A directory. It has the names that processes see, the names that are durable, and the pending changes that are
//! visible but not durable yet.
//!
//! A directory stores only names and inode numbers. [`super::unsynced_loss`] decides which pending changes survive
//! a crash.

use std::collections::BTreeMap;

/// A change of the names in a directory.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Link(String, u64),
    Unlink(String),
    Rename(String, String, u64),
}

impl Change {
    pub(super) fn inode(&self) -> Option<&u64> {
        match self {
            Change::Link(_, inode) | Change::Rename(_, _, inode) => Some(inode),
            Change::Unlink(_) => None,
        }
    }

    pub(super) fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            Change::Link(name, inode) => _ = names.insert(name.clone(), *inode),
            Change::Unlink(name) => _ = names.remove(name),
            Change::Rename(from, to, inode) => {
                if names.get(from) == Some(inode) {
                    names.remove(from);
                }
                names.insert(to.clone(), *inode);
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Dir {
    pub live: BTreeMap<String, u64>,
    pub durable: BTreeMap<String, u64>,
    pub pending: Vec<Change>,
}

impl Dir {
    pub(super) fn link(&mut self, name: &str, inode: u64) {
        self.change(Change::Link(name.to_owned(), inode));
    }

    pub(super) fn change(&mut self, change: Change) {
        change.apply(&mut self.live);
        self.pending.push(change);
    }

    pub(super) fn is_changed(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Makes all pending changes durable. Returns whether there were any.
    pub(super) fn sync(&mut self) -> bool {
        let changed = self.is_changed();
        for change in self.pending.drain(..) {
            change.apply(&mut self.durable);
        }
        changed
    }
}
