//! Keeps a list in pages linear. Each page has the number of all keys up to the end of its range, and counting them
//! again for each page would take quadratic time.
//!
//! So a page leaves behind how many keys there are from its last one on. At a published revision, that never changes.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;

use super::index::{Index, KeyRange, Pruned};
use super::read::Revision;
use crate::tunable::Tunable;

/// So many lists can be under way without counting again.
const LISTS: Tunable = Tunable::new(64, 2);
/// Fewer keys are counted as fast as they are looked up here.
const LEAST_KEYS: Tunable = Tunable::new(1_000, 1);

/// The oldest comes first.
#[derive(Debug, Default)]
pub(super) struct Pages(Mutex<VecDeque<Rest>>);

/// `count` keys exist at revision `at` in the range from `key` to `end`.
#[derive(Debug)]
struct Rest {
    key: Bytes,
    end: Box<[u8]>,
    at: i64,
    count: usize,
}

impl Pages {
    /// Like [`Index::revisions`]. No transaction may be writing the revision `at`.
    pub(super) fn locate(
        &self,
        index: &Index,
        (key, end): (&[u8], &[u8]),
        at: i64,
        want: usize,
    ) -> Result<(Vec<Revision>, usize), Pruned> {
        let range = KeyRange::new(key, end);
        if end.is_empty() || want == 0 {
            return index.revisions(range, at, want);
        }
        let (revisions, last) = index.first(range, at, want, |_, revision| revision)?;
        let found = revisions.len();
        let Some(last) = last else { return Ok((revisions, found)) };
        let count = match self.take(|rest| rest.at == at && *rest.end == *end && (key..=&*last).contains(&&*rest.key)) {
            Some(rest) => index.revisions(KeyRange::Between(key, &rest.key), at, 0)?.1 + rest.count,
            None => index.revisions(range, at, 0)?.1,
        };
        if count - found >= LEAST_KEYS.get() {
            let mut rests = self.0.lock();
            if rests.len() == LISTS.get() {
                rests.pop_front();
            }
            rests.push_back(Rest { key: last, end: end.into(), at, count: count - found + 1 });
        }
        Ok((revisions, count))
    }

    fn take(&self, fits: impl Fn(&Rest) -> bool) -> Option<Rest> {
        let mut rests = self.0.lock();
        rests.iter().rposition(fits).and_then(|at| rests.remove(at))
    }
}
