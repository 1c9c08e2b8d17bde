//! `lockstepctl history`, `diff` and `undo`.

mod backups;
mod kubernetes;
mod limits;
mod namespace;
mod sources;
mod times;

use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;

use lockstep_proto::etcdserverpb::LeaseGrantRequest;

use crate::recovery::archive::now;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;
use crate::util::wait::eventually;

fn run_all(ctl: &Ctl, lines: &[&str]) {
    lines.iter().for_each(|line| drop(ctl.ok(line)));
}

fn keys(ctl: &Ctl) -> String {
    ctl.ok("get --from-key /").replace('\n', " ")
}

/// The command that `undo` has printed after these words.
fn printed(said: &str, words: &str) -> String {
    let line = said.lines().find_map(|line| line.split_once(&format!("{words}: lockstepctl ")));
    format!("{} --yes", line.expect("a command").1)
}

/// The rows of a listing, without their times. Each must have one if `has_times`.
fn rows(listing: &str, has_times: bool) -> Vec<String> {
    let row = |line: &str| {
        let [revision, time, rest] = line.splitn(3, ", ").collect::<Vec<_>>()[..] else { panic!("{line}") };
        assert_eq!(time.ends_with('Z'), has_times, "{line}");
        format!("{revision}, {rest}")
    };
    listing.lines().map(row).collect()
}

#[test]
fn changes_are_shown_and_undone_and_so_is_the_undo() {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        let Some(cluster) = Cluster::start_with(kind, 1, &["--max-txn-ops=3"]) else { continue };
        let (ctl, has_times) = (Ctl::of(&cluster), kind == Kind::Lockstepd);
        run_all(&ctl, &["put /a/1 one", "put /a/2 two", "put /a/same x", "put /b other"]);
        let (before, then) = (keys(&ctl), if has_times { now() } else { "5".to_owned() });
        run_all(
            &ctl,
            &["del /a/1", "put /a/2 \u{1b}[2J", "put /a/3 new", "put /a/same y", "put /a/same x", "put /b changed"],
        );
        let after = keys(&ctl);
        assert_eq!(rows(&ctl.ok("history /a/1"), has_times), ["2, put, one", "6, delete, "]);
        assert_eq!(rows(&ctl.ok("history /a/2"), has_times), ["3, put, two", "7, put, \"\\x1b[2J\""]);
        let diff = ctl.ok(&format!("diff --prefix /a/ --from {then}"));
        assert_eq!(rows(&diff, has_times), ["6, deleted, /a/1", "7, changed, /a/2", "8, added, /a/3"]);
        assert_eq!(ctl.json("diff --prefix / --from 5 --to 6").as_array().map(Vec::len), Some(1));

        let undo = format!("undo --prefix /a/ --to-{} {then}", if has_times { "time" } else { "revision" });
        let plan = "+ /a/1\n    one\n~ /a/2\n    two\n- /a/3\nPlan: write 2 keys and delete 1, to return to revision 5";
        let shown = ctl.ok(&format!("{undo} --dry-run"));
        assert!(shown.starts_with(&format!("{plan}{}", if has_times { ", at 20" } else { ".\n" })), "{shown}");
        ctl.fails(&undo, "not confirmed");
        assert_eq!(keys(&ctl), after);
        let said = ctl.ok(&format!("{undo} --yes"));
        assert_eq!(keys(&ctl), before.replace("other", "changed"));
        assert!(ctl.ok(&format!("{undo} --yes")).starts_with("Nothing to undo"));
        assert!(ctl.ok("undo --prefix /typo --to-revision 5").contains("no key matches --prefix /typo"));
        let back = said.lines().find_map(|line| line.strip_prefix("To undo it: lockstepctl ")).expect("a way back");
        ctl.ok(&format!("{back} --yes"));
        assert_eq!(keys(&ctl), after);

        ctl.ok("compaction 7");
        assert_eq!(rows(&ctl.ok("history /a/2"), has_times)[0], "7, put, \"\\x1b[2J\"");
        ctl.fails("undo --prefix /a/ --to-revision 5", "has been compacted; --source");
        for span in ["--from 2 --to 5", "--from 5", "--to 5"] {
            ctl.fails(&format!("history --prefix /a/ {span}"), "has been compacted");
        }
        ctl.ok("snapshot save compacted.db");
        ctl.fails("history --prefix /a/ --from 5 --source compacted.db", "has revisions 7 to");
        for source in ["", "--source compacted.db"] {
            assert!(ctl.ok(&format!("history --prefix /a/ --from 6 {source}")).starts_with("7, "));
        }
        ctl.fails("undo --prefix /a/ --to-revision 500", "has not reached revision 500");
        ctl.fails("undo --prefix /a/ --to-time 1h␣ago", "no member knows the revision");
        ctl.fails("undo --prefix= --to-revision 7", "must not be empty");
        ctl.fails("undo --prefix /a/", "needs --to-revision or --to-time");
    }
}

