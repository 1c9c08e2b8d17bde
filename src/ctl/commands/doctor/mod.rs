//! `doctor`: examines a running cluster or a stopped member, and prints its findings and one next step.
//!
//! ```text
//! facts      what is known about the members
//! survey     asks the running ones
//! data       reads at them, and compares their hashes
//! inspect    reads a data directory
//! view       sorts the members by history
//! safety     judges histories, damage and voters
//! cluster    judges all else of a running cluster
//! directory  judges a data directory
//! plan       chooses the next step
//! steps      spells it out
//! finding    findings and steps
//! report     prints them
//! ```
//!
//! The command changes nothing. Judging does no I/O, and its thresholds are those of the alerts and the status page.

#[cfg(test)]
mod cases;
mod cluster;
mod data;
mod directory;
mod facts;
mod finding;
mod inspect;
mod plan;
mod report;
mod safety;
mod steps;
mod survey;
mod view;

use std::collections::BTreeSet;
use std::path::PathBuf;

use lockstep_host::text::time::unix_ms;
use serde_json::json;

use self::facts::{ARCHIVE_URL, Cluster, Member, host};
use self::finding::{Finding, Findings, Severity, Shell};
use self::inspect::{Directory, Fault};
use self::report::Report;
use self::view::View;
use super::snapshot::{failed, path_of};
use super::top::ask::NEEDS_ROOT;
use super::top::plain;
use crate::client::{Settings, block_on};
use crate::flags::{Flags, Kind, flag};
use crate::offline::backups;
use crate::printer::Format;
use crate::progress::waiting;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, missing};

pub(crate) const COMMAND: Command = Command {
    flags: &[
        flag("data-dir", Kind::Text, "", "examine the data directory of a stopped member, instead of a cluster"),
        flag("wal-dir", Kind::Text, "", "the directory of its log (within the data directory by default)"),
        flag("name", Kind::Text, "", "its name, in case its files do not tell"),
        flag("initial-advertise-peer-urls", Kind::List, "", "its peer URLs, in case its files do not tell"),
        flag("backup-dir", Kind::Text, "", "the folder of its scheduled backups, which a step may use"),
        flag("archive-url", Kind::Text, "", "its archive, which a step may use"),
    ],
    long: "Examines the members at --endpoints and all that they know, also without a quorum: it reads at each one,
compares histories and hashes, and counts voters and free space. With authentication, it needs a user with the role
root. With --data-dir, it verifies the store and the log of a stopped member, and asks its peers. It changes nothing.
Take the step that it prints, and run it again, until it reports no problems.
",
    ..leaf("doctor", "[--data-dir {dir}]", "Finds problems, and prints the step that loses least", Action::Run(run))
};

/// The exit codes for findings. etcdctl uses neither.
const WARNING: u8 = 10;
const CRITICAL: u8 = 11;

fn run(context: &mut Context) -> Result<(), Failure> {
    if !context.flags.args.is_empty() {
        return Err(Failure::new(code::BAD_ARGS, "doctor accepts no arguments; a directory is named with --data-dir"));
    }
    let shell = Shell::of(&context.flags);
    let report = match dir(&context.flags, "data-dir")? {
        Some(data_dir) => of_directory(context, &shell, data_dir)?,
        None => match COMMAND.flags.iter().find(|flag| context.flags.changed(flag.name)) {
            Some(flag) => return Err(Failure::new(code::BAD_ARGS, format!("--{} requires --data-dir", flag.name))),
            None => of_cluster(context, &shell)?,
        },
    };
    match context.printer.format {
        Format::Simple => emit(report.text().as_bytes()),
        _ => {
            let rows = report.findings.iter().map(Finding::row).collect();
            context.printer.listing(&Finding::HEAD, rows, &json!(report))?;
        }
    }
    match report.worst() {
        Severity::Info => Ok(()),
        Severity::Warning => Err(Failure::silent(WARNING)),
        Severity::Critical => Err(Failure::silent(CRITICAL)),
    }
}

fn of_cluster(context: &mut Context, shell: &Shell) -> Result<Report, Failure> {
    let mut settings = Settings { report: |_| {}, ..Settings::read(context)? };
    let mut facts = block_on(survey::take(&mut settings, &context.flags));
    let Some(view) = View::of(&facts) else {
        let errors = Vec::from_iter(facts.silent.iter().map(|(endpoint, why)| format!("{endpoint}: {why}"))).join("; ");
        let advice =
            "check --endpoints, and start the members. If one exits, run the doctor command that ends its error";
        let advice = if errors.contains(NEEDS_ROOT) { "members run, but do not admit this client" } else { advice };
        return Err(failed(plain(&format!("no member answers ({errors}); {advice}"))));
    };
    missing::disable();
    facts.data = block_on(waiting("comparing the data of the members", data::examine(&settings, &view)));
    // A read or a hash may have met damage of which the member did not know.
    if facts.data.obstacle.is_some() || !facts.data.failed_reads.is_empty() {
        let later = block_on(survey::take(&mut settings, &context.flags));
        if !later.members.is_empty() {
            facts = Cluster { data: facts.data, ..later };
        }
    }
    Ok(judge_cluster(&facts, shell, unix_ms() / 1_000))
}

