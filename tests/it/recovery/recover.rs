//! `cluster recover`, and the page of a member that it reads.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::one_command::at;
use super::replace::add_learner;
use crate::util::certificates::Authority;
use crate::util::cluster::{Cluster, Kind, Member};
use crate::util::ctl::Ctl;
use crate::util::http::{Connection, connect, http_get};
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::wait::eventually;

pub(super) fn wait_for_no_leader(cluster: &Cluster, at: usize) {
    let page = || http_get(&cluster.members[at].client_url(), "/lockstep/recovery");
    eventually("no leader", || page().is_some_and(|(_, page)| page.contains("\"has_leader\":false")));
}

/// Restores a snapshot with the member's own flags, and starts the member on it.
fn restore(ctl: &Ctl, file: &str, member: &mut Member, dir: &Path) {
    let mut flags = member.args_mut().clone();
    flags.retain(|flag| flag.starts_with("--name") || flag.starts_with("--initial-") && !flag.contains("-state"));
    ctl.ok(&format!("snapshot restore {file} --data-dir {} {}", dir.display(), flags.join(" ")));
    member.add_flags(&[&format!("--data-dir={}", dir.display())]);
    member.spawn();
}

/// A cluster of two, of which `m1` is dead.
fn without_quorum() -> Cluster {
    let mut cluster = Cluster::lockstep(2, &[]);
    cluster.set(0, "a", "1");
    cluster.members[1].kill();
    wait_for_no_leader(&cluster, 0);
    cluster
}

/// Gives this response to every request at `url` during `work`.
pub(super) fn answering<T>(url: &str, response: &str, work: impl FnOnce() -> T) -> T {
    serving(url, |_| response.to_owned(), work)
}

/// Like [`answering`], with a response that depends on the request.
fn serving<T>(url: &str, mut respond: impl FnMut(&[u8]) -> String + Send, work: impl FnOnce() -> T) -> T {
    let (address, is_done) = (url.trim_start_matches("http://"), AtomicBool::new(false));
    let listener = TcpListener::bind(address).expect("a reserved port");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for mut stream in listener.incoming().flatten().take_while(|_| !is_done.load(Ordering::SeqCst)) {
                let mut request = [0; 4_096];
                let _ = stream.read(&mut request).and_then(|_| stream.write_all(respond(&request).as_bytes()));
            }
        });
        let result = work();
        is_done.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(address);
        result
    })
}

/// The response of `m0`, which has an empty log, and is cut off from the other voter.
fn cut_off_page(cluster_id: &Value) -> String {
    let member =
        |id: u64| json!({ "id": id.to_string(), "name": format!("m{id}"), "is_learner": false, "client_urls": [] });
    let page = json!({ "cluster_id": cluster_id, "member_id": "0", "has_leader": false, "last_term": 1, "last_index": 1,
                       "revision": 1, "idle_ms": 0, "members": [member(0), member(1)] });
    format!("HTTP/1.0 200 OK\r\n\r\n{page}")
}

/// The response of a member that waits before its boot, and whose files do not tell its IDs.
pub(super) fn waiting_page(kind: &str, last_index: u64) -> String {
    let page = json!({ "cluster_id": "0", "member_id": "0", "has_leader": false, "last_term": 0, "revision": 0,
                       "last_index": last_index, "idle_ms": 0, "members": [],
                       "waiting": { "kind": kind, "reason": "a reason" } });
    format!("HTTP/1.0 503 No\r\n\r\n{page}")
}

/// All files below a folder, by name.
pub(super) fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("a folder").flatten().map(|entry| entry.path());
    let visible = paths.filter(|path| path.file_name().is_some_and(|name| !name.to_string_lossy().starts_with('.')));
    let mut all: Vec<_> = visible.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    all.sort();
    all
}

