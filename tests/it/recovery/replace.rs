//! `member replace`.

use std::fs;
use std::os::unix::fs::FileExt;

use super::one_command::at;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::port::Port;
use crate::util::process::Process;
use crate::util::wait::eventually;

/// Adds and starts a learner, and waits until it has the key `a`.
pub(super) fn add_learner(cluster: &mut Cluster, flags: &[&str]) -> usize {
    cluster.set(0, "a", "1");
    let new = cluster.newcomer(&Vec::from_iter(0..cluster.members.len()), flags);
    let add = format!("member add m{new} --learner --peer-urls {}", cluster.members[new].peer_url());
    eventually("a learner", || at(cluster, 0).attempt(&add));
    cluster.members[new].spawn();
    eventually("the key", || at(cluster, new).run("get a --consistency s").stdout == "a\n1\n");
    new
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
fn a_member_is_not_given_up_while_the_files_of_all_others_are_damaged() {
    let mut cluster = Cluster::lockstep(3, &["--auto-repair=false"]);
    cluster.set(0, "a", "a-value-to-damage");
    assert!(cluster.value(1, "a").is_some());
    cluster.members[2].kill();
    for member in &mut cluster.members[..2] {
        member.terminate();
        member.spawn();
    }
    let ctl = at(&cluster, 0);
    for member in &cluster.members[..2] {
        eventually("a plan", || ctl.attempt("member replace m2 --dry-run"));
        let store = member.data_dir.join("member/snap/db");
        let (bytes, file) = (fs::read(&store).expect("a store"), fs::File::options().write(true).open(&store));
        let file = file.expect("a store");
        for (at, _) in bytes.windows(17).enumerate().filter(|(_, some)| some == b"a-value-to-damage") {
            file.write_all_at(b"A", at as u64).expect("a store");
        }
    }
    ctl.fails("member replace m2 --dry-run", "damaged");
}

#[test]
fn a_dead_learner_is_replaced_by_a_learner_with_the_archive() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--archive-retention=30h"]).expect("lockstepd is built");
    fs::create_dir(cluster.dir().join("$archive")).expect("a folder");
    let url = format!("file://{}/$archive", cluster.dir().display());
    cluster.members[0].add_flags(&[&format!("--archive-url={url}")]);
    cluster.start_all();
    let (new, ctl) = (add_learner(&mut cluster, &[]), at(&cluster, 0));
    cluster.members[new].kill();
    assert!(ctl.fails("member replace m1", "not confirmed").contains("the new member stays one"));
    ctl.ok("put b 1");
    let said = ctl.ok("member replace m1 --yes --wait 0");
    let lines = [&format!("\nETCD_ARCHIVE_URL=\"{}\"\n", url.replace('$', "\\$")), "\nETCD_ARCHIVE_RETENTION=\"30h"];
    assert!(lines.iter().all(|line| said.contains(line)) && said.contains("only if it is to become a voter"), "{said}");

    // A mistyped name does not adopt the learner that waits.
    fs::remove_dir_all(&cluster.members[new].data_dir).expect("a data directory");
    let output = cluster.dir().join("mistyped");
    let mut mistyped = Process::with_log(ctl.command("member replace m9"), &output);
    eventually("the command waits", || mistyped.log().contains("ETCD_ARCHIVE_URL"));
    cluster.members[new].spawn();
    assert!(!mistyped.wait_end().success() && mistyped.log().contains("has started as m1, not as m9"));
    assert!(ctl.ok("member list").contains(", true"));
    assert!(ctl.ok("member replace m1 --keep-learner").contains("has caught up, and is a learner"));
    let ended = ctl.run("member replace m1");
    assert!(
        ended.stdout.contains("is a voter") && ended.stderr.contains("lacks the --archive-url"),
        "{}",
        ended.stderr
    );
}

#[test]
fn a_member_that_only_its_peers_reach_is_not_removed() {
    let (mut cluster, closed) = (Cluster::lockstep(1, &[]), Port::reserve());
    add_learner(&mut cluster, &[&format!("--advertise-client-urls={}", closed.url())]);
    at(&cluster, 0).fails("member replace m1 --name other --yes", "m1 still runs");
    Ctl::of(&cluster).fails("member replace m1 --name other --yes", "m1 still answers");
}

#[test]
fn errors_name_their_cause() {
    let cluster = Cluster::lockstep(1, &[]);
    let ctl = at(&cluster, 0);
    ctl.fails("member replace m1 --yes", "run `member add m1 --learner --peer-urls URLS`");
    ["user add root:secret", "user grant-role root root", "auth enable"].iter().for_each(|line| _ = ctl.ok(line));
    assert!(!ctl.fails("member replace m0", "user name is empty").contains("doctor"));
}

#[test]
fn a_cluster_shrinks_to_the_retained_members_without_losing_its_quorum() {
    let mut cluster = Cluster::lockstep(5, &[]);
    cluster.set(0, "a", "1");
    let leader = cluster.leader();
    let [kept, dead, ..] = Vec::from_iter((0..5).filter(|i| *i != leader))[..] else { unreachable!("there are four") };
    let (ctl, url) = (at(&cluster, kept), cluster.members[kept].peer_url());
    cluster.members[dead].kill();
    ctl.fails("member retain", "requires the peer URLs");
    ctl.fails(&format!("member retain --yes {url} http://elsewhere:2380"), "no member has the peer URL");
    ctl.fails(&format!("member retain --yes {url},{}", cluster.members[dead].peer_url()), "only 1 of the 2 voters");
    ctl.fails(&format!("member retain {url}"), "not confirmed");
    let said = at(&cluster, leader).ok(&format!("member retain --yes {url}"));
    assert!(said.starts_with(&format!("Plan: remove m{dead}, ")), "{said}");
    assert_eq!(ctl.ok("member list").lines().count(), 1);
    assert_eq!(ctl.ok(&format!("member retain {url} http://later:2380")), "There is no other member.\n");
    assert_eq!(ctl.ok("get a"), "a\n1\n");
}
