//! A set of keys stored as ranges: the keys that the deletes of a txn cover.
//!
//! Overlapping ranges are merged when they are added. So even a malicious request takes no more time than sorting
//! its ranges would take.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::mvcc::Span;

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

    pub(super) fn remove_key(&mut self, key: &Bytes) {
        if !self.contains(key) {
            return;
        }
        let (_, end) = self.0.range_mut::<Bytes, _>(..=key).next_back().expect("a range contains the key");
        let end = end.replace(key.clone());
        self.add([key.as_ref(), b"\0"].concat().into(), end);
    }

    /// Adds these keys. Returns those that were not in the set yet, in order.
    pub(super) fn fill(&mut self, span: Span) -> Vec<Span> {
        let mut from = self.reach(&span.begin).map_or(Some(span.begin.clone()), |end| end.map(Bytes::copy_from_slice));
        let mut gaps = Vec::new();
        while let Some(begin) = from.filter(|begin| span.ends_after(begin)) {
            let next = self.0.range::<Bytes, _>((Bound::Excluded(&begin), Bound::Unbounded)).next();
            let next = next.filter(|(next, _)| span.ends_after(next));
            gaps.push(Span { begin, end: next.map(|(next, _)| next).or(span.end.as_ref()).cloned() });
            from = next.and_then(|(_, end)| end.clone());
        }
        self.add(span.begin, span.end);
        gaps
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
    pub(super) fn reach(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let (_, end) = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        let end = end.as_deref();
        end.is_none_or(|end| key < end).then_some(end)
    }
}
