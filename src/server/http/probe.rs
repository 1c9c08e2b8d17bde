//! What the health and version endpoints read from the member.

use std::future::Future;
use std::pin::Pin;
use std::time::Instant;

use lockstep_core::member::raft::Lag;
use lockstep_core::mvcc::read::{RangeOptions, Read};

use super::{AlarmType, Answer, Health};
use crate::node::{Clearance, Consistency, Node};
use crate::telemetry::metrics::requests::Op;

impl Health for Node {
    fn has_leader(&self) -> bool {
        self.shown_status().leader != 0
    }

    fn alarms(&self) -> Vec<(u64, AlarmType)> {
        self.raised_alarms().iter().map(|a| (a.member_id, a.alarm())).collect()
    }

    fn full_disk(&self) -> Option<String> {
        self.space.disk().lacking().map(|(_, place)| place)
    }

    fn lag(&self) -> Option<Lag> {
        Node::lag(self)
    }

    fn is_damaged(&self) -> bool {
        self.newest(Clearance::MEMBER).known_damage() > 0
    }

    fn has_lost_files(&self) -> bool {
        self.upkeep.has_lost_files()
    }

    fn has_strangers(&self) -> bool {
        self.upkeep.seen().strangers > 0
    }

    /// A member that joins does not count for the quorum before it has applied its own addition.
    fn is_learner(&self) -> bool {
        self.membership().member(self.member_id).is_none_or(|own| own.is_learner) && !self.is_replica()
    }

    fn cluster_version(&self) -> Option<String> {
        self.membership().version().map(str::to_owned)
    }

    fn storage_version(&self) -> Option<String> {
        Some(self.membership().storage_version().to_string())
    }

    fn serializable_read(&self) -> Answer<'_> {
        probe(self, Consistency::Serializable)
    }

    fn linearizable_read(&self) -> Answer<'_> {
        probe(self, Consistency::Linearizable)
    }
}

fn probe(node: &Node, consistency: Consistency) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
    Box::pin(async move {
        let began = Instant::now();
        let read = read_health_key(node, consistency).await;
        node.telemetry.metrics.requests.served(Op::Range, read.is_ok(), began);
        read
    })
}

/// Reads the key `health`, as etcd's health check does. The key need not exist, because any result shows that the
/// store answers. Its value is not read: a damaged one must not fail a liveness probe.
async fn read_health_key(node: &Node, consistency: Consistency) -> Result<(), String> {
    let view = node.sealed_view(consistency).await.map_err(|e| e.to_string())?.open(Clearance::MEMBER);
    node.telemetry.metrics.ranged();
    let began = Instant::now();
    let read = view.range(b"health", b"", RangeOptions { count_only: true, ..Default::default() });
    node.telemetry.metrics.requests.ranged(read.is_ok(), began);
    read.map(drop).map_err(|e| e.to_string())
}
