//! `etcdserverpb.Lease`. Grants and revocations go through the log. Every member answers `LeaseLeases` itself. Only the
//! leader can answer keep-alives and `LeaseTimeToLive`.

use std::sync::Arc;

use lockstep_core::member::apply::Response as Applied;
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::tenants::Access;
use lockstep_core::mutation;
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest, lease_server};
use lockstep_proto::method::Method;
use prost::Message;
use tonic::{Request, Response, Status, Streaming};

use super::asked::Asked;
use super::kv::unexpected;
use super::lease_forwarder::Forwarder;
use super::lease_rights::permit_lease;
use super::{keep_alive, status, unsized_answer};
use crate::auth::caller::{Caller, Source};
use crate::node::Node;
use crate::peer::{LeaseClient, Transport};
use crate::pool::blocking::run_blocking;

pub(super) struct Lease {
    pub node: Arc<Node>,
    pub transport: Transport,
    pub leader: LeaseClient,
}

type Answer<T> = Result<Response<T>, Status>;

impl Lease {
    /// Admits a request that reads leases, at the rate of its tenant.
    async fn admit_reader<T: Method + Message>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let caller = self.node.admit_user(request, request.get_ref()).await?;
        let mut asked = Asked::new(&self.node, caller.clone(), T::PATH, request, None);
        asked.paced(&self.node).await?;
        asked.end();
        Ok(caller)
    }

    pub(super) fn forwarder(&self) -> Forwarder {
        Forwarder { node: self.node.clone(), transport: self.transport.clone(), leader: self.leader.clone() }
    }
}

/// The calls that may skip the layers of HTTP.
impl Lease {
    pub(super) async fn answer_grant(
        &self,
        source: &(impl Source + Sync),
        mut grant: pb::LeaseGrantRequest,
    ) -> Answer<pb::LeaseGrantResponse> {
        let caller = self.node.admit_user(source, &grant).await?;
        let mut asked =
            Asked::new(&self.node, caller, "/etcdserverpb.Lease/LeaseGrant", source, Some(Command::LeaseGrant(&grant)));
        asked.paced(&self.node).await?;
        let clearance = asked.clear_write(&self.node, Command::LeaseGrant(&grant)).await?;
        if grant.id == 0 {
            grant.id = self.node.unused_lease_id();
        }
        // Each member computes the minimum TTL from its own flags. It is enforced here, and not when the entry is
        // applied, so that all members use the same TTL.
        grant.ttl = grant.ttl.max(self.node.leases.min_ttl_s);
        let request = InternalRaftRequest { lease_grant: Some(grant), ..Default::default() };
        match asked.propose(&self.node, clearance, request, 0).await? {
            Applied::LeaseGrant(mut response) => {
                self.node.fill(&mut response.header);
                Ok(Response::new(response))
            }
            other => Err(unexpected(other)),
        }
    }

    pub(super) async fn answer_revoke(
        &self,
        source: &(impl Source + Sync),
        revoke: pb::LeaseRevokeRequest,
    ) -> Answer<pb::LeaseRevokeResponse> {
        let caller = self.node.admit_user(source, &revoke).await?;
        let mut asked = Asked::new(
            &self.node,
            caller,
            "/etcdserverpb.Lease/LeaseRevoke",
            source,
            Some(Command::LeaseRevoke(&revoke)),
        );
        asked.paced(&self.node).await?;
        let clearance = asked.clear_write(&self.node, Command::LeaseRevoke(&revoke)).await?;
        let request = InternalRaftRequest { lease_revoke: Some(revoke), ..Default::default() };
        match asked.propose(&self.node, clearance, request, 0).await? {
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

    type LeaseKeepAliveStream = keep_alive::Answers;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Answer<keep_alive::Answers> {
        keep_alive::open(self.forwarder(), request).await.map(Response::new)
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Answer<pb::LeaseTimeToLiveResponse> {
        let caller = self.admit_reader(&request).await?;
        let (account, request) = (request.account(), *request.get_ref());
        if request.keys && !mutation!(LeaseKeysUnchecked) {
            permit_lease(&self.node, &caller, account, &request, request.id, Access::Read).await?;
        }
        let _turn = unsized_answer(&self.node, account.filter(|_| request.keys)).await?;
        let found = self.forwarder().time_to_live(request).await.map_err(status)?;
        let mut response =
            found.unwrap_or(pb::LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() });
        // The keys are checked again, because the lease may have got more since.
        let permitted = self.node.permit(&caller, |auth, by| auth.may_list(by, &response.keys));
        permitted.map_err(|error| self.node.users.denials.deny_message(&caller, account, &request, error))?;
        // The leader's header describes the leader, not this member.
        response.header = None;
        self.node.fill(&mut response.header);
        Ok(Response::new(response))
    }

    async fn lease_leases(&self, request: Request<pb::LeaseLeasesRequest>) -> Answer<pb::LeaseLeasesResponse> {
        let caller = self.admit_reader(&request).await?;
        let _turn = unsized_answer(&self.node, request.account()).await?;
        let node = self.node.clone();
        // The list is made on the blocking pool, because there may be a million leases.
        let ids = run_blocking(move || node.leases.list()).await;
        let ids = ids.map_err(|e| Status::internal(format!("listing the leases did not complete: {e}")))?;
        for id in &ids {
            permit_lease(&self.node, &caller, request.account(), request.get_ref(), *id, Access::Read).await?;
        }
        let mut response = pb::LeaseLeasesResponse::default();
        self.node.fill(&mut response.header);
        response.leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok(Response::new(response))
    }
}
