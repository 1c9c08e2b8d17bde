//! Judges the facts of a data directory. A directory does not tell whether the member's peers run, so a cure names
//! both ways: with peers, and without.

use std::path::{Path, PathBuf};

use lockstep_host::golang::human_bytes;

use super::finding::Severity::{Critical, Info, Warning};
use super::finding::{Finding, Findings, RECENT_REPAIR_S, Shell, quoted};
use super::inspect::{Directory, Fault};
use crate::offline::salvage::ASIDE_DIR;

/// The size of a segment of the log. A member prepares the next one while it fills one.
const SEGMENT_BYTES: u64 = 64 << 20;

pub(super) fn judge(facts: &Directory, shell: &Shell) -> Vec<Finding> {
    let mut found = Findings::default();
    let member = facts.member_id.map(|id| format!("{id:x}")).unwrap_or_default();
    for fault in &facts.faults {
        judge_fault(&mut found, &member, fault, facts, shell);
    }
    for alarm in &facts.alarms {
        let text = format!("The alarm {alarm} was raised when the member stopped.");
        found
            .add(Critical, "alarms", &member, &text)
            .cure("Start it, and examine its cluster", shell.at_peers("doctor"));
    }
    for (dir, free) in &facts.free_bytes {
        // A defragmentation or a snapshot of the leader needs space for a second store.
        let wanted = 2 * SEGMENT_BYTES + if *dir == facts.data_dir { facts.store_bytes } else { 0 };
        if *free < wanted {
            let severity = if *free < SEGMENT_BYTES { Critical } else { Warning };
            let (free, wanted) = (human_bytes(*free), human_bytes(wanted));
            let text = format!("The disk of {} has {free} free, and the member may need {wanted}.", dir.display());
            found.add(severity, "space", &member, &text).advise("Free space on that disk, or enlarge it");
        }
    }
    for dir in &facts.exposed {
        let text = format!("All users of this machine can enter {}.", dir.display());
        found.add(Warning, "permissions", &member, &text).cure("Close it", format!("chmod o= {}", quoted(dir)));
    }
    if let Some((path, owner)) = &facts.unwritable {
        let text = format!("User {owner} owns the data directory, but cannot write {}.", path.display());
        let dirs = [&facts.data_dir].into_iter().chain(&facts.wal_dir).map(quoted).collect::<Vec<_>>().join(" ");
        let command = format!("chown -R {owner} {dirs} && chmod -R u+rwX {dirs}");
        found.add(Warning, "permissions", &member, &text).cure("If the server runs as this user", command);
    }
    if let Some(age_s) = facts.aside_age_s {
        let (severity, dir) = (if age_s < RECENT_REPAIR_S { Warning } else { Info }, facts.data_dir.join(ASIDE_DIR));
        let text = format!("A repair has put files aside in {}, {} h ago.", dir.display(), age_s / 3_600);
        let finding = found.add(severity, "damage", &member, &text);
        finding.advise("The disk may be failing: look for its errors with dmesg and smartctl");
        if facts.faults.iter().all(|fault| matches!(fault, Fault::TornTail(_))) {
            finding.cure("Remove the files once the member is healthy", format!("rm -r {}", quoted(&dir)));
        } else {
            finding.advise("Keep the files until the member is healthy: they may be the only copy of its data");
            let log = facts.wal_dir.as_ref().map(|wal_dir| wal_dir.join(ASIDE_DIR));
            salvage(finding, facts, &dir, log.as_deref());
        }
    }
    found.sorted()
}

