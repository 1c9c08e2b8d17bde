//! The report as one HTML page. It loads nothing, needs no script, and reloads itself.

use std::sync::LazyLock;

use lockstep_core::base64;
use lockstep_host::golang::{human_bytes, printable};
use lockstep_host::report::{ArchiveReport, BackupReport, LatencyReport, Listed, Report, Severity};
use sha2::{Digest, Sha256};

use super::callers;
use super::chart::{Chart, ms};
use super::html::Html;
use super::problems::span;

const STYLE: &str = include_str!("style.css");

/// Even if markup got into the page, a browser would run and load nothing but [`STYLE`].
pub(super) static POLICY: LazyLock<String> = LazyLock::new(|| {
    let style = base64::encode(&Sha256::digest(STYLE));
    format!(
        "default-src 'none'; style-src 'sha256-{style}'; img-src data:; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'"
    )
});

pub(super) fn html(report: &Report) -> String {
    let mut html = Html::default();
    let (class, state) = match report.severity {
        Severity::Ok => ("ok", "Healthy"),
        Severity::Warning => ("warning", "Needs attention"),
        Severity::Critical if report.leader_id.is_none() => ("critical", "No leader"),
        Severity::Critical => ("critical", "In trouble"),
    };
    html.raw("<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\">");
    html.raw("<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">");
    html.raw("<meta name=\"color-scheme\" content=\"light dark\"><meta http-equiv=\"refresh\" content=\"10\">");
    html.raw("<link rel=\"icon\" href=\"data:,\"><title>").text(state).raw(" · ").text(&report.member_name);
    html.raw("</title><style>").raw(STYLE).raw("</style></head><body>");
    html.raw("<header class=\"").text(class).raw("\"><h1>").text(state).raw("</h1><p>");
    leader(&mut html, report);
    html.raw(" This member: <bdi>").text(&report.member_name).raw("</bdi>. Time: ").text(clock(&report.time));
    html.raw(" UTC.</p></header><main>");
    problems(&mut html, report);
    members(&mut html, report);
    latencies(&mut html, report);
    html.raw("<div class=\"columns\">");
    storage(&mut html, report);
    backups(&mut html, report.backups.as_ref());
    archive(&mut html, report.archive.as_ref());
    html.raw("</div>");
    callers::draw(&report.callers, &mut html);
    slow_requests(&mut html, report);
    html.raw("</main><footer>Lockstep ").text(lockstep_core::VERSION).raw(" · cluster ").text(&report.cluster_id);
    html.raw(" · term ").text(report.raft_term).raw(" · log entry ").text(report.applied_index);
    html.raw(" · <a href=\"status.json\">JSON</a></footer></body></html>\n");
    html.finish()
}

fn leader(html: &mut Html, report: &Report) {
    let age = span(report.leader_age_ms);
    match (report.leader(), &report.leader_id) {
        (Some(leader), _) => html.raw("Leader: <bdi>").text(leader.name()).raw("</bdi>, for ").text(age).raw("."),
        // A member that has just joined does not know the others yet.
        (None, Some(id)) => html.raw("Leader: ").text(id).raw(", for ").text(age).raw("."),
        (None, None) => html.raw("There has been no leader for ").text(age).raw("."),
    };
}

fn problems(html: &mut Html, report: &Report) {
    if report.problems.is_empty() {
        return;
    }
    html.raw("<ul class=\"problems\">");
    for problem in &report.problems {
        html.raw(if problem.severity == Severity::Critical { "<li class=\"critical\">" } else { "<li>" });
        html.text(&problem.text).raw("</li>");
    }
    html.raw("</ul>");
}

fn members(html: &mut Html, report: &Report) {
    html.raw("<section><h2>Members</h2><table><thead><tr><th>Name</th><th>Role</th><th>State</th>");
    html.raw("<th class=\"number\">Entries behind</th></tr></thead><tbody>");
    for member in &report.members {
        let is_local = member.id == report.member_id;
        let role = if member.is_replica { "replica" } else { &member.role };
        html.raw("<tr><td><bdi>");
        match page_of(member).filter(|_| !is_local) {
            Some(url) => html.raw("<a href=\"").text(url).raw("/status\">").text(member.name()).raw("</a>"),
            None => html.text(member.name()),
        };
        html.raw("</bdi><small>").text(&member.id).raw("</small></td><td>").text(role).raw("</td><td>");
        match member.unreachable_ms {
            _ if is_local => html.raw("this member"),
            _ if let Some(via) = &member.relayed_by => {
                html.raw("<strong>only through</strong> <bdi>").text(via).raw("</bdi>")
            }
            _ if member.is_reachable == Some(true) => html.raw("reachable"),
            Some(age) => html.raw("<strong>unreachable</strong> for ").text(span(age)),
            None => html.raw("<strong>unreachable</strong>"),
        };
        html.raw("</td><td class=\"number\">");
        match member.lag_entries {
            Some(lag) => html.text(lag),
            None => html.raw("–"),
        };
        html.raw("</td></tr>");
    }
    html.raw("</tbody></table>");
    let is_told_by_other = report.leader_id.as_ref().is_some_and(|leader| *leader != report.member_id);
    if let Some(leader) = report.leader().filter(|_| is_told_by_other) {
        html.raw("<p class=\"dim\">Only the leader, <bdi>").text(leader.name());
        html.raw("</bdi>, knows how far the others are behind.</p>");
    }
    html.raw("</section>");
}

/// The member's own page, if a browser can open it.
fn page_of(member: &Listed) -> Option<&str> {
    let is_web = |url: &&String| url.starts_with("http://") || url.starts_with("https://");
    member.client_urls.iter().find(is_web).map(|url| url.trim_end_matches('/'))
}

fn latencies(html: &mut Html, report: &Report) {
    let points = |of: fn(&LatencyReport) -> (Option<f64>, Option<f64>)| {
        let point = |latency: &LatencyReport| (latency.age_ms, of(latency).0, of(latency).1);
        report.latencies.iter().map(point).collect()
    };
    html.raw("<section><h2>Latency</h2><div class=\"columns\">");
    let fsync = Chart {
        title: "Log, fsync",
        points: points(|latency| (latency.fsync_p50_ms, latency.fsync_p99_ms)),
        resolution_ms: 1.0,
        least_scale_ms: 10.0,
    };
    fsync.draw(html);
    let apply = Chart {
        title: "Store, applying an entry",
        points: points(|latency| (latency.apply_p50_ms, latency.apply_p99_ms)),
        resolution_ms: 0.1,
        least_scale_ms: 1.0,
    };
    apply.draw(html);
    html.raw("</div></section>");
}

fn storage(html: &mut Html, report: &Report) {
    html.raw("<section><h2>Data</h2><p>").text(human_bytes(report.facts.db_size_bytes));
    if let Some(quota_bytes) = report.quota_bytes {
        let percent = report.facts.db_size_bytes as f64 * 100.0 / quota_bytes.max(1) as f64;
        html.raw(" of ").text(human_bytes(quota_bytes)).raw(" (").text(format!("{percent:.1} %")).raw(")</p>");
        html.raw("<svg class=\"bar\" viewBox=\"0 0 100 1\" preserveAspectRatio=\"none\" aria-hidden=\"true\">");
        html.raw("<rect class=\"all\" width=\"100\" height=\"1\"/><rect height=\"1\" width=\"");
        html.text(format!("{:.2}", percent.min(100.0))).raw("\"/></svg>");
    } else {
        html.raw(", without a quota</p>");
    }
    html.raw("<p>");
    if report.alarms.is_empty() {
        html.raw("No alarm");
    }
    for (at, alarm) in report.alarms.iter().enumerate() {
        html.raw(if at == 0 { "" } else { ", " }).raw("<strong>").text(&alarm.alarm).raw("</strong> of <bdi>");
        html.text(&alarm.member_name).raw("</bdi>");
    }
    html.raw("</p></section>");
}

fn backups(html: &mut Html, backups: Option<&BackupReport>) {
    html.raw("<section><h2>Scheduled backups</h2><p>");
    match backups {
        None => html.raw("Off: this member runs without <code>--backup-dir</code>"),
        Some(BackupReport { last_time: Some(time), last_age_ms: Some(age), last_size_bytes, files, .. }) => {
            html.text(span(*age)).raw(" ago, with ").text(human_bytes(*last_size_bytes));
            html.raw("</p><p class=\"dim\">").text(time.replace('T', " ").trim_end_matches('Z'));
            html.raw(" UTC. Backups in the folder of this member: ").text(files)
        }
        Some(_) => html.raw("None yet in the folder of this member. The leader takes them"),
    };
    html.raw("</p></section>");
}

fn archive(html: &mut Html, archive: Option<&ArchiveReport>) {
    html.raw("<section><h2>Archive</h2><p>");
    let Some(archive) = archive else {
        html.raw("Off: this member runs without <code>--archive-url</code></p></section>");
        return;
    };
    match &archive.restorable_time {
        Some(time) => html.raw("Restorable up to ").text(time.replace('T', " ").trim_end_matches('Z')).raw(" UTC"),
        None => html.raw("Not known to be restorable"),
    };
    html.raw("</p><p class=\"dim\">");
    if let Some((revision, timeline)) = archive.revision.zip(archive.timeline) {
        html.raw("Revision ").text(revision).raw(", in timeline ").text(timeline).raw(".");
    }
    if let Some(time) = &archive.last_snapshot_time {
        html.raw(" Last snapshot: ").text(time.replace('T', " ").trim_end_matches('Z')).raw(" UTC.");
    }
    html.raw("</p></section>");
}

fn slow_requests(html: &mut Html, report: &Report) {
    html.raw("<section><h2>Last slow requests</h2>");
    if report.slow_requests.is_empty() {
        html.raw("<p class=\"dim\">None since this member has started</p></section>");
        return;
    }
    html.raw("<p class=\"dim\">When they ended, how long they took, and the stage that took most of the time</p>");
    html.raw("<ol class=\"slow\">");
    for slow in &report.slow_requests {
        html.raw("<li><span>").text(clock(&slow.time)).raw("</span> <b>").text(ms(slow.took_ms)).raw("</b> <span>");
        html.text(&slow.stage).raw("</span> <code>").text(&slow.method).raw(" ").text(&slow.request).raw("</code>");
        if !(slow.user.is_empty() && slow.address.is_empty()) {
            html.raw("<em>from <bdi>")
                .text(printable(slow.user.as_bytes()))
                .raw("</bdi> ")
                .text(&slow.address)
                .raw("</em>");
        }
        if let Some(error) = &slow.error {
            html.raw("<em>").text(error).raw("</em>");
        }
        html.raw("</li>");
    }
    html.raw("</ol></section>");
}

/// The time of day in a text such as `2026-11-22T07:59:16Z`.
fn clock(time: &str) -> &str {
    time.split('T').nth(1).unwrap_or_default().trim_end_matches('Z')
}
