//! The cluster version while a cluster is moved between etcd and Lockstep, and downgrades.

use std::sync::Arc;

use lockstep::proto::etcdserverpb::downgrade_request::DowngradeAction;
use lockstep::proto::etcdserverpb::*;
use lockstep_core::member::membership::Membership;
use lockstep_core::member::membership::version::{Decision, Report, Version};
use lockstep_core::mvcc::{Options, Store};
use lockstep_sim::disk::MemDisk;

use super::check::check;
use super::start::{clients, lead};
use super::{check_agreement, export, import, newcomer, refuses, with_users};
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::oracle::Etcd;
use crate::util::parallel::side_by_side;
use crate::util::wait::eventually;

/// `/version` at a member's client port.
fn versions(cluster: &Cluster, i: usize) -> String {
    http_get(&cluster.members[i].client_url(), "/version").map(|(_, body)| body).unwrap_or_default()
}

/// Waits until a member reports this cluster version, and the storage version that belongs to it.
fn wait_for_version(cluster: &Cluster, i: usize, version: &str) {
    let expected = format!(r#""etcdcluster":"{version}","storage":"{version}""#);
    eventually(&expected, || {
        let found = versions(cluster, i);
        found.contains(&expected).then_some(()).ok_or(found)
    });
}

/// The answer to a request, without what differs between clusters.
fn ask(client: &Client, action: i32, version: &str) -> String {
    match client.downgrade(DowngradeRequest { action, version: version.to_owned() }) {
        Ok(answer) => format!("{} at revision {}", answer.version, answer.header.expect("a header").revision),
        Err(status) => format!("{:?}: {}", status.code(), status.message()),
    }
}

/// What a cluster answers before, during and after a downgrade.
fn answers(kind: Kind) -> Option<Vec<String>> {
    use DowngradeAction::{Cancel, Enable, Validate};
    let mut cluster = Cluster::start(kind, 3)?;
    (0..3).for_each(|i| wait_for_version(&cluster, i, "3.7.0"));
    let mut answers = Vec::new();
    let ask_all = |cluster: &Cluster, answers: &mut Vec<String>, cases: &[(DowngradeAction, &str)]| {
        for (n, (action, version)) in cases.iter().enumerate() {
            let answer = ask(&cluster.client(n % 3), *action as i32, version);
            answers.push(format!("{} {version:?}: {answer}", action.as_str_name()));
        }
    };
    let state = |cluster: &Cluster, answers: &mut Vec<String>| {
        for i in 0..3 {
            let status = cluster.client(i).status(StatusRequest {}).expect("a status");
            let peer = http_get(&cluster.members[i].peer_url(), "/version").expect("a page").1;
            let enabled = http_get(&cluster.members[i].peer_url(), "/downgrade/enabled").expect("a page").1;
            let (storage, downgrade) = (status.storage_version, status.downgrade_info);
            answers.push(format!("{} {peer} {enabled} {storage} {downgrade:?}", versions(cluster, i)));
        }
    };

    state(&cluster, &mut answers);
    let targets = [
        "3.6",
        "3.6.0",
        "3.6.9",
        "3.6.0-rc.1",
        "3.6.0+a.b",
        "3.06",
        "3.6.0-",
        "3.6.0-a..b",
        "3.6-rc",
        "3.6.0.0",
        "3.6.",
        "+3.6",
        " 3.6",
        "3.x",
        "3",
        "",
        "v3.6",
        "3.5",
        "3.7",
        "3.8",
        "2.6",
        "4.6",
        "99999999999999999999.6",
    ];
    ask_all(&cluster, &mut answers, &targets.map(|target| (Validate, target)));
    let wrong = [(Enable, ""), (Enable, "3.5"), (Cancel, ""), (Cancel, "3.6"), (Enable, "3.6.3")];
    ask_all(&cluster, &mut answers, &wrong);
    answers.push(ask(&cluster.client(0), 3, "3.6"));

    // The last request has enabled the downgrade, which the leader carries out a little later.
    (0..3).for_each(|i| wait_for_version(&cluster, i, "3.6.0"));
    state(&cluster, &mut answers);
    ask_all(
        &cluster,
        &mut answers,
        &[(Enable, "3.6"), (Validate, "3.5"), (Enable, "3.5"), (Validate, "x"), (Cancel, "")],
    );
    (0..3).for_each(|i| wait_for_version(&cluster, i, "3.7.0"));
    state(&cluster, &mut answers);

    with_users(&cluster, 0);
    let mut root = cluster.client(0);
    eventually("a login", || root.log_in("root", "secret"));
    root.user_add(AuthUserAddRequest { name: "u".into(), password: "p".into(), ..Default::default() }).expect("a user");
    let mut user = cluster.client(0);
    eventually("a login", || user.log_in("u", "p"));
    for (who, client) in [("nobody", &cluster.client(0)), ("a user", &user), ("root", &root)] {
        for (action, version) in [(Validate, "3.6"), (Validate, "x"), (Enable, "3.5"), (Cancel, "")] {
            answers.push(format!(
                "{who}: {} {version:?}: {}",
                action.as_str_name(),
                ask(client, action as i32, version)
            ));
        }
    }

    // Without a quorum.
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    for (action, version) in [(Validate, "x"), (Validate, "3.6"), (Enable, "3.6"), (Cancel, "")] {
        answers.push(format!("alone: {} {version:?}: {}", action.as_str_name(), ask(&root, action as i32, version)));
    }
    Some(answers)
}

#[test]
fn downgrades_are_answered_as_by_etcd() {
    let both = side_by_side(|| answers(Kind::Etcd(Etcd::V37)), || answers(Kind::Lockstepd));
    let (Some(etcd), Some(lockstepd)) = both else { return };
    let differences: Vec<_> = etcd.iter().zip(&lockstepd).filter(|(etcd, lockstepd)| etcd != lockstepd).collect();
    assert!(differences.is_empty() && etcd.len() == lockstepd.len(), "{differences:#?}");
}

/// Stops an etcd, imports its data and starts `lockstepd` as the same member.
fn exchange(cluster: &mut Cluster, i: usize) {
    cluster.members[i].terminate();
    let old = cluster.members[i].data_dir.clone();
    let made = old.with_extension("made");
    import(&old, &made);
    cluster.members[i].switch_to(Kind::Lockstepd, &made);
    cluster.members[i].restart();
}

const KEEPS: &str = "keeping the cluster version";

#[test]
fn the_version_stays_that_of_the_etcds_until_the_operator_ends_the_move() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V35), 3) else { return };
    let is_kept = |cluster: &Cluster, members: std::ops::Range<usize>| {
        for i in members {
            assert!(versions(cluster, i).contains(r#""etcdcluster":"3.5.0""#), "{i}: {}", versions(cluster, i));
        }
    };
    for i in 0..3 {
        eventually("the etcds decide", || versions(&cluster, i).contains(r#""etcdcluster":"3.5.0""#));
    }
    let old = cluster.members[2].data_dir.clone();
    exchange(&mut cluster, 0);
    is_kept(&cluster, 0..3);
    // This is too early. If it counted, the version would rise with the last exchange.
    let answer = ask(&cluster.client(0), DowngradeAction::Cancel as i32, "");
    assert!(answer.ends_with("no inflight downgrade job"), "{answer}");
    // A lockstepd takes the lead while an etcd is down, and decides at least twice.
    cluster.members[2].terminate();
    lead(&clients(&cluster), 0);
    eventually("three attempts", || cluster.members[0].log().matches("failed to get the version").count() >= 3);
    is_kept(&cluster, 0..2);
    cluster.members[2].restart();
    exchange(&mut cluster, 1);
    exchange(&mut cluster, 2);
    lead(&clients(&cluster), 1);
    cluster.members[1].wait_for_log(KEEPS);
    is_kept(&cluster, 0..3);
    // A stopped member may be on its way back to etcd. Then the version would rise with its next exchange.
    cluster.members[2].terminate();
    let ctl = Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &cluster.members[0].client_url());
    ctl.fails("downgrade cancel", "unhealthy cluster");
    cluster.members[2].restart();

    let cancel = || DowngradeRequest { action: DowngradeAction::Cancel as i32, version: String::new() };
    assert_eq!(eventually("the end", || cluster.client(0).downgrade(cancel())).version, "3.5");
    (0..3).for_each(|i| wait_for_version(&cluster, i, "3.7.0"));

    // An etcd that now starts on the data from before would stop permanently at the entry with the new version.
    cluster.members[2].terminate();
    let made = cluster.members[2].data_dir.clone();
    cluster.members[2].switch_to(Kind::Etcd(Etcd::V35), &old);
    cluster.members[2].spawn();
    eventually("three attempts", || cluster.members[2].log().matches("incompatible version").count() >= 3);
    cluster.set(0, "meanwhile", "v");
    let log = cluster.members[2].log();
    assert!(cluster.members[2].pid().is_some() && !log.contains("invalid downgrade"), "{log}");
    cluster.members[2].kill();
    cluster.members[2].switch_to(Kind::Lockstepd, &made);
    cluster.members[2].restart();
    check_agreement(&cluster, "after the move");
}

#[test]
fn members_return_to_etcd_3_6_during_a_downgrade() {
    let Some(program) = Etcd::V36.program("etcd") else { return };
    let mut cluster = Cluster::lockstep(3, &[STEADY]);
    (0..3).for_each(|i| wait_for_version(&cluster, i, "3.7.0"));
    cluster.set(0, "before", "v");
    let answer = ask(&cluster.client(0), DowngradeAction::Enable as i32, "3.6");
    assert!(answer.starts_with("3.7 at"), "{answer}");
    (0..3).for_each(|i| wait_for_version(&cluster, i, "3.6.0"));
    eventually("advice to go back", || check(&cluster, &[]).1.contains("export its directory, start etcd 3.6 on it"));
    cluster.members[2].terminate();
    let exported = cluster.dir().join("exported");
    export(&cluster.members[2].data_dir, &exported);
    cluster.members[2].switch_to(Kind::Etcd(Etcd::V36), &exported);
    for when in ["returned", "restarted"] {
        cluster.members[2].restart();
        wait_for_version(&cluster, 2, "3.6.0");
        cluster.set(2, when, "v");
        check_agreement(&cluster, when);
    }
    // As among etcds, a new etcd does not join before the downgrade has ended.
    let i = newcomer(&mut cluster, &[0, 1, 2], true);
    cluster.members[i].run_as(&program);
    refuses(&mut cluster, i, "incompatible with current running cluster");
}

#[test]
fn a_cancelled_downgrade_does_not_end_the_move() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V36), 1) else { return };
    exchange(&mut cluster, 0);
    let answer = ask(&cluster.client(0), DowngradeAction::Enable as i32, "3.5");
    assert!(answer.starts_with("3.6 at"), "{answer}");
    wait_for_version(&cluster, 0, "3.5.0");
    let kept = cluster.members[0].log().matches(KEEPS).count();
    ask(&cluster.client(0), DowngradeAction::Cancel as i32, "");
    eventually(KEEPS, || cluster.members[0].log().matches(KEEPS).count() > kept);
    wait_for_version(&cluster, 0, "3.6.0");
    ask(&cluster.client(0), DowngradeAction::Cancel as i32, "");
    wait_for_version(&cluster, 0, "3.7.0");
}

