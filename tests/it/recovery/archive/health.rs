//! Green means restorable: what members report and repair when objects are lost, and what a restore vouches for.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use lockstep_host::text::time;
use parking_lot::Mutex;

use super::mock::{self, Answer, MockS3};
use super::{Archived, now};
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::wait::eventually;

const RESTORABLE: &str = "lockstep_archive_restorable_timestamp_seconds";
const GAPS: &str = "lockstep_archive_gaps_total";

impl Archived {
    fn in_mock(flags: &[&str]) -> (Archived, MockS3) {
        let (s3, cluster) = (MockS3::start(), Cluster::prepare(Kind::Lockstepd, 1, &["--archive-interval=50ms"]));
        (Archived::start_at(cluster.expect("lockstepd is built"), mock::URL, flags, &s3.env()), s3)
    }

    fn shows(&self, member: usize, metric: &str, holds: impl Fn(f64) -> bool) {
        Page::when(&self.cluster.members[member].client_url(), metric, |page| holds(page.value(metric)));
    }

    /// Writes a key, and waits until the archive has it.
    fn archive_value(&self, value: &str) -> i64 {
        self.ctl.ok(&format!("put a {value}"));
        self.wait()
    }

    fn trial(&self, flags: &str) -> String {
        format!("archive restore {} --output /dev/null {flags}", self.url)
    }
}

fn deny_uploads(s3: &MockS3, folder: &'static str) {
    s3.fail(usize::MAX, Answer::Refuse(403, "AccessDenied"), move |it| it.method == "PUT" && it.key.contains(folder));
}

fn remove(path: &Path) {
    fs::remove_file(path).expect("an object");
}

fn corrupt(path: &Path) {
    let mut bytes = fs::read(path).expect("an object");
    *bytes.last_mut().expect("a payload") ^= 1;
    fs::write(path, bytes).expect("an object");
}

#[test]
fn an_idle_leader_replaces_a_broken_chain() {
    let remove: fn(&Path) = remove;
    for (folder, newer, harm) in [("parts", 0, corrupt as _), ("log", 1, remove), ("snapshots", 0, remove)] {
        let archived = Archived::start(1, &["--archive-verify-interval=1s"]);
        let [_, revision] = ["1", "2"].map(|value| archived.archive_value(value));
        harm(archived.files(&format!("000001/{folder}")).iter().nth_back(newer).expect("an object"));
        archived.shows(0, GAPS, |gaps| gaps == 1.0);
        let said = eventually(folder, || archived.ctl.attempt(&archived.trial("")));
        assert!(said.contains(&format!("Restored revision {revision} ")), "{said}");
        archived.shows(0, RESTORABLE, |unix_s| unix_s > 0.0);
    }
}

#[test]
fn a_chain_that_cannot_be_replaced_is_shown_as_broken() {
    for folder in ["/parts/", "/snapshots/"] {
        let begun_s = (time::unix_ms() / 1_000) as f64;
        let (archived, s3) = Archived::in_mock(&["--archive-verify-interval=1s"]);
        let page = || http_get(&archived.cluster.members[0].client_url(), "/status").expect("a page").1;
        eventually("the page has the time", || page().contains("Restorable up to 2"));
        deny_uploads(&s3, folder);
        s3.objects().retain(|key, _| !key.contains(folder));
        archived.shows(0, RESTORABLE, |unix_s| unix_s == 0.0);
        eventually("the page has the problem", || page().contains("chain in the archive is broken"));
        s3.hook(|_| Answer::Serve);
        archived.shows(0, RESTORABLE, |unix_s| unix_s >= begun_s);
        archived.ctl.ok(&archived.trial(""));
    }
}

#[test]
fn a_follower_reports_a_leader_that_archives_nothing() {
    let mut cluster = Cluster::lockstep(3, &[]);
    let (follower, url) = ((cluster.leader() + 1) % 3, format!("--archive-url=file://{}/a", cluster.dir().display()));
    assert!(Page::of(&cluster.members[follower].client_url()).value(RESTORABLE).is_nan());
    cluster.members[follower].add_flags(&[&url, "--election-timeout=30000"]);
    cluster.members[follower].restart();
    let lags = |page: &Page| page.value("lockstep_archive_lag_seconds") >= 1.0;
    assert_eq!(Page::when(&cluster.members[follower].client_url(), "a lag", lags).value(RESTORABLE), 0.0);
}

