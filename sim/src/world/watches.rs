//! Watch streams between clients and members. The responses of a stream arrive in order, with a delay, and its
//! client may be slow to read them. A stream ends with the process of its member; the stream's watchers then wait
//! until their client resumes them. etcd's Go client does so by itself, unless a member says `no leader`.
//!
//! A client keeps the same state for a watcher as client libraries do: the revision to resume from, and the fragments
//! of an incomplete response. Each complete response is shown to the checkers once.

use std::collections::VecDeque;
use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::replica;
use lockstep_core::member::ops::revision_of;
use lockstep_core::mvcc::read::Read;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::WatchResponse;
use lockstep_proto::mvccpb::Event;

use super::clients::Clients;
use super::events::What;
use super::site::{Failure, Site};
use crate::check::{Seen, WatchEvent};
use crate::choices::Point;
use crate::facts::Fact;
use crate::grpc;
use crate::history::Outcome;
use crate::member::{Origin, Told};
use crate::ops::OpAnswer;
use crate::ops::watch::Heard;
use crate::ops::watch::{WatchOp, WatchSpec, cancel, progress};

/// How often (permille) a response is late, and by how much at most.
const LATE_PERMILLE: u64 = 20;
const LATE_MOST_US: u64 = 300_000;

#[derive(Default)]
pub(super) struct Watches {
    /// The open streams by their numbers. Streams are numbered in the order in which they were opened.
    streams: BTreeMap<u64, Stream>,
    opened: u64,
    watchers: BTreeMap<u64, Watcher>,
    /// Whether all clients read responses as soon as they arrive, as in the rest phase.
    all_are_quick: bool,
}

#[derive(Default)]
struct Stream {
    client: u64,
    member: u64,
    watchers: BTreeSet<u64>,
    /// The watchers whose creation has no answer yet.
    creating: VecDeque<u64>,
    slow_us: u64,
    sent: u64,
    /// When the newest response arrives at the client. Later responses do not arrive before this time.
    arrives_us: u64,
    /// When the client has read all responses that have arrived.
    taken_us: u64,
    /// For each unanswered progress request: the newest revision of the member at the time of the request.
    wants: Vec<i64>,
}

#[derive(Default)]
struct Watcher {
    client: u64,
    spec: WatchSpec,
    slow_us: u64,
    stream: Option<u64>,
    /// The member of the watcher's last stream.
    member: u64,
    /// The history whose checkers know the watcher.
    history: Option<usize>,
    /// The member has canceled the watcher because of a compaction. The client will resume the watcher from the
    /// compacted revision.
    is_overtaken: bool,
    /// The revision to resume from; 0 if the watcher starts at the current revision and has not been created yet.
    next: i64,
    /// The member has created the watcher on the current stream.
    is_created: bool,
    fragments: Vec<Event>,
}

impl Watches {
    /// `None` if there is no such watcher.
    pub(super) fn has_stream(&self, watcher: u64) -> Option<bool> {
        Some(self.watchers.get(&watcher)?.stream.is_some())
    }

