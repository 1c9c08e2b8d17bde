//! What stands in the way of exchanging the next member, and which member that is. Decides by the facts alone, and asks
//! nobody.

use std::collections::BTreeMap;

use lockstep_core::CLUSTER_VERSION;
use lockstep_core::interop::release::Release;
use lockstep_host::golang::human_bytes;

use super::Room;
use super::hashes::Compared;
use super::survey::{Cluster, Member, State, Users, is_denied};
use crate::commands::pki_member::refusal_of_line;
use crate::offline::pki::check::{Finding, Level};

/// The oldest release whose members can run in a cluster with Lockstep.
const OLDEST: Release = Release(3, 5, 0);
/// The first release after 3.5.0 that does not lose data when it is killed.
pub(crate) const SAFE_TO_KILL: Release = Release(3, 5, 3);
/// A member that is further behind may need a snapshot from the leader.
const ENTRIES_BEHIND_MAX: u64 = 5_000;
/// From this part of the quota on, the alarm NOSPACE may be raised while members are exchanged.
const QUOTA_PERCENT_MAX: u64 = 90;

/// The import of a larger database takes so long that it should be prepared.
const UNPREPARED_BYTES_MAX: i64 = 200_000_000;

/// The alarms, each with its way out.
const ALARMS: [(&str, &str); 2] = [
    ("NOSPACE", "compact and defragment, then run `alarm disarm`"),
    ("CORRUPT", "remove the member and add it again with another data directory, then run `alarm disarm`"),
];

/// The step that the operator takes next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Solve the errors.
    Repair,
    /// Exchange this member. `prepare` is its endpoint if the import should be prepared.
    Exchange { member: String, leads: Option<Leader>, prepare: Option<String> },
    /// A downgrade is enabled: exchange the members that run Lockstep for etcds of this release.
    GoBack { release: String },
    /// Every member runs Lockstep: raise the cluster version.
    End { endpoint: String },
    /// The migration is complete.
    Nothing,
}

/// How to transfer the leadership before the leader is exchanged.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub endpoint: String,
    /// The ID of the member that should lead next.
    pub successor: u64,
}

#[derive(Debug)]
pub(super) struct Verdict {
    pub findings: Vec<Finding>,
    pub next: Next,
}

impl Verdict {
    pub(super) fn is_ready(&self) -> bool {
        self.next != Next::Repair
    }
}

/// Findings about single members. Members with the same finding share a line.
#[derive(Default)]
struct OfMembers(Vec<(Finding, Vec<String>)>);

impl OfMembers {
    fn add(&mut self, member: &Member, finding: Finding) {
        match self.0.iter_mut().find(|(known, _)| *known == finding) {
            Some((_, members)) => members.push(member.shown()),
            None => self.0.push((finding, vec![member.shown()])),
        }
    }

    fn lines(self) -> impl Iterator<Item = Finding> {
        let line = |(finding, members): (Finding, Vec<String>)| Finding {
            level: finding.level,
            text: format!("{}: {}", members.join(", "), finding.text),
        };
        self.0.into_iter().map(line)
    }
}

pub(super) fn judge(cluster: &Cluster, compared: Option<&Compared>, room: Option<&Room>) -> Verdict {
    let (mut findings, mut of_members) = (Vec::new(), OfMembers::default());
    users(cluster, &mut findings);
    quorum(cluster, &mut findings);
    ownerless_alarms(cluster, &mut findings);
    for member in &cluster.members {
        match &member.state {
            Ok(state) => {
                state_of(member, state, cluster, &mut of_members);
                if state.lockstep.is_none() {
                    release(member, state, cluster, &mut of_members);
                }
            }
            Err(_) if member.name.is_empty() => {
                let (urls, id) = (member.peer_urls.join(", "), member.id);
                let text = format!("has never started at {urls}: start it, or remove it with `member remove {id:x}`");
                of_members.add(member, Finding::error(text));
            }
            Err(why) => {
                let text = format!("no answer ({why}): start it, with the program and the directory that it used last");
                of_members.add(member, Finding::error(text));
            }
        }
    }
    if let Some(target) = downgrade(cluster) {
        let enabled = format!("a downgrade to {target} is enabled");
        findings.push(match Release::of(&target) < OLDEST {
            true => {
                Finding::error(format!("{enabled}, and that release cannot work with Lockstep: `downgrade cancel`"))
            }
            false => Finding::warning(format!(
                "{enabled}: `downgrade cancel` ends it; the version rises again if all members run a later release"
            )),
        });
    }
    findings.extend(of_members.lines());
    if let Some(room) = room {
        space(cluster, room, &mut findings);
    }
    match compared {
        Some(Compared::At(revision, hashes)) => difference(cluster, *revision, hashes, &mut findings),
        Some(Compared::Failed(why)) if !matches!(cluster.users, Users::Denied(_)) => {
            findings.push(match is_denied(why) {
                // A client's certificate may name a user who may ask for the state, but not for hashes.
                true => denied(why),
                false => Finding::error(format!("the data could not be compared ({why}): repeat the check")),
            })
        }
        _ => {}
    }
    findings.sort_by_key(|finding| finding.level != Level::Error);
    let is_blocked = findings.iter().any(|finding| finding.level == Level::Error);
    Verdict { findings, next: if is_blocked { Next::Repair } else { next(cluster) } }
}

