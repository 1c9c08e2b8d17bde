//! Collects items for a task that takes all of them at once. A batch wakes the task only once.

use parking_lot::Mutex;
use tokio::sync::Notify;

pub(super) struct Batch<T> {
    /// The items, and whether the task has been woken for them.
    items: Mutex<(Vec<T>, bool)>,
    begun: Notify,
}

impl<T> Batch<T> {
    pub(super) fn new() -> Batch<T> {
        Batch { items: Mutex::default(), begun: Notify::new() }
    }

    pub(super) fn push(&self, item: T) {
        self.wake_with(Some(item));
    }

    /// Adds an item that waits for the next call of [`Batch::push`] or [`Batch::wake`].
    pub(super) fn push_later(&self, item: T) {
        self.items.lock().0.push(item);
    }

    pub(super) fn wake(&self) {
        self.wake_with(None);
    }

    /// Waits for a batch. Dropping the future loses neither items nor their wake-up.
    pub(super) async fn take(&self) -> Vec<T> {
        self.begun.notified().await;
        std::mem::take(&mut *self.items.lock()).0
    }

    fn wake_with(&self, item: Option<T>) {
        let wakes = {
            let (items, is_woken) = &mut *self.items.lock();
            items.extend(item);
            !items.is_empty() && !std::mem::replace(is_woken, true)
        };
        if wakes {
            self.begun.notify_one();
        }
    }
}
