//! Finds corruption by comparing the hashes of the members' histories. With `--initial-corrupt-check`, a member
//! compares hashes before it serves clients, and does not start if its hash differs. With `--corrupt-check-time`,
//! the leader compares hashes periodically, and raises the alarm `CORRUPT` for a member whose hash differs. While
//! this alarm is raised, the cluster refuses writes, compactions, and requests to grant or revoke a lease.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::Membership;
use lockstep_core::mvcc::read::{Error as StoreError, Read};
use lockstep_core::mvcc::{HashKv, View, read_newest};
use lockstep_proto::etcdserverpb::AlarmType;
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::node::space::alarm_request;
use crate::node::{Consistency, Node};
use crate::peer::{HashError, PeerHash, Peers};
use crate::pool::blocking::run_blocking;

/// The hash of a peer, or why there is none.
struct PeerAnswer {
    id: u64,
    urls: Vec<String>,
    answer: Result<PeerHash, HashError>,
}

/// Returns the hash of the history up to `revision` (inclusive), or of the whole history if `revision` is 0. As in
/// etcd, this is the hash from before the compaction if `revision` was compacted recently. Also returns the newest
/// revision of the store.
pub(crate) async fn hash_kv(node: &Arc<Node>, revision: i64) -> Result<(HashKv, i64), StoreError> {
    let node = node.clone();
    run_blocking(move || {
        let hash = |view: &Arc<View>| {
            let hash = node.compaction_hashes.at(revision).map_or_else(|| view.hash_kv(revision), Ok);
            Ok((hash?, view.rev()))
        };
        read_newest(|| node.local_view(), hash)
    })
    .await
    .unwrap_or_else(|e| Err(StoreError::Storage(e.to_string())))
}

/// Compares this member's hash with those of its peers, before this member serves clients. The error names the peers
/// whose hashes differ from this member's. Hashes are comparable only between members that are compacted to the same
/// revision.
pub(crate) async fn check_initially(
    view: Arc<View>,
    membership: &Membership,
    member_id: u64,
    peers: Peers<'_>,
    limit: Duration,
) -> Result<(), String> {
    let local = format!("{member_id:x}");
    info!("local-member-id" = %local, timeout = ?limit, "starting initial corruption check");
    let revision = view.rev();
    let hashed = run_blocking(move || view.hash_kv(0)).await.map_err(|e| e.to_string())?;
    let hash = hashed.map_err(|e| format!("{local} failed to fetch hash ({e}); check this member's disk"))?;
    let mut differ = Vec::new();
    for PeerAnswer { id, urls, answer } in ask_peers(peers, membership, member_id, revision, limit).await {
        let peer = format!("{id:x}");
        match answer {
            Ok(theirs) if theirs.hash != hash.hash => {
                let is_comparable = theirs.compact_revision == hash.compact_revision;
                warn!(
                    "local-member-id" = %local,
                    "local-member-revision" = revision,
                    "local-member-compact-revision" = hash.compact_revision,
                    "local-member-hash" = hash.hash,
                    "remote-peer-id" = %peer,
                    "remote-peer-endpoints" = ?urls,
                    "remote-peer-revision" = theirs.revision,
                    "remote-peer-compact-revision" = theirs.compact_revision,
                    "remote-peer-hash" = theirs.hash,
                    "{}",
                    match is_comparable {
                        true => "found different hash values from remote peer",
                        false => "found different compact revision values from remote peer",
                    }
                );
                if is_comparable {
                    differ.push(peer);
                }
            }
            Ok(_) => {}
            Err(error) => {
                let what = match error {
                    HashError::FutureRev => "cannot fetch hash from slow remote peer",
                    HashError::Compacted => "cannot fetch hash from remote peer; local member is behind",
                    HashError::Failed(_) => "cannot fetch hash from remote peer",
                };
                warn!("local-member-id" = %local, "remote-peer-id" = %peer, error = %error, "{what}");
            }
        }
    }
    if !differ.is_empty() {
        return Err(format!(
            "{local} found data inconsistency with peers ({}): compare the hashes of all members (`lockstepctl \
             endpoint hashkv --cluster`); remove the member that differs from the others from the cluster, move its \
             data directory aside, and add it again",
            differ.join(", ")
        ));
    }
    info!("local-member-id" = %local, "initial corruption checking passed; no corruption");
    Ok(())
}

/// Compares the hashes of all members periodically, while this member is the leader. Runs until the member stops.
pub(crate) async fn check_every(node: Arc<Node>, interval: Duration) {
    let local = format!("{:x}", node.member_id);
    info!("local-member-id" = %local, interval = ?interval, "enabled corruption checking");
    let mut stopping = node.watch_stopping();
    loop {
        tokio::select! {
            _ = tokio::time::sleep(interval) => {}
            _ = stopping.changed() => return,
        }
        if node.status().leader == node.member_id
            && let Err(error) = check(&node).await
        {
            warn!(error = %error, "failed to check hash KV");
        }
    }
}

