//! The mirror ends equal after kills, compactions and restores, and deletes only what it may.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use bytes::Bytes;
use lockstep::proto::etcdserverpb::request_op::Request;
use lockstep::proto::etcdserverpb::{LeaseGrantRequest, RangeRequest, RequestOp, TxnRequest};

use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::metrics::Page;
use crate::util::oracle::Etcd;
use crate::util::process::{self, Process};
use crate::util::request::{get_all, put};
use crate::util::wait::eventually;

/// The first one leaps ahead. The second one uses revisions again, as etcd does.
const RESTORES: [&str; 2] = ["restore", "restore --keep-revision"];

/// A source, a destination, and the mirror between them.
struct Sites {
    mirror: Option<Process>,
    sides: [Cluster; 2],
    /// The most resident memory of all mirrors that were killed.
    peak_kb: usize,
}

impl Sites {
    fn new(kinds: [Kind; 2]) -> Option<Sites> {
        let [source, copy] = kinds.map(|kind| {
            let mut cluster = Cluster::prepare(kind, 1, &[])?;
            if matches!(kind, Kind::Lockstepd) {
                cluster.members[0].run_as(&program("lockstepd"));
            }
            cluster.start_all();
            Some(cluster)
        });
        Some(Sites { mirror: None, sides: [source?, copy?], peak_kb: 0 })
    }

    fn lockstep() -> Sites {
        Sites::new([Kind::Lockstepd; 2]).expect("lockstepd is built")
    }

    /// Runs steps that `;` separates. A step is for the source, or with `copy` before it for the destination. Unknown
    /// steps are commands of `lockstepctl`, in which `@` is the destination.
    fn run(&mut self, script: &str) {
        for step in script.split(';').map(str::trim) {
            println!("{step}");
            let (side, step) = step.strip_prefix("copy ").map_or((0, step), |step| (1, step));
            let (verb, rest) = step.split_once(' ').unwrap_or((step, ""));
            match verb {
                "start" => self.mirror = Some(process::start(self.command(0, &format!("make-mirror @ {rest}")))),
                "kill" => self.kill(),
                "pause" => self.mirror().signal(libc::SIGSTOP),
                "resume" => self.mirror().signal(libc::SIGCONT),
                "says" => eventually(step, || self.mirror().log().contains(rest)),
                "never" => assert!(!self.mirror().log().contains(rest), "{script}"),
                "ends" => assert_eq!(self.mirror().wait_end().code(), rest.parse().ok(), "{script}"),
                "equal" => eventually(script, || self.pairs(0).eq(self.pairs(1))),
                "has" => eventually(script, || self.sides[side].value(0, rest).is_some()),
                "holds" => {
                    let pairs = self.pairs(side).map(|(key, value)| [key, value].join(&b'='));
                    assert_eq!(String::from_utf8_lossy(&Vec::from_iter(pairs).join(&b' ')), rest, "{script}");
                }
                "watched" => eventually(script, || {
                    Page::of(&self.sides[0].members[0].metrics_url()).value("etcd_debugging_mvcc_watcher_total") > 0.0
                }),
                "fill" => self.fill(side, rest),
                "restart" => self.sides[side].members[0].restart(),
                "compact" => self.ctl(side, &format!("compaction {}", Ctl::of(&self.sides[side]).revision())),
                "save" => self.ctl(side, "snapshot save saved.db"),
                "wipe" | "restore" => {
                    let member = &mut self.sides[side].members[0];
                    member.kill();
                    std::fs::remove_dir_all(&member.data_dir).unwrap();
                    let mut flags = member.args_mut().clone();
                    let kept =
                        ["--name", "--data-dir", "--initial-cluster=", "--initial-cluster-token", "--initial-ad"];
                    flags.retain(|flag| kept.iter().any(|name| flag.starts_with(name)));
                    if verb == "restore" {
                        self.ctl(side, &format!("snapshot restore saved.db {} {rest}", flags.join(" ")));
                    }
                    self.sides[side].members[0].restart();
                }
                _ => self.ctl(side, step),
            }
        }
    }

    fn command(&self, side: usize, line: &str) -> std::process::Command {
        let (line, cluster) = (line.replace('@', &self.sides[1].endpoints()), &self.sides[side]);
        let args = Vec::from_iter(line.split_whitespace());
        let mut command = process::command(&program("lockstepctl"), cluster.dir(), &args, &[]);
        command.envs(Ctl::of(cluster).env);
        command
    }

