//! Finds corruption by comparing the hashes of the members' histories. With `--initial-corrupt-check`, a member
//! compares hashes before it serves clients, and does not start if its hash differs. With `--corrupt-check-time`,
//! the leader compares hashes periodically, and raises the alarm `CORRUPT` for a member whose hash differs. While
//! this alarm is raised, the cluster refuses writes, compactions, and requests to grant or revoke a lease. So a replica
//! is left out. It runs the periodic checks for itself, and stops if its data differs.
//!
//! This module starts the checks, and logs their results. [`corruption`] decides.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::corruption::{self, Comparison, Mismatch, Rule, Verdict, compare, hash_for_check};
use lockstep_core::member::jobs::routine::{CompactionCheckJob, Note, PeriodicCheckJob};
use lockstep_core::member::membership::Membership;
use lockstep_core::member::repair::with_doctor;
use lockstep_core::mvcc::read::{Error as StoreError, Read};
use lockstep_core::mvcc::{HashKv, View, read_newest};
use tokio::time::sleep;
use tracing::{info, warn};

use super::routine::{self, PeerAnswer, ask_peers, hashed, whole_ms};
use crate::node::threads::Fatal;
use crate::node::{Clearance, Node};
use crate::peer::{HashError, PeerHash, Peers};
use crate::pool::blocking::run_hash;

pub(crate) const REPLICA_DIFFERS: &str = "the data of this replica differs from that of the voters. Either its store \
    is corrupt, or they have lost acknowledged writes, as after a start from an old copy. Keep this directory, which \
    may have these writes";

const COMPARED_NOTHING: &str = "corruption check has compared nothing: no peer has a comparable hash";

/// Returns the hash of the history up to `revision` (inclusive), or of the whole history if `revision` is 0. As in
/// etcd, this is the hash from before the compaction if `revision` was compacted recently. Also returns the newest
/// revision of the store.
pub(crate) async fn hash_kv(node: &Arc<Node>, revision: i64) -> Result<(HashKv, i64), StoreError> {
    match node.views.compaction_hashes().at(revision) {
        Some(kept) => Ok((kept, node.newest(Clearance::MEMBER).rev())),
        None => hash_by(node, move |view| hash_for_check(view, revision)).await,
    }
}