fn judge_fault(found: &mut Findings, member: &str, fault: &Fault, facts: &Directory, shell: &Shell) {
    let dir = quoted(&facts.data_dir);
    let dirs = format!("--data-dir {dir}{}", wal_flag("wal-dir", facts.wal_dir.as_deref()));
    let beside = |suffix: &str| quoted(with_suffix(&facts.data_dir, suffix));
    let replace = shell.at_peers(&format!("member replace {}", if member.is_empty() { "NAME" } else { member }));
    let finding = match fault {
        Fault::Running => found
            .add(Warning, "access", member, "A running server uses the directory. Not examined: its store and its log.")
            .cure("Stop it and repeat this, or examine its cluster", shell.at_peers("doctor")),
        Fault::Empty if facts.aside_age_s.is_some() => found
            .add(Warning, "damage", member, "There is no store: a repair has put the files aside, and has not ended.")
            .cure("If its peers have a quorum, start it with --auto-rejoin, or replace it", replace.clone()),
        Fault::Empty => found
            .add(Warning, "damage", member, "There is no store: no member has run here, or its data is lost.")
            .advise("Check --data-dir and --wal-dir, and whether the disk is mounted")
            .cure("If the data is lost, start the member with --auto-rejoin, or replace it", replace.clone()),
        Fault::Unfinished(why) => found
            .add(Critical, "damage", member, why)
            .cure("Complete an import", format!("lockstepctl import --from-etcd ETCD_DIR {dirs}"))
            .cure("Or repeat a restore", format!("lockstepctl snapshot restore FILE --data-dir {}", beside(".new"))),
        Fault::Etcd => {
            let from = format!("--from-etcd {dir}{}", wal_flag("from-wal-dir", facts.wal_dir.as_deref()));
            found
                .add(Critical, "versions", member, "The directory is an etcd's, and lockstepd does not start on it.")
                .cure("Import it", format!("lockstepctl import {from} --data-dir {}", beside(".lockstep")))
        }
        Fault::Format(why) => found
            .add(Critical, "versions", member, why)
            .cure("Install the release that wrote the files, and check", format!("lockstepctl verify {dirs}")),
        Fault::NoStore => found
            .add(Warning, "damage", member, "The store is missing, but the log is complete.")
            .advise("Start the member, which rebuilds the store"),
        Fault::TornTail(what) => {
            found.add(Info, "damage", member, what).advise("Start the member, which cuts off the incomplete write")
        }
        Fault::Removed => {
            let restore = format!("lockstepctl snapshot restore {dir} --data-dir {}", beside(".new"));
            let add = shell.at_peers("member add NAME --learner --peer-urls URL");
            found
                .add(Critical, "quorum", member, "The member was removed from its cluster, and does not start again.")
                .cure("Add it again, with another data directory", add)
                .cure("If the cluster is lost, make a new one of this directory", restore)
        }
        Fault::NoLog(why) => found
            .add(Critical, "damage", member, why)
            .cure("If the log is elsewhere", format!("lockstepctl doctor --data-dir {dir} --wal-dir WAL_DIR")),
        Fault::Store(why) | Fault::Log(why) => found.add(Critical, "damage", member, why),
    };
    let is_of_log = |fault: &Fault| matches!(fault, Fault::Log(_) | Fault::NoLog(_));
    if !is_of_log(fault) && !matches!(fault, Fault::Store(_)) {
        return;
    }
    if !facts.is_alone {
        match facts.faults.iter().any(is_of_log) {
            true => finding.cure("If its peers have a quorum, start it with --auto-rejoin, or replace it", replace),
            false => finding.advise("If its peers run, start it: with --auto-repair, it fetches a store from them"),
        };
    }
    salvage(finding, facts, &facts.data_dir, facts.wal_dir.as_deref());
}

/// Adds the steps that salvage the files in `data_dir` and `wal_dir` to directories beside the member's own.
fn salvage(finding: &mut Finding, facts: &Directory, data_dir: &Path, wal_dir: Option<&Path>) {
    let new_log = facts.wal_dir.as_deref().map(|dir| with_suffix(dir, ".salvaged"));
    let command = format!(
        "lockstepctl salvage --data-dir {}{} --output {}{}",
        quoted(data_dir),
        wal_flag("wal-dir", wal_dir),
        quoted(with_suffix(&facts.data_dir, ".salvaged")),
        wal_flag("output-wal-dir", new_log.as_deref()),
    );
    finding.cure("If no peer can help, salvage it; --archive-url or --backup fill the gaps", command);
    finding.advise(match new_log {
        Some(_) => "Read what is lost, then start the member with the new directories as --data-dir and --wal-dir",
        None => "Read what is lost, then start the member with the new directory as --data-dir",
    });
}

fn with_suffix(dir: &Path, suffix: &str) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

fn wal_flag(name: &str, dir: Option<&Path>) -> String {
    dir.map(|dir| format!(" --{name} {}", quoted(dir))).unwrap_or_default()
}
