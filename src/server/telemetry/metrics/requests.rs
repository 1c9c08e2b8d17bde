//! Latency histograms of requests. Each type of request has two: one for the time until a request is answered, and
//! one for the time that it takes to apply a request. Another histogram, which is not divided by type, has the time
//! that it takes to read a range of keys from the store.
//!
//! As in etcd, a series is exported only after the first request of its type.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use lockstep_core::member::apply::{Reply, Response};
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, HistogramVec};

use super::maker::Maker;

/// The type of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Range,
    ReadonlyTxn,
    Put,
    DeleteRange,
    Txn,
    Compaction,
    LeaseGrant,
    LeaseRevoke,
    LeaseCheckpoint,
    Alarm,
    ClusterMemberAttrSet,
    ClusterVersionSet,
    /// Any other type. Also used when only the result of a request is known, and the result does not show the type.
    Unknown,
}

/// The number of values of [`Op`].
const OPS: usize = Op::Unknown as usize + 1;

/// The histograms of one type of request: the first one for failed requests, the second one for successful ones.
type Series = [OnceLock<Histogram>; 2];

#[derive(Clone)]
pub struct Requests {
    whole: HistogramVec,
    whole_by_op: [Series; OPS],
    applied: HistogramVec,
    applied_by_op: [Series; OPS],
    ranges: HistogramVec,
    ranges_by_success: Series,
}

impl Requests {
    pub(super) fn new(make: &mut Maker) -> Requests {
        let shortest = 0.0001;
        Requests {
            whole: make.histograms(
                "etcd_server_request_duration_seconds",
                "Response latency distribution in seconds for each type.",
                &["type", "success"],
                (0.001, 14),
            ),
            whole_by_op: Default::default(),
            applied: make.histograms(
                "etcd_server_apply_duration_seconds",
                "The latency distributions of v2 apply called by backend.",
                &["version", "op", "success"],
                (shortest, 20),
            ),
            applied_by_op: Default::default(),
            ranges: make.histograms(
                "etcd_server_range_duration_seconds",
                "The latency distributions of txn.Range",
                &["success"],
                (shortest, 20),
            ),
            ranges_by_success: Default::default(),
        }
    }

    /// Records how long it took to answer a request, with a result or an error.
    pub(crate) fn served(&self, op: Op, success: bool, began: Instant) {
        let series = self.whole_by_op[op as usize][usize::from(success)]
            .get_or_init(|| self.whole.with_label_values(&[op.name(), label(success)]));
        series.observe(began.elapsed().as_secs_f64());
    }

    /// Records how long it took to read a range of keys from a view.
    pub(crate) fn ranged(&self, success: bool, began: Instant) {
        let series = self.ranges_by_success[usize::from(success)]
            .get_or_init(|| self.ranges.with_label_values(&[label(success)]));
        series.observe(began.elapsed().as_secs_f64());
    }

    /// The histograms of the time that it takes to apply a request, one for each type.
    pub(crate) fn apply_histograms(&self) -> Vec<MetricFamily> {
        self.applied.collect()
    }

    /// Records requests that were applied as one batch in the time `took`. Each request is recorded with an equal
    /// part of that time.
    pub fn applied(&self, took: Duration, replies: &[Reply]) {
        let counted = || replies.iter().filter_map(|reply| Some((op_of(reply.result.as_ref())?, reply.result.is_ok())));
        let part = took.as_secs_f64() / counted().count().max(1) as f64;
        for (op, success) in counted() {
            let series = self.applied_by_op[op as usize][usize::from(success)]
                .get_or_init(|| self.applied.with_label_values(&["v3", op.name(), label(success)]));
            series.observe(part);
        }
    }
}

fn label(success: bool) -> &'static str {
    if success { "true" } else { "false" }
}

/// The type of the request that a result belongs to; `None` for requests that etcd's histogram does not cover.
fn op_of<E>(result: Result<&Response, E>) -> Option<Op> {
    Some(match result {
        Ok(Response::Range(_)) => Op::Range,
        Ok(Response::Put(_)) => Op::Put,
        Ok(Response::DeleteRange(_)) => Op::DeleteRange,
        Ok(Response::Txn(_)) => Op::Txn,
        Ok(Response::Compaction(_)) => Op::Compaction,
        Ok(Response::LeaseGrant(_)) => Op::LeaseGrant,
        Ok(Response::LeaseRevoke(_)) => Op::LeaseRevoke,
        Ok(Response::Alarm(_)) => Op::Alarm,
        Ok(Response::Members(_) | Response::LeaseKeys(_) | Response::Defragmented(_) | Response::V2(_)) => {
            return None;
        }
        Ok(Response::Deferred(later)) => return op_of::<E>(Ok(later.without_rows())),
        Ok(Response::LoggedIn { .. } | Response::TenantChanged(_)) => Op::Unknown,
        Ok(Response::Empty) | Err(_) => Op::Unknown,
    })
}

impl Op {
    pub(crate) fn of(request: &InternalRaftRequest) -> Op {
        match request {
            InternalRaftRequest { put: Some(_), .. } => Op::Put,
            InternalRaftRequest { txn: Some(_), .. } => Op::Txn,
            InternalRaftRequest { delete_range: Some(_), .. } => Op::DeleteRange,
            InternalRaftRequest { range: Some(_), .. } => Op::Range,
            InternalRaftRequest { compaction: Some(_), .. } => Op::Compaction,
            InternalRaftRequest { lease_grant: Some(_), .. } => Op::LeaseGrant,
            InternalRaftRequest { lease_revoke: Some(_), .. } => Op::LeaseRevoke,
            InternalRaftRequest { lease_checkpoint: Some(_), .. } => Op::LeaseCheckpoint,
            InternalRaftRequest { alarm: Some(_), .. } => Op::Alarm,
            InternalRaftRequest { cluster_member_attr_set: Some(_), .. } => Op::ClusterMemberAttrSet,
            InternalRaftRequest { cluster_version_set: Some(_), .. } => Op::ClusterVersionSet,
            _ => Op::Unknown,
        }
    }

    /// The name of this type in the labels of etcd's metrics.
    fn name(self) -> &'static str {
        match self {
            Op::Range => "Range",
            Op::ReadonlyTxn => "ReadonlyTxn",
            Op::Put => "Put",
            Op::DeleteRange => "DeleteRange",
            Op::Txn => "Txn",
            Op::Compaction => "Compaction",
            Op::LeaseGrant => "LeaseGrant",
            Op::LeaseRevoke => "LeaseRevoke",
            Op::LeaseCheckpoint => "LeaseCheckpoint",
            Op::Alarm => "Alarm",
            Op::ClusterMemberAttrSet => "ClusterMemberAttrSet",
            Op::ClusterVersionSet => "ClusterVersionSet",
            Op::Unknown => "unknown",
        }
    }
}
