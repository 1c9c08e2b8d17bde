//! `archive restore`, `archive status` and `archive verify`.

use std::fs;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::Command;

use lockstep::proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep::proto::etcdserverpb::{AlarmRequest, AlarmType};

use super::{Archived, now};
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::disks::Disks;
use crate::util::http::http_get;
use crate::util::oracle::{Etcd, missing};
use crate::util::wait::eventually;

/// Everything that clients can see, without the ids of the cluster.
fn state(archived: &Archived) -> Vec<String> {
    let ctl = &archived.ctl;
    let mut state =
        ["endpoint hashkv", "lease list", "user list", "role list", "tenant list"].map(|line| ctl.ok(line)).to_vec();
    state.push(ctl.json("get --prefix k")["kvs"].to_string());
    state.push(format!(
        "{:?}",
        http_get(&archived.cluster.members[0].client_url(), "/v2/keys/?recursive=true&sorted=true")
    ));
    state
}

#[test]
fn every_moment_is_restored_exactly() {
    let mut archived = Archived::start(1, &["--enable-v2", "--archive-snapshot-interval=1s"]);
    let ctl = archived.ctl.clone();
    let v2 = Ctl::within(archived.cluster.dir())
        .with("ETCDCTL_API", "2")
        .with("ETCDCTL_ENDPOINTS", &archived.cluster.endpoints());
    let mut moments = Vec::new();
    for round in 0..3 {
        let lease = ctl.ok("lease grant 5000").split(' ').nth(1).expect("an id").to_owned();
        ctl.ok(&format!("user add user{round}:password"));
        ctl.ok(&format!("tenant add tenant{round} --prefix k{round}"));
        v2.ok(&format!("set /old{round} value"));
        ctl.ok(&format!("put k{round} leased --lease {lease}"));
        moments.push((format!("--to-revision {}", ctl.revision()), state(&archived)));
        ctl.ok(&format!("role add role{round}"));
        ctl.ok(&format!("compaction {}", ctl.revision()));
        moments.push((format!("--to-time {}", now()), state(&archived)));
        ctl.ok(&format!("lease revoke {lease}"));
        // Only an entry makes a snapshot due.
        eventually("a second snapshot", || {
            ctl.ok("put kept value");
            round == 0 || archived.files("000001/snapshots").len() >= 2
        });
    }
    archived.wait();
    moments.push((String::new(), state(&archived)));
    assert!(ctl.ok(&format!("archive list {}", archived.url)).lines().count() >= 2, "a later snapshot is used, too");
    for (target, expected) in moments {
        archived.lose_all();
        archived.restore(&format!("--timeline 1 --keep-revision {target}"));
        assert_eq!(state(&archived), expected, "{target}");
    }
}

#[test]
fn a_restored_cluster_uses_no_revision_twice_and_begins_a_timeline() {
    let mut archived = Archived::start(3, &[]);
    let ctl = archived.ctl.clone();
    ["put a 1", "put b 2"].iter().for_each(|line| drop(ctl.ok(line)));
    let old = archived.wait();
    let first = archived.files("000001");
    archived.lose_all();
    archived.restore("");
    assert!(ctl.revision() > old + 86_400 * 100_000, "a day of writes");
    assert_eq!(ctl.ok("get --prefix --print-value-only a"), "1\n");
    assert_eq!(ctl.ok(&format!("get a --rev {old}")), "a\n1\n");
    ctl.fails(&format!("get a --rev {}", old + 1), "has been compacted");
    ctl.ok("put c 3");
    let new = archived.wait();
    assert_eq!(archived.ranges().len(), 2);
    assert!(first.iter().all(|file| file.exists()), "the old timeline stays");
    assert!(
        ctl.ok(&format!("archive restore {} --output new.db --timeline 2", archived.url))
            .contains(&format!("revision {new} of timeline 2"))
    );
    assert!(
        ctl.ok(&format!("archive restore {} --output old.db --to-revision {old}", archived.url))
            .contains("of timeline 1")
    );

    // Members with different data must not form a cluster.
    archived.lose_all();
    for (at, revision) in [(0, old), (1, old - 1)] {
        ctl.ok(&archived.restore_of(at, &format!("--to-revision {revision}")));
        archived.cluster.members[at].spawn();
    }
    eventually("the members reject each other", || archived.cluster.members[0].log().contains("cluster ID mismatch"));
}

