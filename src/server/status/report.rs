//! Collects what a member reports about its cluster and itself.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lockstep_core::calendar;
use lockstep_core::member::membership::{Member, Membership, replica};
use lockstep_host::report::{
    AlarmReport, ArchiveReport, BackupReport, LatencyReport, Listed, Report, Severity, SlowReport,
};

use super::latencies::{self, Point, Quantiles};
use super::problems::problems;
use super::{Status, callers};
use crate::http::facts::{facts, lag_entries};
use crate::jobs::archive::{Archiving, Health};
use crate::node::Clearance;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::slow_requests::SlowRequest;

impl Status {
    fn leader_age(&self, leader: u64) -> u64 {
        let (known, since) = *self.leader.lock();
        // This task has not heard of the newest leader yet.
        if known == leader { ms(since.elapsed()) } else { 0 }
    }

    fn members(&self, membership: &Membership) -> Vec<Listed> {
        let (node, raft) = (&self.node, self.node.shown_status());
        let report = |member: &Member| {
            let (is_local, via) = (member.id == node.member_id, node.cluster.via(member.id));
            let (is_reachable, since) = match self.transport.activity(member.id) {
                _ if is_local || via.is_some() => (true, None),
                Some((is_reachable, since)) => (is_reachable, Some(since)),
                None => (false, None),
            };
            Listed {
                name: if is_local && !member.is_started() { self.settings.name.clone() } else { member.name.clone() },
                role: match (member.id == raft.leader, member.is_learner) {
                    (true, _) => "leader",
                    (_, true) => "learner",
                    _ => "follower",
                }
                .to_owned(),
                is_replica: if is_local { node.is_replica() } else { replica::is_replica(membership, member.id) },
                is_reachable: Some(is_reachable),
                reachable_ms: since.filter(|_| is_reachable).map(|since| ms(since.elapsed())),
                unreachable_ms: since.filter(|_| !is_reachable).map(|since| ms(since.elapsed())),
                relayed_by: via.map(|via| membership.member(via).map_or_else(|| hex(via), Member::shown)),
                lag_entries: lag_entries(node, member.id, is_reachable),
                ..Listed::of(membership, member)
            }
        };
        membership.members().map(report).collect()
    }
}

/// The time that the latencies cover, in milliseconds.
pub(super) const COVERED_MS: u64 = latencies::COVERED.as_secs() * 1_000;

fn hex(id: u64) -> String {
    format!("{id:x}")
}

fn utc(unix_s: u64) -> String {
    format!("{}Z", calendar::of_unix(unix_s as i64))
}

fn ms(duration: Duration) -> u64 {
    duration.as_millis() as u64
}

/// With microseconds. More digits would only make the JSON longer.
fn rounded_ms(seconds: f64) -> f64 {
    (seconds * 1e6).round() / 1e3
}

pub(super) async fn report(status: &Status) -> Report {
    let node = &status.node;
    let metrics = &node.telemetry.metrics;
    status.largest.clone().refresh(node).await;
    let (raft, view, membership) = (node.shown_status(), node.newest(Clearance::MEMBER), node.membership());
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let name = |id: u64| membership.member(id).map_or_else(|| hex(id), |member| member.shown());
    let alarms = node.raised_alarms();
    let alarms = alarms.iter().map(|alarm| AlarmReport {
        alarm: alarm.alarm().as_str_name().to_owned(),
        member_id: hex(alarm.member_id),
        member_name: name(alarm.member_id),
    });
    let mut report = Report {
        time: utc(now_s),
        severity: Severity::Ok,
        problems: Vec::new(),
        version: Some(lockstep_core::VERSION.to_owned()),
        cluster_id: hex(node.cluster_id),
        member_id: hex(node.member_id),
        member_name: status.settings.name.clone(),
        leader_id: (raft.leader != 0).then(|| hex(raft.leader)),
        leader_age_ms: status.leader_age(raft.leader),
        raft_term: raft.term,
        commit_index: raft.commit,
        applied_index: view.applied_index(),
        members: status.members(&membership),
        db_in_use_bytes: view.size_in_use_bytes(),
        quota_bytes: node.quota_bytes().filter(|_| !node.is_replica()),
        full_disk: node.space.disk().lacking().map(|(_, place)| place),
        damaged_rows: node.newest(Clearance::MEMBER).known_damage() as u64,
        facts: facts(node, &status.transport, &status.settings),
        lag_reason: node.lag().map(|lag| lag.name().to_owned()),
        alarms: alarms.collect(),
        backups: status.backups.as_ref().map(|backups| of_backups(metrics, now_s, backups.is_failing())),
        archive: status.archive.as_deref().map(|archive| of_archive(archive, now_s)),
        latencies: status.latencies.points(metrics).iter().map(of_latency).collect(),
        slow_requests: node.telemetry.slow.last().into_iter().rev().map(of_request).collect(),
        callers: callers::report(node, &status.largest, &status.laggards),
    };
    report.problems =
        problems(&report, node.lag(), &node.telemetry.audit, status.backups.as_ref().map(|backups| backups.interval()));
    report.severity = report.problems.iter().map(|problem| problem.severity).max().unwrap_or(Severity::Ok);
    report
}

/// The error and the URL stay in the log: they can name accounts and hosts.
fn of_archive(archive: &Archiving, now_s: u64) -> ArchiveReport {
    let Health { state, restorable_unix_ms, is_broken } = archive.health();
    ArchiveReport {
        timeline: state.timeline,
        revision: state.restorable.map(|moment| moment.revision),
        restorable_time: restorable_unix_ms.map(|unix_ms| utc(unix_ms / 1_000)),
        is_broken,
        restorable_age_ms: restorable_unix_ms.map(|unix_ms| unix_ms.abs_diff(now_s * 1_000)),
        lag_ms: state.lag_ms,
        last_snapshot_time: state.snapshot_unix_ms.map(|unix_ms| utc(unix_ms / 1_000)),
        is_failing: state.error.is_some(),
        interval_ms: archive.setup.interval_ms,
    }
}

/// The metrics of scheduled backups know the newest one, so that no report waits for a disk.
fn of_backups(metrics: &Metrics, now_s: u64, is_failing: bool) -> BackupReport {
    let number = |gauge: &prometheus::IntGauge| u64::try_from(gauge.get()).unwrap_or_default();
    let last_s = Some(number(&metrics.backup_last_success_s)).filter(|last_s| *last_s != 0);
    BackupReport {
        last_time: last_s.map(utc),
        last_age_ms: last_s.map(|last_s| now_s.saturating_sub(last_s) * 1_000),
        last_size_bytes: number(&metrics.backup_last_bytes),
        files: number(&metrics.backup_files),
        is_failing,
    }
}

fn of_latency(point: &Point) -> LatencyReport {
    let p50 = |of: Option<Quantiles>| of.map(|of| rounded_ms(of.p50_s));
    let p99 = |of: Option<Quantiles>| of.map(|of| rounded_ms(of.p99_s));
    LatencyReport {
        age_ms: ms(Instant::now().saturating_duration_since(point.ended)),
        fsync_p50_ms: p50(point.fsync),
        fsync_p99_ms: p99(point.fsync),
        apply_p50_ms: p50(point.apply),
        apply_p99_ms: p99(point.apply),
    }
}

fn of_request(request: SlowRequest) -> SlowReport {
    let SlowRequest { ended, took, stage, user, address, method, request, error } = request;
    let time = utc(ended.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    SlowReport {
        time,
        took_ms: rounded_ms(took.as_secs_f64()),
        stage: stage.name().to_owned(),
        user,
        address,
        method,
        request,
        error,
    }
}
