//! Entries that an etcd applies in its own way, or not at all.

use lockstep::proto::etcdserverpb::*;
use lockstep_core::member::ops::op;

use super::start::{agree, clients, mixed, replace};
use super::{nested, with_users};
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;
use crate::util::process;
use crate::util::wait::eventually;

#[test]
fn a_nested_put_of_an_etcd_does_under_the_alarm_what_that_release_does() {
    for (release, is_applied) in [(Etcd::V35, true), (Etcd::V35Newest, false)] {
        let Some(cluster) = mixed(release, &[2], &[STEADY], |_| ()) else { continue };
        cluster.set(2, "before", "v");
        let (clients, action) = (clients(&cluster), alarm_request::AlarmAction::Activate.into());
        clients[2].alarm(AlarmRequest { action, member_id: 1, alarm: AlarmType::Nospace.into() }).expect("an alarm");
        let txn = TxnRequest { success: vec![op(request_op::Request::RequestTxn(nested(0)))], ..Default::default() };
        assert_eq!(clients[0].txn(txn).is_ok(), is_applied, "{release:?}");
        agree(&clients, &format!("{release:?}"));
    }
}

#[test]
fn a_member_that_joins_reads_the_log_as_its_etcd_did() {
    for release in [Etcd::V35, Etcd::V37] {
        let Some(mut cluster) = Cluster::start(Kind::Etcd(release), 1) else { continue };
        let etcd = cluster.client(0);
        let alarm = |action| etcd.alarm(AlarmRequest { action, member_id: 1, alarm: AlarmType::Nospace.into() });
        alarm(alarm_request::AlarmAction::Activate.into()).expect("an alarm");
        let txn = TxnRequest { success: vec![op(request_op::Request::RequestTxn(nested(0)))], ..Default::default() };
        assert_eq!(etcd.txn(txn).is_ok(), matches!(release, Etcd::V35));
        alarm(alarm_request::AlarmAction::Deactivate.into()).expect("no alarm");
        let i = cluster.newcomer(&[0], &[]);
        let add = MemberAddRequest { peer_ur_ls: vec![cluster.members[i].peer_url()], is_learner: false };
        eventually("add", || etcd.member_add(add.clone()));
        cluster.members[i].run_as(&process::lockstepd());
        cluster.members[i].restart();
        cluster.set(0, "last", "v");
        agree(&clients(&cluster), &format!("{release:?}"));
    }
}

#[test]
fn an_etcd_joins_after_entries_that_it_cannot_apply() {
    let Some(etcd) = Etcd::V37.program("etcd") else { return };
    // The program that writes the entry, the API, the command, and whether the etcd has been added by then.
    let cases = [
        (Some(process::lockstepd()), "3", "tenant add a --prefix a", false),
        (Some(process::lockstepd()), "3", "tenant add a --prefix a", true),
        (Some(process::lockstepd()), "2", "set a v", true),
        (Some(process::lockstepd()), "3", "role add a", true),
    ];
    for (writer, api, command, is_added) in cases {
        let Some(writer) = writer else { continue };
        // The log cannot be released before the store is durable.
        let flags = ["--enable-v2", "--backend-batch-interval=10s"];
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &flags).expect("lockstepd is built");
        cluster.members[0].run_as(&writer);
        cluster.members[0].restart();
        let ctl = Ctl::of(&cluster).with("ETCDCTL_API", api);
        if !is_added {
            ctl.ok(command);
            cluster.members[0].terminate();
            cluster.members[0].run_as(&process::lockstepd());
            cluster.members[0].restart();
        }
        cluster.members[0].wait_for_version();
        let i = cluster.newcomer(&[0], &[]);
        let add = MemberAddRequest { peer_ur_ls: vec![cluster.members[i].peer_url()], is_learner: true };
        eventually("add", || cluster.client(0).member_add(add.clone()));
        if is_added {
            ctl.ok(command);
        }
        cluster.set(0, "last", "v");
        cluster.members[i].run_as(&etcd);
        cluster.members[i].spawn();
        let last = RangeRequest { key: "last".into(), serializable: true, ..Default::default() };
        eventually(command, || cluster.client(i).range(last.clone()).is_ok_and(|found| found.count == 1));
    }
}

#[test]
fn a_password_that_is_only_in_the_log_of_an_etcd_3_4_is_imported() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V34), 1) else { return };
    cluster.set(0, "before", "v");
    cluster.members[0].terminate();
    let path = cluster.members[0].data_dir.join("member/snap/db");
    let database = std::fs::read(&path).expect("a database");
    cluster.members[0].restart();
    with_users(&cluster, 0);
    // As after a crash before etcd has committed its database.
    replace(&mut cluster, 0, |_| std::fs::write(&path, &database).expect("the earlier database"));
    cluster.client(0).log_in("root", "secret").expect("a login");
}
