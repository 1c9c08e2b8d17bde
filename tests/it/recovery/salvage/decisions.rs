//! What `salvage` decides in place of lost leases, users, roles and tenants.

use std::fs;
use std::sync::Arc;

use lockstep_core::member::apply::Applier;
use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::member::salvage::reconcile;
use lockstep_core::mvcc::{Bucket, Options, Store};
use lockstep_proto::{authpb, locksteppb};
use lockstep_sim::disk::MemDisk;
use prost::Message;
use serde_json::{Value, json};

use super::{BYTE, Files, key};
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;

/// The files of a member whose store has the commands `stored`, and whose log has only the commands `logged`.
fn files_after(cluster: &mut Cluster, stored: &[&str], logged: &[&str]) -> Files {
    let (ctl, dir) = (Ctl::of(cluster), cluster.dir().join("aged"));
    stored.iter().for_each(|line| _ = ctl.ok(line));
    let member = &mut cluster.members[0];
    member.terminate();
    let flags = format!("--name m0 --initial-cluster m0={0} --initial-advertise-peer-urls {0}", member.peer_url());
    ctl.ok(&format!("snapshot restore m0.etcd --data-dir aged {flags}"));
    let old_store = fs::read(dir.join(STORE_PATH)).expect("a store");
    member.switch_to(Kind::Lockstepd, &dir);
    member.restart();
    logged.iter().for_each(|line| _ = ctl.ok(line));
    member.terminate();
    Files::read(&dir).with_store(|store| *store = old_store)
}

/// Salvages the files, and starts the member on the result. Returns what was decided.
#[track_caller]
fn decided(cluster: &mut Cluster, files: &Files, flags: &str) -> Value {
    let new = cluster.dir().join("new");
    files.write(&cluster.dir().join("damaged"));
    let _ = fs::remove_dir_all(&new);
    let ended = Ctl::of(cluster).run(&format!("salvage --data-dir damaged --output new -w json {flags}"));
    assert_eq!(ended.code, Some(10), "{}{}", ended.stdout, ended.stderr);
    cluster.members[0].switch_to(Kind::Lockstepd, &new);
    cluster.members[0].restart();
    serde_json::from_str::<Value>(&ended.stdout).expect("a report")["decided"].clone()
}

#[track_caller]
fn refuses(cluster: &Cluster, files: &Files, says: &str) {
    files.write(&cluster.dir().join("damaged"));
    let said = Ctl::of(cluster).fails("salvage --data-dir damaged --output refused", says);
    assert!(said.ends_with("`lockstepctl doctor`\n") && !cluster.dir().join("refused").exists(), "{said}");
}

#[test]
fn a_lost_lease_is_granted_again_before_the_log_is_applied() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let ctl = Ctl::of(&cluster);
    let [held, revoked] = [(); 2].map(|()| ctl.json("lease grant 9000")["ID"].as_i64().expect("a lease"));
    let stored = [&*format!("put lock 1 --lease {held:x}"), &format!("put gone 1 --lease {revoked:x}")];
    let logged = [&*format!("lease revoke {revoked:x}"), &format!("put later 1 --lease {held:x}")];
    let files = files_after(&mut cluster, &stored, &logged).in_store(&held.to_be_bytes(), BYTE);
    let granted = json!([{ "id": format!("{held:016x}"), "ttl": 60, "keys": [key("later"), key("lock")] }]);
    assert_eq!(decided(&mut cluster, &files, "")["granted_leases"], granted);
    assert!(ctl.ok(&format!("lease timetolive {held:x}")).contains("TTL(60s)"));
    ctl.ok(&format!("lease revoke {held:x}"));
    assert_eq!(ctl.ok("get a z"), "");
}

#[test]
fn root_can_log_in_after_the_loss_of_roles_or_users() {
    let mut cluster = Cluster::lockstep(1, &["--bcrypt-cost=4"]);
    let stored = [
        "put a 1",
        "user add root:old",
        "user grant-role root root",
        "user add someone:x",
        "role add app",
        "role grant-permission app read /granted/",
        "user grant-role someone app",
        "auth enable",
    ];
    let (ctl, files) = (Ctl::of(&cluster), files_after(&mut cluster, &stored, &["--user root:old put a 2"]));
    let only_root_reads = |password: &str| {
        assert_eq!(ctl.ok(&format!("--user root:{password} get a")), "a\n2\n");
        ctl.fails("get a", "user name is empty");
    };
    assert_eq!(decided(&mut cluster, &files.clone().in_store(b"/granted/", BYTE), "")["empty_roles"], json!(["app"]));
    only_root_reads("old");
    cluster.members[0].kill();

    let (files, password) = (files.in_store(b"someone", BYTE), cluster.dir().join("password"));
    refuses(&cluster, &files, "the user root is lost");
    fs::write(&password, "new").expect("a file");
    cluster.members[0].add_flags(&[&format!("--root-password-file={}", password.display())]);
    assert_eq!(decided(&mut cluster, &files, "--allow-auth-off")["root_lost"], true);
    only_root_reads("new");
}

#[test]
fn an_auth_enable_that_fails_after_a_loss_opens_no_store() {
    let mut cluster = Cluster::lockstep(1, &["--bcrypt-cost=4"]);
    let stored = ["put a 1", "user add root:old", "user grant-role root root", "user add someone:x"];
    let files = files_after(&mut cluster, &stored, &["auth enable"]);
    refuses(&cluster, &files.in_store(b"someone", BYTE), "authentication would be off");
}

#[test]
fn rows_of_an_older_copy_yield_to_newer_ones() {
    let disk = Arc::new(MemDisk::new());
    let (mut store, mut backend) = Store::open(disk.clone(), "db", Options::default()).expect("a store");
    backend.keep().expect("the disk works");
    for name in ["former", "present"] {
        let tenant = locksteppb::Tenant { name: name.into(), prefixes: vec![b"/a/".into()], ..Default::default() };
        store.bucket_put(Bucket::Meta, format!("lockstepTenant/{name}").as_bytes(), &tenant.encode_to_vec());
    }
    let root = authpb::User { name: b"root".into(), password: b"hash".into(), ..Default::default() };
    store.bucket_put(Bucket::AuthUsers, b"root", &root.encode_to_vec());
    store.bucket_put(Bucket::Auth, b"authEnabled", &[1]);
    let decisions = reconcile(&mut store, |key| key.ends_with(b"present")).expect("a sound store");
    assert!(decisions.tenants == ["former"] && decisions.is_root_granted && !decisions.is_root_lost, "{decisions:?}");
    backend.commit(&store.seal().expect("changes")).expect("the disk works");
    drop((store, backend));
    let (store, _backend) = Store::open(disk, "db", Options::default()).expect("a store");
    let applier = Applier::new(store).expect("a usable store");
    assert!(applier.tenants().named("present").is_ok());
    assert_eq!(applier.auth().user("root"), Some(&authpb::User { roles: vec!["root".into()], ..root }));
}
