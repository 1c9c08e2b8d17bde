//! Names and releases of members: each member publishes its attributes when it starts, and checks whether it can work
//! with the releases of the others.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::generation::{Generation, announcement, publication};
use lockstep_core::member::membership::version::Version;
use lockstep_core::member::membership::{Member, replica};
use lockstep_proto::etcdserverpb as pb;
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::node::Node;
use crate::node::releases::generation_to_announce;
use crate::peer::Peers;

const INCOMPATIBLE: &str = "incompatible with current running cluster";
pub(super) const VERSION_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after which an etcd that has not told its release is asked again.
const ASK_AGAIN: Duration = Duration::from_secs(5);
const PUBLISH_PAUSE: Duration = Duration::from_millis(100);
/// If a proposal to publish has not been applied after this time, it is repeated. The earlier proposal may still be
/// applied later.
const PUBLISH_PATIENCE: Duration = Duration::from_secs(1);

/// Proposes a log entry that publishes this member's name, its client URLs and the newest generation of entries
/// that it can apply. Returns when this member has applied the entry. Clients are not served before that. A proposal
/// is lost if it is sent to a leader that has just lost its leadership, which is common while members join. So the
/// proposal is repeated after a short time; a duplicate is harmless.
pub(crate) async fn publish(node: &Node, name: &str, client_urls: &[String], newest: Generation) {
    // After the first publication, nothing shows that an alarm came with a restore.
    super::alarms::disarm(node).await;
    let membership = node.membership();
    let lacks_roles = node.is_replica() && replica::unaware(&membership).next().is_some();
    let asks = membership.lacks_announcements(node.member_id) || membership.lacks_history() || lacks_roles;
    let generation = generation_to_announce(node).await.unwrap_or_else(|| announced(node)).min(newest);
    publish_as(node, name, client_urls, generation, asks).await;
}

