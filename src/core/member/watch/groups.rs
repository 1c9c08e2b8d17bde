//! Groups of watchers. All watchers of the same key, or of the same range, are one group, because they receive the
//! same events.
//!
//! A group lists only its synced watchers, so that a change costs nothing for watchers that are behind. The group
//! exists as long as it has any watcher, synced or not. When a watcher is removed from the list, the last watcher
//! of the list moves to its position, which takes constant time.

use std::collections::BTreeMap;

use bytes::Bytes;
use slab::Slab;

use super::intervals::{Intervals, Range};

/// The key or the range that a watcher watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Keys {
    One(Bytes),
    Range(Range),
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    groups: Slab<Group>,
    ones: BTreeMap<Bytes, usize>,
    ranges: Intervals,
    /// See [`Groups::note_gone`].
    gone: Option<Vec<Keys>>,
}

#[derive(Debug)]
struct Group {
    keys: Keys,
    watchers: usize,
    synced: Vec<usize>,
}

impl Keys {
    /// The `key` and the `range_end` of a request.
    pub(super) fn bounds(&self) -> (&[u8], &[u8]) {
        match self {
            Keys::One(key) => (key, b""),
            Keys::Range(range) => (&range.begin, range.end.as_deref().unwrap_or(b"\0")),
        }
    }

    /// Whether it has a key from `least` up to and including `greatest`.
    pub(super) fn meets(&self, least: &[u8], greatest: &[u8]) -> bool {
        match self {
            Keys::One(key) => (least..=greatest).contains(&&key[..]),
            Keys::Range(range) => *range.begin <= *greatest && range.ends_after(least),
        }
    }
}

impl Groups {
    pub(super) fn find(&self, keys: &Keys) -> Option<usize> {
        match keys {
            Keys::One(key) => self.ones.get(key).copied(),
            Keys::Range(range) => self.ranges.get(range),
        }
    }

    /// Adds a watcher to the group of its keys, and returns the index of the group.
    pub(super) fn join(&mut self, keys: Keys) -> usize {
        let group = self.find(&keys).unwrap_or_else(|| {
            let group = self.groups.insert(Group { keys: keys.clone(), watchers: 0, synced: Vec::with_capacity(1) });
            match keys {
                Keys::One(key) => drop(self.ones.insert(key, group)),
                Keys::Range(range) => self.ranges.insert(range, group),
            }
            group
        });
        self.groups[group].watchers += 1;
        group
    }

    /// Removes a watcher from its group. The watcher must not be in the synced list any more.
    pub(super) fn leave(&mut self, group: usize) {
        self.groups[group].watchers -= 1;
        if self.groups[group].watchers > 0 {
            return;
        }
        let gone = self.groups.remove(group);
        assert!(gone.synced.is_empty(), "a group without watchers has no synced ones");
        match &gone.keys {
            Keys::One(key) => drop(self.ones.remove(key)),
            Keys::Range(range) => self.ranges.remove(range),
        }
        if let Some(noted) = &mut self.gone {
            noted.push(gone.keys);
        }
    }

    /// From now on, the keys of each group that ends are kept for [`Groups::take_gone`].
    pub(super) fn note_gone(&mut self) {
        self.gone = Some(Vec::new());
    }

    pub(super) fn take_gone(&mut self) -> Vec<Keys> {
        self.gone.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Whether a watcher of this key is not synced.
    pub(super) fn is_behind(&self, key: &[u8]) -> bool {
        let mut is_behind = false;
        self.of_key(key, |group| is_behind |= self.behind(group) > 0);
        is_behind
    }

    /// How many watchers of this group are not synced.
    pub(super) fn behind(&self, group: usize) -> usize {
        self.groups[group].watchers - self.groups[group].synced.len()
    }

    pub(super) fn watches(&self, group: usize, key: &[u8]) -> bool {
        self.keys(group).meets(key, key)
    }

    pub(super) fn keys(&self, group: usize) -> &Keys {
        &self.groups[group].keys
    }

    pub(super) fn synced(&self, group: usize) -> &[usize] {
        &self.groups[group].synced
    }

    /// The synced watchers of any of these keys.
    pub(super) fn synced_within(&self, keys: &Range) -> Vec<usize> {
        let groups = self.groups.iter().filter(|(_, group)| match &group.keys {
            Keys::One(key) => keys.begin <= *key && keys.ends_after(key),
            Keys::Range(range) => range.ends_after(&keys.begin) && keys.ends_after(&range.begin),
        });
        groups.flat_map(|(_, group)| &group.synced).copied().collect()
    }

    /// Adds a watcher to the synced list of its group, and returns its position in the list.
    pub(super) fn add_synced(&mut self, group: usize, watcher: usize) -> usize {
        let synced = &mut self.groups[group].synced;
        synced.push(watcher);
        synced.len() - 1
    }

    /// Removes the watcher at this position of the synced list. Returns the watcher that has moved to this
    /// position, if any.
    pub(super) fn remove_synced(&mut self, group: usize, place: usize) -> Option<usize> {
        let synced = &mut self.groups[group].synced;
        synced.swap_remove(place);
        synced.get(place).copied()
    }

    /// Calls `f` with the index of every group that watches this key.
    pub(super) fn of_key(&self, key: &[u8], mut f: impl FnMut(usize)) {
        self.of_key_while(key, |group| {
            f(group);
            true
        });
    }

    /// Like [`Groups::of_key`], but ends and returns `false` when `f` does.
    pub(super) fn of_key_while(&self, key: &[u8], mut f: impl FnMut(usize) -> bool) -> bool {
        self.ones.get(key).is_none_or(|group| f(*group)) && self.ranges.stab(key, &mut f)
    }
}
