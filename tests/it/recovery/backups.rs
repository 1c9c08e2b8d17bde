//! Scheduled backups, tested with real processes: which member takes them, their content, refused requests, and the
//! effect of an unusable directory, a killed member or a flipped bit.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::{AuthenticateRequest, HashKvRequest, PutRequest};
use lockstep_core::interop::backup::{Backup, expired};
use serde_json::Value;

use crate::auth::users::with_alice;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::disks::Disks;
use crate::util::http::http_get;
use crate::util::process::lockstepd;
use crate::util::skip::skip;
use crate::util::volume::{self, Volume};
use crate::util::wait::{PATIENCE, eventually};

const DAY_S: u64 = 86_400;

#[test]
fn only_names_of_backups_are_parsed_as_backups() {
    let name = "backup-00000000000000ab-20240229T235959Z-17.db";
    let backup = Backup::parse(name).expect("it is a backup's");
    assert_eq!(backup, Backup { cluster_id: 0xab, taken_s: 1_709_251_199, revision: 17 });
    assert_eq!((backup.to_string().as_str(), backup.taken().as_str()), (name, "2024-02-29T23:59:59Z"));
    let others = [
        "snapshot.db",
        "backup-ab-20240229T235959Z-17.db",
        "backup-00000000000000ab-20230229T235959Z-17.db",
        "backup-00000000000000ab-20241301T000000Z-17.db",
        "backup-00000000000000ab-20240229T235960Z-17.db",
        "backup-00000000000000ab-20240229T235959Z-017.db",
        "backup-00000000000000ab-20240229T235959Z-17.db.part",
        "backup-00000000000000ab-2024022\u{e9}T235959Z-17.db",
        ".tmp-backup-00000000000000ab-20240229T235959Z-17.db",
    ];
    for other in others {
        assert_eq!(Backup::parse(other), None, "{other}");
    }
}

#[test]
fn only_expired_backups_of_the_same_cluster_are_deleted_and_never_the_newest() {
    let at = |cluster_id, day: u64| Backup { cluster_id, taken_s: day * DAY_S, revision: day as i64 };
    let all = [at(1, 10), at(1, 20), at(1, 30), at(2, 10), at(1, 50)];
    let newest = at(1, 30);
    // Each row has the current day, the retention in days, and the days of the backups that expire.
    let table: [(u64, u64, &[u64]); 6] = [
        (30, 15, &[10]),
        (30, 5, &[10, 20]),
        (30, 20, &[]),
        (30, 0, &[]),
        // The newest backup is that of day 30. The backup of day 50 was taken earlier, while the clock was ahead. It
        // expires by its date like all others.
        (90, 5, &[10, 20, 50]),
        // Backups that are dated in the future stay.
        (5, 1, &[]),
    ];
    for (now, retention, gone) in table {
        let gone: Vec<Backup> = gone.iter().map(|day| at(1, *day)).collect();
        assert_eq!(expired(&all, &newest, now * DAY_S, retention * DAY_S), gone, "at {now}, {retention} kept");
    }
}

#[test]
fn invalid_backup_flags_are_refused() {
    let table = [
        (vec!["--backup-interval=1h"], "--backup-interval needs --backup-dir"),
        (vec!["--backup-retention=1h"], "--backup-retention needs --backup-dir"),
        (vec!["--backup-dir=b", "--backup-interval=0s"], "--backup-interval must be at least 1s (set to 0s)"),
        (vec!["--backup-dir=b", "--backup-interval=-1h"], "--backup-interval must be at least 1s (set to -1h)"),
        (vec!["--backup-dir=b", "--backup-interval=9999999h"], "parse error"),
        (vec!["--backup-dir=b", "--backup-retention=-1h"], "--backup-retention must not be negative"),
        (vec!["--backup-dir=default.etcd/member/x"], "lies within the data directory"),
    ];
    for (flags, said) in table {
        let output = Command::new(lockstepd()).args(&flags).output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!output.status.success() && text.contains(said), "{flags:?}: {text}");
    }
}

