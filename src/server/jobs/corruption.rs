//! Finds corruption by comparing the hashes of the members' histories. With `--initial-corrupt-check`, a member
//! compares hashes before it serves clients, and does not start if its hash differs. With `--corrupt-check-time`,
//! the leader compares hashes periodically, and raises the alarm `CORRUPT` for a member whose hash differs. While
//! this alarm is raised, the cluster refuses writes, compactions, and requests to grant or revoke a lease.
//!
//! This module hashes, asks peers and logs. [`corruption`] decides.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::corruption::{
    self, Answers, CompactionCheck, Comparison, Hashed, Input, Mismatch, PeriodicCheck, Rule, Step, Verdict, compare,
};
use lockstep_core::member::membership::Membership;
use lockstep_core::mvcc::read::{Error as StoreError, Read};
use lockstep_core::mvcc::{HashKv, View, read_newest};
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::node::{Clearance, Node};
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
        let hash = |view: &Arc<View>| Ok((node.views.compaction_hashes().hash_kv(view, revision)?, view.rev()));
        read_newest(|| node.newest(Clearance::MEMBER), hash)
    })
    .await
    .unwrap_or_else(|e| Err(StoreError::Storage(e.to_string())))
}

/// The hash of the whole history, and whether it may be compared.
fn own_hash(view: &View) -> Result<(HashKv, bool), StoreError> {
    view.hash_kv(0).map(|hash| (hash, corruption::is_comparable(view, hash)))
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
    let ours = run_blocking(move || own_hash(&view)).await.map_err(|e| e.to_string())?;
    let (hash, has_one_hash) =
        ours.map_err(|e| format!("{local} failed to fetch hash ({e}); check this member's disk"))?;
    let mut differ = Vec::new();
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
    let (mut check, mut step) = PeriodicCheck::begin(node.member_id);
    let findings = loop {
        let input = match step {
            Step::Hash => {
                let node = node.clone();
                let ours =
                    run_blocking(move || read_newest(|| node.newest(Clearance::MEMBER), |view| own_hash(view))).await;
                let (kv, true) = ours.map_err(|e| e.to_string())?.map_err(|e| e.to_string())? else { return Ok(()) };
                Input::Hashed(Hashed { kv, revision: kv.hash_revision })
            }
            Step::AskPeers { revision } => Input::Peers(hashes(&ask_own_peers(node, revision).await)),
            Step::CatchUp => {
                node.confirm().await.map_err(|e| e.to_string())?;
                Input::CaughtUp
            }
            Step::Done(findings) => break findings,
        };
        step = check.step(input);
    };
    findings.mismatches.iter().for_each(log_mismatch);
    info!("number-of-peers-checked" = findings.checked, "finished peer corruption check");
    match findings.corrupt() {
        Some(id) => raise(node, id).await,
        None => Ok(()),
    }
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
pub(crate) async fn check_compactions(node: Arc<Node>, interval: Duration) {
    let mut stopping = node.watch_stopping();
    let mut check = CompactionCheck::new(node.member_id);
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
        let (mut count, mut next) = (0, check.begin(node.views.compaction_hashes().comparable()));
        while let Some(question) = next {
            tokio::time::sleep(Duration::from_millis(question.pause_ms)).await;
            let revision = question.ours.hash_revision;
            let asked = ask_own_peers(&node, revision).await;
            log_skipped(&id, question.ours, &asked);
            let verdict;
            (verdict, next) = check.answered(&hashes(&asked));
            count += usize::from(verdict != Verdict::Undecided);
            report(&node, revision, asked.len(), verdict).await;
        }
        info!("number-of-hashes-checked" = count, "finished compaction hash check");
    }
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

/// Logs the verdict on the compaction to `revision`, and raises its alarms.
async fn report(node: &Node, revision: i64, peers: usize, verdict: Verdict) {
    match verdict {
        Verdict::Undecided => {}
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
                if let Err(error) = raise(node, id).await {
                    return warn!(revision, error, "failed to check the hash of a compaction");
                }
            }
        }
    }
}

async fn raise(node: &Node, id: u64) -> Result<(), String> {
    let raised = node.propose(&Caller::Member, corruption::alarm(id)).await;
    raised.map(drop).map_err(|e| format!("raising the alarm for {id:x}: {e}"))
}

fn hashed(PeerHash { hash, compact_revision, hash_revision, revision, .. }: PeerHash) -> Hashed {
    Hashed { kv: HashKv { hash, compact_revision, hash_revision }, revision }
}

fn hashes(asked: &[PeerAnswer]) -> Answers {
    asked.iter().map(|peer| (peer.id, peer.answer.as_ref().ok().copied().map(hashed))).collect()
}

async fn ask_own_peers(node: &Node, revision: i64) -> Vec<PeerAnswer> {
    ask_peers(node.peers(), &node.membership(), node.member_id, revision, node.request_timeout).await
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
                // The text names keys, and a peer port may be open to strangers.
                StoreError::Storage(_) => "the store cannot be read: see the log of that member".to_owned(),
                other => other.to_string(),
            })
        }
    }
}
