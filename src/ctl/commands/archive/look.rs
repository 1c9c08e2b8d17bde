//! `archive status | list | verify`: what an archive can restore.

use lockstep_core::member::archive::catalog::Contents;
use lockstep_core::member::moments::Moment;
use lockstep_core::member::repair::with_doctor;
use lockstep_host::archive::Archive;
use lockstep_host::golang::human_bytes;
use lockstep_host::text::time;
use serde_json::{Value, json};

use crate::commands::snapshot::failed;
use crate::flags::{Kind, flag};
use crate::offline::archive;
use crate::offline::archive::verify::{self, Verified};
use crate::printer::Format;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, emit, leaf, say_error};

pub(super) const STATUS: Command =
    leaf("status", "<URL>", "Shows the revisions and times that can be restored", Action::Run(status));
pub(super) const LIST: Command = leaf("list", "<URL>", "Lists the snapshots in the archive", Action::Run(list));
pub(super) const VERIFY: Command = Command {
    flags: &[flag("newest", Kind::Bool, "false", "read only the newest snapshot, and the log after it")],
    ..leaf("verify", "<URL>", "Reads and checks everything that a restore could need", Action::Run(verify))
};

fn status(context: &mut Context) -> Result<(), Failure> {
    let bucket = super::open_with(&context.flags, super::url(&context.flags, "status")?, Vec::new())?;
    let mut all = read(context, &bucket)?;
    let (mut losses, mut rows, mut shown) = (String::new(), Vec::new(), Vec::new());
    for contents in &mut all {
        let lost = take_stock(&bucket, contents)?.lost;
        let Contents { timeline, stretches, damage, .. } = &*contents;
        let (number, cluster_id) = (timeline.number, format!("{:x}", timeline.cluster_id));
        losses.extend(lost.iter().map(|problem| format!("in timeline {number}, {problem}\n")));
        for stretch in stretches {
            let [from, to] = [stretch.from(), stretch.to].map(|at| [at.revision.to_string(), time::show(at.unix_ms)]);
            rows.push([[number.to_string(), cluster_id.clone()], from, to].concat());
        }
        let ranges: Vec<Value> =
            stretches.iter().map(|one| json!({ "from": moment(one.from()), "to": moment(one.to) })).collect();
        let damage = damage.as_ref().map(ToString::to_string);
        if context.printer.format == Format::Table {
            damage.iter().chain(&lost).for_each(|problem| say_error(&format!("Warning: {problem}")));
        }
        shown.push(json!({
            "timeline": number, "cluster_id": cluster_id, "ranges": ranges, "damage": damage, "lost": lost,
        }));
    }
    if context.printer.format == Format::Simple {
        emit(format!("{}\n{losses}", archive::describe(&all).trim_start()).as_bytes());
        return Ok(());
    }
    let head = ["timeline", "cluster id", "from revision", "from time", "to revision", "to time"];
    context.printer.listing(&head, rows, &Value::Array(shown))
}

fn list(context: &mut Context) -> Result<(), Failure> {
    let bucket = super::open_with(&context.flags, super::url(&context.flags, "list")?, Vec::new())?;
    let (mut rows, mut shown) = (Vec::new(), Vec::new());
    for mut contents in read(context, &bucket)? {
        let stock = take_stock(&bucket, &mut contents)?;
        stock.lost.iter().for_each(|problem| say_error(&format!("Warning: {problem}")));
        for base in stock.complete {
            let (number, Moment { revision, unix_ms, .. }) = (contents.timeline.number, base.snapshot.moment);
            let time = time::show(unix_ms);
            shown.push(json!({ "timeline": number, "revision": revision, "time": time, "bytes": base.bytes }));
            rows.push(vec![number.to_string(), revision.to_string(), time, human_bytes(base.bytes)]);
        }
    }
    context.printer.listing(&["timeline", "revision", "time", "size"], rows, &Value::Array(shown))
}

fn verify(context: &mut Context) -> Result<(), Failure> {
    let bucket = super::open(&context.flags, super::url(&context.flags, "verify")?)?;
    let mut all = read(context, &bucket)?;
    let unreachable = all.iter().max_by_key(|one| one.newest.unix_ms).and_then(verify::unreachable_end);
    if context.flags.bool("newest") {
        // A restore that cannot choose asks for --timeline, which may name any.
        let chosen = archive::newest_timeline(&bucket, &all, None).map_or(&all[..], std::slice::from_ref);
        all = chosen.iter().map(newest_chain).collect();
    }
    let (mut verified, mut stages) = (Verified::default(), Stages::default());
    for contents in &all {
        verified
            .timeline(&bucket, contents, &mut |objects| stages.count("objects verified", objects))
            .map_err(failed)?;
    }
    drop(stages);
    let Verified { objects, is_encrypted, mut problems } = verified;
    let damaged = problems.len();
    problems.extend(unreachable);
    if context.printer.format != Format::Simple {
        let shown = json!({ "objects": objects, "decrypted": !is_encrypted, "problems": problems });
        context.printer.listing(&["problem"], problems.iter().map(|one| vec![one.clone()]).collect(), &shown)?;
    } else if problems.is_empty() {
        let more =
            if is_encrypted { " They are encrypted: with --identity, their contents are checked, too." } else { "" };
        emit(format!("{}\n{objects} objects are intact.{more}\n", archive::describe(&all).trim_start()).as_bytes());
    } else {
        problems.iter().for_each(|problem| emit(format!("{problem}\n").as_bytes()));
    }
    match damaged {
        0 if problems.is_empty() => Ok(()),
        0 if objects == 0 => Err(failed("nothing can be restored yet")),
        0 => Err(failed("the newest writes cannot be restored; the leader's log says why they have no snapshot")),
        _ => Err(failed(with_doctor(format!("objects that are missing or damaged: {damaged}")))),
    }
}

/// Chooses the format of the output, and returns all timelines, or only that of `--timeline`.
fn read(context: &mut Context, bucket: &Archive) -> Result<Vec<Contents>, Failure> {
    context.printer.choose(&context.flags.text("write-out"), false)?;
    let named = super::timeline(&context.flags);
    let mut all = archive::contents(bucket, named).map_err(failed)?;
    all.retain(|one| named.is_none_or(|named| one.timeline.number == named));
    Ok(all)
}

fn take_stock(bucket: &Archive, contents: &mut Contents) -> Result<verify::Stock, Failure> {
    let mut stages = Stages::default();
    verify::Stock::take(bucket, contents, &mut |done, of| stages.share("checking snapshots", done, of)).map_err(failed)
}

fn newest_chain(contents: &Contents) -> Contents {
    let mut chain = contents.clone();
    chain.stretches = Vec::from_iter(chain.stretches.pop());
    chain.stretches.iter_mut().for_each(|stretch| stretch.snapshots = Vec::from_iter(stretch.snapshots.pop()));
    chain
}

fn moment(moment: Moment) -> Value {
    json!({ "revision": moment.revision, "time": time::show(moment.unix_ms) })
}
