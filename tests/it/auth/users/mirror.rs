//! `lockstepctl make-mirror` between two members with users.

use std::process::Command;

use lockstep::proto::authpb::permission::Type::{self, Read, Readwrite};
use lockstep::proto::etcdserverpb::*;

use super::{FLAGS, add_user, allow, cluster, get, grant, put};
use crate::ctl::mirror::{Mirror, lockstepctl};
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::wait::eventually;

/// Enables authentication. `user` has the role `r`, with one permission.
fn enable(cluster: &Cluster, user: &str, kind: Type, key: &str, end: &str) {
    let root = cluster.client(0);
    for name in ["root", user] {
        add_user(&root, name).expect("a user");
    }
    root.role_add(AuthRoleAddRequest { name: "r".to_owned() }).expect("a role");
    allow(&root, "r", kind, key, end).expect("a permission");
    grant(&root, user, "r").expect("a role");
    grant(&root, "root", "root").expect("a role");
    root.auth_enable(AuthEnableRequest {}).expect("authentication");
}

/// A client of the member with a new token.
fn root(cluster: &Cluster) -> Client {
    let mut root = cluster.client(0);
    root.log_in("root", "root").expect("a login");
    root
}

/// The mirror's users may access only the prefix. Their tokens expire, are revoked and get too old, and the source is
/// restarted.
#[test]
fn a_mirror_logs_in_again_and_needs_only_its_prefix() {
    let secret = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(secret.path(), "the secret of the signatures").expect("a secret");
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.path().display());
    let start = |token: &str| Cluster::start_with(Kind::Lockstepd, 1, &[&FLAGS[..], &[token]].concat());
    // A simple token expires after a second without requests. A signed one is too old after each change of users.
    let mut source = start("--auth-token-ttl=1").expect("a member");
    let destination = start(&jwt).expect("a member");
    enable(&source, "reader", Read, "k/", "k0");
    enable(&destination, "writer", Readwrite, "copy/", "copy0");

    let endpoints = format!("--endpoints={}", source.members[0].client_url());
    let mirror = Mirror::start(
        &lockstepctl(),
        &[
            "make-mirror",
            &endpoints,
            "--user=reader:reader",
            "--prefix=k/",
            "--dest-prefix=copy/",
            "--dest-user=writer",
            "--dest-password=writer",
            &destination.members[0].client_url(),
        ],
    );
    let copy = |source: &Cluster, name: &str| {
        root(source).put(put(&format!("k/{name}"))).expect("a put");
        let key = format!("copy/{name}");
        eventually("the key is copied", || !root(&destination).range(get(&key, "")).expect("a range").kvs.is_empty());
    };
    copy(&source, "first");
    std::thread::sleep(std::time::Duration::from_millis(1_500));
    copy(&source, "after the token has expired");

    for (cluster, user) in [(&source, "reader"), (&destination, "writer")] {
        let root = root(cluster);
        add_user(&root, "another").expect("a user");
        let (name, password) = (user.to_owned(), user.to_owned());
        let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
        // The change ends the tokens of the user.
        root.user_change_password(change).expect("a change");
    }
    copy(&source, "after users have changed");

    source.members[0].restart();
    copy(&source, "after a restart");

    let (role, key, range_end) = ("r".to_owned(), "k/".into(), "k0".into());
    root(&source).role_revoke_permission(AuthRoleRevokePermissionRequest { role, key, range_end }).expect("a change");
    let (code, output) = mirror.end();
    assert!(code == Some(1) && output.ends_with("Error: etcdserver: permission denied\n"), "{output}");
    let others = root(&destination).range(get("\0", "\0")).expect("a range").kvs;
    assert!(others.iter().all(|kv| kv.key.starts_with(b"copy/")), "{others:?}");
}

#[test]
fn a_mirror_without_a_user_for_the_destination_ends() {
    let (Some(source), Some(destination)) = (cluster(Kind::Lockstepd, 1), cluster(Kind::Lockstepd, 1)) else { return };
    enable(&destination, "writer", Readwrite, "k/", "k0");
    let endpoints = format!("--endpoints={}", source.members[0].client_url());
    let mut command = Command::new(lockstepctl());
    let output = command.args(["make-mirror", &endpoints, &destination.members[0].client_url()]).output();
    let output = output.expect("lockstepctl is built");
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.ends_with("Error: etcdserver: user name is empty: the destination needs --dest-user\n"), "{error}");
}
