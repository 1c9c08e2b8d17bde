//! `--replica`: keeps the cluster informed of this member's role, and handles its times without a leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_core::member::jobs::corruption::{Comparison, Landmark, Reached, compare_replica};
use lockstep_core::member::leaderless::STREAM_ELECTIONS;
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::membership::{Member, replica};
use lockstep_core::wal;
use tokio::time::sleep;
use tracing::{info, warn};

use super::corruption::REPLICA_DIFFERS;
use super::routine::hashed;
use super::versions;
use crate::node::threads::Fatal;
use crate::node::{Clearance, Node};
use crate::peer::Transport;
use crate::pool::blocking::{run_blocking, run_hash};

/// Each check makes the voters hash their stores. So that a link that flaps causes little work, a pause follows that
/// is this many times as long.
const CHECK_REST: u32 = 10;
/// The time for a voter to hash a large store.
const HASH_LIMIT: Duration = Duration::from_secs(120);
const UNCHECKED: &str = "this replica has the voters' data now, but its former log could not be compared, as after a \
                         snapshot. If the voters have returned to old copies, writes since then may be lost here, too";

/// Call this once the member has published its attributes. Runs until the member stops.
pub(crate) async fn keep_role(node: Arc<Node>, name: String, client_urls: Vec<String>) {
    let (mut memberships, mut stopping) = (node.watch_membership(), node.watch_stopping());
    let mut before = Vec::new();
    loop {
        let membership = memberships.borrow_and_update().clone();
        let Some(own) = membership.member(node.member_id) else { return };
        if !own.is_learner {
            return warn!("this member is a voter: remove --replica, or it returns without a vote if it has to rejoin");
        }
        let unaware = Vec::from_iter(replica::unaware(&membership).filter(|it| *it != own).map(Member::shown));
        if !replica::has_flag(&membership, own.id) || before.iter().any(|member| !unaware.contains(member)) {
            // A store that an unaware member has written lacks the role. So does each snapshot of it.
            versions::publish(&node, &name, &client_urls, Generation::NEWEST).await;
        } else if unaware != before {
            warn!(
                members = unaware.join(", "),
                "these members may run etcd, and then take this replica for an ordinary learner: \
                 it counts against their --max-learners, and their --auto-promote-learners gives it a vote"
            );
        }
        before = unaware;
        tokio::select! {
            biased;
            changed = memberships.changed() => if changed.is_err() { return },
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}

/// Returns when a replica that has served before finds no leader after its start. Its site may have no other member.
pub(crate) async fn until_cut_off(node: &Node, election: Duration) {
    loop {
        sleep(election * STREAM_ELECTIONS as u32).await;
        let has_served = node.is_replica() && node.membership().has_announced(node.member_id);
        if has_served && node.status().leader == 0 {
            return warn!("this replica finds no leader, and serves what it has: serializable reads and watches");
        }
    }
}

/// Compares a replica's data with the voters' whenever a majority of them has connected anew. Voters that have returned
/// to old copies meanwhile use their terms again, so the logs can seem to match.
pub(crate) async fn check_returns(
    node: Arc<Node>,
    transport: Transport,
    log: wal::Reader,
    election: Duration,
    give_up: Fatal,
) {
    // A replica without a log gets all of its data from the voters. After a crash, its store alone may look empty.
    let mut checked_at = (node.status().last_index == 0).then(|| Instant::now() + election);
    node.upkeep.note_break(node.status().commit);
    // Breaks before this index have been checked. One at index 0 has no data to compare.
    let mut checked_commit = 1;
    while !node.is_stopping() {
        let membership = node.membership();
        let voters = Vec::from_iter(membership.voters());
        let connected = Vec::from_iter(voters.iter().filter_map(|voter| transport.unbroken_since(voter.id)));
        let have_stayed = connected.iter().filter(|since| Some(**since) <= checked_at).count();
        let is_due = 2 * have_stayed <= voters.len() && 2 * connected.len() > voters.len();
        // The answer of an etcd may lack the newest writes.
        let applies =
            replica::is_replica(&membership, node.member_id) && replica::unaware(&membership).next().is_none();
        if is_due && applies && node.confirm().await.is_ok() {
            let (asked_at, log, commits) = (Instant::now(), log.clone(), node.upkeep.commits_at_breaks());
            let is_released = commits.range(checked_commit..).any(|commit| *commit < log.first_index());
            let commit = node.status().commit;
            let finding = move || Vec::from_iter(commits.into_iter().filter_map(|it| Landmark::before(&log, it)));
            let landmarks = run_blocking(finding).await.unwrap_or_default();
            match compare_with_majority(&node, &voters, &landmarks).await {
                Comparison::Equal => {
                    if is_released {
                        warn!("{UNCHECKED}");
                    } else {
                        info!(took = ?asked_at.elapsed(), "the data of this replica equals that of the voters");
                    }
                    (checked_at, checked_commit) = (Some(asked_at), commit);
                }
                Comparison::Different => return give_up(REPLICA_DIFFERS.to_owned()),
                Comparison::Incomparable => {}
            }
            sleep((asked_at.elapsed() * CHECK_REST).min(HASH_LIMIT).max(election)).await;
        }
        sleep(election / 10).await;
    }
}

async fn compare_with_majority(node: &Arc<Node>, voters: &[&Member], landmarks: &[Landmark]) -> Comparison {
    let mut results = Vec::new();
    for voter in voters {
        let result = compare_with(node, voter, landmarks).await.unwrap_or_else(|error| {
            warn!("remote-peer-id" = %format_args!("{:x}", voter.id), error, "failed to check hash KV");
            Comparison::Incomparable
        });
        results.push(result);
        if 2 * results.iter().filter(|other| **other == result).count() > voters.len() {
            return result;
        }
    }
    Comparison::Incomparable
}

async fn compare_with(node: &Arc<Node>, voter: &Member, landmarks: &[Landmark]) -> Result<Comparison, String> {
    let before = Reached::by(&node.newest(Clearance::MEMBER));
    let answer =
        node.peers().hash_for_replica(voter, landmarks, HASH_LIMIT).await.map_err(|error| error.to_string())?;
    let Some(theirs) = answer.map(|hash| hashed(hash).kv) else { return Ok(Comparison::Different) };
    node.confirm().await.map_err(|error| error.to_string())?;
    let after = node.newest(Clearance::MEMBER);
    let compared = run_hash(move || compare_replica(before, theirs, &after)).await;
    compared.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
