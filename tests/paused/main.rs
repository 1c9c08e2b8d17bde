//! Limits, deadlines and retries, on a paused clock. Servers and clients run on the test's thread, so each test asserts
//! exact times, in milliseconds since its start, and waits for none of them. `tests/it` checks the same features with
//! processes, and compares them with etcd.
//!
//! The real client port and the real client run on the test's thread, connected by Unix sockets. Wrap a test in
//! `paused(..)`: with tokio's `start_paused` alone, the clock jumps while bytes are still in a socket. A whole member
//! cannot run there, because its threads follow the real clock.

mod beats;
mod bodies;
mod budgets;
mod client;
mod connections;
mod deadlines;
mod hashes;
mod health;
mod logins;
mod pings;
mod shutdown;
mod stalled_readers;
mod util;

/// What the file that `beats` includes needs of the server.
mod environment {
    pub(crate) fn is_simulated() -> bool {
        false
    }
}
