//! `history KEY` and `diff`: what has changed, and when. Both read the cluster, or an archive.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockstep_core::member::archive::catalog::{Plan, Stretch, Target};
use lockstep_core::mvcc::read::Read;
use lockstep_host::golang::base64;
use lockstep_host::text::time;
use lockstep_proto::etcdserverpb::watch_create_request::FilterType;
use lockstep_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use lockstep_proto::mvccpb::KeyValue;
use serde_json::{Value, json};

use super::archived::Archived;
use super::past::{self, Written};
use super::selection::{PATTERN, PREFIX, Selection};
use super::states::{self, Change, State, Values};
use super::{clocks, kubernetes, requests, shown};
use crate::client::Client;
use crate::commands::archive::{IDENTITY, INSTANCE, TIMELINE};
use crate::commands::snapshot::failed;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::replay::Replay;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, leaf, say_error};

pub(crate) const HISTORY: Command = Command {
    flags: &[
        flag("from", Kind::Text, "", "only the changes after this revision or time"),
        ARCHIVE,
        IDENTITY,
        INSTANCE,
        TIMELINE,
    ],
    long:
        "With --write-out=simple every change is a line of comma-separated items: revision, time, put or delete, value.
Long values are cut; --write-out=json has them whole. Members know the times since their last start.
",
    ..leaf("history", "<key>", "Lists the changes of a key since the last compaction", Action::Run(history))
};

pub(crate) const DIFF: Command = Command {
    flags: &[
        PREFIX,
        PATTERN,
        kubernetes::NAMESPACE,
        kubernetes::PREFIX,
        flag("from", Kind::Text, "", "the earlier state: a revision, or a time like \"10m ago\""),
        flag("to", Kind::Text, "", "the later state (the newest by default)"),
        ARCHIVE,
        IDENTITY,
        INSTANCE,
        TIMELINE,
    ],
    long: "With --write-out=simple every key is a line of comma-separated items: revision and time of its last change;
added, changed or deleted; key.
",
    ..leaf(
        "diff",
        "--prefix {prefix} --from {revision or time}",
        "Lists the keys that differ from an earlier state",
        Action::Run(diff),
    )
};

const ARCHIVE: Flag = flag("archive-url", Kind::Text, "", "read this archive instead of the cluster");
const SHOWN_BYTES: usize = 100;

/// For each key, the revision and the time of its last change.
type Last = BTreeMap<Bytes, (i64, Option<u64>)>;

fn history(context: &mut Context) -> Result<(), Failure> {
    let key = match context.flags.args.as_slice() {
        [key] if !key.is_empty() => Bytes::copy_from_slice(key),
        _ => return Err(Failure::new(code::BAD_ARGS, "history requires exactly one argument, a key")),
    };
    let read = if context.flags.changed(ARCHIVE.name) { history_in_archive } else { history_in_cluster };
    let (mut rows, mut list) = (Vec::new(), Vec::new());
    for Written { kv: KeyValue { mod_revision, value, lease, .. }, is_deletion, unix_ms } in read(context, &key)? {
        let (time, change) = (unix_ms.map(time::show), if is_deletion { "delete" } else { "put" }.to_owned());
        let text = match value.len() {
            _ if is_deletion => String::new(),
            0..=SHOWN_BYTES => shown(&value),
            bytes => format!("{}… ({bytes} bytes)", shown(&value[..SHOWN_BYTES])),
        };
        let value = base64(&value);
        list.push(json!({ "revision": mod_revision, "time": time, "change": change, "value": value, "lease": lease }));
        rows.push(vec![mod_revision.to_string(), time.unwrap_or_else(|| "-".to_owned()), change, text]);
    }
    context.printer.listing(&["revision", "time", "change", "value"], rows, &Value::Array(list))
}