#[test]
fn a_second_restore_passes_the_revisions_of_one_that_had_no_archive() {
    for count in [1, 2] {
        let mut archived = Archived::start(count, &[]);
        let ctl = archived.ctl.clone();
        ["put a 1", "put a 2"].iter().for_each(|line| drop(ctl.ok(line)));
        let mut seen = archived.wait();
        for member in &mut archived.cluster.members {
            member.args_mut().retain(|flag| !flag.starts_with("--archive-"));
        }
        for (round, target) in ["", "--to-revision 2", "--again"].into_iter().enumerate() {
            archived.lose_all();
            let first = ctl.run(&archived.restore_of(0, target));
            if let Some((_, same)) = first.stdout.split_once("These flags restore it: ") {
                ctl.ok(&archived.restore_of(1, same));
            }
            archived.cluster.start_all();
            assert!(ctl.revision() > seen, "{count} members, round {round}");
            archived.cluster.set(0, "b", "1");
            seen = ctl.revision();
        }
    }
}

#[test]
fn alarms_are_named_and_only_the_restore_of_a_snapshot_keeps_them() {
    let mut archived = Archived::start(1, &[]);
    let (ctl, url, member_id) = (archived.ctl.clone(), archived.url.clone(), archived.cluster.member_id(0));
    let raise = AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: AlarmType::Nospace.into() };
    archived.cluster.client(0).alarm(raise).expect("an alarm");
    ctl.ok("snapshot save saved.db");
    ctl.ok(&format!("archive drill {url}"));
    archived.lose_all();
    let cases = [
        ("snapshot restore saved.db --data-dir saved".to_owned(), Some("`alarm disarm`")),
        (format!("archive restore {url} --output archived.db"), Some("It is not restored")),
        ("snapshot restore archived.db --data-dir archived".to_owned(), None),
        (archived.restore_of(0, ""), Some("It is not restored")),
    ];
    for (line, says) in cases {
        let ended = ctl.run(&line);
        let is_named = ended.stderr.contains(&format!("NOSPACE of the former member {member_id:x}"));
        assert_eq!((ended.code, is_named), (Some(0), says.is_some()), "{line}: {}", ended.stderr);
        assert!(ended.stderr.contains(says.unwrap_or_default()), "{line}: {}", ended.stderr);
    }
    archived.cluster.start_all();
    ctl.ok("put a 1");
}

#[test]
fn status_and_verify_name_lost_snapshots_and_writes_without_one() {
    let mut archived = Archived::start(1, &["--archive-snapshot-interval=1s"]);
    let (ctl, url) = (archived.ctl.clone(), archived.url.clone());
    eventually("a second snapshot", || {
        ctl.ok("put a 1");
        archived.files("000001/snapshots").len() >= 2
    });
    archived.wait();
    archived.lose_all();
    archived.restore("");
    ctl.ok("put a 2");
    archived.wait();
    archived.lose_all();
    let remove = |files: &[std::path::PathBuf]| files.iter().for_each(|file| fs::remove_file(file).expect("a file"));
    let (verify, newest) = (format!("archive verify {url}"), format!("archive verify {url} --newest"));
    remove(&archived.files("000002/snapshots"));
    for line in [&verify, &newest] {
        ctl.fails(line, "timeline 2 has reached revision");
    }
    let (verify, newest) = (verify + " --timeline 1", newest + " --timeline 1");
    ctl.ok(&verify);

    remove(&archived.files("000001/parts")[..1]);
    let lost = "is missing; the snapshot of revision 1 is lost";
    ctl.fails(&verify, lost);
    ctl.ok(&newest);
    for command in ["status", "status -w json", "status -w table", "list"] {
        let ended = ctl.run(&format!("archive {command} {url}"));
        assert!(ended.code == Some(0) && (ended.stdout + &ended.stderr).contains(lost), "{command}");
    }
    assert!(archived.ranges()[0][0].0 > 1, "the range begins with the second snapshot");
    remove(&archived.files("000001/parts"));
    ctl.fails(&newest, "is lost");
    assert!(archived.ranges()[0].is_empty());
}

