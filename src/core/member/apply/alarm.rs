//! Checks requests against the raised alarms and the quota, like etcd's quota applier, capped applier and corrupt
//! applier.
//!
//! Alarms are replicated, so every member refuses the same requests. The quota is a flag, which may differ between
//! members. So the quota never decides what an entry does. It only decides how this member answers the request, and
//! whether this member proposes to raise its `NOSPACE` alarm.
//!
//! Releases disagree about nested puts, and about alarms of unknown kinds. This one proposes no entry for which that
//! matters, see [`portable`]. The entries of others are applied by their [`Rules`].

use std::collections::BTreeSet;

use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, PutRequest, RequestOp, TxnRequest, V2Request, request_op,
};
use prost::Message;

use super::command::Command;
use crate::member::error::EtcdError;
use crate::member::membership::generation::Rules;
use crate::member::portable;
use crate::mvcc::read::Error as StoreError;
use crate::mvcc::{Bucket, Store};

/// etcd's estimates of disk space: what a put takes in addition to its key and value, and what a lease takes.
const KEY_OVERHEAD_BYTES: u64 = 256;
const LEASE_OVERHEAD_BYTES: u64 = 64;

/// The raised alarms. Each has a kind and the id of a member.
#[derive(Debug, Default)]
pub(super) struct Alarms {
    raised: BTreeSet<(i32, u64)>,
}

impl Alarms {
    pub(super) fn load(store: &Store) -> Result<Alarms, StoreError> {
        let mut raised = BTreeSet::new();
        if mutation!(AlarmForgotten) {
            return Ok(Alarms { raised });
        }
        for (key, _) in store.bucket_scan(Bucket::Alarm)? {
            let alarm = AlarmMember::decode(&*key)
                .map_err(|e| StoreError::Storage(format!("an alarm cannot be decoded: {e}")))?;
            raised.insert((alarm.alarm, alarm.member_id));
        }
        Ok(Alarms { raised })
    }

    pub(super) fn is_raised(&self, kind: AlarmType) -> bool {
        self.raised.iter().any(|&(raised, _)| raised == kind as i32)
    }

    /// Returns the raised alarms of a kind, or all raised alarms if `kind` is `AlarmType::None`.
    pub(super) fn list(&self, kind: i32) -> Vec<AlarmMember> {
        let wanted = |&&(raised, _): &&(i32, u64)| kind == AlarmType::None as i32 || raised == kind;
        self.raised.iter().filter(wanted).map(|&(alarm, member_id)| AlarmMember { member_id, alarm }).collect()
    }

    pub(super) fn apply(&mut self, store: &mut Store, request: &AlarmRequest, rules: Rules) -> AlarmResponse {
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let can_be_raised = match AlarmType::try_from(request.alarm) {
            Ok(kind) => kind != AlarmType::None,
            Err(_) => rules == Rules::Etcd,
        };
        let place = (alarm.alarm, alarm.member_id);
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self.list(request.alarm),
            Ok(AlarmAction::Activate) if can_be_raised => {
                if self.raised.insert(place) {
                    store.bucket_put(Bucket::Alarm, &alarm.encode_to_vec(), b"");
                }
                vec![alarm]
            }
            Ok(AlarmAction::Deactivate) if self.raised.remove(&place) => {
                sometimes!("alarm disarmed");
                store.bucket_delete(Bucket::Alarm, &alarm.encode_to_vec());
                vec![alarm]
            }
            _ => Vec::new(),
        };
        AlarmResponse { header: None, alarms }
    }

    /// Returns the error if a raised alarm refuses the request of an entry.
    pub(super) fn refusal(&self, command: Command<'_>, rules: impl FnOnce() -> Rules) -> Option<EtcdError> {
        if self.raised.is_empty() {
            return None;
        }
        let error = refusal_by(|kind| self.is_raised(kind), command)?;
        if error != EtcdError::NoSpace {
            return Some(error);
        }
        if matches!(command, Command::Txn(txn) if portable::hides_puts(txn)) && rules() == Rules::Former {
            return None;
        }
        sometimes!("request refused for want of space");
        (!mutation!(AlarmIgnored)).then_some(error)
    }
}

/// The error that these alarms give for a new request. It takes precedence over a lack of permissions.
pub fn refusal(raised: &[AlarmMember], command: Command<'_>) -> Option<EtcdError> {
    refusal_by(|kind| raised.iter().any(|alarm| alarm.alarm == kind as i32), command)
}

fn refusal_by(is_raised: impl Fn(AlarmType) -> bool, command: Command<'_>) -> Option<EtcdError> {
    // In etcd, alarms concern neither users nor the v2 API. Without a login, nobody could disarm an alarm.
    let is_exempt = matches!(
        command,
        Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::SetAttributes(..)
            | Command::SetVersion(_)
            | Command::SetDowngrade(_)
            | Command::ChangeAuth(_)
            | Command::LogIn(_)
            | Command::V2(_)
            | Command::ChangeTenant(_)
            | Command::Skip(_)
    );
    if is_exempt {
        return None;
    }
    if is_raised(AlarmType::Corrupt) {
        return Some(EtcdError::Corrupt);
    }
    (is_raised(AlarmType::Nospace) && cost_bytes(command) > 0).then_some(EtcdError::NoSpace)
}

/// Whether a store of `size_bytes` stays below the quota after the request. Always true if the request cannot grow
/// the store, or if there is no quota.
pub fn fits_quota(quota_bytes: Option<u64>, size_bytes: u64, command: Command<'_>) -> bool {
    let Some(quota_bytes) = quota_bytes else { return true };
    let cost = cost_bytes(command);
    let quota_bytes = if mutation!(AlarmBelowQuota) { quota_bytes / 2 } else { quota_bytes };
    cost == 0 || size_bytes + cost < quota_bytes
}

/// The number of bytes by which a request is estimated to grow the store; 0 if the request cannot grow the store.
fn cost_bytes(command: Command<'_>) -> u64 {
    match command {
        Command::Put(put) => put_bytes(put),
        Command::Txn(txn) => txn_bytes(txn),
        Command::LeaseGrant(_) => LEASE_OVERHEAD_BYTES,
        Command::V2(request) if ["PUT", "POST"].contains(&&*request.method) => v2_bytes(request),
        _ => 0,
    }
}

/// The store has a key of the v2 API twice: in the tree, and in the last events.
fn v2_bytes(request: &V2Request) -> u64 {
    2 * (KEY_OVERHEAD_BYTES + (request.path.len() + request.val.len()) as u64)
}

fn put_bytes(put: &PutRequest) -> u64 {
    KEY_OVERHEAD_BYTES + (put.key.len() + put.value.len()) as u64
}

/// The cost of the more expensive branch, with its nested txns.
fn txn_bytes(txn: &TxnRequest) -> u64 {
    let bytes = |ops: &[RequestOp]| -> u64 {
        let puts = ops.iter().filter_map(|op| match &op.request {
            Some(request_op::Request::RequestPut(put)) => Some(put_bytes(put)),
            Some(request_op::Request::RequestTxn(inner)) => Some(txn_bytes(inner)),
            _ => None,
        });
        puts.sum()
    };
    bytes(&txn.success).max(bytes(&txn.failure))
}
