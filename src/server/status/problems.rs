//! What an operator should look at first. Each problem says what it means for clients, or what to do.

use std::time::Duration;

use lockstep_core::member::raft::Lag;
use lockstep_host::golang::human_bytes;
use lockstep_host::report::Severity::{Critical, Warning};
use lockstep_host::report::{Code, Listed, Problem, Report, SlowWatcher};

use crate::telemetry::audit::Audit;

const ADVICE: &str = "Run `lockstepctl doctor`.";
/// The part of the quota from which on the page warns, as the log does.
const HIGH_PERCENT: u64 = 80;
/// A member that lags further behind may need a snapshot to catch up.
const HIGH_LAG_ENTRIES: u64 = 5_000;
/// As in the alert `MemberRepaired`.
const RECENT_REPAIR_MS: u64 = 24 * 3_600_000;
const HIGH_ARCHIVE_LAG_MS: u64 = 5_000;
/// As in the alert `ArchiveUnrestorable`.
const HIGH_ARCHIVE_AGE_MS: u64 = 300_000;

/// `backup_interval` is that of scheduled backups, if there are any. The worst problems come first.
pub(super) fn problems(
    report: &Report,
    lag: Option<Lag>,
    audit: &Audit,
    backup_interval: Option<Duration>,
) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut add = |severity, code, subject: &str, text| {
        found.push(Problem { severity, code: Some(code), subject: subject.to_owned(), text });
    };
    let own = &*report.member_id;
    let voters: Vec<&Listed> = report.members.iter().filter(|member| member.role != "learner").collect();
    let (needed, reached) =
        (voters.len() / 2 + 1, voters.iter().filter(|member| member.is_reachable == Some(true)).count());
    if report.leader_id.is_none() {
        let mut text = format!("No leader for {}: writes and linearizable reads fail.", span(report.leader_age_ms));
        if reached < needed {
            text +=
                &format!(" This member reaches {reached} of {} voting members, and {needed} are needed.", voters.len());
        }
        add(Critical, Code::NoLeader, "", format!("{text} {ADVICE}"));
    }
    for stranger in &report.facts.strangers {
        let name = report
            .members
            .iter()
            .find(|member| member.id == stranger.member_id)
            .map_or(&*stranger.member_id, Listed::name);
        let severity = if report.leader_id.is_some() { Warning } else { Critical };
        add(
            severity,
            Code::OtherHistory,
            &stranger.member_id,
            format!("{name} has another history, so nothing is replicated to or from it. {ADVICE}"),
        );
    }
    if let Some(lost) = &report.facts.files_lost {
        let risk = if report.facts.are_files_replaced { "a restart uses that file" } else { "may have the last copy" };
        add(Critical, Code::FilesLost, own, format!("{lost}. This member refuses writes, and {risk}. {ADVICE}"));
    }
    if let Some(damage) = &report.facts.store_damage {
        add(Critical, Code::DamagedStore, own, format!("{damage}. A restart of this member may fail. {ADVICE}"));
    }
    if report.facts.log_damage.is_some() {
        add(
            Critical,
            Code::DamagedLog,
            own,
            format!("The log is damaged, and a restart of this member would fail. {ADVICE}"),
        );
    }
    for alarm in &report.alarms {
        let (code, advice) = match &*alarm.alarm {
            "NOSPACE" => (
                Code::SpaceAlarm,
                "the quota is used up, and writes fail until you delete or compact keys and disarm the alarm",
            ),
            "CORRUPT" => (
                Code::CorruptAlarm,
                "its data differs from that of other members, and requests fail. Run `lockstepctl doctor`",
            ),
            _ => (Code::Other, "see the log"),
        };
        add(Critical, code, &alarm.member_id, format!("Alarm {} of {}: {advice}.", alarm.alarm, alarm.member_name));
    }
    if report.damaged_rows > 0 {
        let advice = format!("The log names the keys, and says why no peer has helped. {ADVICE}");
        add(
            Critical,
            Code::DamagedRows,
            own,
            format!("The store is damaged, and requests that need the lost data fail. {advice}"),
        );
    }
    if let Some(age_ms) = report.facts.repair_age_ms.filter(|age_ms| *age_ms < RECENT_REPAIR_MS) {
        add(
            Warning,
            Code::Repaired,
            own,
            format!("This member has repaired itself {} ago. Check its disk.", span(age_ms)),
        );
    }
    if let Some(place) = &report.full_disk {
        add(
            Critical,
            Code::DiskFull,
            own,
            format!("The disk is full: {place} cannot be written, and the member refuses writes."),
        );
    }
    if audit.is_failing() {
        let (severity, result) = match audit.check() {
            Ok(()) => (Warning, "lines may be lost"),
            Err(_) => (Critical, "this member refuses writes"),
        };
        add(severity, Code::AuditFails, own, format!("The audit log cannot be written: {result}."));
    }
    if let Some(lag) = lag {
        add(
            Critical,
            Code::Lagging,
            own,
            format!("This member does not keep up: {lag}. Requests to it may fail or be stale."),
        );
    }
    for member in report.members.iter().filter(|member| member.is_reachable == Some(false)) {
        let is = match member.unreachable_ms {
            Some(ms) => format!("has been unreachable for {}", span(ms)),
            None => "is unreachable".to_owned(),
        };
        let is_last_spare = report.leader_id.is_some() && member.role != "learner" && reached <= needed;
        let warning = if is_last_spare { " If one more voting member fails, writes stop." } else { "" };
        add(Warning, Code::Unreachable, &member.id, format!("{} {is}.{warning}", member.name()));
    }
    for member in report.members.iter().filter(|member| member.is_reachable == Some(true)) {
        if let Some(via) = &member.relayed_by {
            add(
                Warning,
                Code::Relayed,
                &member.id,
                format!("The direct link to {} is dead, and {via} relays.", member.name()),
            );
        }
        if let Some(lag) = member.lag_entries.filter(|lag| *lag > HIGH_LAG_ENTRIES) {
            add(Warning, Code::Behind, &member.id, format!("{} is {lag} log entries behind.", member.name()));
        }
    }
    if let Some(quota_bytes) =
        report.quota_bytes.filter(|quota| report.facts.db_size_bytes >= quota / 100 * HIGH_PERCENT)
    {
        let (size, quota) = (human_bytes(report.facts.db_size_bytes), human_bytes(quota_bytes));
        add(
            Warning,
            Code::NearQuota,
            "",
            format!("The data has {size} of a quota of {quota}. At the quota, writes fail."),
        );
    }
    if let (Some(backups), Some(interval)) = (&report.backups, backup_interval)
        && report.leader_id.as_ref() == Some(&report.member_id)
    {
        let is_late = backups.last_age_ms.is_some_and(|age| u128::from(age) > 2 * interval.as_millis());
        if backups.is_failing {
            add(Warning, Code::BackupFails, "", "The last scheduled backup has failed: see the log.".to_owned());
        } else if is_late {
            add(
                Warning,
                Code::BackupFails,
                "",
                "The last scheduled backup is older than twice --backup-interval.".to_owned(),
            );
        }
    }
    if let Some(archive) = &report.archive {
        let late = archive.lag_ms.filter(|lag_ms| *lag_ms > archive.interval_ms + HIGH_ARCHIVE_LAG_MS);
        let old = archive.restorable_age_ms.filter(|age_ms| *age_ms > archive.interval_ms + HIGH_ARCHIVE_AGE_MS);
        if archive.is_broken {
            add(Warning, Code::ArchiveFails, "", "The newest chain in the archive is broken: see the log.".to_owned());
        } else if let Some(lag_ms) = late.or(old) {
            add(
                Warning,
                Code::ArchiveBehind,
                "",
                format!("The archive lacks the writes of the last {}.", span(lag_ms)),
            );
        }
        if archive.is_failing && !archive.is_broken {
            add(
                Warning,
                Code::ArchiveFails,
                "",
                "A request to the archive has failed, or was not encrypted: see the log.".to_owned(),
            );
        }
    }
    for SlowWatcher { user, address, watches, unread_bytes, behind_ms } in &report.callers.slow_watchers {
        let user = if user.is_empty() { String::new() } else { format!(", user {user},") };
        let (time, unread) = (span(*behind_ms), human_bytes(*unread_bytes));
        let text = format!(
            "The client at {address}{user} has been behind its events for {time}: {unread} unread, watches: {watches}."
        );
        add(Warning, Code::SlowWatcher, address, text + " A compaction cancels these watches.");
    }
    found.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    found
}

/// A time span in its largest unit, such as `12 s` or `3 days`.
pub(super) fn span(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}
