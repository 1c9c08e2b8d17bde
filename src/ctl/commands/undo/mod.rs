//! `history`, `diff` and `undo`: what has changed, and how to take it back while the cluster runs.
//!
//! They use etcd's API, so they work with an etcd, too. Only times need a Lockstep member.
//!
//! ```text
//! selection   the keys that the flags name
//! kubernetes  what keeps Kubernetes working after an undo
//! reader      the cluster, a snapshot or an archive; also for `get` and `du`
//! span        `--from` and `--to`
//! source      finds the state to return to
//! archived    old states and past changes in an archive
//! past        past changes in the cluster, or in a store
//! clocks      the link between times and revisions
//! states      reads the selected keys at one moment, and compares two moments
//! history     the command `history`
//! diff        the command `diff`
//! listing     prints their lists
//! plan        the changes that `undo` makes, and those that it leaves alone
//! report      prints the plan and the result
//! commands    the commands that resume it and take it back
//! write       carries it out
//! requests    repeats requests
//! ```

mod archived;
mod clocks;
mod commands;
mod diff;
mod history;
mod kubernetes;
mod listing;
mod past;
mod plan;
pub(super) mod reader;
mod report;
mod requests;
mod selection;
mod source;
mod span;
mod states;
mod write;

use std::collections::BTreeSet;

use lockstep_core::member::archive::catalog::Target;
use lockstep_host::golang::quote;
use lockstep_host::text::time;

use self::archived::Archived;
pub(super) use self::commands::{global_flags, word};
pub(crate) use self::diff::DIFF;
pub(crate) use self::history::HISTORY;
use self::kubernetes::deletion::LaterWrites;
use self::kubernetes::review::PlanReview;
use self::kubernetes::rules::{DELETION, SKIP, SKIP_DELETION, SkippedChecks};
use self::kubernetes::scope;
use self::plan::{Fate, Plan};
use self::report::{Outcome, Report};
use self::selection::Selection;
use self::source::{OTHER_HISTORY, Old, Sources};
use self::states::{Change, Comparison, State, Values};
use super::archive::{self, IDENTITY, INSTANCE, TIMELINE, TO_INDEX, TO_REVISION, TO_TIME};
use super::confirm::{DRY_RUN, YES, confirm};
use super::snapshot::failed;
use crate::client::Client;
use crate::flags::{Flag, Kind, flag};
use crate::printer::Format;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, leaf, say_error};

pub(crate) const UNDO: Command = Command {
    flags: FLAGS,
    long:
        "Writes the old values as new revisions, and deletes the keys that did not exist then. A key that changes after
the plan was made is left alone, and so is one whose lease has ended, or that belongs to a lock or election.

For a namespace, a custom resource or an object of Kubernetes, no moment is needed: what its last deletion has taken
along returns, and nothing else changes.
",
    ..leaf(
        "undo",
        "(<key> | --prefix {prefix}) (--to-revision {revision} | --to-time {time}) [options]",
        "Returns keys to an earlier state, while the cluster runs",
        Action::Run(undo),
    )
};

const FLAGS: &[Flag] = &[
    selection::PREFIX,
    selection::PATTERN,
    scope::NAMESPACE,
    scope::RESOURCE,
    scope::PREFIX,
    SKIP,
    SKIP_DELETION,
    ONLY_MISSING,
    TO_REVISION,
    TO_TIME,
    TO_INDEX,
    flag(
        reader::SOURCE.name,
        Kind::Text,
        "",
        "take the old state from this archive (URL) or snapshot file, not from the history",
    ),
    flag("from", Kind::Text, "", "the same as --source"),
    flag("archive-url", Kind::Text, "", "this cluster's archive, for revisions that have been compacted"),
    IDENTITY,
    INSTANCE,
    TIMELINE,
    flag("planned-at", Kind::Count, "0", "resume the plan that was made at this revision"),
    INCLUDE_DELETED,
    OTHER_HISTORY,
    INCLUDE_LOCKS,
    DRY_RUN,
    YES,
];

