//! Judges the facts of a running cluster. Where a member has no status page, its metrics stand in as far as they can.

use std::collections::BTreeSet;

use lockstep_host::golang::human_bytes;
use lockstep_host::text::time;

use super::finding::Severity::{Critical, Info, Warning};
use super::finding::{Finding, Findings, RECENT_REPAIR_S, Shell, quoted};
use super::survey::{Alarm, Cluster, Listed, Member, Status, label};
use crate::commands::top::ask::{NEEDS_ROOT, without_scheme};

const HIGH_QUOTA_PERCENT: u64 = 80;
const HIGH_LAG_ENTRIES: u64 = 5_000;
const SLOW_FSYNC_MS: f64 = 500.0;
const CERTIFICATE_NOTICE_S: u64 = 14 * 86_400;
const LARGE_FILE_BYTES: u64 = 1_000_000_000;
/// How the status page's problems about the archive begin.
const OF_THE_ARCHIVE: [&str; 3] = ["The archive", "The newest chain", "A request to the archive"];
const LAST_REPAIR: &str = "lockstep_last_repair_timestamp_seconds";
const SAVE: &str = "snapshot save backup.db";

struct Judge<'a> {
    /// The members that have answered, by name.
    members: Vec<&'a Member>,
    /// The member that knows most: the leader, if it has answered. Commands for the whole cluster go there.
    best: &'a Member,
    shell: &'a Shell,
    now_s: u64,
}

pub(super) fn judge(cluster: &Cluster, shell: &Shell, now_s: u64) -> Vec<Finding> {
    let Some(first) = cluster.members.first() else { return Vec::new() };
    let (mut members, strangers): (Vec<&Member>, Vec<&Member>) =
        cluster.members.iter().partition(|member| member.status.cluster_id == first.status.cluster_id);
    members.sort_by(|a, b| a.name().cmp(b.name()));
    let best = members.iter().copied().max_by_key(|member| {
        let Status { members, leader_id, raft_term, commit_index, .. } = &member.status;
        (!members.is_empty(), leader_id.is_some(), *raft_term, member.leads(), *commit_index)
    });
    let (judge, mut found) = (Judge { members, best: best.unwrap_or(first), shell, now_s }, Findings::default());
    for Member { endpoint, status, .. } in strangers {
        let text = format!("{endpoint} belongs to cluster {}, not to {}.", status.cluster_id, first.status.cluster_id);
        let list = shell.at(endpoint, "member list");
        found.add(Critical, "quorum", "", &text).cure("Correct the endpoints, or stop the other cluster", list);
    }
    judge.split(&mut found);
    judge.quorum(&mut found);
    judge.absent(&mut found, &cluster.silent);
    judge.alarms(&mut found);
    for member in &judge.members {
        judge.damage(&mut found, member);
        judge.disks(&mut found, member);
        judge.lag(&mut found, member);
        judge.links(&mut found, member);
        judge.space(&mut found, member);
        judge.certificates(&mut found, member);
        judge.reported(&mut found, member);
        judge.unexamined(&mut found, member);
    }
    judge.versions(&mut found);
    judge.backups(&mut found);
    found.sorted()
}

