//! `etcdserverpb.Lease`. Grants and revocations go through the log. Every member answers `LeaseLeases` itself.
//!
//! Only the leader can answer keep-alives and `LeaseTimeToLive`. As in etcd, a follower forwards these requests to
//! the leader's peer port. It retries until the request times out, because the leader may change. The header of a
//! keep-alive's answer is made before the lease is renewed, so that it never shows a revision at which the lease
//! was gone already.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest, lease_server};
use lockstep_proto::method::Method;
use prost::Message;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use super::kv::unexpected;
use super::lease_rights::Rights;
use super::status;
use crate::member::apply::Response as Applied;
use crate::member::auth::{Auth, Identity};
use crate::member::error::EtcdError;
use crate::server::caller::{Caller, Source};
use crate::server::connection::limits::Account;
use crate::server::denied::deny_message;
use crate::server::node::Node;
use crate::server::peer::{LeaseClient, LeaseError};
use crate::server::threads::blocking::run_blocking;
use crate::server::threads::leases::Unable;
use crate::server::traces::{Parent, calls, requests as spans};

pub struct Lease {
    pub node: Arc<Node>,
    pub leader: LeaseClient,
}

/// Maximum number of keep-alives of one stream that are renewed together.
const BATCH: usize = 256;
/// Maximum number of keep-alives of one stream that are forwarded to the leader at a time.
const FORWARDED: usize = 16;
/// Pause between two attempts to reach the leader.
const PAUSE: Duration = Duration::from_millis(50);

type Answer<T> = Result<Response<T>, Status>;

/// The calls that may skip the layers of HTTP.
impl Lease {
    pub async fn answer_grant(
        &self,
        source: &(impl Source + Sync),
        mut grant: pb::LeaseGrantRequest,
    ) -> Answer<pb::LeaseGrantResponse> {
        let caller = self.node.admit_user(source, &grant).await?;
        while grant.id == 0 {
            grant.id = (self.node.next_id() & i64::MAX as u64) as i64;
        }
        // Each member computes the minimum TTL from its own flags. It is enforced here, and not when the entry is
        // applied, so that all members use the same TTL.
        grant.ttl = grant.ttl.max(self.node.leases.min_ttl_s);
        let request = InternalRaftRequest { lease_grant: Some(grant), ..Default::default() };
        self.node.check_quota(&request).await.map_err(status)?;
        match self.node.propose(&caller, request).await.map_err(status)? {
            Applied::LeaseGrant(mut response) => {
                self.node.fill(&mut response.header);
                Ok(Response::new(response))
            }
            other => Err(unexpected(other)),
        }
    }

    pub async fn answer_revoke(
        &self,
        source: &(impl Source + Sync),
        revoke: pb::LeaseRevokeRequest,
    ) -> Answer<pb::LeaseRevokeResponse> {
        let caller = self.node.admit_user(source, &revoke).await?;
        let request = InternalRaftRequest { lease_revoke: Some(revoke), ..Default::default() };
        let refused = |error| match error {
            EtcdError::PermissionDenied | EtcdError::UserEmpty => {
                deny_message(&caller, source.account(), &revoke, error)
            }
            error => error,
        };
        match self.node.propose(&caller, request).await.map_err(refused)? {
            Applied::LeaseRevoke(mut response) => {
                self.node.fill(&mut response.header);
                Ok(Response::new(response))
            }
            other => Err(unexpected(other)),
        }
    }
}

#[tonic::async_trait]
impl lease_server::Lease for Lease {
    async fn lease_grant(&self, request: Request<pb::LeaseGrantRequest>) -> Answer<pb::LeaseGrantResponse> {
        self.answer_grant(&request, *request.get_ref()).await
    }

