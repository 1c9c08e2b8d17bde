//! Removes the keys of the v2 API whose TTL is over. The leader proposes an entry with its time, so that all members
//! remove the same keys.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::v2::expiry_request;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::node::v2::now_ns;

/// The clock is read again after this time at the latest, because it may have been set. An entry that was lost is
/// proposed again after the same time.
const INTERVAL: Duration = Duration::from_millis(500);
/// The minimum time between two entries.
const PAUSE: Duration = Duration::from_millis(50);

/// Runs until the member stops. Does nothing while no key has a TTL.
pub(crate) async fn run(node: Arc<Node>) {
    let (mut expiry, mut leader, mut stopping) = (node.v2.watch_expiry(), node.watch_leader(), node.watch_stopping());
    loop {
        let (next, leads) = (*expiry.borrow_and_update(), *leader.borrow_and_update() == node.member_id);
        let due = async {
            match next.filter(|_| leads) {
                Some(at) => sleep(Duration::from_nanos(at.saturating_sub(now_ns()).max(0) as u64).min(INTERVAL)).await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = stopping.wait_for(|stopping| *stopping) => return,
            _ = expiry.changed() => continue,
            _ = leader.changed() => continue,
            _ = due => {}
        }
        if let Some(request) = expiry_request(next, now_ns())
            && node.membership().all_apply(Generation::V2Keys)
        {
            let request = InternalRaftRequest { v2: Some(Box::new(request)), ..Default::default() };
            node.propose_in_term(node.status().term, vec![request]);
            sleep(PAUSE).await;
            // An error means that the member is stopping.
            let _ = timeout(INTERVAL, expiry.changed()).await;
        }
    }
}
