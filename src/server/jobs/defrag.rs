//! `--auto-defrag`: logs what [`DefragJob`] decides.

use std::sync::Arc;

use lockstep_core::member::jobs::defrag::{DefragJob, TURN_LEASE, Turn};
use lockstep_core::member::jobs::routine::Note;
use tracing::{info, warn};

use super::routine::{self, PeerAnswer};
use crate::node::Node;
use crate::pool::beat;

/// Runs until the member stops. `stops_serving` is `StopGRPCServiceOnDefrag`.
pub(crate) async fn run(node: Arc<Node>, stops_serving: bool) {
    let log = |note, _: &[PeerAnswer]| {
        let Note::Defragments(file, turn) = note else { return };
        if turn == Turn::Occupied {
            warn!(lease = format!("{TURN_LEASE:016x}"), "not waiting for a turn: a client seems to hold its lease");
        }
        info!("file-bytes" = file.file_bytes, "data-bytes" = file.data_bytes, "defragmenting automatically");
    };
    routine::run(&node, DefragJob::new(node.member_id, stops_serving), beat::sleep_about, log).await;
}
