//! `history KEY` and `diff`: what has changed, and when.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockstep_host::golang::base64;
use lockstep_host::text::time;
use lockstep_proto::etcdserverpb::watch_create_request::FilterType;
use lockstep_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use lockstep_proto::mvccpb::event::EventType;
use lockstep_proto::mvccpb::{Event, KeyValue};
use serde_json::{Value, json};

use super::selection::{PATTERN, PREFIX, Selection};
use super::states::{self, State};
use super::{past, shown};
use crate::client::Client;
use crate::flags::{Flags, Kind, flag};
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, leaf, say_error};

pub(crate) const HISTORY: Command = Command {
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
        flag("from", Kind::Text, "", "the earlier state: a revision, or a time like \"10m ago\""),
        flag("to", Kind::Text, "", "the later state (the newest by default)"),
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

const SHOWN_BYTES: usize = 100;

fn history(context: &mut Context) -> Result<(), Failure> {
    let key = match context.flags.args.as_slice() {
        [key] if !key.is_empty() => Bytes::copy_from_slice(key),
        _ => return Err(Failure::new(code::BAD_ARGS, "history requires exactly one argument, a key")),
    };
    let client = Client::open(context)?;
    let until = states::revision_of(&client, key.clone(), 0)?;
    let (mut changes, mut start_revision) = (Vec::<(EventType, KeyValue)>::new(), 1);
    loop {
        let request = WatchCreateRequest { key: key.to_vec(), start_revision, ..Default::default() };
        let mut take = |event: Event| changes.push((event.r#type(), event.kv.unwrap_or_default()));
        let Some(compacted) = past::events(&client, request, until, &mut take)? else { break };
        let oldest = client.range(RangeRequest { key: key.clone(), revision: compacted, ..Default::default() })?.kvs;
        (changes, start_revision) = (oldest.into_iter().map(|kv| (EventType::Put, kv)).collect(), compacted + 1);
    }
    if start_revision > 1 {
        say_error(&format!("The history up to revision {} is compacted.", start_revision - 1));
    }
    let times = past::times(&client, changes.iter().map(|(_, kv)| kv.mod_revision));
    let (mut rows, mut list) = (Vec::new(), Vec::new());
    for (kind, KeyValue { mod_revision, value, lease, .. }) in changes {
        let (time, change) = (times.get(&mod_revision).copied().map(time::show), kind.as_str_name().to_lowercase());
        let text = match value.len() {
            _ if kind == EventType::Delete => String::new(),
            0..=SHOWN_BYTES => shown(&value),
            bytes => format!("{}… ({bytes} bytes)", shown(&value[..SHOWN_BYTES])),
        };
        let value = base64(&value);
        list.push(json!({ "revision": mod_revision, "time": time, "change": change, "value": value, "lease": lease }));
        rows.push(vec![mod_revision.to_string(), time.unwrap_or_else(|| "-".to_owned()), change, text]);
    }
    context.printer.listing(&["revision", "time", "change", "value"], rows, &Value::Array(list))
}

fn diff(context: &mut Context) -> Result<(), Failure> {
    let selection = Selection::of(&context.flags, "diff")?;
    if !context.flags.changed("from") {
        return Err(Failure::new(code::BAD_ARGS, "diff needs --from, with a revision or a time"));
    }
    let client = Client::open(context)?;
    let from = revision(&client, &context.flags, "from")?;
    let to = match context.flags.changed("to") {
        true => revision(&client, &context.flags, "to")?,
        false => states::revision(&client, &selection)?,
    };
    states::check_revision(&client, &selection, from)?;
    if from > to {
        return Err(Failure::new(
            code::BAD_ARGS,
            format!("--from is revision {from}, which is after --to, revision {to}"),
        ));
    }
    let (old, new) = (State::Cluster(&client, from), State::Cluster(&client, to));
    let (changes, _) = states::compare(&selection, &old, &new, &mut Stages::default())?;
    let mut revisions: BTreeMap<&[u8], i64> =
        changes.iter().map(|change| (&change.key[..], change.mod_revision)).collect();
    if revisions.values().any(|revision| *revision == 0) {
        for (key, range_end) in selection.ranges() {
            let (key, range_end) = (key.to_vec(), range_end.to_vec());
            let filters = vec![FilterType::Noput as i32];
            let request =
                WatchCreateRequest { key, range_end, start_revision: from + 1, filters, ..Default::default() };
            past::events(&client, request, to, &mut |event| {
                let kv = event.kv.unwrap_or_default();
                revisions
                    .get_mut(&kv.key[..])
                    .into_iter()
                    .for_each(|revision| *revision = kv.mod_revision.max(*revision));
            })?;
        }
    }
    let times = past::times(&client, revisions.values().copied());
    let (mut rows, mut list) = (Vec::new(), Vec::new());
    for change in &changes {
        let what =
            change.old.as_ref().map_or("added", |_| if change.mod_revision == 0 { "deleted" } else { "changed" });
        let revision = revisions[&change.key[..]];
        let time = times.get(&revision).copied().map(time::show);
        list.push(json!({ "revision": revision, "time": time, "change": what, "key": base64(&change.key) }));
        rows.push(vec![
            revision.to_string(),
            time.unwrap_or_else(|| "-".to_owned()),
            what.to_owned(),
            shown(&change.key),
        ]);
    }
    context.printer.listing(&["revision", "time", "change", "key"], rows, &Value::Array(list))
}

/// The revision that a flag names, by its number or by a time.
fn revision(client: &Client, flags: &Flags, name: &str) -> Result<i64, Failure> {
    let (text, refused) = (flags.text(name), |why: String| Failure::new(code::BAD_ARGS, format!("--{name} {why}")));
    match text.parse::<i64>() {
        Ok(revision @ 1..) => Ok(revision),
        Ok(_) => Err(refused("must be at least 1".to_owned())),
        Err(_) => past::revision_at(client, time::parse(&text).map_err(refused)?),
    }
}
