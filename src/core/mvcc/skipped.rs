//! The revisions that a new history has [skipped](crate::member::skip). They answer as compacted, but older ones stay.
//!
//! A skip is stored as the put and the deletion of a key that names it, at the last two revisions. These are ordinary
//! rows, so each snapshot has them, and each release of etcd and Lockstep arrives at the same revision and hash.

use std::ops::Range;

use bytes::Bytes;

use super::read::{Error, Write};
use super::{Store, View};

const PREFIX: &str = "\0skipped-from/";
const INFIX: &str = "/to/";

impl Store {
    /// Goes on at the revision `skipped.end`, unless that is too low.
    pub(crate) fn skip(&mut self, skipped: Range<i64>) {
        if skipped.end.saturating_sub(self.revision()) <= 2 {
            return;
        }
        let key = Bytes::from(format!("{PREFIX}{}{INFIX}{}", skipped.start, skipped.end));
        self.set_revision(skipped.end - 2);
        self.write().put(key.clone(), Bytes::new(), 0);
        self.write().delete_range(&key, b"");
        self.index.skipped.write().push(skipped);
    }
}

impl View {
    /// The skips that no compaction has passed, oldest first.
    pub fn skipped(&self) -> Vec<Range<i64>> {
        let (all, stamp) = (self.index().skipped.read(), self.stamp());
        all.iter().filter(|skipped| stamp.compact_rev < skipped.end && skipped.end <= stamp.rev).cloned().collect()
    }

    /// The first revision from `rev` on that was not skipped.
    pub fn after_skipped(&self, rev: i64) -> i64 {
        self.skipped().iter().fold(rev, |rev, skipped| if skipped.contains(&rev) { skipped.end } else { rev })
    }

    /// `rev` is the revision that a request names. That of a bump is skipped, too, but clients are told it as the
    /// compact revision, and read it.
    pub(super) fn refuse_skipped(&self, rev: i64) -> Result<(), Error> {
        let is_skipped = rev > 0 && rev != self.stamp().compact_rev && self.after_skipped(rev) != rev;
        if is_skipped { Err(Error::Compacted) } else { Ok(()) }
    }
}

/// The skip that the row of `key` at revision `rev` stands for. The row before it has the revision `previous`. A
/// client's write of such a key, such as a mirror's, skips nothing.
pub(super) fn of_row(key: &[u8], rev: i64, previous: i64) -> Option<Range<i64>> {
    let name = key.strip_prefix(PREFIX.as_bytes()).filter(|_| previous < rev - 1)?;
    let (first, end) = std::str::from_utf8(name).ok()?.split_once(INFIX)?;
    Some(first.parse().ok()?..end.parse().ok()?).filter(|skipped: &Range<i64>| skipped.end == rev.saturating_add(1))
}
