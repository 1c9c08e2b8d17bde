//! `history`: every write of the selected keys, in the order of revisions. Each is printed as it is found.

use std::collections::VecDeque;
use std::sync::Arc;

use lockstep_core::member::archive::catalog::Target;
use lockstep_core::mvcc::read::{Read, Revision};
use lockstep_core::mvcc::{View, folders};
use lockstep_host::golang::base64;
use lockstep_host::text::time;
use lockstep_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use lockstep_proto::mvccpb::KeyValue;
use serde_json::json;

use super::archived::Archived;
use super::clocks::Clocks;
use super::kubernetes::scope;
use super::listing::Listing;
use super::past::{self, End, Written};
use super::reader::{Reader, SOURCE, Stored, revision_in};
use super::selection::{PATTERN, PREFIX, Selection};
use super::span::{self, ARCHIVE, Window};
use super::{requests, shown, shown_value, states};
use crate::client::Client;
use crate::commands::archive::{IDENTITY, INSTANCE, TIMELINE};
use crate::commands::snapshot::{ANY_DIGEST, failed};
use crate::flags::{Flags, Kind, flag};
use crate::kubernetes::changes;
use crate::offline::{archive, replay};
use crate::printer::Format;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, leaf, say_error};

pub(crate) const HISTORY: Command = Command {
    flags: &[
        PREFIX,
        PATTERN,
        scope::NAMESPACE,
        scope::RESOURCE,
        scope::PREFIX,
        flag("from", Kind::Text, "", "only the changes after this revision or time"),
        flag("to", Kind::Text, "", "only the changes up to this revision or time"),
        SOURCE,
        ARCHIVE,
        ANY_DIGEST,
        IDENTITY,
        INSTANCE,
        TIMELINE,
    ],
    long:
        "With --write-out=simple every change is a line of comma-separated items: revision, time, user, put or delete,
key, value. Only an archive knows users: for a single key from elsewhere, user and key are left out. Members know the
times since their last start. Long values are cut; --write-out=json has everything whole. Of an object of Kubernetes,
the changed fields and their writer are shown.
",
    ..leaf(
        "history",
        "<key> | --prefix {prefix} [--from {revision or time}] [--to {revision or time}]",
        "Lists every write of some keys since the last compaction",
        Action::Run(history),
    )
};

/// One watch reads about so many bytes. Each event counts for at least the second number.
const WATCH_BYTES: usize = 16 << 20;
const EVENT_BYTES: usize = 256;

struct List<'a> {
    out: Listing<'a>,
    selection: &'a Selection,
    /// JSON has the bytes.
    shows_objects: bool,
    /// Without user and key.
    is_short: bool,
}

/// The events of one range that are not printed yet.
struct Feed {
    request: WatchCreateRequest,
    /// All events up to this revision were read.
    reached: i64,
    events: VecDeque<Written>,
    /// The value that a compaction has left. It becomes an event once a watch has passed, because a skip may follow.
    oldest: Option<Written>,
}

fn history(context: &mut Context) -> Result<(), Failure> {
    let selection = Selection::of(&context.flags, "history")?;
    // An error in these flags must not wait for a large file.
    let (from, to) = (span::target(&context.flags, "from")?, span::target(&context.flags, "to")?);
    let reader = Reader::open(context, ARCHIVE.name)?;
    let mut list = List {
        out: Listing::new(&context.printer)?,
        selection: &selection,
        shows_objects: context.printer.format != Format::Json,
        is_short: selection.key.is_some() && !matches!(reader, Reader::Stored(Stored::Archive(_))),
    };
    let read = match reader {
        Reader::Cluster(client) => in_cluster(*client, &context.flags, &selection, &mut list),
        Reader::Stored(Stored::Archive(archive)) => in_archive(&archive, (from, to), &selection, &mut list),
        Reader::Stored(Stored::Snapshot(store)) => {
            in_snapshot(&store.applier.view(), (from, to), &selection, &mut list)
        }
    };
    list.out.flush();
    read.and_then(|()| list.out.finish(&columns(list.is_short, ["revision", "time", "user", "change", "key", "value"])))
}