    fn ctl(&self, side: usize, line: &str) {
        let output = self.command(side, line).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }

    fn mirror(&mut self) -> &mut Process {
        self.mirror.as_mut().expect("a mirror runs")
    }

    fn kill(&mut self) {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.mirror().pid())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the mirror still runs");
        self.peak_kb = self.peak_kb.max(peak.trim_end_matches("kB").trim().parse().unwrap());
        self.mirror = None;
    }

    /// `words` are a prefix, the number of keys, and the size of their values.
    fn fill(&self, side: usize, words: &str) {
        let (words, client) = (Vec::from_iter(words.split(' ')), self.sides[side].client(0));
        let [keys, bytes] = [1, 2].map(|at| words[at].parse::<usize>().unwrap());
        let op = |at: &usize| RequestOp {
            request: Some(Request::RequestPut(put(format!("{}{at}", words[0]), vec![*at as u8; bytes]))),
        };
        for batch in Vec::from_iter(0..keys).chunks(((1 << 20) / bytes).clamp(1, 128)) {
            client.txn(TxnRequest { success: batch.iter().map(op).collect(), ..Default::default() }).unwrap();
        }
    }

    /// All keys and values, read without the mirror's code.
    fn pairs(&self, side: usize) -> impl Iterator<Item = (Bytes, Bytes)> {
        let (client, mut request) = (self.sides[side].client(0), RangeRequest { limit: 10_000, ..get_all() });
        let pages = std::iter::from_fn(move || {
            let page = client.range(request.clone()).unwrap().kvs;
            request.key = [&page.last()?.key[..], b"\0"].concat().into();
            Some(page)
        });
        pages.flatten().map(|kv| (kv.key, kv.value))
    }
}

fn program(name: &str) -> PathBuf {
    let folder = std::env::var_os("LOCKSTEP_MIRROR_PROGRAMS").map(|folder| std::path::absolute(folder).unwrap());
    folder.map_or_else(|| process::lockstepd().with_file_name(name), |folder| folder.join(name))
}

/// The scripts mostly wait, so they run side by side.
fn check(scripts: &[&str]) {
    std::thread::scope(|scope| {
        for script in scripts {
            scope.spawn(move || Sites::lockstep().run(&format!("put a 1; put b 1; {script}")));
        }
    });
}

#[test]
fn a_restored_source_is_compared_again() {
    check(&[
        "save; start --prune; put a 2; put c 1; equal; restore; equal; put d 1; equal",
        // The restore loses nothing, so the watch resumes at the first skipped revision.
        "start; put c 1; equal; save; restore; put d 1; del a; equal",
        // The new history has overtaken the old one, which ended with a put or with a deletion.
        "save; start --prune; put c 1; equal; pause; restore; put d 1; put e 1; resume; equal",
        "save; start; equal; del a; equal; pause; restore; put d 1; put e 1; resume; equal",
        "save; start --prune; put c 1; equal; restore --bump-revision 1000 --mark-compacted; equal",
        // The last change has the same revision and value in both histories.
        "save; start; put b 2; put a 1; put a 3; equal; pause; restore; put c 1; put d 1; put a 3; resume; equal",
        "save; put c 1; start --rev 5; watched; pause; restore; put d 1; put e 1; resume; says nothing is copied",
        // A compaction hides the proof.
        "save; start --prune; del a; put c 1; equal; pause; restore; put d 1; put e 1; put f 1; compact; resume; equal",
    ]);
}

#[test]
fn a_restored_destination_catches_up_unless_others_have_changed_its_keys() {
    for restore in RESTORES.map(|restore| format!("copy {restore}")) {
        let held = "says nothing is copied; copy holds a=1 b=5";
        check(&[
            &format!("copy save; start; equal; {restore}; equal"),
            &format!("copy put a 0; copy save; start; equal; {restore}; equal"),
            &format!("start; equal; copy save; put a 2; del b; put c 1; equal; {restore}; equal; put a 3; equal"),
            &format!(
                "start; equal; copy put x 1; copy save; put a 2; put c 1; copy has c; {restore}; put d 1; \
                      copy has d; copy holds a=2 b=1 c=1 d=1 x=1"
            ),
            &format!("start; equal; copy put b 5; copy save; put c 1; copy has c; {restore}; {held}"),
            // The client's write gets a revision that was the mirror's, and the mirror has a change on its way.
            &format!(
                "start; equal; copy save; put b 2; equal; pause; {restore}; copy put b 5; put b 3; resume; {held}"
            ),
        ]);
    }
    check(&[
        "copy save; start; watched; copy restore --bump-revision 1000 --mark-compacted; equal",
        // A restart alone costs no comparison, and loses no deletion.
        "start; equal; put c 1; equal; pause; restart; copy restart; del a; resume; equal; never comparing",
    ]);
}

