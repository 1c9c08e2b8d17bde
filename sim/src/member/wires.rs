//! Delivers the outputs of a member's stages, and describes them to the caller as [`Event`]s.

use std::sync::Arc;

use lockstep_core::member::apply;
use lockstep_core::member::driver::{Confirmed, Notice, Output, ToApply, ToBackend, ToConsensus, ToLog};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::{quota, v2_expiry};
use lockstep_core::member::raft::{Input, Proposal, ReadRequest};
use lockstep_core::mutation;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Instant;
use prost::Message;

use super::{Event, Process, SimMember};
use crate::clock::unix_ns;
use crate::facts::Fact;

/// The time after which the proposal of an alarm expires.
const ALARM_PATIENCE_MS: u64 = 10_000;

impl SimMember {
    pub(super) fn deliver(&mut self, outputs: Vec<Output>) {
        let mut has_members = false;
        let mut has_alarms = false;
        for output in outputs {
            let Some(process) = &mut self.process else { return };
            self.events.extend(describe(&output));
            match output {
                Output::Consensus(message) => process.to_consensus.push(message),
                Output::ConsensusLater(message) => process.to_consensus.messages.push_back(message),
                Output::Log(message) => process.to_log.push_back(message),
                Output::Apply(ToApply::Input(apply::Input::Entries(mut entries)))
                    if mutation!(RangesOnlyAtProposer) =>
                {
                    entries.iter_mut().for_each(|entry| process.drop_needless_ranges(entry));
                    process.ask_apply(apply::Input::Entries(entries));
                }
                Output::Apply(message) => process.to_apply.push(message),
                Output::ApplyLater(message) => {
                    if let ToApply::Input(apply::Input::LogDurable(index)) = message {
                        process.log_durable = index;
                        process.note_durable_rev();
                    }
                    process.to_apply.messages.push_back(message);
                }
                Output::Backend(message) => process.to_backend.push_back(message),
                Output::Peers(messages) => {
                    let sent =
                        messages.into_iter().filter_map(|message| process.prepare(message, self.has_slow_transfers));
                    self.events.extend(sent.map(Box::new).map(Event::Send));
                }
                Output::Clients(notice) => {
                    has_members |= matches!(notice, Notice::Membership(_));
                    has_alarms |= matches!(notice, Notice::Alarms(_));
                    process.tell(self.id, self.now, notice, &mut self.events);
                }
                Output::Job(job) => process.jobs.push(job),
                Output::Fatal(reason) => self.die(reason),
            }
        }
        // The notices do not contain their index. So members and alarms are reported once, as they are after all.
        let Some(process) = &self.process else { return };
        let (index, membership) = (process.apply.applier().applied(), process.apply.applier().membership());
        self.events.extend(has_alarms.then(|| Event::Alarms { index, raised: process.alarms.clone() }));
        self.events.extend(has_members.then(|| Event::Members { index, membership: membership.clone() }));
    }
}

/// The event for a message between two stages, if traces or checkers need it.
fn describe(output: &Output) -> Option<Event> {
    Some(match output {
        Output::Log(ToLog::Persist(persist)) => Event::Persist(persist.clone()),
        Output::Log(ToLog::Fetch(fetch)) => Event::Fetch(fetch.clone()),
        Output::Log(ToLog::Release(index)) => Event::Release(*index),
        Output::Apply(ToApply::Input(apply::Input::Entries(entries))) => Event::Committed(entries.clone()),
        Output::Backend(ToBackend::Commit(batch)) => Event::Batch { consistent_index: batch.consistent_index() },
        Output::Consensus(ToConsensus::Input(input)) | Output::ConsensusLater(ToConsensus::Input(input)) => match input
        {
            Input::Persisted(number) => Event::Synced(*number),
            Input::Applied(index) => Event::Applied { index: *index },
            Input::StoreDurable(index) => Event::StoreDurable(*index),
            _ => return None,
        },
        _ => return None,
    })
}

