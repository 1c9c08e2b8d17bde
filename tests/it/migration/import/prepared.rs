//! Tests of `lockstepctl import --prepare`, which converts the data of a running etcd. The import afterwards must have
//! the same result as one without the preparation.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use lockstep::proto::etcdserverpb::{
    AuthUserAddRequest, LeaseGrantRequest, LeaseRevokeRequest, MemberAddRequest, MemberRemoveRequest,
};
use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::mvcc::{Bucket, BucketEntry, HashKv, Options, Store};
use lockstep_host::os::disk::RealDisk;
use serde_json::{Value, json};

use super::{copied, copy_dir, lockstepctl, run};
use crate::auth::users::with_alice;
use crate::cluster::membership::settle;
use crate::recovery::snapshot::{State, fill};
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::soak;
use crate::v2::client::ask;

/// With such a flag, an etcd takes raft snapshots after the preparation. They have a later membership.
const OFTEN: &str = "--snapshot-count=50";

#[test]
fn a_prepared_import_has_the_same_result() {
    for (release, flags) in soak::cases(
        [(Etcd::V37, &[OFTEN][..]), (Etcd::V35Newest, &["--enable-v2", OFTEN][..])],
        [(Etcd::V37, &[][..]), (Etcd::V36, &[OFTEN][..]), (Etcd::V35Newest, &["--enable-v2"][..])],
    ) {
        let Some(mut cluster) = Cluster::start_with(Kind::Etcd(release), 1, flags) else { continue };
        let name = format!("{release:?} {flags:?}");
        let (client, url) = (cluster.client(0), cluster.members[0].client_url());
        let v2 = |value: u32| {
            if flags.contains(&"--enable-v2") {
                assert!(ask(&url, "PUT", "/v2/keys/a/b", &format!("value={value}")).status < 300, "{name}");
                assert!(ask(&url, "POST", "/v2/keys/queue", &format!("value={value}")).status < 300, "{name}");
            }
        };
        change(&client, 1);
        v2(1);
        let (prepared, plain) = (cluster.dir().join("prepared"), cluster.dir().join("plain"));
        let said = prepare(&url, &prepared).expect(&name);
        assert!(said.contains("Prepared cluster "), "{name}: {said}");
        v2(2);
        change(&client, 2);
        for value in 0..100 {
            client.set("often", value.to_string());
        }
        fill(&client, 300);
        cluster.members[0].kill();

        let copy = copied(&cluster, 0);
        let [without, with] = [&plain, &prepared].map(|made| run(&copy, made, &[]).expect(&name));
        assert!(!with.contains("is not used"), "{name}: {with}");
        let result = |said: &str| said.split("loaded").next().map(str::to_owned);
        assert_eq!(result(&with), result(&without), "{name}");
        let (with, without) = (Contents::of(&prepared), Contents::of(&plain));
        for (one, other) in with.buckets.iter().zip(&without.buckets) {
            assert_eq!(one, other, "{name}");
        }
        assert_eq!(with.state, without.state, "{name}");
        assert!(!prepared.join("member.prepared").exists());

        cluster.members[0].switch_to(Kind::Lockstepd, &prepared);
        cluster.members[0].restart();
        fill(&cluster.client(0), 300);
    }
}

/// Changes members, users and leases, so that they differ before and after the preparation.
fn change(client: &Client, round: u16) {
    let add = |port| MemberAddRequest { peer_ur_ls: vec![format!("http://127.0.0.1:{port}")], is_learner: true };
    let added = client.member_add(add(round)).expect("a learner").member.expect("a member");
    settle(client);
    client.member_remove(MemberRemoveRequest { id: added.id }).expect("a removal");
    settle(client);
    let user = AuthUserAddRequest { name: format!("u{round}"), password: "p".to_owned(), ..Default::default() };
    client.user_add(user).expect("a user");
    let [_, gone] = [1, 2].map(|id| {
        let id =
            client.lease_grant(LeaseGrantRequest { id: i64::from(round) * 10 + id, ttl: 9_000 }).expect("a lease").id;
        client.set_leased(format!("held{id}"), "v", id);
        id
    });
    client.lease_revoke(LeaseRevokeRequest { id: gone }).expect("a revocation");
}

