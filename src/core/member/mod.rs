//! One member of the cluster, written as synchronous state machines: `step(now, inputs) -> effects`.
//!
//! A member consists of two state machines with a queue between them, because applying entries must never delay
//! ticks and heartbeats. The first is [`raft`] (consensus): it takes messages, proposals, ticks and reports of
//! completed disk writes, and emits committed entries in order. The second is [`apply`] (the replicated store): it
//! applies these entries, and reports conf changes and the applied index back to consensus. Next to them, [`watch`]
//! receives the changes that `apply` publishes, and sends them to watchers. The stages of [`driver`] connect the
//! state machines with each other and with the disk. In production, each stage has a thread; in the simulator, a single
//! event loop runs them.
//!
//! The code in this folder must not spawn a thread, read a clock, open a socket, or use randomness that is not
//! seeded. It uses files only through the trait [`Disk`](crate::ports::disk::Disk). The state machines must not
//! block.

pub mod apply;
pub mod archive;
pub mod auth;
pub mod boot;
pub mod bump;
pub mod check;
pub mod doubts;
pub mod driver;
pub mod error;
pub mod fair;
mod intervals;
pub mod jobs;
pub mod leaderless;
pub mod lease;
pub mod life_cycle;
pub mod membership;
pub mod moments;
pub mod nonce;
pub mod ops;
pub mod portable;
pub mod queue;
pub mod raft;
pub mod ready;
pub mod relay;
pub mod remains;
pub mod repair;
pub mod replay;
pub mod salvage;
pub mod skip;
pub mod snapshot;
pub mod summary;
pub mod tenants;
pub mod v2;
pub mod watch;
