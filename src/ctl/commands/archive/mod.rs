//! `archive status | list | verify | prune | restore`: the archive of servers with `--archive-url`.
//!
//! These commands read the bucket, and need no server.

mod prune;
mod restore;

use lockstep_core::member::archive::catalog::{Contents, Target};
use lockstep_core::member::archive::replay::Base;
use lockstep_core::member::moments::Moment;
use lockstep_host::archive::keys::Identity;
use lockstep_host::archive::{Archive, Options, Place};
use lockstep_host::golang::human_bytes;
use lockstep_host::text::time;
use serde_json::{Value, json};

use super::snapshot::{failed, path_of};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::archive::verify::Verified;
use crate::offline::archive::{self, Event};
use crate::printer::Format;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, group, leaf, say_error};

pub(crate) const COMMAND: Command = Command {
    shared: &[IDENTITY, INSTANCE, TIMELINE],
    long: "URL is the --archive-url of the servers. Credentials come from the same variables and files as theirs.\n",
    ..group(
        "archive",
        "The continuous backup of servers with --archive-url",
        &[
            leaf("status", "<URL>", "Shows the revisions and times that can be restored", Action::Run(status)),
            leaf("list", "<URL>", "Lists the snapshots in the archive", Action::Run(list)),
            leaf("verify", "<URL>", "Reads and checks everything that a restore could need", Action::Run(verify)),
            prune::COMMAND,
            restore::COMMAND,
        ],
    )
};

pub(super) const IDENTITY: Flag =
    flag("identity", Kind::Text, "", "the file with the private key of an encrypted archive");
pub(super) const INSTANCE: Flag =
    flag("instance-credentials", Kind::Bool, "false", "use the credentials of the cloud instance");
pub(super) const TIMELINE: Flag =
    flag("timeline", Kind::Count, "0", "the timeline of the archive, as `archive status` numbers it");
pub(super) const TO_REVISION: Flag =
    flag("to-revision", Kind::Count, "0", "the state right after this revision was written");
pub(super) const TO_TIME: Flag =
    flag("to-time", Kind::Text, "", "the state at this time: RFC 3339, \"2026-03-01 14:30\" (local) or \"10m ago\"");
pub(super) const TO_INDEX: Flag = flag("to-index", Kind::Count, "0", "the state after this entry of an archive's log");

fn status(context: &mut Context) -> Result<(), Failure> {
    let (_, all) = read(context, "status")?;
    if context.printer.format == Format::Simple {
        emit(format!("{}\n", archive::describe(&all).trim_start()).as_bytes());
        return Ok(());
    }
    let (mut rows, mut shown) = (Vec::new(), Vec::new());
    for Contents { timeline, stretches, damage, .. } in &all {
        let (number, cluster_id) = (timeline.number, format!("{:x}", timeline.cluster_id));
        for stretch in stretches {
            let [from, to] = [stretch.from(), stretch.to].map(|at| [at.revision.to_string(), time::show(at.unix_ms)]);
            rows.push([[number.to_string(), cluster_id.clone()], from, to].concat());
        }
        let ranges: Vec<Value> =
            stretches.iter().map(|one| json!({ "from": moment(one.from()), "to": moment(one.to) })).collect();
        let damage = damage.as_ref().map(ToString::to_string);
        shown.push(json!({ "timeline": number, "cluster_id": cluster_id, "ranges": ranges, "damage": damage }));
    }
    let head = ["timeline", "cluster id", "from revision", "from time", "to revision", "to time"];
    context.printer.listing(&head, rows, &Value::Array(shown))
}

fn list(context: &mut Context) -> Result<(), Failure> {
    let (bucket, all) = read(context, "list")?;
    let (mut rows, mut shown) = (Vec::new(), Vec::new());
    for Contents { timeline, stretches, .. } in &all {
        for snapshot in stretches.iter().flat_map(|stretch| &stretch.snapshots) {
            let bytes = Base::open(&bucket, *timeline, *snapshot).map_err(failed)?.bytes;
            let (number, revision, time) =
                (timeline.number, snapshot.moment.revision, time::show(snapshot.moment.unix_ms));
            shown.push(json!({ "timeline": number, "revision": revision, "time": time, "bytes": bytes }));
            rows.push(vec![number.to_string(), revision.to_string(), time, human_bytes(bytes)]);
        }
    }
    context.printer.listing(&["timeline", "revision", "time", "size"], rows, &Value::Array(shown))
}

