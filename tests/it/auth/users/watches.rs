//! Watches while users and roles change.

use super::*;
use crate::util::request::watch_of;
use crate::util::steady;
use crate::util::wait::eventually;

/// The error of a stream that clients open again.
fn resumable(next: Result<WatchResponse, Status>) -> String {
    let end = next.expect_err("the stream ends");
    assert_eq!(end.code(), tonic::Code::Unavailable, "{end}");
    end.message().to_owned()
}

/// Better than etcd, where a watch goes on.
#[test]
fn a_watch_ends_when_its_user_loses_the_right() {
    let cluster = steady::three_members(&FLAGS);
    let early = cluster.client(1);
    let mut anonymous = early.watch(watch_of("a"));
    assert!(!anonymous.next().expect("a response").canceled);
    let (root, alice) = with_alice(&cluster);
    assert_eq!(resumable(anonymous.next()), "etcdserver: user name is empty");

    let mut watch = alice.watch(watch_of("a"));
    assert!(!watch.next().expect("a response").canceled);
    root.put(put("a", "1")).expect("a put");
    assert_eq!(watch.next().expect("an event").events.len(), 1);
    root.role_revoke_permission(AuthRoleRevokePermissionRequest {
        role: "r".into(),
        key: "a".into(),
        range_end: vec![],
    })
    .expect("a change");
    assert_eq!(resumable(watch.next()), "etcdserver: permission denied");
    eventually("the member knows the change", || error(alice.range(get("a", ""))) == "etcdserver: permission denied");
}

/// Client libraries create all watches on one stream.
#[test]
fn a_stream_takes_new_watches_after_users_have_changed() {
    let responses = [Kind::Lockstepd, Kind::Etcd(Etcd::V37)].into_iter().filter_map(|kind| {
        let cluster = cluster(kind, 1)?;
        let (root, alice) = with_alice(&cluster);
        let mut watch = alice.watch(watch_of("a"));
        let first = watch.next().expect("a response");
        root.role_add(AuthRoleAddRequest { name: "unrelated".to_owned() }).expect("a role");
        watch.create(watch_of("b"));
        let second = watch.next().expect("a response");
        assert!(second.created && !second.canceled, "{kind:?}: {second:?}");
        Some([first, second].map(|response| WatchResponse { header: None, ..response }))
    });
    let responses: Vec<_> = responses.collect();
    assert!(responses.iter().all(|some| *some == responses[0]), "{responses:#?}");
}

const INVALID: &str = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";

/// Why a new watch is refused. The stream of an ended login may have ended before the request has arrived.
fn refusal(next: Result<WatchResponse, Status>) -> String {
    match next {
        Ok(response) => response.cancel_reason,
        ended => format!("rpc error: code = Unauthenticated desc = {}", resumable(ended)),
    }
}

/// Better than etcd, where a stream takes no watches once its token has expired.
#[test]
fn a_stream_takes_new_watches_after_its_token_has_expired_unless_the_login_has_ended() {
    fn delete(root: &Client, name: &str) {
        root.user_delete(AuthUserDeleteRequest { name: name.to_owned() }).expect("a deletion");
    }
    // What happens to the user after the expiry, the key of the new watch, and why it is refused.
    type Case = (fn(&Client, &str), &'static str, &'static str);
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let cases: [Case; 8] = [
        (|_, _| (), "b", ""),
        (|root, _| drop(add_user(root, "other")), "b", ""),
        (|_, _| (), "secret", denied),
        (|root, name| drop(grant(root, name, "root")), "secret", ""),
        (|root, name| change_password(root, name, name), "b", INVALID),
        (delete, "b", INVALID),
        (
            |root, name| {
                delete(root, name);
                add_user(root, name).and_then(|_| grant(root, name, "r")).expect("another user of this name");
            },
            "b",
            INVALID,
        ),
        (
            |root, _| {
                root.auth_disable(AuthDisableRequest {}).expect("no authentication");
                root.auth_enable(AuthEnableRequest {}).expect("authentication");
            },
            "b",
            INVALID,
        ),
    ];
    let cluster = Cluster::lockstep(1, &[&FLAGS[..], &[SHORT_TOKENS]].concat());
    let (url, (root, _)) = (cluster.members[0].client_url(), with_alice(&cluster));
    let names: Vec<String> = (0..cases.len()).map(|n| format!("user{n}")).collect();
    for name in &names {
        add_user(&root, name).and_then(|_| grant(&root, name, "r")).expect("a user");
    }
    let clients: Vec<Client> = names.iter().map(|name| logged_in(&url, name)).collect();
    // A stream without watches does not end when its user loses all rights.
    let mut streams: Vec<_> = clients.iter().map(|client| client.watch(watch_of("secret"))).collect();
    streams.iter_mut().for_each(|stream| assert_eq!(stream.next().expect("a response").cancel_reason, denied));
    outlast_tokens();
    for (at, (change, key, reason)) in cases.into_iter().enumerate() {
        change(&logged_in(&url, "root"), &names[at]);
        streams[at].create(watch_of(key));
        assert_eq!(refusal(streams[at].next()), reason, "case {at}");
        // The token itself has not come back.
        assert_eq!(clients[at].watch(watch_of("b")).next().expect("a response").cancel_reason, INVALID, "case {at}");
    }
}

#[test]
fn a_stream_takes_no_watches_after_its_signed_token_has_expired() {
    let secret = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&secret, "a secret that is long enough for HS256").expect("a key");
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=6s", secret.path().display());
    let cluster = Cluster::lockstep(1, &[&FLAGS[..], &[&flag]].concat());
    let (_, alice) = with_alice(&cluster);
    let mut watch = alice.watch(watch_of("a"));
    assert_eq!(watch.next().expect("a response").cancel_reason, "");
    eventually("the token has expired", || alice.range(get("a", "")).is_err());
    watch.create(watch_of("b"));
    assert_eq!(watch.next().expect("a response").cancel_reason, INVALID);
}

/// A member that is sent a snapshot does not see the entry that changes the password.
#[test]
fn a_password_that_changes_within_a_snapshot_ends_its_logins() {
    let flags = [&FLAGS[..], &["--snapshot-count=10", "--snapshot-catchup-entries=1"]].concat();
    let cluster = Cluster::lockstep(3, &flags);
    let (root, _) = with_alice(&cluster);
    let leader = root.status(StatusRequest {}).expect("a status");
    let is_leader = |at: usize| {
        let client = logged_in(&cluster.members[at].client_url(), "root");
        client.status(StatusRequest {}).expect("a status").header.expect("a header").member_id == leader.leader
    };
    let behind = &cluster.members[if is_leader(2) { 1 } else { 2 }];
    let clients = ["alice", "root"].map(|name| logged_in(&behind.client_url(), name));
    let mut streams = clients.each_ref().map(|client| client.watch(watch_of("b")));
    streams.iter_mut().for_each(|stream| assert!(!stream.next().expect("a response").canceled));

    behind.signal(libc::SIGSTOP);
    // More than the leader has on its way to a member that does not answer.
    let value = vec![0; 1 << 20];
    (0..40).for_each(|_| drop(root.put(put("large", &value))));
    change_password(&root, "alice", "new");
    (0..600).for_each(|_| drop(root.put(put("a", "1"))));
    behind.signal(libc::SIGCONT);
    eventually("the member has caught up", || clients[1].range(get("a", "")).is_ok());
    for (stream, reason) in streams.iter_mut().zip([INVALID, ""]) {
        stream.create(watch_of("b"));
        assert_eq!(refusal(stream.next()), reason);
    }
}
