//! The service `Lock` sends several requests for a client, and users may change between them.

use lockstep::proto::authpb::permission::Type::Readwrite;
use lockstep::proto::etcdserverpb::*;
use serde_json::{Value, json};

use super::{add_user, allow, cluster, get, with_alice};
use crate::api::gateway::ask;
use crate::util::cluster::Kind;
use crate::util::wait::eventually;

#[test]
fn a_client_that_waits_for_a_lock_survives_a_change_of_users() {
    let cluster = cluster(Kind::Lockstepd, 1).expect("a member");
    let (root, alice) = with_alice(&cluster);
    allow(&root, "r", Readwrite, "l/", "l0").expect("a permission");
    let url = cluster.members[0].client_url();
    let login = alice.authenticate(AuthenticateRequest { name: "alice".into(), password: "alice".into() });
    let header = format!("Authorization: {}\r\n", login.expect("a login").token);
    let call = |path: &str, body: Value| ask(&url, "POST", path, &header, body.to_string().as_bytes());
    let lock = || call("/v3/lock/lock", json!({ "name": "bA==" }));

    let first = lock();
    assert_eq!(first.status, 200, "{first:?}");
    std::thread::scope(|scope| {
        let second = scope.spawn(lock);
        let queue = || root.range(get("l/", "l0")).expect("a range").kvs;
        eventually("both are in the queue", || queue().len() == 2);
        add_user(&root, "bob").expect("a user");
        let owner = queue().into_iter().min_by_key(|kv| kv.create_revision).expect("the first key");
        root.delete_range(DeleteRangeRequest { key: owner.key, ..Default::default() }).expect("a deletion");
        let second = second.join().expect("a response");
        assert_eq!(second.status, 200, "{second:?}");
    });
}
