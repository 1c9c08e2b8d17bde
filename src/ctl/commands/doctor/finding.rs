//! Findings, and the commands in their cures. Names, paths and errors come from others, so control characters are
//! escaped in texts, and each of them is quoted as one word in commands.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use lockstep_core::member::repair::DOCTOR;
use serde::Serialize;

use crate::commands::top::plain;
use crate::commands::undo::{global_flags, word};
use crate::flags::Flags;

/// A repair within this time suggests that the disk is failing.
pub(super) const RECENT_REPAIR_S: u64 = 86_400;
pub(super) const RENEW: &str = "Renew the file in its --cert-file where the CA's key is; the member needs no restart";
pub(super) const CREDENTIALS: &str = "Repeat this with the --cacert, --cert, --key or --user of root";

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
    #[serde(skip)]
    pub loss: Loss,
    /// The plan for the whole cluster, if there is one, takes precedence over the cure.
    #[serde(skip)]
    pub is_planned: bool,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Step {
    pub advice: String,
    pub command: Option<String>,
    pub kind: Kind,
    /// On whose machine the step is taken: a name, or the peer URL of a member without one. `None` is any machine.
    pub member: Option<String>,
    /// What a start needs beside the member's usual flags, or in their place.
    pub flags: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    /// The command is complete, and is all that must be done.
    Run,
    Start,
    Stop,
    Wait,
    /// Needs a person. A command only helps, and may have a placeholder.
    Manual,
}

/// The one thing to do now.
#[derive(Debug, Serialize)]
pub(super) struct Next {
    pub summary: String,
    pub loss: Option<Loss>,
    pub steps: Vec<Step>,
    /// Depends on something that only the operator can find out.
    pub otherwise: Option<Box<Otherwise>>,
}

#[derive(Debug, Serialize)]
pub(super) struct Otherwise {
    pub when: When,
    pub condition: String,
    #[serde(flatten)]
    pub next: Next,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum When {
    /// The machines of the members to start are gone.
    Lost,
    /// The step has not helped.
    Lasts,
    /// The history that the step keeps was given up on purpose.
    Unwanted,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Loss {
    pub text: String,
    pub after_revision: Option<i64>,
    /// The members whose data is given up, as far as no other member has it.
    pub only_at: Vec<String>,
    #[serde(rename = "unreadable")]
    pub is_unreadable: bool,
}

#[derive(Serialize)]
pub(super) struct Unexamined {
    pub member: Option<String>,
    pub what: String,
    pub why: String,
}

#[derive(Default)]
pub(super) struct Findings {
    pub list: Vec<Finding>,
    pub not_examined: Vec<Unexamined>,
}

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

    /// Adds a step that a command carries out.
    pub(super) fn run(&mut self, advice: &str, command: String) -> &mut Finding {
        self.cure.push(Step::run(advice, command));
        self
    }

    /// Adds a step with which a command helps.
    pub(super) fn cure(&mut self, advice: &str, command: String) -> &mut Finding {
        self.cure.push(Step { kind: Kind::Manual, ..Step::run(advice, command) });
        self
    }

    /// Adds a step for which there is no command.
    pub(super) fn advise(&mut self, advice: &str) -> &mut Finding {
        self.cure.push(Step::new(Kind::Manual, advice));
        self
    }

    pub(super) fn next(&self) -> Next {
        let member = self.member.as_ref().map(|member| format!(" of {member}")).unwrap_or_default();
        Next::new(format!("Cure the finding \"{}\"{member}", self.area), self.cure.clone()).losing(self.loss.clone())
    }

    pub(super) fn row(&self) -> Vec<String> {
        let step = |step: &Step| {
            let flags = (!step.flags.is_empty()).then(|| plain(&step.flags.join(" ")));
            let parts = [step.member.clone(), Some(step.advice.clone()), step.command.clone(), flags];
            Vec::from_iter(parts.into_iter().flatten()).join(": ")
        };
        let cure = self.cure.iter().map(step).collect::<Vec<_>>().join("\n");
        let member = self.member.clone().unwrap_or_default();
        vec![self.severity.name().to_owned(), self.area.to_owned(), member, self.text.clone(), cure]
    }
}

impl Step {
    pub(super) fn new(kind: Kind, advice: &str) -> Step {
        Step { advice: plain(advice), command: None, kind, member: None, flags: Vec::new() }
    }

