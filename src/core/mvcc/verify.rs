//! Verifies the rows of a store that is in use. A start does not read packed rows, and a disk can fail later, too.

use super::read::{Error, Revision};
use super::values::Stored;
use super::view::{View, after};

/// The result of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Where the next step begins. `None` after the last row, or at a page of redb that is unreadable.
    pub next: Option<Revision>,
    /// How many packed rows or pages are unreadable, and the error of the first.
    pub damaged: u64,
    pub error: Option<Error>,
}

impl View {
    /// Reads about `bytes` bytes of the file's rows from `from` on, and compares them with their checksums.
    pub fn verify(&self, from: Revision, bytes: usize) -> Verified {
        let reader = &self.base().reader;
        let (mut scan, mut read, mut reached) = (reader.values().scan(), 0, from);
        let (mut next, mut failures) = (None, Vec::new());
        let scanned = reader.for_each_stored(from, i64::MAX, |revision, stored| {
            if let Stored::Stub(stub) = Stored::parse(stored) {
                read += stub.len as usize;
                failures.extend(scan.packed(&stub).err().map(|error| (revision, error)));
            }
            (read, reached) = (read + stored.len(), after(revision));
            next = (read >= bytes).then_some(reached);
            Ok(next.is_none())
        });
        failures.extend(scanned.err().map(|error| (reached, error)));
        let damaged = failures.len() as u64;
        Verified { next, damaged, error: failures.into_iter().next().map(|(at, error)| self.explain(at, error)) }
    }
}
