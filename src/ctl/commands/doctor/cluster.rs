//! Judges a running cluster: its [`safety`], and what each member needs to keep serving. Where a member has no status
//! page, its metrics stand in as far as they can.

use std::collections::BTreeSet;

use lockstep_host::golang::human_bytes;
use lockstep_host::report::{self, AlarmReport, Code, Facts, Listed, Report};

use super::directory::free_space;
use super::facts::{Member, label, utc};
use super::finding::Severity::{Critical, Info, Warning};
use super::finding::{Finding, Findings, RECENT_REPAIR_S, Shell, Step, quoted};
use super::safety;
use super::view::View;
use crate::commands::du::key_name;

const HIGH_QUOTA_PERCENT: u64 = 80;
const HIGH_LAG_ENTRIES: u64 = 5_000;
const SLOW_FSYNC_MS: f64 = 500.0;
const CERTIFICATE_NOTICE_S: u64 = 14 * 86_400;
const LARGE_FILE_BYTES: u64 = 1_000_000_000;
const LAST_REPAIR: &str = "lockstep_last_repair_timestamp_seconds";
const REPAIRS_PATH: &str = "member/repairs.json";
/// A pass over log or store that began so long before the request was not made for this examination.
const FRESH_PASS_MS: u64 = 5_000;
const NAMED_PREFIXES: usize = 3;
const SAVE: &str = "snapshot save backup.db";

struct Judge<'a> {
    view: &'a View<'a>,
    /// The members of the kept history that have booted, by name.
    members: Vec<&'a Member>,
    best: &'a Member,
    shell: &'a Shell,
    now_s: u64,
}

/// Of findings with the same severity, the first one gives the next step.
pub(super) fn judge(view: &View, shell: &Shell, now_s: u64, found: &mut Findings) {
    let judge = Judge { view, members: view.running().collect(), best: view.best, shell, now_s };
    safety::judge(view, shell, found);
    judge.alarms(found);
    for member in &judge.members {
        judge.disks(found, member);
        Judge::memory(found, member);
        judge.lag(found, member);
        judge.links(found, member);
        judge.space(found, member);
        judge.certificates(found, member);
        judge.repaired(found, member);
        judge.reported(found, member);
        judge.unexamined(found, member);
    }
    judge.refused_repairs(found);
    judge.versions(found);
    judge.backups(found);
}

