//! Who waits for which events. Watchers belong to one member, and are not part of the replicated state.
//!
//! These surprises are those of etcd 3.4:
//!
//! * A stream with a `waitIndex` in the past receives one event and then no more. Its client must ask again with the
//!   next index.
//! * A stream for a removed node receives the removal twice.
//! * `waitIndex` also finds hidden keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::event::Event;
use super::node::{Name, Node};
use super::path;

/// What a client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    /// Identifies the watcher in each [`Notice`].
    pub id: u64,
    /// The clean path of a node, which need not exist.
    pub key: Vec<u8>,
    /// Whether events below the node count, too.
    pub is_recursive: bool,
    /// Whether the watcher stays after its first event.
    pub is_stream: bool,
    /// The index of the first event that counts. 0 means the next event.
    pub since: u64,
}

/// An event for a watcher. `None` means that events are missing, so that the watch has to end.
#[derive(Clone, Debug, PartialEq)]
pub struct Notice {
    pub watcher: u64,
    pub event: Option<Arc<Event>>,
}

#[derive(Debug, Default)]
pub(super) struct Watchers {
    /// By key, and then by the id of the watcher.
    by_key: BTreeMap<Name, BTreeMap<u64, Watcher>>,
    /// How many of these keys have each number of names. An event is looked up only where there are any.
    depths: BTreeMap<usize, usize>,
    count: u64,
    notices: Vec<Notice>,
}

#[derive(Debug)]
struct Watcher {
    is_recursive: bool,
    is_stream: bool,
    since: u64,
}

impl Watchers {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    pub(super) fn add(&mut self, watch: &Watch) {
        let Watch { id, is_recursive, is_stream, since, .. } = *watch;
        let of_key = self.by_key.entry(watch.key.as_slice().into()).or_default();
        if of_key.is_empty() {
            *self.depths.entry(path::steps(&watch.key).count()).or_default() += 1;
        }
        of_key.insert(id, Watcher { is_recursive, is_stream, since });
        self.count += 1;
    }

    /// Removes a watcher whose client has left. It may be gone already.
    pub(super) fn remove(&mut self, key: &[u8], id: u64) {
        let Some(of_key) = self.by_key.get_mut(key) else { return };
        self.count -= u64::from(of_key.remove(&id).is_some());
        if of_key.is_empty() {
            self.forget(key);
        }
    }

    /// Notifies the watchers of an event. `removed` is the node that it has removed, with everything below. `None`
    /// means that the removed nodes are not known, and then all watchers below are notified.
    ///
    /// As in etcd, a stream that watches a removed node gets the event twice.
    pub(super) fn notify(&mut self, event: &Arc<Event>, removed: Option<&Node>) {
        if self.by_key.is_empty() {
            return;
        }
        if event.action.removes() {
            self.notify_below(event, removed);
        }
        let all = std::iter::once(&b"/"[..]).chain(path::steps(&event.key).map(|(_, path)| path));
        for (depth, path) in all.enumerate() {
            if self.depths.contains_key(&depth) {
                self.notify_at(path, event, false);
            }
        }
    }

    /// Ends all watches, because events are missing.
    pub(super) fn end_all(&mut self) {
        let ids = std::mem::take(&mut self.by_key).into_values().flat_map(BTreeMap::into_keys);
        self.notices.extend(ids.map(|watcher| Notice { watcher, event: None }));
        self.depths.clear();
        self.count = 0;
    }

    /// Notifies the watchers of removed nodes.
    fn notify_below(&mut self, event: &Arc<Event>, removed: Option<&Node>) {
        let start: Name = (*event.key).into();
        let keys = self.by_key.range(start..).map(|(key, _)| key).take_while(|key| key.starts_with(&event.key));
        let keys = keys.filter(|key| path::is_within(&event.key, key));
        let is_removed = |key: &[u8]| {
            let Some(mut node) = removed else { return true };
            path::steps(&key[event.key.len()..]).all(|(name, _)| {
                let below = node.nodes().get(name);
                node = below.map_or(node, |below| &**below);
                below.is_some()
            })
        };
        let keys: Vec<Name> = keys.filter(|key| is_removed(key)).cloned().collect();
        for key in keys {
            self.notify_at(&key, event, true);
        }
    }

    fn notify_at(&mut self, key: &[u8], event: &Arc<Event>, is_removed: bool) {
        let Some(of_key) = self.by_key.get_mut(key) else { return };
        let is_exact = *event.key == *key;
        if !is_exact && path::hides(key, &event.key) {
            return;
        }
        let (notices, count) = (&mut self.notices, &mut self.count);
        of_key.retain(|id, watcher| {
            let hears = (watcher.is_recursive || is_exact || is_removed) && event.index() >= watcher.since;
            if hears {
                notices.push(Notice { watcher: *id, event: Some(event.clone()) });
            }
            let stays = !hears || watcher.is_stream;
            *count -= u64::from(!stays);
            stays
        });
        if of_key.is_empty() {
            self.forget(key);
        }
    }

    /// Removes a key that has no watchers any more.
    fn forget(&mut self, key: &[u8]) {
        self.by_key.remove(key);
        let depth = path::steps(key).count();
        if let Some(keys) = self.depths.get_mut(&depth) {
            *keys -= 1;
            if *keys == 0 {
                self.depths.remove(&depth);
            }
        }
    }
}
