//! `doctor`: examines a running cluster or a stopped member, and prints its findings and one next step.
//!
//! ```text
//! facts      what is known about the members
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
mod view;

use std::path::{Path, PathBuf};

use lockstep_host::text::time::unix_ms;
use serde_json::json;

use self::facts::{ARCHIVE_URL, Cluster, Member, distinct};
use self::finding::{CREDENTIALS, Finding, Findings, RENEW, Severity, Shell};
use self::inspect::{Directory, Fault};
use self::report::Report;
use self::view::View;
use super::snapshot::{failed, path_of};
use super::top::plain;
use crate::client::{Settings, block_on};
use crate::flags::{Flags, Kind, flag};
use crate::offline::backups;
use crate::printer::Format;
use crate::progress::waiting;
use crate::survey::{self, Scope, Silence};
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

const NO_ANSWER: &str = "check --endpoints, and start the members that have their data. Without any data, they would \
    begin an empty cluster: to restore a backup instead, repeat this with the --data-dir, --name, \
    --initial-advertise-peer-urls, and --backup-dir or --archive-url of one member";

/// Adds the directories of a member to the command at the end of an error.
pub(super) fn aimed_at(error: &str, data_dir: &Path, wal_dir: Option<&Path>) -> String {
    error.replace("`lockstepctl doctor`", &format!("`{}`", directory::command(data_dir, wal_dir)))
}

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
    let found =
        block_on(waiting("examining the members", survey::take(&mut settings, &context.flags, Scope::Examination)));
    let mut facts = Cluster::of(found, settings.endpoints.clone());
    let Some(view) = View::of(&facts) else {
        let errors = Vec::from_iter(facts.silent.iter().map(|(endpoint, why)| format!("{endpoint}: {why}"))).join("; ");
        let advice = match facts.refusal() {
            _ if facts.expired().next().is_some() => format!("a certificate has expired. {RENEW}: see `pki renew`"),
            Some((_, why)) if Silence::of(why) == Silence::OwnCertificateExpired => {
                "the certificate in --cert has expired: renew it with `pki renew`".to_owned()
            }
            Some(_) => format!("members run, but do not admit this client. {CREDENTIALS}"),
            None => format!("{NO_ANSWER}. {}", shell.if_it_exits(&facts.given)),
        };
        return Err(failed(plain(&format!("no member answers ({errors}); {advice}"))));
    };
    missing::disable();
    facts.data = block_on(waiting("comparing the data of the members", data::examine(&settings, &view)));
    // A read or a hash may have met damage of which the member did not know.
    if facts.data.obstacle.is_some() || !facts.data.failed_reads.is_empty() {
        let later = block_on(survey::take(&mut settings, &context.flags, Scope::Examination));
        if !later.members.is_empty() {
            (facts.members, facts.silent) = (later.members, later.silent);
        }
    }
    Ok(judge_cluster(&facts, shell, unix_ms() / 1_000))
}

fn of_directory(context: &mut Context, shell: &Shell, data_dir: PathBuf) -> Result<Report, Failure> {
    context.printer.choose(&context.flags.text("write-out"), false)?;
    missing::disable();
    let flags = &context.flags;
    let wal_dir = dir(flags, "wal-dir")?;
    // A missing directory is taken for a typing error, unless the flags describe its member.
    let files = match flags.changed("name") && matches!(data_dir.try_exists(), Ok(false)) {
        true => Directory { data_dir, wal_dir, faults: vec![Fault::Empty], ..Directory::default() },
        false => inspect::take(data_dir, wal_dir).map_err(|why| failed(plain(&why)))?,
    };
    let mut own = directory::member(&files, flags.text("name"), flags.list("initial-advertise-peer-urls"));
    let archive = Some(flags.text("archive-url")).filter(|url| !url.is_empty());
    own.page.archive = archive.map(|url| [(ARCHIVE_URL.to_owned(), url)].into());
    let mut found = Findings::default();
    let folder = dir(flags, "backup-dir")?.filter(|_| !own.is_intact());
    let backup = folder.and_then(|folder| newest_backup(&folder, files.remains.cluster_id, &mut found));
    own.backup = backup.into_iter().chain(files.etcd_database.clone()).max_by_key(|(_, revision)| *revision);
    // Wrong settings for the network must not keep the files from being examined.
    let peers = ask_peers(context, &files, &own).unwrap_or_else(|failure| {
        found.skip("", "its peers", &failure.message.unwrap_or_default());
        Cluster::default()
    });
    Ok(judge_directory(&files, own, peers, found, shell, unix_ms() / 1_000))
}

/// The newest intact backup of a cluster, and its revision.
fn newest_backup(folder: &Path, cluster_id: u64, found: &mut Findings) -> Option<(PathBuf, i64)> {
    let mut skip = |why: backups::Error| found.skip("", "a backup", &why.to_string());
    let all = backups::of(folder).map_err(&mut skip).ok()?.into_iter().map(|(backup, _)| backup);
    // A cluster that began empty after the loss may have added backups without a write.
    let ours = all.filter(|backup| [0, backup.cluster_id].contains(&cluster_id));
    let (empty, written): (Vec<_>, Vec<_>) = ours.partition(|backup| backup.revision <= 1);
    let mut files = empty.iter().chain(&written).map(|backup| (folder.join(backup.to_string()), backup.revision));
    files.rfind(|(file, _)| backups::verify(file).map_err(&mut skip).is_ok())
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
    Ok(Cluster::of(block_on(survey::take(&mut settings, flags, Scope::Examination)), given))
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
    let waits_here = |it: &Member| !it.runs() && it.settings().data_dir.as_ref() == Some(&files.data_dir);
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
    let urls = view.endpoints();
    report.again = (report.next.is_some() && !urls.is_empty()).then(|| shell.at(&urls.join(","), "doctor"));
    report.hash_revision = view.cluster.data.compared_at;
    report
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
