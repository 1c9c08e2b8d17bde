//! The comparison of the members' data, which needs no flag. `tests/core/alone/data_check.rs` draws its rare cases.

use lockstep::proto::etcdserverpb::*;

use super::corruption::{OTHER, VALUE, alarms, replicate_value, tamper, work};
use super::start::{clients, lead, mixed, replace, restart};
use crate::cluster::replicas::add_learner;
use crate::util::cluster::{Cluster, Kind, Member};
use crate::util::metrics::Page;
use crate::util::oracle::{self, Etcd};
use crate::util::parallel::at_once;
use crate::util::soak;
use crate::util::wait::eventually;

const CONFIRMED: &str = "a majority of the voters has the data of this member";
const OUTVOTED: &str = "differs from that of the majority";
const OFTEN: &str = "--data-check-interval=1s";

fn confirmations(member: &Member) -> usize {
    member.log().matches(CONFIRMED).count()
}

/// How often this etcd has hashed its whole store.
fn scans(etcd: &Member) -> f64 {
    Page::of(&etcd.client_url()).value("etcd_mvcc_hash_rev_duration_seconds_count")
}

/// Compacts, and waits until all three members have the hash of that compaction.
fn compact(cluster: &Cluster) {
    let kept = |i: usize| cluster.members[i].log().matches("storing new hash").count();
    let before = [0, 1, 2].map(kept);
    eventually("a compaction", || work(&cluster.client(0)));
    eventually("its hashes", || (0..3).all(|i| kept(i) > before[i]));
}

/// Writes and compacts until each of these members has compared its data again.
fn stay_sound(cluster: &Cluster, ours: &[usize], what: &str) {
    for member in ours.iter().map(|i| &cluster.members[*i]) {
        let before = confirmations(member);
        eventually(&format!("{what}: a comparison"), || {
            let _ = work(&cluster.client(0));
            confirmations(member) > before
        });
        assert!(!member.log().contains("other data") && !member.log().contains(OUTVOTED), "{what}: {}", member.log());
    }
    assert_eq!(alarms(&cluster.client(0)), [], "{what}");
}

/// Members that had been restored from different backups were converted, and answered linearizable reads differently.
#[test]
fn only_the_outvoted_member_stops() {
    at_once([&[][..], &[0], &[0, 1]], |ours| {
        let Some(mut cluster) = mixed(Etcd::V37, ours, &[], |_| ()) else { return };
        replicate_value(&cluster);
        cluster.members[2].terminate();
        tamper(&cluster.members[2].data_dir);
        if ours.is_empty() {
            // An etcd serves such data.
            cluster.members[2].restart();
            assert_eq!(cluster.value(2, "key").as_deref(), Some(OTHER));
            cluster.members[2].terminate();
        }
        let (old, made) = (cluster.members[2].data_dir.clone(), cluster.dir().join("made"));
        super::import(&old, &made);
        cluster.members[2].switch_to(Kind::Lockstepd, &made);
        if ours.is_empty() {
            // Beside etcds alone, only the hashes of compactions show the difference.
            restart(&mut cluster, 2);
            (0..2).for_each(|_| compact(&cluster));
            assert!(!cluster.members[2].wait_end().success());
            assert!(cluster.members[2].log().contains(OUTVOTED), "{}", cluster.members[2].log());
        } else {
            super::refuses(&mut cluster, 2, OUTVOTED);
        }
        super::refuses(&mut cluster, 2, "member/diverged.json keeps this member from starting");
        for i in 0..2 {
            cluster.set(i, "later", "v");
            assert_eq!(cluster.value(i, "key").as_deref(), Some(VALUE));
        }
        assert_eq!(alarms(&cluster.client(0)), []);
    });
}

#[test]
fn two_voters_that_differ_raise_the_alarm_and_keep_their_data() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V37), 2) else { return };
    replicate_value(&cluster);
    replace(&mut cluster, 0, |_| ());
    replace(&mut cluster, 1, tamper);
    eventually("the alarm", || !alarms(&cluster.client(0)).is_empty());
    assert_eq!(alarms(&cluster.client(0)), [AlarmMember { member_id: 0, alarm: AlarmType::Corrupt as i32 }]);
    for (i, value) in [VALUE, OTHER].into_iter().enumerate() {
        let get = RangeRequest { key: "key".into(), ..Default::default() };
        assert_eq!(cluster.client(i).range(get).expect("a read").kvs[0].value, value);
        let ctl =
            crate::util::ctl::Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &cluster.members[i].client_url());
        ctl.fails("snapshot save saved.db", "the members have different data");
        ctl.ok("snapshot save saved.db --skip-member-check");
    }
}

/// An etcd serves no request while it scans its store, and each start and election made all etcds do that at once.
#[test]
fn equal_data_passes_beside_etcds_without_a_scan() {
    at_once(soak::cases([Etcd::V37, Etcd::V35Newest], [Etcd::V36]), |release| {
        let Some(mut cluster) = mixed(release, &[2], &[], |_| ()) else { return };
        replicate_value(&cluster);
        (0..2).for_each(|_| compact(&cluster));
        // Without the flag, only a start or an election begins a comparison.
        cluster.members[2].wait_for_log(CONFIRMED);
        let (before, leader) = (confirmations(&cluster.members[2]), cluster.leader());
        lead(&clients(&cluster), (leader + 1) % 3);
        eventually("a comparison after the election", || confirmations(&cluster.members[2]) > before);
        assert_eq!([0, 1].map(|i| scans(&cluster.members[i])), [0.0; 2], "{release:?}");
        cluster.members[2].add_flags(&[OFTEN]);
        cluster.members[2].restart();
        (0..3).for_each(|_| stay_sound(&cluster, &[2], &format!("{release:?}")));
    });
}

#[test]
fn equal_data_passes_with_two_voters_a_learner_and_the_former_release() {
    at_once([Kind::Lockstepd.program(), oracle::previous()].into_iter().flatten(), |program| {
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 2, &[]).expect("lockstepd is built");
        cluster.members[0].add_flags(&[OFTEN]);
        cluster.members[1].run_as(&program);
        cluster.start_all();
        let learner = add_learner(&mut cluster, &[OFTEN]);
        cluster.members[learner].spawn();
        for restarted in [0, 1] {
            stay_sound(&cluster, &[0, learner], &program.display().to_string());
            cluster.members[restarted].restart();
        }
        stay_sound(&cluster, &[0, learner], "after the restarts");
    });
}
