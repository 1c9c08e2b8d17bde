//! The way of a call ([`ApiOp`]) through its member: identity, checks, proposal or view, rights, rows.
//!
//! Time passes before the rows are read, so that compactions, snapshots and changes of users overtake a call.

use std::sync::Arc;

use lockstep_core::member::apply::kv::KvError;
use lockstep_core::member::apply::{Response, txn};
use lockstep_core::member::auth::Identity;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::View;
use lockstep_core::ports::clock::Instant;
use lockstep_core::{base64, sometimes};
use lockstep_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};

use super::{Clients, refused};
use crate::check::{Seen, Served};
use crate::choices::Point;
use crate::history::Outcome;
use crate::member::calls::{Memory, Unread, identity};
use crate::member::header;
use crate::ops::api::{ApiOp, Proof};
use crate::ops::user;
use crate::world::events::What;
use crate::world::site::{Failure, Site};

/// So many in a thousand answers are read late, by up to one of these times.
const LATE_PERMILLE: u64 = 300;
const LATE_MOST_US: [u64; 4] = [5_000, 50_000, 300_000, 1_500_000];

/// A call that its member has admitted.
pub(super) struct Call {
    ask: ApiOp,
    number: u64,
    member: u64,
    by: RequestHeader,
    expires: Instant,
    /// The request of a write, as it is proposed.
    entry: InternalRaftRequest,
    /// The id of its last proposal.
    proposed: Option<u64>,
    unread: Unread,
}

impl Clients {
    pub(super) fn call(&mut self, site: &mut Site, client: u64, ask: &ApiOp, timeout_ms: u64) -> Result<(), Failure> {
        let (number, member) = (self.pending[&client].number, self.pending[&client].member);
        let at = &site.machines[&member].member;
        let mut memory = at.memory().expect("it runs");
        let mut entry = InternalRaftRequest { header: identify(&memory, client, ask), ..ask.request().clone() };
        memory.pace = entry.header.as_ref().and_then(|_| at.pace(&entry)).unwrap_or_default();
        show(site, member, Served::Arrived(&memory))?;
        let Some(by) = entry.header.clone() else {
            sometimes!("token refused");
            return self.answered(site, client, refused(EtcdError::InvalidAuthToken));
        };
        // Passwords are not checked here. As with a salt, each hash differs from all others.
        let added = entry.auth_user_add.as_mut().map(|add| &mut add.hashed_password);
        if let Some(hash) = added.or(entry.auth_user_change_password.as_mut().map(|new| &mut new.hashed_password)) {
            *hash = base64::encode(&number.to_be_bytes());
        }
        let at = &site.machines[&member].member;
        let result = if memory.pace.is_refused { Err(EtcdError::TooManyRequests) } else { at.admit(&mut entry) };
        show(site, member, Served::Checked { index: memory.index, by: &by, request: ask.request(), result })?;
        if let Err(error) = result {
            return self.answered(site, client, refused(error));
        }
        let expires = Instant(site.clock_of(member).0 + timeout_ms);
        let call = Call { ask: ask.clone(), number, member, by, expires, entry, proposed: None, unread: Unread::Whole };
        self.calls.insert(client, call);
        let read_only = ask.request().txn.as_ref().filter(|txn| txn::is_readonly(txn));
        match read_only.map(txn::is_serializable).or(ask.request().range.as_ref().map(|range| range.serializable)) {
            Some(true) => {
                let view = site.machine(member).member.view().expect("it runs");
                return self.call_has_view(site, client, view, true);
            }
            Some(false) => {
                self.expect_answer(client, member, site.machine(member).member.read(expires).expect("it runs"));
                site.wake(member);
            }
            None => self.propose_call(site, client),
        }
        Ok(())
    }

    /// Only the first view of a read is read late, because a record has one delay for each operation.
    pub(super) fn call_has_view(
        &mut self,
        site: &mut Site,
        client: u64,
        view: Arc<View>,
        is_first: bool,
    ) -> Result<(), Failure> {
        let call = self.calls.get_mut(&client).expect("the client calls");
        let Some(memory) = site.machine(call.member).member.memory() else { return Ok(()) };
        call.renew(&memory);
        let (by, request) = (&call.by, call.ask.request());
        let result = memory.auth.may_touch(identity(by), call.ask.command());
        show(site, call.member, Served::Cleared { index: memory.index, by, request, result })?;
        if let Err(error) = result {
            return self.answered(site, client, refused(error));
        }
        if call.ask.is_chunked {
            call.unread = Unread::select(call.ask.command(), &view).unwrap_or_else(Unread::Failed);
        }
        let late_us = if is_first { late_us(site, call.number) } else { 0 };
        site.after(1 + late_us, 0, 0, What::Look { client, number: call.number, view });
        Ok(())
    }