#[test]
fn a_time_is_restored_only_if_the_archive_vouches_for_it() {
    let (mut archived, s3) = Archived::in_mock(&[]);
    let old = archived.archive_value("old");
    let nearest = format!("The nearest state is revision {old} ");
    deny_uploads(&s3, "");
    archived.ctl.ok("put a good");
    let in_outage = archived.trial(&format!("--to-time {}", now()));
    archived.ctl.fails(&in_outage, &nearest);
    archived.cluster.members[0].kill();
    s3.hook(|_| Answer::Serve);
    archived.cluster.members[0].restart();
    let new = archived.archive_value("new");
    assert!(archived.ctl.fails(&in_outage, "the time of the next write is unknown").contains(&nearest));
    let quiet = archived.trial(&format!("--to-time {}", now()));
    archived.cluster.members[0].terminate();
    assert!(archived.ctl.ok(&quiet).contains(&format!("Restored revision {new} ")));
}

#[test]
fn a_restore_counts_no_gap_but_a_later_rollback_does() {
    let mut archived = Archived::start(1, &[]);
    let old = archived.archive_value("old");
    archived.archive_value("mistake");
    // `archive restore` derives a new cluster ID, so only the second cluster has that of its predecessor.
    for _ in 0..2 {
        archived.lose_all();
        archived.restore(&format!("--timeline 1 --to-revision {old}"));
        archived.archive_value("new");
    }
    eventually("a new timeline", || archived.cluster.members[0].log().contains("in the archive after a restore"));
    archived.shows(0, GAPS, |gaps| gaps == 0.0);
    let (data_dir, copy) = (archived.cluster.members[0].data_dir.clone(), archived.cluster.dir().join("copy"));
    archived.cluster.members[0].terminate();
    assert!(Command::new("cp").arg("-a").args([&data_dir, &copy]).status().expect("cp runs").success());
    archived.cluster.members[0].restart();
    archived.archive_value("lost");
    archived.lose_all();
    fs::rename(&copy, &data_dir).expect("a rollback");
    archived.cluster.start_all();
    archived.shows(0, GAPS, |gaps| gaps == 1.0);
}

#[test]
fn an_emptied_member_shows_a_gap_and_no_restore_skips_its_writes() {
    let (mut archived, s3) = Archived::in_mock(&["--bootstrap-beside-archive"]);
    let old = archived.archive_value("old");
    archived.lose_all();
    deny_uploads(&s3, "/parts/");
    archived.cluster.start_all();
    archived.shows(0, GAPS, |gaps| gaps == 1.0);
    assert!(archived.ctl.run(&format!("archive status {}", archived.url)).stdout.contains("gap: no log leads here"));
    let nearest = format!("The nearest state is revision {old} ");
    let said = archived.ctl.fails(&archived.trial(""), "timeline 2 has later entries");
    let flags = said.split_once(&nearest).and_then(|(_, rest)| rest.split_once(": ")?.1.split('.').next());
    assert!(archived.ctl.ok(&archived.trial(flags.expect("flags"))).contains(&format!("Restored revision {old} ")));
}

#[test]
fn pruning_keeps_the_last_intact_chain_and_the_oldest_object_may_expire() {
    let mut archived = Archived::start(1, &["--archive-snapshot-interval=1s"]);
    eventually("a second snapshot", || {
        archived.archive_value("1") > 0 && archived.files("000001/snapshots").len() >= 2
    });
    archived.cluster.members[0].terminate();
    archived.files("000001/parts")[1..].iter().for_each(|part| corrupt(part));
    remove(&archived.files("timelines")[0]);
    let pruned = archived.ctl.run(&format!("archive prune {} --retention 1ms --yes", archived.url));
    assert!(pruned.stderr.contains("the snapshot before it is kept"), "{}", pruned.stderr);
    archived.ctl.ok(&archived.trial(""));
    archived.cluster.members[0].restart();
    archived.archive_value("2");
    assert_eq!((archived.ranges().len(), archived.files("timelines").len()), (1, 1));
}

#[test]
fn a_new_key_gets_a_snapshot() {
    let mut archived = Archived::start(1, &[]);
    let key = "--archive-recipient=age1uycfdjflk6yzh66sdtjtgjaqcsx290nn406jl50lrd5y07ge8amspqk6d6";
    archived.cluster.members[0].add_flags(&[key]);
    archived.cluster.members[0].restart();
    let is_encrypted = |part: &std::path::PathBuf| fs::read(part).is_ok_and(|bytes| bytes.starts_with(b"age-"));
    eventually("an encrypted part", || archived.files("000001/parts").iter().any(is_encrypted));
}

