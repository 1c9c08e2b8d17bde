//! Calls that go to a member as they are: users and roles, members, maintenance, leases, locks and elections. Only
//! those with keys are changed, if the proxy has a namespace.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use lockstep_proto::etcdserverpb::{
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeStreamResponse,
};
use lockstep_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
};
use lockstep_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::caller::Caller;
use super::namespace::Namespace;
use super::raw::{decode, encode};
use super::upstream::fate::may_pass_elsewhere;
use super::upstream::{Failure, Repeat, Upstream};

/// Calls that may be made twice, because they change nothing or have the same result. These are the ones that etcd's Go
/// client repeats, and those that it has no rule for.
const REPEATABLE: [&str; 17] = [
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Maintenance/MoveLeader",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Auth/RoleGet",
    "/etcdserverpb.Auth/RoleList",
    "/etcdserverpb.Auth/UserGet",
    "/etcdserverpb.Auth/UserList",
    "/v3electionpb.Election/Leader",
];

const LOCK: &str = "/v3lockpb.Lock/Lock";
const UNLOCK: &str = "/v3lockpb.Lock/Unlock";
const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
const PROCLAIM: &str = "/v3electionpb.Election/Proclaim";
const LEADER: &str = "/v3electionpb.Election/Leader";
const OBSERVE: &str = "/v3electionpb.Election/Observe";
const RESIGN: &str = "/v3electionpb.Election/Resign";
const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

/// The pause before an election is observed at another member.
const OBSERVE_PAUSE: Duration = Duration::from_millis(20);

pub(super) type Responses = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

pub(super) struct Forward {
    pub upstream: Arc<Upstream>,
    pub namespace: Namespace,
}

impl Forward {
    pub(super) async fn call(&self, path: &'static str, caller: &Caller, message: Bytes) -> Result<Bytes, Status> {
        let repeat = if is_repeatable(path, &message)? { Repeat::Yes } else { Repeat::No };
        let message = self.outward(path, message)?;
        match self.upstream.try_call(caller, path, message.clone(), repeat).await {
            Ok(answer) => self.inward(path, answer),
            Err(Failure { status, may_be_done: true }) if path == REVOKE && status.code() == Code::NotFound => {
                self.revoked(caller, message).await
            }
            Err(failure) => Err(failure.status),
        }
    }

    /// The answer to the request for the end of a lease, if the first member has failed and the next one finds no such
    /// lease.
    async fn revoked(&self, caller: &Caller, message: Bytes) -> Result<Bytes, Status> {
        let LeaseRevokeRequest { id } = decode(message)?;
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let left: LeaseTimeToLiveResponse = self.upstream.ask(caller, TIME_TO_LIVE, &request, Repeat::Yes).await?;
        Ok(encode(&LeaseRevokeResponse { header: left.header }))
    }

    pub(super) async fn stream(
        &self,
        path: &'static str,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Responses, Status> {
        let message = self.outward(path, message)?;
        if path == OBSERVE {
            return Ok(self.observe(caller.clone(), message));
        }
        let namespace = self.namespace.clone();
        let responses = self.upstream.responses(caller, path, message).await?;
        Ok(Box::pin(responses.map(move |response| change_response(&namespace, path, response?))))
    }

    /// The leaders of an election. If the member fails, another one continues, and begins with the current leader. That
    /// one is left out if the client knows it already.
    fn observe(&self, caller: Caller, message: Bytes) -> Responses {
        let (upstream, namespace) = (self.upstream.clone(), self.namespace.clone());
        let (out, leaders) = mpsc::channel(1);
        tokio::spawn(async move {
            let observing = async {
                let mut known = None;
                loop {
                    let mut responses = pin!(upstream.responses(&caller, OBSERVE, message.clone()).await?);
                    while let Some(response) = responses.next().await {
                        let mut leader: LeaderResponse = match response {
                            Ok(response) => decode(response)?,
                            Err(status) if may_pass_elsewhere(&status) => break,
                            Err(status) => return Err(status),
                        };
                        let now = leader.kv.as_ref().map(|kv| (kv.key.clone(), kv.mod_revision));
                        if now == known {
                            continue;
                        }
                        known = now;
                        leader.kv.iter_mut().for_each(|kv| namespace.key_value(kv));
                        if out.send(Ok(encode(&leader))).await.is_err() {
                            return Ok(());
                        }
                    }
                    sleep(OBSERVE_PAUSE).await;
                }
            };
            let ended: Result<(), Status> = tokio::select! {
                ended = observing => ended,
                () = out.closed() => return,
            };
            if let Err(status) = ended {
                let _ = out.send(Err(status)).await;
            }
        });
        Box::pin(ReceiverStream::new(leaders))
    }

