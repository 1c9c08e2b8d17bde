//! Verifies the rows of a store that is in use. A start does not read packed rows, and a disk can fail later, too.

use super::findings::Place;
use super::read::{Error, Revision};
use super::row::header;
use super::values::Stored;
use super::view::{View, after};

/// A step ends when it has found this many damaged rows, so that one line of the log names them all.
const NAMED_KEYS: usize = 100;

/// The result of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Where the next step begins. `None` after the last row, or at a page of redb that is unreadable.
    pub next: Option<Revision>,
    /// How many packed rows or pages are unreadable, and an error that names their keys.
    pub damaged: u64,
    pub error: Option<Error>,
}

impl View {
    /// Reads about `bytes` bytes of the file's rows from `from` on, and compares them with their checksums.
    pub fn verify(&self, from: Revision, bytes: usize) -> Verified {
        let reader = &self.base().reader;
        let (mut scan, mut read, mut reached) = (reader.values().scan(), 0, from);
        let (mut verified, mut keys) = (Verified::default(), Vec::new());
        let scanned = reader.for_each_stored(from, i64::MAX, |revision, stored| {
            if let Stored::Stub(stub) = Stored::parse(stored) {
                read += stub.len as usize;
                if let Err(error) = scan.packed(&stub) {
                    reader.suspect(Place::Row(revision));
                    verified.error.get_or_insert(error);
                    let key = header(stub.header).unwrap_or_default().key;
                    keys.push(format!("\"{}\" at revision {}", key.escape_ascii(), revision.main));
                }
            }
            (read, reached) = (read + stored.len(), after(revision));
            verified.next = (read >= bytes || keys.len() == NAMED_KEYS).then_some(reached);
            Ok(verified.next.is_none())
        });
        let of_values = verified.error.map(|error| format!("{}; not readable: {}", error.detail(), keys.join(", ")));
        let of_page = scanned.err().map(|e| self.explain(reached, e).detail() + "; later rows are not verified");
        let damaged = keys.len() as u64 + u64::from(of_page.is_some());
        let error = of_values.into_iter().chain(of_page).reduce(|first, second| format!("{first}; {second}"));
        Verified { damaged, error: error.map(Error::Storage), ..verified }
    }
}