impl Judge<'_> {
    fn alarms(&self, found: &mut Findings) {
        let alarms: BTreeSet<AlarmReport> = self.members.iter().flat_map(|member| member.alarms()).collect();
        for AlarmReport { alarm, member_id, .. } in &alarms {
            let listed = self.view.listed().iter().find(|listed| listed.id == *member_id);
            let meaning = match alarm.as_str() {
                "NOSPACE" => "the quota is used up, and writes fail",
                "CORRUPT" => "members have different data, and requests fail",
                _ => "see the log",
            };
            let (name, text) = (listed.map_or("", Listed::name), format!("The alarm {alarm} is raised: {meaning}."));
            let finding = found.add(Critical, "alarms", name, &text);
            if alarm == "NOSPACE" {
                self.shrink(finding);
            } else if alarm == "CORRUPT" {
                finding.is_planned = true;
                if listed.is_some() || !self.view.cluster.data.different.is_empty() {
                    continue;
                }
                if self.view.cluster.data.compared_at.is_none() && self.view.voters().count() > 1 {
                    finding.cure("Make sure that the hashes are equal", self.ctl("endpoint hashkv --cluster"));
                }
            }
            finding.run("Disarm the alarm", self.ctl("alarm disarm"));
        }
    }

    fn repaired(&self, found: &mut Findings, member: &Member) {
        let told = member.status.facts.repair_age_ms.map(|age_ms| ("", self.now_s.saturating_sub(age_ms / 1_000)));
        let last = member.series(LAST_REPAIR).into_iter().max_by_key(|(_, at_s)| *at_s).or(told);
        let Some((labels, at_s)) = last.filter(|(_, at_s)| self.now_s.saturating_sub(*at_s) < RECENT_REPAIR_S) else {
            return;
        };
        let kind = if labels.is_empty() { String::new() } else { format!(" ({})", label(labels, "kind")) };
        let text = format!("It has repaired itself{kind} at {}. Its disk may be failing.", utc(at_s));
        let finding = found.add(Warning, "damage", member.name(), &text);
        let advice = "Look for errors of the disk with dmesg and smartctl";
        let Some(note) = member.settings().data_dir.as_ref().filter(|dir| dir.is_absolute()) else {
            finding.advise(advice);
            return;
        };
        let note = note.join(REPAIRS_PATH);
        let command = format!("[ ! -e {0} ] || mv {0} {1}", quoted(&note), quoted(note.with_extension("checked")));
        finding
            .cure
            .push(Step::run(&format!("{advice}. If there are none, end this warning"), command).on(member.name()));
    }

    /// Repairs that the flags promise, and that the members would refuse.
    fn refused_repairs(&self, found: &mut Findings) {
        let statuses = || self.members.iter().map(|member| &member.status).filter(|_| self.view.listed().len() > 1);
        let mut promising =
            statuses().filter(|status| status.facts.settings.auto_repair || status.facts.settings.auto_rejoin);
        if let Some(why) = promising.find_map(|status| status.facts.repairs_refused.as_ref()) {
            let finding = found.add(Warning, "repairs", "", &format!("A damaged member would not be repaired: {why}."));
            finding.advise("Require certificates on the peer ports, or turn --auto-repair and --auto-rejoin off");
        }
        let learners = self.view.listed().iter().filter(|listed| self.view.takes_learner_place(listed)).count();
        let limit = statuses()
            .filter(|status| status.facts.settings.auto_rejoin)
            .filter_map(|status| status.facts.settings.max_learners)
            .max();
        if limit.is_some_and(|limit| learners as u64 >= limit) && self.view.due_learners().next().is_none() {
            let text = "A voter could not replace itself, because --max-learners is reached.";
            let advice = format!("Restart the members with --max-learners={}, or remove a learner", learners + 1);
            found.add(Warning, "repairs", "", text).advise(&advice);
        }
    }

    fn disks(&self, found: &mut Findings, member: &Member) {
        let Report { full_disk, latencies, .. } = &member.status;
        if full_disk.is_some() || member.metric("lockstep_disk_full") > 0 {
            let place = full_disk.as_deref().unwrap_or("its data");
            let text = format!("The disk of {place} is full, and the member refuses writes.");
            let check = self.shell.at(&member.endpoint, "endpoint health");
            found.add(Critical, "disks", member.name(), &text).cure("Free space there; no restart is needed", check);
        } else {
            let Facts { disk_free_bytes, log_disk_free_bytes, settings, .. } = &member.status.facts;
            let of_log = log_disk_free_bytes.filter(|_| settings.wal_dir.is_some()).map(|free| ("its log", free, 0));
            let of_data = disk_free_bytes.map(|free| ("its data", free, member.store_bytes()));
            for (place, free, store_bytes) in of_data.into_iter().chain(of_log) {
                free_space(found, member.name(), place, free, store_bytes);
            }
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

    /// A snapshot of the leader needs a second key index beside the first.
    fn memory(found: &mut Findings, member: &Member) {
        let Some((heap, limit)) = member.status.facts.heap_bytes.zip(member.status.facts.memory_limit_bytes) else {
            return;
        };
        let wanted = heap.saturating_mul(2);
        if wanted > limit {
            let [heap, limit, wanted] = [heap, limit, wanted].map(human_bytes);
            let text = format!("The member uses {heap} of its memory limit of {limit}, and may need {wanted}.");
            found.add(Warning, "memory", member.name(), &text).advise("Raise the limit, or delete keys and compact");
        }
    }

    fn lag(&self, found: &mut Findings, member: &Member) {
        let Report { member_id, lag_reason, commit_index, applied_index, .. } = &member.status;
        let lagging = member.series("lockstep_lagging").into_iter().find(|(_, value)| *value > 0);
        let listed = self.view.listed().iter().find(|listed| listed.id == *member_id);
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
        for peer in member.status.members.iter().filter(|peer| self.view.member(&peer.id).is_some()) {
            let text = match &peer.relayed_by {
                Some(via) => format!("Its direct link to {} is dead, and {via} relays.", peer.name()),
                None if peer.is_reachable == Some(false) => format!("It does not reach {}, which runs.", peer.name()),
                None => continue,
            };
            let finding =
                found.add(Warning, self.view.area(&[&peer.id, &member.status.member_id]), member.name(), &text);
            finding.cure("Check the peer URLs in both directions, and their certificates", self.ctl("member list"));
        }
    }

    fn space(&self, found: &mut Findings, member: &Member) {
        let (size, used) = (member.status.facts.db_size_bytes, member.status.db_in_use_bytes);
        let quota = quota(member);
        let has_alarm = member.alarms().iter().any(|alarm| alarm.alarm == "NOSPACE");
        if is_near_quota(member) && !has_alarm {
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
            finding.run("Defragment it", self.shell.at(&member.endpoint, "defrag"));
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
            let advice = "If that port has certificates from kubeadm or `lockstepctl pki`, restart it with \
                --peer-cert-allowed-hostname=localhost. Otherwise use the flags that its log names for the peer port";
            finding.cure(advice, self.ctl("doctor"));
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
            let severity = if problem.severity == report::Severity::Critical { Critical } else { Warning };
            let check = |command| self.shell.at(&member.endpoint, command);
            match problem.code {
                Some(Code::AuditFails) => {
                    found
                        .add(severity, "disks", name, text)
                        .cure("Make its --audit-log writable again", check("doctor"));
                }
                Some(Code::BackupFails) => {
                    let finding = found.add(severity, "backups", name, text);
                    finding.cure("Check its --backup-dir, then take a backup", self.ctl("backups now"));
                }
                Some(Code::ArchiveFails | Code::ArchiveBehind) => {
                    let finding = found.add(severity, "backups", name, text);
                    let leading_etcd = self.members.iter().find(|member| member.leads() && member.is_etcd());
                    match leading_etcd.filter(|_| problem.code == Some(Code::ArchiveBehind)) {
                        Some(etcd) if self.view.votes(member) => finding.cure(
                            "Nothing is archived while an etcd is the leader, so transfer the leadership",
                            self.shell.at(&etcd.endpoint, &format!("move-leader {}", quoted(&member.status.member_id))),
                        ),
                        Some(_) => {
                            finding.advise("Nothing is archived while an etcd is the leader, so finish the migration")
                        }
                        None => finding
                            .cure("Check the bucket of its --archive-url", "lockstepctl archive verify URL".to_owned()),
                    };
                    finding.cure("Until the archive works, save snapshots", self.ctl(SAVE));
                }
                Some(Code::SlowWatcher) => {
                    let finding = found.add(severity, "clients", name, text);
                    finding.cure("Restart that client, or let it read faster", check("top --callers"));
                }
                Some(Code::Other) | None if member.has_page() => {
                    found
                        .add(Warning, "versions", name, text)
                        .advise("Repeat this with the lockstepctl of its release");
                }
                // The fields of the page tell more.
                _ => {}
            }
        }
    }

    fn unexamined(&self, found: &mut Findings, member: &Member) {
        let (name, status) = (member.name(), &member.status);
        let (of_page, of_release) = ("links to peers, disk latency, backups", "history, files, free disk space");
        if member.is_etcd() {
            return found.skip(name, &format!("damage, certificates, {of_release}, {of_page}"), "it is an etcd");
        }
        if status.problems.iter().any(|problem| problem.code == Some(Code::NeedsRoot)) {
            let finding = found.add(Warning, "access", name, "This user may not open its status page.");
            finding.advise("Repeat this with --user and a user with the role root");
            found.skip(name, &format!("{of_release}, {of_page}"), "that needs the role root");
        } else if !member.has_page() {
            found.skip(name, of_page, "its status page is off, or needs --user");
        }
        let ages_ms = [status.facts.log_verified_age_ms, status.facts.store_verified_age_ms];
        let is_old = |age_ms: Option<u64>| age_ms > Some(FRESH_PASS_MS + member.verified_ms);
        let old =
            Vec::from_iter(["log", "store file"].into_iter().zip(ages_ms).filter(|it| is_old(it.1)).map(|it| it.0));
        if let Some(age_ms) = ages_ms.into_iter().flatten().max().filter(|_| !old.is_empty()) {
            found.skip(name, &old.join(", "), &format!("it was last verified {} s ago", age_ms / 1_000));
        }
        match ages_ms {
            [None, _] if member.has_page() || member.page.archive.is_some() => {
                found.skip(name, of_release, "its release does not tell them");
            }
            [Some(_), None] => found.skip(name, "store file", "it is being verified"),
            _ => {}
        }
        if member.metrics.is_empty() {
            let check = self.shell.at(&member.endpoint, "pki check");
            found
                .add(Warning, "access", name, "Its page /metrics could not be read.")
                .cure("Check its certificate", check);
            found.skip(name, "certificates", "its metrics could not be read");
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
        let lacks = |status: &Report| status.backups.is_none() && status.archive.is_none();
        if self.best.runs() && self.members.iter().all(|member| member.has_page() && lacks(&member.status)) {
            let finding = found.add(Info, "backups", "", "No member takes scheduled backups or keeps an archive.");
            finding.cure("Set --backup-dir or --archive-url, or save snapshots regularly", self.ctl(SAVE));
        } else if self.view.kept.began() == "empty" && self.view.kept.revision() == 1 && !lacks(&self.best.status) {
            found
                .add(Info, "backups", "", "The cluster began empty, and no key has been written.")
                .advise("If it has lost its data: stop all members, move their directories aside, and repeat this");
        }
    }

    /// Adds the steps that get the data below the quota.
    fn shrink(&self, finding: &mut Finding) {
        let revision = self.best.revision();
        if revision as u64 > self.best.metric("etcd_debugging_mvcc_compact_revision") {
            self.name_largest(finding);
            finding.run("Compact the history", self.ctl(&format!("compaction --physical {revision}")));
            finding.loss.add(&format!("The values that keys had before revision {revision}."));
        } else if self.members.iter().any(|member| is_near_quota(member)) {
            let advice = "The keys alone take the space: delete some, or raise --quota-backend-bytes on all members";
            let largest = self.largest_key().map(|text| format!(" ({text})")).unwrap_or_default();
            if self.best.is_etcd() {
                finding.advise(advice)
            } else {
                finding.cure(&format!("{advice}{largest}"), self.ctl("du"))
            };
        }
        if self.members.iter().any(|member| member.is_etcd()) {
            finding.run("Defragment, because etcd's quota counts free pages", self.ctl("defrag --cluster"));
        }
    }

    /// A compaction destroys the evidence of what has filled the store.
    fn name_largest(&self, finding: &mut Finding) {
        let largest = self.best.status.callers.largest.iter().filter(|it| it.total_bytes > 0).take(NAMED_PREFIXES);
        let largest = largest.map(|it| {
            let name = if it.name.is_empty() { "(no folder)" } else { &it.name };
            usage(name, it.total_bytes, it.history_bytes)
        });
        let largest = Vec::from_iter(largest.chain(self.largest_key()));
        let largest = if largest.is_empty() { String::new() } else { format!(" ({})", largest.join("; ")) };
        let advice = format!("First note what has grown, which a compaction hides{largest}");
        if !self.best.is_etcd() {
            finding.run(&advice, self.ctl("du"));
        }
    }

    fn largest_key(&self) -> Option<String> {
        let key = self.view.cluster.data.largest_key.as_ref()?;
        Some(usage(&format!("the largest key, {},", key_name(&key.prefix)), key.total_bytes, key.history_bytes))
    }

    /// Adds the steps for a slow member.
    fn relieve(&self, finding: &mut Finding, member: &Member, advice: &'static str) {
        finding.cure(advice, self.ctl("top --cluster"));
        let keeps_up = |other: &&Member| !other.leads() && other.status.lag_reason.is_none() && !other.is_damaged();
        let other = self.view.voters().filter_map(|listed| self.view.member(&listed.id)).find(keeps_up);
        if let Some(other) = other.filter(|_| member.leads()) {
            let command = format!("move-leader {}", quoted(&other.status.member_id));
            finding.run("Meanwhile, transfer the leadership", self.shell.at(&member.endpoint, &command));
        }
    }

    fn ctl(&self, command: &str) -> String {
        self.shell.at(&self.best.endpoint, command)
    }
}

fn quota(member: &Member) -> u64 {
    member.status.quota_bytes.unwrap_or_else(|| member.metric("etcd_server_quota_backend_bytes"))
}

pub(super) fn lacks_space(member: &Member) -> bool {
    is_near_quota(member) || member.alarms().iter().any(|alarm| alarm.alarm == "NOSPACE")
}

fn usage(name: &str, total_bytes: u64, history_bytes: u64) -> String {
    format!("{name} has {}, of which {} are history", human_bytes(total_bytes), human_bytes(history_bytes))
}

fn is_near_quota(member: &Member) -> bool {
    quota(member) > 0 && member.status.facts.db_size_bytes >= quota(member) / 100 * HIGH_QUOTA_PERCENT
}