/// All that a store has.
struct Contents {
    buckets: Vec<(Bucket, Vec<BucketEntry>)>,
    state: (HashKv, u64),
}

impl Contents {
    fn of(made: &Path) -> Contents {
        let disk = Arc::new(RealDisk::new(made).expect("a directory"));
        let (store, backend) = Store::open(disk, STORE_PATH, Options::default()).expect("a store");
        let view = store.view();
        let entries = |bucket| {
            let mut entries = view.bucket_scan(bucket).expect("a bucket");
            // An etcd has removed the rows of a compaction. After a replay, the server does so.
            entries.retain(|(key, _)| key != b"finishedCompactRev");
            (bucket, entries)
        };
        let state = (view.hash_kv(0).expect("a hash"), view.consistent_index());
        let contents = Contents { buckets: view.buckets().map(entries).collect(), state };
        backend.poison();
        contents
    }
}

/// The log of an exported member begins after its last entry, so it lacks all entries after the preparation.
#[test]
fn a_preparation_that_does_not_fit_is_not_used() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let (url, dir) = (cluster.members[0].client_url(), cluster.dir().to_owned());
    fill(&cluster.client(0), 200);
    let prepared = dir.join("prepared");
    for _ in 0..2 {
        // The second preparation replaces the first one.
        prepare(&url, &prepared).expect("a preparation");
    }
    let names: Vec<_> = fs::read_dir(prepared.join("member.prepared")).expect("a folder").collect();
    assert_eq!(names.len(), 3, "{names:?}");
    fill(&cluster.client(0), 100);
    let before = State::of(&cluster.client(0));
    cluster.members[0].terminate();
    let etcd = dir.join("etcd");
    let export = ["export", "--data-dir", text(&cluster.members[0].data_dir), "--to-etcd", text(&etcd)];
    lockstepctl(&export.map(AsRef::as_ref)).expect("an export");

    let plain = run(&etcd, &dir.join("plain"), &[]).expect("an import");
    let about = "member.prepared/about.json";
    let edit = |made: &Path, field: &str, value: Value| {
        let mut origin: Value = serde_json::from_slice(&fs::read(made.join(about)).expect("a file")).expect("JSON");
        origin[field] = value;
        fs::write(made.join(about), origin.to_string()).expect("a file");
    };
    let of_another_member = |made: &Path| {
        edit(made, "index", json!(1_000_000));
        edit(made, "member_id", json!(5));
    };
    type Change<'a> = &'a dyn Fn(&Path);
    let cases: [(&str, Change<'_>, &str); 4] = [
        ("old", &|_| (), "and the log begins with entry"),
        ("newer", &of_another_member, "has only the entries up to"),
        ("interrupted", &|made| fs::remove_file(made.join(about)).expect("a file"), "the preparation was interrupted"),
        ("damaged", &|made| fs::write(made.join(about), "{").expect("a file"), "the preparation was interrupted"),
    ];
    for (name, change, expected) in cases {
        let made = dir.join(name);
        copy_dir(&prepared, &made);
        change(&made);
        let said = run(&etcd, &made, &[]).expect(name);
        assert!(said.contains(expected) && said.contains("importing the whole database"), "{name}: {said}");
        assert_eq!(said.lines().take(3).collect::<Vec<_>>(), plain.lines().take(3).collect::<Vec<_>>(), "{name}");
        assert!(!made.join("member.prepared").exists(), "{name}");
    }

    let stale = dir.join("stale");
    copy_dir(&prepared, &stale);
    edit(&stale, "index", json!(1_000_000));
    let refused = run(&etcd, &stale, &[]).expect_err("an old copy of the member");
    assert!(refused.contains("name the directory that etcd used last"), "{refused}");
    assert!(stale.join(about).exists() && !stale.join("member").exists());

    edit(&prepared, "cluster_id", json!(5));
    let refused = run(&etcd, &prepared, &[]).expect_err("another cluster");
    assert!(refused.contains("was prepared for cluster 5, and this etcd belongs to cluster"), "{refused}");
    assert!(prepared.join(about).exists() && !prepared.join("member").exists());
    cluster.members[0].switch_to(Kind::Lockstepd, &dir.join("old"));
    cluster.members[0].restart();
    assert!(State::of(&cluster.client(0)) == before);
}

