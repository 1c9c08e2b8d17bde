//! The merged watches of the gRPC proxy, with a model of a cluster in place of the members. The model lags, fails, and
//! compacts its history; clients open and cancel watches, and do not read for a while. Every watch must receive each
//! event once and in order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::grpc::namespace::Namespace;
use crate::grpc::watch::merger::Merger;
use crate::grpc::watch::outbox::{Outbox, Taken};
use bytes::Bytes;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::mvccpb::{Event, KeyValue};
use prost::Message;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

use lockstep_testing::soak;

const STEPS: u32 = 600;
/// In the end, everything must have arrived after so many rounds. A client with large events gets one response in each.
const ROUNDS: u32 = 2_000;
const KEYS: [&str; 3] = ["a", "b", "c"];
/// A few of these exceed what waits for a client that does not read.
const VALUE_BYTES: usize = 100 << 10;

/// The history of the cluster, and the stream to the current member.
struct Cluster {
    /// The events by revision. An event belongs to one key; a revision can have several.
    history: BTreeMap<i64, Vec<&'static str>>,
    compacted: i64,
    value: Bytes,
    /// How far the current member is. It knows no later revisions yet.
    applied: i64,
    watches: BTreeMap<i64, (WatchCreateRequest, i64)>,
    last_id: i64,
    responses: VecDeque<WatchResponse>,
}

struct Client {
    id: u64,
    outbox: Arc<Outbox>,
    /// Requests to create a watch whose response has not arrived.
    asked: VecDeque<WatchCreateRequest>,
    watches: BTreeMap<i64, Received>,
}

/// What a watch has received: its key, and the next revision from which an event can come.
struct Received {
    key: String,
    next: i64,
    /// The revision at its creation. Each later one has a response of its own.
    created: i64,
}

impl Cluster {
    fn newest(&self) -> i64 {
        self.history.last_key_value().map_or(1, |(revision, _)| *revision)
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.applied, ..Default::default() })
    }

    fn take(&mut self, request: WatchRequest) {
        let header = self.header();
        match request.request_union.expect("a request") {
            RequestUnion::CreateRequest(create) => {
                self.last_id += 1;
                let watch_id = self.last_id;
                self.responses.push_back(WatchResponse { header, watch_id, created: true, ..Default::default() });
                let next = if create.start_revision == 0 { self.applied + 1 } else { create.start_revision };
                self.watches.insert(watch_id, (create, next));
            }
            RequestUnion::CancelRequest(cancel) => {
                let watch_id = cancel.watch_id;
                if self.watches.remove(&watch_id).is_some() {
                    self.responses.push_back(WatchResponse { header, watch_id, canceled: true, ..Default::default() });
                }
            }
            RequestUnion::ProgressRequest(_) => {
                if self.watches.values().all(|(_, next)| *next == self.applied + 1) {
                    self.responses.push_back(WatchResponse { header, watch_id: -1, ..Default::default() });
                }
            }
        }
    }

    /// Sends the next events of one watch, of at most `most` revisions.
    fn send(&mut self, choice: usize, most: usize) {
        let Some(id) = self.watches.keys().nth(choice % self.watches.len().max(1)).copied() else { return };
        let header = self.header();
        let (create, next) = self.watches.get_mut(&id).expect("it is there");
        if *next < self.compacted {
            let compact_revision = self.compacted;
            let end = WatchResponse { header, watch_id: id, canceled: true, compact_revision, ..Default::default() };
            self.responses.push_back(end);
            self.watches.remove(&id);
            return;
        }
        if *next > self.applied {
            return;
        }
        let mut events = Vec::new();
        let revisions = self.history.range(*next..=self.applied).take(most);
        for (revision, keys) in revisions {
            *next = revision + 1;
            for key in keys.iter().filter(|key| key.as_bytes() == create.key) {
                let (key, value) = (key.to_string().into(), self.value.clone());
                let kv = Some(KeyValue { key, value, mod_revision: *revision, ..Default::default() });
                events.push(Event { kv, ..Default::default() });
            }
        }
        if !events.is_empty() {
            self.responses.push_back(WatchResponse { header, watch_id: id, events, ..Default::default() });
        }
    }

    /// Whether the member has nothing more to send.
    fn is_quiet(&self) -> bool {
        self.responses.is_empty() && self.watches.values().all(|(_, next)| *next > self.applied)
    }

    fn respond(&mut self, merger: &mut Merger) {
        if let Some(response) = self.responses.pop_front() {
            merger.response(response);
        }
    }

    /// The member fails. The next one may lag behind it.
    fn fail(&mut self, lag: i64) {
        self.watches.clear();
        self.responses.clear();
        self.applied = (self.applied - lag).max(self.compacted).max(1);
    }
}

