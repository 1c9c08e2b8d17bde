//! `lockstepctl tenant` and `du`, and what the clients of tenants get.

use lockstep::proto::etcdserverpb::request_op::Request as Op;
use lockstep::proto::etcdserverpb::{RequestOp, TxnRequest, WatchCreateRequest};
use lockstep_host::text::amount;
use proptest::prelude::*;
use serde_json::{Value, json};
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
    ctl.fails("--user alice:alice du --by key", "permission denied");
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

   TOTAL     SIZE       KEYS  HISTORY  REVISIONS  LARGEST KEY
   153 B      0 B          0     33 B          3  /gone/a
   130 B     24 B          1     26 B          1  /registry/minions/a
   130 B     24 B          1     26 B          1  /registry/minions/b
";
    assert_eq!(ctl.ok("du"), expected);
    for more in ["", "/registry/ --limit 2", "--depth 1 --sort-by keys -w json", "/none"] {
        assert_eq!(ctl.ok(&format!("du {more}")), ctl.ok(&format!("du --source saved.db {more}")));
    }
    ctl.fails("du --snapshot missing.db", "missing.db");
}

/// Writes each key once, without a value.
fn fill(cluster: &Cluster, keys: impl Iterator<Item = String>) {
    let client = cluster.client(0);
    for chunk in Vec::from_iter(keys).chunks(128) {
        let success = chunk.iter().map(|key| RequestOp { request: Some(Op::RequestPut(put(key, ""))) }).collect();
        client.txn(TxnRequest { success, ..TxnRequest::default() }).expect("a transaction");
    }
}

/// These fields of each row that `du` prints.
fn fields(ctl: &Ctl, line: &str, names: &[&str]) -> Value {
    let of_row = |row: &Value| Value::from_iter(names.iter().map(|name| row[*name].clone()));
    ctl.json(line).as_array().expect("rows").iter().map(of_row).collect()
}

#[test]
fn du_names_the_largest_keys_and_sums_up_namespaces() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let ctl = Ctl::of(&cluster);
    let folders = [
        ("/registry/configmaps/shop/", 41),
        ("/registry/configmaps/shop-2/", 300),
        ("/registry/example.com/databases/shop/", 20),
        ("/registry/services/specs/shop/", 3),
        ("/registry/example.com/regions/", 30),
        ("/registry/namespaces/", 2),
        ("/hosted/registry/pods/shop/", 9),
        ("/app/jobs/", 5),
    ];
    fill(&cluster, folders.iter().flat_map(|(folder, keys)| (0..*keys).map(move |nth| format!("{folder}{nth}"))));
    // Only its history makes this key the largest.
    let (busy, long) = ("/registry/configmaps/shop/17", "k".repeat(2_000));
    for (key, bytes) in [(busy, 30_000), (busy, 30_000), (busy, 0), (long.as_str(), 0)] {
        cluster.client(0).set(key, vec![b'x'; bytes]);
    }
    ctl.ok("snapshot save saved.db");
    for du in ["du", "du --source saved.db"] {
        assert_eq!(
            fields(&ctl, &format!("{du} --by namespace"), &["registry", "namespace", "keys"]),
            json!([
                ["/registry/", "shop", 64],
                ["/registry/", "shop-2", 300],
                [null, null, 6],
                ["/registry/", null, 32],
                ["/hosted/registry/", "shop", 9],
            ])
        );
        assert_eq!(
            fields(&ctl, &format!("{du} --by key --limit 2"), &["key", "history_revisions"]),
            json!([[busy, 3], [format!("{}…", &long[..1_024]), 0]])
        );
        let text = ctl.ok(du);
        let first_row = |title: &str| text.lines().skip_while(|line| !line.ends_with(title)).nth(1).unwrap_or_default();
        assert!(
            first_row("LARGEST KEY").ends_with(busy) && first_row("LARGEST NAMESPACE").ends_with(" shop"),
            "{text}"
        );
        assert_eq!(fields(&ctl, &format!("{du} --depth 0"), &["prefix"]), json!([[""]]));
    }
    assert!(!ctl.ok("du /app/").contains("shop"));
    ctl.fails("du --by team", "--by must be");
}

#[test]
fn du_sums_up_more_namespaces_than_fit_into_one_pass() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let ctl = Ctl::of(&cluster);
    fill(&cluster, (0..33_000).map(|nth| format!("/registry/pods/{nth:05}/a")));
    // The first pass ends between these two.
    let more = ["events/32767/a", "secrets/32767/a", "secrets/32768/a"];
    fill(&cluster, more.iter().map(|key| format!("/registry/{key}")));
    let largest = fields(&ctl, "du --by namespace --limit 3", &["namespace", "keys"]);
    assert_eq!(largest, json!([["32767", 3], ["32768", 2], ["00000", 1]]));
    assert!(!ctl.ok("du").contains("LARGEST NAMESPACE"));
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