#[test]
fn a_leader_without_the_key_uploads_nothing_and_yields() {
    let key = "--archive-recipient=age1uycfdjflk6yzh66sdtjtgjaqcsx290nn406jl50lrd5y07ge8amspqk6d6";
    let mut archived = Archived::start(3, &[key]);
    let keyless = (archived.cluster.leader() + 1) % 3;
    archived.cluster.members[keyless].args_mut().retain(|flag| flag != key);
    archived.cluster.members[keyless].restart();
    let request = lockstep::proto::etcdserverpb::MoveLeaderRequest { target_id: archived.cluster.member_id(keyless) };
    eventually("its election", || {
        let _ = archived.cluster.client(archived.cluster.leader()).move_leader(request);
        archived.cluster.members[keyless].log().contains("uploads nothing in clear text")
    });
    eventually("another leader", || archived.cluster.leader() != keyless);
    archived.cluster.set(keyless, "a", "1");
    archived.wait();
    for object in archived.files("000001/log") {
        assert!(fs::read(&object).expect("an object").starts_with(b"age-"), "{object:?}");
    }
}

#[test]
fn a_follower_with_a_key_reports_an_archive_in_clear_text() {
    let mut archived = Archived::start(3, &[STEADY]);
    let follower = (archived.cluster.leader() + 1) % 3;
    let member = &mut archived.cluster.members[follower];
    member.add_flags(&["--archive-recipient=age1uycfdjflk6yzh66sdtjtgjaqcsx290nn406jl50lrd5y07ge8amspqk6d6"]);
    member.restart();
    member.wait_for_log("in clear text");
    archived.shows(follower, "lockstep_archive_failing", |failing| failing == 1.0);
}

#[test]
fn a_timeline_that_may_be_a_rehearsal_must_be_named() {
    let mut archived = Archived::start(1, &[]);
    archived.archive_value("production");
    let (ended_ms, in_production) = (time::unix_ms(), now());
    archived.archive_value("production");
    archived.lose_all();
    archived.restore("");
    archived.archive_value("rehearsal");
    let in_rehearsal = now();
    archived.archive_value("rehearsal");
    archived.lose_all();
    let is_in_time = time::unix_ms() < ended_ms + 60_000;
    for target in [String::new(), format!("--to-time {in_rehearsal}")].iter().filter(|_| is_in_time) {
        archived.ctl.fails(&archived.trial(target), "give --timeline 1");
    }
    let reading = |command: &str| format!("{command} --source {}", archived.url);
    for command in ["get a", "du", "history a", "diff --prefix a --from 2"].iter().filter(|_| is_in_time) {
        archived.ctl.fails(&reading(command), "give --timeline 1");
    }
    assert_eq!(archived.ctl.ok(&reading("get a --timeline 1")), "a\nproduction\n");
    for flags in ["--timeline 1", "--timeline 2", &format!("--to-time {in_production}")] {
        archived.ctl.ok(&archived.trial(flags));
    }
    let verify = format!("archive verify {} --newest", archived.url);
    archived.ctl.ok(&verify);
    if is_in_time {
        remove(&archived.files("000001/parts")[0]);
        archived.ctl.fails(&verify, "is missing");
    }
}

#[test]
fn each_process_finds_out_that_a_store_overwrites() {
    let (mut archived, s3) = Archived::in_mock(&[]);
    s3.hook(|request| {
        request.headers.remove("if-none-match");
        Answer::Serve
    });
    archived.cluster.members[0].restart();
    archived.cluster.members[0].wait_for_log("the store overwrites objects");
    archived.shows(0, "lockstep_archive_failing", |failing| failing == 1.0);
}

#[test]
fn a_slow_upload_lets_go_of_the_store() {
    let (archived, s3) = Archived::in_mock(&["--archive-verify-interval=1s", "--unsafe-no-fsync"]);
    let noise: Vec<u8> =
        (0..1u64 << 17).flat_map(|at| at.pow(3).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes()).collect();
    let write = |count| (0..count).for_each(|_| archived.cluster.set(0, "a", &noise));
    write(12);
    let gate = Arc::new(Mutex::new(()));
    let (closed, waiting, (arrived, arrivals)) = (gate.lock(), gate.clone(), std::sync::mpsc::channel());
    s3.hook(move |request| {
        if request.method == "PUT" && request.key.contains("/parts/") && arrived.send(()).is_ok() {
            drop(waiting.lock());
        }
        Answer::Serve
    });
    s3.objects().retain(|key, _| !key.contains("/parts/"));
    arrivals.recv().expect("a new snapshot");
    write(40);
    let store = archived.cluster.members[0].data_dir.join("member/snap/db");
    eventually("the store has grown", || store.metadata().is_ok_and(|it| it.blocks() * 512 > 50 << 20));
    drop(closed);
    archived.cluster.members[0].wait_for_log("goes on from a temporary file");
    eventually("the snapshot restores", || archived.ctl.attempt(&archived.trial("")));
}
