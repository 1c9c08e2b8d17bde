//! What a manager or an operator does to a converted directory when an upgrade has failed.

use std::fs;
use std::path::Path;

use super::in_place::{ETCD, files, named_etcd, starts, stopped_etcd};
use crate::util::certificates::Authority;
use crate::util::cluster::{Cluster, Kind, Member};
use crate::util::ctl::Ctl;
use crate::util::disks::Disks;
use crate::util::oracle::{self, Etcd};
use crate::util::process::{lockstepctl, lockstepd};
use crate::util::skip::skip;
use crate::util::volume::{Volume, run};

const EXPORT: &str = "export --data-dir m0.etcd --to-etcd m0.etcd";
const QUICK: [&str; 2] = ["--heartbeat-interval=10", "--election-timeout=50"];

/// Runs the single member with this program, expects `key`, and writes `later`.
fn serve(cluster: &mut Cluster, program: &Path) {
    cluster.members[0].run_as(program);
    cluster.members[0].add_flags(&QUICK);
    assert!(starts(&mut cluster.members[0]), "{}", cluster.members[0].log());
    assert!(cluster.value(0, "key").is_some());
    cluster.set(0, "later", "value");
    cluster.members[0].terminate();
}

fn convert(cluster: &mut Cluster) {
    serve(cluster, &named_etcd(cluster.dir()));
}

fn shell(cluster: &Cluster, script: &str) {
    assert!(run(&["sh", "-ec", &format!("cd {}; {script}", cluster.dir().display())]), "{script}");
}

/// The start must fail with this text, and leave the files as they are.
fn check_refused(member: &mut Member, program: &Path, says: &str) {
    let (before, logged) = (files(&member.data_dir), member.log().len());
    member.run_as(program);
    assert!(!starts(member) && member.log()[logged..].contains(says), "{says}: {}", member.log());
    assert_eq!(files(&member.data_dir), before);
}

#[test]
fn no_etcd_starts_beside_the_log() {
    let Some(mut cluster) = stopped_etcd() else { return };
    convert(&mut cluster);
    // `kubeadm upgrade` opens each of these to copy it.
    shell(&cluster, "test -z \"$(find m0.etcd ! -type d ! -type f)\"");
    let etcds = [Etcd::V34, Etcd::V35Newest, Etcd::V36, Etcd::V37].map(|release| release.program("etcd"));
    let (aside, member) = (cluster.dir().join("aside"), &mut cluster.members[0]);
    for (name, first) in [("member/snap/db", 0), ("member/wal", 0), ("member/.touch", 0), ("member/snap", 2)] {
        fs::rename(member.data_dir.join(name), &aside).expect(name);
        etcds[first..].iter().flatten().for_each(|etcd| check_refused(member, etcd, ".touch"));
        fs::rename(&aside, member.data_dir.join(name)).expect(name);
    }
    for dir in ["snap", "wal"] {
        shell(&cluster, &format!("mkdir {dir}; mv m0.etcd/member/{dir}/* {dir}"));
        let member = &mut cluster.members[0];
        member.run_as(&ETCD.program().expect("it has run"));
        assert!(!starts(member), "{dir}");
        shell(&cluster, &format!("rm -f m0.etcd/member/{dir}/*; mv {dir}/* m0.etcd/member/{dir}"));
    }
    convert(&mut cluster);
    assert!(Ctl::within(cluster.dir()).ok(EXPORT).starts_with("Exported"));
    assert!(fs::read_dir(&cluster.members[0].data_dir).expect("a folder").count() == 1);
}

#[test]
fn the_last_release_converts_opens_and_exports_a_fenced_directory() {
    let (Some(released), Some(etcd)) = (oracle::previous(), ETCD.program()) else { return };
    let (mut cluster, ctl) = (stopped_etcd().expect("it is installed"), released.with_file_name("lockstepctl"));
    shell(&cluster, &format!("{} import --from-etcd m0.etcd --data-dir m0.etcd", ctl.display()));
    serve(&mut cluster, &lockstepd());
    serve(&mut cluster, &released);
    check_refused(&mut cluster.members[0], &etcd, ".touch");
    shell(&cluster, &format!("{} {EXPORT}", ctl.display()));
    Ctl::within(cluster.dir()).ok(EXPORT);
    serve(&mut cluster, &etcd);
    convert(&mut cluster);
    check_refused(&mut cluster.members[0], &etcd, ".touch");
}

