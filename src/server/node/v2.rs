//! Requests and watches of the v2 API, between the pages in `src/server/v2/` and the apply thread, which has the tree.
//!
//! Writes go through the log. Reads and new watches take the tree's lock, reads with `quorum` after a read-index round.
//! If the tree is locked, they go to the apply thread. That thread passes the events of each watcher to a queue of
//! limited length. A client that does not read its stream so loses the watch, and holds no memory beyond that.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::Stream;
use lockstep_core::member::apply::v2::{News, Question, Tree};
use lockstep_core::member::apply::{Input, Response};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::{Flow, cost};
use lockstep_core::member::jobs::v2_expiry::is_urgent;
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::v2::{Answer, Code, Counts, Error, Event, Found, Watch};
use lockstep_proto::etcdserverpb::{AlarmType, InternalRaftRequest, V2Request};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::{Holds, Node};
use crate::auth::caller::Caller;
use crate::connection::limits::Account;
use crate::environment;
use crate::pool::blocking::Share;

/// The number of events that may wait for a client, as in etcd.
const QUEUE: usize = 100;

/// The watchers of this member's clients, and what the apply thread has reported last.
pub(crate) struct V2 {
    queues: Mutex<HashMap<u64, Queue>>,
    next_expiry: watch::Sender<Option<i64>>,
    tree: Tree,
}

struct Queue {
    key: Vec<u8>,
    events: mpsc::Sender<Item>,
    account: Option<Account>,
}

/// An event that waits for its client. `None` means that events are missing.
type Item = Option<Charged>;

/// An event, charged to the client's connection as long as it waits.
struct Charged {
    event: Arc<Event>,
    charge: Option<(Account, usize)>,
}

impl Drop for Charged {
    fn drop(&mut self) {
        if let Some((account, bytes)) = &self.charge {
            account.unwatch(*bytes);
        }
    }
}

/// The events of one watcher. Dropping this value ends the watch.
pub(crate) struct Events {
    node: Arc<Node>,
    id: u64,
    key: Vec<u8>,
    events: mpsc::Receiver<Item>,
}

/// The watch has lost events.
#[derive(Debug, thiserror::Error)]
#[error("the member has stopped, or has received a snapshot that lacks events")]
pub(crate) struct Lost;

impl Stream for Events {
    type Item = Result<Arc<Event>, Lost>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.events.poll_recv(cx).map(|item| Some(item?.map(|charged| charged.event.clone()).ok_or(Lost)))
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        let is_open = self.node.v2.queues.lock().remove(&self.id).is_some();
        if is_open && !self.node.v2.tree.try_unwatch(&self.key, self.id) {
            let key = std::mem::take(&mut self.key);
            self.node.mailbox.apply(Input::V2Unwatch { id: self.id, key });
        }
    }
}

/// What a client watches, see [`Watch`].
pub(crate) struct Wanted {
    pub key: Vec<u8>,
    pub is_recursive: bool,
    pub is_stream: bool,
    pub since: u64,
}

impl V2 {
    pub(crate) fn new(tree: Tree) -> V2 {
        V2 { queues: Mutex::default(), next_expiry: watch::Sender::new(None), tree }
    }

    pub(crate) fn counts(&self) -> Counts {
        self.tree.counts()
    }

    /// The time at which the next key expires, in nanoseconds of Unix time. Only urgent changes notify the receiver.
    pub(crate) fn watch_expiry(&self) -> watch::Receiver<Option<i64>> {
        self.next_expiry.subscribe()
    }

    /// Ends all watches.
    pub(crate) fn stop(&self) {
        for (_, queue) in self.queues.lock().drain() {
            let _ = queue.events.try_send(None);
        }
    }
}

impl Queue {
    /// Returns `false` if the client has fallen behind too far.
    fn push(&self, event: Arc<Event>) -> bool {
        let bytes = event_bytes(&event);
        let charge = self.account.as_ref().map(|account| (account.clone(), bytes));
        if charge.as_ref().is_some_and(|(account, bytes)| !account.watch(*bytes)) {
            return false;
        }
        self.events.try_send(Some(Charged { event, charge })).is_ok()
    }
}

fn event_bytes(event: &Event) -> usize {
    const FIXED: usize = 256;
    let values = [Some(&event.node), event.previous.as_ref()].into_iter().flatten().filter_map(|i| i.value.as_ref());
    FIXED + event.key.len() + values.map(|value| value.len()).sum::<usize>()
}

pub(crate) fn unix_ns(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i64)
}

pub(crate) fn cluster_error(error: impl ToString) -> Error {
    Error::new(Code::RaftInternal, error.to_string(), 0)
}

