//! Merges the watches of clients: those that ask for the same share one watch at a member.
//!
//! Each watch of a client begins as a watch of its own at the member, which checks what the client may see, and replays
//! old events. As soon as it is as far as another watch for the same, its client moves there. Every shared watch knows
//! the revision that it has reached, and every client the one from which it wants events, so none is lost or repeated:
//!
//! * If the connection to the member fails, all watches are created again from the revisions that they have reached.
//! * If a client does not take its events, it leaves the shared watch. Once it has read what waits for it, it gets a
//!   watch from its own revision, and returns when it has caught up.
//! * If the member refuses the token in either case, the client's stream ends, so that it resumes with a new one.
//!
//! This module neither waits nor uses a connection. It returns the requests for the member with [`Merger::requests`].

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use lockstep_core::member::error::EtcdError;
use lockstep_host::client::credentials::needs_login;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use lockstep_server::connection::limits::WatchMemory;
use lockstep_server::telemetry::process::METRICS;
use tonic::Status;

use super::outbox::{Backlog, Frame, Outbox, Shared};
use crate::grpc::namespace::Namespace;

/// The number of a client's stream.
pub(crate) type StreamId = u64;
type SharedId = u64;

/// The watch id in responses that are not about one watch.
const NO_WATCH: i64 = -1;

pub(crate) struct Merger {
    backlog: Backlog,
    namespace: Namespace,
    streams: HashMap<StreamId, Stream>,
    shared: BTreeMap<SharedId, SharedWatch>,
    /// The shared watches that ask for the same.
    alike: HashMap<Arc<WatchCreateRequest>, Vec<SharedId>>,
    by_watch_id: HashMap<i64, SharedId>,
    /// The watches that the member has not created yet, in the order of the requests.
    creating: VecDeque<SharedId>,
    last_id: SharedId,
    /// The header of the member's last response.
    header: ResponseHeader,
    /// Streams that have asked for a progress notification.
    asking: BTreeSet<StreamId>,
    /// Whether the member has been asked since its last one.
    has_asked: bool,
    requests: Vec<WatchRequest>,
}

struct Stream {
    outbox: Arc<Outbox>,
    watches: HashMap<i64, ClientWatch>,
    next_id: i64,
}

struct ClientWatch {
    place: Place,
    _memory: Option<WatchMemory>,
}

/// Where a client's watch gets its events.
enum Place {
    Shared(SharedId),
    /// Nowhere, because the client has not read earlier ones. It has received all events before this revision.
    Behind(Arc<WatchCreateRequest>, i64),
}

/// A watch at the member.
struct SharedWatch {
    /// Without start revision and watch id.
    request: Arc<WatchCreateRequest>,
    /// `None` until the member has created the watch.
    watch_id: Option<i64>,
    /// All events before this revision have been passed on. 0: the watch begins with the next event.
    next: i64,
    /// From this revision on, each has a response of its own, even if the member replays several together.
    live_from: i64,
    clients: HashMap<(StreamId, i64), Client>,
    /// Responses that belong to the same revision as the next one.
    fragments: Vec<WatchResponse>,
}

struct Client {
    /// The client wants no events before this revision.
    from: i64,
    /// Whether the client knows that its watch was created.
    is_told: bool,
}

impl Merger {
    pub(super) fn within(namespace: Namespace, backlog: Backlog) -> Merger {
        Merger {
            backlog,
            namespace,
            streams: HashMap::new(),
            shared: BTreeMap::new(),
            alike: HashMap::new(),
            by_watch_id: HashMap::new(),
            creating: VecDeque::new(),
            last_id: 0,
            header: ResponseHeader::default(),
            asking: BTreeSet::new(),
            has_asked: false,
            requests: Vec::new(),
        }
    }

    /// Takes the requests that the member must get.
    pub(crate) fn requests(&mut self) -> Vec<WatchRequest> {
        std::mem::take(&mut self.requests)
    }

    pub(crate) fn has_watches(&self) -> bool {
        !self.shared.is_empty()
    }

    /// The number of watches that the member has not created yet.
    pub(crate) fn under_way(&self) -> usize {
        self.creating.len()
    }

    /// Whether a client waits for a progress notification.
    pub(crate) fn is_asked(&self) -> bool {
        !self.asking.is_empty()
    }

