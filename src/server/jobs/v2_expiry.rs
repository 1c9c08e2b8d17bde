//! Removes the keys of the v2 API whose TTL is over, at the times that [`Expiry`] decides.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::jobs::v2_expiry::{Expiry, step};
use lockstep_core::mutation;

use crate::environment;
use crate::node::Node;

/// Runs until the member stops. Does nothing while no key has a TTL.
pub(crate) async fn run(node: Arc<Node>) {
    let (mut next, mut leader, mut stopping) = (node.v2.watch_expiry(), node.watch_leader(), node.watch_stopping());
    let mut expiry = Expiry::default();
    loop {
        expiry.changed(*next.borrow_and_update());
        let leads = *leader.borrow_and_update() == node.member_id || mutation!(V2ExpiryByFollowers);
        let (request, wait_ms) = step(&mut expiry, (node.now(), environment::unix_ns()), leads, &node.membership());
        match request {
            Some(request) if mutation!(V2ExpiryByFollowers) => node.propose_and_forget(request),
            Some(request) => node.propose_in_term(node.status().term, vec![request]),
            None => {}
        }
        let due = async {
            match wait_ms {
                Some(wait_ms) => tokio::time::sleep(Duration::from_millis(wait_ms)).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => return,
            _ = next.changed() => {}
            _ = leader.changed() => {}
            _ = due => {}
        }
    }
}