#[test]
fn the_leader_takes_verified_backups_that_restore_the_same_state() {
    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path().join("deep/backups");
    let flags = [&format!("--backup-dir={}", dir.display()), "--backup-interval=1s", "--backup-retention=2s", STEADY];
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &flags).expect("lockstepd is built");
    fs::create_dir_all(&dir).expect("a folder");
    // The folder already contains a file that a killed process left, an expired backup of another cluster, and an
    // unrelated file. Of these three, the members must delete only the first one.
    let unfinished = dir.join(".tmp-backup-00000000000000ab-20240229T235959Z-17.db");
    let others = dir.join("backup-00000000000000ab-20240229T235959Z-17.db");
    let notes = dir.join("notes.db");
    for file in [&unfinished, &others, &notes] {
        fs::write(file, "x").expect("a file");
    }
    cluster.start_all();
    let client = cluster.client(0);
    fill(&client, 200);
    let first = eventually("a backup", || ours(&dir, &others).first().cloned());
    eventually("the first backup expires", || !first.exists());
    assert!(others.exists() && notes.exists() && !unfinished.exists());
    let mode = fs::metadata(ours(&dir, &others).last().expect("a newer one")).map(|m| m.permissions().mode() & 0o777);
    assert!(mode.is_err() || mode.is_ok_and(|mode| mode == 0o600));
    let writers = cluster.members.iter().filter(|member| member.log().contains("took a backup")).count();
    assert_eq!(writers, 1, "one member at a time");

    let endpoints = format!("--endpoints={}", cluster.endpoints());
    // The backup expires after two seconds, which may be before the test has copied it.
    let mut has_expired = false;
    let (taken, kept) = eventually("a copy of a requested backup", || {
        let output = ctl(&[&endpoints, "-w=json", "backups", "now"]);
        if has_expired && String::from_utf8_lossy(&output.stderr).contains("the last backup was requested") {
            return None;
        }
        let taken: Value = serde_json::from_str(&ok(output)).expect("JSON");
        let name = taken["name"].as_str().expect("a name");
        let kept = folder.path().join(name);
        if let Err(error) = fs::copy(dir.join(name), &kept) {
            // Only a newer backup makes this one expire.
            let is_superseded = ours(&dir, &others).last().is_some_and(|newest| *newest > dir.join(name));
            assert!(is_superseded, "{name}: {error}");
            let is_removal = |line: &str| line.contains("older than --backup-retention") && line.contains(name);
            eventually("the missing backup has expired", || {
                cluster.members.iter().any(|member| member.log().lines().any(is_removal))
            });
            has_expired = true;
            return None;
        }
        Some((taken, kept))
    });
    let revision = taken["revision"].as_i64().expect("a revision");
    let hash = client.hash_kv(HashKvRequest { revision }).expect("a hash").hash;
    assert!(ok(ctl(&[&endpoints, "-w=table", "backups", "list"])).contains("REVISION"));
    assert!(ok(ctl(&["backups", "list", folder.path().to_str().expect("text")])).contains(&format!(", {revision}, ")));
    assert!(ok(ctl(&["backups", "verify", kept.to_str().expect("text")])).contains(", ok"));
    let metrics: Vec<String> = cluster.members.iter().map(|member| metrics(&member.client_url())).collect();
    assert!(
        metrics.iter().any(|page| page.contains("lockstep_backup_duration_seconds_count")
            && !page.contains("lockstep_backup_files 0\n"))
    );
    for page in &metrics {
        assert!(page.contains("lockstep_backup_failures_total 0\n"), "{page}");
    }

    let mut next = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd is built");
    let member = &next.members[0];
    let (name, peer) = (&member.name, member.peer_url());
    ok(ctl(&[
        "snapshot",
        "restore",
        kept.to_str().expect("text"),
        &format!("--data-dir={}", member.data_dir.display()),
        &format!("--name={name}"),
        &format!("--initial-cluster={name}={peer}"),
        &format!("--initial-advertise-peer-urls={peer}"),
    ]));
    next.members[0].spawn();
    next.members[0].wait_ready();
    assert_eq!(next.client(0).hash_kv(HashKvRequest { revision }).expect("a hash").hash, hash);

    // The next leader continues the schedule.
    let leader =
        cluster.members.iter().position(|member| member.log().contains("took a backup")).expect("there is one");
    cluster.members[leader].kill();
    eventually("the next leader takes a backup", || {
        let others = cluster.members.iter().enumerate().filter(|(at, _)| *at != leader);
        others.map(|(_, member)| member).any(|member| member.log().contains("took a backup"))
    });
}

