//! Messages between members.
//!
//! The contract promises no more than rafthttp over TCP. A message may be lost or delayed. A later message may
//! overtake an earlier one, because rafthttp uses different connections for its streams and its pipeline. A
//! connection ends when one of its two processes ends: **a message sent to a process that has since crashed is
//! never delivered to the process that replaces it.** TCP does not duplicate messages, but a member must tolerate
//! duplicates: the simulator delivers some messages twice to a receiver that has not restarted in between.

use std::collections::BTreeMap;

use lockstep_proto::raftpb;

/// What a member knows about its links. It is empty in a healthy cluster.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Links {
    /// The peers whose messages pass through a third member, each with its last round trip in milliseconds.
    pub relayed: BTreeMap<u64, u64>,
    /// The shortest round trip on each direct link that is known to work.
    pub round_trips_ms: BTreeMap<u64, u64>,
}

/// Sends raft messages to other members. Never blocks: a message that cannot be sent now is dropped, and raft sends
/// it again.
pub trait Network: Send + Sync {
    fn send(&self, messages: Vec<raftpb::Message>);

    /// Consensus has handled a tick, and knows this leader; 0 if it knows none.
    fn tick(&self, _leader: u64) {}

    /// Consensus asks at each tick, and when a peer is reported unreachable.
    fn links(&self) -> Links {
        Links::default()
    }
}
