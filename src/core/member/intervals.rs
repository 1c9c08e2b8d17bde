//! A set of keys stored as ranges: the keys that the deletes of a txn cover.
//!
//! Overlapping ranges are merged when they are added. So even a malicious request takes no more time than sorting
//! its ranges would take.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

/// Disjoint half-open ranges of keys. The map's key is the begin of a range, and its value is the end. If the end
/// is `None`, the range contains all keys from the begin on.
#[derive(Default)]
pub(super) struct Intervals(BTreeMap<Bytes, Option<Bytes>>);

impl Intervals {
    pub(super) fn add_key(&mut self, key: &Bytes) {
        self.add(key.clone(), Some(Bytes::from([key.as_ref(), b"\0"].concat())));
    }

    /// Adds the keys from `begin` up to, but not including, `end`. If `end` is not greater than `begin`, the range
    /// is empty.
    pub(super) fn add(&mut self, mut begin: Bytes, mut end: Option<Bytes>) {
        if end.as_ref().is_some_and(|end| *end <= begin) {
            return;
        }
        // Merge the stored ranges that touch the new range. Begin with the last stored range that starts at or
        // before `end`, and go backwards. Stop at the first one that ends before `begin`: the stored ranges are
        // disjoint, so all earlier ones end even before that.
        loop {
            let upto = end.as_ref().map_or(Bound::Unbounded, Bound::Included);
            let Some((b, e)) = self.0.range::<Bytes, _>((Bound::Unbounded, upto)).next_back() else { break };
            if e.as_ref().is_some_and(|e| *e < begin) {
                break;
            }
            let (b, e) = (b.clone(), e.clone());
            self.0.remove(&b);
            begin = begin.min(b);
            end = end.zip(e).map(|(a, b)| a.max(b));
        }
        self.0.insert(begin, end);
    }

    pub(super) fn merge(&mut self, other: Intervals) {
        for (begin, end) in other.0 {
            self.add(begin, end);
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.reach(key).is_some()
    }

    /// Whether all keys from `begin` up to, but not including, `end` are in the set. `None`: all keys from `begin` on.
    /// If `end` is not greater than `begin`, the set must contain `begin`.
    pub(super) fn covers(&self, begin: &[u8], end: Option<&[u8]>) -> bool {
        match (self.reach(begin), end) {
            (None, _) | (Some(Some(_)), None) => false,
            (Some(None), _) => true,
            (Some(Some(reached)), Some(end)) => end <= reached,
        }
    }

    /// The end of the range that contains `key`; `None` if no range does.
    fn reach(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let (_, end) = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        let end = end.as_deref();
        end.is_none_or(|end| key < end).then_some(end)
    }
}
