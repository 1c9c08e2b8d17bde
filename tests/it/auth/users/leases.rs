//! A stream of keep-alives notices at once when its user loses the right to a lease. It remembers its rights, so each
//! of their changes has to reach it.

use lockstep::proto::authpb::permission::Type::Write;
use lockstep::proto::etcdserverpb::*;

use super::{FLAGS, add_user, allow, error, with_alice};
use crate::util::client::Client;
use crate::util::request::put;
use crate::util::steady;
use crate::util::wait::eventually;

const DENIED: &str = "etcdserver: permission denied";

#[test]
fn a_keep_alive_takes_the_right_to_the_present_keys() {
    // The members hold the log entries of the same puts. Alice uses a member that is not the leader.
    let cluster = steady::three_members(&FLAGS);
    let (root, alice) = with_alice(&cluster);
    for id in [8, 9] {
        root.lease_grant(LeaseGrantRequest { ttl: 1_000, id }).expect("a lease");
    }
    // A member that lags behind with a change of users refuses the put.
    let attach = |client: &Client, key: &str, lease| {
        eventually("a put", || client.put(PutRequest { lease, ..put(key, "1") }).is_ok());
    };
    attach(&alice, "a", 9);
    let mut stream = alice.keep_alive_stream();
    for _ in 0..3 {
        assert_eq!(stream.renew(8).expect("no keys").ttl, 1_000);
        assert_eq!(stream.renew(9).expect("her own key").ttl, 1_000);
    }
    assert_eq!(stream.renew(10).expect("no lease").ttl, 0);

    // Users change, but not the rights of alice.
    add_user(&root, "bob").expect("a user");
    allow(&root, "r", Write, "w", "").expect("a permission");
    assert_eq!(stream.renew(9).expect("her own key").ttl, 1_000);
    attach(&alice, "w", 9);
    assert_eq!(stream.renew(9).expect("her own keys").ttl, 1_000);

    // A key of others is attached to the lease. The put through her member shows that this member has applied it.
    attach(&root, "secret", 9);
    attach(&alice, "a", 0);
    assert_eq!(stream.renew(8).expect("no keys").ttl, 1_000);
    assert_eq!(error(stream.renew(9)), DENIED);

    root.delete_range(DeleteRangeRequest { key: "secret".into(), ..Default::default() }).expect("a deletion");
    attach(&alice, "a", 8);
    let mut stream = alice.keep_alive_stream();
    assert_eq!(stream.renew(8).expect("her own key").ttl, 1_000);
    // She loses the right to a key.
    let (role, key) = ("r".to_owned(), "a".into());
    root.role_revoke_permission(AuthRoleRevokePermissionRequest { role, key, range_end: vec![] }).expect("a change");
    attach(&alice, "w", 0);
    assert_eq!(error(stream.renew(8)), DENIED);
}
