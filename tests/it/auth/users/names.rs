//! The names of users and roles are keys of bbolt in every snapshot.

use tonic::Code;

use super::*;

/// etcd stops when it applies a longer name.
#[test]
fn a_name_that_no_snapshot_can_hold_is_refused_before_it_is_proposed() {
    let cluster = cluster(Kind::Lockstepd, 1).expect("a member");
    let root = cluster.client(0);
    let add = |kind: &str, name: String| match kind {
        "role" => root.role_add(AuthRoleAddRequest { name }).map(drop),
        _ => root.user_add(AuthUserAddRequest { name, password: "x".into(), ..Default::default() }).map(drop),
    };
    let index = || root.status(StatusRequest {}).expect("a status").raft_index;
    for kind in ["user", "role"] {
        add(kind, "n".repeat(32_768)).expect("the longest name");
        let before = index();
        for name in ["n".repeat(32_769), "ü".repeat(16_385)] {
            let text = format!("lockstep: the {kind} name has {} bytes; choose one of at most 32768", name.len());
            let refusal = add(kind, name).expect_err("the name is too long");
            assert_eq!((refusal.code(), refusal.message()), (Code::InvalidArgument, text.as_str()));
        }
        assert_eq!(index(), before);
    }
    root.snapshot().expect("a snapshot");
}
