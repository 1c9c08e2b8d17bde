//! The cluster version. The leader decides on it, by the rules in
//! [`version`](lockstep_core::member::membership::version). Every member uses it to refuse peers that it would stop.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockstep_core::member::membership::version::{Decision, Report, Version};
use lockstep_core::member::membership::{Member, Membership};
use lockstep_proto::etcdserverpb::{ClusterVersionSetRequest, DowngradeInfoSetRequest, InternalRaftRequest};
use tracing::{error, info};

use super::versions::VERSION_TIMEOUT;
use crate::node::Node;
use crate::peer::{Kept, Peers, Transport};
use crate::pool::beat;

/// The time between two checks of the members' versions, as in etcd.
const INTERVAL: Duration = Duration::from_secs(4);
/// The pause after a read that tells whether this member knows the newest cluster version has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// On the leader, raises the cluster version to the release that every member supports, or lowers it to the target of a
/// downgrade.
pub(crate) async fn decide(node: Arc<Node>) {
    let mut leader = node.watch_leader();
    let mut stopping = node.watch_stopping();
    let mut before = Decision::Stay;
    let mut kept = Kept::default();
    loop {
        let leads = *leader.borrow_and_update() == node.member_id;
        if leads {
            before = decide_once(&node, &kept, before).await;
        } else {
            before = Decision::Stay;
            kept = Kept::default();
        }
        tokio::select! {
            biased;
            _ = leader.changed() => {}
            _ = beat::sleep_about(INTERVAL) => {}
            _ = stopping.changed() => return,
        }
    }
}

/// Returns the decision. What the operator should know is logged only if it differs from the decision `before`.
async fn decide_once(node: &Node, kept: &Kept, before: Decision) -> Decision {
    let reports = ask_members(node, Some(kept)).await;
    let decision = node.membership().decide_version(&reports);
    let Decision::Set(_) = decision else {
        if decision != before {
            log(&node.membership(), decision);
        }
        return decision;
    };
    // A new leader may not have applied all entries of former ones yet. So the decision is repeated once it has.
    let Some(term) = node.confirm().await.ok().and_then(|granted| granted.led) else { return before };
    let membership = node.membership();
    let Decision::Set(version) = membership.decide_version(&reports) else { return before };
    let (cluster, local) = (format!("{:x}", node.cluster_id), format!("{:x}", node.member_id));
    let doing = match membership.version() {
        None => "setting up initial cluster version using v3 API",
        Some(_) => "updating cluster version using v3 API",
    };
    info!("cluster-id" = %cluster, "local-member-id" = %local, "cluster-version" = %version, "{doing}");
    let cluster_version_set = Some(ClusterVersionSetRequest { ver: version.to_string() });
    node.propose_in_term(term, vec![InternalRaftRequest { cluster_version_set, ..Default::default() }]);
    decision
}

fn log(membership: &Membership, decision: Decision) {
    let version = membership.version().unwrap_or_default();
    match decision {
        Decision::Stay | Decision::Set(_) => {}
        Decision::Keep => info!(
            "cluster-version" = %version,
            "keeping the cluster version, so that etcd members of this version can return; raise it with \
             `lockstepctl downgrade cancel`"
        ),
        Decision::CannotDowngrade => error!(
            "cluster-version" = %version, "downgrade-target" = %membership.downgrade().target,
            "cannot downgrade the cluster: the target must be the release before the cluster version, and an etcd may \
             be at most one release above it; cancel the downgrade"
        ),
    }
}

/// On the leader, ends a downgrade when all members run its target. `interval` is `--downgrade-check-time`.
pub(crate) async fn end_downgrades(node: Arc<Node>, interval: Duration) {
    let mut stopping = node.watch_stopping();
    while tokio::time::timeout(interval, stopping.changed()).await.is_err() {
        let leads = node.status().leader == node.member_id;
        if !leads
            || !node.membership().downgrade().enabled
            || !node.membership().is_downgraded(&ask_members(&node, None).await)
        {
            continue;
        }
        let Some(term) = node.confirm().await.ok().and_then(|granted| granted.led) else { continue };
        let membership = node.membership();
        if membership.downgrade().enabled {
            info!("cluster-version" = %membership.downgrade().target, "the cluster has been downgraded");
            let downgrade_info_set = Some(DowngradeInfoSetRequest::default());
            node.propose_in_term(term, vec![InternalRaftRequest { downgrade_info_set, ..Default::default() }]);
        }
    }
}

/// What all members report, including this one.
pub(crate) async fn ask_members(node: &Node, kept: Option<&Kept>) -> Vec<Option<Report>> {
    let membership = node.membership();
    let ask = |member: &Member| {
        let (id, peer_urls, is_lockstep) = (member.id, member.peer_urls.clone(), membership.has_announced(member.id));
        async move {
            if id == node.member_id {
                return Some(Report { release: Version::OWN, cluster: None, is_lockstep: true });
            }
            let versions = Peers { kept, ..node.peers() }.version(&peer_urls, VERSION_TIMEOUT).await.ok()?;
            let cluster = Version::parse(&versions.cluster);
            Some(Report { release: Version::parse(&versions.server)?, cluster, is_lockstep })
        }
    };
    join_all(membership.members().map(ask)).await
}

/// Refuses peers that run an older release than the cluster version. Such an etcd would stop permanently when it
/// applies the entry that has set the version. It can only be in the cluster if it was started on data from before.
///
/// A member that has been away may know a cluster version that was lowered since. If it refused the new releases, it
/// would never learn of that. So it refuses them only while it knows the newest version: after a linearizable read, and
/// until it loses its leader.
pub(crate) async fn refuse_older_peers(node: Arc<Node>, transport: Transport) {
    let (mut leader, mut membership) = (node.watch_leader(), node.watch_membership());
    let mut stopping = node.watch_stopping();
    loop {
        let leads = *leader.borrow_and_update() != 0;
        membership.borrow_and_update();
        let oldest = tokio::select! {
            biased;
            confirmed = node.confirm(), if leads => confirmed.ok().and_then(|_| node.membership().cluster_version()),
            _ = leader.wait_for(|leader| *leader == 0) => None,
        };
        transport.set_oldest(oldest.map_or(Version::OLDEST_PEER, |version| version.max(Version::OLDEST_PEER)));
        tokio::select! {
            biased;
            _ = leader.changed() => {}
            _ = membership.changed() => {}
            _ = tokio::time::sleep(RETRY_PAUSE), if leads && oldest.is_none() => {}
            _ = stopping.changed() => return,
        }
    }
}