    /// The number of clients' watches that need none of their own at the member.
    pub(crate) fn saved(&self) -> usize {
        self.shared.values().map(|shared| shared.clients.len().saturating_sub(1)).sum()
    }

    /// Whether a client has missed events that it must get later.
    #[cfg(test)]
    pub(super) fn is_anyone_behind(&self) -> bool {
        let mut watches = self.streams.values().flat_map(|stream| stream.watches.values());
        watches.any(|watch| matches!(watch.place, Place::Behind(..)))
    }

    pub(crate) fn open(&mut self, stream: StreamId, outbox: Arc<Outbox>) {
        self.streams.insert(stream, Stream { outbox, watches: HashMap::new(), next_id: 0 });
    }

    pub(crate) fn close(&mut self, stream: StreamId) {
        let Some(closed) = self.streams.remove(&stream) else { return };
        self.asking.remove(&stream);
        for (id, watch) in closed.watches {
            self.leave(stream, id, &watch.place);
        }
    }

    /// Takes a request of a client.
    pub(crate) fn request(&mut self, stream: StreamId, request: WatchRequest, memory: Option<WatchMemory>) {
        if let Some(of) = self.streams.get(&stream) {
            of.outbox.request_taken();
        }
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(stream, create, memory),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(stream, cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                self.asking.insert(stream);
                if !self.has_asked {
                    self.ask_progress();
                }
            }
            None => {}
        }
    }

    /// Asks how far the member is, so that the watches can continue from there if the connection fails. Otherwise a
    /// watch without events would continue from its old revision, which may be compacted by then.
    pub(crate) fn ask_progress(&mut self) {
        self.has_asked = true;
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    fn send(&mut self, request: RequestUnion) {
        self.requests.push(WatchRequest { request_union: Some(request) });
    }

    fn create(&mut self, stream: StreamId, mut request: WatchCreateRequest, memory: Option<WatchMemory>) {
        let header = self.header;
        let Some(of) = self.streams.get_mut(&stream) else { return };
        let id = match request.watch_id {
            0 => {
                while of.watches.contains_key(&of.next_id) {
                    of.next_id += 1;
                }
                of.next_id += 1;
                of.next_id - 1
            }
            taken if of.watches.contains_key(&taken) => {
                return of.outbox.push(refusal(header, EtcdError::DuplicateWatchId.to_string()));
            }
            chosen => chosen,
        };
        let from = std::mem::take(&mut request.start_revision);
        request.watch_id = 0;
        if !self.namespace.is_empty() {
            // As for members, an empty key means the first one.
            let key = if request.key.is_empty() { b"\0" } else { &request.key[..] };
            (request.key, request.range_end) =
                (self.namespace.key(key).into(), self.namespace.end(&request.range_end).into());
        }
        let request = Arc::new(request);
        of.watches.insert(id, ClientWatch { place: Place::Behind(request.clone(), from), _memory: memory });
        self.share(request, from, stream, id, false);
    }

    /// Creates a watch at the member for one client.
    fn share(&mut self, request: Arc<WatchCreateRequest>, next: i64, stream: StreamId, id: i64, is_told: bool) {
        self.last_id += 1;
        let shared = self.last_id;
        let clients = HashMap::from([((stream, id), Client { from: next, is_told })]);
        self.alike.entry(request.clone()).or_default().push(shared);
        let watch = SharedWatch { request, watch_id: None, next, clients, live_from: 0, fragments: Vec::new() };
        self.shared.insert(shared, watch);
        self.place(stream, id, Place::Shared(shared));
        self.begin(shared);
    }

    fn place(&mut self, stream: StreamId, id: i64, place: Place) {
        if let Some(watch) = self.streams.get_mut(&stream).and_then(|stream| stream.watches.get_mut(&id)) {
            watch.place = place;
        }
    }

    /// Asks the member to create a watch.
    fn begin(&mut self, id: SharedId) {
        let watch = self.shared.get_mut(&id).expect("the caller has made it");
        // Clients that came later may need fewer events than the watch could replay.
        watch.next = watch.next.max(watch.clients.values().map(|client| client.from).min().unwrap_or(0));
        let start_revision = watch.next;
        let request = WatchCreateRequest { start_revision, ..(*watch.request).clone() };
        self.creating.push_back(id);
        self.send(RequestUnion::CreateRequest(request));
    }

    fn cancel(&mut self, stream: StreamId, id: i64) {
        let header = Some(self.header);
        let Some(of) = self.streams.get_mut(&stream) else { return };
        if let Some(watch) = of.watches.remove(&id) {
            of.outbox.push(WatchResponse { header, watch_id: id, canceled: true, ..Default::default() });
            self.leave(stream, id, &watch.place);
        }
    }

    /// Removes a client from its shared watch, and ends the watch if nobody else needs it.
    fn leave(&mut self, stream: StreamId, id: i64, place: &Place) {
        let Place::Shared(shared) = place else { return };
        let Some(watch) = self.shared.get_mut(shared) else { return };
        watch.clients.remove(&(stream, id));
        // A watch that the member has not created yet is canceled when it has.
        if watch.clients.is_empty() && watch.watch_id.is_some() {
            self.remove(*shared);
        }
    }

    /// Forgets a watch, and cancels it if the member has it.
    fn remove(&mut self, id: SharedId) -> Option<SharedWatch> {
        let watch = self.shared.remove(&id)?;
        if let Some(alike) = self.alike.get_mut(&watch.request) {
            alike.retain(|other| *other != id);
            if alike.is_empty() {
                self.alike.remove(&watch.request);
            }
        }
        if let Some(watch_id) = watch.watch_id
            && self.by_watch_id.remove(&watch_id).is_some()
        {
            self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
        Some(watch)
    }

    /// A client has read what waited for it. Its watches that have missed something go on.
    pub(crate) fn caught_up(&mut self, stream: StreamId) {
        let Some(of) = self.streams.get(&stream) else { return };
        let behind = of.watches.iter().filter_map(|(id, watch)| match &watch.place {
            Place::Behind(request, from) => Some((*id, request.clone(), *from)),
            Place::Shared(_) => None,
        });
        for (id, request, from) in behind.collect::<Vec<_>>() {
            let alike = self.alike.get(&request).into_iter().flatten().copied();
            let mut suitable = alike.filter(|other| (1..=from).contains(&self.shared[other].next));
            match suitable.next() {
                Some(other) => {
                    let watch = self.shared.get_mut(&other).expect("it was found just now");
                    watch.live_from = watch.live_from.min(from);
                    watch.clients.insert((stream, id), Client { from, is_told: true });
                    self.place(stream, id, Place::Shared(other));
                }
                None => self.share(request, from, stream, id, true),
            }
        }
    }

    /// The connection to the member has failed: creates all watches again, at the next member.
    pub(crate) fn restart(&mut self) {
        self.by_watch_id.clear();
        self.creating.clear();
        self.requests.clear();
        self.has_asked = false;
        let abandoned = self.shared.iter().filter(|(_, watch)| watch.clients.is_empty()).map(|(id, _)| *id);
        for id in abandoned.collect::<Vec<_>>() {
            self.remove(id);
        }
        for id in self.shared.keys().copied().collect::<Vec<_>>() {
            let watch = self.shared.get_mut(&id).expect("its key was listed just now");
            watch.watch_id = None;
            watch.fragments.clear();
            self.begin(id);
        }
        if !self.asking.is_empty() {
            self.ask_progress();
        }
    }

    /// Ends the streams of all clients with this error.
    pub(crate) fn end(&mut self, status: &Status) {
        for stream in self.streams.values_mut() {
            stream.watches.clear();
            stream.outbox.end(Status::new(status.code(), status.message()));
        }
        self.shared.clear();
        self.alike.clear();
        self.asking.clear();
        self.restart();
    }

    /// Takes a response of the member.
    pub(crate) fn response(&mut self, mut response: WatchResponse) {
        // The end of a watch whose events are compacted comes with revision 0.
        self.header = response.header.filter(|header| header.revision > 0).unwrap_or(self.header);
        for event in &mut response.events {
            event.kv.iter_mut().chain(&mut event.prev_kv).for_each(|kv| self.namespace.key_value(kv));
        }
        if response.created {
            if let Some(id) = self.creating.pop_front() {
                self.created(id, &response);
            }
        } else if response.watch_id == NO_WATCH {
            self.progressed(&response);
        } else if response.canceled {
            if let Some(id) = self.by_watch_id.remove(&response.watch_id) {
                self.canceled(id, &response);
            }
        } else if let Some(id) = self.by_watch_id.get(&response.watch_id).copied() {
            for part in by_revision(response, self.shared[&id].live_from) {
                // Its last client may have fallen behind.
                let Some(watch) = self.shared.get_mut(&id) else { return };
                let has_more = part.fragment;
                watch.fragments.push(part);
                if !has_more {
                    self.deliver(id);
                }
            }
            self.merge(id);
        }
    }

    fn created(&mut self, id: SharedId, response: &WatchResponse) {
        if response.canceled {
            return self.refused(id, response);
        }
        let Some(watch) = self.shared.get_mut(&id) else { return };
        watch.watch_id = Some(response.watch_id);
        self.by_watch_id.insert(response.watch_id, id);
        if watch.clients.is_empty() {
            self.remove(id);
            return;
        }
        let newest = self.header.revision;
        if watch.next == 0 {
            watch.next = newest + 1;
        }
        for ((stream, watch_id), client) in watch.clients.iter_mut().filter(|(_, client)| !client.is_told) {
            (client.is_told, watch.live_from) = (true, newest + 1);
            if client.from == 0 {
                client.from = newest + 1;
            }
            if let Some(stream) = self.streams.get(stream) {
                stream.outbox.push(WatchResponse { watch_id: *watch_id, ..response.clone() });
            }
        }
        self.merge(id);
    }

    /// The member has not created the watch. Clients whose watch existed before see that it was canceled, unless they
    /// only need a new token.
    fn refused(&mut self, id: SharedId, response: &WatchResponse) {
        for ((stream, watch_id), client) in self.remove(id).into_iter().flat_map(|watch| watch.clients) {
            if client.is_told && needs_login(&response.cancel_reason) {
                self.ask_for_login(stream, &response.cancel_reason);
                continue;
            }
            let Some(stream) = self.streams.get_mut(&stream) else { continue };
            stream.watches.remove(&watch_id);
            let watch_id = if client.is_told { watch_id } else { response.watch_id };
            stream.outbox.push(WatchResponse { watch_id, created: !client.is_told, ..response.clone() });
        }
    }

    /// Ends a stream whose watches cannot continue with its token. etcd's clients give up a canceled watch, and a
    /// stream that ends with `Unauthenticated`. After `Unavailable`, they log in and resume each watch where it is.
    fn ask_for_login(&mut self, stream: StreamId, reason: &str) {
        let Some(of) = self.streams.get(&stream) else { return };
        of.outbox.end(Status::unavailable(reason.rsplit_once("desc = ").map_or(reason, |(_, error)| error)));
        self.close(stream);
    }

    /// The member has canceled the watch, usually because its next events are compacted. Clients that do not need these
    /// events get another watch.
    fn canceled(&mut self, id: SharedId, response: &WatchResponse) {
        let Some(watch) = self.remove(id) else { return };
        for ((stream, watch_id), client) in watch.clients {
            let from = client.from.max(watch.next);
            if response.compact_revision > 0 && from >= response.compact_revision && from > watch.next {
                self.share(watch.request.clone(), from, stream, watch_id, true);
            } else if let Some(stream) = self.streams.get_mut(&stream) {
                stream.watches.remove(&watch_id);
                stream.outbox.push(WatchResponse { watch_id, ..response.clone() });
            }
        }
    }

    /// All watches have received everything up to the revision in the header.
    fn progressed(&mut self, response: &WatchResponse) {
        let next = self.header.revision + 1;
        for watch in self.shared.values_mut().filter(|watch| watch.watch_id.is_some() && watch.next > 0) {
            watch.next = watch.next.max(next);
        }
        let crowded = self.alike.values().filter(|alike| alike.len() > 1);
        for id in crowded.flatten().copied().collect::<Vec<_>>() {
            self.merge(id);
        }
        self.has_asked = false;
        for stream in std::mem::take(&mut self.asking) {
            let Some(of) = self.streams.get(&stream) else { continue };
            let is_new = |watch: &ClientWatch| match &watch.place {
                Place::Shared(id) => self.shared.get(id).is_some_and(|watch| watch.watch_id.is_none()),
                Place::Behind(..) => false,
            };
            if of.watches.values().any(is_new) {
                // The member has sent this response before it has seen all watches of this client.
                self.asking.insert(stream);
            } else if !of.watches.values().any(|watch| matches!(watch.place, Place::Behind(..))) {
                // As with a member, a client whose watches are not all up to date gets no notification.
                of.outbox.push(response.clone());
            }
        }
        if self.is_asked() {
            self.ask_progress();
        }
    }

    /// Passes the responses that have arrived for a watch on to its clients.
    fn deliver(&mut self, id: SharedId) {
        let watch = self.shared.get_mut(&id).expect("the caller has found it");
        let responses = std::mem::take(&mut watch.fragments);
        let revisions = responses.iter().flat_map(|response| &response.events).map(revision_of);
        let (first, last) = revisions.fold((i64::MAX, 0), |(first, last), at| (first.min(at), last.max(at)));
        let is_progress = last == 0;
        let reached = if is_progress { self.header.revision } else { last };
        let share = |response| self.backlog.share(response);
        let whole: Vec<Shared> = responses.iter().cloned().map(share).collect();
        let before = watch.next;
        watch.next = before.max(reached + 1);
        let mut missed = Vec::new();
        for ((stream, watch_id), client) in &watch.clients {
            let from = client.from.max(before);
            let has_all = if is_progress { client.from > reached + 1 } else { from > reached };
            let Some(stream_of) = self.streams.get(stream).filter(|_| !has_all) else { continue };
            let frame = |rest: Shared| Frame { watch_id: *watch_id, rest };
            let frames: Vec<Frame> = match is_progress || from <= first {
                true => whole.iter().cloned().map(frame).collect(),
                false => responses.iter().filter_map(|response| since(response, from)).map(share).map(frame).collect(),
            };
            // A progress notification that does not fit can be left out.
            if !stream_of.outbox.offer(&frames) && !is_progress {
                missed.push((*stream, *watch_id, from));
            }
        }
        METRICS.proxy_events_merged.inc_by(watch.clients.len().saturating_sub(1) as u64);
        let request = watch.request.clone();
        for (stream, watch_id, from) in missed {
            let place = Place::Shared(id);
            self.place(stream, watch_id, Place::Behind(request.clone(), from));
            self.leave(stream, watch_id, &place);
        }
    }

    /// Moves the clients of a watch to another one for the same that is not ahead of it.
    fn merge(&mut self, id: SharedId) {
        let Some(watch) = self.shared.get(&id).filter(|watch| watch.watch_id.is_some() && watch.fragments.is_empty())
        else {
            return;
        };
        let is_suitable = |other: &SharedId| {
            let other_watch = &self.shared[other];
            let is_ready = other_watch.watch_id.is_some() && other_watch.fragments.is_empty();
            *other != id && is_ready && other_watch.next <= watch.next
        };
        let Some(other) = self.alike[&watch.request].iter().copied().find(is_suitable) else { return };
        let Some(moved) = self.remove(id) else { return };
        for ((stream, watch_id), client) in moved.clients {
            let from = client.from.max(moved.next);
            self.place(stream, watch_id, Place::Shared(other));
            let target = self.shared.get_mut(&other).expect("it was found just now");
            target.live_from = target.live_from.min(moved.live_from.max(from));
            target.clients.insert((stream, watch_id), Client { from, is_told: true });
        }
    }
}

/// The answer to a request that created no watch.
pub(crate) fn refusal(header: ResponseHeader, cancel_reason: String) -> WatchResponse {
    let (created, canceled) = (true, true);
    WatchResponse { header: Some(header), watch_id: NO_WATCH, created, canceled, cancel_reason, ..Default::default() }
}

fn revision_of(event: &lockstep_proto::mvccpb::Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Splits a response before each revision from `live_from` on.
fn by_revision(mut response: WatchResponse, live_from: i64) -> Vec<WatchResponse> {
    if response.events.first().map(revision_of) == response.events.last().map(revision_of) {
        return vec![response];
    }
    let events = std::mem::take(&mut response.events);
    let chunks = events.chunk_by(|a, b| revision_of(a) == revision_of(b) || revision_of(b) < live_from);
    let mut parts = Vec::from_iter(chunks.map(|events| WatchResponse { events: events.to_vec(), ..response.clone() }));
    for part in parts.iter_mut().rev().skip(1) {
        let revision = part.events.last().map_or(0, revision_of);
        (part.fragment, part.header) = (false, part.header.map(|header| ResponseHeader { revision, ..header }));
    }
    parts
}

/// The response without the events before this revision. `None`: there are no others.
fn since(response: &WatchResponse, revision: i64) -> Option<WatchResponse> {
    let events: Vec<_> = response.events.iter().filter(|event| revision_of(event) >= revision).cloned().collect();
    (!events.is_empty()).then(|| WatchResponse { events, ..response.clone() })
}