#[test]
fn verify_finds_a_flipped_bit_and_names_the_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path().to_str().expect("text");
    let flags = [&format!("--backup-dir={dir}"), "--backup-interval=1h"];
    let cluster = Cluster::lockstep(1, &flags);
    fill(&cluster.client(0), 50);
    let endpoint = format!("--endpoints={}", cluster.endpoints());
    let name = |said: String| said.split(", ").next().expect("a name").to_owned();
    let mut names = vec![name(ok(ctl(&[&endpoint, "backups", "now"])))];
    fill(&cluster.client(0), 50);
    let first = Backup::parse(&names[0]).expect("a backup's name");
    let next = Backup { taken_s: first.taken_s + 1, revision: first.revision + 50, ..first };
    names.push(next.to_string());
    ok(ctl(&[&endpoint, "snapshot", "save", folder.path().join(&names[1]).to_str().expect("text")]));
    ok(ctl(&["backups", "verify", dir]));
    let path = folder.path().join(&names[1]);
    let whole = fs::read(&path).expect("a backup");
    for at in [100, whole.len() / 2, whole.len() - 1] {
        let mut bad = whole.clone();
        bad[at] ^= 1;
        fs::write(&path, bad).expect("it is written");
        refused(
            ctl(&["backups", "verify", dir]),
            &["expected sha256", &format!("damaged: 1 of 2: {}", path.display())],
        );
    }
    fs::write(&path, &whole[..whole.len() / 2]).expect("it is written");
    refused(ctl(&["backups", "verify", dir]), &["snapshot missing hash", &names[1]]);
    // The name of this copy says revision 3, but its content has a later revision.
    let renamed = folder.path().join(names[1].replace(&format!("-{}.db", revision_of(&names[1])), "-3.db"));
    fs::write(&renamed, &whole).expect("it is written");
    refused(ctl(&["backups", "verify", renamed.to_str().expect("text")]), &["but its name says 3"]);
    refused(ctl(&["backups", "verify", "/nowhere"]), &["/nowhere"]);
}

/// Every client can request backups, so the member limits their rate.
#[test]
fn requested_backups_are_taken_one_at_a_time_and_rate_limited() {
    let folder = tempfile::tempdir().expect("a folder");
    // No scheduled backup interferes: the member first checks a minute after its start whether one is due.
    let flags = [&format!("--backup-dir={}", folder.path().display()), "--backup-interval=1h"];
    let cluster = Cluster::lockstep(1, &flags);
    for at in 0..16 {
        let put =
            PutRequest { key: format!("large{at}").into(), value: vec![at; 1 << 20].into(), ..Default::default() };
        cluster.client(0).put(put).expect("a put");
    }
    let endpoint = format!("--endpoints={}", cluster.endpoints());
    let now = [&*endpoint, "backups", "now"];
    let began = Instant::now();
    let askers: Vec<Child> = (0..8).map(|_| ctl_begin(&now)).collect();
    let answers: Vec<Output> = askers.into_iter().map(|asker| asker.wait_with_output().expect("it ends")).collect();
    let (taken, others): (Vec<_>, Vec<_>) = answers.into_iter().partition(|answer| answer.status.success());
    assert_eq!((taken.len(), ours(folder.path(), Path::new("")).len()), (1, 1));
    for other in others {
        let text = String::from_utf8_lossy(&other.stderr);
        let too_soon = |ago_s| format!("the last backup was requested {ago_s}s ago; retry in {}s", 10 - ago_s);
        let is_too_soon = (0..=began.elapsed().as_secs().min(9)).any(|ago_s| text.contains(&too_soon(ago_s)));
        assert!(is_too_soon || text.contains("another backup is being taken in "), "{text}");
    }
    refused(ctl(&now), &["the last backup was requested "]);
    eventually("another request is accepted", || ctl(&now).status.success());
    assert!(began.elapsed() >= Duration::from_secs(10), "{:?}", began.elapsed());
    assert_eq!(ours(folder.path(), Path::new("")).len(), 2);
}