    /// Sends a request on a watch stream; the answer arrives on the stream.
    pub(super) fn ask_watch(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        client: u64,
        member: u64,
        ask: &WatchOp,
    ) -> Result<(), Failure> {
        let refused = |error: &str| Outcome::Refused { error: error.to_owned() };
        let sent = Outcome::Answer { revision: 0, answer: OpAnswer::Sent };
        let name = ask.watcher();
        if let WatchOp::Create { watcher, spec, beside, slow_us } = ask {
            if self.watchers.contains_key(watcher) {
                return clients.answered(site, client, refused("there is such a watcher"));
            }
            let (spec, next) = (spec.clone(), spec.from);
            let beside = beside.and_then(|beside| self.watchers.get(&beside)?.stream);
            let known = Watcher { client, spec, slow_us: *slow_us, member, next, ..Watcher::default() };
            self.watchers.insert(*watcher, known);
            let stream = match beside.filter(|stream| self.streams[stream].client == client) {
                Some(stream) => stream,
                None => self.open_stream(site, clients, client, member),
            };
            self.create_on(site, stream, *watcher)?;
            return clients.answered(site, client, sent);
        }
        let Some(watcher) = self.watchers.get(&name).filter(|watcher| watcher.client == client) else {
            return clients.answered(site, client, refused("there is no such watcher"));
        };
        let stream = watcher.stream;
        match (ask, stream) {
            (WatchOp::Resume { .. }, stream) => {
                let together = match stream {
                    Some(stream) => self.close_stream(site, stream),
                    None => BTreeSet::from([name]),
                };
                self.resume(site, clients, (client, member), together)?;
            }
            (WatchOp::Cancel { .. }, Some(stream)) => self.request_on(site, stream, cancel(name)),
            (WatchOp::Progress { .. }, Some(stream)) => {
                let member = self.streams[&stream].member;
                let newest = site.machines[&member].member.view().map_or(0, |view| view.rev());
                // A progress response covers all watchers of the stream.
                let known = self.streams.get_mut(&stream).expect("it has a watcher");
                known.wants.push(newest);
                for watcher in known.watchers.clone() {
                    site.show(&Seen::Watch { watcher, member, event: WatchEvent::Wants { newest } })?;
                }
                self.request_on(site, stream, progress());
            }
            (_, None) => return clients.answered(site, client, refused("it has no stream")),
            (WatchOp::Create { .. }, _) => unreachable!("done above"),
        }
        clients.answered(site, client, sent)
    }

    fn resume(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        (client, member): (u64, u64),
        names: BTreeSet<u64>,
    ) -> Result<(), Failure> {
        let stream = self.open_stream(site, clients, client, member);
        names.into_iter().try_for_each(|name| self.create_on(site, stream, name))
    }

    fn open_stream(&mut self, site: &mut Site, clients: &mut Clients, client: u64, member: u64) -> u64 {
        self.opened += 1;
        let stream = self.opened;
        self.streams.insert(stream, Stream { client, member, ..Stream::default() });
        site.trace.line(site.now_us, format_args!("client {client} opens stream {stream} at {member:x}"));
        site.at_server(member, |server| server.open(Origin::WatchStream(stream), &clients.caller(client), grpc::WATCH));
        stream
    }

    fn create_on(&mut self, site: &mut Site, stream: u64, name: u64) -> Result<(), Failure> {
        let Some(watcher) = self.watchers.get_mut(&name) else { return Ok(()) };
        let known = self.streams.get_mut(&stream).expect("it was just found");
        let history = site.history_of(known.member);
        if let Some(former) = std::mem::replace(&mut watcher.history, history).filter(|former| Some(*former) != history)
        {
            site.show_to(former, &Seen::Watch { watcher: name, member: 0, event: WatchEvent::Canceled })?;
        }
        known.creating.push_back(name);
        known.watchers.insert(name);
        known.slow_us = known.slow_us.max(watcher.slow_us);
        sometimes!(watcher.member != known.member, "watcher resumed at another member");
        sometimes!(watcher.is_overtaken, "watcher resumed behind a compaction");
        (watcher.stream, watcher.member, watcher.is_overtaken) = (Some(stream), known.member, false);
        sometimes!(!watcher.fragments.is_empty(), "fragments dropped because their stream had ended");
        watcher.fragments.clear();
        watcher.is_created = false;
        let (spec, from, member, wants) = (watcher.spec.clone(), watcher.next, known.member, known.wants.clone());
        site.trace.line(site.now_us, format_args!("stream {stream} watcher {name} from:{from} {spec}"));
        site.show(&Seen::Watch { watcher: name, member, event: WatchEvent::Asked { spec: &spec, from } })?;
        for newest in wants {
            site.show(&Seen::Watch { watcher: name, member, event: WatchEvent::Wants { newest } })?;
        }
        let known = &self.streams[&stream];
        known.watchers.iter().filter(|_| known.slow_us > 0).for_each(|name| site.tell(member, Fact::SlowReader(*name)));
        self.request_on(site, stream, spec.request(name, from));
        Ok(())
    }