fn in_cluster(client: Client, flags: &Flags, selection: &Selection, list: &mut List) -> Result<(), Failure> {
    let newest = states::revision(&client, selection)?;
    let client = requests::quiet(client);
    let from = span::revision(&client, flags, "from", newest)?;
    let since = from.unwrap_or(0);
    let until = span::revision(&client, flags, "to", newest)?.unwrap_or(newest.max(since));
    span::check_order(since, until)?;
    let mut feeds = Vec::from_iter(selection.ranges().into_iter().map(|(key, end)| Feed {
        request: WatchCreateRequest {
            prev_kv: list.shows_objects && (!selection.kubernetes.is_empty() || folders::registry(&key).is_some()),
            key: key.to_vec(),
            range_end: end.to_vec(),
            ..Default::default()
        },
        reached: since,
        events: VecDeque::new(),
        oldest: None,
    }));
    let (mut clocks, mut stages, mut printed) = (Clocks::read(&client, false), Stages::default(), None);
    while printed < Some(until) {
        let compacted = feeds.iter_mut().find_map(|feed| feed.fill(&client, list, until).transpose());
        if let Some(compacted) = compacted.transpose()? {
            if let Some(printed) = printed {
                let text = format!("the history up to revision {compacted} was compacted while it was read");
                return Err(failed(format!("{text}; the list ends at revision {printed}")));
            }
            if from.is_some() || until < compacted {
                return Err(states::compacted(from.unwrap_or(until)));
            }
            stages.clear();
            say_compacted(compacted);
            feeds.iter_mut().try_for_each(|feed| feed.begin_at(&client, compacted))?;
            continue;
        }
        let reached = feeds.iter().map(|feed| feed.reached).min().unwrap_or(until);
        let mut changes = Vec::new();
        for Feed { events, .. } in &mut feeds {
            changes.extend(events.drain(..events.partition_point(|it| it.kv.mod_revision <= reached)));
        }
        changes.sort_by_key(|change| change.kv.mod_revision);
        let times = clocks.times(changes.iter().map(|change| change.kv.mod_revision));
        changes
            .into_iter()
            .for_each(|one| list.add(Written { unix_ms: times.get(&one.kv.mod_revision).copied(), ..one }));
        printed = Some(reached);
        stages.count("writes", list.out.count);
    }
    Ok(())
}

/// Unlike a restore, a list needs no exact state at its ends. It goes as far as the archive, and says how far that is.
fn in_archive(
    archive: &Archived,
    (from, to): (Target, Target),
    selection: &Selection,
    list: &mut List,
) -> Result<(), Failure> {
    let (window, mut stages, mut known) = (Window::of(from, to)?, Stages::default(), 0);
    for (timeline, stretch) in window.stretches(archive)? {
        let number = timeline.timeline.number;
        let exact = timeline.plan(archive.bucket(), to).ok().flatten();
        let plan = match exact.filter(|plan| plan.snapshots[0] == stretch.snapshots[0]) {
            Some(plan) => plan,
            None => archive.plan(Some(number), Target::Index(stretch.last_index))?,
        };
        let earlier = plan.snapshots.iter().rfind(|snapshot| window.begins_after(snapshot.moment));
        let (base, mut last_ms) = (earlier.unwrap_or(&plan.snapshots[0]).moment, None);
        let mut repeated = known;
        let begin = |view: &View| {
            let compacted = view.compact_rev();
            if known == 0 && window.begins_in_compacted(base, compacted) {
                return Err(archive::Error::Refused(format!(
                    "--from has been compacted: timeline {number} has all writes only after revision {compacted}"
                )));
            }
            let oldest = selection.key.as_ref().map(|key| past::oldest(view, key)).transpose();
            Ok(oldest.map_err(replay::Error::from)?.flatten())
        };
        archive.walk(&plan, base.revision, &begin, &mut stages, &mut |change| {
            // A snapshot has no times. It repeats earlier stretches, and the write that a compaction has left.
            let (revision, is_in_snapshot) = (change.kv.mod_revision, change.kv.mod_revision <= base.revision);
            last_ms = change.unix_ms.or(last_ms);
            let unix_ms = last_ms.unwrap_or(base.unix_ms);
            let is_repeat = is_in_snapshot && revision <= repeated;
            if !is_repeat && window.has(revision, unix_ms) && selection.has(&change.kv.key) {
                repeated = if selection.key.is_some() { revision } else { repeated };
                list.add(change);
            }
        })?;
        known = stretch.to.revision;
        stages.clear();
        list.out.flush();
        let [first, last] =
            [stretch.from(), stretch.to].map(|it| format!("{} ({})", it.revision, time::show(it.unix_ms)));
        say_error(&format!("Timeline {number} has the revisions from {first} to {last}."));
    }
    Ok(())
}