impl Client {
    /// Reads up to `most` responses, and checks each of them.
    fn read(&mut self, merger: &mut Merger, cluster: &Cluster, most: usize) {
        for _ in 0..most {
            match self.outbox.poll_take(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Taken::Frame(frame)) => {
                    let mut bytes = Vec::new();
                    frame.encode(&mut bytes).expect("it fits");
                    self.check(WatchResponse::decode(Bytes::from(bytes)).expect("a response"), cluster);
                }
                Poll::Ready(Taken::CaughtUp) => merger.caught_up(self.id),
                Poll::Ready(Taken::End(status)) => panic!("{status}"),
                Poll::Pending => return,
            }
        }
    }

    fn check(&mut self, response: WatchResponse, cluster: &Cluster) {
        let revision = response.header.expect("a header").revision;
        if response.created {
            let asked = self.asked.pop_front().expect("a request");
            let key = String::from_utf8(asked.key).expect("a key");
            let next = if asked.start_revision == 0 { revision + 1 } else { asked.start_revision };
            assert!(self.watches.insert(response.watch_id, Received { key, next, created: revision }).is_none());
            return;
        }
        if response.watch_id == -1 {
            let is_late = |watch: &&Received| !cluster.events(&watch.key, watch.next, revision).is_empty();
            assert!(!self.watches.values().any(|watch| is_late(&watch)), "progress to {revision} came before events");
            return;
        }
        // A canceled watch may still have events on their way.
        let Some(watch) = self.watches.get_mut(&response.watch_id) else { return };
        if response.canceled {
            let next = watch.next;
            assert!(next < response.compact_revision, "a watch from {next} was canceled: {response:?}");
            self.watches.remove(&response.watch_id);
            return;
        }
        let got: Vec<i64> =
            response.events.iter().map(|event| event.kv.as_ref().expect("a key").mod_revision).collect();
        let last = *got.last().expect("events");
        assert_eq!(got, cluster.events(&watch.key, watch.next, last), "from {} on", watch.next);
        assert!(got[0] == last || last <= watch.created, "{got:?} are in one response");
        watch.next = last + 1;
    }
}

impl Cluster {
    /// The revisions of the events of a key.
    fn events(&self, key: &str, from: i64, to: i64) -> Vec<i64> {
        let range = self.history.range(from..=to.max(from));
        let of_key = range.flat_map(|(revision, keys)| keys.iter().filter(|other| **other == key).map(|_| *revision));
        of_key.filter(|revision| *revision <= to).collect()
    }
}

#[test]
fn no_event_is_lost_or_repeated() {
    let (mut shared, mut missed) = (0, 0);
    for seed in soak::seeds(40, 600) {
        let mut dice = ChaCha8Rng::seed_from_u64(seed);
        let mut roll = |sides: u32| dice.next_u32() % sides;
        let mut cluster = Cluster {
            history: BTreeMap::new(),
            compacted: 0,
            value: vec![b'x'; if seed % 3 == 0 { VALUE_BYTES } else { 1 }].into(),
            applied: 1,
            watches: BTreeMap::new(),
            last_id: 0,
            responses: VecDeque::new(),
        };
        let mut merger = Merger::within(Namespace::default(), Default::default());
        let mut clients: Vec<Client> = (0..4)
            .map(|id| Client { id, outbox: Arc::default(), asked: VecDeque::new(), watches: BTreeMap::new() })
            .collect();
        clients.iter().for_each(|client| merger.open(client.id, client.outbox.clone()));
        for _ in 0..STEPS {
            let who = roll(4) as usize;
            match roll(24) {
                0 | 1 => {
                    let newest = cluster.newest();
                    let start_revision = [0, 0, newest + 1, (newest - i64::from(roll(6))).max(1)][roll(4) as usize];
                    let key = KEYS[roll(3) as usize].into();
                    let create = WatchCreateRequest { key, start_revision, ..Default::default() };
                    clients[who].asked.push_back(create.clone());
                    let request = Some(RequestUnion::CreateRequest(create));
                    merger.request(clients[who].id, WatchRequest { request_union: request }, None);
                }
                2 => {
                    if let Some((watch_id, _)) = clients[who].watches.pop_first() {
                        let request = Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
                        merger.request(clients[who].id, WatchRequest { request_union: request }, None);
                    }
                }
                3 => {
                    cluster.fail(i64::from(roll(4)));
                    merger.restart();
                }
                4 if roll(4) == 0 => cluster.compacted = cluster.applied.max(cluster.compacted),
                5 if merger.is_asked() => merger.ask_progress(),
                5 => {
                    let request = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                    merger.request(clients[who].id, WatchRequest { request_union: request }, None);
                }
                6 | 7 => (0..4).for_each(|_| cluster.send(roll(99) as usize, 9)),
                8 => cluster.applied = cluster.newest().min(cluster.applied + 2),
                9 | 10 => clients[who].read(&mut merger, &cluster, roll(3) as usize),
                11..=14 => (0..4).for_each(|_| cluster.respond(&mut merger)),
                _ => {
                    let keys = (0..=roll(2)).map(|_| KEYS[roll(3) as usize]).collect();
                    cluster.history.insert(cluster.newest() + 1, keys);
                }
            }
            merger.requests().into_iter().for_each(|request| cluster.take(request));
            shared += merger.saved();
            missed += usize::from(merger.is_anyone_behind());
        }
        // In the end, everything arrives and everybody reads.
        cluster.applied = cluster.newest();
        let mut rounds = 0;
        while rounds == 0 || merger.is_anyone_behind() || !cluster.is_quiet() {
            rounds += 1;
            assert!(rounds < ROUNDS, "seed {seed}: the clients do not catch up");
            (0..cluster.watches.len()).for_each(|watch| cluster.send(watch, 9));
            while !cluster.responses.is_empty() {
                cluster.respond(&mut merger);
            }
            clients.iter_mut().for_each(|client| client.read(&mut merger, &cluster, usize::MAX));
            merger.requests().into_iter().for_each(|request| cluster.take(request));
        }
        clients.iter_mut().for_each(|client| client.read(&mut merger, &cluster, usize::MAX));
        for client in &clients {
            assert!(client.asked.is_empty(), "seed {seed}: {:?}", client.asked);
            for watch in client.watches.values() {
                let left = cluster.events(&watch.key, watch.next, cluster.newest());
                assert_eq!(left, Vec::<i64>::new(), "seed {seed}: {} from {}", watch.key, watch.next);
            }
        }
    }
    assert!(shared > 0 && missed > 0, "nothing was shared, or nobody was slow: {shared}, {missed}");
}
