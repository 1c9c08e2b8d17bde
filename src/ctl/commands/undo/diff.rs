//! `diff`: the keys that differ between two states, and when they have last changed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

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
use super::kubernetes::scope;
use super::listing::Listing;
use super::past::{self, End, Written};
use super::reader::{Reader, SOURCE, Stored, revision_in};
use super::selection::{PATTERN, PREFIX, Selection};
use super::span::{self, ARCHIVE, check_order, revision, stretches, target};
use super::states::{self, Change, State, Values};
use super::{requests, shown};
use crate::client::Client;
use crate::commands::archive::{IDENTITY, INSTANCE, TIMELINE};
use crate::commands::snapshot::{ANY_DIGEST, failed};
use crate::flags::{Flags, Kind, flag};
use crate::kubernetes::changes;
use crate::offline::replay::Replay;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, leaf, say_error};

pub(crate) const DIFF: Command = Command {
    flags: &[
        PREFIX,
        PATTERN,
        scope::NAMESPACE,
        scope::RESOURCE,
        scope::PREFIX,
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
added, changed or deleted; key. A changed object of Kubernetes has one more item: its changed fields and their writers.
",
    ..leaf(
        "diff",
        "--prefix {prefix} --from {revision or time}",
        "Lists the keys that differ from an earlier state",
        Action::Run(diff),
    )
};

/// The revision at which each key was last deleted. A state does not tell that.
type Deletions = HashMap<Box<[u8]>, i64>;

/// The times of some revisions, as far as they are known.
type Times<'a> = &'a mut dyn FnMut(&[i64]) -> BTreeMap<i64, u64>;

struct Diff<'a> {
    selection: &'a Selection,
    listing: Listing<'a>,
    stages: Stages,
}

fn diff(context: &mut Context) -> Result<(), Failure> {
    let selection = &Selection::of(&context.flags, "diff")?;
    if !context.flags.changed("from") {
        return Err(Failure::new(code::BAD_ARGS, "diff needs --from, with a revision or a time"));
    }
    let targets = (target(&context.flags, "from")?, target(&context.flags, "to")?);
    let reader = Reader::open(context, ARCHIVE.name)?;
    let listing = Listing::new(&context.printer)?;
    let mut diff = Diff { selection, listing, stages: Stages::default() };
    match reader {
        Reader::Cluster(client) => diff.in_cluster(*client, &context.flags)?,
        Reader::Stored(Stored::Archive(archive)) => diff.in_archive(&archive, targets)?,
        Reader::Stored(Stored::Snapshot(store)) => diff.in_snapshot(&store.applier.view(), targets)?,
    }
    diff.stages.clear();
    diff.listing.finish(&["revision", "time", "change", "key", "fields"])
}