async fn check(node: &Arc<Node>) -> Result<(), String> {
    let (before, revision) = hash_kv(node, 0).await.map_err(|e| e.to_string())?;
    let limit = node.request_timeout;
    let asked = ask_peers(node.peers(), &node.membership(), node.member_id, before.hash_revision, limit).await;
    node.view(&Caller::Member, Consistency::Linearizable).await.map_err(|e| e.to_string())?;
    let (after, newest) = hash_kv(node, 0).await.map_err(|e| e.to_string())?;

    let mut corrupt = None;
    let unchanged = newest == revision && after.compact_revision == before.compact_revision;
    if unchanged && after.hash != before.hash {
        warn!(
            "revision-1" = revision,
            "compact-revision-1" = before.compact_revision,
            "hash-1" = before.hash,
            "revision-2" = newest,
            "compact-revision-2" = after.compact_revision,
            "hash-2" = after.hash,
            "found hash mismatch"
        );
        corrupt = Some(node.member_id);
    }
    let mut checked = 0;
    for PeerAnswer { id, answer, .. } in asked {
        let Ok(theirs) = answer else { continue };
        checked += 1;
        let peer = format!("{id:x}");
        let mut differs = false;
        if theirs.revision > newest {
            warn!(
                "leader-revision" = newest,
                "follower-revision" = theirs.revision,
                "follower-peer-id" = %peer,
                "revision from follower must be less than or equal to leader's"
            );
            differs = true;
        }
        if theirs.compact_revision > after.compact_revision {
            warn!(
                "leader-compact-revision" = after.compact_revision,
                "follower-compact-revision" = theirs.compact_revision,
                "follower-peer-id" = %peer,
                "compact revision from follower must be less than or equal to leader's"
            );
            differs = true;
        }
        if theirs.compact_revision == before.compact_revision && theirs.hash != before.hash {
            warn!(
                "leader-compact-revision" = before.compact_revision,
                "leader-hash" = before.hash,
                "follower-compact-revision" = theirs.compact_revision,
                "follower-hash" = theirs.hash,
                "follower-peer-id" = %peer,
                "same compact revision then hashes must match"
            );
            differs = true;
        }
        if differs {
            corrupt = corrupt.or(Some(id));
        }
    }
    info!("number-of-peers-checked" = checked, "finished peer corruption check");
    match corrupt {
        Some(id) => raise(node, id).await,
        None => Ok(()),
    }
}

/// With the gate `CompactHashCheck`: compares the hashes that the members have kept of their last compactions,
/// periodically and while this member is the leader. Runs until the member stops.
pub(crate) async fn check_compactions(node: Arc<Node>, interval: Duration) {
    let mut stopping = node.watch_stopping();
    // The revision of the last compaction whose hash was the same on all members.
    let mut checked = 0;
    loop {
        tokio::select! {
            _ = tokio::time::sleep(interval) => {}
            _ = stopping.changed() => return,
        }
        if node.status().leader != node.member_id {
            continue;
        }
        let id = format!("{:x}", node.member_id);
        info!("local-member-id" = %id, timeout = ?node.request_timeout, "starting compact hash check");
        let mut count = 0;
        for ours in node.compaction_hashes.newest_after(checked) {
            count += 1;
            match check_compaction(&node, ours).await {
                Ok(Compared::Equal) => checked = ours.hash_revision,
                Ok(Compared::Different) => {}
                // A member that has not hashed its newest compaction yet may have the hash of the one before.
                Ok(Compared::Incomplete) => continue,
                Err(error) => warn!(revision = ours.hash_revision, error, "failed to check the hash of a compaction"),
            }
            break;
        }
        info!("number-of-hashes-checked" = count, "finished compaction hash check");
    }
}

/// The result of comparing the members' hashes of one compaction.
enum Compared {
    Equal,
    /// Equal as far as they are comparable, but some members have no comparable hash.
    Incomplete,
    /// The alarm is raised.
    Different,
}

/// How long the other members get to hash a compaction, before an alarm is raised that names no member.
const HASHING_PAUSE: Duration = Duration::from_secs(1);

/// The members' comparable hashes of one compaction.
struct Hashes {
    by_hash: BTreeMap<u32, Vec<u64>>,
    /// The number of peers that were asked, and of those that have a comparable hash.
    peers: usize,
    checked: usize,
}