#[test]
fn the_writes_of_others_stay_until_the_source_changes_their_keys() {
    let moved = "start --prune; watched; copy del a; copy put b 2; copy put x 2";
    let kept = "says others may have changed at the destination: 3; put z 1; copy has z; copy holds b=2 x=2 z=1";
    let held = "says nothing is copied; copy holds b=2 c=1 x=2";
    check(&[
        &format!("{moved}; copy compact; copy restart; {kept}"),
        &format!("put c 1; del c; {moved}; restart; {kept}"),
        // A change at the source overwrites, as with etcdctl, also if a comparison finds it.
        &format!("{moved}; put b 3; put z 1; copy has z; copy holds b=3 x=2 z=1"),
        &format!("{moved}; del b; put z 1; copy has z; copy holds x=2 z=1"),
        &format!("{moved}; pause; restart; put b 3; put z 1; compact; resume; copy has z; copy holds b=3 x=2 z=1"),
        // A source that was restored, or may have been, does not even take back what the mirror has written.
        &format!("{moved}; put c 1; copy has c; pause; restart; del c; put z 1; compact; resume; {held}"),
        &format!("save; {moved}; put c 1; copy has c; restore; {held}"),
        "save; start --prune; put b 2; equal; copy del a; restore; says nothing is copied; copy holds b=2",
        // The mirror's deletion finds no key, so it is no witness.
        &format!("{moved}; del a; copy restart; put z 1; copy has z; restart; put y 1; copy has y; never was restored"),
    ]);
}

#[test]
fn a_mirror_goes_on_after_it_has_overlapped_with_another() {
    let mut sites = Sites::lockstep();
    sites.run("put a 1; start; equal; watched; pause; put a 2; put a 3");
    let other = process::start(sites.command(0, "make-mirror @"));
    sites.run("equal");
    drop(other);
    sites.run("resume; put z 1; copy has z; equal");
}

#[test]
fn a_missed_deletion_removes_the_copy_and_no_other_key() {
    let missed = "pause; restart; del a; put z 1; put z 2; compact; resume; copy has z; copy holds b=1 x=1 z=2";
    check(&[
        &format!("copy put x 1; start; watched; {missed}"),
        &format!("start; watched; copy put x 1; {missed}"),
        // An earlier mirror has made the copies.
        &format!("copy put x 1; copy put a 1; start; watched; {missed}"),
        &format!(
            "copy put x 1; copy put a 1; copy put b 1; start --rev 4; watched; put b 1; put y 1; copy has y; \
                  del y; {missed}"
        ),
        "save; start; put c 1; equal; restore; equal",
        "start; equal; wipe; says lost its data; copy holds a=1 b=1",
    ]);
}

#[test]
fn a_user_who_may_only_write_mirrors_until_a_deletion_may_be_missed() {
    let users = "copy user add root:pw; copy user grant-role root root; copy role add w; copy user add w:pw; \
                 copy role grant-permission w write a z; copy user grant-role w w; copy auth enable";
    check(&[&format!(
        "{users}; start --prefix a --dest-user w:pw; says may not read; watched; put a 2; pause; restart; del a; \
         put b 2; put b 3; compact; resume; ends 1; says missed deletions"
    )]);
}

#[test]
fn pruning_needs_the_flag_and_a_credible_source() {
    check(&[
        "copy put x 1; start; says has: 1, such as x. They stay; copy has x; kill; start --prune; equal",
        // The heartbeat `h0` makes more revisions than keys were lost.
        &format!(
            "fill k 9 1; start --prune; equal; pause; wipe; put h0 1; resume; says lost its data; kill; {}\
             start --prune; says lost its data; copy has a",
            "fill h 1 1; ".repeat(12)
        ),
        &format!(
            "fill k 20 1; start --prefix k; copy has k9; kill; wipe; put k0 1; {}start --prune --prefix k; \
             says lost its data; copy has k9",
            "fill h 1 1; ".repeat(24)
        ),
        "fill k 300 1; start; equal; kill; del k --prefix; start --prune; says pruned at the destination: 300; equal",
        "fill k 300 1; start --prune; watched; pause; restart; del k --prefix; put c 1; compact; resume; equal",
        "start; equal; kill; start --prune --rev 3; says pruned at the destination: 0; never Warning",
        "start --prune; equal; wipe; says lost its data; put c 1; copy has c; wipe; put z 1; copy has z; copy has a",
        "save; start --prune; put c 1; equal; restore --initial-cluster-token=other; ends 1; says ID has changed; \
         never resumes; copy has c",
        "copy put n 1; copy put m/x 1; copy put z 1; start --prune --prefix a --dest-prefix m/; copy has m/; \
         make-mirror @ --check --prefix a --dest-prefix m/; copy has n; copy has z",
    ]);
}

