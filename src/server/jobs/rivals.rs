//! Stops a forced member that is alone, if another survivor of its cluster was forced too, and is to stay.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockstep_core::member::life_cycle::force::{RIVAL_PAUSE_MS, yields};
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::repair::files::Files;
use tracing::error;

use crate::node::Node;
use crate::peer::repair::sight;
use crate::pool::blocking::run_blocking;

/// Runs until the member stops.
pub(crate) async fn watch(node: Arc<Node>, files: Files) {
    let urls = run_blocking(move || files.rivals()).await.unwrap_or_default();
    let local = Local { member_id: node.member_id, cluster_id: node.cluster_id };
    let mut memberships = node.watch_membership();
    while !urls.is_empty()
        && memberships.wait_for(|membership| membership.members().count() == 1).await.is_ok()
        && !node.is_stopping()
    {
        let sightings = join_all(urls.iter().map(|url| sight(&node.dialer, url))).await;
        let membership = node.membership();
        if let Some((url, _)) = urls.iter().zip(&sightings).find(|(url, it)| yields(local, &membership, url, it)) {
            error!(
                "remote-peer-url" = url,
                "another survivor of this member's cluster was forced too, and only one may serve; this member stops, \
                 and its files keep the writes that it has acknowledged"
            );
            node.lifecycle.set_left_out();
            return node.leave();
        }
        tokio::time::sleep(Duration::from_millis(RIVAL_PAUSE_MS)).await;
    }
}