impl Diff<'_> {
    fn in_cluster(&mut self, client: Client, flags: &Flags) -> Result<(), Failure> {
        let newest = states::revision(&client, self.selection)?;
        let client = requests::quiet(client);
        let from = revision(&client, flags, "from", newest)?.unwrap_or(newest);
        let to = revision(&client, flags, "to", newest)?.unwrap_or(newest.max(from));
        check_order(from, to)?;
        let selection = self.selection;
        let find = |deletions: &mut Deletions| {
            for (key, range_end) in selection.ranges() {
                let (key, range_end, filters) = (key.to_vec(), range_end.to_vec(), vec![FilterType::Noput as i32]);
                let request =
                    WatchCreateRequest { key, range_end, start_revision: from + 1, filters, ..Default::default() };
                let end = past::events(&client, request, to, &mut |change| {
                    note(deletions, selection, &change);
                    true
                })?;
                if let End::Compacted(_) = end {
                    return Err(states::compacted(from));
                }
            }
            Ok(())
        };
        let (mut clocks, [then, now]) =
            (Clocks::read(&client, false), [from, to].map(|it| State::Cluster(&client, it)));
        self.print((&then, &now), find, &mut |revisions| clocks.times(revisions.iter().copied()))
    }

    fn in_archive(&mut self, archive: &Archived, (from, to): (Target, Target)) -> Result<(), Failure> {
        let (start, end) = (archive.plan(archive.named, from)?, archive.plan(archive.named, to)?);
        if let Some(stretch) = stretches(archive, &end).last().filter(|_| to == Target::Newest) {
            let (revision, time) = (stretch.to.revision, time::show(stretch.to.unix_ms));
            say_error(&format!("The archive ends with revision {revision}, at {time}."));
        }
        let revision = |store: &Replay| store.applier.view().rev();
        let (old, mut times) = (archive.rebuild(&start, &mut self.stages)?, BTreeMap::new());
        let mut found = Deletions::new();
        let new = archive.walk(&end, revision(&old), &|_| Ok(None), &mut self.stages, &mut |change| {
            note(&mut found, self.selection, &change);
            let unix_ms = change.unix_ms.filter(|_| self.selection.has(&change.kv.key));
            times.extend(unix_ms.map(|unix_ms| (change.kv.mod_revision, unix_ms)));
        })?;
        check_order(revision(&old), revision(&new))?;
        let find = |deletions: &mut Deletions| {
            *deletions = found;
            Ok(())
        };
        let [then, now] = [&old, &new].map(|store| State::Store(store.applier.view(), revision(store)));
        self.print((&then, &now), find, &mut |revisions| {
            revisions.iter().filter_map(|it| Some((*it, *times.get(it)?))).collect()
        })
    }

    fn in_snapshot(&mut self, view: &Arc<View>, (from, to): (Target, Target)) -> Result<(), Failure> {
        let (from, to) = (revision_in(view, span::in_snapshot(from)?)?, revision_in(view, span::in_snapshot(to)?)?);
        check_order(from, to)?;
        let selection = self.selection;
        let find = |deletions: &mut Deletions| {
            let mut take = |change: Written| {
                if change.kv.mod_revision <= to {
                    note(deletions, selection, &change);
                }
            };
            past::rows(view, &mut Revision { main: from + 1, sub: 0 }, &mut take).map_err(failed)
        };
        let [then, now] = [from, to].map(|revision| State::Store(view.clone(), revision));
        self.print((&then, &now), find, &mut |_| BTreeMap::new())
    }

    /// `find` is called at the first deleted key.
    fn print(
        &mut self,
        both: (&State<'_>, &State<'_>),
        find: impl FnOnce(&mut Deletions) -> Result<(), Failure>,
        times: Times<'_>,
    ) -> Result<(), Failure> {
        let (Diff { selection, listing, stages }, mut deletions, mut find) = (self, Deletions::new(), Some(find));
        let mut print = |changes: Vec<Change>| {
            if let Some(find) = find.take_if(|_| changes.iter().any(|change| change.mod_revision == 0)) {
                find(&mut deletions)?;
            }
            let revisions = Vec::from_iter(changes.iter().map(|change| match change.mod_revision {
                0 => deletions.get(&change.key[..]).copied().unwrap_or(0),
                revision => revision,
            }));
            let times = times(&revisions);
            for (Change { key, old, mod_revision, value, .. }, revision) in changes.into_iter().zip(revisions) {
                let what = old.as_ref().map_or("added", |_| if mod_revision == 0 { "deleted" } else { "changed" });
                let time = times.get(&revision).copied().map(time::show);
                listing.add(
                    || {
                        let time = time.as_deref().unwrap_or("-").to_owned();
                        let fields = old.filter(|_| mod_revision != 0).and_then(|old| {
                            let [old, new] = [&old.value, &value].map(|value| selection.kubernetes.read(&key, value));
                            changes::fields_and_writers(Some(&old), &new, selection.detail(&key))
                        });
                        [revision.to_string(), time, what.to_owned(), shown(&key)].into_iter().chain(fields).collect()
                    },
                    || json!({ "revision": revision, "time": time, "change": what, "key": base64(&key) }),
                );
            }
            Ok(())
        };
        states::compare(
            selection.ranges(),
            &mut |key, _, _| selection.has(key),
            both,
            Values::Compared,
            stages,
            &mut print,
        )
        .map(drop)
    }
}

fn note(deletions: &mut Deletions, selection: &Selection, Written { kv, is_deletion, .. }: &Written) {
    if *is_deletion && selection.has(&kv.key) {
        deletions.insert(kv.key[..].into(), kv.mod_revision);
    }
}
