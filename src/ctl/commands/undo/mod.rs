//! `history`, `diff` and `undo`: what has changed, and how to take it back while the cluster runs.
//!
//! They use etcd's API, so they work with an etcd, too. Only times need a Lockstep member.
//!
//! ```text
//! selection   the keys that the flags name
//! kubernetes  the keys of a namespace, and whether it is being deleted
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
//! plan        shows the plan of `undo`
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
mod requests;
mod selection;
mod source;
mod span;
mod states;
mod write;

use bytes::Bytes;
use lockstep_core::member::archive::catalog::Target;
use lockstep_host::golang::{base64, quote};
use lockstep_host::text::time;
use serde::Serialize;
use serde_json::{Value, json};

use self::archived::Archived;
pub(super) use self::commands::{global_flags, word};
pub(crate) use self::diff::DIFF;
pub(crate) use self::history::HISTORY;
use self::plan::Plan;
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
use crate::{Action, Context, Failure, code, emit, leaf, say_error, say_error_bytes};

pub(crate) const UNDO: Command = Command {
    flags: FLAGS,
    long:
        "Writes the old values as new revisions, and deletes the keys that did not exist then. A key that changes after
the plan was made is left alone, and so is one whose lease has ended, or that belongs to a lock or election.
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
    kubernetes::NAMESPACE,
    kubernetes::PREFIX,
    kubernetes::UNCHECKED,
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

const INCLUDE_LOCKS: Flag =
    flag("include-locks", Kind::Bool, "false", "also undo keys that are named after their live lease, as locks are");
const INCLUDE_DELETED: Flag =
    flag("include-deleted", Kind::Bool, "false", "if --planned-at is compacted, also restore keys deleted since then");

const SHOWN_BYTES: usize = 100;

/// One run of `undo`.
struct Undo<'a> {
    context: &'a Context,
    client: &'a Client,
    selection: &'a Selection,
    sources: Sources<'a>,
    archive: Option<Archived>,
    old: Old,
    planned_at: i64,
    is_json: bool,
}

/// `-w json` has these fields, and scripts rely on them.
#[derive(Default, Serialize)]
struct Outcome {
    revision: i64,
    planned_at: i64,
    changes: Vec<Value>,
    left: Vec<Value>,
    is_carried_out: bool,
    resume: Option<String>,
    revert: Option<String>,
}

fn undo(context: &mut Context) -> Result<(), Failure> {
    let selection = Selection::of(&context.flags, "undo")?;
    let target = archive::target(&context.flags)?;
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
    let is_json = context.printer.format == Format::Json;
    let mut outcome = Outcome { revision: old.revision, planned_at, ..Outcome::default() };
    let undo = Undo { context, client: &client, selection: &selection, sources, archive, old, planned_at, is_json };
    let result = undo.run(target, stages, &mut outcome);
    if is_json && (result.is_ok() || outcome.is_carried_out) {
        emit(format!("{}\n", json!(outcome)).as_bytes());
    }
    result
}

