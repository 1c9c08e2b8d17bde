//! Makes a new data directory from a damaged one, which is only read. The core's [`salvage`](mod@salvage) decides what
//! the new one has.
//!
//! The intermediate states are stores in temporary folders within the unfinished directory. The last one is copied as
//! by a restore, without its history.

mod copies;

use std::path::PathBuf;
use std::sync::Arc;

use lockstep_core::bit_flip::Corrector;
use lockstep_core::interop::store;
use lockstep_core::member::membership::Member;
use lockstep_core::member::repair::with_doctor;
pub(crate) use lockstep_core::member::salvage::Report;
use lockstep_core::member::salvage::{self, Accepted, Damaged, Host, HostError, State, Work};
use lockstep_core::member::skip::Plan;
use lockstep_core::mvcc::read;
use lockstep_core::mvcc::{self, Store};
use lockstep_core::ports::bucket;
use lockstep_core::ports::disk::Disk;
use lockstep_host::net::initial_cluster::bootstrap_of;

use self::copies::Known;
use super::archive::{self, Scratch};
use super::directory::{self, MEMBER, STORE, Unfinished, real_disk};
use super::ending::Ending;
use super::inspect::{self, Stopped};
use super::replay;
use super::{alarms, file, interrupt};

/// Where a repair puts damaged files aside, in the data directory and in that of a separate log.
pub(crate) const ASIDE_DIR: &str = "damaged";

/// The fields are named after the flags. Those of the new member that are `None` come from the damaged directory.
pub(crate) struct Request<'a> {
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    pub output: PathBuf,
    pub output_wal_dir: Option<PathBuf>,
    pub backup: Option<PathBuf>,
    pub archive: Option<&'a dyn bucket::Bucket>,
    pub timeline: Option<u64>,
    pub name: Option<String>,
    pub initial_cluster: Option<String>,
    pub initial_cluster_token: String,
    pub initial_advertise_peer_urls: Option<String>,
    pub bump_revision: Option<i64>,
    pub allow_auth_off: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Refused(String),
    /// The files are too damaged, or do not belong together.
    #[error("{}", with_doctor(.0))]
    Unusable(String),
    #[error(transparent)]
    Look(#[from] inspect::Error),
    #[error(transparent)]
    Directory(#[from] directory::Error),
    #[error("--archive-url: {0}")]
    Archive(#[from] archive::Error),
    #[error("--backup: {0}")]
    Backup(#[from] file::Error),
    #[error(transparent)]
    Read(#[from] read::Error),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error(transparent)]
    Open(mvcc::OpenError),
    #[error("{}", with_doctor(.0))]
    Replay(#[from] replay::Error),
}

/// The temporary folders within the unfinished directory, and the progress.
struct Folders<'a> {
    root: PathBuf,
    count: usize,
    show: &'a mut dyn FnMut(&str, u64, u64),
}

/// `show` gets the name of a stage, how much of it is done, and its size. If this fails, everything that was created is
/// removed.
pub(crate) fn salvage(request: &Request<'_>, show: &mut dyn FnMut(&str, u64, u64)) -> Result<Report, Error> {
    let (wal_dir, output_wal_dir) = (request.wal_dir.as_deref(), request.output_wal_dir.as_deref());
    let stopped = Stopped::open(&request.data_dir, wal_dir)?;
    let created = [("--output", Some(request.output.as_path())), ("--output-wal-dir", output_wal_dir)];
    directory::check_apart(created, [Some(request.data_dir.as_path()), wal_dir], "the damaged member")?;
    Unfinished::check_named(["--output", "--output-wal-dir"], &request.output, output_wal_dir)?;
    let unfinished = Unfinished::begin(&request.output, output_wal_dir)?;
    let (mut folders, mut report) = (Folders { root: unfinished.root(), count: 0, show }, Report::default());
    // Store and log have a budget each, so that damage in one does not prevent corrections in the other.
    let correctors = [Corrector::default(), Corrector::default()];
    let mut work = Work { host: &mut folders, report: &mut report };
    let damaged =
        Damaged::read(&stopped.files(), wal_dir.is_some(), &correctors, &mut work).map_err(|it| request.error(it))?;
    // Wrong flags should fail before the long work.
    let own = request.own(&damaged, &damaged.members);
    if own.is_some() || request.name.is_some() && request.initial_advertise_peer_urls.is_some() {
        ending(request, own, "")?;
    }
    let backup = request.backup.as_deref().map(|path| copies::of_backup(path, &mut folders)).transpose()?;
    let of_archive = |bucket| copies::of_archive(bucket, request.timeline, &damaged, &mut folders, &mut report.notes);
    let (archived, known): (_, Option<Known>) = request.archive.map(of_archive).transpose()?.unzip();
    let (copies, known) = (backup.into_iter().chain(archived).collect(), known.unwrap_or_default());
    let mut work = Work { host: &mut folders, report: &mut report };
    let state = salvage::rebuild(&damaged, copies, known.index, &mut work).map_err(|it| request.error(it))?;
    write(&unfinished, state, &damaged, request, known.revision, &mut work)?;
    if own.is_some_and(|own| own.is_learner) && stopped.files().divergence().is_some() {
        let note = "Warning: this replica stopped because its data differs from the voters'. It may mix two histories.";
        report.notes.push(note.to_owned());
        report.doubtful_up_to = Some(report.revision);
    }
    interrupted()?;
    unfinished.finish()?;
    report.corrected_bits = correctors.iter().map(Corrector::corrected_bits).sum();
    Ok(report)
}

impl Request<'_> {
    /// The member whose directory this is.
    fn own<'a>(&self, damaged: &Damaged, members: &'a [Member]) -> Option<&'a Member> {
        members.iter().find(|member| match damaged.log.metadata {
            Some(owner) => member.id == owner.member_id,
            None => members.len() == 1 || self.name.as_ref() == Some(&member.name),
        })
    }

    fn error(&self, error: salvage::Error) -> Error {
        match error {
            salvage::Error::NothingLeft => nothing_left(self),
            salvage::Error::Host(error) => *error.downcast().expect("`Folders` has made it"),
            salvage::Error::Open(error) => Error::Open(error),
            salvage::Error::Read(error) => error.into(),
            salvage::Error::Store(error) => error.into(),
            other => Error::Unusable(other.to_string()),
        }
    }
}

impl Folders<'_> {
    fn make(&mut self) -> Result<(Scratch, Arc<dyn Disk>), Error> {
        self.count += 1;
        let scratch = Scratch(self.root.join(format!("salvage-{}", self.count)));
        real_disk(&scratch.0.join("snap"))?;
        let disk = real_disk(&scratch.0)?;
        Ok((scratch, disk))
    }
}