async fn hash_by(
    node: &Arc<Node>,
    hash: impl Fn(&View) -> Result<HashKv, StoreError> + Send + 'static,
) -> Result<(HashKv, i64), StoreError> {
    let node = node.clone();
    run_hash(move || {
        let hash = |view: &Arc<View>| Ok((hash(view)?, view.rev()));
        read_newest(|| node.newest(Clearance::MEMBER), hash)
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
    let own_hash = move || hash_for_check(&view, 0).map(|hash| (hash, corruption::is_comparable(&view, hash)));
    let ours = run_hash(own_hash).await.map_err(|e| e.to_string())?;
    let (hash, has_one_hash) =
        ours.map_err(|e| format!("{local} failed to fetch hash ({e}); check this member's disk"))?;
    let mut differ = Vec::new();
    let mut agree = 0;
    for PeerAnswer { id, urls, answer } in ask_peers(peers, membership, member_id, revision, limit).await {
        let peer = format!("{id:x}");
        match answer {
            Ok(theirs) if theirs.hash != hash.hash => {
                let is_comparable = has_one_hash && compare(hash, hashed(theirs).kv) == Comparison::Different;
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
            Ok(_) => agree += 1,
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
        return Err(with_doctor(format!("{local} found data inconsistency with peers ({})", differ.join(", "))));
    }
    match agree {
        0 if membership.members().count() == 1 => info!("local-member-id" = %local, "initial {COMPARED_NOTHING}"),
        0 => warn!("local-member-id" = %local, "initial {COMPARED_NOTHING}"),
        _ => info!("local-member-id" = %local, "initial corruption checking passed; no corruption"),
    }
    Ok(())
}

/// Compares the hashes of all members periodically, while this member is the leader. Runs until the member stops.
pub(crate) async fn check_every(node: Arc<Node>, interval: Duration, give_up: Fatal) {
    let local = format!("{:x}", node.member_id);
    info!("local-member-id" = %local, interval = ?interval, "enabled corruption checking");
    let log = |note, _: &[PeerAnswer]| match note {
        Note::HashesCompared(findings) => {
            findings.mismatches.iter().for_each(log_mismatch);
            if findings.checked == 0 {
                info!("periodic {COMPARED_NOTHING}");
            }
            info!("number-of-peers-checked" = findings.checked, "finished peer corruption check");
        }
        Note::ReplicaDiffers => give_up(REPLICA_DIFFERS.to_owned()),
        Note::NotCaughtUp(error) => warn!(%error, "failed to check hash KV"),
        Note::AlarmFailed { member, error } => {
            warn!(error = %format_args!("raising the alarm for {member:x}: {error}"), "failed to check hash KV");
        }
        _ => {}
    };
    routine::run(&node, PeriodicCheckJob::new(node.member_id, whole_ms(interval)), sleep, log).await;
}

fn log_mismatch(&Mismatch { member, rule, ours, theirs }: &Mismatch) {
    let peer = format!("{member:x}");
    match rule {
        Rule::Stable => warn!(
            "revision-1" = ours.revision,
            "compact-revision-1" = ours.kv.compact_revision,
            "hash-1" = ours.kv.hash,
            "revision-2" = theirs.revision,
            "compact-revision-2" = theirs.kv.compact_revision,
            "hash-2" = theirs.kv.hash,
            "found hash mismatch"
        ),
        Rule::Revision => warn!(
            "leader-revision" = ours.revision,
            "follower-revision" = theirs.revision,
            "follower-peer-id" = %peer,
            "revision from follower must be less than or equal to leader's"
        ),
        Rule::CompactRevision => warn!(
            "leader-compact-revision" = ours.kv.compact_revision,
            "follower-compact-revision" = theirs.kv.compact_revision,
            "follower-peer-id" = %peer,
            "compact revision from follower must be less than or equal to leader's"
        ),
        Rule::Hash => warn!(
            "leader-compact-revision" = ours.kv.compact_revision,
            "leader-hash" = ours.kv.hash,
            "follower-compact-revision" = theirs.kv.compact_revision,
            "follower-hash" = theirs.kv.hash,
            "follower-peer-id" = %peer,
            "same compact revision then hashes must match"
        ),
    }
}

/// With the gate `CompactHashCheck`: compares the hashes that the members have kept of their last compactions,
/// periodically and while this member is the leader. Runs until the member stops.
pub(crate) async fn check_compactions(node: Arc<Node>, interval: Duration, give_up: Fatal) {
    let (id, mut count, mut revision) = (format!("{:x}", node.member_id), 0, 0);
    let log = |note, asked: &[PeerAnswer]| match note {
        Note::CompactionCheckBegun => {
            count = 0;
            info!("local-member-id" = %id, timeout = ?node.request_timeout, "starting compact hash check");
        }
        Note::CompactionCompared(ours, verdict) => {
            count += usize::from(verdict != Verdict::Undecided);
            revision = ours.hash_revision;
            log_skipped(&id, ours, asked);
            log_verdict(revision, asked.len(), verdict);
        }
        Note::AlarmFailed { member, error } => {
            let error = format!("raising the alarm for {member:x}: {error}");
            warn!(revision, error, "failed to check the hash of a compaction");
        }
        Note::ReplicaDiffers => give_up(REPLICA_DIFFERS.to_owned()),
        Note::CompactionCheckEnded => info!("number-of-hashes-checked" = count, "finished compaction hash check"),
        _ => {}
    };
    let job = CompactionCheckJob::new(node.member_id, whole_ms(interval), node.views.compaction_hashes().clone());
    routine::run(&node, job, sleep, log).await;
}

/// Logs the peers that have no hash that is comparable to `ours`.
fn log_skipped(local: &str, ours: HashKv, asked: &[PeerAnswer]) {
    for PeerAnswer { id, answer, .. } in asked {
        let reason = match answer {
            Ok(theirs) if compare(ours, hashed(*theirs).kv) != Comparison::Incomparable => continue,
            Ok(theirs) => format!(
                "the peer's CompactRevision {} doesn't match leader's CompactRevision {}",
                theirs.compact_revision, ours.compact_revision
            ),
            Err(error) => error.to_string(),
        };
        warn!("local-member-id" = local, "peer-id" = format!("{id:x}"), reason, "Skipped peer's hash");
    }
}

fn log_verdict(revision: i64, peers: usize, verdict: Verdict) {
    match verdict {
        Verdict::Undecided => {}
        Verdict::Equal if peers == 0 => info!(revision, "a compaction's {COMPARED_NOTHING}"),
        Verdict::Incomplete { checked: 0 } => warn!(revision, "a compaction's {COMPARED_NOTHING}"),
        Verdict::Equal => {
            info!("number-of-peers-checked" = peers, revision, "successfully checked hash on whole cluster");
        }
        Verdict::Incomplete { checked } => warn!(
            "number-of-peers-checked" = checked,
            "number-of-peers" = peers,
            revision,
            "successfully checked hash, but some peers' hash are skipped"
        ),
        Verdict::Corrupt(members) => {
            for id in members {
                let member = format!("{id:x}");
                tracing::error!(revision, "corrupted-member-id" = %member, "Detected compaction hash mismatch");
            }
        }
    }
}

/// Answers a peer's request for this member's hash. If the request is refused, the error is the text for the peer.
///
/// A replica asks for revision 0, and relies on an answer that includes all writes before its question.
pub(crate) async fn answer(node: &Arc<Node>, revision: i64) -> Result<PeerHash, String> {
    let hashed = if revision == 0 {
        node.confirm().await.map_err(|error| error.to_string())?;
        // The kept hash would be that of a compaction at revision 0.
        hash_by(node, |view| hash_for_check(view, 0)).await
    } else {
        hash_kv(node, revision).await
    };
    match hashed {
        Ok((hash, newest)) => Ok(peer_hash(node, hash, newest)),
        Err(error) => {
            warn!("requested-revision" = revision, error = %error, "failed to get hashKV");
            Err(match error {
                StoreError::Compacted => EtcdError::Compacted.message().replace("etcdserver: ", ""),
                StoreError::FutureRev => EtcdError::FutureRev.message().replace("etcdserver: ", ""),
                // The text names keys, and a peer port may be open to strangers.
                StoreError::Storage(_) => "the store cannot be read: see the log of that member".to_owned(),
                other => other.to_string(),
            })
        }
    }
}

/// `revision` is the newest one of the store.
pub(super) fn peer_hash(
    node: &Node,
    HashKv { hash, compact_revision, hash_revision }: HashKv,
    revision: i64,
) -> PeerHash {
    let (cluster_id, member_id, raft_term) = (node.cluster_id, node.member_id, node.status().term);
    PeerHash { cluster_id, member_id, revision, raft_term, hash, compact_revision, hash_revision }
}
