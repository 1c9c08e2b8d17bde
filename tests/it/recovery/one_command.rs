//! The flags that look after a store: `--auto-defrag`, `--quota-auto-heal`; and alarms that end by themselves.

use std::os::unix::fs::MetadataExt;

use lockstep::proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep::proto::etcdserverpb::{AlarmRequest, AlarmType, PutRequest};

use crate::util::cluster::{Cluster, Member, STEADY};
use crate::util::ctl::Ctl;
use crate::util::leadership::across_elections;
use crate::util::noise;
use crate::util::request::put;
use crate::util::wait::eventually;

pub(super) fn at(cluster: &Cluster, at: usize) -> Ctl {
    Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &cluster.members[at].client_url())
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
fn members_return_their_space_during_a_space_alarm() {
    let cluster = Cluster::lockstep(1, &["--auto-defrag", "--unsafe-no-fsync"]);
    let (ctl, member) = (at(&cluster, 0), &cluster.members[0]);
    // The kept keys lie between the others, so the store cannot cut the free space off its file.
    for number in 0..70 {
        cluster.set(0, format!("{}{number}", if number % 23 == 0 { "kept" } else { "large" }), noise(1 << 20));
    }
    let (action, alarm) = (AlarmAction::Activate as i32, AlarmType::Nospace as i32);
    cluster.client(0).alarm(AlarmRequest { action, member_id: cluster.member_id(0), alarm }).expect("an alarm");
    let used = || member.data_dir.join("member/snap/db").metadata().map_or(0, |file| file.blocks() * 512);
    eventually("the file has grown", || used() > 70 << 20);
    ctl.ok("del --prefix large");
    ctl.ok(&format!("compaction --physical {}", ctl.revision()));
    member.wait_for_log("finished defragment");
    assert!(used() < 33 << 20 && ctl.ok("alarm list").contains("NOSPACE"));
}

#[test]
fn the_alarms_of_former_members_are_disarmed() {
    let mut cluster = Cluster::lockstep(2, &["--strict-reconfig-check=false", "--unsafe-no-fsync", STEADY]);
    let (ctl, [stays, leaves]) = (at(&cluster, 0), [0, 1].map(|at| cluster.member_id(at)));
    cluster.set(0, "a", "1");
    for (member_id, alarm) in [(stays, AlarmType::Nospace), (leaves, AlarmType::Corrupt)] {
        let raise = AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: alarm.into() };
        eventually("an alarm", || cluster.client(0).alarm(raise));
    }
    ctl.ok("snapshot save saved.db");
    eventually("the removal", || {
        ctl.run(&format!("member remove {leaves:x}"));
        ctl.run("member list").stdout.lines().count() == 1
    });
    let own = format!("memberID:{stays} alarm:NOSPACE\n");
    eventually("only the other alarm is left", || ctl.run("alarm list").stdout == own);
    cluster.members[0].kill();
    cluster.members[0].spawn();
    assert_eq!(eventually("the restart", || ctl.attempt("alarm list")), own);

    cluster.members.iter_mut().for_each(Member::kill);
    let (peer, restored) = (cluster.members[0].peer_url(), cluster.dir().join("restored"));
    let member = format!("--name m0 --initial-cluster m0={peer} --initial-advertise-peer-urls {peer}");
    ctl.ok(&format!("snapshot restore saved.db --data-dir restored {member}"));
    cluster.members[0].switch_to(cluster.kind, &restored);
    cluster.members[0].restart();
    assert_eq!((ctl.ok("alarm list"), ctl.ok("put a 2")), (String::new(), "OK\n".to_owned()));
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