#[test]
fn backups_need_the_role_root() {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = [&format!("--backup-dir={}", folder.path().display()), "--backup-interval=1h"];
    let cluster = Cluster::lockstep(1, &flags);
    let _clients = with_alice(&cluster);
    let endpoint = format!("--endpoints={}", cluster.endpoints());
    for command in ["now", "list"] {
        refused(ctl(&[&endpoint, "backups", command]), &["etcdserver: user name is empty"]);
        refused(ctl(&[&endpoint, "--user=alice:alice", "backups", command]), &["etcdserver: permission denied"]);
        ok(ctl(&[&endpoint, "--user=root", "--password=root", "backups", command]));
    }
    let login = AuthenticateRequest { name: "root".into(), password: "root".into() };
    let token = cluster.client(0).authenticate(login).expect("a login").token;
    ok(ctl(&[&endpoint, &format!("--auth-jwt-token={token}"), "backups", "list"]));
}

/// A new store is at revision 1 but has no rows. etcd's `snapshot status` reports revision 0 for it, and so do the
/// commands for backups.
#[test]
fn a_backup_of_an_empty_store_has_revision_0() {
    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path().to_str().expect("text");
    let flags = [&format!("--backup-dir={dir}"), "--backup-interval=1h"];
    let cluster = Cluster::lockstep(1, &flags);
    let endpoint = format!("--endpoints={}", cluster.endpoints());
    ok(ctl(&[&endpoint, "backups", "now"]));
    let path = ours(folder.path(), Path::new("")).remove(0);
    let path = path.to_str().expect("text");
    for words in [&["backups", "list", dir][..], &["backups", "verify", dir], &["snapshot", "status", path]] {
        let said: Value = serde_json::from_str(&ok(ctl(&[&["-w=json"], words].concat()))).expect("JSON");
        let one = if said.is_array() { &said[0] } else { &said };
        assert_eq!(one["revision"], 0, "{words:?}: {said}");
    }
}

#[test]
fn a_backup_dated_in_the_future_is_not_the_last_backup() {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = [&format!("--backup-dir={}", folder.path().display()), "--backup-interval=1s"];
    let cluster = Cluster::lockstep(1, &flags);
    let first = eventually("a backup", || ours(folder.path(), Path::new("")).first().cloned());
    let real = Backup::parse(&first.file_name().expect("a name").to_string_lossy()).expect("a backup's name");
    let ahead = Backup { taken_s: real.taken_s + 365 * DAY_S, ..real }.to_string();
    fs::write(folder.path().join(&ahead), "x").expect("a file");
    // The backup that is dated in the future delays no other backup, is not deleted, and is reported in the log.
    eventually("a warning about the date", || {
        let log = cluster.members[0].log();
        log.lines().any(|line| line.contains("is dated ahead of") && line.contains(&ahead))
    });
    let count = ours(folder.path(), Path::new("")).len();
    eventually("two more backups", || ours(folder.path(), Path::new("")).len() >= count + 2);
    let page = metrics(&cluster.members[0].client_url());
    let last = page.lines().find_map(|line| line.strip_prefix("lockstep_backup_last_success_timestamp_seconds "));
    let last: f64 = last.and_then(|last| last.parse().ok()).expect("a time");
    assert!((real.taken_s..real.taken_s + DAY_S).contains(&(last as u64)), "{last}, and the first {}", real.taken_s);
    assert!(!page.contains("lockstep_backup_last_size_bytes 1\n"), "{page}");
    assert!(folder.path().join(&ahead).exists());
}

#[test]
fn an_unusable_backup_directory_is_reported_and_the_member_serves() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("file");
    fs::write(&file, "x").expect("a file");
    for dir in [file.clone(), file.join("below")] {
        let flags = [&format!("--backup-dir={}", dir.display()), "--backup-interval=1s"];
        let cluster = Cluster::lockstep(1, &flags);
        fill(&cluster.client(0), 1);
        let endpoint = format!("--endpoints={}", cluster.endpoints());
        refused(ctl(&[&endpoint, "backups", "now"]), &["--backup-dir", dir.to_str().expect("text")]);
        assert!(!metrics(&cluster.members[0].client_url()).contains("lockstep_backup_failures_total 0\n"));
    }
    let cluster = Cluster::lockstep(1, &[]);
    let endpoint = format!("--endpoints={}", cluster.endpoints());
    for command in ["now", "list"] {
        refused(ctl(&[&endpoint, "backups", command]), &["this member runs without --backup-dir"]);
    }
}

