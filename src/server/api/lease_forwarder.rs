//! Takes keep-alives and `LeaseTimeToLive` to the leader. As in etcd, a follower forwards them to the leader's peer
//! port. It retries until the request times out, because the leader may change.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb as pb;
use tokio::time::Instant;

use crate::node::Node;
use crate::node::leases::Unable;
use crate::peer::{LeaseClient, LeaseError};

/// Maximum number of keep-alives of one stream that are forwarded to the leader at a time.
const FORWARDED: usize = 16;
/// Pause between two attempts to reach the leader.
const PAUSE: Duration = Duration::from_millis(50);

/// Sends requests about leases to the leader, which may be this member.
#[derive(Clone)]
pub(super) struct Forwarder {
    pub node: Arc<Node>,
    pub leader: LeaseClient,
}

/// A request that only the leader can answer.
enum LeaseRequest<'a> {
    Renew(&'a [i64]),
    TimeToLive(pb::LeaseTimeToLiveRequest),
}

enum LeaseReply {
    /// The TTL of each lease; 0 for a lease that does not exist.
    Renewed(Vec<i64>),
    TimeToLive(Option<pb::LeaseTimeToLiveResponse>),
}

impl Forwarder {
    /// Returns the TTL of each lease; 0 for a lease that does not exist.
    pub(super) async fn renew(&self, ids: &[i64]) -> Result<Vec<i64>, EtcdError> {
        let deadline = self.deadline();
        // The usual case at the leader saves the timer of `send`, because a renewal has its own time limit.
        if self.node.status().leader == self.node.member_id {
            match self.node.renew_leases(ids).await {
                Ok(ttls) => return Ok(ttls),
                Err(Unable::NotPrimary) => {}
                Err(Unable::Failed(error)) => return Err(self.explained(error)),
            }
        }
        match Box::pin(self.send(deadline, LeaseRequest::Renew(ids))).await? {
            LeaseReply::Renewed(ttls) => Ok(ttls),
            LeaseReply::TimeToLive(_) => unreachable!("a renewal was asked for"),
        }
    }

    pub(super) async fn time_to_live(
        &self,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<Option<pb::LeaseTimeToLiveResponse>, EtcdError> {
        match self.send(self.deadline(), LeaseRequest::TimeToLive(request)).await? {
            LeaseReply::TimeToLive(found) => Ok(found),
            LeaseReply::Renewed(_) => unreachable!("a time to live was asked for"),
        }
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.node.request_timeout
    }

    /// As in etcd, a request that times out without a leader says so.
    fn explained(&self, error: EtcdError) -> EtcdError {
        if error == EtcdError::Timeout && self.node.status().leader == 0 { EtcdError::NoLeader } else { error }
    }

    /// Retries until the leader answers or the request times out.
    async fn send(&self, deadline: Instant, request: LeaseRequest<'_>) -> Result<LeaseReply, EtcdError> {
        let sent = tokio::time::timeout_at(deadline, self.send_until(deadline, &request)).await;
        sent.unwrap_or(Err(EtcdError::Timeout)).map_err(|error| self.explained(error))
    }

    async fn send_until(&self, deadline: Instant, request: &LeaseRequest<'_>) -> Result<LeaseReply, EtcdError> {
        let mut leaders = self.node.watch_leader();
        loop {
            if self.node.is_stopping() {
                return Err(EtcdError::Stopped);
            }
            let leader = *leaders.borrow_and_update();
            if leader == self.node.member_id {
                match self.serve_locally(request).await {
                    Ok(reply) => return Ok(reply),
                    Err(Unable::Failed(error)) => return Err(error),
                    Err(Unable::NotPrimary) => {}
                }
            } else if let Some(member) = self.node.membership().member(leader) {
                let limit = deadline.saturating_duration_since(Instant::now());
                let reply = tokio::select! {
                    reply = self.forward(&member.peer_urls, limit, request) => reply,
                    // A leader that is paused or partitioned may never answer. So this attempt ends when the leader
                    // changes, and the new leader is asked at once.
                    _ = leaders.changed() => continue,
                };
                match reply {
                    Ok(reply) => return Ok(reply),
                    Err(error) => tracing::debug!(%error, "failed to forward a lease request to the leader"),
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn serve_locally(&self, request: &LeaseRequest<'_>) -> Result<LeaseReply, Unable> {
        match request {
            LeaseRequest::Renew(ids) => self.node.renew_leases(ids).await.map(LeaseReply::Renewed),
            LeaseRequest::TimeToLive(request) => {
                self.node.lease_time_to_live(*request).await.map(LeaseReply::TimeToLive)
            }
        }
    }

    async fn forward(
        &self,
        urls: &[String],
        limit: Duration,
        request: &LeaseRequest<'_>,
    ) -> Result<LeaseReply, LeaseError> {
        match request {
            LeaseRequest::Renew(ids) => {
                let mut ttls = Vec::with_capacity(ids.len());
                for some in ids.chunks(FORWARDED) {
                    let asked = some.iter().map(|id| self.leader.renew(urls, *id, limit));
                    for answer in join_all(asked).await {
                        ttls.push(or_not_found(answer)?.unwrap_or(0));
                    }
                }
                Ok(LeaseReply::Renewed(ttls))
            }
            LeaseRequest::TimeToLive(request) => {
                or_not_found(self.leader.time_to_live(urls, *request, limit).await).map(LeaseReply::TimeToLive)
            }
        }
    }
}

fn or_not_found<T>(answer: Result<T, LeaseError>) -> Result<Option<T>, LeaseError> {
    match answer {
        Ok(reply) => Ok(Some(reply)),
        Err(LeaseError::NotFound) => Ok(None),
        Err(error) => Err(error),
    }
}