impl Undo<'_> {
    fn run(&self, target: Target, mut stages: Stages, outcome: &mut Outcome) -> Result<(), Failure> {
        let (flags, namespaces, revision) = (&self.context.flags, &self.selection.namespaces, self.old.revision);
        let guarded = if flags.bool(kubernetes::UNCHECKED.name) { Vec::new() } else { namespaces.keys() };
        let (olds, now) = (self.old.state(self.client).get(&guarded)?, State::Cluster(self.client, 0));
        stages.clear();
        kubernetes::check(&guarded, &olds, &now)?.iter().for_each(|warning| say_error(warning));
        let (mut changes, Comparison { selected, namespaces: seen, .. }) = self.compare(&mut stages)?;
        // After an interrupted undo, the way back may name a namespace of which nothing has returned yet.
        if selected == 0 || !flags.bool(kubernetes::UNCHECKED.name) {
            namespaces.check_seen(&seen, revision)?;
        }
        namespaces.check_no_others(&changes)?;
        if selected == 0 {
            let text = format!("no key matches {}, now or at revision {revision}", self.selection.flags());
            self.say(&format!("Nothing to undo: {text}.\n"));
            return Ok(());
        }
        let newer: Vec<Change> = changes.extract_if(.., |change| change.mod_revision > self.planned_at).collect();
        let plan = Plan::new(self.client, changes, flags.bool(INCLUDE_LOCKS.name), &mut stages)?;
        self.say(&plan.text(flags.bool("dry-run") && !self.is_json, !namespaces.is_empty()));
        if self.is_json {
            (outcome.changes, outcome.left) = (plan.listed(), plan.left().map(left_alone).collect());
        }
        if plan.changes.is_empty() && newer.is_empty() {
            let why = match plan.ended.is_empty() {
                _ if !plan.locks.is_empty() => format!("the keys that differ from revision {revision} are left alone"),
                true => format!("the keys are as they were at revision {revision}"),
                false => format!("the keys that differ from revision {revision} cannot return without their leases"),
            };
            self.say(&format!("Nothing to undo: {why}.\n"));
            return Ok(());
        }
        if namespaces.is_empty() {
            kubernetes::check_changes(&plan.changes, &now, flags.bool(kubernetes::UNCHECKED.name))?;
        }
        let deleted = plan.changes.iter().filter(|change| change.old.is_none()).count();
        let work = format!("write {} keys and delete {deleted}", plan.changes.len() - deleted);
        let at =
            if let Target::Time { unix_ms } = target { format!(", at {}", time::show(unix_ms)) } else { String::new() };
        self.say(&format!("Plan: {work}, to return to revision {revision}{at}.\n"));
        if !confirm(flags, "Carry it out?")? {
            return Ok(());
        }
        // The question may have been open for a long time.
        kubernetes::check(&guarded, &olds, &now)?;
        self.print_commands(outcome);
        let total = plan.changes.len() + newer.len();
        let mut left = write::carry_out(self.client, &plan.changes, &mut stages)?;
        drop(stages);
        left.extend(newer.into_iter().map(|change| (change.key, write::CHANGED.to_owned())));
        outcome.left.extend(left.iter().map(|(key, why)| left_alone((key, why))));
        outcome.is_carried_out = true;
        left.iter().for_each(|(key, why)| self.say(&format!("! {}: {why}\n", shown(key))));
        self.say(&format!("Returned {} of {total} keys to revision {revision}.\n", total - left.len()));
        if left.is_empty() { Ok(()) } else { Err(failed(format!("keys that were left alone: {}", left.len()))) }
    }

    /// Beside JSON, a person still needs the plan before the question, and the commands before an interruption.
    fn say(&self, text: &str) {
        if self.is_json { say_error_bytes(text.as_bytes()) } else { emit(text.as_bytes()) }
    }

    /// Compares the old state with that of the plan. If a resumed plan's revision is gone, the newest state stands in:
    /// its revisions tell which keys have been written since.
    fn compare(&self, stages: &mut Stages) -> Result<(Vec<Change>, Comparison), Failure> {
        let (client, old) = (self.client, &self.old);
        let planned = self.sources.planned(self.archive.as_ref(), self.planned_at, stages)?;
        stages.clear();
        let new = match &planned {
            Some(planned) => planned.state(client),
            None => State::Cluster(client, states::revision(client, self.selection)?),
        };
        let mut changes: Vec<Change> = Vec::new();
        let mut keep = |some| {
            changes.extend(some);
            Ok(())
        };
        let found = states::compare(self.selection, (&old.state(client), &new), Values::Kept, stages, &mut keep)?;
        stages.clear();
        if found.has_diverged {
            let text =
                format!("the old state is of another history: this cluster never had it at revision {}", old.revision);
            self.sources.check_foreign(&text, old.must_be_own)?;
        }
        let may_be_deleted_since = planned.is_none() && changes.iter().any(|change| change.mod_revision == 0);
        if may_be_deleted_since && !self.context.flags.bool(INCLUDE_DELETED.name) {
            return Err(failed(format!(
                "revision {} is compacted, so keys that clients have deleted since the plan was made would return, \
                 too. To accept that, give --{}",
                self.planned_at, INCLUDE_DELETED.name
            )));
        }
        Ok((changes, found))
    }

    fn print_commands(&self, outcome: &mut Outcome) {
        let (Context { program, flags, .. }, planned_at) = (self.context, self.planned_at);
        let locks = if flags.bool(INCLUDE_LOCKS.name) { " --include-locks" } else { "" };
        let command = format!("{program} undo{} {}{locks}", commands::connection(flags), self.selection.flags());
        let kept = [kubernetes::UNCHECKED.name, OTHER_HISTORY.name, INCLUDE_DELETED.name];
        let resume = String::from_iter(kept.iter().filter(|name| flags.bool(name)).map(|name| format!("--{name} ")));
        let resume = resume + &self.old.flags;
        // The way back may well delete the namespace again.
        let is_unchecked = !self.selection.namespaces.is_empty() || flags.bool(kubernetes::UNCHECKED.name);
        let back = if is_unchecked { format!("--{} ", kubernetes::UNCHECKED.name) } else { String::new() };
        let back = back + &self.sources.fallback(self.archive.as_ref());
        let resume = outcome.resume.insert(format!("{command} {resume} --planned-at {planned_at}"));
        self.say(&format!("If this is interrupted, resume it with: {resume}\n"));
        let revert = outcome.revert.insert(format!("{command} {back}--to-revision {planned_at}"));
        self.say(&format!("To undo it: {revert}\n"));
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

fn left_alone((key, why): (&Bytes, &str)) -> Value {
    json!({ "key": base64(key), "why": why })
}