#[test]
fn a_downgrade_that_is_cancelled_beside_a_stopped_member_keeps_the_version() {
    let mut cluster = Cluster::lockstep(3, &[STEADY]);
    (0..3).for_each(|i| wait_for_version(&cluster, i, "3.7.0"));
    ask(&cluster.client(0), DowngradeAction::Enable as i32, "3.6");
    (0..3).for_each(|i| wait_for_version(&cluster, i, "3.6.0"));
    lead(&clients(&cluster), 0);
    cluster.members[2].terminate();
    let answer = ask(&cluster.client(0), DowngradeAction::Cancel as i32, "");
    assert!(answer.starts_with("3.6 at"), "{answer}");
    cluster.members[2].restart();
    eventually("a kept version", || cluster.members.iter().any(|member| member.log().contains(KEEPS)));
    wait_for_version(&cluster, 0, "3.6.0");
}

/// The log from before a downgrade has an entry with the higher version. It would stop an older etcd, so no other
/// member receives it any more, also after a restart.
#[test]
fn a_member_that_joins_after_a_downgrade_is_sent_a_snapshot() {
    let mut cluster = Cluster::lockstep(1, &[]);
    wait_for_version(&cluster, 0, "3.7.0");
    let answer = ask(&cluster.client(0), DowngradeAction::Enable as i32, "3.6");
    assert!(answer.starts_with("3.7 at"), "{answer}");
    wait_for_version(&cluster, 0, "3.6.0");
    cluster.members[0].restart();
    wait_for_version(&cluster, 0, "3.6.0");
    let i = newcomer(&mut cluster, &[0], true);
    cluster.members[i].spawn();
    cluster.members[i].wait_ready();
    wait_for_version(&cluster, i, "3.6.0");
    assert!(cluster.members[i].log().contains("applied snapshot of the leader"), "{}", cluster.members[i].log());
}

