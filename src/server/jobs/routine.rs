//! Carries out the actions of a periodic job. Its [`Routine`] decides.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::jobs::corruption::{self, Hashed};
use lockstep_core::member::jobs::data_check::{DataAnswer, DataQuestion};
use lockstep_core::member::jobs::defrag::TURN_LEASE;
use lockstep_core::member::jobs::quota::Usage;
use lockstep_core::member::jobs::routine::{Action, Facts, Note, Outcome, Routine};
use lockstep_core::member::membership::{Member, Membership, replica};
use lockstep_core::mvcc::{HashKv, read_newest};
use lockstep_host::client::hashes::ask_one_etcd_at_a_time;
use tokio::time::Sleep;
use tracing::warn;

use crate::auth::caller::Caller;
use crate::environment::{Observation, observe};
use crate::node::{Clearance, Node};
use crate::peer::{HashError, PeerHash, Peers};
use crate::pool::blocking::run_hash;

/// The hash of a peer, or why there is none.
pub(super) struct PeerAnswer {
    pub id: u64,
    pub urls: Vec<String>,
    pub answer: Result<PeerHash, HashError>,
}

/// Runs until the member stops. `log` gets each note, with the last answers of the peers.
pub(super) async fn run(
    node: &Arc<Node>,
    mut job: impl Routine,
    rest: fn(Duration) -> Sleep,
    mut log: impl FnMut(Note, &[PeerAnswer]),
) {
    let (mut action, mut notes, mut asked) = (Action::Rest, Vec::new(), Vec::new());
    let mut stopping = node.watch_stopping();
    loop {
        let outcome = match action {
            Action::Rest => tokio::select! {
                biased;
                () = rest(Duration::from_millis(job.interval_ms())) => Outcome::Due,
                _ = stopping.wait_for(|is_stopping| *is_stopping) => return,
            },
            Action::Propose(request) => Outcome::Answered(node.propose(&Caller::Member, *request).await.map(drop)),
            Action::CatchUp => Outcome::Answered(node.confirm().await.map(drop)),
            Action::Hash => Outcome::Hashed(own_hash(node.clone()).await),
            Action::AskPeers { revision, pause_ms } => {
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                asked =
                    ask_peers(node.peers(), &node.membership(), node.member_id, revision, node.request_timeout).await;
                let answers = asked.iter().map(|peer| (peer.id, peer.answer.as_ref().ok().copied().map(hashed)));
                Outcome::Peers(answers.collect())
            }
            Action::AwaitElection { term, most_ms } => {
                let (mut leaders, led) = (node.watch_leader(), || Some(node.status()).filter(|it| it.leader != 0));
                let elected = async {
                    while led().is_none_or(|status| status.term == term) && leaders.changed().await.is_ok() {}
                };
                tokio::select! {
                    biased;
                    _ = tokio::time::timeout(Duration::from_millis(most_ms), elected) => {}
                    _ = stopping.wait_for(|is_stopping| *is_stopping) => return,
                }
                Outcome::Led(led().map_or(0, |status| status.term))
            }
            Action::AskVoters { questions, limit_ms } => {
                Outcome::Voters(ask_voters(node, questions, Duration::from_millis(limit_ms)).await)
            }
            Action::Compare(round) => {
                let view = node.newest(Clearance::MEMBER);
                Outcome::Compared(run_hash(move || round.compare(&view)).await.unwrap_or_default())
            }
            Action::Measure => Outcome::Measured(node.measure_file().await),
            Action::Defragment => {
                // An error is in the log.
                let _ = node.defragment().await;
                Outcome::Defragmented
            }
        };
        if node.is_stopping() {
            return;
        }
        let facts = Facts {
            now: node.now(),
            leads: node.status().leader == node.member_id,
            alarms: node.raised_alarms(),
            usage: Usage::of(&node.newest(Clearance::MEMBER)),
            tenants: node.fairness.tenants(),
            membership: node.membership(),
            lags: node.lag().is_some(),
            is_disk_full: node.space.disk().is_lacking(),
            turn_ttl_s: node.leases.granted_ttl_s(TURN_LEASE),
        };
        let result = if let Outcome::Answered(result) = outcome { result } else { Ok(()) };
        action = job.step(&facts, outcome, &mut notes);
        observe(|| Observation::JobSteps { facts: &facts, notes: &notes, result });
        notes.drain(..).for_each(|note| log(note, &asked));
    }
}

/// Rounds up, so that no interval becomes 0.
pub(super) fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

pub(super) fn hashed(PeerHash { hash, compact_revision, hash_revision, revision, .. }: PeerHash) -> Hashed {
    Hashed { kv: HashKv { hash, compact_revision, hash_revision }, revision }
}

pub(super) async fn ask_peers(
    peers: Peers<'_>,
    membership: &Membership,
    member_id: u64,
    revision: i64,
    limit: Duration,
) -> Vec<PeerAnswer> {
    let others = Vec::from_iter(replica::witnesses(membership, member_id).filter(|m| !m.peer_urls.is_empty()).cloned());
    let ask = |member: Member| async move {
        let answer = peers.hash_kv(&member, revision, limit).await;
        PeerAnswer { id: member.id, urls: member.peer_urls, answer }
    };
    ask_one_etcd_at_a_time(others, |member| membership.is_etcd(member.id), ask).await
}

async fn ask_voters(node: &Node, questions: Vec<DataQuestion>, limit: Duration) -> Vec<DataAnswer> {
    let membership = &node.membership();
    let ask = |question: DataQuestion| async move {
        let voter = membership.member(question.voter)?;
        let (hash, kind) = node.peers().hash_for_data_check(voter, question.revision, question.kind, limit).await?;
        Some(DataAnswer { question: DataQuestion { kind, ..question }, hashed: hashed(hash) })
    };
    let answers = ask_one_etcd_at_a_time(questions, |question| membership.is_etcd(question.voter), ask).await;
    answers.into_iter().flatten().collect()
}

async fn own_hash(node: Arc<Node>) -> Option<Hashed> {
    let hash = move || read_newest(|| node.newest(Clearance::MEMBER), |view| corruption::own_hash(view));
    match run_hash(hash).await {
        Ok(Ok(hashed)) => return hashed,
        Ok(Err(error)) => warn!(%error, "failed to check hash KV"),
        Err(error) => warn!(%error, "failed to check hash KV"),
    }
    None
}
