//! `archive status | list | verify | drill | prune | restore`: the archive of servers with `--archive-url`.
//!
//! These commands read the bucket, and only `drill` needs a server. This file has the flags that they share.

mod drill;
pub(super) mod if_needed;
mod look;
mod prune;
mod restore;

use std::io::{IsTerminal, Read};
use std::sync::OnceLock;

use lockstep_core::member::archive::catalog::Target;
use lockstep_host::archive::keys::Identity;
use lockstep_host::archive::{Archive, Options, Place};
use lockstep_host::text::{lines, time};

use super::snapshot::{failed, path_of};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::archive::Event;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Failure, code, group, say_error};

pub(crate) const COMMAND: Command = Command {
    shared: &[IDENTITY, INSTANCE, TIMELINE],
    long: "URL is the --archive-url of the servers. Credentials come from the same variables and files as theirs.\n",
    ..group(
        "archive",
        "The continuous backup of servers with --archive-url",
        &[look::STATUS, look::LIST, look::VERIFY, drill::COMMAND, prune::COMMAND, restore::COMMAND],
    )
};

pub(super) const IDENTITY: Flag =
    flag("identity", Kind::Text, "", "a file with private keys of the archive, or - for standard input; repeatable");
pub(super) const INSTANCE: Flag =
    flag("instance-credentials", Kind::Bool, "false", "use the credentials of the cloud instance");
pub(super) const TIMELINE: Flag =
    flag("timeline", Kind::Count, "0", "the timeline of the archive, as `archive status` numbers it");
pub(super) const TO_REVISION: Flag =
    flag("to-revision", Kind::Count, "0", "the state right after this revision was written");
pub(super) const TO_TIME: Flag =
    flag("to-time", Kind::Text, "", "the state at this time: RFC 3339, \"2026-03-01 14:30\" (local) or \"10m ago\"");
pub(super) const TO_INDEX: Flag = flag("to-index", Kind::Count, "0", "the state after this entry of an archive's log");

const MOST_KEY_BYTES: u64 = 1 << 20;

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
    open_with(flags, url, identities(flags)?)
}

fn open_with(flags: &Flags, url: &[u8], identities: Vec<Identity>) -> Result<Archive, Failure> {
    let place = Place::parse(&String::from_utf8_lossy(url));
    let place = place.map_err(|why| Failure::new(code::BAD_ARGS, format!("the archive's URL: {why}")))?;
    let instance_credentials = flags.bool("instance-credentials");
    let options =
        Options { identities, instance_credentials, instance_flag: "--instance-credentials", ..Options::default() };
    Archive::open(&place, options).map(|archive| archive.patient()).map_err(|why| failed(format!("{place}: {why}")))
}

/// The keys of all `--identity` flags.
fn identities(flags: &Flags) -> Result<Vec<Identity>, Failure> {
    let mut all = Vec::new();
    for file in flags.texts("identity").iter().filter(|file| !file.is_empty()) {
        let has_key = String::from_utf8_lossy(file).to_ascii_uppercase().contains("AGE-SECRET-KEY-");
        if has_key && !path_of(file).exists() {
            let text = "--identity takes the file that has the key, not the key itself; `--identity -` reads a pipe";
            return Err(Failure::new(code::BAD_ARGS, text));
        }
        let keys = if file == b"-" { identities_of_stdin() } else { Identity::read(&path_of(file)) };
        match keys {
            Ok(keys) => all.extend(keys),
            // A script may give a default that does not exist, and override it with a later flag.
            Err(why) if file != flags.bytes("identity") => say_error(&format!("Warning: --identity {why}")),
            Err(why) => return Err(failed(format!("--identity {why}"))),
        }
    }
    Ok(all)
}

/// Standard input can be read only once, so its keys are kept.
fn identities_of_stdin() -> Result<Vec<Identity>, String> {
    static KEYS: OnceLock<Result<Vec<Identity>, String>> = OnceLock::new();
    let keys = KEYS.get_or_init(|| {
        let stdin = std::io::stdin().lock();
        if stdin.is_terminal() {
            say_error("Paste the private key, and end with Enter and Ctrl-D.");
        }
        Identity::parse(&lines::read_all(stdin.take(MOST_KEY_BYTES)).map_err(|error| error.to_string())?)
    });
    keys.clone().map_err(|why| format!("- (standard input): {why}"))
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
