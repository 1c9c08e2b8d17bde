//! Which learners are replicas. A member that knows of any says so in the metadata of its member list.

use lockstep_host::client::{Retry, cluster};
use lockstep_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use tokio::time::Instant;

use crate::client::Client;

/// An etcd and an earlier release know of none.
#[derive(Default)]
pub(super) struct Replicas {
    pub ids: Vec<u64>,
    /// They do not count against `--max-learners`.
    pub are_exempt: bool,
}

/// Needs no quorum.
pub(super) async fn list(client: &Client, deadline: Instant) -> Result<(MemberListResponse, Replicas), String> {
    let ask = async |channel, request| {
        let response = cluster(channel).member_list(request).await?;
        let text = |name: &str| response.metadata().get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
        let ids = text("lockstep-replicas").split(',').filter_map(|id| u64::from_str_radix(id, 16).ok()).collect();
        let replicas = Replicas { ids, are_exempt: text("lockstep-replicas-exempt") == "1" };
        Ok(response.map(|list| (list, replicas)))
    };
    client.call(deadline, Retry::No, MemberListRequest { linearizable: false }, ask).await
}