#[test]
fn a_backup_that_is_copied_back_is_converted_again_and_the_later_log_is_kept() {
    let (Some(mut cluster), Some(etcd)) = (stopped_etcd(), ETCD.program()) else { return };
    let (ctl, ours) = (Ctl::within(cluster.dir()), named_etcd(cluster.dir()));
    shell(&cluster, "cp -r m0.etcd backup; touch m0.etcd/member/snap/db.tmp.1 m0.etcd/member/snap/tmp2");
    convert(&mut cluster);
    shell(&cluster, "test -z \"$(find m0.etcd -name db.tmp.1 -o -name tmp2)\"");

    shell(&cluster, "cp backup/member/snap/db m0.etcd/member/snap");
    check_refused(&mut cluster.members[0], &ours, "may have later writes");
    ctl.fails(EXPORT, "may have later writes");
    for etcd_runs in [false, true] {
        shell(&cluster, "cp -r backup/member m0.etcd");
        check_refused(&mut cluster.members[0], &etcd, ".touch");
        if etcd_runs {
            ctl.ok(EXPORT);
            serve(&mut cluster, &etcd);
        }
        convert(&mut cluster);
    }
    ctl.ok("import --from-etcd m0.etcd --data-dir m0.etcd --delete-old-files");
    shell(&cluster, "cd m0.etcd/member/wal; test ! -e etcd.old; for n in 1 2; do ls lockstep.kept.$n/*.seg; done");

    shell(&cluster, "rm -r m0.etcd/member");
    ctl.ok("snapshot restore backup/member/snap/db --skip-hash-check --data-dir m0.etcd");
    shell(&cluster, "rm -r m0.etcd/member; mv backup/member m0.etcd");
    serve(&mut cluster, &etcd);
}

#[test]
fn an_export_deletes_outdated_files_only_if_that_makes_room() {
    let Some(mut cluster) = Cluster::prepare(ETCD, 1, &QUICK) else { return };
    let Some(volume) = Volume::tmpfs(&cluster.members[0].data_dir, 260) else { return };
    volume.share_with(&mut cluster.members[0]);
    cluster.start_all();
    cluster.set(0, "key", "value");
    cluster.members[0].terminate();
    convert(&mut cluster);
    let (prefix, dir) = (volume.prefix().join(" "), volume.dir.display());
    let export = format!("{prefix} {} export --data-dir {dir} --to-etcd {dir}", lockstepctl().display());
    for (left_bytes, succeeds) in [(1 << 20, false), (100 << 20, true)] {
        volume.fill(left_bytes);
        assert_eq!(run(&["sh", "-c", &export]), succeeds);
        assert_eq!(volume.path("member/wal/etcd.old").exists(), !succeeds);
        volume.remove_ballast();
    }
    serve(&mut cluster, &ETCD.program().expect("it has run"));
}

#[test]
fn wrong_flags_leave_etcds_files_and_silent_peers_do_not() {
    let Some(mut cluster) = Cluster::prepare(ETCD, 2, &[]) else { return };
    let (right, wrong, ours) = (Authority::new(), Authority::new(), named_etcd(cluster.dir()));
    let (own, foreign) = (right.issue("own", &["127.0.0.1"]), wrong.issue("foreign", &["127.0.0.1"]));
    let misnamed = right.issue("misnamed", &["127.0.0.2"]);
    cluster.members.iter_mut().for_each(|member| member.secure(&own));
    cluster.start_all();
    cluster.members[0].kill();
    let plain = cluster.members[0].peer_url().replace("https", "http");
    let [foreign_pair, misnamed] =
        [&foreign, &misnamed].map(|it| format!("--peer-cert-file={} --peer-key-file={}", it.cert_file, it.key_file));
    let foreign_ca = format!("--peer-trusted-ca-file={}", foreign.trusted_ca_file);
    let flags = cluster.members[0].args_mut().clone();
    for (peer_runs, more, says) in [
        (true, &foreign_ca, "no peer accepts"),
        (true, &foreign_pair, "no peer accepts"),
        (false, &format!("--listen-peer-urls={plain} --peer-client-cert-auth=false"), "but --listen-peer-urls is"),
        (false, &foreign_ca, "would refuse --peer-cert-file"),
        (false, &misnamed, "would refuse --peer-cert-file"),
    ] {
        if !peer_runs {
            cluster.members[1].kill();
        }
        cluster.members[0].add_flags(&Vec::from_iter(more.split(' ')));
        check_refused(&mut cluster.members[0], &ours, says);
        cluster.members[0].args_mut().clone_from(&flags);
    }
    for member in &mut cluster.members {
        member.run_as(&ours);
        member.spawn();
        member.wait_for_log("converted etcd's data directory");
    }
    cluster.members[0].wait_ready();
}