const ONLY_MISSING: Flag =
    flag("only-missing", Kind::Bool, "false", "recreate deleted keys, but change and delete none that exist");
const INCLUDE_LOCKS: Flag =
    flag("include-locks", Kind::Bool, "false", "also undo keys that are named after their live lease, as locks are");
const INCLUDE_DELETED: Flag =
    flag("include-deleted", Kind::Bool, "false", "if --planned-at is compacted, also restore keys deleted since then");

const SHOWN_BYTES: usize = 100;
const DELETED_SINCE: &str = "the deletion has been undone, so this may be gone on purpose; --only-missing returns it";

/// One run of `undo`.
struct Undo<'a> {
    context: &'a Context,
    client: &'a Client,
    selection: &'a Selection,
    sources: Sources<'a>,
    archive: Option<Archived>,
    old: Old,
    planned_at: i64,
    skipped: SkippedChecks,
    report: Report,
}

fn undo(context: &mut Context) -> Result<(), Failure> {
    let selection = Selection::of(&context.flags, "undo")?;
    let target = archive::target(&context.flags)?;
    let skipped = SkippedChecks::of(&context.flags)?;
    commands::drop_repeated(context);
    // A printed command names its cluster, also in a shell whose variable names another member.
    let overridden = context.flags.changed("endpoints").then_some("ETCDCTL_ENDPOINTS");
    let mut client = Client::open_with(&context.settings_without(overridden)?)?;
    let (flags, mut stages) = (&context.flags, Stages::default());
    if flags.int("max-request-bytes") <= 0 {
        client.settings.send_bytes_max = usize::MAX;
    }
    if flags.int("planned-at") > states::revision(&client, &selection)? {
        let text = format!("--planned-at: the cluster has not reached revision {}", flags.int("planned-at"));
        return Err(Failure::new(code::ERROR, text));
    }
    let client = requests::quiet(client);
    let sources = Sources::new(&client, flags, &selection)?;
    let archive = sources.archive()?;
    let old = sources.old(archive.as_ref(), target, &mut stages)?;
    let planned_at = match flags.int("planned-at") {
        0 => states::revision(&client, &selection)?,
        given => given,
    };
    let report = Report { is_json: context.printer.format == Format::Json };
    let mut outcome = Outcome { revision: old.revision, planned_at, ..Outcome::default() };
    let mut plan = Plan::new(&client, planned_at, flags.bool(INCLUDE_LOCKS.name));
    let selection = &selection;
    let undo = Undo { context, client: &client, selection, sources, archive, old, planned_at, skipped, report };
    let result = undo.run(target, stages, &mut plan, &mut outcome);
    if undo.report.is_json && (result.is_ok() || outcome.is_carried_out) {
        outcome.print(&plan)?;
    }
    result?;
    match (plan.shortfall(), plan.faults.len()) {
        _ if flags.bool(DRY_RUN.name) => Ok(()),
        (0, 0) => Ok(()),
        (0, faults) => Err(failed(format!("objects that have returned, but do not work: {faults}"))),
        (left, _) => Err(failed(format!("keys that were left alone: {left}"))),
    }
}

