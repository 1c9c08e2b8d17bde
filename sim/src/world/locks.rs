//! Calls of `Lock`, `Campaign` and `Observe`. A call runs in the background, because it may wait for any time. It ends
//! with its last answer, when its client abandons it, or with the member's process.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockstep_core::member::ops::revision_of;
use lockstep_core::member::queue::Request;
use lockstep_proto::v3electionpb::{CampaignRequest, CampaignResponse};
use lockstep_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use lockstep_proto::v3lockpb::{LockRequest, LockResponse};
use prost::Message;

use super::clients::Clients;
use super::site::{Failure, Site};
use crate::check::Seen;
use crate::facts::Fact;
use crate::grpc;
use crate::history::{Operation, Outcome};
use crate::member::{ContenderStep, Origin};
use crate::ops::{LockOp, OpAnswer};

/// The calls, by the numbers of their operations.
#[derive(Default)]
pub(super) struct LockCalls(BTreeMap<u64, LockCall>);

struct LockCall {
    client: u64,
    ask: LockOp,
    member: u64,
    /// That of the key that has won. The answer of `Lock` lacks it.
    create_revision: i64,
}

impl LockCalls {
    /// Executes `contend`, `follow` and `abandon`.
    pub(super) fn ask_lock(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        (client, number): (u64, u64),
        member: u64,
        ask: &LockOp,
    ) -> Result<(), Failure> {
        clients.answered(site, client, Outcome::Answer { revision: 0, answer: OpAnswer::Sent })?;
        let (origin, caller) = (Origin::Contender(number), clients.caller(client));
        let is_ended = |call: &LockCall| call.client == client && call.ask.key() == ask.key();
        for (number, call) in self.0.extract_if(.., |_, call| !matches!(ask, LockOp::Contend { .. }) && is_ended(call))
        {
            site.at_server(call.member, |server| server.hang_up(Origin::Contender(number)));
            site.tell(call.member, Fact::Observed { number, leader: None });
        }
        match ask.clone() {
            LockOp::Contend { room, lease, value } => {
                let (path, message) = match ask.is_election() {
                    true => (
                        grpc::CAMPAIGN,
                        CampaignRequest { name: room.into(), lease, value: value.into() }.encode_to_vec(),
                    ),
                    false => (grpc::LOCK, LockRequest { name: room.into(), lease }.encode_to_vec()),
                };
                site.at_server(member, |server| server.call(origin, &caller, path, message.into()));
            }
            LockOp::Follow { room } => site.at_server(member, |server| {
                server.open(origin, &caller, grpc::OBSERVE);
                server.send(origin, &LeaderRequest { name: room.into() });
                server.half_close(origin);
            }),
            _ => return Ok(()),
        }
        site.tell(member, Fact::CallBegins { number, ask });
        self.0.insert(number, LockCall { client, ask: ask.clone(), member, create_revision: 0 });
        Ok(())
    }

    /// The response to a txn or a read may reach the call late, so that the queue has changed before its next request.
    pub(super) fn stepped(&mut self, site: &mut Site, member: u64, (task, number): (u64, u64), step: &ContenderStep) {
        let ContenderStep { ref input, ref effects, is_done, do_all_claim } = *step;
        site.tell(member, Fact::CallSteps { number, input, effects, is_done, do_all_claim });
        if let (Some(call), Some(Ok(won))) = (self.0.get_mut(&number), &effects.answer) {
            call.create_revision = won.revision;
        }
        if let Some(Request::Txn(_) | Request::Range(_)) = effects.request {
            site.delay(member, task);
        }
    }

    /// A member tells an observer of these leaders.
    pub(super) fn observed(&self, site: &mut Site, member: u64, number: u64, answers: Vec<Bytes>) {
        for LeaderResponse { kv, .. } in answers.into_iter().map(grpc::decode) {
            site.say(&format!(
                "#{number} hears of the leader of revision {}",
                kv.as_ref().map_or(0, |kv| kv.mod_revision)
            ));
            site.tell(member, Fact::Observed { number, leader: kv.as_ref() });
        }
        site.at_server(member, |server| server.read_on(Origin::Contender(number)));
    }

    /// The process of this member has ended, and its calls with it.
    pub(super) fn drop_lock_calls(&mut self, site: &mut Site, clients: &mut Clients, member: u64) {
        for number in Vec::from_iter(self.0.iter().filter(|(_, call)| call.member == member).map(|(number, _)| *number))
        {
            let told = self.answered(site, clients, number, Err("connection lost"));
            site.note(told);
        }
    }

    pub(super) fn answered(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        number: u64,
        answer: Result<Bytes, &str>,
    ) -> Result<(), Failure> {
        let Some(LockCall { client, ask, member, mut create_revision }) = self.0.remove(&number) else { return Ok(()) };
        site.tell(member, Fact::Observed { number, leader: None });
        let revision = answer.map(|message| {
            if !ask.is_election() {
                return revision_of(&grpc::decode::<LockResponse>(message).header);
            }
            let won: CampaignResponse = grpc::decode(message);
            create_revision = won.leader.unwrap_or_default().rev;
            revision_of(&won.header)
        });
        let outcome = match revision {
            Ok(revision) => Outcome::Answer { revision, answer: OpAnswer::Owns },
            Err(why) => Outcome::Unknown { why: why.to_owned() },
        };
        site.trace.line(site.now_us, format_args!("client {client} hears of #{number}: {outcome}"));
        clients.call_ended(site, client, &Operation::Lock(ask.clone()), &outcome);
        let Ok(revision) = revision else { return Ok(()) };
        site.counted.acknowledged += 1;
        clients.entered(&ask, create_revision);
        site.show_from(member, &Seen::Won { number, ask: &ask, revision, create_revision })
    }
}