#[test]
fn etcd_restores_the_snapshot_of_a_moment() {
    let (Some(etcdutl), Some(mut etcd)) =
        (Etcd::V37.program("etcdutl"), Cluster::prepare(Kind::Etcd(Etcd::V37), 1, &[]))
    else {
        return;
    };
    let archived = Archived::start(1, &[]);
    ["put a 1", "put a 2", "del a"].iter().for_each(|line| drop(archived.ctl.ok(line)));
    archived.wait();
    archived.ctl.ok(&format!(
        "archive restore {} --to-revision 3 --bump-revision 1000 --mark-compacted --output a.db",
        archived.url
    ));
    let member = &mut etcd.members[0];
    let flags = format!("--name=m0 --initial-cluster=m0={0} --initial-advertise-peer-urls={0}", member.peer_url());
    let mut restore = Command::new(etcdutl);
    restore.args(["snapshot", "restore"]).arg(archived.cluster.dir().join("a.db")).args(flags.split(' '));
    assert!(restore.arg("--data-dir").arg(&member.data_dir).output().expect("etcdutl runs").status.success());
    member.restart();
    let ctl = Ctl::of(&etcd);
    assert_eq!((ctl.ok("get a"), ctl.revision()), ("a\n2\n".to_owned(), 1_003));
    ctl.fails("get a --rev 3", "has been compacted");
}

#[test]
fn a_missing_or_damaged_object_is_named_and_nothing_is_left_behind() {
    let mut archived = Archived::start(1, &[]);
    let mut objects = Vec::new();
    for value in 0..3 {
        archived.ctl.ok(&format!("put a {value}"));
        archived.wait();
        objects.extend(archived.files("000001/log").pop());
    }
    archived.lose_all();
    let (ctl, url, dir) = (&archived.ctl, &archived.url, archived.cluster.dir());
    let (part, good) = (archived.files("000001/parts").remove(0), fs::read(&objects[1]).expect("an object"));
    let flipped = |at: usize| Some([&good[..at], &[good[at] ^ 1], &good[at + 1..]].concat());
    // The object, what it becomes, and the last revision before it.
    let cases = [
        (&objects[1], None, Some(2)),
        (&objects[1], flipped(40), Some(2)),
        (&objects[1], flipped(good.len() - 9), Some(2)),
        (&objects[1], Some(good[..good.len() - 1].to_vec()), Some(2)),
        (&objects[1], Some(Vec::new()), Some(2)),
        (&objects[2], Some(good.clone()), Some(3)),
        (&part, None, None),
    ];
    for (path, contents, reached) in cases {
        let (before, name) =
            (fs::read(path).expect("an object"), path.strip_prefix(dir.join("archive")).expect("a name"));
        contents.map_or_else(|| fs::remove_file(path), |contents| fs::write(path, contents)).expect("a change");
        let files = super::files_in(dir);
        for command in ["verify", "restore --data-dir new --wal-dir log", "restore --output new.db"] {
            let said = ctl.fails(&format!("archive {command} {url}"), &name.to_string_lossy());
            assert!(reached.is_none_or(|revision| said.contains(&format!("before it is {revision}"))), "{said}");
        }
        assert!(super::files_in(dir) == files && !dir.join("new").exists());
        if let Some(revision) = reached {
            ctl.ok(&format!("archive restore {url} --to-revision {revision} --output /dev/null"));
        }
        fs::write(path, before).expect("a repair");
    }
    assert!(ctl.ok(&format!("archive verify {url}")).contains("objects are intact"));
    for (flags, says) in [
        ("--to-revision 5", "revision 5 cannot be restored. The nearest state is revision 4 of"),
        ("--to-time 2020-01-01T00:00:00Z", "cannot be restored"),
        ("--to-time 14:30", "has no date"),
        ("--to-time 1s␣ago --to-revision 2", "exclude each other"),
        ("--to-revision 2 --bump-revision 2 --mark-compacted --keep-revision", "revisions up to 4, which would be"),
        ("--timeline 7", "has no timeline 7"),
        ("--name other", "initial cluster"),
        ("--data-dir archive", "name a new directory"),
    ] {
        ctl.fails(&format!("archive restore {url} {flags}"), says);
    }
    ctl.fails(&format!("archive status {url}/none"), "there is no archive at this URL");
}

