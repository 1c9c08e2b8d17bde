//! Applies the committed log to the model, and keeps the state after each entry.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use lockstep_core::member::apply::Response;
use lockstep_core::member::boot;
use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use lockstep_proto::raftpb::Entry;

use super::keys::{Keys, Moment, Writer};
use super::logins::Logins;
use super::shape;
use super::tenants::Tenants;
use crate::check::StoreContents;
use crate::check::request_of;
use crate::check::users::Users;
use crate::knobs::Knobs;
use crate::restored;

pub(super) struct Log {
    pub keys: Keys,
    pub logins: Logins,
    /// The answers that no member has given yet, by the ids of their requests.
    pub answers: BTreeMap<u64, Expected>,
    /// By index, from `first` on.
    states: Vec<State>,
    first: u64,
    /// The index of the entry that stands for restored data, and the number of puts in these.
    restored: (u64, u64),
}

/// The state after an entry.
#[derive(Clone)]
pub(super) struct State {
    /// The id of the entry's request, or 0.
    pub id: u64,
    pub moment: Moment,
    pub users: Rc<Users>,
    pub tenants: Rc<Tenants>,
    /// The members whose `NOSPACE` alarm is raised. No run may raise another kind.
    pub alarms: BTreeSet<u64>,
}

pub(super) struct Expected {
    pub index: u64,
    pub user: String,
    pub result: Result<Response, EtcdError>,
    pub needs_space: bool,
    /// The revision of a physical compaction.
    pub purges: Option<i64>,
}

impl Log {
    pub(super) fn new(knobs: &Knobs) -> Log {
        let (users, tenants, alarms) = Default::default();
        Log {
            keys: Keys::default(),
            logins: Logins::default(),
            answers: BTreeMap::new(),
            states: vec![State { id: 0, moment: Moment::FIRST, users, tenants, alarms }],
            first: 0,
            restored: (boot::restored_at(knobs.members as usize).index, knobs.restored_puts),
        }
    }

    /// The history begins with these contents, after the entry `index`.
    pub(super) fn begin(&mut self, index: u64, contents: &StoreContents) {
        let moment = Moment { revision: contents.revision, compacted: contents.compacted };
        self.states = vec![State { moment, users: Rc::new(contents.users.clone()), ..self.states.swap_remove(0) }];
        (self.first, self.keys) = (index, Keys::of(contents));
    }

    /// `None` if that entry is not committed, or is older than the history.
    pub(super) fn at(&self, index: u64) -> Option<&State> {
        self.states.get(index.checked_sub(self.first)? as usize)
    }

    /// The states from this index on.
    pub(super) fn since(&self, index: u64) -> &[State] {
        &self.states[(index.saturating_sub(self.first) as usize).min(self.states.len() - 1)..]
    }

    pub(super) fn commit(&mut self, entry: &Entry) {
        let index = entry.index();
        if index != self.first + self.states.len() as u64 {
            return;
        }
        let mut state = State { id: 0, ..self.states[self.states.len() - 1].clone() };
        if index == self.restored.0 {
            restored::puts(self.restored.1).for_each(|put| _ = self.apply(index, &mut state, &put));
        }
        if let Some(request) = request_of(entry)
            && let Some(result) = self.apply(index, &mut state, &request).transpose()
        {
            state.id = request.header.as_ref().map_or(0, |header| header.id);
            let physical = request.compaction.filter(|compaction| compaction.physical && result.is_ok());
            let (needs_space, purges) = (shape::needs_space(&request), physical.map(|compaction| compaction.revision));
            self.answers.insert(
                state.id,
                Expected {
                    index,
                    user: request.header.map(|header| header.username).unwrap_or_default(),
                    result,
                    needs_space,
                    purges,
                },
            );
        }
        self.states.push(state);
    }

    /// The answer to a get or a read-only txn.
    pub(super) fn read(&mut self, request: &InternalRaftRequest, moment: Moment) -> Result<Response, EtcdError> {
        let mut writer = Writer { keys: &mut self.keys, before: moment, has_written: false };
        on_keys(&mut writer, request).map(|response| response.expect("a read concerns keys"))
    }

    /// Returns no response for the requests that other checkers judge: those on members, and of the v2 API.
    fn apply(
        &mut self,
        index: u64,
        state: &mut State,
        request: &InternalRaftRequest,
    ) -> Result<Option<Response>, EtcdError> {
        if !state.alarms.is_empty() && shape::needs_space(request) {
            return Err(EtcdError::NoSpace);
        }
        let by = request.header.clone().unwrap_or_default();
        state.users.permit(&by, request, &self.keys.leases)?;
        if Users::is_change(request) {
            if Rc::make_mut(&mut state.users).change(request)? {
                self.logins.changed(index, request);
            }
            return Ok(Some(Response::Empty));
        }
        if let Some(login) = &request.authenticate {
            let revision = state.users.log_in(&login.name)?;
            self.logins.add(index, revision, login);
            return Ok(Some(Response::LoggedIn { index: index - 1, revision }));
        }
        if let Some(change) = &request.tenant_change {
            let changed = Rc::make_mut(&mut state.tenants).change(index, change);
            return Ok(Some(Response::TenantChanged(changed.ok_or_else(String::new))));
        }
        if let Some(request) = &request.alarm {
            return Ok(Some(Response::Alarm(alarm(&mut state.alarms, request))));
        }
        let mut writer = Writer { keys: &mut self.keys, before: state.moment, has_written: false };
        request.revision_skip.iter().for_each(|skip| writer.skip(skip));
        let result = on_keys(&mut writer, request);
        state.moment = writer.now();
        result
    }
}

fn on_keys(writer: &mut Writer, request: &InternalRaftRequest) -> Result<Option<Response>, EtcdError> {
    use InternalRaftRequest as Request;
    Ok(Some(match request {
        Request { range: Some(range), .. } => Response::Range(writer.keys.range(range, writer.before)?),
        Request { put: Some(put), .. } => Response::Put(writer.put(put)?),
        Request { delete_range: Some(delete), .. } => Response::DeleteRange(writer.delete(delete)),
        Request { txn: Some(txn), .. } => Response::Txn(writer.txn(shape::unwrapped(txn))?),
        Request { compaction: Some(compaction), .. } => Response::Compaction(writer.compact(compaction.revision)?),
        Request { lease_grant: Some(grant), .. } => Response::LeaseGrant(writer.grant(grant)?),
        Request { lease_revoke: Some(revoke), .. } => Response::LeaseRevoke(writer.revoke(revoke.id)?),
        _ => return Ok(None),
    }))
}

fn alarm(raised: &mut BTreeSet<u64>, request: &pb::AlarmRequest) -> pb::AlarmResponse {
    let members = match request.action() {
        AlarmAction::Get => raised.iter().copied().collect(),
        AlarmAction::Activate => {
            raised.insert(request.member_id);
            vec![request.member_id]
        }
        AlarmAction::Deactivate => Vec::from_iter(raised.take(&request.member_id)),
    };
    let alarms =
        members.into_iter().map(|member_id| pb::AlarmMember { member_id, alarm: pb::AlarmType::Nospace as i32 });
    pb::AlarmResponse { header: None, alarms: alarms.collect() }
}
