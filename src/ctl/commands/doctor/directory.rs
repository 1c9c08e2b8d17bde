//! Judges the facts of a data directory. What cures its damage depends on the member's peers, so the directory takes
//! part in the [`plan`](super::plan) as a stopped member.

use std::path::{Path, PathBuf};

use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::member::life_cycle::recovery::{Facts, Page, Settings};
use lockstep_core::member::repair::Obstacle;
use lockstep_core::member::repair::boot_repair::Waiting;
use lockstep_core::member::repair::files::LEFT_OUT_PATH;
use lockstep_host::golang::human_bytes;
use lockstep_host::report::{Listed, Report};

use super::facts::Member;
use super::finding::Severity::{Critical, Info, Warning};
use super::finding::{CREDENTIALS, Findings, Kind, Next, RECENT_REPAIR_S, Shell, Step, When, quoted};
use super::inspect::{Directory, Fault};
use super::steps::Dirs;
use super::view::View;
use super::{plan, safety};
use crate::offline::salvage::ASIDE_DIR;

/// The size of a segment of the log. A member prepares the next one while it fills one.
const SEGMENT_BYTES: u64 = 64 << 20;
const REMOVED: &str = "The member was removed from its cluster, and does not start again.";

/// The directory as a member of its cluster. `name` and `peer_urls` are those of its flags, or empty.
pub(super) fn member(facts: &Directory, name: String, peer_urls: Vec<String>) -> Member {
    let remains = &facts.remains;
    let hex = |id: u64| if id == 0 { String::new() } else { format!("{id:x}") };
    let mut members =
        Vec::from_iter(remains.membership.members().map(|member| Listed::of(&remains.membership, member)));
    if members.is_empty() && remains.member_id != 0 {
        let peer = |url: &String| Listed { name: url.clone(), peer_urls: vec![url.clone()], ..Listed::default() };
        members.push(Listed { id: hex(remains.member_id), ..Listed::default() });
        members.extend(facts.peer_urls.iter().map(peer));
    }
    let kinds = facts.faults.iter().filter_map(|fault| match fault {
        Fault::Empty => Some(Obstacle::Empty),
        Fault::DamagedEtcd(_) => Some(Obstacle::Etcd),
        Fault::Diverged(_) => Some(Obstacle::Diverged),
        Fault::Removed => Some(Obstacle::Removed),
        Fault::OldCopy(_) => Some(Obstacle::OldCopy),
        Fault::Log(_) | Fault::NoLog(_) | Fault::Mixed(_) => Some(Obstacle::Log),
        Fault::Store(_) => Some(Obstacle::Store),
        _ => None,
    });
    let page = Page {
        last_term: remains.last_term,
        last_index: remains.last_index,
        revision: remains.revision,
        waiting: kinds.min().map(|kind| Waiting { kind, ..Waiting::default() }),
        ..Page::default()
    };
    let settings = Settings {
        // A store is fetched only from noted peers, and not if that could undo a restore.
        auto_repair: !facts.peer_urls.is_empty() && !facts.is_fresh_restore,
        data_dir: Some(facts.data_dir.clone()),
        wal_dir: facts.wal_dir.clone(),
        name,
        peer_urls,
        ..Settings::default()
    };
    let disk_free_bytes = facts.free_bytes.first().map(|(_, free)| *free);
    let status = Report {
        cluster_id: hex(remains.cluster_id),
        member_id: hex(remains.member_id),
        members,
        facts: Facts { settings, disk_free_bytes, ..Facts::of_history(facts.history) },
        ..Report::default()
    };
    let (has_no_files, aside) = (!facts.has_member_dir, facts.aside.clone());
    Member {
        status,
        page,
        is_stopped: true,
        has_no_files,
        is_fresh_restore: facts.is_fresh_restore,
        aside,
        ..Member::default()
    }
}