#[test]
fn a_prepared_directory_is_no_member() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let (url, dir) = (cluster.members[0].client_url(), cluster.dir().to_owned());
    fill(&cluster.client(0), 100);
    let made = dir.join("made");
    prepare(&url, &made).expect("a preparation");
    let verify = ["verify", "--data-dir", text(&made)].map(AsRef::as_ref);
    let next = "stop etcd, then run `lockstepctl import --from-etcd DIR`";
    assert!(lockstepctl(&verify).expect_err("no member").contains(next));
    let restore = ["snapshot", "restore", "nowhere", "--data-dir", text(&made)].map(AsRef::as_ref);
    assert!(lockstepctl(&restore).expect_err("not empty").contains("not empty"));

    let other = dir.join("other");
    let both = format!("{url},{url}");
    let full = cluster.members[0].data_dir.clone();
    for (endpoints, more, expected) in [
        (&*url, &["--data-dir", text(&full)][..], "is not empty (it contains \"member\"): name a new directory"),
        (&url, &[], "requires --data-dir"),
        (&url, &["--data-dir", text(&other), "--from-etcd", "x"], "use --from-etcd for the import afterwards"),
        (&url, &["--data-dir", text(&other), "--check"], "use it without --prepare"),
        (&both, &["--data-dir", text(&other)], "name only its endpoint"),
    ] {
        let words = [&["--endpoints", endpoints, "import", "--prepare"], more].concat();
        let said = lockstepctl(&words.iter().map(AsRef::as_ref).collect::<Vec<_>>()).expect_err(expected);
        assert!(said.contains(expected), "{said}");
        assert!(!other.exists(), "{expected}");
    }

    cluster.members[0].kill();
    cluster.members[0].switch_to(Kind::Lockstepd, &made);
    cluster.members[0].spawn();
    assert!(!cluster.members[0].wait_end().success());
    let log = cluster.members[0].log();
    assert!(log.contains(next), "{log}");
    assert!(!made.join("member").exists(), "it would stand in the way of the import");
}

#[test]
fn a_preparation_without_a_login_names_the_flag() {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V35Newest), Kind::Etcd(Etcd::V37)] {
        let Some(cluster) = Cluster::start(kind, 1) else {
            assert!(matches!(kind, Kind::Etcd(_)), "only an etcd may be missing");
            continue;
        };
        let (url, made) = (cluster.members[0].client_url(), cluster.dir().join("made"));
        with_alice(&cluster);
        let refused = prepare(&url, &made).expect_err("nobody has logged in");
        assert!(refused.contains("user name is empty: use --user with a user who has the role root"), "{refused}");
        assert!(!made.exists());
    }
}

/// Its log has the passwords of users as they were typed, and each member hashes them by itself.
#[test]
fn an_etcd_3_4_cannot_be_prepared() {
    let Some(cluster) = Cluster::start(Kind::Etcd(Etcd::V34), 1) else { return };
    let made = cluster.dir().join("made");
    let refused = prepare(&cluster.members[0].client_url(), &made).expect_err("it is too old");
    assert!(refused.contains("etcd 3.4.23 cannot be prepared: upgrade it to 3.5.3"), "{refused}");
    assert!(!made.exists());
}

fn prepare(url: &str, made: &Path) -> Result<String, String> {
    lockstepctl(&["--endpoints", url, "import", "--prepare", "--data-dir", text(made)].map(AsRef::as_ref))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("it is UTF-8")
}
