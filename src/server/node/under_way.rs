//! What a client's write holds, from its admission until it is applied or known to be lost.
//!
//! A proposal that was sent cannot be taken back. So when a client gives up, or its request times out, a task keeps the
//! write's turn and its space in the quotas.

use std::sync::Arc;

use lockstep_core::member::apply::Response;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::Passed;
use lockstep_core::member::tenants::Reserved;
use lockstep_core::member::tenants::history::Writing;
use lockstep_core::mutation;
use lockstep_core::ports::clock::Instant;

use super::{Encoded, Node};
use crate::environment;
use crate::pool::blocking::Share;
use crate::pool::turns::Held;

/// A write that has timed out keeps its space until a quorum answers again, but for so many more timeouts at most.
const DOUBTFUL_TIMEOUTS: usize = 8;

/// Dropping this value gives the space back.
#[derive(Default)]
pub(crate) struct Holds {
    pub tenants: Option<(Reserved, Writing)>,
    pub rewriting: Option<Box<Held>>,
}

struct Turn {
    /// That of the write's first proposal.
    id: u64,
    passed: Passed,
    holds: Holds,
}

struct UnderWay<'a> {
    node: &'a Arc<Node>,
    encoded: &'a mut Encoded,
    /// `None` once the write has its answer.
    held: Option<Turn>,
}

impl Node {
    /// Proposes a client's request when it is its turn. The answer may lack its rows.
    pub(crate) async fn propose_in_turn(
        self: &Arc<Node>,
        encoded: &mut Encoded,
        share: Share,
        holds: Holds,
    ) -> Result<Response, EtcdError> {
        let (began, id) = (self.clock.at(encoded.began), encoded.id);
        let passed = self.turn(id, share.flow, share.cost + encoded.data.len() as u64).await?;
        let mut write = UnderWay { node: self, encoded, held: Some(Turn { id, passed, holds }) };
        self.lifecycle.check_running()?;
        let answer =
            self.propose_until(write.encoded, Instant(began.0 + self.request_timeout.as_millis() as u64)).await;
        if let Some(held) = write.held.take() {
            self.release(held, answer.as_ref().err().copied());
        }
        answer
    }

    fn release(self: &Arc<Node>, Turn { id, passed, holds }: Turn, error: Option<EtcdError>) {
        self.end_turn(
            id,
            passed,
            !matches!(error, Some(EtcdError::Timeout | EtcdError::Stopped | EtcdError::LeaderChanged)),
        );
        if let (Some(EtcdError::Timeout), Some(space)) = (error, holds.tenants) {
            let node = self.clone();
            environment::spawn(async move {
                for _ in 0..DOUBTFUL_TIMEOUTS {
                    if !matches!(node.confirm().await, Err(EtcdError::Timeout)) {
                        break;
                    }
                }
                drop(space);
            });
        }
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        let Some(mut held) = self.held.take() else { return };
        if mutation!(TimeoutFreesQuota) {
            held.holds.tenants = None;
        }
        let (node, id) = (self.node.clone(), self.encoded.id);
        match node.registries.current().resume(id) {
            Some(answer) => environment::spawn(async move { node.release(held, answer.await.err()) }),
            None => node.end_turn(held.id, held.passed, false),
        }
    }
}
