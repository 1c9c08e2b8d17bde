//! Which learners are replicas. A member that knows of any says so in the metadata of its member list.

use lockstep_host::client::{Retry, cluster};
use lockstep_proto::etcdserverpb::{MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse};
use tokio::time::Instant;
use tonic::metadata::MetadataValue;

use super::snapshot::failed;
use crate::Failure;
use crate::client::{Client, block_on};

/// Follows the other settings of a new replica.
pub(crate) const SETTING: &str = "ETCD_REPLICA=\"true\"\n";

/// An etcd knows of none.
#[derive(Default)]
pub(crate) struct Replicas {
    pub ids: Vec<u64>,
    /// They do not count against `--max-learners`.
    pub are_exempt: bool,
}

/// Needs no quorum.
pub(crate) async fn list(client: &Client, deadline: Instant) -> Result<(MemberListResponse, Replicas), String> {
    let ask = async |channel, request| {
        let response = cluster(channel).member_list(request).await?;
        let text = |name: &str| response.metadata().get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
        let ids = text("lockstep-replicas").split(',').filter_map(|id| u64::from_str_radix(id, 16).ok()).collect();
        let replicas = Replicas { ids, are_exempt: text("lockstep-replicas-exempt") == "1" };
        Ok(response.map(|list| (list, replicas)))
    };
    client.call(deadline, Retry::No, MemberListRequest { linearizable: false }, ask).await
}

/// An etcd adds an ordinary learner, whose role is known from its first start on.
pub(crate) fn add(client: &Client, peer_ur_ls: Vec<String>) -> Result<MemberAddResponse, Failure> {
    let send = async |channel, request| {
        let mut request = tonic::Request::new(request);
        request.metadata_mut().insert("lockstep-replica", MetadataValue::from_static("true"));
        cluster(channel).member_add(request).await
    };
    let request = MemberAddRequest { peer_ur_ls, is_learner: true };
    block_on(client.call(client.deadline(), Retry::No, request, send)).map_err(failed)
}
