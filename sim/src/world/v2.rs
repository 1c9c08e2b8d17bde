//! Requests and watches of the v2 API. A client has one watch at a time, beside its requests.

use std::collections::BTreeMap;

use lockstep_core::member::apply::v2::Question;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::v2::Notice;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{AlarmType, InternalRaftRequest};

use super::clients::{Clients, refused};
use super::events::What;
use super::site::{Failure, Site};
use crate::check::{Seen, V2Heard};
use crate::clock::unix_ns;
use crate::history::Outcome;
use crate::ops::OpAnswer;
use crate::ops::v2::{Method, V2Op, WAITS, event_text, listing};

/// The watches, by the member and the id of the watcher at this member.
#[derive(Default)]
pub(super) struct V2Watches {
    open: BTreeMap<(u64, u64), V2Watch>,
}

struct V2Watch {
    client: u64,
    /// The number of the operation that has begun the watch.
    number: u64,
    path: Vec<u8>,
    /// The client knows that the watch has begun.
    has_begun: bool,
}

impl V2Watches {
    pub(super) fn ask_v2(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        (client, number): (u64, u64),
        member: u64,
        ask: &V2Op,
        timeout_ms: u64,
    ) -> Result<(), Failure> {
        if ask.method == Method::Wait {
            self.leave_v2_watch(site, client)?;
        }
        let now = site.clock_of(member);
        let machine = site.machine(member);
        let expires = Instant(now.0 + timeout_ms);
        let (at, path) = (&mut machine.member, ask.path().into_bytes());
        let has_space = || !at.alarms().iter().any(|alarm| alarm.alarm == AlarmType::Nospace as i32);
        let asked = match ask.method {
            Method::Get if ask.quorum => at.read(expires),
            Method::Get => at.v2_ask(|_| Question::Get { path }),
            Method::Wait => {
                let asked = at.v2_ask(|id| Question::Watch(ask.watch(id)));
                let watch = V2Watch { client, number, path, has_begun: false };
                self.open.insert((member, asked.expect("it runs")), watch);
                asked
            }
            // The tree refuses nothing for lack of space, but a member does not propose such a request.
            Method::Put | Method::Post if !has_space() => {
                return clients.answered(site, client, refused(EtcdError::NoSpace));
            }
            Method::Put | Method::Post | Method::Delete => {
                let v2 = Some(Box::new(ask.request(unix_ns(now))));
                let asked = at.propose_as_member(InternalRaftRequest { v2, ..Default::default() }, expires);
                site.show(&Seen::Proposed { number, request: asked.expect("it runs") })?;
                asked
            }
        };
        clients.expect_answer(client, member, asked.expect("it runs"));
        site.wake(member);
        Ok(())
    }

    /// A member has answered a request. If the request was for a watch, the watch has begun, or is over already.
    pub(super) fn v2_watch_answered(&mut self, member: u64, watcher: u64, outcome: &Outcome) {
        let Some(watch) = self.open.get_mut(&(member, watcher)) else { return };
        watch.has_begun = match outcome {
            Outcome::Answer { answer: OpAnswer::V2(answer), .. } => answer.result.as_deref() == Ok(WAITS),
            _ => false,
        };
        if !watch.has_begun {
            self.open.remove(&(member, watcher));
        }
    }

    /// A member sends an event to a watcher.
    pub(super) fn v2_noticed(&mut self, site: &mut Site, member: u64, notice: Notice) {
        if self.open.contains_key(&(member, notice.watcher)) {
            site.after(site.knobs.delay_us, 0, 0, What::V2Hear { member, notice });
        }
    }

    /// An event has arrived at its client.
    pub(super) fn v2_hear(&mut self, site: &mut Site, member: u64, notice: &Notice) -> Result<(), Failure> {
        let place = (member, notice.watcher);
        let Some(V2Watch { client, number, .. }) = self.open.get(&place).filter(|watch| watch.has_begun) else {
            return Ok(());
        };
        let (client, number, text) = (*client, *number, notice.event.as_ref().map(|event| event_text(event)));
        let event = text.as_deref().map_or(V2Heard::Lost, V2Heard::Event);
        site.trace.line(site.now_us, format_args!("client {client} hears of #{number}: {event:?}"));
        if notice.event.is_none() {
            self.open.remove(&place);
        }
        site.show(&Seen::V2Watch { number, event })
    }

    fn leave_v2_watch(&mut self, site: &mut Site, client: u64) -> Result<(), Failure> {
        let own = self.open.extract_if(.., |_, watch| watch.client == client).next();
        let Some(((member, watcher), watch)) = own else { return Ok(()) };
        site.machine(member).member.v2_unwatch(watcher, watch.path);
        site.wake(member);
        site.show(&Seen::V2Watch { number: watch.number, event: V2Heard::Left })
    }

    /// The process of this member has ended, and the connections of its clients with it.
    pub(super) fn drop_v2_watches(&mut self, member: u64) {
        self.open.retain(|(at, _), _| *at != member);
    }
}

/// The member of a quorum read has all changes that were complete before, so it can look into its tree.
pub(super) fn look_at_v2(site: &mut Site, clients: &mut Clients, client: u64, member: u64, ask: &V2Op) {
    let path = ask.path().into_bytes();
    if let Some(asked) = site.machine(member).member.v2_ask(|_| Question::Get { path }) {
        clients.expect_answer(client, member, asked);
    }
}

pub(super) fn show_v2_tree(site: &mut Site, member: u64) -> Result<(), Failure> {
    let Some((applied, found)) = site.machine(member).member.v2_tree() else { return Ok(()) };
    site.show(&Seen::V2Tree { member, applied, index: found.index, tree: &listing(&found) })
}
