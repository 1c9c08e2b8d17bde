//! Whether the member serves requests, and the events that end it.

use std::sync::atomic::{AtomicBool, Ordering};

use lockstep_core::member::error::EtcdError;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::connection::diversion::Reason;

pub(crate) struct Lifecycle {
    stopping: watch::Sender<bool>,
    /// Whether waiting calls of `Lock` and `Campaign` must leave their queues. Each call has a receiver.
    dismissal: watch::Sender<bool>,
    /// Whether a peer has reported that this member was removed from the cluster.
    removal_reported: watch::Sender<bool>,
    /// Whether a recovery has removed this member, so that its own log will never say so.
    is_left_out: AtomicBool,
    /// Whether the member has yet to obey `--root-password-file`.
    awaits_users: AtomicBool,
    /// Whether `cluster recover` has chosen this member.
    recovery: watch::Sender<bool>,
    /// Whether gRPC's health service reports that this member serves requests.
    is_serving: watch::Sender<bool>,
    /// `StopGRPCServiceOnDefrag`: whether it reports the contrary during a defragmentation.
    stops_on_defrag: bool,
    diverted: watch::Sender<Reason>,
}

/// While this value exists, the gRPC health service reports that the member does not serve. The client that has asked
/// for a defragmentation may go away before it ends.
pub(super) struct NotServing<'a>(&'a Lifecycle);

impl Lifecycle {
    pub(crate) fn new(stops_on_defrag: bool, diverted: watch::Sender<Reason>) -> Lifecycle {
        Lifecycle {
            stopping: watch::Sender::new(false),
            dismissal: watch::Sender::new(false),
            removal_reported: watch::Sender::new(false),
            is_left_out: AtomicBool::new(false),
            awaits_users: AtomicBool::new(false),
            recovery: watch::Sender::new(false),
            is_serving: watch::Sender::new(true),
            stops_on_defrag,
            diverted,
        }
    }

    pub(crate) fn is_serving(&self) -> bool {
        *self.is_serving.borrow()
    }

    pub(crate) fn watch_serving(&self) -> watch::Receiver<bool> {
        self.is_serving.subscribe()
    }

    pub(crate) fn diverted(&self) -> Reason {
        *self.diverted.borrow()
    }

    pub(super) fn divert(&self, reason: Reason) {
        if self.diverted.send_if_modified(|former| std::mem::replace(former, reason) != reason) {
            match reason {
                Some(reason) => warn!(reason, "this member cannot serve, and sends its clients to the other members"),
                None => info!("this member takes clients again"),
            }
        }
    }

    pub(crate) fn set_awaits_users(&self, awaits: bool) {
        self.awaits_users.store(awaits, Ordering::Release);
    }

    pub(crate) fn awaits_users(&self) -> bool {
        self.awaits_users.load(Ordering::Acquire)
    }

    /// Call this before the removal is reported.
    pub(crate) fn set_left_out(&self) {
        self.is_left_out.store(true, Ordering::Release);
    }

    pub(crate) fn is_left_out(&self) -> bool {
        self.is_left_out.load(Ordering::Acquire)
    }

    pub(crate) fn request_recovery(&self) {
        self.recovery.send_replace(true);
    }

    pub(crate) fn watch_recovery(&self) -> watch::Receiver<bool> {
        self.recovery.subscribe()
    }

    /// The caller keeps the result until the defragmentation ends.
    pub(super) fn defragmenting(&self) -> Option<NotServing<'_>> {
        if !self.stops_on_defrag {
            return None;
        }
        self.is_serving.send_replace(false);
        warn!(service = "", status = "NOT_SERVING", reason = "defrag is active", "grpc service status changed");
        Some(NotServing(self))
    }

    /// Waits for [`Lifecycle::leave`].
    pub(super) async fn removal_reported(&self) {
        // Waiting fails only when the sender has been dropped, and this value owns the sender.
        let _ = self.removal_reported.subscribe().wait_for(|reported| *reported).await;
    }

    pub(super) fn leave(&self) {
        self.removal_reported.send_replace(true);
    }

    pub(crate) fn watch_dismissal(&self) -> watch::Receiver<bool> {
        self.dismissal.subscribe()
    }

    /// Ends the waiting calls of `Lock` and `Campaign`, and waits until they have left their queues.
    pub(crate) async fn dismiss_waiters(&self) {
        self.dismissal.send_replace(true);
        self.dismissal.closed().await;
    }

    pub(super) fn watch_stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    pub(super) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    pub(super) fn check_running(&self) -> Result<(), EtcdError> {
        if self.is_stopping() { Err(EtcdError::Stopped) } else { Ok(()) }
    }

    pub(super) fn stop(&self) {
        self.stopping.send_replace(true);
    }
}

impl Drop for NotServing<'_> {
    fn drop(&mut self) {
        self.0.is_serving.send_replace(true);
        info!(service = "", status = "SERVING", "grpc service status changed");
    }
}