    fn request_on(&mut self, site: &mut Site, stream: u64, request: lockstep_proto::etcdserverpb::WatchRequest) {
        let member = self.streams[&stream].member;
        site.at_server(member, |server| server.send(Origin::WatchStream(stream), &request));
    }

    fn close_unused(&mut self, site: &mut Site, stream: u64) {
        if self.streams.get(&stream).is_some_and(|stream| stream.watchers.is_empty()) {
            self.close_stream(site, stream);
        }
    }

    /// Closes a stream for its client. Returns the stream's watchers, which can be resumed on another stream.
    fn close_stream(&mut self, site: &mut Site, stream: u64) -> BTreeSet<u64> {
        let member = self.streams[&stream].member;
        let watchers = self.drop_stream(site, stream, "left");
        site.at_server(member, |server| server.hang_up(Origin::WatchStream(stream)));
        watchers
    }

    fn drop_stream(&mut self, site: &mut Site, stream: u64, why: &str) -> BTreeSet<u64> {
        let Stream { member, watchers, .. } = self.streams.remove(&stream).expect("it is open");
        site.trace.line(site.now_us, format_args!("stream {stream} ends: {why}"));
        for name in &watchers {
            self.watchers.entry(*name).and_modify(|watcher| watcher.stream = None);
            let shown = site.show(&Seen::Watch { watcher: *name, member, event: WatchEvent::Broken });
            site.note(shown);
        }
        watchers
    }

    /// The streams at this member that meet a condition, each with its client.
    fn streams_at(&self, member: u64, is_wanted: impl Fn(&Stream) -> bool) -> Vec<(u64, u64)> {
        let wanted = self.streams.iter().filter(|(_, stream)| stream.member == member && is_wanted(stream));
        wanted.map(|(id, stream)| (*id, stream.client)).collect()
    }

    /// The process of this member has ended, so its watch streams end too.
    pub(super) fn drop_watch_streams(&mut self, site: &mut Site, clients: &mut Clients, member: u64) {
        for (stream, client) in self.streams_at(member, |_| true) {
            let names = self.drop_stream(site, stream, "its member is gone");
            if clients.go.contains(&client) {
                // The delay varies, so that new streams meet each step of the election.
                site.after((2 + stream % 4) * site.knobs.hop_us(), 0, 0, What::MoveWatchers(names));
            } else {
                names.into_iter().for_each(|name| clients.watcher_broke(site, client, name));
            }
        }
    }

    /// Resumes watchers at the next member that their client can reach.
    pub(super) fn move_watchers(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        mut names: BTreeSet<u64>,
    ) -> Result<(), Failure> {
        names.retain(|name| self.watchers.get(name).is_some_and(|watcher| watcher.stream.is_none()));
        let Some(first) = names.first() else { return Ok(()) };
        let Watcher { client, member: former, .. } = self.watchers[first];
        let serves = |id: &u64| site.accepts_clients(*id) && site.machines[id].client_cuts == 0;
        if let Some(member) = site.endpoints().into_iter().filter(serves).min_by_key(|id| (*id <= former, *id)) {
            return self.resume(site, clients, (client, member), names);
        }
        names.into_iter().for_each(|name| clients.watcher_broke(site, client, name));
        Ok(())
    }

