//! The memory of watchers, and of responses that wait for their clients, beyond a single stream.

use std::fmt::Debug;

use super::groups::Keys;

/// The memory of a watcher without its keys. A compacted one keeps that until its client cancels it.
pub(super) const WATCHER_BYTES: usize = 160;
/// The memory of a key or a range in the indexes of the thread and of the feed, without its bytes.
const ONE_KEY_BYTES: usize = 490;
const RANGE_BYTES: usize = 900;
/// The memory of an item of [`WatchedKeys`](crate::member::auth::WatchedKeys), without its bytes.
const RIGHTS_BYTES: usize = 128;

/// The limits that a stream shares with the others of its connection, and with those of the whole member.
pub trait Account: Debug + Send + Sync {
    /// The same for all streams of a connection.
    fn number(&self) -> u64;
    /// Whether less waits than so many times the limit.
    fn has_room(&self, times: usize) -> bool;
    fn add(&self, bytes: usize);
    fn release(&self, bytes: usize);
    /// Charges the memory of a watcher, which has a limit of its own. Returns `false` if it does not fit.
    fn watch(&self, bytes: usize) -> bool;
    fn unwatch(&self, bytes: usize);
}

/// The memory of a watcher's keys, if no other watcher shares them. A user's keys are copied for the check of rights.
pub(super) fn bytes_of(keys: &Keys, has_user: bool) -> usize {
    let (key, range_end) = keys.bounds();
    // The allocator rounds sizes up.
    let bytes = (key.len() + range_end.len()) * 9 / 8;
    let indexed = if range_end.is_empty() { ONE_KEY_BYTES } else { RANGE_BYTES };
    indexed + bytes + if has_user { RIGHTS_BYTES + bytes } else { 0 }
}
