//! Corruption checks in mixed clusters: they pass while the data is equal, and find the member whose data differs, with
//! a leader of either kind.

use std::path::Path;

use lockstep::proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep::proto::etcdserverpb::*;
use tonic::Status;

use super::start::{agree, clients, lead, member_id, mixed, replace, restart};
use crate::cluster::replicas::add_learner;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, Member, STEADY};
use crate::util::leadership::across_elections;
use crate::util::oracle::Etcd;
use crate::util::parallel::at_once;
use crate::util::search::positions;
use crate::util::soak;
use crate::util::wait::eventually;

pub(super) const VALUE: &[u8] = b"the value that all have";
pub(super) const OTHER: &[u8] = b"the value of one member";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Check {
    /// The leader compares the hashes of the last compactions.
    Compactions,
    /// The leader compares the hashes of the whole history.
    Periodic,
}

impl Check {
    fn flags(self, release: Etcd) -> &'static [&'static str] {
        match (self, release) {
            (Check::Compactions, Etcd::V35Newest) => {
                &["--experimental-compact-hash-check-enabled", "--experimental-compact-hash-check-time=2s"]
            }
            (Check::Compactions, _) => &["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=2s"],
            (Check::Periodic, Etcd::V35Newest) => &["--experimental-corrupt-check-time=300ms"],
            (Check::Periodic, _) => &["--corrupt-check-time=300ms"],
        }
    }

    /// How often the member has compared its data with that of both others.
    fn passed(self, member: &Member) -> usize {
        let log = member.log();
        let lines = log.lines().filter(|line| match self {
            Check::Compactions => line.contains("successfully checked hash on whole cluster"),
            Check::Periodic => line.contains("finished peer corruption check"),
        });
        lines.filter(|line| line.contains(r#""number-of-peers-checked":2"#)).count()
    }
}

/// Changes a value in the database of a stopped etcd. Its pages have no checksums.
pub(super) fn tamper(data_dir: &Path) {
    let path = data_dir.join("member/snap/db");
    let mut bytes = std::fs::read(&path).expect("a database");
    let places = positions(&bytes, VALUE);
    assert!(!places.is_empty(), "the database has the value");
    for at in places {
        bytes[at..at + VALUE.len()].copy_from_slice(OTHER);
    }
    std::fs::write(&path, bytes).expect("a database");
}

/// Puts keys, and compacts all revisions but the newest. Fails if the alarm is raised.
///
/// After a compaction of the newest revision, the periodic check has nothing to compare until the next put: the leader
/// has its hash from after the compaction, and the others answer with the one from before.
pub(super) fn work(client: &Client) -> Result<(), Status> {
    let mut revision = 0;
    for _ in 0..3 {
        let put = PutRequest { key: "other".into(), value: "v".into(), ..Default::default() };
        revision = client.put(put)?.header.expect("a header").revision;
    }
    client.compact(CompactionRequest { revision: revision - 1, physical: true }).map(drop)
}

pub(super) fn alarms(client: &Client) -> Vec<AlarmMember> {
    let list = AlarmRequest { action: AlarmAction::Get as i32, ..Default::default() };
    client.alarm(list).map(|list| list.alarms).unwrap_or_default()
}

fn finds(clients: &[Client], victim: usize, what: &str) {
    eventually(&format!("{what}: an alarm"), || !alarms(&clients[0]).is_empty());
    let id = member_id(&clients[victim]).expect("a status");
    let raised = alarms(&clients[0]);
    // The alarm has no member if one of the others had not hashed the compaction yet, so that there was no majority.
    let is_right = |alarm: &AlarmMember| [0, id].contains(&alarm.member_id) && alarm.alarm() == AlarmType::Corrupt;
    assert!(raised.iter().all(is_right), "{what}: {id} is corrupt, and the alarms are {raised:?}");
}

/// Puts the value, and waits until every member has it.
pub(super) fn replicate_value(cluster: &Cluster) {
    let put = PutRequest { key: "key".into(), value: VALUE.into(), ..Default::default() };
    across_elections(&cluster.members[0].client_url(), || cluster.client(0).put(put.clone()));
    for i in 0..cluster.members.len() {
        let get = RangeRequest { key: "key".into(), ..Default::default() };
        eventually("a member has the value", || {
            cluster.client(i).range(get.clone()).is_ok_and(|found| found.count == 1)
        });
    }
}

fn cases() -> Vec<(Etcd, Check)> {
    soak::cases(
        [(Etcd::V37, Check::Compactions), (Etcd::V37, Check::Periodic)],
        [(Etcd::V36, Check::Compactions), (Etcd::V35Newest, Check::Compactions)],
    )
}

#[test]
fn checks_pass_with_either_kind_leading_and_a_lockstepd_finds_a_corrupt_etcd() {
    at_once(cases(), |(release, check)| {
        let Some(mut cluster) = mixed(release, &[2], &[check.flags(release), &[STEADY]].concat(), |_| ()) else {
            return;
        };
        replicate_value(&cluster);
        let clients = clients(&cluster);
        for leader in [0, 2] {
            let what = format!("{release:?}, {check:?}, {leader} leads");
            lead(&clients, leader);
            let before = check.passed(&cluster.members[leader]);
            work(&clients[1]).expect(&what);
            eventually(&format!("{what}: a check"), || check.passed(&cluster.members[leader]) > before);
            assert_eq!(alarms(&clients[1]), [], "{what}");
        }
        cluster.members[0].terminate();
        tamper(&cluster.members[0].data_dir);
        restart(&mut cluster, 0);
        lead(&clients, 2);
        // The periodic check may have raised the alarm already.
        let _ = work(&clients[2]);
        finds(&clients, 0, &format!("{release:?}, {check:?}"));
    });
}

#[test]
fn an_etcd_finds_a_corrupt_lockstepd() {
    at_once(cases(), |(release, check)| {
        let Some(mut cluster) = mixed(release, &[1], &[check.flags(release), &[STEADY]].concat(), |_| ()) else {
            return;
        };
        replicate_value(&cluster);
        replace(&mut cluster, 2, tamper);
        let clients = clients(&cluster);
        lead(&clients, 0);
        let _ = work(&clients[1]);
        finds(&clients, 2, &format!("{release:?}, {check:?}"));
    });
}

/// With the initial check, a member compares its data before it serves clients.
#[test]
fn a_corrupt_member_does_not_start_beside_the_other_kind() {
    // Most starting etcds of 3.5 compare their data with nobody, because they do not know the members yet.
    for release in soak::cases([Etcd::V37], [Etcd::V36]) {
        let Some(mut cluster) = mixed(release, &[2], &[], |_| ()) else { continue };
        replicate_value(&cluster);
        for i in 0..3 {
            cluster.members[i].add_flags(&["--feature-gates=InitialCorruptCheck=true"]);
            cluster.members[i].terminate();
            cluster.members[i].spawn();
            cluster.members[i].wait_ready();
            let log = cluster.members[i].log();
            assert!(log.contains("initial corruption checking passed; no corruption"), "{release:?} {i}: {log}");
        }
        cluster.members[0].terminate();
        tamper(&cluster.members[0].data_dir);
        super::refuses(&mut cluster, 0, "found data inconsistency with peers");
        let (old, made) = (cluster.members[0].data_dir.clone(), cluster.dir().join("corrupt"));
        super::import(&old, &made);
        cluster.members[0].switch_to(crate::util::cluster::Kind::Lockstepd, &made);
        super::refuses(&mut cluster, 0, "found data inconsistency with peers");
    }
}

/// `lockstepd` once refused logins and changes of users during this alarm, which the etcds carried out.
#[test]
fn users_log_in_and_are_changed_while_the_alarm_is_raised() {
    let Some(cluster) = mixed(Etcd::V37, &[2], &[STEADY], |_| ()) else { return };
    let mut clients = clients(&cluster);
    lead(&clients, 0);
    super::with_users(&cluster, 0);
    let log_in = |clients: &mut [Client]| {
        clients.iter_mut().for_each(|client| eventually("a login", || client.log_in("root", "secret")));
    };
    log_in(&mut clients);
    let (member_id, alarm) = (member_id(&clients[0]).expect("a status"), AlarmType::Corrupt as i32);
    let alarm = |action: AlarmAction| AlarmRequest { action: action as i32, member_id, alarm };
    clients[0].alarm(alarm(AlarmAction::Activate)).expect("an alarm");
    for i in [0, 2] {
        log_in(&mut clients);
        clients[i].role_add(AuthRoleAddRequest { name: format!("added through {i}") }).expect("a role");
    }
    log_in(&mut clients);
    assert_eq!(work(&clients[2]).expect_err("keys are locked").message(), "etcdserver: corrupt cluster");
    clients[2].alarm(alarm(AlarmAction::Deactivate)).expect("no alarm");
    agree(&clients, "after the alarm");
}

#[test]
fn a_corrupt_replica_stops_and_raises_no_alarm() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V37), 1) else { return };
    cluster.set(0, "key", VALUE);
    let at = add_learner(&mut cluster, &[]);
    cluster.members[at].restart();
    replace(&mut cluster, 0, |_| ());
    cluster.members[at].add_flags(&["--replica"]);
    replace(&mut cluster, at, tamper);
    cluster.members[at].wait_for_log("differs from that of the voters");
    assert!(!cluster.members[at].wait_end().success());
    assert_eq!(alarms(&cluster.client(0)), []);
}
