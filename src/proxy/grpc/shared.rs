//! Tasks that several clients share.

use std::collections::HashMap;
use std::hash::Hash;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, WeakUnboundedSender};

use super::caller::Caller;
use super::service::MEMBER_LIST;
use super::upstream::{Repeat, Upstream};

/// Running tasks, by what their clients have in common. A task receives commands from its clients, and ends when the
/// last of them has dropped its sender.
pub(super) struct SharedTasks<K, C>(Mutex<Running<K, C>>);

struct Running<K, C> {
    tasks: HashMap<K, WeakUnboundedSender<C>>,
    /// Tasks that have ended are forgotten when there are so many.
    clean_at: usize,
}

impl<K, C> Default for SharedTasks<K, C> {
    fn default() -> SharedTasks<K, C> {
        SharedTasks(Mutex::new(Running { tasks: HashMap::new(), clean_at: 0 }))
    }
}

impl<K: Eq + Hash, C> SharedTasks<K, C> {
    /// Returns the task for `key`. If there is none, `start` starts it.
    pub(super) fn get(&self, key: K, start: impl FnOnce(&K) -> UnboundedSender<C>) -> UnboundedSender<C> {
        let mut running = self.0.lock();
        if let Some(task) = running.tasks.get(&key).and_then(WeakUnboundedSender::upgrade) {
            return task;
        }
        if running.tasks.len() >= running.clean_at {
            running.tasks.retain(|_, task| task.strong_count() > 0);
            running.clean_at = 2 * running.tasks.len() + 16;
        }
        let task = start(&key);
        running.tasks.insert(key, task.downgrade());
        task
    }
}

/// Whether a new stream of this caller may use the streams that others have opened with the same token. A member serves
/// those after the token has expired, so it is asked whether the token is still valid. If not, the caller gets streams
/// of its own, which the member refuses in its own words.
pub(super) async fn may_share(upstream: &Upstream, caller: &Caller) -> bool {
    // Of the calls that every user may make, this one costs a member least.
    caller.rights().are_anonymous() || upstream.call(caller, MEMBER_LIST, Bytes::new(), Repeat::Yes).await.is_ok()
}
