//! `history`, `diff` and `undo`: what has changed, and how to take it back while the cluster runs.
//!
//! They use etcd's API, so they work with an etcd, too. Only times need a Lockstep member.
//!
//! ```text
//! selection  the keys that --prefix and --pattern name
//! states     reads these keys at one moment, and compares two moments
//! past       past events, and the link between times and revisions
//! look       `history` and `diff`
//! write      carries out the plan of `undo`
//! ```

mod look;
mod past;
mod selection;
mod states;
mod write;

use std::collections::BTreeMap;

use lockstep_core::interop::store::{self, Everything};
use lockstep_core::member::archive::catalog::Target;
use lockstep_core::mvcc::read::Read;
use lockstep_host::golang::quote;
use lockstep_host::text::time;

pub(crate) use self::look::{DIFF, HISTORY};
use self::selection::Selection;
use self::states::{Change, State};
use super::archive::{self, IDENTITY, INSTANCE, TIMELINE, TO_INDEX, TO_REVISION, TO_TIME};
use super::confirm::{DRY_RUN, YES, confirm};
use super::snapshot::{failed, path_of};
use crate::client::Client;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::Snapshot;
use crate::offline::archive::draft::with_draft;
use crate::offline::archive::{Scratch, contents, plan, rebuild_temporarily};
use crate::offline::file::Watched;
use crate::offline::interrupt::Deferred;
use crate::offline::replay::Replay;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf};

pub(crate) const UNDO: Command = Command {
    flags: FLAGS,
    long:
        "Writes the old values as new revisions, and deletes the keys that did not exist then. A key that changes after
the plan was made is left alone, and so is one whose lease has ended.
",
    ..leaf(
        "undo",
        "--prefix {prefix} --to-revision {revision} | --to-time {time} [options]",
        "Returns keys to an earlier state, while the cluster runs",
        Action::Run(undo),
    )
};

const FLAGS: &[Flag] = &[
    selection::PREFIX,
    selection::PATTERN,
    TO_REVISION,
    TO_TIME,
    TO_INDEX,
    flag("from", Kind::Text, "", "take the old state from this archive (URL) or snapshot file, not from the history"),
    IDENTITY,
    INSTANCE,
    TIMELINE,
    flag("planned-at", Kind::Count, "0", "resume the plan that was made at this revision"),
    DRY_RUN,
    YES,
];
/// Without `--dry-run`, the plan shows this many keys.
const SHOWN_KEYS: usize = 20;

/// The state to return to.
struct Old {
    revision: i64,
    /// The store of an archive or a snapshot. `None` for the cluster's own history.
    store: Option<Replay>,
    /// The flags that name exactly this state.
    flags: String,
}

fn undo(context: &mut Context) -> Result<(), Failure> {
    let selection = Selection::of(&context.flags, "undo")?;
    let target = archive::target(&context.flags)?;
    let client = Client::open(context)?;
    let (flags, mut stages) = (&context.flags, Stages::default());
    let old = old_state(&client, flags, &selection, target, &mut stages)?;
    let newest = states::revision(&client, &selection)?;
    let planned_at = if flags.changed("planned-at") { flags.int("planned-at") } else { newest };
    let then = old
        .store
        .as_ref()
        .map_or(State::Cluster(&client, old.revision), |store| State::Store(store.applier.view(), old.revision));
    let (mut changes, selected) =
        states::compare(&selection, &then, &State::Cluster(&client, planned_at), &mut stages)?;
    stages.clear();
    if selected == 0 {
        let (flags, revision) = (selection.flags(), old.revision);
        emit(format!("Nothing to undo: no key matches {flags}, now or at revision {revision}.\n").as_bytes());
        return Ok(());
    }
    let ended = without_ended_leases(&client, &mut changes)?;
    show_plan(&changes, &ended, if flags.bool("dry-run") { usize::MAX } else { SHOWN_KEYS });
    if changes.is_empty() {
        emit(format!("Nothing to undo: the keys are as they were at revision {}.\n", old.revision).as_bytes());
        return Ok(());
    }
    let deleted = changes.iter().filter(|change| change.old.is_none()).count();
    let (written, revision) = (changes.len() - deleted, old.revision);
    let at =
        if let Target::Time { unix_ms } = target { format!(", at {}", time::show(unix_ms)) } else { String::new() };
    emit(
        format!("Plan: write {written} keys and delete {deleted}, to return to revision {revision}{at}.\n").as_bytes(),
    );
    if !confirm(flags, "Carry it out?")? {
        return Ok(());
    }
    let command = format!("{} undo {}", context.program, selection.flags());
    let (resume, back) =
        (format!("{command} {} --planned-at {planned_at}", old.flags), format!("{command} --to-revision {planned_at}"));
    emit(format!("If this is interrupted, resume it with: {resume}\nTo undo it: {back}\n").as_bytes());
    let total = changes.len();
    let left = write::carry_out(&client, changes, &mut stages)?;
    drop(stages);
    left.iter().for_each(|(key, why)| emit(format!("! {}: {why}\n", shown(key)).as_bytes()));
    emit(format!("Returned {} of {total} keys to revision {revision}.\n", total - left.len()).as_bytes());
    if left.is_empty() { Ok(()) } else { Err(failed(format!("keys that were left alone: {}", left.len()))) }
}

