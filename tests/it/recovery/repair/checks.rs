//! What is checked before a member is removed, and what a member remembers.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use super::*;
use crate::recovery::one_command::at;
use crate::recovery::replace::add_learner;
use crate::util::volume::Volume;

const LAX: &str = "--strict-reconfig-check=false";

#[test]
fn a_voter_is_not_removed_if_its_successor_cannot_be_added() {
    let (mut cluster, _) = filled(&[REJOIN, LAX]);
    add_learner(&mut cluster, &[]);
    let (id, volume) = (cluster.member_id(2), cluster.dir().join("volume"));
    cluster.members[2].terminate();
    std::fs::rename(&cluster.members[2].data_dir, &volume).expect("the directory");
    cluster.members[2].spawn();
    let (url, full) = (cluster.members[2].client_url(), "--max-learners (1) is reached");
    eventually(full, || http_get(&url, "/lockstep/recovery").is_some_and(|(_, page)| page.contains(full)));
    wipe(&mut cluster.members[2]);
    eventually(full, || at(&cluster, 0).run("member replace m2 --yes --wait 0").stderr.contains(full));
    std::fs::rename(&volume, &cluster.members[2].data_dir).expect("the directory");
    cluster.members[2].restart();
    assert_eq!(cluster.member_id(2), id);
}

#[test]
fn a_member_with_damage_that_nobody_has_noticed_is_not_the_only_one_to_stay() {
    let (cluster, _) = filled(&["--auto-repair=false", LAX]);
    let value = noise(2_000);
    cluster.set(0, "large", &value);
    await_stored(&cluster.members[2], &value);
    flip(&cluster.members[2].data_dir.join(STORE_PATH), &value);
    let retain = format!("member retain {}", cluster.members[2].peer_url());
    eventually("a refusal", || at(&cluster, 0).run(&format!("{retain} --dry-run")).stderr.contains("m2 is damaged"));
    at(&cluster, 0).fails(&format!("{retain} --yes"), "lockstepctl doctor");
    await_stored(&cluster.members[1], &value);
    // The checksum of a sector may interrupt the value.
    let log = std::fs::read(segment(&cluster.members[1])).expect("the log");
    let part = value.chunks(64).find(|part| !positions(&log, part).is_empty()).expect("the value");
    flip(&segment(&cluster.members[1]), part);
    at(&cluster, 0).fails(&format!("member retain --yes {}", cluster.members[1].peer_url()), "lockstepctl doctor");
    assert_eq!(members(&cluster).len(), 3);
}

#[test]
fn an_old_copy_stays_out_although_nobody_tells_it_again() {
    let mut cluster = Cluster::lockstep(3, &[crate::util::cluster::STEADY]);
    let (i, copy) = ((cluster.leader() + 1) % 3, cluster.dir().join("copy"));
    cluster.members[i].terminate();
    copy_dir(&cluster.members[i].data_dir, &copy);
    cluster.members[i].restart();
    (0..5).for_each(|_| cluster.set(i, "forgotten", ""));
    wipe(&mut cluster.members[i]);
    std::fs::rename(&copy, &cluster.members[i].data_dir).expect("the copy");
    cluster.members[i].spawn();
    cluster.members[i].wait_end();
    [1, 2].into_iter().for_each(|n| cluster.members[(i + n) % 3].kill());
    let member = &mut cluster.members[i];
    for _ in 0..2 {
        std::fs::write(&member.log_file, "").expect("the log");
        member.spawn();
        member.wait_for_log("must not vote again");
        assert!(!member.log().contains("starting local member"));
        member.kill();
    }
    // It may be the last copy, and a forced cluster is another history.
    member.add_flags(&["--force-new-cluster", "--election-timeout=500"]);
    member.restart();
    assert!(!member.data_dir.join("member/damage.json").exists());
}

