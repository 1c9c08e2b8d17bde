//! Lets a read that has met damage wait until the rows are fetched from a peer.

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use crate::peer::repair::Tickets;

#[derive(Default)]
pub(crate) struct Mending {
    rounds: watch::Sender<Rounds>,
    wake: Notify,
    pub tickets: Tickets,
}

/// The attempts of the job that fetches rows.
#[derive(Default)]
struct Rounds {
    /// False if there is no such job, and while it rests because no peer has helped.
    is_hopeful: bool,
    begun: u64,
    ended: u64,
    mended: usize,
}

impl Mending {
    /// Call this before a read, for [`Mending::wait`].
    pub(crate) fn progress(&self) -> usize {
        self.rounds.borrow().mended
    }

    /// Returns whether rows have been mended since `progress`, so that another attempt may succeed.
    pub(crate) async fn wait(&self, progress: usize, deadline: Instant) -> bool {
        let mut rounds = self.rounds.subscribe();
        let begun = rounds.borrow().begun;
        self.wake.notify_one();
        let is_over = |rounds: &Rounds| rounds.mended > progress || rounds.ended > begun || !rounds.is_hopeful;
        let is_in_time = timeout_at(deadline, rounds.wait_for(is_over)).await.is_ok();
        is_in_time && self.progress() > progress
    }

    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    pub(crate) fn begin_round(&self) {
        self.rounds.send_modify(|rounds| rounds.begun += 1);
    }

    pub(crate) fn end_round(&self, mended: usize, is_hopeful: bool) {
        self.rounds.send_modify(|rounds| {
            (rounds.ended, rounds.mended, rounds.is_hopeful) = (rounds.begun, rounds.mended + mended, is_hopeful);
        });
    }
}