    async fn lease_revoke(&self, request: Request<pb::LeaseRevokeRequest>) -> Answer<pb::LeaseRevokeResponse> {
        self.answer_revoke(&request, *request.get_ref()).await
    }

    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Answer<Self::LeaseKeepAliveStream> {
        let caller = self.node.admit(&request).await?;
        let node = self.node.clone();
        let leaderless: Option<Leaderless> = super::wants_leader(request.metadata().as_ref())
            .then(|| Box::pin(async move { node.leaderless().await }) as _);
        let renewer = Renewer {
            call: calls::current(),
            rights: Rights::new(caller, request.extensions().get().cloned()),
            leaderless,
            forwarder: Forwarder { node: self.node.clone(), leader: self.leader.clone() },
            requests: request.into_inner(),
            answers: VecDeque::new(),
            end: None,
        };
        Ok(Response::new(Box::pin(stream::unfold(Box::new(renewer), Renewer::next))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Answer<pb::LeaseTimeToLiveResponse> {
        let caller = self.node.admit_user(&request, request.get_ref()).await?;
        let request = request.into_inner();
        let forwarder = Forwarder { node: self.node.clone(), leader: self.leader.clone() };
        let found = forwarder.time_to_live(request).await.map_err(status)?;
        let mut response =
            found.unwrap_or(pb::LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() });
        // The keys are checked after the lease was read, because it may have got more since the request arrived.
        let permitted = self.node.permit(&caller, |auth, by| auth.may_list(by, &response.keys));
        permitted.map_err(|error| deny_message(&caller, None, &request, error))?;
        // The leader's header describes the leader, not this member.
        response.header = None;
        self.node.fill(&mut response.header);
        Ok(Response::new(response))
    }

    async fn lease_leases(&self, request: Request<pb::LeaseLeasesRequest>) -> Answer<pb::LeaseLeasesResponse> {
        let caller = self.node.admit_user(&request, request.get_ref()).await?;
        let node = self.node.clone();
        // The list is made on the blocking pool, because there may be a million leases.
        let ids = run_blocking(move || node.leases.list()).await;
        let ids = ids.map_err(|e| Status::internal(format!("listing the leases did not complete: {e}")))?;
        for id in &ids {
            self.node.permit_lease(&caller, None, &pb::LeaseLeasesRequest {}, *id, Auth::may_read).await?;
        }
        let mut response = pb::LeaseLeasesResponse::default();
        self.node.fill(&mut response.header);
        response.leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok(Response::new(response))
    }
}

/// A rule of [`Auth`] for one key.
pub(super) type Rule = fn(&Auth, Identity<'_>, &[u8], &[u8]) -> Result<(), EtcdError>;

impl Node {
    /// Applies a rule to each key of a lease. A lease without keys is open to every user. `request` is what the caller
    /// wants, for the log.
    pub(super) async fn permit_lease<T: Method + Message>(
        &self,
        caller: &Caller,
        account: Option<&Account>,
        request: &T,
        lease: i64,
        rule: Rule,
    ) -> Result<(), EtcdError> {
        let deny = |error| deny_message(caller, account, request, error);
        self.require_user(caller).map_err(deny)?;
        if self.require_root(caller).is_ok() {
            return Ok(());
        }
        let keys = match self.lease_keys(lease).await {
            Err(EtcdError::LeaseNotFound) => Vec::new(),
            keys => keys?,
        };
        self.permit(caller, |auth, by| keys.iter().try_for_each(|key| rule(auth, by, key, b""))).map_err(deny)
    }
}

/// A future that completes when there has been no leader for too long.
type Leaderless = Pin<Box<dyn Future<Output = ()> + Send>>;

/// One stream of keep-alives.
struct Renewer {
    /// The span of the stream, if it is recorded.
    call: Option<Parent>,
    rights: Rights,
    /// Set if the client requires a leader.
    leaderless: Option<Leaderless>,
    forwarder: Forwarder,
    requests: Streaming<pb::LeaseKeepAliveRequest>,
    answers: VecDeque<pb::LeaseKeepAliveResponse>,
    /// How the stream ends after the client has taken all `answers`. `None` while the stream goes on.
    end: Option<Result<(), Status>>,
}

impl Renewer {
    /// Returns the next answer. Called only after the client has taken the previous one.
    ///
    /// The renewer and this future are moved for each answer. So the renewer is boxed, as are the futures of all that
    /// is seldom needed.
    async fn next(mut self: Box<Self>) -> Option<(Result<pb::LeaseKeepAliveResponse, Status>, Box<Renewer>)> {
        let Some(mut leaderless) = self.leaderless.take() else {
            return self.answer().await.map(|answer| (answer, self));
        };
        let answer = tokio::select! {
            biased;
            answer = self.answer() => Some(answer),
            () = &mut leaderless => None,
        };
        match answer {
            Some(answer) => {
                self.leaderless = Some(leaderless);
                answer.map(|answer| (answer, self))
            }
            None => {
                self.answers.clear();
                self.end = Some(Ok(()));
                Some((Err(status(EtcdError::NoLeader)), self))
            }
        }
    }

    async fn answer(&mut self) -> Option<Result<pb::LeaseKeepAliveResponse, Status>> {
        loop {
            if let Some(answer) = self.answers.pop_front() {
                return Some(Ok(answer));
            }
            if let Some(end) = self.end.take() {
                self.end = Some(Ok(()));
                return end.err().map(Err);
            }
            let ids = self.requested().await;
            if let Err(refusal) = self.renew(ids).await {
                self.end = Some(Err(status(refusal)));
            }
        }
    }

    /// Waits for a keep-alive. Returns its lease id, and the ids of all further keep-alives that have arrived
    /// already.
    async fn requested(&mut self) -> Vec<i64> {
        let mut ids = Vec::new();
        let mut next = self.requests.next().await;
        loop {
            match next {
                Some(Ok(request)) => ids.push(request.id),
                other => {
                    self.end = Some(other.map_or(Ok(()), |refusal| refusal.map(drop).map_err(super::as_grpc_go)));
                    return ids;
                }
            }
            if ids.len() == BATCH {
                return ids;
            }
            let Some(more) = self.requests.next().now_or_never() else { return ids };
            next = more;
        }
    }

    async fn renew(&mut self, ids: Vec<i64>) -> Result<(), EtcdError> {
        if ids.is_empty() {
            return Ok(());
        }
        let _spans = spans::renewals(self.call.as_ref(), &ids);
        self.rights.permit(&self.forwarder.node, &ids).await?;
        let mut header = None;
        self.forwarder.node.fill(&mut header);
        let ttls = self.forwarder.renew(&ids).await?;
        let answers = ids.iter().zip(ttls).map(|(&id, ttl)| pb::LeaseKeepAliveResponse { header, id, ttl });
        self.answers.extend(answers);
        Ok(())
    }
}

/// Sends requests about leases to the leader, which may be this member.
struct Forwarder {
    node: Arc<Node>,
    leader: LeaseClient,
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
    async fn renew(&self, ids: &[i64]) -> Result<Vec<i64>, EtcdError> {
        match self.send(LeaseRequest::Renew(ids)).await? {
            LeaseReply::Renewed(ttls) => Ok(ttls),
            LeaseReply::TimeToLive(_) => unreachable!("a renewal was asked for"),
        }
    }

    async fn time_to_live(
        &self,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<Option<pb::LeaseTimeToLiveResponse>, EtcdError> {
        match self.send(LeaseRequest::TimeToLive(request)).await? {
            LeaseReply::TimeToLive(found) => Ok(found),
            LeaseReply::Renewed(_) => unreachable!("a time to live was asked for"),
        }
    }

    /// Retries until the leader answers or the request times out.
    async fn send(&self, request: LeaseRequest<'_>) -> Result<LeaseReply, EtcdError> {
        let deadline = Instant::now() + self.node.request_timeout;
        match tokio::time::timeout_at(deadline, self.send_until(deadline, &request)).await {
            Ok(reply) => reply,
            Err(_) if self.node.status().leader == 0 => Err(EtcdError::NoLeader),
            Err(_) => Err(EtcdError::Timeout),
        }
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
                    reply = Box::pin(self.forward(&member.peer_urls, limit, request)) => reply,
                    // A leader that is paused or partitioned may never answer. So this attempt ends when the leader
                    // changes, and the new leader is asked at once.
                    _ = leaders.changed() => continue,
                };
                match reply {
                    Ok(reply) => return Ok(reply),
                    Err(error) => tracing::debug!(%error, "failed to forward a lease request to the leader"),
                }
            }
            Box::pin(tokio::time::sleep(PAUSE)).await;
        }
    }

    async fn serve_locally(&self, request: &LeaseRequest<'_>) -> Result<LeaseReply, Unable> {
        match request {
            LeaseRequest::Renew(ids) => self.node.renew_leases(ids).await.map(LeaseReply::Renewed),
            LeaseRequest::TimeToLive(request) => {
                Box::pin(self.node.lease_time_to_live(*request)).await.map(LeaseReply::TimeToLive)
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