#[test]
fn a_survivor_becomes_a_cluster_and_old_members_stop() {
    let mut cluster = Cluster::lockstep(3, &[]);
    let ctl = at(&cluster, 0);
    ctl.ok("put a 1");
    ctl.fails("cluster recover --yes", "the quorum is not lost");
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    // A member that starts without a quorum serves no clients.
    cluster.members[0].kill();
    cluster.members[0].spawn();
    wait_for_no_leader(&cluster, 0);
    let said = ctl.fails("cluster recover", "not confirmed");
    assert!(
        ["m1: does not answer", "m0 has the newest log", "there will be two clusters"]
            .iter()
            .all(|text| said.contains(text)),
        "{said}"
    );
    let pid = cluster.members[0].pid();
    assert!(ctl.ok("cluster recover --yes").contains("m0 is a cluster of its own"));
    assert!(ctl.revision() > 86_400 * 100_000 && cluster.members[0].pid() == pid);
    assert_eq!((ctl.ok("get a"), ctl.ok("member list").lines().count()), ("a\n1\n".to_owned(), 1));
    assert_eq!(ctl.ok("get a --rev 2"), "a\n1\n");
    ctl.fails("get a --rev 3", "has been compacted");
    // Together, they are a majority of the old cluster.
    let before: Vec<usize> = cluster.members.iter().map(|old| old.log().matches("elected leader").count()).collect();
    cluster.members[1..].iter_mut().for_each(|old| old.spawn());
    for (old, before) in cluster.members.iter_mut().zip(before).skip(1) {
        assert!(old.wait_end().success() && old.log().contains("permanently removed"));
        let log = old.log();
        let (earlier, later) = log.split_once("permanently removed").unwrap_or_default();
        // A busy machine can elect a leader before the news arrives.
        assert!(earlier.matches("elected leader").count() > before || !later.contains("elected leader"), "{later}");
    }

    // The new revision is in no entry, so a member that joins needs a snapshot.
    let revision = ctl.revision();
    cluster.members[0].restart();
    let new = cluster.newcomer(&[0], &[]);
    ctl.ok(&format!("member add m{new} --learner --peer-urls {}", cluster.members[new].peer_url()));
    cluster.members[new].spawn();
    ctl.ok(&format!("member replace m{new} --wait 60s"));
    assert_eq!([ctl.revision(), at(&cluster, new).revision()], [revision; 2]);
}

#[test]
fn the_archive_is_used_as_far_as_it_restores_and_old_members_stop() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let dir = cluster.dir().join("archive");
    fs::create_dir(&dir).expect("a folder");
    let (url, ctl) = (format!("file://{}", dir.display()), at(&cluster, 0));
    cluster.members.iter_mut().for_each(|member| member.add_flags(&[&format!("--archive-url={url}")]));
    cluster.start_all();
    cluster.members[0].terminate();
    let log_objects = || Vec::from_iter(files(&dir).into_iter().filter(|path| path.iter().any(|part| part == "log")));
    let [(kept, objects), _, (known, _)] = ["1", "2", "3"].map(|value| {
        cluster.set(1, "a", value);
        let revision = at(&cluster, 1).revision();
        let status = || ctl.run(&format!("archive status {url}")).stdout;
        eventually("it is archived", || status().contains(&format!(" to {revision},")) && !log_objects().is_empty());
        (revision, log_objects().len())
    });

    // A mere copy stops nobody, even at the URL of a member.
    let peer = cluster.members[0].peer_url();
    let member = format!("--name m0 --initial-cluster m0={peer} --initial-advertise-peer-urls {peer}");
    let (root, flags) = (cluster.dir().to_owned(), cluster.members[0].args_mut().clone());
    ctl.ok(&format!("archive restore {url} --data-dir copy {member}"));
    cluster.members[0].args_mut().retain(|flag| !flag.starts_with("--archive-"));
    cluster.members[0].add_flags(&[&format!("--data-dir={}/copy", root.display())]);
    cluster.members[0].spawn();
    cluster.members[1..].iter().for_each(|old| old.wait_for_log("cluster ID mismatch"));
    assert_eq!(at(&cluster, 1).ok("get a"), "a\n3\n");

    cluster.members.iter_mut().for_each(|member| member.kill());
    *cluster.members[0].args_mut() = flags;
    cluster.members[0].spawn();
    wait_for_no_leader(&cluster, 0);
    let recover = format!("cluster recover --archive-url {url} --yes");
    let said = ctl.fails(&recover, "--data-dir");
    assert!(said.contains("The archive has the newest log") && !said.contains("Lost"), "{said}");
    fs::rename(dir.join("000001/parts"), root.join("parts")).expect("the parts of snapshots");
    let said = ctl.fails(&recover, "--accept-loss");
    assert!(said.contains("m0 has the newest log") && said.contains("Lost: the writes after revision 1 "), "{said}");
    fs::rename(root.join("parts"), dir.join("000001/parts")).expect("the parts of snapshots");
    fs::remove_file(&log_objects()[objects]).expect("an object");
    ctl.fails(&format!("{recover} --data-dir new {member}"), "--accept-loss");
    let said = ctl.ok(&format!("{recover} --accept-loss --data-dir new {member}"));
    let lines = [&format!("after revision {kept} "), &format!("knows of revision {known} "), "m0 stops."];
    assert!(lines.iter().all(|line| said.contains(line)) && cluster.members[0].wait_end().success(), "{said}");
    cluster.members[0].add_flags(&[&format!("--data-dir={}/new", root.display())]);
    cluster.members[0].restart();
    assert_eq!(ctl.ok("get a"), "a\n1\n");
    cluster.members[1..].iter_mut().for_each(|old| old.spawn());
    for old in &mut cluster.members[1..] {
        assert!(old.wait_end().success() && old.log().contains("permanently removed"));
        assert!(old.data_dir.join("member/left-out").exists(), "together, they could form a quorum again");
    }

    // A later restore has the first cluster ID again, but is not the cluster that was replaced.
    ctl.ok("snapshot save later.db");
    for (at, member) in cluster.members.iter_mut().enumerate().skip(1) {
        restore(&ctl, "later.db", member, &root.join(format!("later{at}")));
    }
    cluster.members[1..].iter().for_each(|restored| restored.wait_for_log("cluster ID mismatch"));
    cluster.set(1, "a", "4");
}