impl Host for Folders<'_> {
    fn scratch(&mut self) -> Result<salvage::Scratch, HostError> {
        let (folder, disk) = self.make()?;
        Ok(salvage::Scratch { disk, folder: Box::new(folder) })
    }

    fn show(&mut self, doing: &str, done: u64, of: u64) {
        (self.show)(doing, done, of);
    }

    fn check(&self) -> Result<(), HostError> {
        Ok(interrupted()?)
    }
}

/// Writes the store and the log of the new member. `seen` is the highest revision that the archive knows of.
fn write(
    unfinished: &Unfinished<'_>,
    mut state: State,
    damaged: &Damaged,
    request: &Request<'_>,
    seen: i64,
    Work { host, report }: &mut Work<'_>,
) -> Result<(), Error> {
    let accepted = Accepted { allow_auth_off: request.allow_auth_off, bump_revision: request.bump_revision };
    salvage::settle(&mut state, damaged, accepted, report).map_err(|it| request.error(it))?;
    let State { replay, _folder, .. } = state;
    let members: Vec<Member> = replay.applier.membership().members().cloned().collect();
    if members.len() > 1 {
        let note = "Warning: the cluster had other members. If they have a quorum, use `member replace` instead of the \
                    new directory. Otherwise stop them.";
        report.notes.push(note.to_owned());
    }
    let (notes, (mut store, _backend)) = replay.change(|store: &mut Store| {
        salvage::amend(store, damaged, accepted, report).map_err(|it| request.error(it))?;
        Ok::<_, Error>(alarms::disarm(store)?)
    })?;
    report.removed_alarms = notes.len();
    report.notes.extend(notes);
    let revision = store.revision();
    // A watch passes at the first skipped revision. The salvaged state may have holes, so that one must be compacted.
    let plan = Plan::Skip { after: revision - 2, seen };
    let view = store.publish(store.consistent_index());

    // The ids depend on the state. So old members are rejected, and so are members that were salvaged differently.
    let own = request.own(damaged, &members).or(request.own(damaged, &damaged.members));
    let ending = ending(request, own, &format!("/salvaged/{revision}/{:x}", view.hash()?))?;
    let mut show = |bytes: u64| host.show("writing the store", bytes, view.size_bytes());
    store::copy(&unfinished.disk()?, STORE, &view, &mut show, &mut ending.keep(0, plan))?;
    ending.write_log(unfinished)?;
    (report.summary, report.members) = (ending.summary(report.revision, revision, plan), ending.members);
    Ok(())
}

/// The new cluster. Without flags, it has only the member `own`.
fn ending(request: &Request<'_>, own: Option<&Member>, state: &str) -> Result<Ending, Error> {
    let name = request.name.clone().or(own.filter(|own| own.is_started()).map(|own| own.name.clone()));
    let urls = request.initial_advertise_peer_urls.clone().or(own.map(|own| own.peer_urls.join(",")));
    let Some((name, urls)) = name.zip(urls) else {
        let text = "the directory does not tell which member it is: give --name and --initial-advertise-peer-urls";
        return Err(Error::Refused(text.to_owned()));
    };
    let alone = Vec::from_iter(urls.split(',').map(|url| format!("{name}={url}"))).join(",");
    let token = format!("{}{state}", request.initial_cluster_token);
    bootstrap_of(&name, &urls, request.initial_cluster.as_ref().unwrap_or(&alone), &token)
        .map(Ending::new)
        .map_err(Error::Refused)
}

fn nothing_left(request: &Request<'_>) -> Error {
    let aside = request.data_dir.join(ASIDE_DIR);
    let advice = if aside.join(MEMBER).is_dir() {
        let log = request.wal_dir.as_ref().map(|dir| format!(" --wal-dir {}", dir.join(ASIDE_DIR).display()));
        format!(
            "a repair has put files aside, so use `salvage --data-dir {}{}`",
            aside.display(),
            log.unwrap_or_default()
        )
    } else {
        "check --wal-dir".to_owned()
    };
    let dir = request.data_dir.display();
    Error::Unusable(format!("neither keys nor entries of the log are readable in {dir}: {advice}"))
}

fn interrupted() -> Result<(), Error> {
    interrupt::check().map_err(|error| Error::Refused(error.to_string()))
}
