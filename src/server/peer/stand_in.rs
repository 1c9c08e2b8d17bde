//! In the simulator, its network carries the questions to peers, in place of this transport.

use std::time::Duration;

use lockstep_core::member::jobs::data_check::HashKind;
use tokio::sync::oneshot;

use super::LeaseQuestion;
use crate::environment;

pub(crate) enum Question {
    /// It gets a `LeaseAnswer`.
    Lease(LeaseQuestion),
    /// This and the next get a `PeerHash`, or a text.
    Hash {
        revision: i64,
    },
    DataCheck {
        revision: i64,
        kind: HashKind,
    },
}

/// `None` outside of the simulator. The future has no result if the peer does not answer within the limit.
pub(super) fn ask<T: 'static>(
    peer: u64,
    question: Question,
    limit: Duration,
) -> Option<impl Future<Output = Option<T>>> {
    let environment = environment::simulated()?;
    let (sender, answer) = oneshot::channel();
    environment.ask_peer(peer, Box::new(question), sender);
    Some(async move {
        let answer = tokio::time::timeout(limit, answer).await.ok()?.ok()?;
        Some(*answer.downcast().expect("an answer fits its question"))
    })
}

/// `None` outside of the simulator.
pub(super) fn connected() -> Option<Vec<u64>> {
    Some(environment::simulated()?.connected_peers())
}