/// Repeats what [`publish`] does whenever another member asks all members to announce their generation again. A
/// member asks when it starts and its store lacks the generations of other members. This happens, for example, after
/// an earlier release has run on that store, because such a release does not save generations. `asked_before` is how
/// often other members had asked before this member last published.
///
/// Also publishes again when the etcds of the cluster call for another generation.
pub(crate) async fn publish_when_asked(node: Arc<Node>, name: String, client_urls: Vec<String>, mut asked_before: u64) {
    let mut membership = node.watch_membership();
    let mut stopping = node.watch_stopping();
    loop {
        let asked = membership.borrow_and_update().asked(node.member_id);
        // When a snapshot replaces the store, the count restarts at 0. Any other change of the count means that a
        // member has asked again.
        let is_asked = asked > 0 && asked != asked_before;
        let (wanted, announced) = (generation_to_announce(&node).await, announced(&node));
        let generation = wanted.unwrap_or(announced);
        // The snapshot of an etcd has no announcements.
        let is_forgotten = Generation::Lockstep.unknown_to(&node.membership()).any(|it| it.id == node.member_id);
        if is_asked || generation != announced || is_forgotten && wanted.is_some() {
            publish_as(&node, &name, &client_urls, generation, false).await;
        }
        asked_before = asked;
        tokio::select! {
            biased;
            _ = tokio::time::sleep(ASK_AGAIN), if wanted.is_none() => {}
            changed = membership.changed() => if changed.is_err() { return },
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}

/// The generation that leaves the meaning of etcd's entries as it is.
fn announced(node: &Node) -> Generation {
    let (membership, id) = (node.membership(), node.member_id);
    let holds_back = membership.has_announced(id) && !Generation::EtcdRules.is_known_to(&membership, id);
    if holds_back { Generation::Tenants } else { Generation::NEWEST }
}

async fn publish_as(node: &Node, name: &str, client_urls: &[String], generation: Generation, asks: bool) {
    let attributes = pb::Attributes { name: name.to_owned(), client_urls: client_urls.to_vec() };
    let mut request = publication(node.member_id, attributes, asks);
    request.announcement = Some(announcement(generation, asks));
    let mut since = tokio::time::Instant::now();
    while !node.is_stopping() {
        let attempt = tokio::time::timeout(PUBLISH_PATIENCE, node.propose(&Caller::Member, request.clone())).await;
        let answer = match attempt {
            Ok(answer) => answer,
            Err(_) if since.elapsed() < node.request_timeout => continue,
            Err(_) => Err(EtcdError::Timeout),
        };
        match answer {
            Ok(_) => {
                info!(
                    "local-member-id" = %format_args!("{:x}", node.member_id),
                    "local-member-attributes" = %format_args!("{{Name:{name} ClientURLs:[{}]}}", client_urls.join(" ")),
                    "cluster-id" = %format_args!("{:x}", node.cluster_id),
                    "publish-timeout" = %format_args!("{}s", node.request_timeout.as_secs()),
                    "published local member to cluster through raft"
                );
                return;
            }
            Err(error) => {
                warn!(
                    "local-member-id" = %format_args!("{:x}", node.member_id),
                    error = %error,
                    "failed to publish local member to cluster through raft"
                );
                since = tokio::time::Instant::now();
                tokio::time::sleep(PUBLISH_PAUSE).await;
            }
        }
    }
}

/// Logs the cluster version when it is first known, and whenever it changes.
pub(crate) async fn log_cluster_version(node: Arc<Node>) {
    let mut watch = node.watch_membership();
    let mut known: Option<String> = None;
    loop {
        let now = watch.borrow_and_update().version().map(str::to_owned);
        if let Some(version) = now.filter(|v| known.as_ref() != Some(v)) {
            let short = version.rsplit_once('.').map_or(version.as_str(), |(short, _)| short);
            let (cluster, local) = (format!("{:x}", node.cluster_id), format!("{:x}", node.member_id));
            match &known {
                None => {
                    info!(
                        "cluster-id" = %cluster,
                        "local-member-id" = %local,
                        "cluster-version" = %short,
                        "set initial cluster version"
                    );
                }
                Some(old) => {
                    info!(
                        "cluster-id" = %cluster,
                        "local-member-id" = %local,
                        from = %old,
                        to = %version,
                        "updated cluster version"
                    );
                }
            }
            info!("cluster-version" = %short, "enabled capabilities for version");
            known = Some(version);
        }
        if watch.changed().await.is_err() {
            return;
        }
    }
}

/// Asks `members` for their releases. Fails if one of them is older than [`Version::OLDEST_PEER`]. Members that do not
/// answer are skipped.
pub(crate) async fn check_releases(peers: Peers<'_>, members: impl Iterator<Item = Member>) -> Result<(), String> {
    let ask = |member: Member| async move {
        match peers.version(&member.peer_urls, VERSION_TIMEOUT).await {
            Ok(versions) => check_release(member.id, &member.peer_urls, &versions.server),
            Err(_) => Ok(()),
        }
    };
    futures_util::future::try_join_all(members.map(ask)).await.map(drop)
}

pub(crate) fn check_release(id: u64, peer_urls: &[String], release: &str) -> Result<(), String> {
    if release.is_empty() || Version::parse(release).is_some_and(|release| release >= Version::OLDEST_PEER) {
        return Ok(());
    }
    Err(format!(
        "member {id:x} at {} runs etcd {release}, which cannot run beside lockstepd: that etcd would stop at \
         Lockstep's log entries and not start again. Every other member must run etcd 3.5 or newer, or lockstepd: \
         upgrade them first, or stop the whole cluster and convert every member's data with `lockstepctl import`",
        peer_urls.join(",")
    ))
}

/// Checks that this member can join the cluster of `members`. If none has reported the cluster version, returns why.
/// None may report a cluster version later than this member supports, and none may run a release older than
/// [`Version::OLDEST_PEER`].
pub(crate) async fn check_versions(peers: Peers<'_>, members: &[Member]) -> Result<Option<String>, String> {
    let (mut fits, mut has_answer, mut silence) = (false, false, String::new());
    let asking = members.iter().map(|member| peers.version(&member.peer_urls, VERSION_TIMEOUT));
    for (member, answer) in members.iter().zip(futures_util::future::join_all(asking).await) {
        let Ok(versions) = answer.map_err(|error| silence = error.to_string()) else { continue };
        has_answer = true;
        check_release(member.id, &member.peer_urls, &versions.server)?;
        // The cluster may not have decided on a version yet.
        let Some(cluster) = Version::parse(&versions.cluster) else { continue };
        if !(Version::LOWEST..=Version::OWN).contains(&cluster) {
            let id = format!("{:x}", member.id);
            warn!(
                "remote-member-id" = %id, "remote-member-cluster-version" = %versions.cluster,
                "cluster version of remote member is not compatible"
            );
            return Err(INCOMPATIBLE.to_owned());
        }
        fits = true;
    }
    Ok((!fits).then(|| match has_answer {
        true => format!("{INCOMPATIBLE}: its members have not decided on a cluster version yet"),
        false => format!("no member of the cluster has answered: {silence}"),
    }))
}