#[test]
fn a_key_that_changes_after_the_plan_is_left_alone_and_a_run_can_be_resumed() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let (ctl, client) = (Ctl::of(&cluster), cluster.client(0));
    let lease = ctl.ok("lease grant 500").split(' ').nth(1).expect("an id").to_owned();
    // More than a page and a batch.
    for number in 0..600 {
        client.set(format!("/k{number}"), "old");
    }
    ctl.ok(&format!("put /leased old --lease {lease}"));
    let revision = ctl.revision();
    run_all(&ctl, &["del --prefix /k", &format!("lease revoke {lease}")]);
    let mut undo = ctl
        .command(&format!("undo --prefix / --to-revision {revision}"))
        .stdin(Stdio::piped())
        .spawn()
        .expect("it runs");
    let (mut output, mut said) = (BufReader::new(undo.stdout.take().expect("a pipe")), String::new());
    while !said.contains("Plan: write 600 keys") {
        assert_ne!(output.read_line(&mut said).expect("a line"), 0, "{said}");
    }
    ctl.ok("put /k7 newer");
    undo.stdin.take().expect("a pipe").write_all(b"y\n").expect("an answer");
    output.read_to_string(&mut said).expect("the rest");
    assert_eq!(undo.wait().expect("an end").code(), Some(1));
    for line in ["! /leased: its lease has ended", "! /k7: changed after the plan was made", "Returned 599 of 600 keys"]
    {
        assert!(said.contains(line), "{said}");
    }
    assert!(said.contains(" 600       0       0  /\n"), "{said}");
    let resume = said.lines().find_map(|line| line.split_once("resume it with: lockstepctl ")).expect("a command").1;
    ctl.ok("del /k8");
    ctl.fails(&format!("{resume} --yes"), "Returned 599 of 600 keys");
    assert_eq!((ctl.ok("get /k7"), ctl.ok("get /k8")), ("/k7\nnewer\n".to_owned(), "/k8\nold\n".to_owned()));
}

#[test]
fn a_namespace_returns_from_an_archive_or_a_snapshot() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let url = format!("file://{}/archive", cluster.dir().display());
    cluster.members[0].args_mut().push(format!("--archive-url={url}"));
    cluster.members[0].restart();
    let ctl = Ctl::of(&cluster);
    let is_archived =
        || ctl.run(&format!("archive status {url}")).stdout.contains(&format!("revisions 1 to {},", ctl.revision()));
    eventually("the first snapshot", is_archived);
    let ours = ["/registry/namespaces/shop", "/registry/example.com/widgets/shop/w", "/registry/pods/shop/p"];
    let others = ["/registry/namespaces/shop2", "/registry/pods/shop2/p", "/registry/pods/other/shop"];
    ours.iter().chain(&others).for_each(|key| drop(ctl.ok(&format!("put {key} 1"))));
    let then = now();
    ctl.ok("snapshot save old.db");
    for from in [format!("--from {url} --to-time {then}"), "--from old.db".to_owned()] {
        ctl.ok("del --prefix /");
        ctl.ok(&format!("compaction {}", ctl.revision()));
        eventually("the deletion is archived", is_archived);
        ctl.ok(&format!("undo --pattern /registry/namespaces/shop --pattern /registry/*/shop/* {from} --yes"));
        let found = ctl.ok("get --prefix / --keys-only");
        assert!(found.split_whitespace().count() == 3 && ours.iter().all(|key| found.contains(key)), "{found}");
    }
    let other = Cluster::lockstep(1, &[]);
    let foreign = format!("undo --prefix / --from {url} --to-time {then} --yes");
    assert!(Ctl::of(&other).fails(&foreign, "--allow-other-history").contains("the old state is of cluster"));
    let said = Ctl::of(&other).ok(&format!("{foreign} --allow-other-history"));
    assert!(said.contains(&then) && printed(&said, "resume it with").contains("--allow-other-history"), "{said}");
    let as_own = format!("undo --prefix / --archive-url {url} --to-time {then} --yes");
    Ctl::of(&other).fails(&as_own, "--source instead of --archive-url");
    ctl.fails(&format!("archive restore {url} --output old.db"), "old.db exists");
}

#[test]
fn locks_are_left_alone_and_other_leased_keys_are_marked() {
    let cluster = Cluster::lockstep(1, &[]);
    let ctl = Ctl::of(&cluster);
    cluster.client(0).lease_grant(LeaseGrantRequest { id: 0x1f, ttl: 500 }).expect("a lease");
    ["/released/1f", "/leader/1f", "/gone"].iter().for_each(|key| cluster.set_leased(0, key, "old", 0x1f));
    let undo = format!("undo --prefix / --yes --to-revision {}", ctl.revision());
    ["/held/1f", "/leader/1f", "/service"].iter().for_each(|key| cluster.set_leased(0, key, "new", 0x1f));
    run_all(&ctl, &["del /released/1f", "del /gone", "put /plain/1f new"]);
    let said = ctl.ok(&undo);
    for part in ["! /held/1f: ", "or elections: 3.", "* /gone: ", "* /service: ", "rely on them: 2.", "3 of 3 keys"] {
        assert!(said.contains(part), "{part}: {said}");
    }
    assert_eq!(keys(&ctl), "/gone old /held/1f new /leader/1f new ");
    assert!(ctl.ok(&undo).ends_with("are left alone.\n"));
    ctl.ok(&format!("{undo} --include-locks"));
    assert_eq!(keys(&ctl), "/gone old /leader/1f old /released/1f old ");
}