fn in_snapshot(
    view: &Arc<View>,
    (from, to): (Target, Target),
    selection: &Selection,
    list: &mut List,
) -> Result<(), Failure> {
    let from = span::in_snapshot(from)?;
    let since = from.unwrap_or(0);
    let until = revision_in(view, span::in_snapshot(to)?)?;
    span::check_order(since, until)?;
    if since + 1 < view.compact_rev() {
        // This fails for a --from, since writes after it are missing.
        revision_in(view, from)?;
        say_compacted(view.compact_rev());
    }
    let oldest = selection.key.as_ref().map(|key| past::oldest(view, key)).transpose().map_err(failed)?.flatten();
    let is_compacted = |one: &Written| (since + 1..view.compact_rev()).contains(&one.kv.mod_revision);
    oldest.into_iter().filter(is_compacted).for_each(|one| list.add(one));
    let (mut next, mut stages, mut done) = (Revision { main: since + 1, sub: 0 }, Stages::default(), 0);
    let mut take = |change: Written| {
        done += 1;
        stages.count("writes read", done);
        if change.kv.mod_revision <= until && selection.has(&change.kv.key) {
            list.add(change);
        }
    };
    past::rows(view, &mut next, &mut take).map_err(failed)
}

fn say_compacted(revision: i64) {
    say_error(&format!("The history up to revision {revision} is compacted."));
}

impl Feed {
    /// Reads further events, unless it has some. Returns the revision of a compaction that has removed the next ones.
    fn fill(&mut self, client: &Client, list: &List, until: i64) -> Result<Option<i64>, Failure> {
        while self.events.is_empty() && self.reached < until {
            let request = WatchCreateRequest { start_revision: self.reached + 1, ..self.request.clone() };
            let mut bytes = 0;
            let end = past::events(client, request, until, &mut |change| {
                let previous_bytes = change.previous_value().map_or(0, |value| value.len());
                bytes += EVENT_BYTES + change.kv.key.len() + change.kv.value.len() + previous_bytes;
                self.events.extend(Some(change).filter(|change| list.selection.has(&change.kv.key)));
                bytes < WATCH_BYTES
            })?;
            // The replaced values double the traffic, so outside of a registry they are requested only once an
            // object needs one.
            let is_update = |Written { kv, .. }: &Written| {
                kv.version > 1 && list.selection.kubernetes.read(&kv.key, &kv.value).object().is_some()
            };
            if list.shows_objects && !self.request.prev_kv && self.events.iter().any(is_update) {
                self.request.prev_kv = true;
                self.events.clear();
                continue;
            }
            match end {
                End::Reached(revision) => self.reached = revision,
                End::Compacted(revision) => return Ok(Some(revision)),
            }
            self.oldest.take().into_iter().for_each(|oldest| self.events.push_front(oldest));
        }
        Ok(None)
    }

    /// Begins again at a compaction. Of a single key, the value that this has left is listed, too.
    fn begin_at(&mut self, client: &Client, compacted: i64) -> Result<(), Failure> {
        self.events.clear();
        self.reached = compacted - 1;
        if self.request.range_end.is_empty() {
            let key = self.request.key.clone().into();
            let mut oldest =
                client.range(RangeRequest { key, revision: compacted, ..Default::default() })?.kvs.into_iter();
            self.oldest = oldest.find(|kv| kv.mod_revision < compacted).map(|kv| Written::new(kv, false));
        }
        Ok(())
    }
}

impl List<'_> {
    fn add(&mut self, written: Written) {
        let Written { kv, is_deletion, unix_ms, user, .. } = &written;
        let (time, change) = (unix_ms.map(time::show), if *is_deletion { "delete" } else { "put" });
        let (KeyValue { key, value, mod_revision, lease, .. }, user) = (kv, user.as_deref());
        let row = || {
            let unknown = || "-".to_owned();
            let value = if *is_deletion { String::new() } else { put_text(self.selection, &written) };
            let (time, user) =
                (time.clone().unwrap_or_else(unknown), user.map_or_else(unknown, |it| shown(it.as_bytes())));
            columns(self.is_short, [mod_revision.to_string(), time, user, change.to_owned(), shown(key), value])
        };
        self.out.add(row, || {
            json!({
                "revision": mod_revision, "time": time, "user": user, "change": change,
                "key": base64(key), "value": base64(value), "lease": lease,
            })
        });
    }
}

fn put_text(selection: &Selection, written: &Written) -> String {
    let KeyValue { key, value, .. } = &written.kv;
    let new = selection.kubernetes.read(key, value);
    let old = new.object().and_then(|_| written.previous_value()).map(|old| selection.kubernetes.read(key, &old));
    changes::fields_and_writers(old.as_ref(), &new, selection.detail(key)).unwrap_or_else(|| shown_value(value))
}

fn columns<T>(is_short: bool, [revision, time, user, change, key, value]: [T; 6]) -> Vec<T> {
    if is_short { vec![revision, time, change, value] } else { vec![revision, time, user, change, key, value] }
}
