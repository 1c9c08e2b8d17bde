//! Users in mixed clusters: they can be changed through either kind of member, and every member decides the same.

use std::collections::BTreeMap;

use lockstep::proto::authpb::permission::Type;
use lockstep::proto::etcdserverpb::*;
use tonic::Status;

use super::start::{agree, clients, mixed, replace};
use super::{newcomer, refuses, with_users};
use crate::auth::users::{add_user, allow, grant, with_alice};
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::oracle::Etcd;
use crate::util::request::put;
use crate::util::soak;
use crate::util::wait::eventually;

const FLAGS: [&str; 2] = ["--unsafe-no-fsync", STEADY];

/// What a member answers to requests for which a user may or may not have the permission.
fn decisions(client: &Client) -> BTreeMap<String, String> {
    let mut answers = BTreeMap::new();
    for key in ["a", "b", "c", "d"] {
        let get = RangeRequest { key: key.into(), ..Default::default() };
        let previous = PutRequest { prev_kv: true, ..put(key, "v") };
        let inside = RequestOp { request: Some(request_op::Request::RequestPut(previous)) };
        let txn = TxnRequest { success: vec![inside], ..Default::default() };
        let delete = DeleteRangeRequest { key: key.into(), range_end: "e".into(), prev_kv: false };
        let say = |answer: Result<(), Status>| answer.err().map_or("yes".to_owned(), |no| no.message().to_owned());
        answers.insert(format!("get {key}"), say(client.range(get).map(drop)));
        answers.insert(format!("put {key}"), say(client.put(put(key, "v")).map(drop)));
        answers.insert(format!("txn {key}"), say(client.txn(txn).map(drop)));
        answers.insert(format!("delete {key}"), say(client.delete_range(delete).map(drop)));
    }
    answers
}

fn as_root(client: &mut Client) -> &Client {
    client.log_in("root", "root").expect("a login");
    client
}

/// An etcd 3.5 can take an old record of a user for the newest one, and then refuses `root` a change that the other
/// members carry out: a search in its buffer of writes also finds what the last commit left there. A restart empties
/// the buffer.
fn restart_etcds(cluster: &mut Cluster, ours: &[usize]) {
    for i in (0..cluster.members.len()).filter(|i| !ours.contains(i)) {
        cluster.members[i].terminate();
        cluster.members[i].restart();
    }
}

/// Users are changed through each member in turn, and log in at one member for requests to all.
#[test]
fn users_are_changed_through_either_kind_and_every_member_decides_the_same() {
    let dir = tempfile::tempdir().expect("a folder");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "hunter2").expect("a file");
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=1h", secret.display());
    let simple = "--auth-token=simple";
    let cases = soak::cases(
        [(Etcd::V37, &[1, 2][..], &*jwt), (Etcd::V35Newest, &[0][..], simple)],
        [(Etcd::V37, &[2][..], simple), (Etcd::V36, &[2][..], &*jwt)],
    );
    for (release, ours, token) in cases {
        let what = format!("{release:?}, {ours:?} are lockstepd, {token}");
        let Some(mut cluster) = mixed(release, ours, &[&FLAGS[..], &[token]].concat(), |_| ()) else { continue };
        drop(with_alice(&cluster));
        if release == Etcd::V35Newest {
            restart_etcds(&mut cluster, ours);
        }
        let mut clients = clients(&cluster);
        for (i, name) in ["bob", "carol", "dave"].into_iter().enumerate() {
            // A signed token is valid until the next change of users.
            let client = &mut clients[i];
            let refused = |error: Status| -> ! { panic!("{what}, {i}: {error}") };
            add_user(as_root(client), name).unwrap_or_else(|error| refused(error));
            let role = AuthRoleAddRequest { name: name.to_owned() };
            as_root(client).role_add(role).unwrap_or_else(|error| refused(error));
            let end = ["", "c", "d"][i];
            allow(as_root(client), name, Type::Readwrite, "b", end).unwrap_or_else(|error| refused(error));
            grant(as_root(client), name, name).unwrap_or_else(|error| refused(error));
        }
        for client in &mut clients {
            as_root(client);
        }
        agree(&clients, &what);
        for name in ["alice", "bob", "carol", "dave"] {
            let seen = (0..clients.len()).map(|at| {
                let mut user = cluster.client(at);
                user.log_in(name, name).unwrap_or_else(|error| panic!("{what}: {name} at {at}: {error}"));
                let token = user.token().expect("a token").to_owned();
                let others = (0..clients.len()).map(|i| decisions(&cluster.client(i).with_token(&token)));
                others.collect::<Vec<_>>()
            });
            let seen: Vec<_> = seen.flatten().collect();
            assert!(seen.iter().all(|answers| *answers == seen[0]), "{what}, {name}: {seen:#?}");
            assert!(seen[0].values().any(|answer| answer == "yes"), "{what}, {name}: {seen:#?}");
        }
        agree(&clients, &what);
        // Users can be changed while an etcd is down.
        let (etcd, other) = ((0..3).find(|i| !ours.contains(i)).expect("an etcd"), ours[0]);
        cluster.members[etcd].kill();
        eventually("a user", || add_user(&clients[other], "erin"));
        cluster.members[etcd].restart();
        eventually("a login", || clients[etcd].log_in("erin", "erin"));
    }
}

/// etcd 3.5.1 does not check all permissions in txns.
#[test]
fn an_old_etcd_must_be_upgraded_before_there_are_users() {
    let Some(mut cluster) = mixed(Etcd::V35, &[2], &FLAGS, |_| ()) else { return };
    let refused = add_user(&cluster.client(2), "root").expect_err("an old member");
    for part in ["m0 (etcd 3.5.1)", "m1 (etcd 3.5.1)", "upgrade them to etcd 3.5.30, 3.6.11, 3.7.0 or newer"] {
        assert!(refused.message().contains(part), "{refused}");
    }
    // With users, it stops, another lockstepd does not take the place of an etcd, and none joins.
    with_users(&cluster, 0);
    assert!(!cluster.members[2].wait_end().success());
    assert!(cluster.members[2].log().contains("which does not check all permissions in txns"));
    // A member that does not know of the users yet would take part before it refuses, and outdate etcd's directory.
    eventually("a login", || cluster.client(1).log_in("root", "secret"));
    cluster.members[1].terminate();
    let (old, made) = (cluster.members[1].data_dir.clone(), cluster.dir().join("made"));
    assert!(super::import(&old, &made).contains("such as Patroni"));
    cluster.members[1].switch_to(Kind::Lockstepd, &made);
    refuses(&mut cluster, 1, "runs etcd 3.5.1, which does not check all permissions in txns");
    cluster.members[1].switch_to(Kind::Etcd(Etcd::V35), &old);
    cluster.members[1].spawn();
    cluster.members[1].wait_ready();
    let Some(program) = Kind::Etcd(Etcd::V35Newest).program() else { return };
    for i in [0, 1] {
        cluster.members[i].terminate();
        cluster.members[i].run_as(&program);
        cluster.members[i].restart();
    }
    cluster.members[2].spawn();
    let mut root = cluster.client(2);
    eventually("a login", || root.log_in("root", "secret"));
    add_user(&root, "alice").expect("a user");
    replace(&mut cluster, 1, |_| ());
}

#[test]
fn a_cluster_of_old_etcds_with_users_is_not_joined() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V35), 1) else { return };
    let i = newcomer(&mut cluster, &[0], true);
    with_users(&cluster, 0);
    for _ in 0..2 {
        refuses(&mut cluster, i, "runs etcd 3.5.1, which does not check all permissions in txns");
    }
}
