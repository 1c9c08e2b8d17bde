//! `lockstepctl tenant` and `du`, and what the clients of tenants get.

use lockstep::proto::etcdserverpb::WatchCreateRequest;
use lockstep_host::text::amount;
use proptest::prelude::*;
use serde_json::json;
use tonic::Code;

use crate::auth::users::with_alice;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::metrics::Page;
use crate::util::oracle::Etcd;
use crate::util::request::{get, put};
use crate::util::wait::eventually;
use crate::util::{process, soak};

fn start(members: usize) -> (Cluster, Ctl) {
    let cluster = Cluster::lockstep(members, &[]);
    let ctl = Ctl::of(&cluster);
    (cluster, ctl)
}

#[test]
fn a_full_tenant_reads_and_deletes_and_nobody_else_notices() {
    let (cluster, ctl) = start(3);
    ctl.ok("put /shop/1 before");
    ctl.ok("tenant add shop --prefix /shop/ --max-keys 2 --max-bytes 2GiB");
    ctl.ok("put /shop/2 v");
    for client in (0..3).map(|at| cluster.client(at)) {
        assert_eq!(client.range(get("/shop/2")).expect("a read").count, 1);
        let refusal = client.put(put("/shop/3", "")).expect_err("it is full");
        assert_eq!(refusal.code(), Code::ResourceExhausted);
        assert!(
            refusal.message().starts_with("etcdserver: mvcc: database space exceeded: tenant shop uses 2 of 2 keys")
        );
        client.put(put("/other", "")).expect("a put of somebody else");
    }
    assert_eq!(ctl.ok("alarm list"), "");
    let page = Page::of(&cluster.members[0].client_url());
    assert_eq!(
        (page.value("lockstep_tenant_quota_used_ratio"), page.sum("lockstep_tenant_refusals_total")),
        (1.0, 1.0)
    );

    let ctl = ctl.with("ETCDCTL_ENDPOINTS", &cluster.members[0].client_url());
    ctl.ok("del /shop/1");
    ctl.ok("put /shop/3 v");
    assert!(ctl.ok("tenant list").contains("16 B of 2 GiB"));
    ctl.ok("tenant set shop --max-bytes 20");
    ctl.fails("put /shop/3 longer", "16 of 20 bytes");
    assert_eq!(ctl.json("tenant get shop")["max_keys"], 2);
    ctl.ok("tenant delete shop");
    ctl.ok("put /shop/4 v");
}

#[test]
fn bad_settings_are_refused_with_their_cause() {
    let (_cluster, ctl) = start(1);
    ctl.ok("tenant add a --prefix /a/ --user ann");
    let before = ctl.ok("tenant list");
    for (line, says) in [
        ("add a --prefix /b/", "exists already"),
        ("add b", "needs a --prefix or a --user"),
        ("add b --prefix /b/,/a/b/ --prefix /c/", "overlaps one of tenant \"a\""),
        ("add b --prefix /", "overlaps one of tenant \"a\""),
        ("add b --user bob,ann", "belongs to tenant \"a\""),
        ("add b --user bob --max-keys 1", "need a --prefix"),
        ("add <b> --prefix /b/", "the name of a tenant"),
        ("set a --max-bytes 1,5GB", "such as 2GiB"),
        ("set a --max-keys 100.000", "a whole number"),
        ("set a --weight 1001", "between 1 and 1000"),
        ("set a", "needs a setting"),
        ("set b --weight 2", "there is no tenant \"b\""),
        ("delete b", "there is no tenant \"b\""),
    ] {
        ctl.fails(&format!("tenant {line}"), says);
    }
    assert_eq!(ctl.ok("tenant list"), before);
}

#[test]
fn rates_and_watches_are_limited_by_user_and_only_root_decides() {
    // Puts that wait for a slow disk would stay below the rate.
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let ctl = Ctl::of(&cluster);
    let (root, alice) = with_alice(&cluster);
    ctl.ok("--user root:root tenant add t --user alice --write-rate 1 --read-rate 1/s --max-watches 1");
    ctl.ok("--user root --password root tenant add secret --user bob --prefix s --max-bytes 1");
    assert_eq!(ctl.json("--user root:root tenant get secret")["users"], json!(["bob"]));
    for line in ["put secret v", "du", "tenant list", "tenant delete t", "tenant add u --prefix u"] {
        ctl.fails(&format!("--user alice:alice {line}"), "permission denied");
    }
    for refusal in
        [(0..100).find_map(|_| alice.put(put("a", "")).err()), (0..100).find_map(|_| alice.range(get("a")).err())]
    {
        assert_eq!(refusal.expect("a refusal").message(), "etcdserver: too many requests");
    }
    (0..20).for_each(|_| _ = root.put(put("a", "")).expect("root has no tenant"));

    let watch = || alice.watch(WatchCreateRequest { key: "a".into(), ..Default::default() });
    let mut first = watch();
    assert!(!first.next().expect("an answer").canceled);
    assert!(watch().next().expect("an answer").cancel_reason.contains("too many requests"));
    drop(first);
    eventually("the watch is free again", || !watch().next().expect("an answer").canceled);
}

