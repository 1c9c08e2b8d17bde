//! The memory of responses that wait for their clients, beyond a single stream.

use std::fmt::Debug;

/// The limit that a stream shares with the others of its connection, and with those of the whole member.
pub trait Account: Debug + Send + Sync {
    /// The same for all streams of a connection.
    fn number(&self) -> u64;
    /// Whether less waits than so many times the limit.
    fn has_room(&self, times: usize) -> bool;
    fn add(&self, bytes: usize);
    fn release(&self, bytes: usize);
}
