//! `lockstepctl make-mirror` between two members with users.

use lockstep::proto::authpb::permission::Type::{self, Read, Readwrite, Write};
use lockstep::proto::etcdserverpb::*;

use super::{FLAGS, SHORT_TOKENS, add_user, allow, cluster, get, grant, outlast_tokens};
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::process;
use crate::util::request::put;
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
    let start = |token: &str| Cluster::lockstep(1, &[&FLAGS[..], &[token]].concat());
    // A simple token expires without requests. A signed one is too old after each change of users.
    let mut source = start(SHORT_TOKENS);
    let destination = start(&jwt);
    enable(&source, "reader", Read, "k/", "k0");
    enable(&destination, "writer", Readwrite, "copy/", "copy0");

    let flags =
        "--prune --user=reader:reader --prefix=k/ --dest-prefix=copy/ --dest-user=writer --dest-password=writer";
    let line = format!("make-mirror {flags} {}", destination.endpoints());
    let mut mirror = process::start(Ctl::of(&source).command(&line));
    let copy = |source: &Cluster, name: &str| {
        root(source).put(put(format!("k/{name}"), "1")).expect("a put");
        let key = format!("copy/{name}");
        eventually("the key is copied", || !root(&destination).range(get(&key, "")).expect("a range").kvs.is_empty());
    };
    copy(&source, "first");
    outlast_tokens();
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
    let (code, output) = (mirror.wait_end().code(), mirror.log());
    assert!(code == Some(1) && output.ends_with("Error: etcdserver: permission denied\n"), "{output}");
    let others = root(&destination).range(get("\0", "\0")).expect("a range").kvs;
    assert!(others.iter().all(|kv| kv.key.starts_with(b"copy/")), "{others:?}");
}

#[test]
fn a_user_who_may_only_write_can_copy_but_not_compare() {
    let [source, destination] = [(); 2].map(|()| Cluster::lockstep(1, &FLAGS[..]));
    enable(&destination, "writer", Write, "k/", "k0");
    source.set(0, "k/a", "1");
    let line = format!("make-mirror --prefix=k/ --dest-user=writer:writer {}", destination.endpoints());
    let _mirror = process::start(Ctl::of(&source).command(&line));
    eventually("the key is copied", || root(&destination).value("k/a").is_some());
    for flag in ["--prune", "--check"] {
        Ctl::of(&source).fails(&format!("{line} {flag}"), "have to read the destination");
    }
}

#[test]
fn a_mirror_without_a_user_for_the_destination_ends() {
    let (Some(source), Some(destination)) = (cluster(Kind::Lockstepd, 1), cluster(Kind::Lockstepd, 1)) else { return };
    enable(&destination, "writer", Readwrite, "k/", "k0");
    let ended = Ctl::of(&source).run(&format!("make-mirror {}", destination.endpoints()));
    assert_eq!(ended.code, Some(1));
    let error = ended.stderr;
    assert!(error.ends_with("Error: etcdserver: user name is empty: the destination needs --dest-user\n"), "{error}");
}
