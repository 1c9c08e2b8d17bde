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
//!
//! # Long work
//!
//! The apply thread must follow the order of the log, so two kinds of long work are kept off it:
//!
//! * **Reading the rows of a response**, such as a txn's ranges and previous values. Apply only takes a *bookmark*,
//!   which is a view in the middle of a revision. The member at which the client waits reads the rows from the
//!   bookmark; other members read nothing. Compactions wait for bookmarks.
//! * **Deleting 4,096 keys or more.** Apply only records which keys are deleted, and readers respect that record. A
//!   sweep writes the tombstones in steps between later entries. The store commits only after the sweep has finished,
//!   so a crash never leaves half a deletion. Watchers read the deletion's events from the history. Compactions wait
//!   for these watchers for at most 60 s, or 5 s if their clients read nothing.
//!
//! The remaining work grows with the sum of operations and keys, not with their product. All compares with the same
//! target share one pass over the keys. A deletion skips the keys that its txn has already deleted. The permission
//! check for a lease examines one key for each permitted range. Apply pauses while 128 MiB of values that
//! `ignore_value` has rewritten are waiting for a commit.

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
mod rows;
mod sweeping;
pub mod touched;
pub mod txn;
pub mod v2;

pub use deferred::Deferred;
pub use entry::{Unsupported, check};
pub use interface::{Change, Effect, Input, Portions, Reply, Response, Timing};
pub use machine::Applier;
pub use operations::Operations;