/// `own` is the [`member`] of the directory, and is in `view`. Returns the plan.
pub(super) fn judge(
    facts: &Directory,
    (own, view): (&Member, &View),
    shell: &Shell,
    now_s: u64,
    found: &mut Findings,
) -> Option<Next> {
    let member = facts.member_id.map(|id| format!("{id:x}")).unwrap_or_default();
    for fault in &facts.faults {
        judge_fault(found, &member, fault, facts, &Dirs::of(own, now_s));
    }
    surroundings(found, &member, facts);
    if facts.faults.contains(&Fault::Running) {
        return None;
    }
    view.absent().for_each(|peer| found.skip(peer.name(), "everything", "it has not answered"));
    let is_twin = |other: &&Member| {
        let has_url = other.peer_urls().iter().any(|url| own.peer_urls().contains(url));
        !other.is_stopped && (has_url || other.status.member_id == own.status.member_id)
    };
    if let Some(twin) = view.cluster.members.iter().find(is_twin) {
        let examine =
            Step { kind: Kind::Manual, ..Step::run("Examine its cluster", shell.at(&twin.endpoint, "doctor")) };
        return Some(Next::new(
            format!("Do not start this copy: {} runs with other files", twin.name()),
            vec![examine],
        ));
    }
    safety::histories(view, found);
    if own.is_intact() && view.rival_of(own).is_none() && view.is_removed(own) {
        found.plan(Critical, "quorum", &member, REMOVED);
    }
    for other in &view.unrelated {
        found.skip(other.name(), "everything", "it belongs to another cluster");
    }
    if !view.serves() && facts.faults.iter().any(|fault| matches!(fault, Fault::Mixed(_))) {
        let step = Step::new(Kind::Manual, "Mount the --data-dir and the --wal-dir that belong together");
        return Some(Next::new("Find the log of this store".to_owned(), vec![step]));
    }
    let ask_peers = |advice: &str| Next::new("Examine its peers".to_owned(), vec![Step::new(Kind::Manual, advice)]);
    let mut next = plan::next(view, shell, now_s)?;
    if let Some((endpoint, why)) = view.cluster.refusal().filter(|_| !view.serves() && !own.is_intact()) {
        return Some(ask_peers(&format!("{CREDENTIALS}. {endpoint} runs, and does not admit this client: {why}")));
    }
    if facts.is_left_out && (view.is_sound(own) || !view.serves()) {
        let text = "A recovery has made a new cluster without this member, which therefore does not start.";
        found.plan(Critical, "history", &member, text);
        let note = facts.data_dir.join(LEFT_OUT_PATH);
        let allow = format!("mv {} {}", quoted(&note), quoted(with_suffix(&note, ".old")));
        let allow = Step::run("Allow it to start", allow).noting("The other old members have such a file, too");
        next.steps.insert(0, allow.on(own.name()));
        next.loss.get_or_insert_default().add("Whatever only the recovered cluster has.");
        let ask = ask_peers("Repeat this with the client URLs of the recovered cluster as --endpoints");
        return Some(ask.or(When::Unwanted, "Only if the recovered cluster is stopped for good", next));
    }
    // Only a peer can have shown that the files are an old copy. These list none, so they began a second cluster.
    if own.waits_as(Obstacle::OldCopy) && view.all().count() == 1 && view.listed().len() <= 1 {
        return Some(ask_peers("Repeat this with the client URLs of the other members of its cluster as --endpoints"));
    }
    if own.is_empty() && view.cluster.members.len() == 1 && view.cluster.silent.is_empty() {
        let ask = ask_peers("Repeat this with the client URLs of all members as --endpoints, and with its --name");
        return Some(ask.or(When::Lasts, "If it has no peers", next));
    }
    if !view.serves() && facts.faults.iter().any(|fault| matches!(fault, Fault::NoLog(_))) {
        return Some(plan::find_log("", next));
    }
    Some(next)
}

/// If the files are a running member's, and the flags are another member's, then the flags tell who this is.
pub(super) fn unmask_clone(own: &mut Member, peers: &[Member], found: &mut Findings) {
    let Some(original) = peers.iter().find(|peer| peer.status.member_id == own.status.member_id) else { return };
    let is_other =
        |listed: &Listed| listed.id != own.status.member_id && listed.has_peer_url(&own.settings().peer_urls);
    if original.status.members.iter().any(is_other) {
        let Facts { settings, disk_free_bytes, .. } = std::mem::take(&mut own.status).facts;
        found.plan(
            Critical,
            "damage",
            &settings.name,
            &format!("Its files are a copy of those of {}.", original.name()),
        );
        let waiting = Some(Waiting { kind: Obstacle::Clone, ..Waiting::default() });
        own.page = Page { waiting, ..Page::default() };
        own.status.facts =
            Facts { settings: Settings { auto_repair: false, ..settings }, disk_free_bytes, ..Facts::default() };
    }
}

/// The command that examines these directories.
pub(super) fn command(data_dir: &Path, wal_dir: Option<&Path>) -> String {
    format!("lockstepctl doctor --data-dir {}{}", quoted(data_dir), wal_flag("wal-dir", wal_dir))
}

/// A defragmentation or a snapshot of the leader needs space for a second store.
pub(super) fn wanted_bytes(store_bytes: u64) -> u64 {
    store_bytes.saturating_add(2 * SEGMENT_BYTES)
}

pub(super) fn free_space(found: &mut Findings, member: &str, place: &str, free_bytes: u64, store_bytes: u64) {
    if free_bytes < wanted_bytes(store_bytes) {
        let severity = if free_bytes < SEGMENT_BYTES { Critical } else { Warning };
        let (free, wanted) = (human_bytes(free_bytes), human_bytes(wanted_bytes(store_bytes)));
        let text = format!("The disk of {place} has {free} free, and the member may need {wanted}.");
        found.add(severity, "space", member, &text).advise("Free space on that disk, or enlarge it");
    }
}