/// No leader can show that this copy is old.
#[test]
fn a_cloned_disk_does_not_start_beside_its_original() {
    let mut cluster = Cluster::lockstep(3, &[]);
    cluster.members.iter_mut().for_each(|member| _ = member.terminate());
    wipe(&mut cluster.members[2]);
    copy_dir(&cluster.members[0].data_dir, &cluster.members[2].data_dir);
    cluster.members[0].spawn();
    let url = cluster.members[0].peer_url();
    eventually("the original runs", || http_get(&url, "/members").is_some_and(|(code, _)| code == 200));
    cluster.members[2].spawn();
    assert_eq!(cluster.members[2].wait_end().code(), Some(1));
    assert!(cluster.members[2].log().contains("--data-dir is a copy of member"));
    // As on etcd, wrong flags alone do not matter to a member with data.
    let flag = format!("--initial-advertise-peer-urls={}", cluster.members[2].peer_url());
    cluster.members[1].add_flags(&["--name=m2", &flag]);
    cluster.members[1].restart();
    cluster.set(1, "key", "");
}

#[test]
fn a_cloned_disk_rejoins_only_in_the_place_of_a_member() {
    let (mut cluster, _) = filled(&[REJOIN, LAX]);
    let (id, unlisted) = (cluster.member_id(0), cluster.newcomer(&[0, 1, 2], &[REJOIN]));
    cluster.members[0].terminate();
    wipe(&mut cluster.members[2]);
    for i in [2, unlisted] {
        copy_dir(&cluster.members[0].data_dir, &cluster.members[i].data_dir);
    }
    cluster.members[0].restart();
    cluster.members[unlisted].spawn();
    assert_eq!(cluster.members[unlisted].wait_end().code(), Some(1));
    assert!(cluster.members[unlisted].log().contains("a new member needs an empty directory"));
    cluster.members[2].restart();
    assert_eq!([0, 2].map(|i| cluster.member_id(i) == id), [true, false]);
}

#[test]
fn a_clone_of_a_single_member_warns_that_it_stays_alone() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let clone = cluster.newcomer(&[0], &[]);
    cluster.members[0].terminate();
    copy_dir(&cluster.members[0].data_dir, &cluster.members[clone].data_dir);
    cluster.members.iter_mut().for_each(|member| member.restart());
    cluster.members[clone].wait_for_log("serves as a second cluster");
}

/// The leader of a later term cannot show that the copy is old, but still remembers the member's boot epoch.
#[test]
fn an_old_copy_that_catches_up_unnoticed_serves() {
    let mut cluster = Cluster::lockstep(3, &[crate::util::cluster::STEADY]);
    let leader = cluster.leader();
    let (i, other, copy) = ((leader + 1) % 3, (leader + 2) % 3, cluster.dir().join("copy"));
    cluster.members[i].terminate();
    copy_dir(&cluster.members[i].data_dir, &copy);
    for _ in 0..2 {
        cluster.members[i].restart();
        cluster.members[i].kill();
    }
    // The clock must pass the epochs of the starts so far.
    std::thread::sleep(std::time::Duration::from_secs(3));
    for to in [other, leader] {
        let request = MoveLeaderRequest { target_id: cluster.member_id(to) };
        eventually("the transfer", || cluster.client(cluster.leader()).move_leader(request));
    }
    cluster.members[i].switch_to(Kind::Lockstepd, &copy);
    cluster.members[i].restart();
    cluster.set(i, "key", "");
}

#[test]
fn a_new_cluster_whose_flags_name_one_member_of_another_does_not_join_that() {
    let (mut cluster, _) = filled(&[REJOIN, "--initial-cluster-token=etcd-cluster"]);
    let other = cluster.newcomer(&[], &[]);
    let new = cluster.newcomer(&[0, other], &[REJOIN, "--initial-cluster-state=new"]);
    cluster.members[new].spawn();
    cluster.members[new].wait_for_log("describes a new cluster");
    assert_eq!(members(&cluster).len(), 3);
}

