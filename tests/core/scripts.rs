//! Tests of consensus, apply and boot as text scripts. A script has commands for the simulator's scripted cluster,
//! and their recorded outcome.
//!
//! A script in `tests/core/scripts` consists of blocks: commands, `----`, and the recorded outcome up to an empty line.
//! Each script tests one rule. Run with `RECORD=1` to record the outcomes again, and then review the difference: an
//! outcome that was never reviewed proves nothing.
//!
//! `ScriptedCluster::HELP` in `scripted_cluster/mod.rs` lists the commands.

use std::fmt::Write;
use std::path::Path;

use crate::scripted_cluster::ScriptedCluster;

/// Runs one script and compares its outcomes with the recorded ones.
fn check(name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts").join(name).with_extension("txt");
    let script = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let played = play(&script);
    if std::env::var_os("RECORD").is_some() {
        std::fs::write(&path, played).expect("the script can be written");
        return;
    }
    if played != script {
        let (was, is) = first_difference(&script, &played);
        panic!("{name}.txt: the outcome differs\nrecorded: {was}\nnow:      {is}\n\nin full:\n{played}");
    }
}

/// Runs the script, and returns it with the current outcomes.
fn play(script: &str) -> String {
    let mut cluster = ScriptedCluster::new(None);
    let mut out = String::new();
    let mut commands: Vec<&str> = Vec::new();
    let mut lines = script.lines();
    while let Some(line) = lines.next() {
        if line == "----" {
            lines.by_ref().take_while(|line| !line.is_empty()).for_each(drop);
            out.push_str("----\n");
            for command in commands.drain(..) {
                let outcome = cluster.run(command).unwrap_or_else(|error| format!("error: {error}\n"));
                out.push_str(&outcome);
            }
            out.push('\n');
            continue;
        }
        if !line.is_empty() && !line.starts_with('#') {
            commands.push(line);
        }
        writeln!(out, "{line}").expect("a string takes everything");
    }
    assert!(commands.is_empty(), "the script ends with commands and without ----: {commands:?}");
    let end = out.trim_end().len();
    out.truncate(end);
    out.push('\n');
    out
}

fn first_difference<'a>(a: &'a str, b: &'a str) -> (&'a str, &'a str) {
    let ends = std::iter::repeat("(the end)");
    a.lines().chain(ends.clone()).zip(b.lines().chain(ends)).find(|(a, b)| a != b).expect("they differ")
}

macro_rules! scripts {
    ($($name:ident)*) => {
        $(#[test] fn $name() { check(stringify!($name)); })*

        #[test]
        fn every_script_is_run() {
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts");
            let mut found: Vec<String> = std::fs::read_dir(folder)
                .expect("the folder of scripts")
                .map(|entry| entry.expect("an entry").file_name().into_string().expect("a name"))
                .collect();
            found.sort();
            let mut listed: Vec<String> = vec![$(concat!(stringify!($name), ".txt").to_owned()),*];
            listed.sort();
            assert_eq!(found, listed);
        }
    };
}

scripts! {
    applied_early
    batch_append
    check_quorum
    commit_lazily
    compaction
    crash_all
    damaged_leader diversion
    election
    fetch
    fetch_overwritten
    fetch_two
    install_votes
    join_after_snapshot
    join_by_snapshot
    join_long_log
    last_voter
    leader_disk_slow
    leader_leaves
    learner
    log_conflict
    log_missing
    log_too_short
    member_changes
    memory
    pipeline
    pre_vote
    priority
    proposal_leader_lost
    proposal_of_old_process
    proposal_twice
    proposal_waits
    read_index
    read_index_duplicated
    read_index_follower
    read_index_joined
    read_index_late
    read_index_new_leader
    read_index_no_pair
    read_index_pair
    read_index_retry
    rejection_late
    release
    release_after_snapshot
    release_boundary
    release_bytes
    release_during_installation
    release_quorum_checked
    removed_by_snapshot
    removed_member
    replica
    replica_release
    restart_follower
    restart_points
    restart_torn
    snapshot
    snapshot_again
    snapshot_overtaken
    single_voter
    slow_link
    stalled_all
    stalled_appends
    stalled_backlog
    stalled_leader
    successor
    transfer
    vote_durable
    wiped
}