fn users(cluster: &Cluster, findings: &mut Vec<Finding>) {
    if let Users::Denied(why) = &cluster.users {
        findings.push(denied(why));
    }
}

fn denied(why: &str) -> Finding {
    Finding::error(format!(
        "authentication is enabled, and this check is refused ({}): use --user with a user who has the role root",
        why.trim_start_matches("etcdserver: ")
    ))
}

/// The target of the downgrade that is enabled.
fn downgrade(cluster: &Cluster) -> Option<String> {
    let states = cluster.members.iter().filter_map(Member::state);
    let mut downgrades = states.filter_map(|state| state.status.downgrade_info.as_ref());
    downgrades.find(|downgrade| downgrade.enabled).map(|downgrade| short(&downgrade.target_version))
}

fn quorum(cluster: &Cluster, findings: &mut Vec<Finding>) {
    let voters = || cluster.members.iter().filter(|member| !member.is_learner);
    let count = voters().count();
    if count == 0 {
        return;
    }
    if !cluster.has_leader() {
        findings.push(Finding::error(format!(
            "the cluster has no leader: start members until at least {} of {count} run",
            count / 2 + 1
        )));
    } else if count < 3 && voters().any(|member| !member.is_lockstep()) {
        findings.push(Finding::warning(format!(
            "with {count} voting member{}, the cluster stops while one is exchanged: accept this, or add members first",
            if count == 1 { "" } else { "s" }
        )));
    }
}

/// The texts of the raised alarms of a kind. Every member reports those of all members.
fn alarms<'a>(cluster: &'a Cluster, kind: &'a str) -> impl Iterator<Item = &'a String> {
    let errors = cluster.members.iter().filter_map(Member::state).flat_map(|state| &state.status.errors);
    errors.filter(move |text| text.contains(kind))
}

fn is_about(alarm: &str, member: &Member) -> bool {
    alarm.contains(&format!("memberID:{} ", member.id))
}

/// The member of an alarm may have been removed. A corruption check names none if it cannot tell which one differs.
fn ownerless_alarms(cluster: &Cluster, findings: &mut Vec<Finding>) {
    for (kind, _) in ALARMS {
        if alarms(cluster, kind).any(|text| !cluster.members.iter().any(|member| is_about(text, member))) {
            let text = format!("the alarm {kind} names no present member: when its cause is gone, run `alarm disarm`");
            findings.push(Finding::error(text));
        }
    }
}

/// Checks what matters for members of both kinds.
fn state_of(member: &Member, state: &State, cluster: &Cluster, findings: &mut OfMembers) {
    let status = &state.status;
    let mut error = |text: String| findings.add(member, Finding::error(text));
    if cluster.has_leader() {
        match &state.read_error {
            _ if status.leader == 0 => error("no leader: check the connections to the other members".to_owned()),
            Some(why) => error(format!("reads fail ({why}): see the log of this member")),
            None => {}
        }
    }
    let states = || cluster.members.iter().filter_map(Member::state);
    for (kind, way_out) in ALARMS {
        if alarms(cluster, kind).any(|text| is_about(text, member)) {
            error(format!("the alarm {kind} is raised: {way_out}"));
        }
    }
    let newest = states().map(|state| state.status.raft_index).max().unwrap_or(0);
    let behind = newest.saturating_sub(status.raft_applied_index);
    if behind > ENTRIES_BEHIND_MAX {
        error(format!("{behind} log entries behind: wait until the member has caught up"));
    }
    let mut warning = |text: String| findings.add(member, Finding::warning(text));
    if member.is_learner {
        let text = "the data of a learner cannot be compared: promote it; if it stays a learner, keep --max-learners";
        warning(text.to_owned());
    }
    let (used, quota) = (status.db_size.max(0) as u64, state.quota_bytes.unwrap_or(0));
    if quota > 0 && used.saturating_mul(100) / quota >= QUOTA_PERCENT_MAX {
        let (used, quota) = (human_bytes(used), human_bytes(quota));
        warning(format!("{used} of the quota of {quota} are used: compact and defragment before writes are refused"));
    }
}