fn surroundings(found: &mut Findings, member: &str, facts: &Directory) {
    for alarm in &facts.alarms {
        found.plan(Critical, "alarms", member, &format!("The alarm {alarm} was raised when the member stopped."));
    }
    for (dir, free) in &facts.free_bytes {
        let store_bytes = if *dir == facts.data_dir { facts.store_bytes } else { 0 };
        free_space(found, member, &dir.to_string_lossy(), *free, store_bytes);
    }
    for dir in &facts.exposed {
        let text = format!("All users of this machine can enter {}.", dir.display());
        found.add(Warning, "permissions", member, &text).run("Close it", format!("chmod o= {}", quoted(dir)));
    }
    if let Some((path, owner)) = &facts.unwritable {
        let text = format!("User {owner} owns the data directory, but cannot write {}.", path.display());
        let dirs = [&facts.data_dir].into_iter().chain(&facts.wal_dir).map(quoted).collect::<Vec<_>>().join(" ");
        let command = format!("chown -R {owner} {dirs} && chmod -R u+rwX {dirs}");
        found.add(Warning, "permissions", member, &text).run("If the server runs as this user", command);
    }
    if let Some(age_s) = facts.aside_age_s {
        let (severity, dir) = (if age_s < RECENT_REPAIR_S { Warning } else { Info }, facts.data_dir.join(ASIDE_DIR));
        let text = format!("A repair has put files aside in {}, {} h ago.", dir.display(), age_s / 3_600);
        let finding = found.plan(severity, "damage", member, &text);
        finding.advise("The disk may be failing: look for its errors with dmesg and smartctl");
        finding.advise("Keep the files until the member is healthy: they may be the only copy of its data");
    }
}

fn judge_fault(found: &mut Findings, member: &str, fault: &Fault, facts: &Directory, own: &Dirs) {
    let dir = quoted(&facts.data_dir);
    match fault {
        Fault::Running => {
            found.skip(member, "the files of its store and its log", "a running server uses them");
            let finding = found.plan(Warning, "access", member, "A running server uses the directory.");
            finding
                .advise("Examine its cluster: repeat this with its client URL as --endpoints, and without --data-dir")
        }
        Fault::Empty if facts.aside.is_some() => {
            found.plan(Warning, "damage", member, "There is no store: a repair has put it aside, and has not ended.")
        }
        Fault::Empty => {
            found.plan(Warning, "damage", member, "There is no store: no member has run here, or its data is lost.")
        }
        Fault::Unfinished(why) => found
            .add(Critical, "damage", member, why)
            .advise("Repeat the command: an import as it was, and a restore after moving the directory aside"),
        Fault::Etcd => {
            let from = format!("--from-etcd {dir}{}", wal_flag("from-wal-dir", facts.wal_dir.as_deref()));
            let to = quoted(with_suffix(&facts.data_dir, ".lockstep"));
            found
                .add(Critical, "versions", member, "The directory is an etcd's, and lockstepd does not start on it.")
                .run("Import it", format!("lockstepctl import {from} --data-dir {to}"))
                .advise("Start the member with the new directory as --data-dir, and without --wal-dir")
        }
        Fault::Snapshot => {
            let store = quoted(facts.data_dir.join(STORE_PATH));
            let text = "The store was replaced with a snapshot or the database of an etcd, which the log does not fit.";
            found.add(Critical, "versions", member, text).advise(&format!(
                "Copy {store} elsewhere, move the data directory aside, and use `lockstepctl snapshot restore` with \
                 that copy"
            ))
        }
        Fault::Format(why) => found.add(Critical, "versions", member, why).cure(
            "Install the release that wrote the files, and check",
            command(&facts.data_dir, facts.wal_dir.as_deref()),
        ),
        Fault::NoStore => {
            found.plan(Warning, "damage", member, "The store is missing, but a start rebuilds it from the log.")
        }
        Fault::TornTail(what) => found.plan(Info, "damage", member, &format!("{what}: a start cuts it off.")),
        Fault::Removed => found.plan(Critical, "quorum", member, REMOVED),
        Fault::NoLog(why) => {
            // A separate log is opened as the root of a disk, so the error lacks its path.
            let why = why.replace(" in ;", &format!(" in {};", facts.wal_dir.clone().unwrap_or_default().display()));
            found.plan(Critical, "damage", member, &format!("{why}. If the log is elsewhere, name it in --wal-dir."))
        }
        Fault::Store(why) | Fault::Log(why) | Fault::DamagedEtcd(why) => found.plan(Critical, "damage", member, why),
        Fault::OldCopy(why) => {
            found.plan(Critical, "damage", member, &format!("The files are an old copy, which must not vote: {why}"))
        }
        Fault::Mixed(why) | Fault::Diverged(why) => found.plan(Critical, "history", member, why),
        Fault::UnusedLog => {
            let text = "The store was restored without --wal-dir, which therefore has no log of this history.";
            let finding = found.add(Critical, "history", member, text);
            finding.cure = own.use_inner_log();
            let revision = facts.remains.revision;
            finding.loss.add(&format!("Writes that the restored revision {revision} lacks. The former log is kept."));
            finding.loss.after_revision = Some(revision);
            finding
        }
    };
}

fn with_suffix(dir: &Path, suffix: &str) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

fn wal_flag(name: &str, dir: Option<&Path>) -> String {
    dir.map(|dir| format!(" --{name} {}", quoted(dir))).unwrap_or_default()
}