impl Process {
    /// Does for the member `id` what the node of a real member does.
    fn tell(&mut self, id: u64, now: Instant, notice: Notice, events: &mut Vec<Event>) {
        match notice {
            Notice::Reads(confirmed) => {
                let reads = confirmed.reads.iter().map(|read| read.id).collect();
                events.push(Event::ReadIndex { reads, index: confirmed.index });
                let ready = self.reads.confirmed(now, confirmed);
                self.serve_reads(id, ready, events);
            }
            Notice::Publish { view, changes } => {
                self.view = view.clone();
                self.note_durable_rev();
                self.watching.publish(&view, &changes);
                self.note_attached(&changes);
                let ready = self.reads.published(view.applied_index());
                events.push(Event::Published(view));
                self.serve_reads(id, ready, events);
            }
            Notice::Auth(auth) => {
                self.auth = auth;
                events.push(Event::UsersChanged);
            }
            Notice::V2(news) => {
                let former = self.v2_expiry.changed(news.next_expiry);
                self.v2_due.take_if(|_| v2_expiry::is_urgent(former, news.next_expiry, || unix_ns(now)));
                events.extend(news.notices.into_iter().map(Event::V2));
            }
            Notice::Membership(_) => {}
            Notice::LoggedIn { user, prefix, index } => {
                Arc::make_mut(&mut self.turns.tokens).insert(index, (prefix, user));
            }
            Notice::LoggedOut(Some(user)) => {
                Arc::make_mut(&mut self.turns.tokens).retain(|_, (_, owner)| *owner != user)
            }
            Notice::LoggedOut(None) => self.turns.tokens = Arc::default(),
            Notice::Leases(changes) => {
                self.keeping.changed(now, &changes);
                if self.keeping.take_news() {
                    events.push(Event::LeaseChanged);
                }
            }
            Notice::Replies(replies) => {
                for reply in replies {
                    let is_lost = matches!(reply.result, Err(EtcdError::LeaderChanged));
                    let Some(apply::Reply { id, result }) = self.unless_lost(now, reply) else { continue };
                    // The client gets a timeout, but a call of `Lock` follows the replies of consensus.
                    events.extend(
                        is_lost.then_some(Event::LateReply { request: id, result: Err(EtcdError::LeaderChanged) }),
                    );
                    if let Ok(apply::Response::Defragmented(done)) = &result {
                        self.open_defragmentations -= 1;
                        self.facts.extend(done.clone().err().map(Fact::DefragmentationFailed));
                    }
                    if self.requests.remove(&id) {
                        self.leave(now, id, !matches!(result, Err(EtcdError::Timeout)), events);
                        let result = match (result, self.turns.deferred.get_mut(&id)) {
                            (result, Some(view)) => {
                                *view = Some(self.view.clone());
                                result
                            }
                            (Ok(apply::Response::Deferred(later)), None) => later.read(),
                            (result, None) => result,
                        };
                        events.push(Event::Reply { request: id, result });
                    } else {
                        events.push(Event::LateReply { request: id, result });
                    }
                }
                self.admit(now, events);
            }
            Notice::Tenants(tenants) => self.turns.tenants = tenants,
            Notice::Alarms(alarms) => self.alarms = alarms,
            Notice::NoSpace => {
                let read = ReadRequest { id: self.next_id(id), expires: Instant(now.0 + ALARM_PATIENCE_MS) };
                self.excesses.insert(read.id, self.view.compact_rev());
                self.input(Input::Read(read));
            }
            Notice::Yielded(yielded) => events.push(Event::Yielded(yielded)),
            Notice::Installed(index) => {
                self.log_durable = None;
                events.push(Event::Installed(index));
            }
        }
    }

    fn serve_reads(&mut self, id: u64, ready: impl IntoIterator<Item = Confirmed>, events: &mut Vec<Event>) {
        for Confirmed { reads, led, .. } in ready {
            for &ReadRequest { id: read, expires } in &reads {
                self.turns.short.entry(read).and_modify(|write| write.has_read = true);
                let exceeded_at = self.excesses.remove(&read);
                if let Some(mut alarm) = exceeded_at.and_then(|at| quota::alarm_for_excess(id, at, &self.view)) {
                    alarm.header.get_or_insert_default().id = self.next_id(id);
                    self.input(Input::Propose(Proposal { data: alarm.encode_to_vec().into(), expires, term: None }));
                }
            }
            for read in
                reads.into_iter().filter(|it| !self.requests.contains(&it.id) && !self.keeping.answered(it.id, led))
            {
                events.push(Event::ReadView { read: read.id, view: self.view.clone(), led });
            }
        }
    }
}