/// The membership after these log entries.
fn membership(version: Option<&str>, downgrade: Option<&DowngradeInfoSetRequest>) -> Membership {
    let (mut store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Options::default()).expect("a store");
    let mut membership = Membership::default();
    assert!(version.is_none_or(|version| membership.apply_version(&mut store, version, 1)));
    if let Some(set) = downgrade {
        membership.apply_downgrade(&mut store, set);
    }
    membership
}

#[test]
fn a_downgrade_ends_when_all_members_run_its_target() {
    let report = |minor| Some(Report { release: Version { major: 3, minor }, cluster: None, is_lockstep: false });
    let cases = [
        (true, "3.7.0", vec![report(7), report(7)], true),
        (true, "3.7.0", vec![report(7), report(8)], false),
        (true, "3.7.0", vec![report(7), None], false),
        (true, "3.6.0", vec![report(7), report(6)], false),
        (false, "3.7.0", vec![report(7), report(7)], false),
    ];
    for (enabled, target, reports, expected) in cases {
        let set = DowngradeInfoSetRequest { enabled, ver: target.to_owned() };
        let is_over = membership(Some("3.7.0"), Some(&set)).is_downgraded(&reports);
        assert_eq!(is_over, expected, "{enabled} {target} {reports:?}");
    }
}