#[test]
fn a_survivor_that_has_missed_a_restore_is_not_compared_with_the_archive() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let (root, ctl) = (cluster.dir().to_owned(), at(&cluster, 0));
    let url = format!("file://{}/archive", root.display());
    cluster.members.iter_mut().for_each(|member| member.add_flags(&["--archive-url", &url]));
    cluster.start_all();
    ctl.ok("snapshot save good.db");
    (0..20).for_each(|_| cluster.set(2, "a", "bad"));
    eventually("the archive", || ctl.attempt(&format!("archive drill {url}")));
    cluster.members.iter_mut().for_each(|member| member.kill());
    for (at, member) in cluster.members[..2].iter_mut().enumerate() {
        restore(&ctl, "good.db", member, &root.join(format!("new{at}")));
    }
    eventually("a write", || ctl.attempt("put b 1"));
    eventually("the archive", || ctl.attempt(&format!("archive drill {url} --timeline 2")));
    cluster.members[..2].iter_mut().for_each(|member| member.kill());
    for (survivor, says) in [(2, "has another history than m2"), (0, "has the newest log")] {
        cluster.members[survivor].spawn();
        wait_for_no_leader(&cluster, survivor);
        let ended = at(&cluster, survivor).run(&format!("cluster recover --dry-run --archive-url {url}"));
        let said = ended.stdout + &ended.stderr;
        assert!(said.contains(says) && (ended.code == Some(0)) == (survivor == 0), "{said}");
        cluster.members[survivor].kill();
    }

    // The former history writes last, as production does after a test copy has used its archive.
    cluster.members[1].add_flags(&[&format!("--data-dir={}/m1.etcd", root.display())]);
    cluster.members[1..].iter_mut().for_each(Member::spawn);
    cluster.set(2, "a", "again");
    eventually("the archive", || at(&cluster, 2).attempt(&format!("archive drill {url} --timeline 1")));
    cluster.members[1].kill();
    wait_for_no_leader(&cluster, 2);
    assert!(
        at(&cluster, 2).ok(&format!("cluster recover --dry-run --archive-url {url}")).contains("m2 has the newest")
    );
}

