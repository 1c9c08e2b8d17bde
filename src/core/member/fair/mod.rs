//! Takes waiting work in turn, by caller and by cost.
//!
//! ```text
//! queue       who is next
//! gate        a queue before something of which there is only so much: threads, memory
//! proposals   the gates before consensus, whose size follows the latency of writes
//! cost        what a request costs, in bytes and rows
//! work        the rows that a request reads and writes, and the limits on them
//! ```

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
