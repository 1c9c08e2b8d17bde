//! Takes keep-alives and `LeaseTimeToLive` to the leader. As in etcd, a follower forwards them to the leader's peer
//! port. A [`Route`] decides whom to ask and when to give up.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{FutureExt, TryFutureExt};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::lease::route::{Input, Route, Step};
use lockstep_core::member::lease::serve::Unable;
use lockstep_core::ports::clock::Instant;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb as pb;
use tokio::sync::watch;

use crate::node::Node;
use crate::peer::{LeaseAnswer, LeaseClient, LeaseError, LeaseQuestion, Transport};

/// Maximum number of keep-alives of one stream that are forwarded to the leader at a time.
const FORWARDED: usize = 16;

/// Sends requests about leases to the leader, which may be this member.
#[derive(Clone)]
pub(super) struct Forwarder {
    pub node: Arc<Node>,
    pub transport: Transport,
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

/// A request on its way to the leader.
struct Call<'a> {
    node: &'a Node,
    route: Route,
    leaders: &'a mut watch::Receiver<u64>,
}

impl Forwarder {
    /// Returns the TTL of each lease; 0 for a lease that does not exist. `leaders` is from [`Node::watch_leader`].
    pub(super) async fn renew(&self, leaders: &mut watch::Receiver<u64>, ids: &[i64]) -> Result<Vec<i64>, EtcdError> {
        let (mut call, mut step) = Call::begin(&self.node, leaders);
        // The usual case at the leader saves the timer of `send`, because a renewal has its own time limit.
        if step == Step::Serve {
            let deadline = call.route.deadline();
            let renewed = pin!(self.node.renew_leases_until(ids, deadline).map_err(Input::Unable));
            match call.attempt(renewed, pin!(pending())).await {
                Ok(ttls) => return Ok(ttls),
                Err(next) => step = next,
            }
        }
        match Box::pin(self.send(call, step, LeaseRequest::Renew(ids))).await? {
            LeaseReply::Renewed(ttls) => Ok(ttls),
            LeaseReply::TimeToLive(_) => unreachable!("a renewal was asked for"),
        }
    }

