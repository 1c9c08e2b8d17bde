//! Delivers the outputs of a member's stages, and describes them to the caller as [`Event`]s.

use lockstep_core::member::apply;
use lockstep_core::member::driver::{Confirmed, Notice, Output, ToApply, ToBackend, ToConsensus, ToLog};
use lockstep_core::member::membership::ids;
use lockstep_core::member::raft::{Input, ReadRequest};
use lockstep_core::mutation;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, TxnRequest};
use lockstep_proto::raftpb::Entry;
use prost::Message;

use super::OWN_LANE;
use super::{Event, Process, SimMember};
use crate::facts::Fact;

impl SimMember {
    pub(super) fn deliver(&mut self, outputs: Vec<Output>) {
        let mut has_notices = false;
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
                    process.tell(self.now, notice, &mut self.events);
                    has_notices = true;
                }
                Output::Job(job) => process.jobs.push(job),
                Output::Fatal(reason) => self.die(reason),
            }
        }
        if has_notices {
            self.server().inspect(|server| server.server.end_step_of_apply());
            self.take_from_server();
        }
        // The notices do not contain their index. So members and alarms are reported once, as they are after all.
        let Some(process) = &self.process else { return };
        let (index, membership) = (process.apply.applier().applied(), process.apply.applier().membership());
        self.events.extend(has_alarms.then(|| Event::Alarms { index, raised: process.alarms.clone() }));
        self.events.extend(has_members.then(|| Event::Members { index, membership: membership.clone() }));
    }

    /// Takes what the node, the services and the jobs have sent to the stages, and what they report.
    pub(super) fn take_from_server(&mut self) {
        let Some(process) = &mut self.process else { return };
        let Some(server) = &process.server else { return };
        self.events.extend(server.surroundings.reports.take().into_iter().map(Event::Server));
        let (to_consensus, to_apply) = server.take_messages();
        to_consensus.into_iter().for_each(|message| process.submit(message));
        for message in to_apply {
            process.open_defragmentations +=
                u64::from(matches!(message, ToApply::Input(apply::Input::Defragment { .. })));
            process.to_apply.push(message);
        }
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
    fn submit(&mut self, message: ToConsensus) {
        match message {
            ToConsensus::Batch(messages) => return messages.into_iter().for_each(|message| self.submit(message)),
            ToConsensus::Input(Input::Read(ReadRequest { id, .. })) => self.facts.push(Fact::ReadWaits(id)),
            _ => {}
        }
        self.to_consensus.push(message);
    }

    /// Takes the answers to requests that do not come from the services. The node gets all else.
    fn tell(&mut self, now: Instant, mut notice: Notice, events: &mut Vec<Event>) {
        match &mut notice {
            Notice::Reads(confirmed) => {
                let reads = confirmed.reads.iter().map(|read| read.id).collect();
                events.push(Event::ReadIndex { reads, index: confirmed.index });
                let reads = Vec::from_iter(confirmed.reads.extract_if(.., |read| ids::lane_of(read.id) == OWN_LANE));
                if !reads.is_empty() {
                    let ready = self.reads.confirmed(now, Confirmed { reads, ..*confirmed });
                    self.serve_reads(ready, events);
                }
            }
            Notice::Publish { view, changes } => {
                self.view = view.clone();
                self.note_durable_rev();
                self.note_attached(changes);
                let ready = self.reads.published(view.applied_index());
                events.push(Event::Published(view.clone()));
                self.serve_reads(ready, events);
            }
            Notice::Replies(replies) => {
                for reply in &*replies {
                    if let Ok(apply::Response::Defragmented(done)) = &reply.result {
                        self.open_defragmentations -= 1;
                        self.facts.extend(done.clone().err().map(Fact::DefragmentationFailed));
                    }
                }
                for reply in replies.extract_if(.., |reply| ids::lane_of(reply.id) == OWN_LANE) {
                    self.answer(now, reply, events);
                }
            }
            Notice::Auth(auth) => self.auth = auth.clone(),
            Notice::Tenants(tenants) => self.tenants = tenants.clone(),
            Notice::Alarms(alarms) => self.alarms.clone_from(alarms),
            Notice::Yielded(yielded) => events.push(Event::Yielded(*yielded)),
            Notice::Installed(index) => {
                self.log_durable = None;
                events.push(Event::Installed(*index));
            }
            _ => {}
        }
        if let Some(server) = &mut self.server {
            server.tell(notice);
        }
    }

    fn answer(&mut self, now: Instant, reply: apply::Reply, events: &mut Vec<Event>) {
        if let Some(apply::Reply { id, result }) = self.unless_lost(now, reply)
            && self.requests.remove(&id)
        {
            let result = if let Ok(apply::Response::Deferred(later)) = result { later.read() } else { result };
            events.push(Event::Reply { request: id, result });
        }
    }

    fn serve_reads(&self, ready: impl IntoIterator<Item = Confirmed>, events: &mut Vec<Event>) {
        for Confirmed { reads, led, .. } in ready {
            events.extend(reads.iter().map(|read| Event::ReadView { read: read.id, view: self.view.clone(), led }));
        }
    }

    /// The deliberate bug `ranges-only-at-proposer`. It is here because no stage knows which clients wait.
    fn drop_needless_ranges(&self, entry: &mut Entry) {
        fn strip(txn: &mut TxnRequest) {
            for branch in [&mut txn.success, &mut txn.failure] {
                branch.retain_mut(|operation| {
                    if let Some(Request::RequestTxn(nested)) = &mut operation.request {
                        strip(nested);
                    }
                    !matches!(operation.request, Some(Request::RequestRange(_)))
                });
            }
        }
        let is_own = |id| self.server.as_ref().is_some_and(|server| server.has_proposed(id));
        if let Ok(mut request) = InternalRaftRequest::decode(entry.data())
            && request.header.as_ref().is_some_and(|header| !is_own(header.id))
            && let Some(txn) = &mut request.txn
        {
            strip(txn);
            entry.data = Some(request.encode_to_vec().into());
        }
    }
}
