//! `diff`: the keys that differ between two states, and when they have last changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::archive::catalog::Target;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Read, Revision};
use lockstep_host::golang::base64;
use lockstep_host::text::time;
use lockstep_proto::etcdserverpb::WatchCreateRequest;
use lockstep_proto::etcdserverpb::watch_create_request::FilterType;
use serde_json::json;

use super::archived::Archived;
use super::clocks::Clocks;
use super::listing::Listing;
use super::past::{self, Written};
use super::reader::{Reader, SOURCE, Stored, revision_in};
use super::selection::{PATTERN, PREFIX, Selection};
use super::span::{self, ARCHIVE, check_order, revision, stretches, target};
use super::states::{self, Change, State, Values};
use super::{kubernetes, requests, shown};
use crate::client::Client;
use crate::commands::archive::{IDENTITY, INSTANCE, TIMELINE};
use crate::commands::snapshot::{ANY_DIGEST, failed};
use crate::flags::{Flags, Kind, flag};
use crate::offline::replay::Replay;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, leaf, say_error};

pub(crate) const DIFF: Command = Command {
    flags: &[
        PREFIX,
        PATTERN,
        kubernetes::NAMESPACE,
        kubernetes::PREFIX,
        flag("from", Kind::Text, "", "the earlier state: a revision, or a time like \"10m ago\""),
        flag("to", Kind::Text, "", "the later state (the newest by default)"),
        SOURCE,
        ARCHIVE,
        ANY_DIGEST,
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

/// For each key, the revision and the time of its last change.
type Last = BTreeMap<Bytes, (i64, Option<u64>)>;

fn diff(context: &mut Context) -> Result<(), Failure> {
    let selection = Selection::of(&context.flags, "diff")?;
    if !context.flags.changed("from") {
        return Err(Failure::new(code::BAD_ARGS, "diff needs --from, with a revision or a time"));
    }
    let targets = (target(&context.flags, "from")?, target(&context.flags, "to")?);
    let (changes, last) = match Reader::open(context, ARCHIVE.name)? {
        Reader::Cluster(client) => diff_in_cluster(*client, &context.flags, &selection)?,
        Reader::Stored(Stored::Archive(archive)) => diff_in_archive(&archive, targets, &selection)?,
        Reader::Stored(Stored::Snapshot(store)) => diff_in_snapshot(&store.applier.view(), targets, &selection)?,
    };
    let mut listing = Listing::new(&context.printer)?;
    for Change { key, old, mod_revision, .. } in changes {
        let what = old.map_or("added", |_| if mod_revision == 0 { "deleted" } else { "changed" });
        let (revision, unix_ms) = last.get(&key).copied().unwrap_or((mod_revision, None));
        let time = unix_ms.map(time::show);
        listing.add(
            || vec![revision.to_string(), time.as_deref().unwrap_or("-").to_owned(), what.to_owned(), shown(&key)],
            || json!({ "revision": revision, "time": time, "change": what, "key": base64(&key) }),
        );
    }
    listing.finish(&["revision", "time", "change", "key"])
}

fn diff_in_cluster(client: Client, flags: &Flags, selection: &Selection) -> Result<(Vec<Change>, Last), Failure> {
    let newest = states::revision(&client, selection)?;
    let client = requests::quiet(client);
    let from = revision(&client, flags, "from", newest)?.unwrap_or(newest);
    let to = revision(&client, flags, "to", newest)?.unwrap_or(newest.max(from));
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
                true
            })?;
        }
    }
    let times = Clocks::read(&client, false).times(last.values().map(|(revision, _)| *revision));
    last.values_mut().for_each(|(revision, unix_ms)| *unix_ms = times.get(revision).copied());
    Ok((changes, last))
}

fn diff_in_archive(
    archive: &Archived,
    (from, to): (Target, Target),
    selection: &Selection,
) -> Result<(Vec<Change>, Last), Failure> {
    let mut stages = Stages::default();
    let (start, end) = (archive.plan(archive.named, from)?, archive.plan(archive.named, to)?);
    if let Some(stretch) = stretches(archive, &end).last().filter(|_| to == Target::Newest) {
        let (revision, time) = (stretch.to.revision, time::show(stretch.to.unix_ms));
        say_error(&format!("The archive ends with revision {revision}, at {time}."));
    }
    let revision = |store: &Replay| store.applier.view().rev();
    let (old, mut last) = (archive.rebuild(&start, &mut stages)?, Last::new());
    let new = archive.walk(&end, revision(&old), None, &mut stages, &mut |Written { kv, unix_ms, .. }| {
        if selection.has(&kv.key) {
            last.insert(Bytes::copy_from_slice(&kv.key), (kv.mod_revision, unix_ms));
        }
    })?;
    check_order(revision(&old), revision(&new))?;
    let [then, now] = [&old, &new].map(|store| State::Store(store.applier.view(), revision(store)));
    Ok((states::compare(selection, (&then, &now), Values::Dropped, &mut stages)?.changes, last))
}

fn diff_in_snapshot(
    view: &Arc<View>,
    (from, to): (Target, Target),
    selection: &Selection,
) -> Result<(Vec<Change>, Last), Failure> {
    let (from, to) = (revision_in(view, span::in_snapshot(from)?)?, revision_in(view, span::in_snapshot(to)?)?);
    check_order(from, to)?;
    let [then, now] = [from, to].map(|revision| State::Store(view.clone(), revision));
    let changes = states::compare(selection, (&then, &now), Values::Dropped, &mut Stages::default())?.changes;
    let mut last = Last::new();
    let mut note = |Written { kv, is_deletion, .. }| {
        if is_deletion && kv.mod_revision <= to && selection.has(&kv.key) {
            last.insert(Bytes::copy_from_slice(&kv.key), (kv.mod_revision, None));
        }
    };
    past::rows(view, &mut Revision { main: from + 1, sub: 0 }, &mut note).map_err(failed)?;
    changes.iter().filter(|change| change.mod_revision != 0).for_each(|change| _ = last.remove(&change.key));
    Ok((changes, last))
}
