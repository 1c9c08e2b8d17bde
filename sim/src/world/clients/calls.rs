//! The operations that are one unary call each: who sends them, and what the client makes of the answer.

use bytes::Bytes;
use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb::{
    AuthenticateResponse, InternalRaftRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use prost::Message;
use tonic::{Code, Status};

use super::{Clients, refused};
use crate::check::{Answered, Seen, Served};
use crate::choices::Point;
use crate::facts::Fact;
use crate::grpc;
use crate::history::{Operation, Outcome};
use crate::knobs::DAWDLE_MOST_US;
use crate::member::{Caller, Origin};
use crate::ops::api::Proof;
use crate::ops::{LeaseOp, OpAnswer, user};
use crate::requests::leaves_it_open;
use crate::world::site::{Failure, Site};

/// So many in a thousand `call`s wait at their member, by up to one of these times. So compactions, snapshots and
/// changes of users overtake them.
const LATE_PERMILLE: u64 = 300;
const LATE_MOST_US: [u64; 4] = [5_000, 50_000, 300_000, 1_500_000];
/// The same for plain reads.
const DAWDLE_PERMILLE: u64 = 50;
/// No login has this token.
const UNKNOWN_TOKEN: &str = "unknown.0";

/// What is known of a call under way.
#[derive(Default)]
pub(super) struct Call {
    caller: Caller,
    /// `None` for a question about a lease.
    request: Option<InternalRaftRequest>,
    /// Whether the member knew the token, and had swept all deletions, when the call arrived.
    knew_token: bool,
    was_swept: bool,
    /// The id of its last proposal.
    proposal: Option<u64>,
    /// That was applied, and has filled the store. The error has the text of a refusal, but the checkers must know.
    exceeds_quota: bool,
}

impl Call {
    fn exact_error(&self, error: EtcdError) -> EtcdError {
        if error == EtcdError::NoSpace && self.exceeds_quota { EtcdError::NoSpaceLeft } else { error }
    }
}

impl Clients {
    /// A client with the certificate of its own user.
    pub(in crate::world) fn caller(&self, client: u64) -> Caller {
        let certificate = Some(user::user(client).to_owned());
        Caller { client, certificate, wants_leader: self.go.contains(&client), ..Caller::default() }
    }

    pub(super) fn call(&mut self, site: &mut Site, client: u64) -> Result<(), Failure> {
        let pending = &self.pending[&client];
        let (mut caller, operation) = (self.caller(client), &pending.operation);
        let request = match operation {
            Operation::Api(ask) => {
                caller.is_slow = ask.is_chunked;
                match &ask.proof {
                    Proof::Certificate(None) => {}
                    Proof::Certificate(name) => caller.certificate.clone_from(name),
                    Proof::Nothing => caller.certificate = None,
                    Proof::Token(name) => {
                        let token = self.tokens.get(name).map_or(UNKNOWN_TOKEN, String::as_str);
                        (caller.certificate, caller.token) = (None, Some(token.to_owned()));
                    }
                }
                Some(ask.request().clone())
            }
            Operation::Lock(ask) if ask.is_read() => Some(ask.read(&self.entries)),
            Operation::Lock(ask) => match ask.request(&self.entries) {
                Ok(request) => Some(request),
                Err(why) => return self.answered(site, client, Outcome::Refused { error: why.to_owned() }),
            },
            Operation::Get { .. } | Operation::Range { .. } => {
                Some(InternalRaftRequest { range: operation.range(), ..Default::default() })
            }
            _ => operation.request(),
        };
        if let Operation::Lock(ask) = operation
            && let Some(&create_revision) = ask.key().and_then(|key| self.entries.get(&key))
        {
            site.tell(pending.member, Fact::NamesKey { number: pending.number, create_revision });
        }
        let (path, message) = match (&request, operation) {
            (Some(InternalRaftRequest { range: Some(range), .. }), _)
                if caller.is_slow && client.is_multiple_of(2) && grpc::can_stream(range) =>
            {
                (grpc::RANGE_STREAM, range.encode_to_vec().into())
            }
            (Some(request), _) => grpc::call(request),
            (None, Operation::Lease(ask)) => {
                let question = LeaseTimeToLiveRequest { id: ask.lease(), keys: matches!(ask, LeaseOp::Keys { .. }) };
                (grpc::TIME_TO_LIVE, question.encode_to_vec().into())
            }
            _ => unreachable!("{operation} is no unary call"),
        };
        let origin = Origin::Operation(pending.number);
        site.at_server(pending.member, |server| server.call(origin, &caller, path, message));
        self.calls.insert(client, Call { caller, request, ..Call::default() });
        Ok(())
    }

    pub(in crate::world) fn is_api_call(&self, number: u64) -> bool {
        self.client_of(number).is_some_and(|client| matches!(self.pending[&client].operation, Operation::Api(_)))
    }

    /// The call of this operation has reached its service, and waits there for the first time.
    pub(in crate::world) fn call_arrives(&mut self, site: &mut Site, number: u64, task: u64) -> Result<(), Failure> {
        let Some((pending, call)) =
            self.client_of(number).and_then(|it| self.pending.get(&it).zip(self.calls.get_mut(&it)))
        else {
            return Ok(());
        };
        let (member, is_api) = (pending.member, matches!(pending.operation, Operation::Api(_)));
        (call.knew_token, call.was_swept) =
            (knows_token(site, member, &call.caller), site.machines[&member].member.is_swept());
        if is_api || pending.operation.is_read() {
            let late_us = site.choices.choose(Point::Look { number }, |random| {
                let (permille, most_us) = if is_api {
                    (LATE_PERMILLE, *random.pick(&LATE_MOST_US))
                } else {
                    (DAWDLE_PERMILLE, DAWDLE_MOST_US)
                };
                random.delay_us(permille, most_us)
            });
            site.hold(member, task, late_us);
        }
        let memory = is_api.then(|| site.machines[&member].member.memory()).flatten();
        memory.map_or(Ok(()), |memory| site.show(&Seen::Served { member, served: &Served::Arrived(&memory) }))
    }

    pub(in crate::world) fn call_proposes(
        &mut self,
        site: &mut Site,
        number: u64,
        id: u64,
        entry: Bytes,
    ) -> Result<(), Failure> {
        let Some(client) = self.client_of(number) else { return Ok(()) };
        // A write that exceeds the quota makes the member propose an alarm.
        let asks_alarm = self.calls.get(&client).is_some_and(|call| call.request.iter().any(|it| it.alarm.is_some()));
        if site.knobs.quota_bytes > 0 && !asks_alarm && grpc::decode::<InternalRaftRequest>(entry).alarm.is_some() {
            return Ok(());
        }
        self.calls.entry(client).or_default().proposal = Some(id);
        match self.pending[&client].operation {
            Operation::V2(_) => site.show(&Seen::Proposed { number, request: id }),
            _ => Ok(()),
        }
    }

    pub(in crate::world) fn call_exceeds_quota(&mut self, id: u64) {
        self.calls.values_mut().for_each(|call| call.exceeds_quota |= call.proposal == Some(id));
    }

    /// The error as the checkers must know it.
    pub(in crate::world) fn exact_error(&self, client: u64, error: EtcdError) -> EtcdError {
        self.calls.get(&client).map_or(error, |call| call.exact_error(error))
    }

    pub(in crate::world) fn call_answered(
        &mut self,
        site: &mut Site,
        number: u64,
        answer: Result<Bytes, Status>,
    ) -> Result<(), Failure> {
        let Some(client) = self.client_of(number) else { return Ok(()) };
        let (call, pending) = (self.calls.remove(&client).expect("the client calls"), &self.pending[&client]);
        let (member, operation) = (pending.member, pending.operation.clone());
        let Some(request) = &call.request else {
            let outcome = answer
                .map(|answer| about_lease(&operation, grpc::decode(answer)))
                .or_else(|status| failed(site, member, &status))?;
            return self.answered(site, client, outcome);
        };
        if let (Some(login), Ok(answer)) = (&request.authenticate, &answer) {
            self.tokens.insert(login.simple_token.clone(), grpc::decode::<AuthenticateResponse>(answer.clone()).token);
            self.owners.insert(self.tokens[&login.simple_token].clone(), login.name.clone());
        }
        let result = match grpc::result(request, answer) {
            Ok(result) => result.map_err(|error| call.exact_error(error)),
            Err(status) => {
                return failed(site, member, &status).and_then(|outcome| self.answered(site, client, outcome));
            }
        };
        let knows_token =
            call.caller.token.as_ref().map(|_| [call.knew_token, knows_token(site, member, &call.caller)]);
        let user = call.caller.token.as_ref().map_or(call.caller.certificate.as_ref(), |token| self.owners.get(token));
        let user = user.cloned().unwrap_or_default();
        let machine = &site.machines[&member];
        let (view, is_damaged) = (machine.member.view(), machine.may_fail() || machine.member.disk().crashed());
        let served = Served::Answered(Answered {
            number,
            user: &user,
            knows_token,
            request,
            proposal: call.proposal,
            result: &result,
            view: view.as_deref(),
            is_swept: call.was_swept && machine.member.is_swept(),
            is_damaged,
        });

        let mut outcome = match (&operation, &result) {
            (Operation::Lock(ask), Ok(response)) if ask.is_read() => {
                ask.found(response, ask.key().and_then(|key| self.entries.get(&key).copied()))
            }
            (_, Err(EtcdError::NoLeader)) if call.proposal.is_none() => super::refused(EtcdError::NoLeader),
            _ => operation.outcome(&result),
        };
        // Other checkers take an answer with a revision for a write.
        if let (Operation::Api(_), None, Outcome::Answer { revision, .. }) = (&operation, call.proposal, &mut outcome) {
            *revision = 0;
        }
        self.answered(site, client, outcome)?;
        site.show(&Seen::Served { member, served: &served })
    }
}

fn knows_token(site: &mut Site, member: u64, caller: &Caller) -> bool {
    caller
        .token
        .as_ref()
        .zip(site.machine(member).member.server())
        .is_some_and(|(token, server)| server.knows_token(token))
}

fn about_lease(operation: &Operation, found: LeaseTimeToLiveResponse) -> Outcome {
    let answer = match operation {
        Operation::Lease(LeaseOp::Left { .. }) => OpAnswer::Left { ttl_s: found.ttl },
        _ if found.granted_ttl == 0 => return refused(EtcdError::LeaseNotFound),
        _ => OpAnswer::Keys(found.keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect()),
    };
    Outcome::Answer { revision: 0, answer }
}

/// The outcome after an error. A read may fail only if the disk of its member is faulty.
pub(in crate::world) fn failed(site: &Site, member: u64, status: &Status) -> Result<Outcome, Failure> {
    let (machine, text) = (&site.machines[&member], status.message().to_owned());
    Ok(match (EtcdError::from_message(&text), status.code()) {
        (Some(error), _) if leaves_it_open(error) => Outcome::Unknown { why: text },
        (Some(_), _) | (_, Code::FailedPrecondition) => Outcome::Refused { error: text },
        (_, Code::DataLoss) if machine.may_fail() || machine.member.disk().crashed() => Outcome::Unknown { why: text },
        (_, code) => {
            let place = if code == Code::DataLoss { "a read fails" } else { "a call fails" };
            return Err(Failure {
                checker: "process",
                place,
                story: format!("member {member} answers {code:?}: {text}"),
            });
        }
    })
}