/// A scheduled backup must not fill its disk, because the write-ahead log may be on the same disk.
#[test]
fn a_scheduled_backup_leaves_free_disk_space() {
    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path().join("volume");
    let Some(volume) = Volume::tmpfs(&dir, 64) else { return };
    volume.fill(15 << 20);
    let flags = [&format!("--backup-dir={}", dir.display()), "--backup-interval=1s", "--backup-retention=1s"];
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &flags).expect("lockstepd is built");
    volume.share_with(&mut cluster.members[0]);
    cluster.start_all();
    let member = &cluster.members[0];
    eventually("a backup fails", || !metrics(&member.client_url()).contains("lockstep_backup_failures_total 0\n"));
    member.wait_for_log("are needed for a backup of");
    assert!(!member.log().contains("took a backup"));
    volume.remove_ballast();
    eventually("a backup", || member.log().contains("took a backup"));
}

#[test]
fn a_file_system_that_reports_no_size_is_not_full() {
    let folder = tempfile::tempdir().expect("a folder");
    let dir = folder.path().to_str().expect("text");
    if !volume::run(&["mount", "-t", "ramfs", "-o", "mode=0700", "none", dir]) {
        return skip("no ramfs can be mounted here");
    }
    let _volume = Volume::mounted(folder.path());
    let cluster = Cluster::lockstep(1, &[&format!("--backup-dir={dir}")]);
    Ctl::of(&cluster).ok("backups now");
}

#[test]
fn a_member_killed_during_a_backup_leaves_no_incomplete_backup() {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = [&format!("--backup-dir={}", folder.path().display()), "--backup-interval=1h"];
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &flags).expect("lockstepd is built");
    let disks = Disks::of(&mut cluster.members[0]);
    cluster.start_all();
    cluster.client(0).set("large", vec![1; 1 << 20]);
    // The backup can create its file, but cannot finish before the kill.
    disks.slow_down(".tmp-backup", 10 * PATIENCE);
    let unfinished = || {
        let names = fs::read_dir(folder.path()).expect("a folder").map(|entry| entry.expect("an entry").file_name());
        names.filter(|name| name.to_string_lossy().starts_with(".tmp-")).count()
    };
    let endpoint = format!("--endpoints={}", cluster.endpoints());
    let mut asker = ctl_begin(&[&endpoint, "backups", "now"]);
    eventually("an unfinished backup", || unfinished() == 1);
    cluster.members[0].kill();
    disks.repair();
    assert!(!asker.wait().expect("it ends").success());
    assert_eq!(unfinished(), 1, "the kill came too late");
    for entry in fs::read_dir(folder.path()).expect("a folder") {
        let name = entry.expect("an entry").file_name();
        if Backup::parse(&name.to_string_lossy()).is_some() {
            ok(ctl(&["backups", "verify", folder.path().join(&name).to_str().expect("text")]));
        }
    }
    cluster.members[0].restart();
    ok(ctl(&[&endpoint, "backups", "now"]));
    assert_eq!(unfinished(), 0);
}

fn fill(client: &Client, count: usize) {
    for at in 0..count {
        client.set(format!("key{at}"), "v".repeat(at));
    }
}

/// Returns the paths of all backups in `dir` except `but`, oldest first.
fn ours(dir: &Path, but: &Path) -> Vec<PathBuf> {
    let names = fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("an entry").path());
    let is_one = |path: &PathBuf| Backup::parse(&path.file_name().expect("a name").to_string_lossy()).is_some();
    let mut found: Vec<PathBuf> = names.filter(|path| path != but && is_one(path)).collect();
    found.sort_unstable();
    found
}

fn revision_of(name: &str) -> i64 {
    Backup::parse(name).expect("a backup's name").revision
}

fn metrics(url: &str) -> String {
    http_get(url, "/metrics").expect("an answer").1
}

fn ctl(args: &[&str]) -> Output {
    ctl_begin(args).wait_with_output().expect("it ends")
}

fn ctl_begin(args: &[&str]) -> Child {
    Ctl::within(&std::env::temp_dir()).command("").args(args).spawn().expect("it runs")
}

fn ok(output: Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

fn refused(output: Output, said: &[&str]) {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{text}");
    for said in said {
        assert!(text.contains(said), "{said:?} is missing in {text}");
    }
}