#[test]
fn a_single_member_that_others_are_to_join_is_not_converted_with_another_scheme() {
    let Some(mut cluster) = stopped_etcd() else { return };
    let (ours, member) = (named_etcd(cluster.dir()), &mut cluster.members[0]);
    let url = member.peer_url().replace("http", "https");
    let [listen, advertise] = ["listen", "initial-advertise"].map(|kind| format!("--{kind}-peer-urls={url}"));
    let authority = Authority::new();
    let own = authority.issue("own", &["127.0.0.1"]);
    let (cert, key) = (format!("--peer-cert-file={}", own.cert_file), format!("--peer-key-file={}", own.key_file));
    member.add_flags(&[&listen, &advertise, &cert, &key, "--auto-rejoin"]);
    check_refused(member, &ours, "but --listen-peer-urls is");
}

#[test]
fn process_1_obeys_sigterm_during_the_conversion() {
    let container = ["unshare", "--user", "--map-root-user", "--pid", "--kill-child"];
    if !run(&[&container[..], &["true"]].concat()) {
        return skip("no user namespace can be made here");
    }
    let Some(mut cluster) = stopped_etcd() else { return };
    let (ours, member) = (named_etcd(cluster.dir()), &mut cluster.members[0]);
    let disks = Disks::of(member);
    disks.hang("lockstep.new/member.restoring/snap/db");
    member.run_as(&ours);
    member.run_under(&container);
    member.spawn();
    member.wait_for_log("converting etcd's data directory");
    let pid = member.pid().expect("it runs");
    assert!(run(&["sh", "-c", &format!("kill $(cat /proc/{pid}/task/{pid}/children)")]));
    assert!(member.wait_end().success());
    disks.repair();
    member.run_under(&[]);
    serve(&mut cluster, &ETCD.program().expect("it has run"));
    convert(&mut cluster);
}

#[test]
fn an_empty_store_does_not_start_beside_bitnamis_volume() {
    let container = ["unshare", "--user", "--map-root-user", "--mount"];
    if !run(&[&container[..], &["true"]].concat()) {
        return skip("no user namespace can be made here");
    }
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--data-dir=default.etcd"]).expect("lockstepd");
    let image = format!(
        "cd {}; mkdir -p image; mount -t tmpfs image image; cd image; mkdir -p var/lib/etcd bitnami/etcd/data/member
         for dir in usr lib lib64 proc dev; do [ ! -e /$dir ] || {{ mkdir $dir; mount --rbind /$dir $dir; }}; done
         touch etcd; mount --bind \"$0\" etcd; exec unshare --root=. --wd=/var/lib/etcd /etcd \"$@\"",
        cluster.dir().display()
    );
    let member = &mut cluster.members[0];
    member.run_under(&[&container[..], &["sh", "-ec", &image]].concat());
    assert!(!starts(member) && member.log().contains("pass --data-dir=/bitnami/etcd/data"), "{}", member.log());
}

#[test]
fn users_are_adopted_beside_a_password_file() {
    let Some(mut cluster) = Cluster::start_with(ETCD, 1, &QUICK) else { return };
    let (ctl, file) = (Ctl::of(&cluster), cluster.dir().join("password"));
    for line in ["put key value", "user add root:former", "auth enable"] {
        ctl.ok(line);
    }
    fs::write(&file, "other \n  \n").expect("a file");
    let member = &mut cluster.members[0];
    member.terminate();
    member.run_as(&lockstepd());
    member.add_flags(&["--adopt-etcd-data", "--auto-rejoin", &format!("--root-password-file={}", file.display())]);
    assert!(starts(member) && member.log().contains("begins or ends with white space"), "{}", member.log());
    assert!(ctl.ok("--user root:former get key").contains("value"));
    ctl.fails("get key", "user name is empty");
}
