//! Takes waiting work in turn, by caller and by cost.
//!
//! ```text
//! queue       who is next
//! gate        a queue before something of which there is only so much: threads, memory
//! proposals   the gates before consensus, whose size follows the latency of writes
//! cost        what a request costs, in bytes and rows
//! work        the rows that a request reads and writes, and the limits on them
//! ```
//!
//! # Where requests take turns
//!
//! The key index knows the length of each value, so the cost of a request is computed without reading a row, at the
//! revision that the request reads (`src/core/member/fair/work.rs`). A write keeps its turn and its share of the quotas
//! until it is applied, even if its client has disconnected (`src/server/node/under_way.rs`).
//!
//! * **Writes** can take turns only before the log, which has a single order. A member therefore keeps only as many
//!   writes in flight as it needs to keep disk and peers busy. Small and large writes have separate queues
//!   (`src/core/member/fair/proposals.rs`).
//! * **Large proposals** may fill only half of the leader's backlog (`src/core/member/raft/consensus/backlog.rs`).
//! * **Reads** wait for a thread and for memory. Long reads have their own threads (`src/server/pool/blocking.rs`,
//!   `src/server/api/budget.rs`).
//! * **Unsynced watchers** advance by one step for each caller in turn. Synced watchers share no queue
//!   (`src/core/member/watch/cursors.rs`).
//! * **Responses on one connection** alternate between long and short ones, and the kernel holds only 256 KiB of unsent
//!   data (`src/http2/sending.rs`).

pub mod cost;
mod gate;
mod proposals;
mod queue;
pub mod work;

pub use gate::Gate;
pub use proposals::{Passed, Proposals};
pub use queue::{Flow, Ticket};

/// A deletion of so many keys is left to a sweep. A smaller one holds up later entries for about 2 ms at most.
pub const SWEEP_KEYS: usize = 4_096;
/// A write above this size, or [cost](cost::of_write), is large. It waits apart from the others.
pub const SMALL_BYTES: u64 = 32 << 10;
