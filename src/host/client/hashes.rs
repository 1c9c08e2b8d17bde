//! Asks several members for the hashes of their stores.

use std::future::Future;

use futures_util::future::join_all;
use tokio::sync::Mutex;

/// Runs `ask` for all members, and returns the answers in their order. An etcd serves no request while it hashes its
/// store, so only one etcd is asked at a time, and the others keep serving.
pub async fn ask_one_etcd_at_a_time<M, F: Future>(
    members: impl IntoIterator<Item = M>,
    is_etcd: impl Fn(&M) -> bool,
    ask: impl Fn(M) -> F,
) -> Vec<F::Output> {
    let etcd_turn = &Mutex::new(());
    let in_turn = |member| {
        let needs_turn = is_etcd(&member);
        let asking = ask(member);
        async move {
            let _turn = if needs_turn { Some(etcd_turn.lock().await) } else { None };
            asking.await
        }
    };
    join_all(members.into_iter().map(in_turn)).await
}