    /// A member that diverts its clients closes their connections.
    pub(super) fn divert(&mut self, site: &mut Site, clients: &mut Clients, member: u64) -> Result<(), Failure> {
        let at = &mut site.machine(member).member;
        let diverts =
            at.standing().is_some_and(|it| it.is_behind) && at.server().is_some_and(|it| it.diverts_clients());
        let streams = self.streams_at(member, |stream| diverts && clients.go.contains(&stream.client));
        streams.into_iter().try_for_each(|(stream, _)| self.end(site, clients, stream, EtcdError::Stopped.message()))
    }

    /// The member ends a stream.
    fn end(&mut self, site: &mut Site, clients: &mut Clients, stream: u64, error: &str) -> Result<(), Failure> {
        let Stream { client, member, ref watchers, slow_us, sent, .. } = self.streams[&stream];
        site.say(&format!("{member:x} ends watchers {watchers:?}: {error}"));
        let machine = &site.machines[&member];
        match EtcdError::from_message(error) {
            _ if is_denied(error) => sometimes!("watch stream ended because its user lost a right"),
            Some(EtcdError::NotSupportedForLearner)
                if machine.member.membership().is_some_and(|it| replica::lacks_vote(it, site.id_at(member))) => {}
            Some(_) if slow_us > 0 => {}
            Some(_) => {
                // A stream that is refused at once was never open.
                for event in
                    (sent == 0).then_some(WatchEvent::Broken).into_iter().chain([WatchEvent::Refused { error }])
                {
                    watchers.iter().try_for_each(|&watcher| site.show(&Seen::Watch { watcher, member, event }))?;
                }
            }
            None if machine.may_fail() || error.contains("were compacted") => {}
            None => {
                let story = format!("member {member} ends stream {stream}: {error}");
                return Err(Failure { checker: "watch-streams", place: "canceled although the disk is sound", story });
            }
        }
        self.close_stream(site, stream).into_iter().for_each(|name| clients.watcher_broke(site, client, name));
        Ok(())
    }

    /// A member sends on a watch stream. It can send more when the client has read this.
    pub(super) fn told(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        stream: u64,
        told: Told,
    ) -> Result<(), Failure> {
        let Some(known) = self.streams.get_mut(&stream) else { return Ok(()) };
        let responses = match told {
            Told::Messages(responses) => responses,
            Told::End(status) => return self.end(site, clients, stream, status.message()),
            _ => unreachable!("no answer on a stream"),
        };
        let slow_us = if self.all_are_quick { 0 } else { known.slow_us };
        for response in responses {
            known.sent += 1;
            let point = Point::Hear { stream, number: known.sent };
            let late_us = site
                .choices
                .choose(point, |random| if random.permille(LATE_PERMILLE) { random.below(LATE_MOST_US) } else { 0 });
            known.arrives_us = known.arrives_us.max(site.now_us + site.knobs.delay_us + late_us);
            known.taken_us = known.taken_us.max(known.arrives_us) + slow_us;
            site.after(
                known.arrives_us - site.now_us,
                0,
                0,
                What::Hear { stream, response: Box::new(grpc::decode(response)) },
            );
        }
        match slow_us {
            0 => self.read_on(site, stream),
            _ => site.after(known.taken_us.saturating_sub(site.now_us), 0, 0, What::WatchTaken { stream }),
        }
        Ok(())
    }

    /// A response has arrived at the client.
    pub(super) fn hear(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        stream: u64,
        response: &WatchResponse,
    ) -> Result<(), Failure> {
        let Some(known) = self.streams.get_mut(&stream) else { return Ok(()) };
        let names: Vec<u64> = match response.watch_id {
            _ if response.created => known.creating.pop_front().into_iter().collect(),
            -1 => {
                known.wants.retain(|newest| *newest > revision_of(&response.header));
                known.watchers.iter().copied().collect()
            }
            id => vec![id as u64],
        };
        let (member, client) = (known.member, known.client);
        names.into_iter().try_for_each(|name| self.received(site, clients, client, (member, stream), name, response))
    }