fn history_in_cluster(context: &mut Context, key: &Bytes) -> Result<Vec<Written>, Failure> {
    let client = Client::open(context)?;
    let until = states::revision_of(&client, key.clone(), 0)?;
    let since = revision(&client, &context.flags, "from", until)?.unwrap_or(0);
    let (mut changes, mut after) = (Vec::new(), since);
    loop {
        let request = WatchCreateRequest { key: key.to_vec(), start_revision: after + 1, ..Default::default() };
        let Some(compacted) = past::events(&client, request, until, &mut |change| changes.push(change))? else { break };
        let oldest = client.range(RangeRequest { key: key.clone(), revision: compacted, ..Default::default() })?.kvs;
        let oldest = oldest.into_iter().filter(|kv| kv.mod_revision > since);
        (changes, after) = (oldest.map(|kv| Written { kv, is_deletion: false, unix_ms: None }).collect(), compacted);
    }
    if after > since {
        say_error(&format!("The history up to revision {after} is compacted."));
    }
    let times = clocks::times(&client, changes.iter().map(|change| change.kv.mod_revision));
    Ok(changes.into_iter().map(|one| Written { unix_ms: times.get(&one.kv.mod_revision).copied(), ..one }).collect())
}

fn history_in_archive(context: &mut Context, key: &Bytes) -> Result<Vec<Written>, Failure> {
    let from = target(&context.flags, "from")?;
    let (archive, mut stages) = (open_archive(context)?, Stages::default());
    let start = archive.plan(archive.named, from)?;
    let since = match from {
        Target::Newest => 0,
        Target::Revision(revision) => revision,
        _ => archive.rebuild(&start, &mut stages)?.applier.view().rev(),
    };
    let mut changes = BTreeMap::new();
    let mut take = |mut change: Written| {
        if change.kv.key == key && change.kv.mod_revision > since {
            // A slice would keep all rows that were read with it in memory.
            (change.kv.key, change.kv.value) = (key.clone(), Bytes::copy_from_slice(&change.kv.value));
            changes.entry(change.kv.mod_revision).or_insert(change);
        }
    };
    for stretch in stretches(&archive, &start).iter().filter(|stretch| stretch.to.revision >= since) {
        let (number, first) = (start.timeline.number, stretch.from().revision);
        let plan = archive.plan(Some(number), Target::Index(stretch.last_index))?;
        archive.walk(&plan, since, std::slice::from_ref(key), &mut stages, &mut take)?;
        stages.clear();
        let (last, time) = (stretch.to.revision, time::show(stretch.to.unix_ms));
        say_error(&format!("Timeline {number} has the revisions from {first} to {last}, until {time}."));
    }
    Ok(changes.into_values().collect())
}

fn diff(context: &mut Context) -> Result<(), Failure> {
    let selection = Selection::of(&context.flags, "diff")?;
    if !context.flags.changed("from") {
        return Err(Failure::new(code::BAD_ARGS, "diff needs --from, with a revision or a time"));
    }
    let read = if context.flags.changed(ARCHIVE.name) { diff_in_archive } else { diff_in_cluster };
    let (changes, last) = read(context, &selection)?;
    let (mut rows, mut list) = (Vec::new(), Vec::new());
    for Change { key, old, mod_revision, .. } in changes {
        let what = old.map_or("added", |_| if mod_revision == 0 { "deleted" } else { "changed" });
        let (revision, unix_ms) = last.get(&key).copied().unwrap_or((mod_revision, None));
        let time = unix_ms.map(time::show);
        list.push(json!({ "revision": revision, "time": time, "change": what, "key": base64(&key) }));
        rows.push(vec![revision.to_string(), time.unwrap_or_else(|| "-".to_owned()), what.to_owned(), shown(&key)]);
    }
    context.printer.listing(&["revision", "time", "change", "key"], rows, &Value::Array(list))
}

fn diff_in_cluster(context: &mut Context, selection: &Selection) -> Result<(Vec<Change>, Last), Failure> {
    let client = Client::open(context)?;
    let newest = states::revision(&client, selection)?;
    let client = requests::quiet(client);
    let from = revision(&client, &context.flags, "from", newest)?.unwrap_or(newest);
    let to = revision(&client, &context.flags, "to", newest)?.unwrap_or(newest.max(from));
    check_order(from, to)?;
    let both = (&State::Cluster(&client, from), &State::Cluster(&client, to));
    let changes = states::compare(selection, both, Values::Dropped, &mut Stages::default())?.changes;
    let mut last: Last = changes.iter().map(|change| (change.key.clone(), (change.mod_revision, None))).collect();
    if changes.iter().any(|change| change.mod_revision == 0) {
        for (key, range_end) in selection.ranges() {
            let (key, range_end, filters) = (key.to_vec(), range_end.to_vec(), vec![FilterType::Noput as i32]);
            let request =
                WatchCreateRequest { key, range_end, start_revision: from + 1, filters, ..Default::default() };
            past::events(&client, request, to, &mut |Written { kv, .. }| {
                last.entry(kv.key).and_modify(|(revision, _)| *revision = kv.mod_revision.max(*revision));
            })?;
        }
    }
    let times = clocks::times(&client, last.values().map(|(revision, _)| *revision));
    last.values_mut().for_each(|(revision, unix_ms)| *unix_ms = times.get(revision).copied());
    Ok((changes, last))
}