impl Hashes {
    async fn collect(node: &Node, ours: HashKv) -> Hashes {
        let (revision, limit) = (ours.hash_revision, node.request_timeout);
        let asked = ask_peers(node.peers(), &node.membership(), node.member_id, revision, limit).await;
        let by_hash = BTreeMap::from([(ours.hash, vec![node.member_id])]);
        let mut hashes = Hashes { by_hash, peers: asked.len(), checked: 0 };
        for PeerAnswer { id, answer, .. } in asked {
            let reason = match answer {
                Ok(theirs) if theirs.compact_revision == ours.compact_revision => {
                    hashes.by_hash.entry(theirs.hash).or_default().push(id);
                    hashes.checked += 1;
                    continue;
                }
                Ok(theirs) => format!(
                    "the peer's CompactRevision {} doesn't match leader's CompactRevision {}",
                    theirs.compact_revision, ours.compact_revision
                ),
                Err(error) => error.to_string(),
            };
            let (local, peer) = (format!("{:x}", node.member_id), format!("{id:x}"));
            warn!("local-member-id" = local, "peer-id" = peer, reason, "Skipped peer's hash");
        }
        hashes
    }

    /// The hash that most of all members have.
    fn majority(&self) -> Option<u32> {
        self.by_hash.iter().find(|(_, ids)| 2 * ids.len() > self.peers + 1).map(|(hash, _)| *hash)
    }

    /// Whether the hashes differ, and the missing ones could tell which member is corrupt.
    fn is_undecided(&self) -> bool {
        self.by_hash.len() > 1 && self.majority().is_none() && self.checked < self.peers
    }
}

/// Compares the hashes that the members have kept of a compaction. The members without a majority get the alarm
/// `CORRUPT`.
async fn check_compaction(node: &Arc<Node>, ours: HashKv) -> Result<Compared, String> {
    let revision = ours.hash_revision;
    let mut hashes = Hashes::collect(node, ours).await;
    if hashes.is_undecided() {
        tokio::time::sleep(HASHING_PAUSE).await;
        hashes = Hashes::collect(node, ours).await;
    }
    let majority = hashes.majority();
    let Hashes { by_hash, peers, checked } = hashes;
    if by_hash.len() == 1 {
        let is_complete = checked == peers;
        match is_complete {
            true => info!("number-of-peers-checked" = checked, revision, "successfully checked hash on whole cluster"),
            false => warn!(
                "number-of-peers-checked" = checked,
                "number-of-peers" = peers,
                revision,
                "successfully checked hash, but some peers' hash are skipped"
            ),
        }
        return Ok(if is_complete { Compared::Equal } else { Compared::Incomplete });
    }
    let corrupt: Vec<u64> = match majority {
        Some(hash) => by_hash.into_iter().filter(|(other, _)| *other != hash).flat_map(|(_, ids)| ids).collect(),
        // Any member may be the corrupt one. As in etcd, the alarm then names none.
        None => vec![0],
    };
    for id in corrupt {
        tracing::error!(revision, "corrupted-member-id" = %format_args!("{id:x}"), "Detected compaction hash mismatch");
        raise(node, id).await?;
    }
    Ok(Compared::Different)
}

async fn raise(node: &Node, id: u64) -> Result<(), String> {
    let raised = node.propose(&Caller::Member, alarm_request(AlarmAction::Activate, id, AlarmType::Corrupt)).await;
    raised.map(drop).map_err(|e| format!("raising the alarm for {id:x}: {e}"))
}

async fn ask_peers(
    peers: Peers<'_>,
    membership: &Membership,
    member_id: u64,
    revision: i64,
    limit: Duration,
) -> Vec<PeerAnswer> {
    let others = membership.members().filter(|m| m.id != member_id && !m.peer_urls.is_empty());
    let asking = others.map(|member| async move {
        let answer = peers.hash_kv(member, revision, limit).await;
        PeerAnswer { id: member.id, urls: member.peer_urls.clone(), answer }
    });
    futures_util::future::join_all(asking).await
}

/// Answers a peer's request for this member's hash. If the request is refused, the error is the text for the peer.
pub(crate) async fn answer(node: &Arc<Node>, revision: i64) -> Result<PeerHash, String> {
    match hash_kv(node, revision).await {
        Ok((hash, newest)) => Ok(PeerHash {
            cluster_id: node.cluster_id,
            member_id: node.member_id,
            revision: newest,
            raft_term: node.status().term,
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
        }),
        Err(error) => {
            warn!("requested-revision" = revision, error = %error, "failed to get hashKV");
            Err(match error {
                StoreError::Compacted => EtcdError::Compacted.message().replace("etcdserver: ", ""),
                StoreError::FutureRev => EtcdError::FutureRev.message().replace("etcdserver: ", ""),
                other => other.to_string(),
            })
        }
    }
}