    /// The client has read all responses.
    pub(super) fn read_on(&self, site: &mut Site, stream: u64) {
        if let Some(known) = self.streams.get(&stream) {
            site.at_server(known.member, |server| server.read_on(Origin::WatchStream(stream)));
        }
    }

    /// From now on clients read responses as soon as they arrive. Responses that have arrived already are read now.
    pub(super) fn readers_hurry(&mut self, site: &mut Site) {
        if !std::mem::replace(&mut self.all_are_quick, true) {
            self.streams.keys().for_each(|stream| self.read_on(site, *stream));
        }
    }

    fn received(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        client: u64,
        (member, stream): (u64, u64),
        name: u64,
        response: &WatchResponse,
    ) -> Result<(), Failure> {
        let (revision, heard) = (revision_of(&response.header), Heard::of(response));
        let Some(watcher) = self.watchers.get_mut(&name).filter(|watcher| watcher.stream == Some(stream)) else {
            return Ok(());
        };
        let mut events = Vec::new();
        let event = match &heard {
            Heard::Created => {
                watcher.is_created = true;
                if watcher.next == 0 {
                    watcher.next = revision + 1;
                }
                WatchEvent::Created { revision }
            }
            Heard::Events => {
                watcher.fragments.extend_from_slice(&response.events);
                if response.fragment {
                    return Ok(());
                }
                std::mem::swap(&mut events, &mut watcher.fragments);
                let last = events.last().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
                watcher.next = watcher.next.max(last + 1);
                WatchEvent::Events { revision, events: &events }
            }
            // A progress response that was sent before this watcher was created does not concern the watcher.
            Heard::Progress if !watcher.is_created => return Ok(()),
            Heard::Progress => {
                watcher.next = watcher.next.max(revision + 1);
                WatchEvent::Progress { revision, asked: response.watch_id == -1 }
            }
            Heard::Compacted(at) => {
                // The client can resume from the compacted revision, and knows that it has missed events.
                watcher.next = watcher.next.max(*at);
                watcher.is_overtaken = true;
                WatchEvent::Compacted { revision: *at }
            }
            Heard::Canceled => WatchEvent::Canceled,
            Heard::Refused(error) if is_denied(error) => {
                site.trace.line(site.now_us, format_args!("stream {stream} watcher {name} is refused: {error}"));
                clients.watcher_denied(site, client, name);
                WatchEvent::Broken
            }
            Heard::Refused(error) => WatchEvent::Refused { error },
            Heard::Lost(why) => {
                site.trace.line(site.now_us, format_args!("client {client} loses watcher {name}: {why}"));
                site.show(&Seen::Watch { watcher: name, member, event: WatchEvent::Broken })?;
                // The client resumes this watcher at another member, from the same revision.
                self.leave_stream(site, stream, name);
                clients.watcher_broke(site, client, name);
                return Ok(());
            }
        };
        site.trace.line(site.now_us, format_args!("client {client} hears of watcher {name}: {event}"));
        site.show(&Seen::Watch { watcher: name, member, event })?;
        let is_over = matches!(heard, Heard::Canceled | Heard::Refused(_));
        if is_over || matches!(heard, Heard::Compacted(_)) {
            self.leave_stream(site, stream, name);
            if is_over {
                self.watchers.remove(&name);
            } else {
                clients.watcher_broke(site, client, name);
            }
        }
        Ok(())
    }

    fn leave_stream(&mut self, site: &mut Site, stream: u64, name: u64) {
        self.streams.entry(stream).and_modify(|stream| _ = stream.watchers.remove(&name));
        self.watchers.entry(name).and_modify(|watcher| watcher.stream = None);
        self.close_unused(site, stream);
    }
}

/// The reason for a refusal may have the status in front of the error.
fn is_denied(error: &str) -> bool {
    [EtcdError::PermissionDenied, EtcdError::UserEmpty, EtcdError::UserNotFound]
        .iter()
        .any(|it| error.ends_with(it.message()))
}
