//! `etcdserverpb.Cluster`: the member list and its changes.

use std::sync::Arc;

use http::{HeaderMap, header};
use lockstep_core::member::error::{EtcdError, LEADER_NEEDS_TOKEN};
use lockstep_core::member::membership::{Member, replica};
use lockstep_host::net::url::Url;
use lockstep_proto::etcdserverpb::{self as pb, cluster_server};
use tonic::{Request, Response, Status};

use super::status;
use crate::cluster::reconfigure::Reconfigure;
use crate::node::Node;

pub(super) struct Cluster {
    pub node: Arc<Node>,
    pub reconfigure: Arc<Reconfigure>,
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl cluster_server::Cluster for Cluster {
    async fn member_add(&self, request: Request<pb::MemberAddRequest>) -> Answer<pb::MemberAddResponse> {
        let change = async |_| {
            let is_replica = request.metadata().get("lockstep-replica").is_some_and(|value| value == "true");
            let request = request.get_ref();
            let peer_urls = urls(&request.peer_ur_ls)?;
            let member = self.reconfigure.newcomer(peer_urls, request.is_learner);
            let added = member.to_pb();
            let members = self.reconfigure.add_as(member, is_replica && request.is_learner).await.map_err(status)?;
            Ok(Response::new(pb::MemberAddResponse {
                header: self.node.header(0),
                member: Some(added),
                members: to_pb(&members),
            }))
        };
        self.node.administrate(&request, change).await
    }

    async fn member_remove(&self, request: Request<pb::MemberRemoveRequest>) -> Answer<pb::MemberRemoveResponse> {
        let change = async |_| {
            let members = self.reconfigure.remove(request.get_ref().id).await.map_err(status)?;
            Ok(Response::new(pb::MemberRemoveResponse { header: self.node.header(0), members: to_pb(&members) }))
        };
        self.node.administrate(&request, change).await
    }

    async fn member_update(&self, request: Request<pb::MemberUpdateRequest>) -> Answer<pb::MemberUpdateResponse> {
        let change = async |_| {
            let request = request.get_ref();
            // Unlike etcd, this call refuses a text that is not a URL. etcd accepts such a text, and every member stops
            // when it applies the change.
            let peer_urls = urls(&request.peer_ur_ls)?;
            let members = self.reconfigure.update(request.id, peer_urls).await.map_err(status)?;
            Ok(Response::new(pb::MemberUpdateResponse { header: self.node.header(0), members: to_pb(&members) }))
        };
        self.node.administrate(&request, change).await
    }

    async fn member_list(&self, request: Request<pb::MemberListRequest>) -> Answer<pb::MemberListResponse> {
        self.node.admit_user(&request, request.get_ref()).await?;
        if request.into_inner().linearizable {
            self.node.confirm().await.map_err(status)?;
        }
        let membership = self.node.membership();
        let members = membership.members().map(|m| m.to_pb()).collect();
        let mut response = Response::new(pb::MemberListResponse { header: self.node.header(0), members });
        // etcd's messages have no field for these, and `lockstepctl` cannot reach pages at every endpoint.
        let ids = Vec::from_iter(replica::ids(&membership).iter().map(|id| format!("{id:x}")));
        if !ids.is_empty() {
            let metadata = response.metadata_mut();
            metadata.insert("lockstep-replicas", ids.join(",").parse().expect("digits and commas"));
            metadata.insert("lockstep-replicas-exempt", u16::from(replica::learner_limit(&membership, 1) > 1).into());
        }
        Ok(response)
    }

    async fn member_promote(&self, request: Request<pb::MemberPromoteRequest>) -> Answer<pb::MemberPromoteResponse> {
        let change = async |_| {
            let headers: &HeaderMap = request.metadata().as_ref();
            let token = headers.get("token").or_else(|| headers.get(header::AUTHORIZATION));
            let members = self.reconfigure.promote(request.get_ref().id, token).await.map_err(|error| match error {
                EtcdError::NotLeader => Status::failed_precondition(LEADER_NEEDS_TOKEN),
                error => status(error),
            })?;
            Ok(Response::new(pb::MemberPromoteResponse { header: self.node.header(0), members: to_pb(&members) }))
        };
        self.node.administrate(&request, change).await
    }
}

/// Parses peer URLs. As in etcd, there must be at least one, and the result is sorted.
fn urls(texts: &[String]) -> Result<Vec<String>, Status> {
    let parsed: Result<Vec<Url>, String> = texts.iter().map(|text| Url::parse(text)).collect();
    let mut urls = parsed.map_err(|_| status(EtcdError::MemberBadUrls))?;
    if urls.is_empty() {
        return Err(status(EtcdError::MemberBadUrls));
    }
    urls.sort();
    Ok(urls.iter().map(Url::to_string).collect())
}

fn to_pb(members: &[Member]) -> Vec<pb::Member> {
    members.iter().map(Member::to_pb).collect()
}