#[test]
fn a_cancelled_downgrade_lets_the_version_rise_once() {
    let (mut store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Options::default()).expect("a store");
    let mut membership = Membership::default();
    assert!(membership.apply_version(&mut store, "3.5.0", 1));
    membership.apply_downgrade(&mut store, &DowngradeInfoSetRequest { enabled: false, ver: "3.7.0".to_owned() });
    assert!(!membership.keeps_version());
    assert!(membership.apply_version(&mut store, "3.6.0", 2));
    assert!(membership.keeps_version(), "etcds of 3.6 can return");
}

#[test]
fn the_leader_decides_on_the_version() {
    use Decision::{CannotDowngrade, Keep, Set, Stay};
    let v = |minor| Version { major: 3, minor };
    let etcd = |minor| Some(Report { release: v(minor), cluster: None, is_lockstep: false });
    let knows = |cluster| Some(Report { release: v(7), cluster: Some(v(cluster)), is_lockstep: true });
    let lockstep = Some(Report { release: v(7), cluster: None, is_lockstep: true });
    let enabled = |ver: &str| Some(DowngradeInfoSetRequest { enabled: true, ver: ver.to_owned() });
    let ended = |ver: &str| Some(DowngradeInfoSetRequest { enabled: false, ver: ver.to_owned() });
    #[rustfmt::skip]
    let cases = [
        // The cluster version, the last change of a downgrade, the reports of the members, the decision.
        (None, None, vec![lockstep], Set(v(7))),
        (None, None, vec![lockstep, etcd(5)], Set(v(5))),
        (None, None, vec![lockstep, None], Set(v(0))),
        (None, None, vec![lockstep, knows(5)], Set(v(5))),
        (None, None, vec![lockstep, knows(5), None], Set(v(5))),
        (None, None, vec![etcd(5), knows(7)], Set(v(5))),
        (Some("3.0.0"), None, vec![lockstep, None], Stay),
        (Some("3.0.0"), None, vec![lockstep, etcd(5)], Set(v(5))),
        (Some("3.0.0"), None, vec![lockstep, etcd(7)], Set(v(7))),
        (Some("3.5.0"), None, vec![lockstep, etcd(5)], Stay),
        (Some("3.5.0"), None, vec![lockstep, etcd(6)], Keep),
        (Some("3.6.0"), None, vec![lockstep, lockstep], Keep),
        (Some("3.6.0"), ended(""), vec![lockstep, lockstep], Keep),
        (Some("3.6.0"), ended("3.7.0"), vec![lockstep, lockstep], Set(v(7))),
        (Some("3.6.0"), ended("3.7.0"), vec![lockstep, None], Stay),
        (Some("3.5.0"), ended("3.7.0"), vec![lockstep, etcd(6)], Set(v(6))),
        (Some("3.5.0"), ended("3.6.0"), vec![lockstep, lockstep], Set(v(6))),
        (Some("3.6.0"), ended("3.6.0"), vec![lockstep, lockstep], Keep),
        (Some("3.7.0"), None, vec![lockstep, etcd(5)], Stay),
        (Some("3.7.0"), None, vec![lockstep, etcd(8)], Stay),
        (Some("3.7.0"), enabled("3.6.0"), vec![lockstep, etcd(7)], Set(v(6))),
        (Some("3.7.0"), enabled("3.6.0"), vec![lockstep, None], Stay),
        (Some("3.7.0"), enabled("3.6.0"), vec![lockstep, etcd(8)], CannotDowngrade),
        (Some("3.7.0"), enabled("3.5.0"), vec![lockstep], CannotDowngrade),
        (Some("3.6.0"), enabled("3.6.0"), vec![lockstep, etcd(6)], Stay),
        (Some("3.6.0"), enabled("3.5.0"), vec![lockstep, etcd(6)], Set(v(5))),
        (Some("3.6.0"), enabled("3.5.0"), vec![lockstep, etcd(7)], CannotDowngrade),
        (Some("3.5.0"), enabled("3.4.0"), vec![lockstep, etcd(5)], CannotDowngrade),
        // A cluster that etcds of the next release have downgraded to the release of this build.
        (Some("3.7.0"), enabled("3.7.0"), vec![lockstep, etcd(8)], Stay),
    ];
    for (version, downgrade, reports, expected) in cases {
        let membership = membership(version, downgrade.as_ref());
        assert_eq!(membership.decide_version(&reports), expected, "{version:?} {downgrade:?} {reports:?}");
    }
}
