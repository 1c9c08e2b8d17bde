//! The view of the store that a chunked answer is read from.
//!
//! A view pins pages: while it is held, the store's file cannot reuse the space of overwritten or compacted rows.
//! So each view is released after a while, even if the client is still reading, and the next chunk is read from a
//! new view. The answer stays the same, because its rows are addressed by their revisions. If a compaction has
//! removed one of these rows from the new view, the answer ends with an error.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::mvcc::View;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::node::{Clearance, Node};

/// How long a view is held before it is released.
pub(super) const FOR_READS: Duration = Duration::from_secs(30);
/// A client cannot ask again for the answer to a write.
pub(super) const FOR_WRITES: Duration = Duration::from_secs(600);

pub(super) struct HeldView {
    node: Arc<Node>,
    clearance: Clearance,
    held: Arc<Mutex<Option<Arc<View>>>>,
    /// Releases the view.
    timer: JoinHandle<()>,
}

impl HeldView {
    /// This function and [`HeldView::get`] must be called within the server's tokio runtime, because both start a
    /// timer.
    pub(super) fn new(node: Arc<Node>, clearance: Clearance, view: Arc<View>, limit: Duration) -> HeldView {
        let held = Arc::new(Mutex::new(Some(view)));
        let timer = release_later(held.clone(), limit);
        HeldView { node, clearance, held, timer }
    }

    /// Returns the view from which the next chunk is to be read.
    pub(super) fn get(&mut self) -> Arc<View> {
        let mut held = self.held.lock();
        if let Some(view) = &*held {
            return view.clone();
        }
        let view = self.node.newest(self.clearance);
        *held = Some(view.clone());
        self.timer = release_later(self.held.clone(), FOR_READS);
        view
    }
}

impl Drop for HeldView {
    fn drop(&mut self) {
        self.timer.abort();
    }
}

fn release_later(held: Arc<Mutex<Option<Arc<View>>>>, limit: Duration) -> JoinHandle<()> {
    tokio::spawn(async move {
        tokio::time::sleep(limit).await;
        let view = held.lock().take();
        drop(view);
    })
}
