//! Which refusals a call may get without an entry, and which it must get.
//!
//! Time passes between the steps of a call. So it is judged by all states that its member has had meanwhile: it may be
//! identified in one of them, and checked in a later one.

use std::collections::BTreeMap;
use std::rc::Rc;

use lockstep_core::member::auth::Identity;
use lockstep_core::member::error::EtcdError;
use lockstep_core::sometimes;

use super::keys::Keys;
use super::log::State;
use super::{Answered, limits, shape};
use crate::member::header;
use crate::member::server::TXN_OPS;
use crate::requests::leaves_it_open;

pub(super) struct Admission<'a> {
    pub call: &'a Answered<'a>,
    /// From the call's arrival to its answer.
    pub states: Vec<&'a State>,
    pub keys: &'a Keys,
    pub has_quota: bool,
}

impl Admission<'_> {
    /// The error that the call has earned in all states, if there is one.
    pub(super) fn due(&self) -> Option<EtcdError> {
        let is_unknown =
            self.call.knows_token == Some([false; 2]) && !self.have_users_changed() && self.states[0].users.is_on;
        let rights = self.rights();
        self.flaws()
            .next()
            .or_else(|| self.states.iter().all(|state| self.is_too_heavy(state)).then_some(EtcdError::TooManyOps))
            .or((is_unknown && self.call.request.authenticate.is_none()).then_some(EtcdError::InvalidAuthToken))
            .or(rights[0].filter(|_| self.call.proposal.is_none() && rights.iter().all(Option::is_some)))
    }

    /// Whether the member had a cause for this error.
    pub(super) fn allows(&self, error: EtcdError) -> bool {
        let Answered { request, knows_token, is_swept, .. } = *self.call;
        let any = |holds: &dyn Fn(&State) -> bool| self.states.iter().any(|state| holds(state));
        let has_cause = match error {
            // Other checkers judge these, and the rates.
            EtcdError::NoLeader | EtcdError::NotSupportedForLearner | EtcdError::TooManyRequests => true,
            EtcdError::NoSpace if shape::needs_space(request) => {
                self.has_quota || any(&|it| !it.alarms.is_empty() || !it.tenants.is_empty())
            }
            EtcdError::TooManyOps => !is_swept || any(&|state| self.is_too_heavy(state)),
            EtcdError::InvalidAuthToken => {
                knows_token.is_some_and(|[_, at_last]| !at_last) && any(&|it| it.users.is_on)
            }
            EtcdError::AuthOldRevision => knows_token.is_some() && self.have_users_changed(),
            EtcdError::PasswordNotWanted => {
                any(&|it| request.authenticate.iter().any(|login| it.users.log_in(&login.name).is_err()))
            }
            _ => leaves_it_open(error) && error != EtcdError::AnswerLost,
        };
        has_cause
            || self.flaws().any(|flaw| flaw == error)
            || self.rights().contains(&Some(error))
            || any(&|it| request.authenticate.iter().any(|login| it.users.log_in(&login.name) == Err(error)))
    }

    /// Whether an entry of this call may name this user.
    pub(super) fn may_be(&self, user: &str) -> bool {
        self.names().any(|name| name == user)
    }

    /// What is wrong with the request itself.
    fn flaws(&self) -> impl Iterator<Item = EtcdError> {
        let txn = self.call.request.txn.as_ref();
        let is_too_long = txn.is_some_and(|txn| shape::length(txn) > TXN_OPS.get());
        let keeps_deleted = txn.is_some_and(shape::keeps_deleted);
        [
            is_too_long.then_some(EtcdError::TooManyOps),
            shape::mistake(self.call.request),
            keeps_deleted.then_some(EtcdError::KeyNotFound),
        ]
        .into_iter()
        .flatten()
    }

    fn is_too_heavy(&self, state: &State) -> bool {
        let is_too_heavy = limits::compares_too_much(self.call.request, self.keys, state.moment.revision);
        sometimes!(is_too_heavy, "judged: work of a txn");
        is_too_heavy
    }

    /// The refusal for each way to identify and check the caller.
    fn rights(&self) -> Vec<Option<EtcdError>> {
        let (request, mut states) = (self.call.request, self.states.clone());
        states.dedup_by(|one, other| Rc::ptr_eq(&one.users, &other.users));
        let mut names = Vec::from_iter(self.names());
        names.dedup();
        let refusal = |state: &State, user: &str| {
            let by = header(0, Identity { user, revision: if user.is_empty() { 0 } else { Identity::LASTING } });
            state.users.admit(&by, request).and_then(|()| state.users.permit(&by, request, &BTreeMap::new())).err()
        };
        names.iter().flat_map(|user| states.iter().map(|state| refusal(state, user))).collect()
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        let is_login = self.call.request.authenticate.is_some();
        self.states.iter().map(move |state| if state.users.is_on && !is_login { self.call.user } else { "" })
    }

    fn have_users_changed(&self) -> bool {
        self.states.iter().any(|state| !Rc::ptr_eq(&state.users, &self.states[0].users))
    }
}
