//! `--data-check-interval`: logs what [`DataCheckJob`] finds, stops an outvoted member, and answers its peers' checks.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::jobs::corruption::Hashed;
use lockstep_core::member::jobs::data_check::{self, BESIDE_ETCD_CHECKS_MS, DataCheckJob, Finding, HashKind};
use lockstep_core::member::jobs::routine::Note;
use lockstep_core::member::repair::DOCTOR;
use tokio::time::sleep;
use tracing::{debug, error, info, warn};

use super::corruption::{REPLICA_DIFFERS, peer_hash};
use super::routine::{self, PeerAnswer, whole_ms};
use crate::node::threads::Fatal;
use crate::node::{Clearance, Node};
use crate::peer::PeerHash;
use crate::pool::blocking::run_hash;

/// Fewer rounds without a result are normal, as during a compaction or an election.
const WARNED_ROUNDS: u32 = 8;

/// Runs until the member stops. `has_etcd_checks`: a flag makes the leader raise the alarm for a member that differs.
pub(crate) async fn run(node: Arc<Node>, interval: Duration, has_etcd_checks: bool, give_up: Fatal) {
    let shown = |ids: Vec<u64>| Vec::from_iter(ids.iter().map(|id| format!("{id:x}"))).join(", ");
    let log = |note, _: &[PeerAnswer]| {
        let Note::DataChecked(finding) = note else { return };
        match finding {
            Finding::Confirmed { differing } if differing.is_empty() => {
                info!("a majority of the voters has the data of this member");
            }
            Finding::Confirmed { differing } => error!(
                members = shown(differing),
                "these members have other data than the majority. An etcd does not stop by itself: stop it, and \
                 replace it"
            ),
            Finding::Suspected { differing } => warn!(
                members = shown(differing),
                "these members seem to have other data than this one, so all voters are asked to hash their stores"
            ),
            Finding::Outvoted { .. } if node.is_replica() => give_up(REPLICA_DIFFERS.to_owned()),
            Finding::Outvoted { by } => give_up(format!(
                "the data of this member differs from that of the majority ({}), as after restores of different \
                 backups. Keep this directory, which may have writes that they lack",
                shown(by)
            )),
            Finding::Split { differing } => error!(
                members = shown(differing),
                "these members have other data than this one, and no majority shows which is right, so the voters \
                 raise the alarm CORRUPT; {DOCTOR}"
            ),
            Finding::Undecided { rounds: WARNED_ROUNDS } if node.membership().has_etcd() => info!(
                "the data of this member can be compared with that of etcds after two compactions; `lockstepctl \
                 import --check` compares it at once"
            ),
            Finding::Undecided { rounds: WARNED_ROUNDS.. }
                if node.status().leader != 0 && !node.membership().has_etcd() =>
            {
                warn!("the data of this member cannot be compared with that of a majority yet; {DOCTOR}");
            }
            Finding::Undecided { rounds } => debug!(rounds, "the comparison of the data has no result yet"),
        }
    };
    let first_pause_ms = if has_etcd_checks { BESIDE_ETCD_CHECKS_MS } else { 0 };
    let hashes = node.views.compaction_hashes().clone();
    routine::run(&node, DataCheckJob::new(node.member_id, whole_ms(interval), first_pause_ms, hashes), sleep, log)
        .await;
}

/// The error is the text for the peer.
pub(crate) async fn answer(node: &Arc<Node>, revision: i64, kind: HashKind) -> Result<PeerHash, String> {
    if revision == 0 {
        node.confirm().await.map_err(|error| error.to_string())?;
    }
    let view = node.newest(Clearance::MEMBER);
    let hashed = run_hash(move || data_check::hash(&view, revision, kind)).await.ok().flatten();
    let Hashed { kv, revision } = hashed.ok_or("the store lacks that revision, or awaits a repair")?;
    Ok(peer_hash(node, kv, revision))
}