impl Judge<'_> {
    /// A member that has lost its data may have started a second cluster with the same ID. A deposed leader, in
    /// contrast, still lists the others.
    fn split(&self, found: &mut Findings) {
        let lists = |member: &Member, id: &str| member.status.members.iter().any(|listed| listed.id == id);
        for loner in self.members.iter().filter(|member| member.leads() && !member.status.members.is_empty()) {
            let is_stranger = |other: &&&Member| {
                other.leads() && lists(other, &loner.status.member_id) && !lists(loner, &other.status.member_id)
            };
            let Some(other) = self.members.iter().find(is_stranger) else { continue };
            let text = format!(
                "It leads a second cluster, which does not know {}. Writes to one of the two are missing in the other.",
                other.name()
            );
            let finding = found.add(Critical, "quorum", loner.name(), &text);
            finding.advise("Stop it, and save the keys that only it has");
            finding.cure(
                "Then replace it",
                self.shell.at(&other.endpoint, &format!("member replace {}", quoted(&loner.status.member_id))),
            );
        }
    }

    fn quorum(&self, found: &mut Findings) {
        // A learner without a status page does not tell about the others.
        if self.listed().is_empty() {
            let (severity, area, leader) =
                if self.has_leader() { (Warning, "access", "") } else { (Critical, "quorum", "There is no leader. ") };
            let text = format!("{leader}No answer lists the members. Not examined: the quorum, and all other members.");
            let finding = found.add(severity, area, "", &text);
            finding.cure("Repeat this with the client URL of a voter", self.shell.at("PEER", "doctor"));
            return;
        }
        if self.has_leader() {
            for member in self.members.iter().filter(|member| member.status.leader_id.is_none()) {
                let finding = found.add(Critical, "quorum", member.name(), "It has no leader, although others have.");
                finding.cure("Check that it reaches the peer URLs of the others", self.ctl("member list"));
            }
            return;
        }
        let (running, voters, needed) = (self.running_voters(), self.voters().count(), self.needed());
        let text = format!(
            "There is no leader, so writes and linearizable reads fail. Voters running: {running} of {voters}; \
             needed: {needed}."
        );
        let finding = found.add(Critical, "quorum", "", &text);
        if running >= needed {
            finding.cure("Check that the members reach each other's peer URLs", self.ctl("endpoint status"));
            return;
        }
        finding.advise("Start the missing members");
        finding.cure("If they are lost for good, make a new cluster of a survivor", self.ctl("cluster recover"));
    }

    /// Members and endpoints that have not answered.
    fn absent(&self, found: &mut Findings, silent: &[(String, String)]) {
        let is_at = |listed: &Listed, endpoint: &str| listed.client_urls.iter().any(|url| host(url) == host(endpoint));
        for listed in self.listed().iter().filter(|listed| self.member(&listed.id).is_none()) {
            let (name, id) = (listed.name(), quoted(&listed.id));
            let Some(url) = listed.client_urls.first() else {
                let finding = found.add(Warning, "quorum", name, "It was added, and has never started.");
                finding.cure("Start it, or remove it", self.ctl(&format!("member remove {id}")));
                continue;
            };
            let error = silent.iter().find(|(endpoint, _)| is_at(listed, endpoint));
            let why = error.map_or("its client URL leads to another member", |(_, why)| why.as_str());
            if self.runs(listed) {
                let text = format!("Its peers reach it, but it could not be examined at {url}: {why}.");
                let finding = found.add(Warning, "access", name, &text);
                finding.cure("Check its --advertise-client-urls and the network", self.shell.at(url, "doctor"));
                continue;
            }
            let is_last_spare = self.has_leader() && listed.votes() && self.running_voters() <= self.needed();
            let risk = if is_last_spare { " If one more voter fails, writes stop." } else { "" };
            let finding = found.add(Warning, "quorum", name, &format!("It does not answer at {url}: {why}.{risk}"));
            finding.cure("Start it. If it fails, run on its machine", "lockstepctl doctor --data-dir DIR".to_owned());
            if self.has_leader() {
                finding.cure("If it is lost for good", self.replace(&listed.id));
            }
        }
        for (endpoint, why) in silent {
            if !self.listed().iter().any(|listed| is_at(listed, endpoint) && self.member(&listed.id).is_none()) {
                let finding = found.add(Warning, "access", "", &format!("{endpoint} does not answer: {why}."));
                finding.cure("Compare the endpoints with the members' client URLs", self.ctl("member list"));
            }
        }
    }

    fn alarms(&self, found: &mut Findings) {
        let alarms: BTreeSet<Alarm> = self.members.iter().flat_map(|member| member.alarms()).collect();
        for Alarm { alarm, member_id } in &alarms {
            let listed = self.listed().iter().find(|listed| listed.id == *member_id);
            let meaning = match alarm.as_str() {
                "NOSPACE" => "the quota is used up, and writes fail",
                "CORRUPT" => "members have different data, and requests fail",
                _ => "see the log",
            };
            let text = format!("The alarm {alarm} is raised: {meaning}.");
            let finding = found.add(Critical, "alarms", listed.map_or("", Listed::name), &text);
            if alarm == "NOSPACE" {
                self.shrink(finding);
            } else if alarm == "CORRUPT" {
                finding.cure("Confirm which member differs", self.ctl("endpoint hashkv --cluster"));
                let id = listed.map_or("MEMBER", |listed| listed.id.as_str());
                if self.is_spare(id) {
                    finding.cure("Stop that member, keep a copy of its directory, and replace it", self.replace(id));
                } else {
                    finding.advise("Do not stop that member: the sound ones are no quorum without it");
                    if let Some(other) = self.sound_voters(id).first().filter(|_| listed.is_some()) {
                        finding.cure("Save the data of a sound member", self.shell.at(&other.endpoint, SAVE));
                    }
                    finding.cure("Start the missing members, if there are any, and repeat this", self.ctl("doctor"));
                    continue;
                }
            }
            finding.cure("Then disarm the alarm", self.ctl("alarm disarm"));
        }
    }

    fn damage(&self, found: &mut Findings, member: &Member) {
        let id = &member.status.member_id;
        let (sound, is_spare) = (self.sound_voters(id), self.is_spare(id));
        if member.is_damaged() {
            let text = "Its store is damaged, and requests that need the lost data fail. Its log names the keys.";
            let finding = found.add(Critical, "damage", member.name(), text);
            if self.listed().len() > 1 {
                finding.advise("Do not restart it. With --auto-repair, it fetches the data from a peer");
            }
            match sound.first() {
                _ if is_spare => finding.cure("If the damage stays, stop it and replace it", self.replace(id)),
                Some(other) => finding.cure("Save the data of a sound member", self.shell.at(&other.endpoint, SAVE)),
                None => finding.cure(
                    "If no peer can help, stop it, and run on its machine",
                    "lockstepctl salvage --data-dir DIR --output NEW".to_owned(),
                ),
            };
        }
        for (labels, at_s) in member.series(LAST_REPAIR) {
            if at_s > 0 && self.now_s.saturating_sub(at_s) < RECENT_REPAIR_S {
                let (kind, time) = (label(labels, "kind"), utc(at_s));
                let text = format!("It has repaired itself ({kind}) at {time}. Its disk may be failing.");
                let finding = found.add(Warning, "damage", member.name(), &text);
                finding.advise("Look for errors of the disk with dmesg and smartctl");
                match is_spare {
                    true => finding.cure("To move it to another disk, stop it and replace it", self.replace(id)),
                    false => finding.cure("Save a snapshot", self.ctl(SAVE)),
                };
            }
        }
    }

    fn disks(&self, found: &mut Findings, member: &Member) {
        let Status { full_disk, latencies, .. } = &member.status;
        if full_disk.is_some() || member.metric("lockstep_disk_full") > 0 {
            let place = full_disk.as_deref().unwrap_or("its data");
            let text = format!("The disk of {place} is full, and the member refuses writes.");
            let check = self.shell.at(&member.endpoint, "endpoint health");
            found.add(Critical, "disks", member.name(), &text).cure("Free space there; no restart is needed", check);
        }
        let mut fsyncs: Vec<f64> = latencies.iter().filter_map(|point| point.fsync_p99_ms).collect();
        fsyncs.sort_by(f64::total_cmp);
        // The median of the last ten minutes, so that a single stall is no finding.
        if let Some(ms) = fsyncs.get(fsyncs.len().saturating_sub(1) / 2).filter(|ms| **ms > SLOW_FSYNC_MS) {
            let text = format!("One of 100 fsyncs of its log takes {ms:.0} ms or longer.");
            let finding = found.add(Warning, "disks", member.name(), &text);
            self.relieve(finding, member, "Move other programs off its disk, or its log (--wal-dir) to a faster one");
        }
    }

    fn lag(&self, found: &mut Findings, member: &Member) {
        let Status { member_id, lag_reason, commit_index, applied_index, .. } = &member.status;
        let lagging = member.series("lockstep_lagging").into_iter().find(|(_, value)| *value > 0);
        let listed = self.listed().iter().find(|listed| listed.id == *member_id);
        // The members answer at different times, so the indexes of two answers are not compared.
        let unapplied = commit_index.saturating_sub(*applied_index);
        let behind = listed.and_then(|listed| listed.lag_entries).unwrap_or(0).max(unapplied);
        let (severity, text) = match lag_reason.clone().or_else(|| lagging.map(|(labels, _)| label(labels, "reason"))) {
            Some(reason) => (Critical, format!("It does not keep up ({reason}). Requests to it may fail or be stale.")),
            None if behind > HIGH_LAG_ENTRIES => (Warning, format!("It is {behind} log entries behind.")),
            None => return,
        };
        let finding = found.add(severity, "lag", member.name(), &text);
        self.relieve(finding, member, "Check its disk, CPU and network; a restart does not help");
    }

    /// Dead links between members that both have answered.
    fn links(&self, found: &mut Findings, member: &Member) {
        for peer in member.status.members.iter().filter(|peer| self.member(&peer.id).is_some()) {
            let text = match &peer.relayed_by {
                Some(via) => format!("Its direct link to {} is dead, and {via} relays.", peer.name()),
                None if peer.is_reachable == Some(false) => format!("It does not reach {}, which runs.", peer.name()),
                None => continue,
            };
            let finding = found.add(Warning, "quorum", member.name(), &text);
            finding.cure("Check the peer URLs in both directions, and their certificates", self.ctl("member list"));
        }
    }

    fn space(&self, found: &mut Findings, member: &Member) {
        let Status { db_size_bytes: size, db_in_use_bytes: used, quota_bytes, .. } = member.status;
        let quota = quota_bytes.unwrap_or_else(|| member.metric("etcd_server_quota_backend_bytes"));
        let has_alarm = member.alarms().iter().any(|alarm| alarm.alarm == "NOSPACE");
        if quota > 0 && size >= quota / 100 * HIGH_QUOTA_PERCENT && !has_alarm {
            let (size, quota) = (human_bytes(size), human_bytes(quota));
            let text = format!("Its data has {size} of a quota of {quota}. At the quota, writes fail.");
            self.shrink(found.add(Warning, "space", member.name(), &text));
        }
        let (file, packed) = (member.metric("lockstep_store_file_bytes"), member.metric("lockstep_store_packed_bytes"));
        let is_fragmented = match member.is_etcd() {
            true => size > quota / 2 && used < size / 2,
            false => file > LARGE_FILE_BYTES && packed < file / 4,
        };
        if is_fragmented {
            let finding = found.add(Info, "space", member.name(), "The file of its store is mostly free space.");
            finding.cure("Defragment it", self.shell.at(&member.endpoint, "defrag"));
        }
    }

    fn certificates(&self, found: &mut Findings, member: &Member) {
        let series = member.series("lockstep_certificate_expiry_timestamp_seconds").into_iter();
        // Several ports may use the same file.
        let certificates: BTreeSet<(u64, String, String)> =
            series.map(|(labels, end_s)| (end_s, label(labels, "file"), label(labels, "certificate"))).collect();
        let soon_s = self.now_s + CERTIFICATE_NOTICE_S;
        for (end_s, file, name) in certificates.iter().filter(|(end_s, ..)| *end_s < soon_s) {
            let (severity, verb) = if *end_s <= self.now_s { (Critical, "has expired") } else { (Warning, "expires") };
            let text = format!("The certificate {name} in {file} {verb} at {}.", utc(*end_s));
            let finding = found.add(severity, "certificates", member.name(), &text);
            let is_automatic =
                ["client", "peer"].iter().any(|port| file.ends_with(&format!("fixtures/{port}/cert.pem")));
            let (advice, program) = match is_automatic {
                true => ("Remove it on the member's machine; the next start makes a new one", "rm"),
                false => ("Renew it where the CA's key is; the member needs no restart", "lockstepctl pki renew"),
            };
            finding.cure(advice, format!("{program} -- {}", quoted(file)));
        }
        if member.metric("lockstep_peer_port_admits_clients") > 0 {
            let text = "Its peer port admits clients, who can read and change all data there.";
            let finding = found.add(Warning, "certificates", member.name(), text);
            finding.cure("Restart it with the flags that its log names for the peer port", self.ctl("doctor"));
        }
        if member.metric("lockstep_certificate_reload_failures_total") > 0 {
            let text = "Since its start, it has failed to load changed certificates at least once.";
            let finding = found.add(Info, "certificates", member.name(), text);
            finding.cure("Check the files that its log names", "lockstepctl pki check FILE".to_owned());
        }
    }

    /// Problems that only the member can judge, because they depend on its flags. The texts are its status page's.
    fn reported(&self, found: &mut Findings, member: &Member) {
        for problem in &member.status.problems {
            let (name, text) = (member.name(), problem.text.as_str());
            let severity = if problem.severity == "critical" { Critical } else { Warning };
            if text.starts_with("The audit log") {
                let check = self.shell.at(&member.endpoint, "doctor");
                found.add(severity, "disks", name, text).cure("Make its --audit-log writable again", check);
            } else if text.starts_with("This member has repaired itself") && member.series(LAST_REPAIR).is_empty() {
                found.add(severity, "damage", name, text).advise("Look for errors of the disk with dmesg and smartctl");
            } else if text.starts_with("The last scheduled backup") {
                let finding = found.add(severity, "backups", name, text);
                finding.cure("Check its --backup-dir, then take a backup", self.ctl("backups now"));
            } else if OF_THE_ARCHIVE.iter().any(|start| text.starts_with(start)) {
                let finding = found.add(severity, "backups", name, text);
                finding.cure("Check the bucket of its --archive-url", "lockstepctl archive verify URL".to_owned());
                finding.cure("Until the archive works, save snapshots", self.ctl(SAVE));
            }
        }
    }

    fn unexamined(&self, found: &mut Findings, member: &Member) {
        let (name, parts) = (member.name(), "its links to peers, the latency of its disk, and its backups");
        if member.is_etcd() {
            let text = format!("It is an etcd. Not examined: damage, certificates, free disk space, {parts}.");
            let check = self.ctl("endpoint hashkv --cluster");
            found.add(Info, "access", name, &text).cure("Compare the members' data", check);
        } else if member.status.problems.iter().any(|problem| problem.text.contains(NEEDS_ROOT)) {
            let text = format!("This user may not open its status page. Not examined: {parts}.");
            found.add(Warning, "access", name, &text).advise("Repeat this with --user and a user with the role root");
        } else if !member.has_page() {
            let text = format!("It has no status page at {}. Not examined: {parts}.", member.endpoint);
            found.add(Info, "access", name, &text).advise("Start it with --enable-status-page");
        }
        if member.metrics.is_empty() {
            let text = "Its page /metrics could not be read. Not examined: certificates and repairs.";
            let check = self.shell.at(&member.endpoint, "pki check");
            found.add(Warning, "access", name, text).cure("Check its certificate", check);
        }
    }

    fn versions(&self, found: &mut Findings) {
        let runs: Vec<(&str, String)> =
            self.members.iter().filter_map(|member| Some((member.name(), member.program()?))).collect();
        if runs.iter().all(|(_, program)| *program == runs[0].1) {
            return;
        }
        let each: Vec<String> = runs.iter().map(|(name, program)| format!("{name} runs {program}")).collect();
        let finding = found.add(Warning, "versions", "", &format!("The versions differ: {}.", each.join(", ")));
        match self.members.iter().filter(|member| member.is_etcd()).count() {
            etcds if (1..runs.len()).contains(&etcds) => {
                finding.cure("Finish the migration", self.ctl("import --check"))
            }
            _ => finding.cure("Upgrade one member at a time, and check", self.ctl("endpoint health --cluster")),
        };
    }

    fn backups(&self, found: &mut Findings) {
        let lacks = |status: &Status| status.backups.is_none() && status.archive.is_none();
        if self.members.iter().all(|member| member.has_page() && lacks(&member.status)) {
            let finding = found.add(Info, "backups", "", "No member takes scheduled backups or keeps an archive.");
            finding.cure("Set --backup-dir or --archive-url, or save snapshots regularly", self.ctl(SAVE));
        }
    }

    /// Adds the steps that get the data below the quota.
    fn shrink(&self, finding: &mut Finding) {
        let revision = self.best.metric("etcd_debugging_mvcc_current_revision");
        if revision == 0 || revision > self.best.metric("etcd_debugging_mvcc_compact_revision") {
            let revision = if revision == 0 { "REVISION".to_owned() } else { revision.to_string() };
            finding.cure("Discard the history", self.ctl(&format!("compaction --physical {revision}")));
        }
        if self.members.iter().any(|member| member.is_etcd()) {
            finding.cure("Defragment, because etcd's quota counts free pages", self.ctl("defrag --cluster"));
        }
        if !self.best.is_etcd() {
            finding.cure("See which keys take the space", self.ctl("du"));
        }
        finding.advise("If the keys alone fill the quota, delete some, or raise --quota-backend-bytes on all members");
    }

    /// Adds the steps for a slow member.
    fn relieve(&self, finding: &mut Finding, member: &Member, advice: &'static str) {
        finding.cure(advice, self.ctl("top --cluster"));
        let keeps_up = |other: &&Member| !other.leads() && other.status.lag_reason.is_none() && !other.is_damaged();
        let other = self.voters().filter_map(|listed| self.member(&listed.id)).find(keeps_up);
        if let Some(other) = other.filter(|_| member.leads()) {
            let command = format!("move-leader {}", quoted(&other.status.member_id));
            finding.cure("Meanwhile, transfer the leadership", self.shell.at(&member.endpoint, &command));
        }
    }

    fn ctl(&self, command: &str) -> String {
        self.shell.at(&self.best.endpoint, command)
    }

    fn replace(&self, id: &str) -> String {
        // The member will be stopped, so the command must go to another voter.
        let others = self.voters().filter(|listed| listed.id != id).filter_map(|listed| self.member(&listed.id));
        let at = others.max_by_key(|other| other.leads()).unwrap_or(self.best);
        self.shell.at(&at.endpoint, &format!("member replace {}", quoted(id)))
    }

    fn member(&self, id: &str) -> Option<&Member> {
        self.members.iter().copied().find(|member| member.status.member_id == id)
    }

    fn listed(&self) -> &[Listed] {
        &self.best.status.members
    }

    fn voters(&self) -> impl Iterator<Item = &Listed> {
        self.listed().iter().filter(|listed| listed.votes())
    }

    /// Whether the member has answered, or a peer is connected to it.
    fn runs(&self, listed: &Listed) -> bool {
        let mut known = self.members.iter().flat_map(|member| &member.status.members);
        self.member(&listed.id).is_some() || known.any(|seen| seen.id == listed.id && seen.is_reachable == Some(true))
    }

    /// The voters other than `id` that have answered, and have neither damage nor the alarm `CORRUPT`.
    fn sound_voters(&self, id: &str) -> Vec<&Member> {
        let is_corrupt = |member: &Member| {
            member.alarms().iter().any(|alarm| alarm.alarm == "CORRUPT" && alarm.member_id == member.status.member_id)
        };
        let others = self.voters().filter(|listed| listed.id != id).filter_map(|listed| self.member(&listed.id));
        others.filter(|other| !other.is_damaged() && !is_corrupt(other)).collect()
    }

    /// A damaged member may not start again, so it is stopped only if the sound ones are a quorum. An unknown `id`
    /// may be any of them.
    fn is_spare(&self, id: &str) -> bool {
        let is_unknown = self.listed().iter().all(|listed| listed.id != id);
        self.has_leader() && self.sound_voters(id).len() >= self.needed() + usize::from(is_unknown)
    }

    fn running_voters(&self) -> usize {
        self.voters().filter(|listed| self.runs(listed)).count()
    }

    fn needed(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    fn has_leader(&self) -> bool {
        self.members.iter().any(|member| member.status.leader_id.is_some())
    }
}

fn host(url: &str) -> &str {
    without_scheme(url).trim_end_matches('/')
}

fn utc(unix_s: u64) -> String {
    time::show(unix_s.saturating_mul(1_000)).replace(".000Z", "Z")
}
