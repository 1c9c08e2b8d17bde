//! The result of an examination, as text and as JSON.

use std::cmp::Reverse;

use serde::Serialize;

use super::finding::{Finding, Findings, Kind, Next, Severity, Step, Unexamined};
use crate::commands::top::plain;

const UNSETTLED: &str = "Wait for some seconds. If the finding stays, see the member's log";

/// `-w json` has these fields, and scripts rely on them.
#[derive(Serialize)]
pub(super) struct Report {
    severity: &'static str,
    examined: String,
    /// The worst come first.
    pub findings: Vec<Finding>,
    not_examined: Vec<Unexamined>,
    pub hash_revision: Option<i64>,
    pub next: Option<Next>,
    /// The command for the examination after the next step.
    pub again: Option<String>,
}

impl Report {
    /// The next step is the cure of the worst finding, or `plan` if that is responsible for it.
    pub(super) fn new(examined: &str, found: Findings, plan: Option<Next>) -> Report {
        let Findings { list: mut findings, not_examined } = found;
        findings.sort_by_key(|finding| Reverse(finding.severity));
        for finding in findings.iter_mut().filter(|finding| finding.is_planned && finding.cure.is_empty()) {
            finding.cure = plan.as_ref().map_or_else(|| vec![Step::new(Kind::Wait, UNSETTLED)], Next::all_steps);
        }
        // Without disk space or valid certificates, no other cure works.
        let is_obstacle = |finding: &&Finding| {
            finding.severity == Severity::Critical && ["disks", "space", "certificates"].contains(&finding.area)
        };
        let worst = findings.iter().find(is_obstacle).or(findings.first()).filter(|it| it.severity > Severity::Info);
        let next = match worst {
            Some(finding) if !finding.is_planned || plan.is_none() => Some(finding.next()),
            _ => plan,
        };
        let severity = worst.map_or("ok", |finding| finding.severity.name());
        Report { severity, examined: plain(examined), findings, not_examined, hash_revision: None, next, again: None }
    }

    pub(super) fn worst(&self) -> Severity {
        self.findings.first().map_or(Severity::Info, |finding| finding.severity)
    }

    pub(super) fn text(&self) -> String {
        let mut findings = String::new();
        for finding in &self.findings {
            let Finding { severity, area, member, text, .. } = finding;
            findings += &format!("{}: {area}: {}{text}\n", severity.name(), label(member));
            // Hints must not compete with the next step.
            findings.extend(finding.cure.iter().filter(|_| self.next.is_none()).map(|step| show_step("  ", step)));
        }
        let skipped = self.not_examined.iter();
        let skipped = skipped.map(|it| format!("not examined: {}{} ({})\n", label(&it.member), it.what, it.why));
        let mut next = self.next.as_ref().map(|next| show_next("next step", next)).unwrap_or_default();
        next.extend(self.again.iter().map(|again| format!("\nThen examine the cluster again:\n  {again}\n")));
        let count = |severity: Severity| self.findings.iter().filter(|finding| finding.severity == severity).count();
        let verdict = match (count(Severity::Critical), count(Severity::Warning)) {
            (0, 0) => "no problems".to_owned(),
            (critical, 1) => format!("{critical} critical, 1 warning"),
            (critical, warnings) => format!("{critical} critical, {warnings} warnings"),
        };
        let paragraphs = [findings, skipped.collect(), next, format!("examined {}: {verdict}\n", self.examined)];
        Vec::from_iter(paragraphs.into_iter().filter(|paragraph| !paragraph.is_empty())).join("\n")
    }
}

fn show_next(heading: &str, next: &Next) -> String {
    let loss = next.loss.as_ref().map_or("nothing.", |loss| &loss.text);
    let mut text = format!("{heading}: {}.\n  Lost: {loss}\n", next.summary);
    text.extend((1..).zip(&next.steps).map(|(nth, step)| show_step(&format!("  {nth}. "), step)));
    text.extend(next.otherwise.iter().map(|other| format!("\n{}", show_next(&other.condition, &other.next))));
    text
}

fn show_step(prefix: &str, step: &Step) -> String {
    let place = step.member.as_ref().map(|member| format!("On the machine of {member}: ")).unwrap_or_default();
    let flags = (step.kind == Kind::Start && !step.flags.is_empty()).then(|| plain(&step.flags.join(" ")));
    match step.command.as_ref().or(flags.as_ref()) {
        Some(line) => format!("{prefix}{place}{}:\n    {line}\n", step.advice),
        None => format!("{prefix}{place}{}.\n", step.advice),
    }
}

fn label(member: &Option<String>) -> String {
    member.as_ref().map(|member| format!("{member}: ")).unwrap_or_default()
}
