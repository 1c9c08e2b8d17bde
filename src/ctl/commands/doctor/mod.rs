//! `doctor`: examines a running cluster or a stopped member, and prints each finding with the commands that cure it.
//!
//! ```text
//! survey     collects the facts of a running cluster
//! cluster    judges them
//! inspect    collects the facts of a data directory
//! directory  judges them
//! finding    findings, and the commands in their cures
//! ```
//!
//! The command changes nothing. Judging does no I/O, and its thresholds are those of the alerts and the status page.

#[cfg(test)]
mod cases;
mod cluster;
mod directory;
mod finding;
mod inspect;
mod survey;

use std::path::PathBuf;

use lockstep_host::text::time::unix_ms;
use serde_json::json;

use self::finding::{Finding, Severity, Shell};
use super::snapshot::{failed, path_of};
use super::top::plain;
use crate::client::Settings;
use crate::flags::{Flags, Kind, flag};
use crate::printer::{Format, Printer};
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf};

pub(crate) const COMMAND: Command = Command {
    flags: &[
        flag("data-dir", Kind::Text, "", "examine the data directory of a stopped member, instead of a cluster"),
        flag("wal-dir", Kind::Text, "", "the directory of its log (within the data directory by default)"),
    ],
    long: "Examines the members at --endpoints and all that they know, also without a quorum: quorum, lag, disks,
damage, space, alarms, certificates, versions and backups. With authentication, it needs a user with the role root.
With --data-dir, it reads the whole store and log of a stopped member. It changes nothing.
",
    ..leaf("doctor", "[--data-dir {dir}]", "Finds problems, and prints the commands that cure them", Action::Run(run))
};

/// The exit codes for findings. etcdctl uses neither.
const WARNING: u8 = 10;
const CRITICAL: u8 = 11;

fn run(context: &mut Context) -> Result<(), Failure> {
    if !context.flags.args.is_empty() {
        return Err(Failure::new(code::BAD_ARGS, "doctor accepts no arguments; a directory is named with --data-dir"));
    }
    let shell = Shell::of(&context.flags);
    let (examined, findings) = match (dir(&context.flags, "data-dir")?, dir(&context.flags, "wal-dir")?) {
        (None, Some(_)) => return Err(Failure::new(code::BAD_ARGS, "--wal-dir requires --data-dir")),
        (Some(data_dir), wal_dir) => {
            context.printer.choose(&context.flags.text("write-out"), false)?;
            let facts = inspect::take(data_dir, wal_dir).map_err(|why| failed(plain(&why)))?;
            (plain(&facts.data_dir.to_string_lossy()), directory::judge(&facts, &shell))
        }
        (None, None) => {
            let settings = Settings { report: |_| {}, ..Settings::read(context)? };
            let facts = survey::take(settings, &context.flags).map_err(|why| failed(plain(&why)))?;
            let mut names: Vec<String> = facts.members.iter().map(|member| plain(member.name())).collect();
            names.sort();
            (names.join(", "), cluster::judge(&facts, &shell, unix_ms() / 1_000))
        }
    };
    let worst = findings.iter().map(|finding| finding.severity).max().unwrap_or(Severity::Info);
    print(&context.printer, &examined, &findings, worst)?;
    match worst {
        Severity::Info => Ok(()),
        Severity::Warning => Err(Failure::silent(WARNING)),
        Severity::Critical => Err(Failure::silent(CRITICAL)),
    }
}

/// The directory in a flag, as an absolute path without a final slash, so that the cures work in any folder.
fn dir(flags: &Flags, name: &str) -> Result<Option<PathBuf>, Failure> {
    if !flags.changed(name) {
        return Ok(None);
    }
    match std::path::absolute(path_of(flags.bytes(name))) {
        Ok(path) => Ok(Some(path.components().collect())),
        Err(why) => Err(Failure::new(code::BAD_ARGS, format!("--{name}: {why}"))),
    }
}

fn print(printer: &Printer, examined: &str, findings: &[Finding], worst: Severity) -> Result<(), Failure> {
    if printer.format != Format::Simple {
        let severity = if worst == Severity::Info { "ok" } else { worst.name() };
        let json = json!({ "severity": severity, "examined": examined, "findings": findings });
        return printer.listing(&Finding::HEAD, findings.iter().map(Finding::row).collect(), &json);
    }
    let count = |severity: Severity| findings.iter().filter(|finding| finding.severity == severity).count();
    let verdict = match (count(Severity::Critical), count(Severity::Warning)) {
        (0, 0) => "no problems".to_owned(),
        (critical, 1) => format!("{critical} critical, 1 warning"),
        (critical, warnings) => format!("{critical} critical, {warnings} warnings"),
    };
    let mut paragraphs: Vec<String> = findings.iter().map(Finding::paragraph).collect();
    paragraphs.push(format!("examined {examined}: {verdict}\n"));
    emit(paragraphs.join("\n").as_bytes());
    Ok(())
}
