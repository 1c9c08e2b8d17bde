//! The last events, for watchers that ask for changes in the past.

use std::collections::VecDeque;
use std::sync::Arc;

use super::event::Event;
use super::path;
use super::rows::{Rows, event_key};

/// How many events are kept, as in etcd.
const EVENTS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct History {
    events: VecDeque<Arc<Event>>,
    /// The tree's index.
    last: u64,
}

impl History {
    /// `last` is the tree's index. The events are in order.
    pub(super) fn new(last: u64, events: Vec<Arc<Event>>) -> History {
        History { events: events.into(), last }
    }

    /// The first index from which a watcher can ask for events.
    pub(super) fn first(&self) -> u64 {
        (self.last + 1).saturating_sub(EVENTS).max(1)
    }

    pub(super) fn set_last(&mut self, index: u64) {
        self.last = index;
    }

    pub(super) fn push(&mut self, event: Arc<Event>, rows: &mut dyn Rows) {
        self.last = event.index();
        self.events.push_back(event);
        let first = self.first();
        while self.events.front().is_some_and(|event| event.index() < first) {
            let old = self.events.pop_front().expect("the event that was just seen");
            rows.delete(&event_key(old.index()));
        }
    }

    /// The events from an index on.
    pub(super) fn from(&self, index: u64) -> impl Iterator<Item = &Arc<Event>> {
        self.events.range(self.events.partition_point(|event| event.index() < index)..)
    }

    /// The first event from an index on that concerns `key`, or with `is_recursive` anything below it.
    ///
    /// As in etcd, the removal of a directory concerns every path that begins with the same bytes, and hidden nodes
    /// are not left out.
    pub(super) fn find(&self, key: &[u8], is_recursive: bool, index: u64) -> Option<&Arc<Event>> {
        self.from(index).find(|event| {
            let concerns = *event.key == *key || is_recursive && path::is_within(key, &event.key);
            let removes_above = || removes_directory(event) && key.starts_with(&event.key);
            !event.is_refresh && (concerns || removes_above())
        })
    }
}

fn removes_directory(event: &Event) -> bool {
    event.action.removes() && event.previous.as_ref().is_some_and(|previous| previous.is_dir)
}