fn diff_in_archive(context: &mut Context, selection: &Selection) -> Result<(Vec<Change>, Last), Failure> {
    let (from, to) = (target(&context.flags, "from")?, target(&context.flags, "to")?);
    let (archive, mut stages) = (open_archive(context)?, Stages::default());
    let (start, end) = (archive.plan(archive.named, from)?, archive.plan(archive.named, to)?);
    if let Some(stretch) = stretches(&archive, &end).last().filter(|_| to == Target::Newest) {
        let (revision, time) = (stretch.to.revision, time::show(stretch.to.unix_ms));
        say_error(&format!("The archive ends with revision {revision}, at {time}."));
    }
    let revision = |store: &Replay| store.applier.view().rev();
    let (old, mut last) = (archive.rebuild(&start, &mut stages)?, Last::new());
    let new = archive.walk(&end, revision(&old), &[], &mut stages, &mut |Written { kv, unix_ms, .. }| {
        if selection.has(&kv.key) {
            last.insert(Bytes::copy_from_slice(&kv.key), (kv.mod_revision, unix_ms));
        }
    })?;
    check_order(revision(&old), revision(&new))?;
    let [then, now] = [&old, &new].map(|store| State::Store(store.applier.view(), revision(store)));
    Ok((states::compare(selection, (&then, &now), Values::Dropped, &mut stages)?.changes, last))
}

fn open_archive(context: &mut Context) -> Result<Archived, Failure> {
    context.printer.choose(&context.flags.text("write-out"), false)?;
    Archived::open(&context.flags, context.flags.bytes(ARCHIVE.name))
}

/// The stretches in the timeline of a plan.
fn stretches<'a>(archive: &'a Archived, plan: &Plan) -> &'a [Stretch] {
    archive.timelines.iter().find(|one| one.timeline == plan.timeline).map_or(&[], |one| &one.stretches)
}

fn check_order(from: i64, to: i64) -> Result<(), Failure> {
    let text = format!("--from is revision {from}, which is after --to, revision {to}");
    if from > to { Err(Failure::new(code::BAD_ARGS, text)) } else { Ok(()) }
}

/// The moment that a flag names, by its revision or by a time.
fn target(flags: &Flags, name: &str) -> Result<Target, Failure> {
    let (text, refused) = (flags.text(name), |why: &str| Failure::new(code::BAD_ARGS, format!("--{name} {why}")));
    match text.trim().parse::<i64>() {
        _ if !flags.changed(name) => Ok(Target::Newest),
        Ok(revision @ 1..) => Ok(Target::Revision(revision)),
        Ok(_) => Err(refused("must be at least 1")),
        Err(_) if text.contains("://") => Err(refused("takes a revision or a time; give the archive as --archive-url")),
        Err(_) => Ok(Target::Time { unix_ms: time::parse(&text).map_err(|why| refused(&why))? }),
    }
}

/// The cluster's revision at that moment. `None` without the flag.
fn revision(client: &Client, flags: &Flags, name: &str, newest: i64) -> Result<Option<i64>, Failure> {
    match target(flags, name)? {
        Target::Revision(revision) if revision > newest => {
            Err(failed(format!("the cluster has not reached revision {revision}; for Unix seconds, write @{revision}")))
        }
        Target::Revision(revision) => Ok(Some(revision)),
        Target::Time { unix_ms } => clocks::revision_at(client, unix_ms, time::is_relative(&flags.text(name)))
            .or_else(|why| why.estimate.inspect(|_| say_error(&format!("Warning: {why}."))).ok_or(why))
            .map(Some)
            .map_err(|why| failed(format!("{why}. Give a revision, or --archive-url"))),
        _ => Ok(None),
    }
}
