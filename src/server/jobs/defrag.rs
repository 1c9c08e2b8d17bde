//! `--auto-defrag`: defragments the store when [`AutoDefrag`] says so, and it is this member's turn.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::defrag::{AutoDefrag, INTERVAL_MS, TURN_LEASE};
use tracing::{info, warn};

use crate::auth::caller::Caller;
use crate::node::{Clearance, Node};
use crate::pool::beat;
use crate::pool::blocking::run_blocking;

/// Runs until the member stops. `store` is the path of the store's file, `stops_serving` is `StopGRPCServiceOnDefrag`.
pub(crate) async fn run(node: Arc<Node>, store: PathBuf, stops_serving: bool) {
    let mut defrag = AutoDefrag::default();
    while !node.is_stopping() {
        beat::sleep_about(Duration::from_millis(INTERVAL_MS)).await;
        let path = store.clone();
        // The file can be longer than the space that it takes.
        let Ok(Ok(file_bytes)) = run_blocking(move || Ok::<_, std::io::Error>(path.metadata()?.blocks() * 512)).await
        else {
            continue;
        };
        let data_bytes = node.newest(Clearance::MEMBER).packed_size_bytes();
        let Some(turn) = defrag.check(node.now(), file_bytes, data_bytes).filter(|_| node.lag().is_none()) else {
            continue;
        };
        let turn_s = turn.lease_grant.as_ref().map_or(0, |grant| grant.ttl);
        let has_lease = match node.propose(&Caller::Member, turn).await {
            // The second answer is that of a grant which has taken effect.
            Ok(_) | Err(EtcdError::NoSpaceLeft) => true,
            // The alarm refuses leases, and the writes that turns protect. A full disk has no space for the copy.
            Err(EtcdError::NoSpace) if !node.space.disk().is_lacking() => {
                // Members that stop serving for it go in the order of their IDs.
                let place = node.membership().members().filter(|member| member.id <= node.member_id).count();
                if stops_serving && !defrag.refused(node.now(), turn_s, place) {
                    continue;
                }
                false
            }
            Err(error) => {
                let held = node.leases.granted_ttl_s(TURN_LEASE).filter(|_| error == EtcdError::LeaseExists);
                if !held.is_some_and(|ttl_s| defrag.refused(node.now(), ttl_s, node.membership().members().count())) {
                    continue;
                }
                warn!(lease = format!("{TURN_LEASE:016x}"), "not waiting for a turn: a client seems to hold its lease");
                false
            }
        };
        info!("file-bytes" = file_bytes, "data-bytes" = data_bytes, "defragmenting automatically");
        // An error is in the log.
        let _ = node.defragment().await;
        if let Some(end) = defrag.finished(node.now()).filter(|_| has_lease) {
            // Otherwise the lease expires.
            let _ = node.propose(&Caller::Member, end).await;
        }
    }
}