#[test]
fn a_cluster_that_runs_or_was_restored_is_not_recovered() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 2, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let (root, survivor) = (cluster.dir().to_owned(), Port::reserve());
    let url = format!("file://{}/archive", root.display());
    cluster.members.iter_mut().for_each(|member| member.add_flags(&["--archive-url", &url]));
    cluster.start_all();
    let (ctl, peers) = (at(&cluster, 0), [0, 1].map(|at| cluster.members[at].peer_url()));
    let wait_for_archive = || drop(eventually("the archive", || ctl.attempt(&format!("archive drill {url}"))));
    wait_for_archive();
    let page = cut_off_page(&ctl.json(&format!("archive status {url}"))[0]["cluster_id"]);
    let member = |at: usize| {
        let (own, [one, other]) = (&peers[at], &peers);
        format!(
            "--name m{at} --data-dir new{at} --initial-advertise-peer-urls {own} --initial-cluster m0={one},m1={other}"
        )
    };
    let cut_off = Ctl::within(&root).with("ETCDCTL_ENDPOINTS", &survivor.url());
    let recover = || cut_off.run(&format!("cluster recover --yes --archive-url {url} {}", member(0)));

    // The other side writes during the second survey, which is the last step before the restore.
    let mut surveys = 0;
    let write_late = |request: &[u8]| {
        let ends_survey = request.starts_with(b"GET /metrics");
        surveys += u32::from(ends_survey);
        if ends_survey && surveys == 2 {
            ctl.ok("put a 1");
            wait_for_archive();
        }
        page.clone()
    };
    let ended = serving(&survivor.url(), write_late, recover);
    assert!(ended.code == Some(1) && ended.stderr.contains("the archive still grows"), "{}", ended.stderr);
    assert!(!root.join("new0").exists(), "a member on this directory would stop the cluster");

    cluster.members.iter_mut().for_each(|member| member.kill());
    let ended = answering(&survivor.url(), &page, recover);
    let (_, same) = ended.stdout.split_once("`archive restore` and: ").expect(&ended.stderr);
    ctl.ok(&format!("archive restore {url} {} {same}", member(1)));
    for (at, new) in cluster.members.iter_mut().enumerate() {
        new.add_flags(&[&format!("--data-dir={}/new{at}", root.display())]);
    }
    cluster.start_all();
    assert_eq!(ctl.ok("get a"), "a\n1\n");
    wait_for_archive();
    let ended = answering(&survivor.url(), &page, recover);
    assert!(ended.code == Some(1) && ended.stderr.contains("restored already"), "{}", ended.stderr);
}

#[test]
fn a_restore_to_an_earlier_revision_counts_as_a_successor() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let (root, survivor) = (cluster.dir().to_owned(), Port::reserve());
    let url = format!("file://{}/archive", root.display());
    cluster.members[0].add_flags(&["--archive-url", &url]);
    cluster.start_all();
    let (ctl, peer) = (at(&cluster, 0), cluster.members[0].peer_url());
    let wait_for_archive =
        |flags| drop(eventually("the archive", || ctl.attempt(&format!("archive drill {url} {flags}"))));
    wait_for_archive("");
    ["put a good", "put a bad"].iter().for_each(|line| _ = ctl.ok(line));
    wait_for_archive("");
    let page = cut_off_page(&ctl.json(&format!("archive status {url}"))[0]["cluster_id"]);
    cluster.members[0].kill();
    let member = format!("--name m0 --data-dir new --initial-advertise-peer-urls {peer} --initial-cluster m0={peer}");
    ctl.ok(&format!("archive restore {url} {member} --initial-cluster-token new --to-revision 2 --keep-revision"));
    cluster.members[0].add_flags(&[&format!("--data-dir={}/new", root.display())]);
    cluster.start_all();
    wait_for_archive("--timeline 2");
    let cut_off = Ctl::within(&root).with("ETCDCTL_ENDPOINTS", &survivor.url());
    let recover = format!("cluster recover --dry-run --archive-url {url}");
    answering(&survivor.url(), &page, || cut_off.fails(&recover, "restored already"));
}