#[test]
fn a_write_that_arrives_after_its_repetition_is_corrected() {
    for (held, later) in [("put a stray", "put a 2"), ("put stray 1", "del stray"), ("del stray", "put stray 2")] {
        let mut sites = Sites::lockstep();
        sites.run(if held.starts_with("del") { "put stray 1; copy put stray 1" } else { "put a 1" });
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let command = sites.command(0, &format!("make-mirror {}", listener.local_addr().unwrap()));
        let (address, (hold, holding)) = (sites.sides[1].endpoints().replace("http://", ""), mpsc::channel());
        let is_armed = Arc::new(AtomicBool::new(false));
        let is_awaited = is_armed.clone();
        std::thread::spawn(move || {
            for mirror in listener.incoming() {
                let (member, is_awaited, hold) = (TcpStream::connect(&address), is_awaited.clone(), hold.clone());
                std::thread::spawn(move || relay(mirror?, member?, &is_awaited, &hold));
            }
        });
        sites.mirror = Some(process::start(command));
        sites.run("watched");
        is_armed.store(true, Ordering::SeqCst);
        sites.run(&format!("{held}; {later}; put z 1; copy has z"));
        let (mut member, bytes) = holding.recv().unwrap();
        let txns = || Page::of(&sites.sides[1].members[0].metrics_url()).value("etcd_server_proposals_applied_total");
        let before = txns();
        member.write_all(&bytes).unwrap();
        eventually("the late txn is applied", || txns() > before);
        // Its compares reject it, unless the key is gone.
        sites.run(if later.starts_with("del") { "says a late write has outdated; equal" } else { "equal" });
    }
}

/// Keeps the first bytes with `stray` from the member, and tells the mirror that the connection has ended.
fn relay(
    mut mirror: TcpStream,
    mut member: TcpStream,
    is_awaited: &AtomicBool,
    hold: &mpsc::Sender<(TcpStream, Vec<u8>)>,
) -> io::Result<()> {
    let (mut from, mut to, mut bytes) = (member.try_clone()?, mirror.try_clone()?, [0; 1 << 16]);
    std::thread::spawn(move || io::copy(&mut from, &mut to));
    while let count @ 1.. = mirror.read(&mut bytes)? {
        if bytes[..count].windows(5).any(|word| word == b"stray") && is_awaited.swap(false, Ordering::SeqCst) {
            hold.send((member, bytes[..count].to_vec())).unwrap();
            return mirror.shutdown(Shutdown::Both);
        }
        member.write_all(&bytes[..count])?;
    }
    Ok(())
}