    /// The entry of a call was applied. `view` is the one that was published with a deferred answer.
    pub(super) fn call_has_reply(
        &mut self,
        site: &mut Site,
        client: u64,
        result: &Result<Response, EtcdError>,
        view: Option<Arc<View>>,
    ) -> Result<(), Failure> {
        let call = self.calls.get_mut(&client).expect("the client calls");
        if let Ok(Response::Deferred(deferred)) = result {
            // Otherwise the process has ended.
            let Some(view) = view else { return Ok(()) };
            call.unread = match call.ask.is_chunked {
                true => Unread::outline(deferred).unwrap_or_else(Unread::Failed),
                false => Unread::Deferred(deferred.clone()),
            };
            let late_us = late_us(site, call.number);
            site.after(1 + late_us, 0, 0, What::Look { client, number: call.number, view });
            return Ok(());
        }
        show_reply(site, call.member, call.proposed.expect("it is a write"), result)?;
        if *result == Err(EtcdError::AuthOldRevision)
            && site.machine(call.member).member.memory().is_some_and(|memory| call.renew(&memory))
        {
            sometimes!("write proposed again after a change of users");
            self.propose_call(site, client);
            return Ok(());
        }
        self.answered(site, client, self.pending[&client].operation.outcome(result))
    }

    /// Reads the rows of an answer.
    pub(super) fn read_call(&mut self, site: &mut Site, client: u64, view: &View) -> Result<(), Failure> {
        let call = self.calls.get_mut(&client).expect("the client calls");
        let (number, member) = (call.number, call.member);
        let is_renewed = |newest: &Arc<View>| call.proposed.is_none() && newest.applied_index() > view.applied_index();
        let later = site.machines[&member].member.view().filter(is_renewed);
        let read = std::mem::replace(&mut call.unread, Unread::Whole).read(call.ask.command(), view, later.as_deref());
        if call.proposed.is_some() {
            return self.call_has_reply(site, client, &read.map_err(|_| EtcdError::AnswerLost), None);
        }
        let result = match read {
            Ok(response) => Ok(response),
            Err(KvError::Refused(error)) => Err(error),
            Err(KvError::Overtaken) => {
                let Some(newest) = site.machine(member).member.view() else { return Ok(()) };
                assert!(!std::ptr::eq(&*newest, view), "no compaction overtakes the newest view");
                return self.call_has_view(site, client, newest, false);
            }
            Err(KvError::Storage(why)) => return self.read_failed(site, client, member, &why),
        };
        let (viewed, request) = (view.applied_index(), call.ask.request());
        show(site, member, Served::Read { number, viewed, request, result: &result })?;
        let mut outcome = self.pending[&client].operation.outcome(&result);
        // Other checkers take an answer with a revision for a write.
        if let Outcome::Answer { revision, .. } = &mut outcome {
            *revision = 0;
        }
        self.answered(site, client, outcome)
    }

    /// Tells the member that the client of a write has left.
    pub(super) fn give_up_call(&self, site: &mut Site, client: u64) {
        if let Some(Call { member, proposed: Some(id), .. }) = self.calls.get(&client) {
            site.machine(*member).member.give_up(*id);
        }
    }

    fn propose_call(&mut self, site: &mut Site, client: u64) {
        let call = self.calls.get_mut(&client).expect("the client calls");
        let (member, now) = (call.member, site.clock_of(call.member));
        let request = InternalRaftRequest { header: Some(call.by.clone()), ..call.entry.clone() };
        let at = &mut site.machine(member).member;
        let id = at.propose_in_turn(client, request, now, call.expires).expect("it runs");
        at.leave_deferred(id);
        call.proposed = Some(id);
        self.expect_answer(client, member, id);
        site.wake(member);
    }
}

impl Call {
    /// Identifies the user again after a change of users, if its login lasts. Returns whether it did.
    fn renew(&mut self, memory: &Memory) -> bool {
        let lasts = self.by.auth_revision < memory.auth.revision() && memory.auth.keeps_login(identity(&self.by));
        if lasts {
            self.by.auth_revision = memory.auth.revision();
        }
        lasts
    }
}

/// Shows the checkers the answer to any proposal.
pub(super) fn show_reply(
    site: &mut Site,
    member: u64,
    id: u64,
    result: &Result<Response, EtcdError>,
) -> Result<(), Failure> {
    let machine = site.machine(member);
    let (view, is_damaged) = (machine.member.view(), machine.may_fail() || machine.member.disk().crashed());
    show(site, member, Served::Replied { id, result, view: view.as_deref(), is_damaged })
}

fn show(site: &mut Site, member: u64, served: Served) -> Result<(), Failure> {
    site.show(&Seen::Served { member, served: &served })
}

/// `None` if the member does not know the token.
fn identify(memory: &Memory, client: u64, ask: &ApiOp) -> Option<RequestHeader> {
    let by = match &ask.proof {
        _ if !memory.auth.is_enabled() || ask.request().authenticate.is_some() => Identity::default(),
        Proof::Nothing => Identity::default(),
        Proof::Certificate(name) => {
            Identity { user: name.as_deref().unwrap_or(user::user(client)), revision: Identity::LASTING }
        }
        Proof::Token(token) => {
            let (_, user) = memory.tokens.values().rfind(|(name, _)| name == token)?;
            sometimes!("token accepted");
            Identity { user, revision: memory.auth.revision() }
        }
    };
    Some(header(0, by))
}

fn late_us(site: &mut Site, number: u64) -> u64 {
    site.choices.choose(Point::Look { number }, |random| {
        let most_us = *random.pick(&LATE_MOST_US);
        random.delay_us(LATE_PERMILLE, most_us)
    })
}
