//! Findings, and the commands in their cures. Names, paths and errors come from others, so control characters are
//! escaped in texts, and each of them is quoted as one word in commands.

use std::cmp::Reverse;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use serde::Serialize;

use crate::commands::top::plain;
use crate::commands::undo::{global_flags, word};
use crate::flags::Flags;

/// A repair within this time suggests that the disk is failing.
pub(super) const RECENT_REPAIR_S: u64 = 86_400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    /// Does not change the exit code.
    Info,
    /// Clients are served, but something needs attention.
    Warning,
    /// Requests fail, data is damaged, or the member cannot start.
    Critical,
}

/// `-w json` has these fields, and scripts rely on them.
#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub severity: Severity,
    pub area: &'static str,
    /// `None` if the finding is about the whole cluster, or the member is not known.
    pub member: Option<String>,
    pub text: String,
    pub cure: Vec<Step>,
}

#[derive(Debug, Serialize)]
pub(super) struct Step {
    pub advice: &'static str,
    pub command: Option<String>,
}

#[derive(Default)]
pub(super) struct Findings(Vec<Finding>);

/// Writes commands for the shell in which `doctor` was run.
#[derive(Default)]
pub(super) struct Shell {
    /// The global flags of the command line, without secrets and endpoints. Each has a blank before it.
    pub flags: String,
    /// Whether `ETCDCTL_ENDPOINTS` is set. Commands refuse `--endpoints` beside it.
    pub has_variable: bool,
}

impl Severity {
    pub(super) fn name(self) -> &'static str {
        match self {
            Severity::Info => "info",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

impl Finding {
    pub(super) const HEAD: [&'static str; 5] = ["severity", "area", "member", "finding", "cure"];

    pub(super) fn cure(&mut self, advice: &'static str, command: String) -> &mut Finding {
        self.cure.push(Step { advice, command: Some(command) });
        self
    }

    /// Adds a step for which there is no command.
    pub(super) fn advise(&mut self, advice: &'static str) -> &mut Finding {
        self.cure.push(Step { advice, command: None });
        self
    }

    pub(super) fn paragraph(&self) -> String {
        let member = self.member.as_ref().map(|member| format!("{member}: ")).unwrap_or_default();
        let mut text = format!("{}: {}: {member}{}\n", self.severity.name(), self.area, self.text);
        for step in &self.cure {
            text += &match &step.command {
                Some(command) => format!("  {}:\n    {command}\n", step.advice),
                None => format!("  {}.\n", step.advice),
            };
        }
        text
    }

    pub(super) fn row(&self) -> Vec<String> {
        let step = |step: &Step| match &step.command {
            Some(command) => format!("{}: {command}", step.advice),
            None => step.advice.to_owned(),
        };
        let cure = self.cure.iter().map(step).collect::<Vec<_>>().join("\n");
        let member = self.member.clone().unwrap_or_default();
        vec![self.severity.name().to_owned(), self.area.to_owned(), member, self.text.clone(), cure]
    }
}

impl Findings {
    /// `member` is empty if the finding is about no single member.
    pub(super) fn add(&mut self, severity: Severity, area: &'static str, member: &str, text: &str) -> &mut Finding {
        let member = (!member.is_empty()).then(|| plain(member));
        self.0.push(Finding { severity, area, member, text: plain(text), cure: Vec::new() });
        self.0.last_mut().expect("it was just added")
    }

    /// The worst findings come first.
    pub(super) fn sorted(mut self) -> Vec<Finding> {
        self.0.sort_by_key(|finding| Reverse(finding.severity));
        self.0
    }
}

impl Shell {
    /// Must be called before variables have set flags: a flag beside its variable is refused.
    pub(super) fn of(flags: &Flags) -> Shell {
        Shell {
            flags: global_flags(flags, &["endpoints", "discovery-srv", "discovery-srv-name"]),
            has_variable: std::env::var_os("ETCDCTL_ENDPOINTS").is_some(),
        }
    }

    /// A command for the member at `endpoint`.
    pub(super) fn at(&self, endpoint: &str, command: &str) -> String {
        match self.has_variable {
            true => format!("ETCDCTL_ENDPOINTS={} lockstepctl{} {command}", quoted(endpoint), self.flags),
            false => format!("lockstepctl --endpoints={}{} {command}", quoted(endpoint), self.flags),
        }
    }

    /// A command for a cluster whose endpoints the user has to name, unless the variable does.
    pub(super) fn at_peers(&self, command: &str) -> String {
        if self.has_variable { format!("lockstepctl{} {command}", self.flags) } else { self.at("PEER", command) }
    }
}

/// A text or a path as one word for a shell.
pub(super) fn quoted(text: impl AsRef<OsStr>) -> String {
    word(text.as_ref().as_bytes())
}