    /// Adds the namespace to the keys of a request.
    fn outward(&self, path: &str, message: Bytes) -> Result<Bytes, Status> {
        let namespace = &self.namespace;
        if namespace.is_empty() {
            return Ok(message);
        }
        let widen = |name: &mut Vec<u8>| *name = namespace.key(name).into();
        let widen_leader = |leader: &mut Option<LeaderKey>| {
            if let Some(leader) = leader {
                widen(&mut leader.name);
                widen(&mut leader.key);
            }
        };
        match path {
            LOCK => change(message, |request: &mut LockRequest| widen(&mut request.name)),
            UNLOCK => change(message, |request: &mut UnlockRequest| widen(&mut request.key)),
            CAMPAIGN => change(message, |request: &mut CampaignRequest| widen(&mut request.name)),
            LEADER | OBSERVE => change(message, |request: &mut LeaderRequest| widen(&mut request.name)),
            PROCLAIM => change(message, |request: &mut ProclaimRequest| widen_leader(&mut request.leader)),
            RESIGN => change(message, |request: &mut ResignRequest| widen_leader(&mut request.leader)),
            RANGE_STREAM => {
                let mut request = decode(message)?;
                namespace.range(&mut request)?;
                Ok(encode(&request))
            }
            _ => Ok(message),
        }
    }

    fn inward(&self, path: &str, message: Bytes) -> Result<Bytes, Status> {
        change_response(&self.namespace, path, message)
    }
}

/// Removes the namespace from the keys of a response.
fn change_response(namespace: &Namespace, path: &str, message: Bytes) -> Result<Bytes, Status> {
    if namespace.is_empty() {
        return Ok(message);
    }
    let strip = |key: &mut Vec<u8>| *key = namespace.strip(key).unwrap_or(key).to_vec();
    match path {
        LOCK => change(message, |response: &mut LockResponse| strip(&mut response.key)),
        CAMPAIGN => change(message, |response: &mut CampaignResponse| {
            if let Some(leader) = &mut response.leader {
                strip(&mut leader.name);
                strip(&mut leader.key);
            }
        }),
        LEADER => change(message, |response: &mut LeaderResponse| {
            response.kv.iter_mut().for_each(|kv| namespace.key_value(kv));
        }),
        // A lease may have keys in other namespaces.
        TIME_TO_LIVE => change(message, |response: &mut LeaseTimeToLiveResponse| {
            response.keys = response.keys.iter().filter_map(|key| namespace.strip(key)).map(<[u8]>::to_vec).collect();
        }),
        RANGE_STREAM => change(message, |response: &mut RangeStreamResponse| {
            response.range_response.iter_mut().for_each(|range| namespace.range_response(range));
        }),
        _ => Ok(message),
    }
}

fn change<M: Message + Default>(message: Bytes, change: impl FnOnce(&mut M)) -> Result<Bytes, Status> {
    let mut message = decode(message)?;
    change(&mut message);
    Ok(encode(&message))
}

fn is_repeatable(path: &str, message: &Bytes) -> Result<bool, Status> {
    // A lock or a candidacy belongs to a lease. With the same lease, the second request finds that of the first.
    // Without one, each request gets a lease of its own.
    Ok(match path {
        LOCK => decode::<LockRequest>(message.clone())?.lease != 0,
        CAMPAIGN => decode::<CampaignRequest>(message.clone())?.lease != 0,
        path => REPEATABLE.contains(&path),
    })
}
