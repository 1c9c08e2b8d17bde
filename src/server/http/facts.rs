//! What a member tells about itself in both `/status.json` and `/lockstep/recovery`, for `lockstepctl doctor`.

use lockstep_core::member::life_cycle::recovery::{Facts, Settings, Stranger};
use lockstep_core::member::membership::history::History;
use lockstep_core::member::membership::replica;
use lockstep_core::member::repair::check_access;
use lockstep_host::os::memory;
use lockstep_host::text::time::unix_ms;

use crate::node::{Clearance, Node};
use crate::peer::Transport;

/// Only the leader knows how far the others are. Any other member knows how far the leader was at its last heartbeat.
pub(crate) fn lag_entries(node: &Node, id: u64, is_reachable: bool) -> Option<u64> {
    let raft = node.shown_status();
    let newest = raft.commit.max(node.cluster.standing().leader_applied);
    match node.cluster.progress(id).filter(|_| raft.leader == node.member_id) {
        // It was away before this leader was elected.
        Some((0, _)) if !is_reachable => None,
        // A cut-off replica must not look current only because nobody writes.
        Some((matched, last)) if !is_reachable && matched >= last && replica::is_replica(&node.membership(), id) => {
            None
        }
        Some((matched, last)) => Some(last.saturating_sub(matched)),
        None => (id == node.member_id && raft.leader != 0).then(|| newest.saturating_sub(raft.applied)),
    }
}

/// Waits for no disk.
pub(crate) fn facts(node: &Node, transport: &Transport, settings: &Settings) -> Facts {
    let seen = node.upkeep.seen();
    let stranger =
        |(id, history): (u64, History)| Stranger { member_id: format!("{id:x}"), history: history.to_string() };
    let repaired_s = Some(node.telemetry.last_repair_unix_s()).filter(|unix_s| *unix_s > 0);
    Facts {
        settings: settings.clone(),
        strangers: transport.strangers().into_iter().map(stranger).collect(),
        db_size_bytes: node.newest(Clearance::MEMBER).size_bytes(),
        disk_free_bytes: seen.free_bytes[0],
        log_disk_free_bytes: seen.free_bytes[1],
        heap_bytes: memory::heap_bytes(),
        memory_limit_bytes: memory::limit_bytes(),
        files_lost: seen.files_lost,
        are_files_replaced: seen.are_files_replaced,
        store_damage: seen.store_damage,
        store_verified_age_ms: seen.store_verified.map(|began| began.elapsed().as_millis() as u64),
        log_damage: seen.log_damage,
        log_verified_age_ms: Some(seen.log_verified.elapsed().as_millis() as u64),
        repair_age_ms: repaired_s.map(|unix_s| unix_ms().saturating_sub(unix_s.saturating_mul(1_000))),
        repairs_refused: check_access(node.auth().is_enabled(), settings.demands_certificates).err().map(str::to_owned),
        ..Facts::of_history(node.membership().history())
    }
}