#[test]
fn a_check_names_each_kind_of_difference() {
    let mut sites = Sites::lockstep();
    sites.run("put s/a 1; put s/b 1; put s/c 1; copy put to/b 2; copy put to/c 1; copy put to/d 1");
    let lease = sites.sides[1].client(0).lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).unwrap().id;
    sites.run(&format!("put leased 1; copy put leased 1 --lease {lease:x}"));
    let lease = sites.sides[0].client(0).lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).unwrap().id;
    sites.run(&format!("put lock 1 --lease {lease:x}; copy put lock 1"));
    let [own, other] = sites.sides.each_ref().map(Cluster::endpoints);
    let cases = [
        (
            &*other,
            "--check --prefix s/ --dest-prefix to/",
            1,
            "missing to/a\ndifferent to/b\nsurplus to/d\n1 keys equal",
        ),
        (&other, "--check --prefix s/c --dest-prefix to/c", 0, "1 keys equal, 0 missing, 0 different, 0 surplus"),
        (&other, "--check --prefix s/d --dest-prefix to/d", 1, "1 surplus"),
        (&other, "--check --prefix leased", 1, "different leased"),
        (&other, "--check --prefix lock", 0, "have a lease at the source: 1"),
        (&other, "--check --prefix typo", 0, "both sides are empty"),
        (&other, "--check --prune", 128, "without --prune"),
        (&own, "--check --prefix s/a --dest-prefix s/b", 0, "1 keys equal"),
        (&own, "--check", 128, "one cluster"),
        (&own, "--prune --prefix s/ --no-dest-prefix", 128, "one cluster"),
    ];
    // A check that fails has waited for changes on their way.
    std::thread::scope(|scope| {
        for (to, flags, code, says) in cases {
            let mut command = sites.command(0, &format!("make-mirror {to} {flags}"));
            command.envs((code == 1).then_some(("ETCDCTL_COMMAND_TIMEOUT", "8s")));
            scope.spawn(move || {
                let ended = process::run_to_end(command);
                let said = ended.stdout + &ended.stderr;
                assert!(ended.code == Some(code) && said.contains(says) && !said.contains('\r'), "{flags}: {said}");
            });
        }
    });
    let impatient = Ctl::of(&sites.sides[0]).with("ETCDCTL_COMMAND_TIMEOUT", "100ms");
    impatient.fails("make-mirror --check unix://missing:1", "the destination does not answer");
}

/// The test is the mirror, and its copy of `hot` never has the newest value.
#[test]
fn a_check_passes_once_the_changes_on_their_way_have_arrived() {
    let mut sites = Sites::lockstep();
    sites.run("put hot 1; put new 1; copy put hot 0; copy put deleted 1");
    let ranges = || Page::of(&sites.sides[0].members[0].metrics_url()).value("etcd_mvcc_range_total");
    let before = ranges();
    let mut check = process::start(sites.command(0, "make-mirror @ --check"));
    eventually("it looks again", || ranges() > before + 8.0);
    sites.run("put hot 2; put hot 3; copy put hot 2; copy put new 1; copy del deleted");
    assert!(check.wait_end().success(), "{}", check.log());
}

/// Large values follow small ones, so a page exceeds its limit. The mirror's txns exceed the destination's.
#[test]
fn pages_and_txns_adapt_to_limits_with_etcd_on_either_side() {
    let etcd = Kind::Etcd(Etcd::V35);
    for kinds in [[etcd, Kind::Lockstepd], [Kind::Lockstepd, etcd]] {
        let Some(mut sites) = Sites::new(kinds) else { return };
        sites.run("fill a 300 1; fill b 5 1000000; copy put x 1; start --prune --max-txn-ops 1000; copy has b4; equal");
        sites
            .run("pause; restart; del a1 --prefix; put c 1; compact; resume; copy has c; equal; make-mirror @ --check");
    }
}

/// `LOCKSTEP_MIRROR_KEYS=100000,1000000` compares the memory of several sizes, with the programs in the folder
/// `LOCKSTEP_MIRROR_PROGRAMS`.
#[test]
fn a_mirror_ends_equal_in_the_same_memory() {
    let sizes = std::env::var("LOCKSTEP_MIRROR_KEYS").unwrap_or("2000".to_owned());
    let peaks_kb = Vec::from_iter(sizes.split(',').map(|keys| {
        let (mut sites, started) = (Sites::lockstep(), Instant::now());
        let tenth = keys.parse::<usize>().unwrap() / 10;
        for script in [
            &format!("fill k {keys} 100; save; start --prune; copy has k2; kill; del k10 --prefix"),
            // In the middle of a comparison, both sides are compacted, and the destination is killed.
            "start --prune; copy has k3; pause; del k11 --prefix; put k0 new; compact; copy compact; copy restart",
            "resume; copy has k6; put z1 1; copy has z1; equal",
            // The watch has a backlog, and then misses changes.
            &format!("pause; fill k {tenth} 400; del k2 --prefix; put z2 1; resume; copy has z2; equal"),
            "pause; restart; del k3 --prefix; put z3 1; compact; resume; copy has z3; equal",
            "restore; put z4 1; copy has z4; equal; make-mirror @ --check; kill",
        ] {
            sites.run(script);
        }
        println!("{keys} keys: equal, with a peak of {} kB, in {:.0?}", sites.peak_kb, started.elapsed());
        sites.peak_kb
    }));
    assert!(peaks_kb.iter().all(|peak| *peak <= peaks_kb[0] * 5 / 4), "{peaks_kb:?}");
}
