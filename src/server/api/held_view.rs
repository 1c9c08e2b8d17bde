//! The view of the store that a chunked answer is read from.
//!
//! A view pins pages: while it is held, the store's file cannot reuse the space of overwritten or compacted rows.
//! So a view is released if its client takes nothing for a while, and in any case after ten minutes. The next chunk is
//! then read from a new view. The answer stays the same, because its rows are addressed by their revisions. If a
//! compaction has removed one of these rows from the new view, the answer ends with an error.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::mvcc::View;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::environment::Task;
use crate::node::{Clearance, Node};

/// How long a view is held for a client that takes nothing.
pub(super) const FOR_READS: Duration = Duration::from_secs(30);
/// A client cannot ask again for the answer to a write.
pub(super) const FOR_WRITES: Duration = MAX_HOLD;
const MAX_HOLD: Duration = Duration::from_secs(600);

/// A view, unless it is released, and when it was last used.
type SharedView = Arc<Mutex<Option<(Arc<View>, Instant)>>>;

pub(super) struct HeldView {
    node: Arc<Node>,
    clearance: Clearance,
    held: SharedView,
    /// Releases the view.
    _timer: Task<()>,
}

impl HeldView {
    /// This function and [`HeldView::get`] must be called within the server's tokio runtime, because both start a
    /// timer.
    pub(super) fn new(node: Arc<Node>, clearance: Clearance, view: Arc<View>, idle_limit: Duration) -> HeldView {
        let held = Arc::new(Mutex::new(Some((view, Instant::now()))));
        let _timer = Task::spawn(release_later(held.clone(), idle_limit));
        HeldView { node, clearance, held, _timer }
    }

    /// Returns the view from which the next chunk is to be read.
    pub(super) fn get(&mut self) -> Arc<View> {
        if let Some((view, used)) = &mut *self.held.lock() {
            *used = Instant::now();
            return view.clone();
        }
        let view = self.node.newest(self.clearance);
        *self = HeldView::new(self.node.clone(), self.clearance, view.clone(), FOR_READS);
        view
    }
}

async fn release_later(held: SharedView, idle_limit: Duration) {
    let latest = Instant::now() + MAX_HOLD;
    let due = || held.lock().as_ref().map(|(_, used)| latest.min(*used + idle_limit));
    while let Some(due) = due().filter(|due| *due > Instant::now()) {
        tokio::time::sleep_until(due).await;
    }
    let view = held.lock().take();
    drop(view);
}