#[test]
fn damaged_files_make_way_on_a_disk_that_is_too_small_for_two_members() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[REJOIN, LAX]).expect("lockstepd");
    let Some(volume) = Volume::tmpfs(&cluster.members[2].data_dir, 64) else { return };
    volume.share_with(&mut cluster.members[2]);
    cluster.start_all();
    (0..4).for_each(|n| cluster.set(2, n.to_string(), noise(1 << 20)));
    cluster.members[2].terminate();
    let log = std::fs::File::options().write(true).open(volume.path("member/wal/0000000000000001.seg"));
    log.expect("the log").write_all_at(b"wrong", 200).expect("some bytes");
    volume.fill(3 << 20);
    cluster.members[2].spawn();
    await_whole(&mut cluster);
    cluster.set(2, "later", "");
    assert!(!volume.path("damaged").join(STORE_PATH).exists());
    cluster.members[2].kill();
}

#[test]
fn a_second_repair_needs_space_for_only_two_stores() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[]).expect("lockstepd");
    let Some(volume) = Volume::tmpfs(&cluster.members[2].data_dir, 64) else { return };
    volume.share_with(&mut cluster.members[2]);
    cluster.start_all();
    (0..4).for_each(|n| cluster.set(2, n.to_string(), noise(1 << 20)));
    eventually("the note of its peers", || volume.path("member/peers.json").exists());
    for is_second in [false, true] {
        cluster.members[2].terminate();
        let store = std::fs::File::options().write(true).open(volume.path(STORE_PATH));
        store.expect("the store").write_all_at(&noise(4096), 0).expect("a page");
        if is_second {
            volume.fill(3 << 20);
        }
        cluster.members[2].spawn();
        await_whole(&mut cluster);
    }
    assert!(volume.path("damaged").join(STORE_PATH).exists());
    cluster.members[2].kill();
}

#[test]
fn a_flag_that_is_left_over_from_a_recovery_does_not_split_the_cluster_again() {
    let (mut cluster, _) = filled(&[REJOIN, LAX]);
    cluster.members[0].kill();
    cluster.members[1..].iter_mut().for_each(wipe);
    cluster.members[0].add_flags(&["--force-new-cluster"]);
    cluster.start_all();
    await_whole(&mut cluster);
    assert!(cluster.members[0].log().contains("New cluster: ID"));
    let damage = |member: &mut Process| {
        member.kill();
        std::fs::write(member.data_dir.join(STORE_PATH), noise(8_192)).expect("the store");
    };
    for (n, stop) in [Process::kill, damage, wipe].into_iter().enumerate() {
        stop(&mut cluster.members[0]);
        cluster.set(1, n.to_string(), "");
        cluster.members[0].spawn();
        await_whole(&mut cluster);
        assert!(cluster.value(0, n.to_string()).is_some());
    }
}

/// The network has failed between a member's questions for its place and for the cluster version.
#[test]
fn a_member_that_has_found_its_place_does_not_take_silence_for_another_version() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let new = cluster.newcomer(&[0], &[REJOIN]);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let peer_url = format!("http://{}", listener.local_addr().expect("an address"));
    let member = &mut cluster.members[new];
    let own_url = member.peer_url();
    member.add_flags(&[&format!("--initial-cluster=m0={peer_url},m1={own_url}")]);
    let list = format!(r#"[{{"id":1,"name":"m0","peerURLs":["{peer_url}"]}},{{"id":2,"peerURLs":["{own_url}"]}}]"#);
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let lines = BufReader::new(&socket).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let head = String::from_iter(lines);
            let status = if head.starts_with("GET /members ") { "200 OK" } else { "404 Not Found" };
            if !head.starts_with("GET /version ") {
                let headers = format!("X-Etcd-Cluster-ID: 1\r\nContent-Length: {}", list.len());
                let _ = socket.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{list}").as_bytes());
            }
        }
    });
    member.spawn();
    eventually("the boot", || member.log().contains("starting local member"));
}