impl Node {
    /// Like [`Node::v2_propose`], when it is the client's turn.
    pub(crate) async fn v2_propose_in_turn(self: &Arc<Node>, request: V2Request, flow: Flow) -> Result<Answer, Error> {
        let mut encoded = self.encode(&Caller::Client, self.v2_entry(request).await?).map_err(cluster_error)?;
        answer(self.propose_in_turn(&mut encoded, Share { flow, cost: cost::REQUEST }, Holds::default()).await)
    }

    async fn v2_entry(&self, mut request: V2Request) -> Result<InternalRaftRequest, Error> {
        let old = Vec::from_iter(Generation::Lockstep.unknown_to_running(&self.membership()).map(|m| m.shown()));
        if !old.is_empty() {
            return Err(cluster_error(format!(
                "lockstep: these members run a release that does not know the v2 API: {}; upgrade them first",
                old.join(", ")
            )));
        }
        request.time = environment::unix_ns();
        let request = InternalRaftRequest { v2: Some(Box::new(request)), ..Default::default() };
        self.v2_check_space(&request).await.map_err(cluster_error)?;
        Ok(request)
    }

    /// Reads this member's tree; with `is_newest`, as soon as it has all changes that were complete before. etcd writes
    /// an entry to the log for such a read. Here, a cluster whose clients only read could then not return to an earlier
    /// release.
    pub(crate) async fn v2_get(&self, path: Vec<u8>, is_newest: bool) -> Result<Found, Error> {
        if is_newest {
            self.confirm().await.map_err(cluster_error)?;
        }
        match self.v2_ask_as(self.registries.next_id(), Question::Get { path }).await? {
            Answer::Found(found) => Ok(found),
            other => unreachable!("the tree was asked for a key and says {other:?}"),
        }
    }

    /// Begins a watch. Returns the tree's index, and the event of the past or the events from now on.
    pub(crate) async fn v2_watch(
        self: &Arc<Node>,
        wanted: Wanted,
        account: Option<Account>,
    ) -> Result<(u64, Option<Arc<Event>>, Events), Error> {
        let Wanted { key, is_recursive, is_stream, since } = wanted;
        let (id, (sender, events)) = (self.registries.next_id(), mpsc::channel(if is_stream { QUEUE } else { 1 }));
        // The first event may come before the answer.
        self.v2.queues.lock().insert(id, Queue { key: key.clone(), events: sender, account });
        let events = Events { node: self.clone(), id, key: key.clone(), events };
        match self.v2_ask_as(id, Question::Watch(Watch { id, key, is_recursive, is_stream, since })).await? {
            Answer::Watching(watching) => Ok((watching.index, watching.event, events)),
            other => unreachable!("the tree was asked for a watch and says {other:?}"),
        }
    }

    /// Receives what has changed in the tree. Called by the apply thread.
    pub(crate) fn v2_changed(&self, news: News) {
        let next = news.next_expiry;
        self.v2
            .next_expiry
            .send_if_modified(|known| is_urgent(std::mem::replace(known, next), next, environment::unix_ns));
        if news.notices.is_empty() {
            return;
        }
        let mut queues = self.v2.queues.lock();
        for notice in news.notices {
            let Some(queue) = queues.get(&notice.watcher) else { continue };
            let is_lost = notice.event.is_none();
            let keeps = match notice.event {
                Some(event) => queue.push(event),
                None => queue.events.try_send(None).is_ok(),
            };
            if !keeps && let Some(queue) = queues.remove(&notice.watcher) {
                // As in etcd, the stream ends after the events that wait.
                self.mailbox.apply(Input::V2Unwatch { id: notice.watcher, key: queue.key });
            } else if is_lost {
                queues.remove(&notice.watcher);
            }
        }
    }

    async fn v2_ask_as(&self, id: u64, question: Question) -> Result<Answer, Error> {
        if self.is_stopping() {
            return Err(cluster_error(EtcdError::Stopped));
        }
        let question = match self.v2.tree.try_ask(question) {
            Ok(answer) => return answer,
            Err(question) => Box::new(question),
        };
        answer(self.registries.current().ask(id, Input::V2 { id, question }, self.expires()).await)
    }

    /// Refuses a write that does not fit the quota. etcd has no quota for the v2 API, so the tree itself never refuses
    /// one.
    async fn v2_check_space(&self, request: &InternalRaftRequest) -> Result<(), EtcdError> {
        let grows = request.v2.as_deref().is_some_and(|v2| ["PUT", "POST"].contains(&&*v2.method));
        if grows && self.raised_alarms().iter().any(|alarm| alarm.alarm == AlarmType::Nospace as i32) {
            return Err(EtcdError::NoSpace);
        }
        self.check_quota(request).await
    }
}

fn answer(reply: Result<Response, EtcdError>) -> Result<Answer, Error> {
    match reply {
        Ok(Response::V2(answer)) => *answer,
        Ok(other) => unreachable!("the tree was asked and says {other:?}"),
        Err(error) => Err(cluster_error(error)),
    }
}