    pub(super) fn run(advice: &str, command: String) -> Step {
        Step { command: Some(command), ..Step::new(Kind::Run, advice) }
    }

    pub(super) fn start(member: &str, flags: Vec<String>) -> Step {
        let advice = if flags.is_empty() { "Start the member" } else { "Start the member, this time with these flags" };
        Step { flags, ..Step::new(Kind::Start, advice).on(member) }
    }

    pub(super) fn on(self, member: &str) -> Step {
        Step { member: named(member), ..self }
    }

    pub(super) fn noting(self, sentence: &str) -> Step {
        Step { advice: format!("{}. {sentence}", self.advice), ..self }
    }
}

impl Next {
    pub(super) fn new(summary: String, steps: Vec<Step>) -> Next {
        Next { summary: plain(&summary), loss: None, steps, otherwise: None }
    }

    pub(super) fn losing(self, loss: Loss) -> Next {
        Next { loss: Some(loss).filter(|loss| !loss.text.is_empty()), ..self }
    }

    pub(super) fn or(self, when: When, condition: &str, next: Next) -> Next {
        Next { otherwise: Some(Box::new(Otherwise { when, condition: plain(condition), next })), ..self }
    }

    /// The steps as the cure of a finding, with the loss and the condition as advice.
    pub(super) fn all_steps(&self) -> Vec<Step> {
        let loss = self.loss.iter().map(|loss| Step::new(Kind::Manual, &format!("Lost: {}", loss.text)));
        let mut steps = Vec::from_iter(loss.chain(self.steps.clone()));
        if let Some(otherwise) = &self.otherwise {
            steps.push(Step::new(Kind::Manual, &format!("{}, go on", otherwise.condition)));
            steps.extend(otherwise.next.all_steps());
        }
        steps
    }
}

impl Loss {
    pub(super) fn add(&mut self, sentence: &str) {
        self.text = format!("{} {}", self.text, plain(sentence)).trim_start().to_owned();
    }
}

impl Findings {
    /// `member` is empty if the finding is about no single member.
    pub(super) fn add(&mut self, severity: Severity, area: &'static str, member: &str, text: &str) -> &mut Finding {
        // Errors end with the advice that has led here.
        let text = text.replace(&format!("; {DOCTOR}"), "");
        let (member, text, cure, loss) = (named(member), plain(&text), Vec::new(), Loss::default());
        self.list.push(Finding { severity, area, member, text, cure, loss, is_planned: false });
        self.list.last_mut().expect("it was just added")
    }

    /// Adds a finding that the plan for the whole cluster cures.
    pub(super) fn plan(&mut self, severity: Severity, area: &'static str, member: &str, text: &str) -> &mut Finding {
        let finding = self.add(severity, area, member, text);
        finding.is_planned = true;
        finding
    }

    pub(super) fn skip(&mut self, member: &str, what: &str, why: &str) {
        self.not_examined.push(Unexamined { member: named(member), what: what.to_owned(), why: plain(why) });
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

    /// A member knows its paths, but not how this client reaches the cluster.
    pub(super) fn if_it_exits(&self, endpoints: &[String]) -> String {
        let mut flags = self.flags.clone();
        if !self.has_variable && !endpoints.is_empty() {
            flags += &format!(" --endpoints={}", quoted(endpoints.join(",")));
        }
        let mut text = "If a member exits, run the doctor command that ends its error".to_owned();
        text.extend(self.has_variable.then_some(", with the ETCDCTL_ variables of this shell"));
        text.extend((!flags.is_empty()).then(|| format!(", and add `{}`", flags.trim_start())));
        text + ". For an etcd, give doctor its --data-dir and --name"
    }

    /// A command for the member at `endpoint`.
    pub(super) fn at(&self, endpoint: &str, command: &str) -> String {
        match self.has_variable {
            true => format!("ETCDCTL_ENDPOINTS={} lockstepctl{} {command}", quoted(endpoint), self.flags),
            false => format!("lockstepctl --endpoints={}{} {command}", quoted(endpoint), self.flags),
        }
    }
}

/// A text or a path as one word for a shell.
pub(super) fn quoted(text: impl AsRef<OsStr>) -> String {
    word(text.as_ref().as_bytes())
}

fn named(member: &str) -> Option<String> {
    (!member.is_empty()).then(|| plain(member))
}