    pub(super) async fn time_to_live(
        &self,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<Option<pb::LeaseTimeToLiveResponse>, EtcdError> {
        let mut leaders = self.node.watch_leader();
        let (call, step) = Call::begin(&self.node, &mut leaders);
        match self.send(call, step, LeaseRequest::TimeToLive(request)).await? {
            LeaseReply::TimeToLive(found) => Ok(found),
            LeaseReply::Renewed(_) => unreachable!("a time to live was asked for"),
        }
    }

    /// Carries out steps until the leader answers or the request fails.
    async fn send(
        &self,
        mut call: Call<'_>,
        mut step: Step,
        request: LeaseRequest<'_>,
    ) -> Result<LeaseReply, EtcdError> {
        loop {
            let limit = call.until(call.route.deadline());
            let timer = pin!(tokio::time::sleep(call.until(call.route.wake_at())));
            let attempt = match step {
                Step::Fail(error) => return Err(error),
                _ if self.node.is_stopping() => return Err(EtcdError::Stopped),
                Step::Serve => self.serve_locally(&request).map_err(Input::Unable).boxed(),
                Step::Forward { leader } => self.forward_to(leader, limit, &request).boxed(),
                Step::Pause => pending().boxed(),
            };
            match call.attempt(attempt, timer).await {
                Ok(reply) => return Ok(reply),
                Err(next) => step = next,
            }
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

    async fn forward_to(&self, leader: u64, limit: Duration, request: &LeaseRequest<'_>) -> Result<LeaseReply, Input> {
        let forwarded = async {
            match request {
                LeaseRequest::Renew(ids) => {
                    let mut ttls = Vec::with_capacity(ids.len());
                    for some in ids.chunks(FORWARDED) {
                        let asked = some.iter().map(|&id| self.ask(leader, limit, LeaseQuestion::Renew { id }));
                        let ttl = |answer| if let LeaseAnswer::Renewed { ttl_s } = answer { ttl_s } else { 0 };
                        ttls.extend(try_join_all(asked).await?.into_iter().map(ttl));
                    }
                    Ok(LeaseReply::Renewed(ttls))
                }
                LeaseRequest::TimeToLive(request) => {
                    match self.ask(leader, limit, LeaseQuestion::TimeToLive(*request)).await? {
                        LeaseAnswer::TimeToLive(found) => Ok(LeaseReply::TimeToLive(Some(found))),
                        _ => Ok(LeaseReply::TimeToLive(None)),
                    }
                }
            }
        };
        tokio::select! {
            biased;
            reply = forwarded => reply,
            // The request may hang in a dead link.
            () = self.node.cluster.rerouted(leader, self.node.cluster.via(leader)) => Err(Input::Unanswered),
        }
    }

    /// Returns the answer that fits the question, or `NotFound`.
    async fn ask(&self, leader: u64, limit: Duration, question: LeaseQuestion) -> Result<LeaseAnswer, Input> {
        match self.transport.ask_about_lease(leader, question).await {
            Some(LeaseAnswer::NotPrimary | LeaseAnswer::NotReady) => Err(Input::Unanswered),
            Some(answer) => Ok(answer),
            None => Box::pin(self.post(leader, limit, question)).await,
        }
    }

    async fn post(&self, leader: u64, limit: Duration, question: LeaseQuestion) -> Result<LeaseAnswer, Input> {
        let membership = self.node.membership();
        let via = self.node.cluster.via(leader);
        let urls = &membership.member(via.unwrap_or(leader)).ok_or(Input::Unanswered)?.peer_urls;
        let client = self.leader.relayed(via.map(|_| (self.node.member_id, leader)));
        let answer = match question {
            LeaseQuestion::Renew { id } => {
                client.renew(urls, id, limit).await.map(|ttl_s| LeaseAnswer::Renewed { ttl_s })
            }
            LeaseQuestion::TimeToLive(request) => {
                client.time_to_live(urls, request, limit).await.map(LeaseAnswer::TimeToLive)
            }
        };
        answer.or_else(|error| match error {
            LeaseError::NotFound => Ok(LeaseAnswer::NotFound),
            LeaseError::Failed(error) => {
                tracing::debug!(error, "failed to forward a lease request to the leader");
                Err(Input::Unanswered)
            }
        })
    }
}

impl<'a> Call<'a> {
    fn begin(node: &'a Node, leaders: &'a mut watch::Receiver<u64>) -> (Call<'a>, Step) {
        let leader = *leaders.borrow_and_update();
        let (route, step) = Route::begin(node.now(), node.member_id, leader, node.request_timeout.as_millis() as u64);
        (Call { node, route, leaders }, step)
    }

    /// Waits for the answer of an attempt, or for the step that replaces the attempt. `timer` ends at
    /// [`Route::wake_at`].
    async fn attempt<T>(
        &mut self,
        mut attempt: impl Future<Output = Result<T, Input>> + Unpin,
        mut timer: impl Future<Output = ()> + Unpin,
    ) -> Result<T, Step> {
        loop {
            let input = tokio::select! {
                biased;
                answer = &mut attempt => match answer {
                    Ok(answer) => return Ok(answer),
                    Err(input) => input,
                },
                Ok(()) = self.leaders.changed() => Input::Leader(*self.leaders.borrow_and_update()),
                () = &mut timer => Input::Timer,
            };
            if let Some(step) = self.route.step(self.node.now(), input) {
                sometimes!(matches!(input, Input::Leader(_)), "lease request left a former leader");
                return Err(step);
            }
        }
    }

    fn until(&self, at: Instant) -> Duration {
        Duration::from_millis(at.saturating_since(self.node.now()))
    }
}
