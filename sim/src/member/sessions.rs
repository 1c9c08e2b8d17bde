//! Watches and leases of a member: what its clients send beside reads and writes, and the timers of both.

use std::sync::Arc;

use lockstep_core::member::apply;
use lockstep_core::member::lease::serve::{Renewals, Unable};
use lockstep_core::member::lease::{self, Renewal, TimeToLive};
use lockstep_core::member::membership::ids;
use lockstep_core::member::raft::{Input, ReadRequest};
use lockstep_core::member::watch::{MaybeUnread, Response, What};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Error, Read};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, LeaseTimeToLiveResponse, WatchRequest};

use super::{Event, SimMember};
use crate::facts::Fact;
use crate::watch_driver::Watching;

impl SimMember {
    /// What has happened within the process since the last call.
    pub(crate) fn take_facts(&mut self) -> Vec<Fact<'static>> {
        let Some(process) = &mut self.process else { return Vec::new() };
        process.watching.take_facts().chain(process.keeping.take_facts()).chain(process.facts.drain(..)).collect()
    }

    // Watches.

    pub(crate) fn open_watch(&mut self, stream: u64) -> Vec<Event> {
        self.watch(|watching, now, view| watching.open(now, stream, view))
    }

    pub(crate) fn close_watch(&mut self, stream: u64) -> Vec<Event> {
        self.watch(|watching, now, _| watching.close(now, stream))
    }

    pub fn watch_request(&mut self, stream: u64, request: WatchRequest) -> Vec<Event> {
        self.watch(|watching, now, view| watching.request(now, stream, request, view.rev()))
    }

    /// The client has read `charge` bytes of the stream.
    pub(crate) fn watch_taken(&mut self, stream: u64, charge: usize) -> Vec<Event> {
        self.watch(|watching, now, _| watching.taken(now, stream, charge))
    }

    /// Reads the unread events of a response, as the connection of a stream does when it sends them.
    pub(crate) fn read_events(&self, response: &mut Response) -> Result<(), Error> {
        if let What::Events { events, .. } = &mut response.what
            && let Some((unread, newest)) = events.unread().zip(self.view())
        {
            *events = Arc::new(unread.read(|| newest)?);
        }
        Ok(())
    }

    /// Each watch machine processes the first `count` views in its queue, and does one step of catching up watchers.
    pub(crate) fn watch_work(&mut self, count: usize) -> Vec<Event> {
        self.watch(|watching, now, view| watching.work(now, count, view))
    }

    /// The periodic tick of the watch machine and the lease keeper, every 100 ms.
    pub(crate) fn beat(&mut self) -> Vec<Event> {
        let now = self.now;
        if let Some(process) = &mut self.process {
            process.keeping.beat(now, &process.status());
            if !process.watching.has_streams() {
                return Vec::new();
            }
        }
        self.watch(|watching, now, _| watching.tick(now))
    }

    fn watch(&mut self, what: impl FnOnce(&mut Watching, Instant, &Arc<View>)) -> Vec<Event> {
        let Some(process) = &mut self.process else { return Vec::new() };
        what(&mut process.watching, self.now, &process.view);
        self.events.extend(process.watching.take_told().map(Event::Watch));
        self.take_events()
    }

    // Leases.

    /// The lease keeper's thread does one step.
    pub(crate) fn lease_work(&mut self, expires: Instant) -> Vec<Event> {
        let (id, now) = (self.id, self.now);
        if let Some(process) = &mut self.process {
            for effect in process.keeping.work(now, &process.status()) {
                match effect {
                    lease::Effect::Confirm { term } => {
                        let read = process.next_id(id);
                        process.keeping.asked(read, term);
                        process.input(Input::Read(ReadRequest { id: read, expires }));
                    }
                    lease::Effect::Propose { term, requests } => {
                        for request in requests {
                            process.propose_own(id, request, Instant(u64::MAX), Some(term));
                        }
                    }
                }
            }
            if process.keeping.take_news() {
                self.events.push(Event::LeaseChanged);
            }
        }
        self.take_events()
    }

    /// Asks for a lease whose id this member chooses, as the server does. Returns the ids of the lease and of the
    /// request. Nobody waits for the result.
    pub(crate) fn grant_any(&mut self, ttl: i64, expires: Instant) -> Option<(i64, u64)> {
        let id = ids::lease_id(self.process.as_mut()?.next_id(self.id));
        let request = InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id, ttl }), ..Default::default() };
        Some((id, self.propose_and_forget(request, expires)?))
    }

    /// Submits a request that needs no user, and whose result nobody waits for. Returns its id.
    pub(crate) fn propose_and_forget(&mut self, request: InternalRaftRequest, expires: Instant) -> Option<u64> {
        Some(self.process.as_mut()?.propose_own(self.id, request, expires, None))
    }

    /// See [`Renewals::renew`].
    pub(crate) fn serve_renewals(
        &mut self,
        now: Instant,
        renewals: &mut Renewals,
        ids: &[i64],
    ) -> Result<Option<Vec<i64>>, Unable> {
        self.process.as_mut().ok_or(Unable::NotPrimary)?.keeping.serve(now, renewals, ids)
    }

    /// See [`lease::serve::time_to_live`].
    pub(crate) fn serve_time_to_live(
        &mut self,
        now: Instant,
        led: Option<u64>,
        lease: i64,
    ) -> Result<Option<LeaseTimeToLiveResponse>, Unable> {
        self.process.as_mut().ok_or(Unable::NotPrimary)?.keeping.tell(now, led, lease)
    }

    /// Renews a lease. `term` is the term for which a read-index round has confirmed that this member leads.
    /// Returns `None` if the process is not running.
    pub fn renew(&mut self, lease: i64, term: u64) -> Option<Renewal> {
        let now = self.now;
        self.process.as_mut().map(|process| process.keeping.renew(now, lease, term))
    }

    pub fn time_to_live(&mut self, lease: i64, term: u64) -> Option<TimeToLive> {
        let now = self.now;
        self.process.as_mut().map(|process| process.keeping.time_to_live(now, lease, term))
    }

    /// Requests the keys that are attached to a lease; the response is an [`Event::Reply`] with the returned id.
    pub fn lease_keys(&mut self, lease: i64) -> Option<u64> {
        let process = self.process.as_mut()?;
        let id = process.next_id(self.id);
        process.requests.insert(id);
        process.ask_apply(apply::Input::LeaseKeys { id, lease, max_keys: usize::MAX });
        Some(id)
    }
}