#[test]
fn a_survivor_whose_log_removes_it_is_not_restarted() {
    // The leader keeps its role for long enough to append the removal.
    let mut cluster = Cluster::lockstep(3, &["--strict-reconfig-check=false", "--election-timeout=4000"]);
    let others = |leader| (0..3).filter(move |nth| *nth != leader);
    // On a busy machine, the request can come too late.
    let leader = eventually("a removal that is appended and not committed", || {
        let leader = cluster.leader();
        let ctl = at(&cluster, leader);
        ctl.attempt("put a 1").ok()?;
        let id = ctl.json("endpoint status")[0]["Status"]["header"]["member_id"].as_u64().expect("an id");
        others(leader).for_each(|nth| cluster.members[nth].signal(libc::SIGSTOP));
        ctl.with("ETCDCTL_COMMAND_TIMEOUT", "2s").run(&format!("member remove {id:x}"));
        wait_for_no_leader(&cluster, leader);
        let page = http_get(&cluster.members[leader].client_url(), "/lockstep/recovery");
        if page.is_some_and(|(_, page)| page.contains("\"is_leaving\":true")) {
            return Some(leader);
        }
        others(leader).for_each(|nth| cluster.members[nth].signal(libc::SIGCONT));
        None
    });
    others(leader).for_each(|nth| cluster.members[nth].kill());
    at(&cluster, leader).fails("cluster recover --yes", "its log ends its own membership");
    wait_for_no_leader(&cluster, leader);
}

#[test]
fn a_lost_answer_of_a_survivor_does_not_end_its_connection() {
    let (survivor, dir) = (Port::reserve(), tempfile::tempdir().expect("a folder"));
    let metrics = |links: u8| {
        let link = format!("etcd_network_active_peers{{Local=\"0\",Remote=\"1\"}} {links}");
        format!("HTTP/1.0 200 OK\r\n\r\n{link}\nlockstep_up 1\netcd_server_id{{}} 1\n")
    };
    let mut answers = [metrics(1), String::new(), metrics(0)].into_iter();
    let respond = |request: &[u8]| {
        if request.starts_with(b"GET /metrics") {
            answers.next().unwrap_or_default()
        } else {
            cut_off_page(&json!("7"))
        }
    };
    let line = format!("cluster recover --dry-run --endpoints {}", survivor.url());
    let ended = serving(&survivor.url(), respond, || Ctl::within(dir.path()).run(&line));
    assert_eq!((ended.code, answers.len()), (Some(0), 0), "{}", ended.stderr);
}

#[test]
fn a_learner_that_remembers_its_leader_can_be_the_survivor() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd is built");
    cluster.start_all();
    let learner = add_learner(&mut cluster, &[]);
    let ctl = at(&cluster, learner);
    ctl.fails("cluster recover --yes", "the quorum is not lost");
    cluster.members[0].kill();
    wait_for_no_leader(&cluster, learner);
    assert!(ctl.ok("cluster recover --yes").contains("m1 is a cluster of its own"));
    assert_eq!(ctl.ok("get a"), "a\n1\n");
}

