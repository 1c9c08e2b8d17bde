//! Collects items for a task that takes all of them at once. Only the first item of a batch wakes the task.

use parking_lot::Mutex;
use tokio::sync::Notify;

pub(super) struct Batch<T> {
    items: Mutex<Vec<T>>,
    begun: Notify,
}

impl<T> Batch<T> {
    pub(super) fn new() -> Batch<T> {
        Batch { items: Mutex::new(Vec::new()), begun: Notify::new() }
    }

    pub(super) fn push(&self, item: T) {
        let mut items = self.items.lock();
        items.push(item);
        if items.len() == 1 {
            self.begun.notify_one();
        }
    }

    /// Waits for a batch. Dropping the future loses neither items nor their wake-up.
    pub(super) async fn take(&self) -> Vec<T> {
        self.begun.notified().await;
        std::mem::take(&mut *self.items.lock())
    }
}