fn old_state(
    client: &Client,
    flags: &Flags,
    selection: &Selection,
    target: Target,
    stages: &mut Stages,
) -> Result<Old, Failure> {
    let refuse = |text: &str| Err(Failure::new(code::BAD_ARGS, text));
    let from = flags.bytes("from");
    let is_archive = from.windows(3).any(|three| three == b"://");
    let revision = match target {
        _ if is_archive && target != Target::Newest => return from_archive(client, flags, target, stages),
        Target::Newest if is_archive || from.is_empty() => return refuse("undo needs --to-revision or --to-time"),
        Target::Index(_) => return refuse("--to-index needs an archive in --from"),
        Target::Time { .. } if !from.is_empty() => {
            return refuse("a snapshot has no times: give --to-revision, or neither flag");
        }
        Target::Time { unix_ms } => Some(past::revision_at(client, unix_ms)?),
        Target::Revision(revision) => Some(revision),
        Target::Newest => None,
    };
    if let Some(revision) = revision.filter(|_| from.is_empty()) {
        states::check_revision(client, selection, revision)?;
        return Ok(Old { revision, store: None, flags: format!("--to-revision {revision}") });
    }
    let snapshot = Snapshot::open(&path_of(from), "open").map_err(failed)?;
    let no_snapshot = |why| failed(format!("--from {} is not an intact file of `snapshot save` ({why})", word(from)));
    snapshot.verify(false).map_err(no_snapshot)?;
    let _signals = Deferred::begin();
    let scratch = Scratch::new(&std::env::temp_dir()).map_err(failed)?;
    let of = snapshot.database_bytes();
    let mut report = |bytes| stages.share("loading", bytes, of);
    let store = with_draft(&scratch.0, |disk| {
        store::load(&disk, "db", Watched::new(&snapshot, &mut report), of, &mut Everything)?;
        Ok(Replay::open_written(disk, "db")?)
    });
    let store = store.map_err(failed)?;
    let view = store.applier.view();
    let (oldest, revision) = (view.compact_rev().max(1), revision.unwrap_or(view.rev()));
    if !(oldest..=view.rev()).contains(&revision) {
        return Err(failed(format!("the snapshot has revisions {oldest} to {}, not {revision}", view.rev())));
    }
    Ok(Old { revision, store: Some(store), flags: format!("--from {} --to-revision {revision}", word(from)) })
}

fn from_archive(client: &Client, flags: &Flags, target: Target, stages: &mut Stages) -> Result<Old, Failure> {
    let (bucket, named) = (archive::open(flags, flags.bytes("from"))?, archive::timeline(flags));
    let plan = plan(&bucket, &contents(&bucket, named).map_err(failed)?, named, target).map_err(failed)?;
    let (theirs, ours) = (plan.timeline.cluster_id, client.member_list(false)?.header.unwrap_or_default().cluster_id);
    if theirs != ours {
        let why = "That is right only if this one was restored from it";
        emit(format!("Warning: the old state is of cluster {theirs:x}, and this is {ours:x}. {why}.\n").as_bytes());
    }
    let _signals = Deferred::begin();
    let store =
        rebuild_temporarily(&bucket, &plan, &std::env::temp_dir(), &mut |event| archive::show(stages, event), Ok)
            .map_err(failed)?;
    let (timeline, index) = (plan.timeline.number, store.applier.applied());
    let mut same = format!("--from {} --timeline {timeline} --to-index {index}", word(flags.bytes("from")));
    if flags.changed("identity") {
        same += &format!(" --identity {}", word(flags.bytes("identity")));
    }
    if flags.bool("instance-credentials") {
        same += " --instance-credentials";
    }
    Ok(Old { revision: store.applier.view().rev(), store: Some(store), flags: same })
}

/// Takes out the keys whose lease has ended. They were meant to go with it, and would now stay for ever.
fn without_ended_leases(client: &Client, changes: &mut Vec<Change>) -> Result<Vec<Change>, Failure> {
    let lease_of = |change: &Change| change.old.as_ref().map_or(0, |old| old.lease);
    let mut exists = BTreeMap::from([(0, true)]);
    for lease in changes.iter().map(lease_of) {
        if let std::collections::btree_map::Entry::Vacant(unknown) = exists.entry(lease) {
            unknown.insert(client.lease_time_to_live(lease, false).map_err(failed)?.ttl >= 0);
        }
    }
    Ok(changes.extract_if(.., |change| !exists[&lease_of(change)]).collect())
}

fn show_plan(changes: &[Change], ended: &[Change], most: usize) {
    let mut text = String::new();
    for change in changes.iter().take(most) {
        let sign = change.old.as_ref().map_or('-', |_| if change.mod_revision == 0 { '+' } else { '~' });
        text += &format!("{sign} {}\n", shown(&change.key));
    }
    text.extend(ended.iter().take(most).map(|change| format!("! {}: its lease has ended\n", shown(&change.key))));
    if changes.len().max(ended.len()) > most {
        text += "… --dry-run shows all keys\n";
    }
    if !ended.is_empty() {
        text += &format!("Keys that are left alone, because their lease has ended: {}.\n", ended.len());
    }
    emit(text.as_bytes());
}

/// A key or a value on one line. It is quoted if it could be mistaken for something else.
fn shown(bytes: &[u8]) -> String {
    let quoted = quote(bytes);
    let is_plain = quoted.len() == bytes.len() + 2 && !bytes.is_empty() && bytes.trim_ascii() == bytes;
    if is_plain { quoted[1..quoted.len() - 1].to_owned() } else { quoted }
}

/// One word for a shell.
fn word(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text)
            if !text.is_empty() && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.:".contains(byte)) =>
        {
            text.to_owned()
        }
        Ok(text) if !text.chars().any(char::is_control) => format!("'{}'", text.replace('\'', "'\\''")),
        _ => format!("$'{}'", bytes.escape_ascii()),
    }
}