#[test]
fn tenants_survive_a_restore_and_etcd_takes_their_data() {
    let (mut cluster, ctl) = start(1);
    ctl.ok("tenant add shop --prefix /shop/ --max-keys 1");
    ctl.ok("put /shop/1 v");
    ctl.ok("snapshot save saved.db");
    let (before, dir, member) = (ctl.ok("tenant list"), cluster.dir().to_owned(), &mut cluster.members[0]);
    let (name, url) = (member.name.clone(), member.peer_url());
    let restore = format!(
        "snapshot restore saved.db --name {name} --initial-advertise-peer-urls {url} --initial-cluster {name}={url}"
    );
    ctl.ok(&format!("{restore} --data-dir restored"));
    for data_dir in [member.data_dir.clone(), dir.join("restored")] {
        member.kill();
        member.switch_to(Kind::Lockstepd, &data_dir);
        member.restart();
        assert_eq!(ctl.ok("tenant list"), before);
        ctl.fails("put /shop/2 v", "tenant shop");
    }

    ctl.ok("tenant set shop --weight 2");
    member.terminate();
    let Some(etcdutl) = Etcd::V37.program("etcdutl") else { return };
    ctl.ok("export --data-dir restored --to-etcd exported");
    let args: Vec<&str> = restore.split(' ').chain(["--data-dir=by-etcd"]).collect();
    assert_eq!(process::run_to_end(process::command(&etcdutl, &dir, &args, &[])).code, Some(0));
    for data_dir in ["exported", "by-etcd"] {
        member.switch_to(Kind::Etcd(Etcd::V37), &dir.join(data_dir));
        member.restart();
        assert_eq!(ctl.ok("get --prefix /"), "/shop/1\nv\n");
        ctl.fails("tenant list", "this endpoint is an etcd");
        member.kill();
    }
}

#[test]
fn du_shows_the_same_tree_for_a_cluster_and_its_snapshot() {
    let (_cluster, ctl) = start(1);
    for key in ["/registry/minions/a", "/registry/minions/b", "/registry/pods/a", "/\x1b[2J/a", "loose", "/gone/a"] {
        ctl.ok(&format!("put {key} earlier"));
        ctl.ok(&format!("put {key} value"));
    }
    ctl.ok("del /gone/a");
    ctl.ok("snapshot save saved.db");
    let expected = r"   TOTAL     SIZE       KEYS  HISTORY  REVISIONS  PREFIX
   745 B     91 B          5    134 B          8  (all keys)
   384 B     69 B          3     75 B          3  ├─ /registry/
   260 B     48 B          2     52 B          2  │  ├─ minions/  (nodes)
   124 B     21 B          1     23 B          1  │  └─ pods/
   153 B      0 B          0     33 B          3  ├─ /gone/
   106 B     12 B          1     14 B          1  ├─ /\x1b[2J/
   102 B     10 B          1     12 B          1  └─ (others)
";
    assert_eq!(ctl.ok("du"), expected);
    for more in ["", "/registry/ --limit 2", "--depth 1 --sort-by keys -w json", "/none"] {
        assert_eq!(ctl.ok(&format!("du {more}")), ctl.ok(&format!("du --source saved.db {more}")));
    }
    ctl.fails("du --snapshot missing.db", "missing.db");
}

proptest! {
    #![proptest_config(soak::property(500, 44))]

    #[test]
    fn sizes_are_read_as_people_write_them(
        number in 0..9_999_u64, power in 1..5_u32, is_binary: bool, blank in " ?", odd in "[0-9.]{0,50}.{0,3}",
    ) {
        let (base, i) = if is_binary { (1_024_u64, "i") } else { (1_000, "") };
        let (factor, letter) = (base.pow(power), ["k", "M", "g", "T"][power as usize - 1]);
        let text = format!("{number}.5{blank}{letter}{i}B");
        prop_assert_eq!(amount::parse(&text, "B"), Some(number * factor + factor / 2));
        for bytes in amount::parse(&odd, "B").into_iter().chain([number * factor]) {
            prop_assert_eq!(amount::parse(&amount::show_bytes(bytes), "B"), Some(bytes));
        }
    }
}