fn verify(context: &mut Context) -> Result<(), Failure> {
    let (bucket, all) = read(context, "verify")?;
    let (mut verified, mut stages) = (Verified::default(), Stages::default());
    for contents in &all {
        verified
            .timeline(&bucket, contents, &mut |objects| stages.count("objects verified", objects))
            .map_err(failed)?;
    }
    drop(stages);
    let Verified { objects, is_encrypted, problems } = verified;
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
    if !problems.is_empty() {
        return Err(failed(format!("objects that are missing or damaged: {}", problems.len())));
    }
    if all.iter().all(|one| one.stretches.is_empty()) { Err(failed("nothing can be restored yet")) } else { Ok(()) }
}

/// The archive that the argument names, and its timelines, or only that of `--timeline`.
fn read(context: &mut Context, command: &str) -> Result<(Archive, Vec<Contents>), Failure> {
    context.printer.choose(&context.flags.text("write-out"), false)?;
    let (bucket, named) = (open(&context.flags, url(&context.flags, command)?)?, timeline(&context.flags));
    let mut all = archive::contents(&bucket, named).map_err(failed)?;
    all.retain(|one| named.is_none_or(|named| one.timeline.number == named));
    Ok((bucket, all))
}

fn url<'a>(flags: &'a Flags, command: &str) -> Result<&'a [u8], Failure> {
    match flags.args.as_slice() {
        [url] => Ok(url),
        _ => Err(Failure::new(
            code::BAD_ARGS,
            format!("archive {command} requires exactly one argument, the archive's URL"),
        )),
    }
}

pub(super) fn open(flags: &Flags, url: &[u8]) -> Result<Archive, Failure> {
    let place = Place::parse(&String::from_utf8_lossy(url));
    let place = place.map_err(|why| Failure::new(code::BAD_ARGS, format!("the archive's URL: {why}")))?;
    let identities = match flags.bytes("identity") {
        b"" => Vec::new(),
        file if file.to_ascii_uppercase().starts_with(b"AGE-SECRET-KEY-") => {
            return Err(Failure::new(code::BAD_ARGS, "--identity takes the file that has the key, not the key itself"));
        }
        file => Identity::read(&path_of(file)).map_err(|why| failed(format!("--identity {why}")))?,
    };
    let instance_credentials = flags.bool("instance-credentials");
    let options =
        Options { identities, instance_credentials, instance_flag: "--instance-credentials", ..Options::default() };
    Archive::open(&place, options).map_err(|why| failed(format!("{place}: {why}")))
}

pub(super) fn timeline(flags: &Flags) -> Option<u64> {
    flags.changed("timeline").then(|| flags.int("timeline") as u64)
}

/// The moment that the `--to-…` flags name.
pub(super) fn target(flags: &Flags) -> Result<Target, Failure> {
    let refused = |text: String| Failure::new(code::BAD_ARGS, text);
    let given: Vec<&str> =
        ["to-revision", "to-time", "to-index"].into_iter().filter(|name| flags.changed(name)).collect();
    match given[..] {
        [] => Ok(Target::Newest),
        ["to-time"] => {
            let unix_ms = time::parse(&flags.text("to-time")).map_err(|why| refused(format!("--to-time {why}")))?;
            Ok(Target::Time { unix_ms })
        }
        [name] if flags.int(name) < 1 => Err(refused(format!("--{name} must be at least 1"))),
        ["to-revision"] => Ok(Target::Revision(flags.int("to-revision"))),
        [_] => Ok(Target::Index(flags.int("to-index") as u64)),
        _ => Err(refused(format!("--{} exclude each other", given.join(" and --")))),
    }
}

pub(super) fn show(stages: &mut Stages, event: Event<'_>) {
    match event {
        Event::Downloading { bytes, of } => stages.share("downloading", bytes, of),
        Event::Loading { bytes, of } => stages.share("loading", bytes, of),
        Event::Applying { entries, of } => stages.share("applying the log", entries, of),
        Event::Note(note) => {
            stages.clear();
            say_error(note);
        }
    }
}

fn moment(moment: Moment) -> Value {
    json!({ "revision": moment.revision, "time": time::show(moment.unix_ms) })
}