fn of_directory(context: &mut Context, shell: &Shell, data_dir: PathBuf) -> Result<Report, Failure> {
    context.printer.choose(&context.flags.text("write-out"), false)?;
    missing::disable();
    let flags = &context.flags;
    let files = inspect::take(data_dir, dir(flags, "wal-dir")?).map_err(|why| failed(plain(&why)))?;
    let mut own = directory::member(&files, flags.text("name"), flags.list("initial-advertise-peer-urls"));
    let archive = Some(flags.text("archive-url")).filter(|url| !url.is_empty());
    own.status.archive_settings = archive.map(|url| [(ARCHIVE_URL.to_owned(), url)].into());
    own.backup = dir(flags, "backup-dir")?.and_then(|folder| {
        let mut all = backups::of(&folder).ok()?.into_iter().map(|(backup, _)| backup);
        let newest = all.rfind(|backup| [0, backup.cluster_id].contains(&files.remains.cluster_id))?;
        Some((folder.join(newest.to_string()), newest.revision))
    });
    let mut found = Findings::default();
    // Wrong settings for the network must not keep the files from being examined.
    let peers = ask_peers(context, &files, &own).unwrap_or_else(|failure| {
        found.skip("", "its peers", &failure.message.unwrap_or_default());
        Cluster::default()
    });
    Ok(judge_directory(&files, own, peers, found, shell, unix_ms() / 1_000))
}

/// The default endpoint is not asked: it may be that of another cluster.
fn ask_peers(context: &mut Context, files: &Directory, own: &Member) -> Result<Cluster, Failure> {
    let mut settings = Settings { report: |_| {}, ..Settings::read(context)? };
    let flags = &context.flags;
    if !flags.changed("endpoints") && !flags.changed("discovery-srv") {
        settings.endpoints.clear();
    }
    let (given, listed) = (settings.endpoints.clone(), &own.status.members);
    let mut urls = Vec::from_iter(listed.iter().filter_map(|member| member.client_urls.first().cloned()));
    if urls.len() < listed.len() || urls.is_empty() {
        urls.extend(block_on(survey::client_urls(&settings, &files.peer_urls)));
    }
    settings.endpoints = distinct(given.iter().chain(&urls));
    Ok(Cluster { given, ..block_on(survey::take(&mut settings, flags)) })
}

fn judge_cluster(facts: &Cluster, shell: &Shell, now_s: u64) -> Report {
    let (view, mut found) = (View::of(facts).expect("a member has answered"), Findings::default());
    cluster::judge(&view, shell, now_s, &mut found);
    let mut names = Vec::from_iter(facts.members.iter().map(Member::name));
    names.sort_unstable();
    conclude(Report::new(&names.join(", "), found, plan::next(&view, shell, now_s)), &view, shell)
}

fn judge_directory(
    files: &Directory,
    mut own: Member,
    mut facts: Cluster,
    mut found: Findings,
    shell: &Shell,
    now_s: u64,
) -> Report {
    // The log of a waiting member names this command, too.
    let waits_here = |it: &Member| !it.runs() && it.status.data_dir.as_ref() == Some(&files.data_dir);
    if files.faults.contains(&Fault::Running) && facts.members.iter().any(waits_here) {
        return judge_cluster(&facts, shell, now_s);
    }
    directory::unmask_clone(&mut own, &facts.members, &mut found);
    facts.members.insert(0, own);
    let view = View::of(&facts).expect("it has a member");
    let plan = directory::judge(files, (&facts.members[0], &view), shell, now_s, &mut found);
    conclude(Report::new(&files.data_dir.to_string_lossy(), found, plan), &view, shell)
}

/// A step may stop the given endpoints, or take members off the list, so the next examination names all of them.
fn conclude(mut report: Report, view: &View, shell: &Shell) -> Report {
    let answered = view.all().map(|member| &member.endpoint);
    let unasked = view.listed().iter().filter(|listed| view.member(&listed.id).is_none());
    let urls =
        distinct(view.cluster.given.iter().chain(answered).chain(unasked.filter_map(|it| it.client_urls.first())));
    report.again = (report.next.is_some() && !urls.is_empty()).then(|| shell.at(&urls.join(","), "doctor"));
    report.hash_revision = view.cluster.data.compared_at;
    report
}

fn distinct<'a>(urls: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut seen = BTreeSet::from([""]);
    urls.filter(|url| seen.insert(host(url))).cloned().collect()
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
