//! Access ends when it is withdrawn, also for open streams and connections. Other clients go on.

use super::identities::with_certificates;
use super::*;
use crate::util::certificates::{Authority, write};
use crate::util::ctl::Ctl;
use crate::util::http::Connection;
use crate::util::port::Port;
use crate::util::request::watch_of;
use crate::util::wait::eventually;

fn with_jwt(dir: &std::path::Path) -> String {
    format!("--auth-token=jwt,sign-method=HS256,priv-key={}", write(dir, "key", "k".repeat(40)))
}

#[test]
fn a_new_password_ends_the_streams_of_its_user() {
    let dir = tempfile::tempdir().expect("a folder");
    for tokens in ["--auth-token=simple".to_owned(), with_jwt(dir.path())] {
        let cluster = Cluster::lockstep(1, &[FLAGS[0], &tokens]);
        let (mut root, alice) = with_alice(&cluster);
        let (url, lease) = (cluster.members[0].client_url(), LeaseGrantRequest { ttl: 600, id: 7 });
        alice.lease_grant(lease).expect("a lease");
        let bystander = logged_in(&url, "root");
        let (mut stolen, mut other) = (alice.watch(watch_of("a")), bystander.watch(watch_of("a")));
        let mut renewals = alice.keep_alive_stream();
        assert!(stolen.next().is_ok() && other.next().is_ok() && renewals.renew(7).is_ok());

        change_password(&root, "alice", "new");
        root.log_in("root", "root").expect("a login");
        root.set("a", "secret");
        assert_eq!(stolen.next().expect_err("the stream ends").code(), tonic::Code::Unavailable, "{tokens}");
        assert!(renewals.renew(7).is_err(), "{tokens}");
        assert_eq!(other.next().expect("an event").events.len(), 1);

        change_password(&root, "root", "new");
        assert!(add_user(&bystander, "mallory").is_err() && bystander.user_list(AuthUserListRequest {}).is_err());
    }
}

#[test]
fn a_restore_ends_the_jwts_of_the_former_cluster() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = Cluster::lockstep(1, &[&with_jwt(dir.path())]);
    let (_, alice) = with_alice(&cluster);
    let ctl = Ctl::of(&cluster).with("ETCDCTL_USER", "root:root");
    ctl.ok("snapshot save saved.db");
    let (url, restored) = (cluster.members[0].peer_url(), cluster.dir().join("restored"));
    ctl.ok(&format!(
        "snapshot restore saved.db --data-dir restored --name m0 --initial-cluster m0={url} \
         --initial-advertise-peer-urls {url}"
    ));
    let stolen =
        |cluster: &Cluster| error(cluster.client(0).with_token(alice.token().expect("a token")).put(put("a", "")));
    cluster.members[0].restart();
    assert_eq!(stolen(&cluster), "");
    cluster.members[0].kill();
    cluster.members[0].switch_to(Kind::Lockstepd, &restored);
    cluster.members[0].restart();
    assert_eq!(stolen(&cluster), "etcdserver: invalid auth token");
    logged_in(&cluster.members[0].client_url(), "alice").set("a", "");
}

#[test]
fn a_revoked_certificate_loses_its_connection() {
    let (ca, port) = (Authority::new(), Port::reserve());
    let revoke = |serial| ca.write("ca.crl", ca.revoke(&[serial], 2100).der());
    let flag = format!("--client-crl-file={}", revoke(1));
    let (_cluster, url) = with_certificates(Kind::Lockstepd, &ca, &port, &[&flag]).expect("lockstepd is built");
    let [thief, root] = [("alice", 7u64), ("root", 8)].map(|(name, serial)| {
        let certificate = ca.issue_with(name, &[], |params| params.serial_number = Some(serial.into()));
        Client::connect_as(&certificate, &url).expect("a connection")
    });
    let mut watch = thief.watch(watch_of("a"));
    assert!(watch.next().expect("a response").created);
    revoke(7);
    watch.next().expect_err("the idle stream ends");
    assert!(thief.put(put("a", "")).is_err());
    root.set("a", "");
}

#[test]
fn an_empty_password_logs_nobody_in() {
    let cluster = Cluster::lockstep(1, &FLAGS);
    let (root, mut client) = with_alice(&cluster);
    root.user_add(AuthUserAddRequest { name: "certified".into(), ..Default::default() }).expect("a user");
    assert!(error(client.log_in("certified", "")).contains("authentication failed"));
}

#[test]
fn a_v2_watch_ends_with_its_users_right() {
    let cluster = Cluster::lockstep(1, &["--enable-v2", "--bcrypt-cost=4"]);
    let ctl = Ctl::of(&cluster).with("ETCDCTL_API", "2");
    ["user add root:root", "auth enable"].iter().for_each(|line| drop(ctl.ok(line)));
    let mut guest = Connection::open(&cluster.members[0].client_url());
    guest.send("GET", "/v2/keys/a?wait=true&stream=true", "", b"");
    assert_eq!(guest.head().status, 200);
    ctl.ok("-u root:root set /a public");
    assert!(String::from_utf8_lossy(&guest.chunk().expect("an event")).contains("public"));
    ctl.ok("-u root:root role revoke guest --path /* --readwrite");
    eventually("the denial", || ctl.attempt("get /a").is_err());
    ctl.ok("-u root:root set /a secret");
    assert!(!guest.rest(std::time::Duration::from_millis(500)).contains("secret"));
}