#[test]
fn a_restore_that_is_interrupted_or_cannot_write_leaves_nothing_behind() {
    let mut archived = Archived::start(1, &[]);
    archived.lose_all();
    let (disks, target) = (Disks::new(archived.cluster.dir()), archived.cluster.dir().join("target"));
    fs::create_dir(&target).expect("a folder");
    let is_empty = || fs::read_dir(&target).expect("a folder").next().is_none();
    for flags in ["--data-dir target/new", "--output target/new.db"] {
        let command = || archived.ctl.command(&format!("archive restore {} {flags}", archived.url));
        disks.hang("/snap/db");
        let mut restore = command().envs(disks.env()).spawn().expect("lockstepctl runs");
        eventually("the restore has begun", || !is_empty());
        // SAFETY: the call touches no memory, and the process is a child that has not been waited for.
        unsafe { libc::kill(restore.id() as i32, libc::SIGTERM) };
        disks.repair();
        assert_eq!(restore.wait().expect("an end").signal(), Some(libc::SIGTERM));
        assert!(is_empty(), "{flags}");

        // The snapshot fits within this limit, and a new store does not.
        let limit = libc::rlimit { rlim_cur: 64 << 10, rlim_max: 64 << 10 };
        let mut limited = command();
        // SAFETY: both calls may be made between fork and exec.
        unsafe {
            limited.pre_exec(move || {
                libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
                libc::setrlimit(libc::RLIMIT_FSIZE, &limit);
                Ok(())
            })
        };
        let said = String::from_utf8(limited.output().expect("lockstepctl runs").stderr).expect("text");
        assert!(said.starts_with("Error: writing to target") && said.contains("file too large"), "{said}");
        assert!(is_empty(), "{flags}");
    }
}

#[test]
fn members_hold_only_a_public_key_and_age_decrypts() {
    let dir = tempfile::tempdir().expect("a folder");
    let shell = |script: &str| {
        let output = Command::new("sh").args(["-c", script]).current_dir(dir.path()).output().expect("a shell");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(keys) = shell(
        "zstd -V >&2 && for k in one two other; do age-keygen -o $k; done && age-keygen -y one && age-keygen -y two",
    ) else {
        return missing("age or zstd");
    };
    let archived = Archived::start(
        1,
        &[&format!("--archive-recipient={}", keys.replace('\n', ",")), "--archive-snapshot-interval=1s"],
    );
    let (ctl, url, keys) = (&archived.ctl, &archived.url, dir.path().display());
    // Several chunks of age, which do not compress.
    let value = shell("head -c 90000 /dev/urandom | base64 -w 0").expect("random text");
    ctl.ok(&format!("put secret-key {value}"));
    // Only an entry makes a snapshot due. A grant leaves the revision as it is.
    eventually("a snapshot with the key", || {
        ctl.ok("lease grant 600");
        ctl.ok(&format!("archive list {url}")).lines().any(|line| line.starts_with("1, 2, "))
    });
    archived.wait();
    let has_key = |path: &std::path::PathBuf| {
        fs::read(path).is_ok_and(|bytes| bytes.windows(10).any(|some| some == b"secret-key"))
    };
    assert!(!archived.files("000001").iter().any(has_key));
    assert!(ctl.ok(&format!("archive verify {url}")).contains("They are encrypted"));
    ctl.fails(&format!("archive restore {url} --output a.db"), "give the file with its private key as --identity");
    ctl.fails(&format!("archive restore {url} --output a.db --identity {keys}/other"), "encrypted for another key");
    let saved = fs::read_to_string(dir.path().join("two")).expect("a key").replace('\n', "\r\n");
    let utf16: Vec<u8> = format!("\u{feff}{saved}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(dir.path().join("two"), utf16).expect("a file");
    for key in ["one", "two"] {
        assert!(
            ctl.ok(&format!("archive restore {url} --output {key}.db --identity {keys}/{key}")).contains("revision 2")
        );
    }
    for files in ["one other", "other one", "absent one", "-", "- other -"] {
        let flags = files.split(' ').flat_map(|file| ["--identity", file]);
        let mut verify = ctl.command(&format!("archive verify {url}"));
        verify.args(flags).current_dir(dir.path()).stdin(fs::File::open(dir.path().join("two")).expect("a key"));
        assert!(verify.output().expect("lockstepctl runs").stdout.ends_with(b"are intact.\n"), "{files}");
    }
    ctl.fails(&format!("archive verify {url} --identity -"), "(standard input): the file has no private key");
    let revision = |part: &std::path::PathBuf| {
        shell(&format!("age -d -i one {} | zstd -d > by-hand.db", part.display())).expect("age and zstd read it");
        ctl.json(&format!("snapshot status {keys}/by-hand.db"))["revision"].as_i64().expect("a revision")
    };
    // The names of parts end in a random number, so the newest one need not be the last.
    assert_eq!(archived.files("000001/parts").iter().map(revision).max(), Some(2));
}
