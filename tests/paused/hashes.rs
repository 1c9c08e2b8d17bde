//! Asking several members for their hashes.

use std::cell::RefCell;

use lockstep_host::client::hashes::ask_one_etcd_at_a_time;

#[tokio::test]
async fn only_etcds_wait_for_each_other() {
    let events = &RefCell::new(Vec::new());
    let ask = |name: &'static str| async move {
        events.borrow_mut().push(name);
        tokio::task::yield_now().await;
        events.borrow_mut().push("answer");
        name
    };
    let members = ["etcd 1", "etcd 2", "lockstep"];
    assert_eq!(ask_one_etcd_at_a_time(members, |name| name.starts_with("etcd"), ask).await, members);
    assert_eq!(events.borrow()[..3], ["etcd 1", "lockstep", "answer"]);
}