#[test]
fn only_silence_counts_as_death() {
    let cluster = without_quorum();
    let (ctl, url) = (at(&cluster, 0), cluster.members[1].client_url());
    let foreign = json!({ "cluster_id": "7", "member_id": "8", "has_leader": true, "last_term": 9, "last_index": 99,
                          "revision": 9, "idle_ms": 0, "members": [] });
    let own = http_get(&cluster.members[0].client_url(), "/lockstep/recovery").expect("a page").1;
    let mut stranger: Value = serde_json::from_str(&own).expect("JSON");
    let m1 = stranger["members"].as_array().and_then(|all| all.iter().find(|one| one["name"] == "m1")).expect("m1");
    (stranger["member_id"], stranger["history"], stranger["last_index"]) =
        (m1["id"].clone(), "9-9-0".into(), 99.into());
    let stranger = format!("HTTP/1.0 200 OK\r\n\r\n{stranger}");
    // The response at the dead member's URL, further flags, the exit code, and what the command says.
    let cases = [
        ("", "", 0, "ends without an answer"),
        ("HTTP/1.0 503 No\r\n\r\n", "", 0, "a proxy without a server"),
        (&format!("HTTP/1.0 200 OK\r\n\r\n{foreign}"), "", 0, "member 8 of cluster 7 answers"),
        ("HTTP/1.0 200 OK\r\n\r\n<html>", "", 1, "m1 may still run"),
        ("HTTP/1.0 200 OK\r\n\r\n{}", "", 1, "m1 may still run"),
        ("HTTP/1.0 302 Found\r\n\r\n", "", 1, "status 302"),
        ("HTTP/1.0 401 No\r\n\r\n", "", 1, "status 401"),
        ("HTTP/1.0 421 No\r\n\r\n", "", 1, "status 421"),
        ("HTTP/1.0 500 No\r\n\r\n", "", 1, "--assume-dead"),
        ("HTTP/1.0 404 No\r\n\r\n", "--assume-dead m1", 0, "m1 counts as dead"),
        ("", "--assume-dead m0", 128, "none of the missing members: m1"),
        (&waiting_page("log", 99), "", 1, "m1 may have acknowledged writes"),
        (&waiting_page("store", 0), "", 1, "m1 may have acknowledged writes"),
        (&waiting_page("log", 99), "--assume-dead m1", 0, "m1 is not used"),
        (&waiting_page("old-copy", 1), "", 0, "m1 is not used"),
        (&waiting_page("empty", 0), "", 0, "m1 is not used"),
        (&stranger, "", 1, "m1 runs with another history"),
    ];
    for (response, flags, code, says) in cases {
        let ended = answering(&url, response, || ctl.run(&format!("cluster recover --dry-run {flags}")));
        assert!(ended.code == Some(code) && ended.stderr.contains(says), "{response}: {}", ended.stderr);
        assert!(code != 1 || ended.stderr.ends_with("`lockstepctl doctor`\n"), "{}", ended.stderr);
    }
    let both = answering(&url, &stranger, || Ctl::of(&cluster).run("cluster recover --yes"));
    assert!(both.code == Some(1) && both.stderr.contains("different histories"), "{}", both.stderr);
    let ended = answering(&url, &stranger, || ctl.run("cluster recover --yes --assume-dead m1"));
    assert!(ended.stdout.contains("m0 is a cluster") && !ended.stdout.contains("m1 stops"), "{}", ended.stderr);
    assert!(ended.stderr.contains(&format!("New revision: {} or higher", ctl.revision())), "{}", ended.stderr);
}

#[test]
fn a_healthy_server_that_is_not_understood_gets_no_advice_to_restore() {
    let authority = Authority::new();
    let files = authority.issue("m0", &["127.0.0.1"]);
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd is built");
    cluster.members[0].secure(&files);
    cluster.start_all();
    let etcd = Cluster::start(Kind::Etcd(Etcd::V37), 1);
    let cases =
        [(&cluster, String::new(), "x509"), (&cluster, format!("--cacert {}", files.trusted_ca_file), "--cert")];
    for (cluster, flags, says) in cases.into_iter().chain(etcd.iter().map(|etcd| (etcd, String::new(), "an etcd"))) {
        let said = at(cluster, 0).fails(&format!("cluster recover --yes {flags}"), says);
        assert!(!said.contains("restore"), "{said}");
    }
}

#[test]
fn a_member_that_only_a_survivor_reaches_is_not_dead() {
    let (mut cluster, closed) = (Cluster::lockstep(1, &["--max-learners=2"]), Port::reserve());
    add_learner(&mut cluster, &[]);
    add_learner(&mut cluster, &[&format!("--advertise-client-urls={}", closed.url())]);
    cluster.set(0, "b", "1");
    eventually("m1 knows m2", || at(&cluster, 1).ok("get b --consistency s") == "b\n1\n");
    cluster.members[0].kill();
    (1..3).for_each(|learner| wait_for_no_leader(&cluster, learner));
    at(&cluster, 1).fails("cluster recover --yes", "m2 still runs");
    let said = Ctl::of(&cluster).ok("cluster recover --yes");
    assert!(said.contains("is a cluster of its own") && said.contains(" stops."), "{said}");
}