/// Checks what matters for an etcd.
fn release(member: &Member, state: &State, cluster: &Cluster, findings: &mut OfMembers) {
    let version = &state.status.version;
    let release = Release::of(version);
    let mut error = |text: String| findings.add(member, Finding::error(text));
    if let Some(why) = refusal_of_line(&state.command_line, &member.client_urls, &member.peer_urls) {
        error(format!("lockstepd would not start with etcd's flags: {why}; restart etcd with that change first"));
    }
    if release < OLDEST {
        error(format!(
            "etcd {version} cannot work with Lockstep: upgrade it to 3.5, or stop all members and import them together"
        ));
        return;
    }
    if release.minor() > Release::of(CLUSTER_VERSION).minor() {
        let newest = short(CLUSTER_VERSION);
        error(format!("etcd {version} is newer than Lockstep supports: downgrade the cluster to {newest}"));
    }
    if let Err(Some(first)) = release.check_txn_rights()
        && cluster.users == Users::Enabled
    {
        error(format!("etcd {version} checks fewer permissions of users: upgrade it to {first}"));
    }
    let mut warning = |text: String| findings.add(member, Finding::warning(text));
    if release < SAFE_TO_KILL {
        warning(format!(
            "etcd {version} can lose data when it is killed: upgrade it to 3.5.3, or stop it with SIGTERM"
        ));
    }
    if state.has_v2_keys {
        let text = "there are keys of the v2 API: stop their clients until all members run lockstepd with --enable-v2";
        warning(text.to_owned());
    }
}

/// `3.7` of `3.7.0`.
fn short(version: &str) -> String {
    let Release(major, minor, _) = Release::of(version);
    format!("{major}.{minor}")
}

fn space(cluster: &Cluster, room: &Room, findings: &mut Vec<Finding>) {
    let etcds = cluster.members.iter().filter(|member| !member.is_lockstep()).filter_map(Member::state);
    let needed = etcds.map(|state| state.status.db_size.max(0) as u64).max().unwrap_or(0);
    if let Err(why) = &room.usable
        && needed > 0
    {
        findings.push(Finding::error(format!("an import on this machine would be refused: {why}")));
    }
    if room.free_bytes < needed {
        findings.push(Finding::error(format!(
            "{} has {} free, and an import takes about {}: free space, or choose another --data-dir",
            room.dir.display(),
            human_bytes(room.free_bytes),
            human_bytes(needed)
        )));
    }
}

fn difference(cluster: &Cluster, revision: i64, hashes: &[(u64, u32)], findings: &mut Vec<Finding>) {
    let mut groups: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for (id, hash) in hashes {
        let member = cluster.members.iter().find(|member| member.id == *id);
        groups.entry(*hash).or_default().extend(member.map(Member::shown));
    }
    if groups.len() < 2 {
        return;
    }
    let largest = groups.values().map(Vec::len).max().unwrap_or(0);
    let others: Vec<&str> =
        groups.values().filter(|group| group.len() < largest).flatten().map(String::as_str).collect();
    let has_majority = largest > hashes.len() / 2;
    findings.push(Finding::error(if has_majority {
        format!(
            "{}: other data than the majority at revision {revision}: exchange no further member, remove this one, and \
             add it again with another data directory",
            others.join(", ")
        )
    } else {
        format!(
            "the members have different data at revision {revision}, and no majority agrees: exchange no further \
             member, and restore a backup"
        )
    }));
}

/// The next step of a cluster without errors.
fn next(cluster: &Cluster) -> Next {
    let is_older = |version: &str| Release::of(version).minor() < Release::of(CLUSTER_VERSION).minor();
    if let Some(release) = downgrade(cluster).filter(|target| is_older(target))
        && cluster.members.iter().any(Member::is_lockstep)
    {
        return Next::GoBack { release };
    }
    let etcds = cluster.members.iter().filter(|member| !member.is_lockstep());
    // The leader comes last, so that its leadership moves only once.
    if let Some(member) = etcds.min_by_key(|member| member.leads()) {
        let successors = cluster.members.iter().filter(|other| !other.is_learner && other.id != member.id);
        let successor = successors.max_by_key(|other| other.is_lockstep()).map(|other| other.id);
        let endpoint = member.state().filter(|_| member.leads()).map(|state| state.endpoint.clone());
        let leads = endpoint.zip(successor).map(|(endpoint, successor)| Leader { endpoint, successor });
        let large = member.state().filter(|state| leads.is_none() && state.status.db_size > UNPREPARED_BYTES_MAX);
        return Next::Exchange { member: member.shown(), leads, prepare: large.map(|state| state.endpoint.clone()) };
    }
    let endpoint = cluster.members.iter().find_map(Member::state).map(|state| state.endpoint.clone());
    match version(cluster) {
        Some(version) if is_older(version) => Next::End { endpoint: endpoint.unwrap_or_default() },
        _ => Next::Nothing,
    }
}

/// The cluster version, from the leader if it answers.
pub(super) fn version(cluster: &Cluster) -> Option<&str> {
    let known =
        cluster.members.iter().filter(|member| member.state().is_some_and(|state| state.cluster_version.is_some()));
    known.max_by_key(|member| member.leads())?.state()?.cluster_version.as_deref()
}
