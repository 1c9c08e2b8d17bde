//! Who starts and ends a member: a process of its own, or a program that embeds it.

use std::sync::{Arc, mpsc};

use tokio::sync::watch;

use super::signals::end_process;

#[derive(Clone)]
pub(super) enum Owner {
    Process,
    Program(Arc<Link>),
}

/// What an embedded member shares with its handle.
pub(super) struct Link {
    /// Set when the member must stop, with the reason if it has failed.
    pub end: watch::Sender<Option<Result<(), String>>>,
    /// Called when the member serves clients.
    pub ready: Box<dyn Fn() + Send + Sync>,
    /// Each open file keeps a clone, so the receiver learns when the last one is closed.
    pub files: mpsc::Sender<()>,
}

impl Owner {
    /// The member must not go on. This returns only in a program that embeds it.
    pub(super) fn fail(&self, reason: String) {
        let Owner::Program(link) = self else { end_process(1) };
        link.end.send_modify(|end| *end = Some(end.take().unwrap_or(Ok(())).and(Err(reason))));
    }

    /// Completes when an embedded member must stop, and says whether it has failed.
    pub(super) async fn ended(&self) -> bool {
        let Owner::Program(link) = self else { return std::future::pending().await };
        link.end.subscribe().wait_for(Option::is_some).await.is_ok_and(|end| matches!(*end, Some(Err(_))))
    }
}
