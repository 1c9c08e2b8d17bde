//! The keys of the v2 API: a tree that is replicated like the v3 store. It has an index of its own, and no revisions.
//! Requests, events and errors are those of etcd 3.4.
//!
//! ```text
//! request     what each request does to the tree
//! tree, node  the nodes, and the times at which they expire
//! event       what happened to a node       history    the last 1,000 events
//! watchers    who waits for which events    counts     for /v2/stats/store
//! rows        how the store keeps all this  error      the errors of the API
//! path        paths of nodes                etcd       takes over the tree of an etcd
//! ```
//!
//! The tree changes only through log entries, and has no clock. A request names the time at which it was proposed,
//! and nodes expire through an entry of their own. So the same entries lead to the same tree and the same rows at
//! every member. Only watchers and counts belong to one member.
//!
//! The keys of clients lie below `/1`, as in etcd's log. etcd keeps the users of the v2 API below `/2`.

mod counts;
mod error;
pub mod etcd;
mod event;
mod history;
mod node;
pub mod path;
mod request;
mod rows;
mod tree;
mod watchers;

use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::V2Request;

pub use self::counts::{Counts, Tally};
pub use self::error::{Code, Error};
pub use self::event::{Action, Event, Image, ttl_s};
use self::history::History;
pub use self::node::{Content, Node, Nodes};
pub use self::rows::Rows;
use self::rows::{Row, StateRow, put_event};
use self::tree::{FIRST_ID, Tree};
use self::watchers::Watchers;
pub use self::watchers::{Notice, Watch};

/// The index of a new tree. A new etcd with one member has it too, because its tree starts with the cluster's data.
/// Clients take the index 0 for none.
pub(crate) const FIRST_INDEX: u64 = 3;

/// The directory of the keys of clients.
pub const KEYS: &str = "/1";

/// The tree with its history, and this member's watchers.
#[derive(Debug)]
pub struct State {
    tree: Tree,
    /// Counts the changes.
    index: u64,
    history: History,
    watchers: Watchers,
    counts: Counts,
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    Changed(Arc<Event>),
    Found(Found),
    /// The nodes whose time was over have been removed.
    Expired,
    Watching(Watching),
}

/// A node that was read, with everything below it.
#[derive(Clone, Debug, PartialEq)]
pub struct Found {
    pub key: Bytes,
    pub node: Arc<Node>,
    /// The tree's index.
    pub index: u64,
}

/// The start of a watch.
#[derive(Clone, Debug, PartialEq)]
pub struct Watching {
    /// The tree's index.
    pub index: u64,
    /// An event of the past. As in etcd, the watcher then receives no other, not even a stream.
    pub event: Option<Arc<Event>>,
}

/// The request by which the leader removes expired nodes; `None` if there are none yet. `next_expiry` is the time at
/// which the next node expires, and `now` the leader's, both in nanoseconds of Unix time.
pub(crate) fn expiry_request(next_expiry: Option<i64>, now: i64) -> Option<V2Request> {
    let is_due = next_expiry.is_some_and(|at| at <= now);
    is_due.then(|| V2Request { method: "SYNC".to_owned(), time: now, ..V2Request::default() })
}

impl Default for State {
    fn default() -> State {
        State::load(Vec::new()).expect("an empty tree")
    }
}

impl State {
    /// Reads the tree from its rows, which are in the order of their keys. Without rows, the tree is new.
    pub fn load(stored: Vec<(Vec<u8>, Vec<u8>)>) -> Result<State, String> {
        let is_new = stored.is_empty();
        let (mut nodes, mut events, mut state) = (Vec::new(), Vec::new(), None);
        for (key, value) in stored {
            match Row::read(&key, value.into()) {
                Some(Row::Node(id, row)) => nodes.push((id, row)),
                Some(Row::Event(event)) => events.push(event),
                Some(Row::State(row)) => state = Some(row),
                None => return Err(format!("the row {} is malformed", key.escape_ascii())),
            }
        }
        let new = StateRow { index: FIRST_INDEX, next_id: FIRST_ID };
        let StateRow { index, next_id } = state.or(is_new.then_some(new)).ok_or("its index is missing")?;
        if mutation!(V2HistoryForgotten) {
            events.clear();
        }
        let tree = Tree::load(nodes, next_id)?;
        share_values(&tree, &mut events);
        let history = History::new(index, events.into_iter().map(Arc::new).collect());
        Ok(State { tree, index, history, watchers: Watchers::default(), counts: Counts::default() })
    }

