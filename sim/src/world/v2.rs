//! Requests and watches of the v2 API. A client has one watch at a time, beside its requests.

use std::collections::BTreeMap;

use lockstep_core::member::apply::v2::Question;
use lockstep_core::member::auth::Identity;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::v2::Notice;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{AlarmType, InternalRaftRequest};

use super::clients::refused;
use super::{Failure, What, World};
use crate::check::{Seen, V2Heard};
use crate::clock::unix_ns;
use crate::history::Outcome;
use crate::member;
use crate::ops::OpAnswer;
use crate::ops::v2::{Method, V2Op, WAITS, event_text, listing};

/// The watches, by the member and the id of the watcher at this member.
pub(super) type V2Watches = BTreeMap<(u64, u64), V2Watch>;

pub(super) struct V2Watch {
    client: u64,
    /// The number of the operation that has begun the watch.
    number: u64,
    path: Vec<u8>,
    /// The client knows that the watch has begun.
    has_begun: bool,
}

impl World {
    pub(super) fn ask_v2(
        &mut self,
        client: u64,
        number: u64,
        member: u64,
        ask: &V2Op,
        timeout_ms: u64,
    ) -> Result<(), Failure> {
        if ask.method == Method::Wait {
            self.leave_v2_watch(client)?;
        }
        let now_us = self.now_us;
        let machine = self.machine(member);
        let now = machine.clock.now(now_us);
        let expires = Instant(now.0 + timeout_ms);
        let (at, path) = (&mut machine.member, ask.path().into_bytes());
        let has_space = || !at.alarms().iter().any(|alarm| alarm.alarm == AlarmType::Nospace as i32);
        let asked = match ask.method {
            Method::Get if ask.quorum => at.read(expires),
            Method::Get => at.v2_ask(|_| Question::Get { path }),
            Method::Wait => {
                let asked = at.v2_ask(|id| Question::Watch(ask.watch(id)));
                let watch = V2Watch { client, number, path, has_begun: false };
                self.v2_watches.insert((member, asked.expect("it runs")), watch);
                asked
            }
            // The tree refuses nothing for lack of space, but a member does not propose such a request.
            Method::Put | Method::Post if !has_space() => return self.answered(client, refused(EtcdError::NoSpace)),
            Method::Put | Method::Post | Method::Delete => {
                let v2 = Some(Box::new(ask.request(unix_ns(now))));
                let header = Some(member::header(0, Identity::MEMBER));
                let asked = at.propose(InternalRaftRequest { header, v2, ..Default::default() }, expires);
                self.show(&Seen::Proposed { number, request: asked.expect("it runs") })?;
                asked
            }
        };
        self.expect_answer(client, member, asked.expect("it runs"));
        self.wake(member);
        Ok(())
    }

    /// The member of a quorum read has all changes that were complete before, so it can look into its tree.
    pub(super) fn look_at_v2(&mut self, client: u64, member: u64, ask: &V2Op) {
        let path = ask.path().into_bytes();
        if let Some(asked) = self.machine(member).member.v2_ask(|_| Question::Get { path }) {
            self.expect_answer(client, member, asked);
        }
    }

    /// A member has answered a request. If the request was for a watch, the watch has begun, or is over already.
    pub(super) fn v2_watch_answered(&mut self, member: u64, watcher: u64, outcome: &Outcome) {
        let Some(watch) = self.v2_watches.get_mut(&(member, watcher)) else { return };
        watch.has_begun = match outcome {
            Outcome::Answer { answer: OpAnswer::V2(answer), .. } => answer.result.as_deref() == Ok(WAITS),
            _ => false,
        };
        if !watch.has_begun {
            self.v2_watches.remove(&(member, watcher));
        }
    }

    /// A member sends an event to a watcher.
    pub(super) fn v2_noticed(&mut self, member: u64, notice: Notice) {
        if self.v2_watches.contains_key(&(member, notice.watcher)) {
            self.after(self.knobs.delay_us, 0, 0, What::V2Hear { member, notice });
        }
    }

    /// An event has arrived at its client.
    pub(super) fn v2_hear(&mut self, member: u64, notice: &Notice) -> Result<(), Failure> {
        let place = (member, notice.watcher);
        let Some(V2Watch { client, number, .. }) = self.v2_watches.get(&place).filter(|watch| watch.has_begun) else {
            return Ok(());
        };
        let (client, number, text) = (*client, *number, notice.event.as_ref().map(|event| event_text(event)));
        let event = text.as_deref().map_or(V2Heard::Lost, V2Heard::Event);
        self.trace.line(self.now_us, format_args!("client {client} hears of #{number}: {event:?}"));
        if notice.event.is_none() {
            self.v2_watches.remove(&place);
        }
        self.show(&Seen::V2Watch { number, event })
    }

    fn leave_v2_watch(&mut self, client: u64) -> Result<(), Failure> {
        let Some(place) = self.v2_watches.iter().find(|(_, watch)| watch.client == client).map(|(place, _)| *place)
        else {
            return Ok(());
        };
        let watch = self.v2_watches.remove(&place).expect("it was just found");
        let (member, watcher) = place;
        self.machine(member).member.v2_unwatch(watcher, watch.path);
        self.wake(member);
        self.show(&Seen::V2Watch { number: watch.number, event: V2Heard::Left })
    }

    /// The process of this member has ended, and the connections of its clients with it.
    pub(super) fn drop_v2_watches(&mut self, member: u64) {
        self.v2_watches.retain(|(at, _), _| *at != member);
    }

    pub(super) fn show_v2_tree(&mut self, member: u64) -> Result<(), Failure> {
        let Some((applied, found)) = self.machine(member).member.v2_tree() else { return Ok(()) };
        self.show(&Seen::V2Tree { member, applied, index: found.index, tree: &listing(&found) })
    }
}
