//! The apply machine: applies committed entries to the replicated store, and answers the requests in the entries.
//!
//! Every member applies the same entries in the same order and must reach the same state, byte for byte. So the new
//! state may depend only on the entry and on the previous state: not on time, randomness, or configuration that may
//! differ between members. A request that cannot be carried out is refused: the client receives an error, and the
//! member continues. Any other error stops the member, for example an entry of an unknown kind, or a row that the
//! new state depends on but that cannot be read.
//!
//! Later entries see an applied change at once. Readers see the change once a view that contains it is published.
//! The change is durable in the store once the backend has committed the batch that contains it. If the member
//! crashes before that, the next boot gets the entry from its log or from the leader, and applies it again. The
//! machine returns [`Effect`]s in the order in which the caller must carry them out. For example, a view is published
//! first, and then the answers that depend on the view are sent.

pub mod alarm;
pub mod command;
mod compares;
mod deferred;
mod entry;
mod fence;
mod interface;
pub mod kv;
mod lease;
mod machine;
mod operations;
pub mod outline;
pub mod range;
mod rewrites;
mod sweeping;
pub mod touched;
pub mod txn;
pub mod v2;

pub use deferred::Deferred;
pub use entry::{Unsupported, check};
pub use interface::{Change, Effect, Input, Portions, Reply, Response, Timing};
pub use machine::Applier;
pub use operations::Operations;