#[test]
fn the_members_are_asked_again_after_the_question() {
    let cluster = without_quorum();
    let (mut command, errors) = (at(&cluster, 0).command("cluster recover"), cluster.dir().join("errors"));
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(fs::File::create(&errors).expect("a file"));
    let (mut child, said) = (command.spawn().expect("lockstepctl"), || fs::read_to_string(&errors).expect("a file"));
    eventually("the question", || said().contains("[y/N]"));
    let ended = answering(&cluster.members[1].client_url(), "HTTP/1.0 500 No\r\n\r\n", || {
        let _ = child.stdin.take().map(|mut input| input.write_all(b"y\n"));
        child.wait()
    });
    assert!(ended.is_ok_and(|status| !status.success()) && said().contains("m1 may still run"), "{}", said());
}

#[test]
fn without_a_login_the_page_tells_the_log_only_while_there_is_no_leader() {
    let mut cluster = Cluster::lockstep(2, &[]);
    let (ctl, url) = (at(&cluster, 0), cluster.members[0].client_url());
    ["user add root:secret", "user grant-role root root", "auth enable"].iter().for_each(|line| _ = ctl.ok(line));
    let page = || serde_json::from_str::<Value>(&http_get(&url, "/lockstep/recovery")?.1).ok();
    let led = eventually("a leader", || page().filter(|page| page["has_leader"] == true));
    assert!(["last_term", "last_index", "revision", "idle_ms"].iter().all(|field| led[field] == 0), "{led}");
    assert!(led["members"] == json!([]) && led["archive"].is_null(), "{led}");
    ctl.fails("cluster recover --yes", "quorum");
    cluster.members[1].kill();
    wait_for_no_leader(&cluster, 0);
    assert!(page().is_some_and(|page| page["archive"].is_null()));
    assert!(ctl.fails("cluster recover --yes", "once with --force-new-cluster").contains("m0 has the newest log"));
}

#[test]
fn a_member_that_has_not_served_takes_no_order_and_drops_abandoned_writes() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 2, &[]).expect("lockstepd is built");
    let url = cluster.members[0].client_url();
    cluster.members[0].spawn();
    wait_for_no_leader(&cluster, 0);
    let page: Value = serde_json::from_str(&http_get(&url, "/lockstep/recovery").expect("a page").1).expect("JSON");
    let order = format!("/lockstep/recovery?cluster={}&leave", page["cluster_id"].as_str().expect("an ID"));
    assert_eq!(Connection::open(&url).ask("POST", &order, "text/plain", b"").status, 503);

    let body = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "b2xk".repeat(100_000));
    let mut abandoned = connect(&url);
    write!(abandoned, "POST /v3/kv/put HTTP/1.1\r\nHost: m0\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .expect("a put");
    abandoned.shutdown(std::net::Shutdown::Write).expect("the end");
    assert_eq!(abandoned.read(&mut [0]).expect("the member closes the connection"), 0);
    let mut early = Connection::open(&url);
    early.ask("GET", "/version", "text/plain", b"");
    early.send("POST", "/v3/kv/range", "application/json", br#"{"key":"YQ==","serializable":true}"#);
    wait_for_no_leader(&cluster, 0);
    cluster.members[0].signal(libc::SIGTERM);
    assert_eq!(early.head().status, 503);
    cluster.members[0].wait_end();
    cluster.members[0].spawn();
    wait_for_no_leader(&cluster, 0);
    let mut patient = Connection::open(&url);
    patient.send("POST", "/v3/kv/put", "application/json", br#"{"key":"Yg==","value":"MQ=="}"#);
    cluster.members[1].spawn();
    assert_eq!(patient.head().status, 200);
    assert_eq!(at(&cluster, 0).ok("get a z"), "b\n1\n");
}

#[test]
fn a_forced_cluster_raises_its_revision() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let ctl = at(&cluster, 0);
    ctl.ok("put a 1");
    cluster.members[0]
        .args_mut()
        .extend(["--force-new-cluster", "--force-new-cluster-bump-amount=1000"].map(str::to_owned));
    cluster.members[0].restart();
    assert!(ctl.ok("get a") == "a\n1\n" && ctl.revision() > 1_000_000_000);
    ctl.fails("get a --rev 2", "has been compacted");
}
