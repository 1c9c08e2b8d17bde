//! `member replace`, `cluster recover`, and the flags that look after a store: `--auto-defrag`, `--quota-auto-heal`.

use std::fs;
use std::os::unix::fs::MetadataExt;

use lockstep::proto::etcdserverpb::PutRequest;

use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::leadership::across_elections;
use crate::util::noise;
use crate::util::request::put;
use crate::util::wait::eventually;

fn at(cluster: &Cluster, at: usize) -> Ctl {
    Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &cluster.members[at].client_url())
}

fn wait_for_no_leader(cluster: &Cluster, at: usize) {
    let page = || http_get(&cluster.members[at].client_url(), "/lockstep/recovery");
    eventually("no leader", || page().is_some_and(|(_, page)| page.contains("\"has_leader\":false")));
}

#[test]
fn a_dead_member_is_replaced_by_way_of_a_learner() {
    let mut cluster = Cluster::lockstep(3, &[]);
    let ctl = at(&cluster, 0);
    ctl.ok("put a 1");
    ctl.fails("member replace m2 --yes", "m2 still answers");
    ctl.fails("member replace m7 --yes", "no member has the name or ID m7");
    cluster.members[2].kill();
    fs::remove_dir_all(&cluster.members[2].data_dir).expect("a data directory");
    eventually("a plan", || ctl.run("member replace m2 --dry-run").stdout.starts_with("Plan: remove m2"));
    ctl.fails("member replace m2 --name m1 --yes", "m1 has the name or a peer URL of the new member");
    let said = ctl.ok("member replace m2 --yes --wait 0");
    assert!(said.contains("ETCD_INITIAL_CLUSTER_STATE=\"existing\"") && said.contains("has yet to start"), "{said}");
    assert!(ctl.ok("member list").contains("unstarted"));
    cluster.members[2].add_flags(&["--initial-cluster-state=existing"]);
    cluster.members[2].spawn();
    assert!(ctl.ok("member replace m2").contains("m2 has caught up, and is a voter"));
    assert_eq!(ctl.ok("member list").matches(", false").count(), 3);
    assert_eq!(at(&cluster, 2).ok("get a"), "a\n1\n");
}

#[test]
fn a_survivor_becomes_a_cluster_and_old_members_stop() {
    let mut cluster = Cluster::lockstep(3, &[]);
    let ctl = at(&cluster, 0);
    ctl.ok("put a 1");
    ctl.fails("cluster recover --yes", "the quorum is not lost");
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    // A member that starts without a quorum serves no clients.
    cluster.members[0].kill();
    cluster.members[0].spawn();
    wait_for_no_leader(&cluster, 0);
    let said = ctl.fails("cluster recover", "not confirmed");
    assert!(
        ["m1: does not answer", "m0 has the newest log", "there will be two clusters"]
            .iter()
            .all(|text| said.contains(text)),
        "{said}"
    );
    let pid = cluster.members[0].pid();
    assert!(ctl.ok("cluster recover --yes").contains("m0 is a cluster of its own"));
    assert!(ctl.revision() > 86_400 * 100_000 && cluster.members[0].pid() == pid);
    assert_eq!((ctl.ok("get a"), ctl.ok("member list").lines().count()), ("a\n1\n".to_owned(), 1));
    ctl.fails("get a --rev 2", "has been compacted");
    // Together, they are a majority of the old cluster.
    let before: Vec<usize> = cluster.members.iter().map(|old| old.log().matches("elected leader").count()).collect();
    cluster.members[1..].iter_mut().for_each(|old| old.spawn());
    for (old, before) in cluster.members.iter_mut().zip(before).skip(1) {
        assert!(old.wait_end().success() && old.log().contains("permanently removed"));
        let log = old.log();
        let (earlier, later) = log.split_once("permanently removed").unwrap_or_default();
        // A busy machine can elect a leader before the news arrives.
        assert!(earlier.matches("elected leader").count() > before || !later.contains("elected leader"), "{later}");
    }

    // The new revision is in no entry, so a member that joins needs a snapshot.
    let revision = ctl.revision();
    cluster.members[0].restart();
    let new = cluster.newcomer(&[0], &[]);
    ctl.ok(&format!("member add m{new} --learner --peer-urls {}", cluster.members[new].peer_url()));
    cluster.members[new].spawn();
    ctl.ok(&format!("member replace m{new} --wait 60s"));
    assert_eq!([ctl.revision(), at(&cluster, new).revision()], [revision; 2]);
}

