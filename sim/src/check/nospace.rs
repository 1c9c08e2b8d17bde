//! While a `NOSPACE` alarm is active, requests that need space are refused, and requests that free space are
//! applied. etcd's capped applier does the same. The runbook for a full store relies on this rule: first compact,
//! then disarm the alarm.
//!
//! The alarm requests in the log determine which entries are committed while an alarm is active. If such an entry
//! is a put, a txn with puts or a lease grant, it must be refused. Conversely, if a request was refused for lack of
//! space, an alarm must have been active when the request was committed. The checker finds out by the written value
//! which log entry belongs to a client's write: clients write each value only once, except for retries.
//!
//! The alarm is raised after a request has exceeded the quota. So this request comes before the alarm in the log,
//! and is applied. Its client receives an error that leaves open whether the request was applied; this checker
//! ignores such answers. `member::turns` and `model` judge the refusals that come before a proposal.

use std::collections::BTreeSet;

use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb::{RequestOp, TxnRequest, request_op};
use lockstep_proto::raftpb::Entry;

use super::alarms::Alarms;
use super::{Checker, Objection, Seen, object_naming, request_of, unseen};
use crate::history::{Operation, Outcome};
use crate::ops::LeaseOp;

#[derive(Debug, Default)]
pub(crate) struct Space {
    /// The index of the last committed entry that this checker has processed.
    looked: u64,
    alarms: Alarms,
    /// Values whose write was committed while no alarm was active.
    written: BTreeSet<Vec<u8>>,
    /// Values whose write was committed while an alarm was active.
    refused: BTreeSet<Vec<u8>>,
    /// Leases whose grant was committed while no alarm was active.
    granted: BTreeSet<i64>,
    /// Leases whose grant was committed while an alarm was active.
    not_granted: BTreeSet<i64>,
}

impl Space {
    pub(crate) fn new() -> Space {
        Space::default()
    }

    fn committed(&mut self, entry: &Entry) {
        let Some(request) = request_of(entry) else { return };
        if let Some(alarm) = &request.alarm {
            self.alarms.committed(alarm);
        }
        let kept = if self.alarms.has_space() { &mut self.written } else { &mut self.refused };
        if let Some(put) = request.put {
            kept.insert(put.value.to_vec());
        }
        if let Some(txn) = request.txn {
            kept.extend(values(&txn));
        }
        if let Some(grant) = request.lease_grant {
            let leases = if self.alarms.has_space() { &mut self.granted } else { &mut self.not_granted };
            leases.insert(grant.id);
        }
    }

    fn answered(&self, number: u64, operation: &Operation, outcome: &Outcome) -> Result<(), Objection> {
        let mut values: Vec<&[u8]> =
            operation.writes().iter().filter_map(|(_, value)| value.map(str::as_bytes)).collect();
        let mut granted = None;
        match operation {
            Operation::Lease(LeaseOp::Grant { lease, .. }) => granted = Some(lease),
            Operation::Lease(LeaseOp::Attach { value, .. }) => values.push(value.as_bytes()),
            _ => {}
        }
        match outcome {
            Outcome::Done { .. } | Outcome::Answer { .. } => {
                let is_refused = |value: &&[u8]| self.refused.contains(*value) && !self.written.contains(*value);
                let is_not_granted = |lease: &i64| self.not_granted.contains(lease) && !self.granted.contains(lease);
                if !values.iter().any(is_refused) && !granted.is_some_and(is_not_granted) {
                    return Ok(());
                }
                object_naming(
                    "done without space",
                    format!("operation {number} ({operation}) succeeded while a NOSPACE alarm was raised"),
                    &[number],
                )
            }
            Outcome::Refused { error } if error == EtcdError::NoSpace.message() => {
                let is_rightly = values.iter().any(|it| self.refused.contains(*it) || !self.written.contains(*it));
                if is_rightly || operation.is_session() {
                    return Ok(());
                }
                object_naming(
                    "refused in spite of space",
                    format!("operation {number} ({operation}) is refused for lack of space, but no alarm was raised"),
                    &[number],
                )
            }
            _ => Ok(()),
        }
    }
}

impl Checker for Space {
    fn name(&self) -> &'static str {
        "space"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Committed { entries, .. } => {
                unseen(&mut self.looked, entries).iter().for_each(|entry| self.committed(entry))
            }
            Seen::Answered { number, operation, outcome, .. } => return self.answered(*number, operation, outcome),
            _ => {}
        }
        Ok(())
    }
}

fn values(txn: &TxnRequest) -> impl Iterator<Item = Vec<u8>> {
    let value = |op: &RequestOp| match &op.request {
        Some(request_op::Request::RequestPut(put)) => Some(put.value.to_vec()),
        _ => None,
    };
    txn.success.iter().chain(&txn.failure).filter_map(value)
}