    /// Counts the changes of the tree.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Sets the index without a change of the tree. In an etcd, changes of the membership raise it, too.
    pub(crate) fn set_index(&mut self, index: u64) {
        self.index = index;
        self.history.set_last(index);
    }

    /// The time at which the next node expires, in nanoseconds of Unix time.
    pub(crate) fn next_expiry(&self) -> Option<i64> {
        self.tree.next_expiry().map(|(at, _)| at)
    }

    pub fn counts(&self) -> Counts {
        Counts { watchers: self.watchers.count(), ..self.counts }
    }

    /// The events that watchers have received since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.watchers.take_notices()
    }

    pub fn get(&mut self, path: &[u8]) -> Result<Found, Error> {
        let key = path::clean(path);
        let found = match self.tree.find(&key) {
            Ok(node) => Ok(Found { node: node.clone(), key: key.into(), index: self.index }),
            Err((code, cause)) => Err(Error::new(code, cause, self.index)),
        };
        self.counts.gets.add(found.is_ok());
        found
    }

    /// Begins a watch. If it starts in the past and there was an event since, the watch is already over.
    pub fn watch(&mut self, mut watch: Watch) -> Result<Watching, Error> {
        self.counts.watches += 1;
        watch.key = path::clean(&watch.key);
        if watch.since == 0 {
            watch.since = self.index + 1;
        }
        let first = self.history.first();
        if watch.since < first {
            let cause = format!("the requested history has been cleared [{first}/{}]", watch.since);
            return Err(Error::new(Code::EventIndexCleared, cause, self.index));
        }
        let event = self.history.find(&watch.key, watch.is_recursive, watch.since).cloned();
        sometimes!(event.is_some(), "watch of the v2 API answered with an event of the past");
        if event.is_none() {
            self.watchers.add(&watch);
        }
        Ok(Watching { index: self.index, event })
    }

    /// Ends a watch whose client has left.
    pub fn unwatch(&mut self, key: &[u8], id: u64) {
        self.watchers.remove(&path::clean(key), id);
    }

    /// Takes over the watchers of the state that this one replaces, because the member has received a snapshot. They
    /// receive the events in between, or end if the history does not have all of them.
    pub fn succeed(&mut self, former: State) {
        self.watchers = former.watchers;
        self.counts = former.counts;
        if self.history.first() > former.index + 1 || self.index < former.index {
            self.watchers.end_all();
            return;
        }
        if mutation!(V2SnapshotSkipsEvents) {
            return;
        }
        for event in self.history.from(former.index + 1).filter(|event| !event.is_refresh) {
            sometimes!(self.watchers.count() > 0, "watchers of the v2 API received events from a snapshot");
            self.watchers.notify(event, None);
        }
    }

    /// Completes a change: writes the event, and notifies the watchers. `removed` is the node that it has removed.
    fn record(&mut self, event: Event, removed: Option<&Node>, rows: &mut dyn Rows) -> Arc<Event> {
        self.index = event.index();
        put_event(rows, &event);
        let event = Arc::new(event);
        self.history.push(event.clone(), rows);
        let state = StateRow { index: self.index, next_id: self.tree.next_id() };
        rows.put(rows::STATE, &prost::Message::encode_to_vec(&state));
        if !event.is_refresh {
            self.watchers.notify(&event, removed);
        }
        event
    }
}

/// Makes nodes and events share equal values, as they do before they are written. Otherwise a restart would double or
/// triple the memory of large values.
fn share_values(tree: &Tree, events: &mut [Event]) {
    let mut known = std::collections::BTreeMap::new();
    for event in events.iter_mut().rev() {
        let newest = || match tree.find(&event.key).map(|node| &node.content) {
            Ok(Content::Value(value)) => Some(value.clone()),
            _ => None,
        };
        let later: &mut Option<Bytes> = known.entry(event.key.clone()).or_insert_with(newest);
        let images = [Some(&mut event.node), event.previous.as_mut()];
        for value in images.into_iter().flatten().filter_map(|image| image.value.as_mut()) {
            match later {
                Some(later) if later == value => *value = later.clone(),
                _ => *later = Some(value.clone()),
            }
        }
    }
}