#[test]
fn the_archive_is_used_if_it_has_more_than_the_survivors() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let url = format!("file://{}/archive", cluster.dir().display());
    for member in &mut cluster.members {
        member.args_mut().push(format!("--archive-url={url}"));
        member.spawn();
    }
    cluster.members.iter_mut().for_each(|member| member.wait_ready());
    cluster.members[0].terminate();
    let ctl = at(&cluster, 0);
    eventually("a write", || at(&cluster, 1).run("put a 1").code == Some(0));
    let revision = at(&cluster, 1).revision();
    eventually("it is archived", || {
        ctl.run(&format!("archive status {url}")).stdout.contains(&format!(" to {revision},"))
    });
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    cluster.members[0].spawn();
    wait_for_no_leader(&cluster, 0);
    let recover = format!("cluster recover --archive-url {url} --yes");
    assert!(ctl.fails(&recover, "--data-dir").contains("The archive has the newest log"));
    let member = &cluster.members[0];
    let said = ctl.ok(&format!(
        "{recover} --data-dir new --name m0 --initial-cluster m0={0} --initial-advertise-peer-urls {0}",
        member.peer_url()
    ));
    assert!(said.contains("m0 stops.") && cluster.members[0].wait_end().success(), "{said}");
    let new = format!("--data-dir={}/new", cluster.dir().display());
    cluster.members[0].args_mut().push(new);
    cluster.members[0].restart();
    assert_eq!(ctl.ok("get a"), "a\n1\n");
}

#[test]
fn a_forced_cluster_raises_its_revision() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let ctl = at(&cluster, 0);
    ctl.ok("put a 1");
    cluster.members[0]
        .args_mut()
        .extend(["--force-new-cluster", "--force-new-cluster-bump-amount=1000"].map(str::to_owned));
    cluster.members[0].restart();
    assert_eq!((ctl.ok("get a"), ctl.revision()), ("a\n1\n".to_owned(), 1_002));
    ctl.fails("get a --rev 1001", "has been compacted");
}

#[test]
fn members_return_their_space_one_at_a_time() {
    let cluster = Cluster::lockstep(2, &["--auto-defrag", "--unsafe-no-fsync", STEADY]);
    let ctl = at(&cluster, 0);
    (0..80).for_each(|number| cluster.set(0, format!("large{number}"), noise(1 << 20)));
    let used = |at: usize| {
        cluster.members[at].data_dir.join("member/snap/db").metadata().map_or(0, |file| file.blocks() * 512)
    };
    eventually("the files have grown", || used(0).min(used(1)) > 80 << 20);
    across_elections(&cluster.members[0].client_url(), || cluster.client(0).put(put("kept", noise(10))));
    ctl.ok("del --prefix large");
    let revision = ctl.revision();
    ctl.ok(&format!("compaction --physical {revision}"));
    eventually("both files have shrunk", || used(0).max(used(1)) < 33 << 20);
    eventually("no member has the turn", || ctl.ok("lease list").starts_with("found 0"));
    assert_eq!(ctl.revision(), revision);
    let times = |at: usize| {
        let log = cluster.members[at].log();
        let time = |text| {
            log.lines().find(|line| line.contains(text))?.split("\"ts\":\"").nth(1).map(|rest| rest[..23].to_owned())
        };
        time("defragmenting automatically").zip(time("finished defragment"))
    };
    // The store returns free space at the end of its file by itself, so a member may have needed no turn.
    if let (Some(one), Some(other)) = (times(0), times(1)) {
        assert!(one.1 <= other.0 || other.1 <= one.0, "{one:?} and {other:?} overlap");
    }
    assert!(times(0).or(times(1)).is_some());
}

#[test]
fn the_oldest_history_is_compacted_before_the_alarm() {
    let flags = ["--quota-auto-heal", "--quota-backend-bytes=8000000"];
    let cluster = Cluster::lockstep(1, &flags);
    let (ctl, client) = (at(&cluster, 0), cluster.client(0));
    for _ in 0..68 {
        client
            .put(PutRequest { key: "a".into(), value: vec![b'x'; 100_000].into(), ..Default::default() })
            .expect("no alarm");
    }
    eventually("a compaction", || ctl.run("get a --rev 2 --keys-only").code != Some(0));
    ctl.ok("get a --rev 60 --keys-only");
    assert!(!cluster.members[0].log().contains("alarm raised"));
}