impl Undo<'_> {
    fn run(
        &self,
        target: Target,
        mut stages: Stages,
        plan: &mut Plan<'_>,
        outcome: &mut Outcome,
    ) -> Result<(), Failure> {
        let (Undo { client, selection, report, .. }, flags, revision) = (self, &self.context.flags, self.old.revision);
        let planned = self.sources.planned(self.archive.as_ref(), self.planned_at, &mut stages)?;
        stages.clear();
        // If a resumed plan's revision is gone, the newest state stands in: its revisions tell which keys have been
        // written since.
        let new = match &planned {
            Some(planned) => planned.state(client),
            None => State::Cluster(client, states::revision(client, selection)?),
        };
        let old = self.old.state(client);
        let mut review = PlanReview::new(selection, (&old, &new), &self.skipped, self.only_missing())?;
        let found =
            self.compare((&old, &new), planned.is_none(), &mut stages, &mut |change| review.add(plan, change))?;
        let Some(found) = found else {
            let text = format!("no key matches {}, now or at revision {revision}", selection.flags());
            if !selection.kubernetes.is_empty() {
                return Err(failed(format!("{text}. Check the name, the moment and --kubernetes-prefix")));
            }
            report.say(&format!("Nothing to undo: {text}.\n"));
            return Ok(());
        };
        let later = self.sources.later(self.archive.as_ref(), &self.old, states::revision(client, selection)?);
        let later = LaterWrites { since: later.since.filter(|_| !found.has_diverged), ..later };
        review.complete(plan, &later, &mut stages)?;
        if self.old.is_back && !flags.bool(ONLY_MISSING.name) && !flags.changed(SKIP.name) {
            plan.faults.clear();
            for position in plan.with(|fate| *fate == Fate::Written) {
                plan.leave(position, DELETED_SINCE.to_owned(), false);
            }
        }
        let is_dry_run = flags.bool(DRY_RUN.name);
        let deleted = report.plan(plan, selection, is_dry_run, &mut stages)?;
        report.say(&review.remarks(is_dry_run));
        outcome.changes = plan.with(|fate| *fate == Fate::Written);
        let total = plan.with(|fate| matches!(fate, Fate::Written | Fate::Failed(_))).len();
        if total == 0 {
            report.say(&format!("Nothing to undo: {}.\n", self.why_nothing(plan)));
            return Ok(());
        }
        let work = format!("write {} keys and delete {deleted}", outcome.changes.len() as u64 - deleted);
        let at = match target {
            Target::Time { unix_ms } => format!(", at {}", time::show(unix_ms)),
            _ if self.old.is_before_deletion => ", before the deletion began".to_owned(),
            _ => String::new(),
        };
        report.say(&format!("Plan: {work}, to return to revision {revision}{at}.\n"));
        let is_stopped = !is_dry_run && review.check_controllers(&later, &mut stages)?;
        if !confirm(flags, "Carry it out?")? {
            return Ok(());
        }
        // The question may have been open for a long time.
        review.check_again(client)?;
        self.print_commands(outcome);
        write::carry_out(client, plan, &mut stages)?;
        outcome.is_carried_out = true;
        let known_faults = plan.faults.len();
        review.follow_up(client, plan, &mut stages)?;
        drop(stages);
        let failures = plan.with(|fate| matches!(fate, Fate::Failed(_)));
        report.reasons(plan, &failures)?;
        report.faults(plan, known_faults)?;
        report.say(&format!("Returned {} of {total} keys to revision {revision}.\n", total - failures.len()));
        if !failures.is_empty() && plan.shortfall() == 0 {
            report.say("Kubernetes' controllers replace the others.\n");
        }
        if is_stopped {
            report.say("Start kube-controller-manager again.\n");
        }
        Ok(())
    }

    fn only_missing(&self) -> bool {
        self.old.is_before_deletion || self.context.flags.bool(ONLY_MISSING.name)
    }

    /// Passes on the changes between the old state and that of the plan, or else the newest one. `None` if no key is
    /// selected.
    fn compare(
        &self,
        both: (&State<'_>, &State<'_>),
        is_plan_compacted: bool,
        stages: &mut Stages,
        take: &mut dyn FnMut(&Change) -> Result<(), Failure>,
    ) -> Result<Option<Comparison>, Failure> {
        let (selection, mut has_deleted, mut has_keys, mut namespaces) =
            (self.selection, false, false, BTreeSet::new());
        let mut picks = |key: &[u8], _: Option<&_>, _: Option<&_>| {
            let is_selected = selection.has(key);
            has_keys |= is_selected;
            let unseen = selection.kubernetes.namespace_of(key).filter(|it| is_selected && !namespaces.contains(*it));
            namespaces.extend(unseen.map(<[u8]>::to_vec));
            is_selected
        };
        let found = states::compare(selection.ranges(), &mut picks, both, Values::All, stages, &mut |changes| {
            has_deleted |= changes.iter().any(|change| change.mod_revision == 0);
            changes.iter().try_for_each(&mut *take)
        })?;
        stages.clear();
        if found.has_diverged {
            let revision = self.old.revision;
            let text = format!("the old state is of another history: this cluster never had it at revision {revision}");
            self.sources.check_foreign(&text, self.old.must_be_own)?;
        }
        if is_plan_compacted && has_deleted && !self.context.flags.bool(INCLUDE_DELETED.name) {
            return Err(failed(format!(
                "revision {} is compacted, so keys that clients have deleted since the plan was made would return, \
                 too. To accept that, give --{}",
                self.planned_at, INCLUDE_DELETED.name
            )));
        }
        // After an interrupted undo, the way back may name a namespace of which nothing has returned yet.
        if !self.skipped.has(DELETION) {
            selection.kubernetes.check_seen(&namespaces, self.old.revision)?;
        }
        Ok(has_keys.then_some(found))
    }

    fn why_nothing(&self, plan: &Plan<'_>) -> String {
        let (revision, left) = (self.old.revision, plan.with(|fate| fate.reason().is_some()));
        match left.iter().all(|position| *plan.fate(*position) == Fate::LeaseEnded) {
            _ if left.is_empty() && self.old.is_back => {
                "it is back already. A dependent that is still missing returns by its own key".to_owned()
            }
            _ if left.is_empty() && self.only_missing() => format!("the keys of revision {revision} all exist"),
            _ if left.is_empty() => format!("the keys are as they were at revision {revision}"),
            true => format!("the keys that differ from revision {revision} cannot return without their leases"),
            false => format!("the keys that differ from revision {revision} are left alone"),
        }
    }

    fn print_commands(&self, outcome: &mut Outcome) {
        let (Context { program, flags, .. }, planned_at) = (self.context, self.planned_at);
        let locks = if flags.bool(INCLUDE_LOCKS.name) { " --include-locks" } else { "" };
        let command = format!("{program} undo{} {}{locks}", commands::connection(flags), self.selection.flags());
        let kept = [OTHER_HISTORY.name, INCLUDE_DELETED.name].into_iter().filter(|name| flags.bool(name));
        let kept = kept.chain(self.only_missing().then_some(ONLY_MISSING.name));
        let resume = String::from_iter(kept.map(|name| format!("--{name} "))) + &self.skipped.flag() + &self.old.flags;
        // The way back may well delete the namespace again.
        let is_unchecked = !self.selection.kubernetes.is_empty() || self.skipped.has(DELETION);
        let back = if is_unchecked { format!("--{} ", SKIP_DELETION.name) } else { String::new() };
        let back = back + &self.sources.fallback(self.archive.as_ref());
        let resume = outcome.resume.insert(format!("{command} {resume} --planned-at {planned_at}"));
        self.report.say(&format!("If this is interrupted, resume it with: {resume}\n"));
        let revert = outcome.revert.insert(format!("{command} {back}--to-revision {planned_at}"));
        self.report.say(&format!("To undo it: {revert}\n"));
        if flags.changed("auth-jwt-token") {
            say_error("These commands need the token in ETCDCTL_AUTH_JWT_TOKEN.");
        }
    }
}

/// A key or a value on one line. It is quoted if it could be mistaken for something else.
pub(super) fn shown(bytes: &[u8]) -> String {
    let quoted = quote(bytes);
    let is_plain = quoted.len() == bytes.len() + 2 && !bytes.is_empty() && bytes.trim_ascii() == bytes;
    if is_plain { quoted[1..quoted.len() - 1].to_owned() } else { quoted }
}

/// A long value is cut.
fn shown_value(value: &[u8]) -> String {
    match value.len() {
        0..=SHOWN_BYTES => shown(value),
        bytes => format!("{}… ({bytes} bytes)", shown(&value[..SHOWN_BYTES])),
    }
}
