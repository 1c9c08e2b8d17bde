//! Makes a new data directory from a damaged one, which is only read.
//!
//! ```text
//! survey   what is left of the store, and whether another copy agrees with it
//! kinship  whether a backup or the archive is of the same history
//! exact    the newest state without loss: an intact commit, a backup, the archive or an empty store, and the log
//! merge    a damaged store that is newer than that, with the rows that the exact state and the log have for it
//! follow   applies the log, also behind its gaps
//! report   what is lost, and what is doubtful
//! ```
//!
//! Each of these states is a store in a temporary folder within the unfinished directory. The last one is copied as by
//! a restore, without its history.

mod exact;
mod follow;
mod kinship;
mod merge;
mod report;
mod survey;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use lockstep_core::bit_flip::Corrector;
use lockstep_core::interop::store;
use lockstep_core::member::boot;
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::history::{self, History};
use lockstep_core::member::repair::with_doctor;
use lockstep_core::member::salvage::forget_root;
use lockstep_core::member::skip::Plan;
use lockstep_core::mvcc::read::{self, Write};
use lockstep_core::mvcc::{self, Bucket, Store, View};
use lockstep_core::ports::bucket;
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::{self, salvage::Log};
use lockstep_host::net::initial_cluster::bootstrap_of;

pub(crate) use self::report::Report;
use self::survey::Survey;
use super::archive::{self, Scratch};
use super::directory::{self, MEMBER, STORE, Unfinished, real_disk};
use super::ending::Ending;
use super::inspect::{self, Stopped};
use super::replay::{self, Replay};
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
    Open(#[from] mvcc::OpenError),
    #[error(transparent)]
    Read(#[from] read::Error),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error("{}", with_doctor(.0))]
    Log(#[from] wal::Error),
    #[error("{}", with_doctor(.0))]
    Replay(#[from] replay::Error),
}

/// What is readable in the damaged directory.
struct Damaged {
    log: Log,
    /// The newest commit first.
    surveys: Vec<Survey>,
    /// The members that the store names, and the ids of these and of the removed ones.
    members: Vec<Member>,
    ids: Vec<u64>,
    history: History,
}

/// A store in a temporary folder.
struct State {
    replay: Replay,
    /// What it was made of.
    sources: Vec<&'static str>,
    _scratch: Scratch,
}

/// What all steps share.
struct Work<'a> {
    /// The unfinished directory, and the number of temporary folders so far.
    root: PathBuf,
    folders: usize,
    report: Report,
    /// The highest revision that the archive knows of.
    seen: i64,
    /// The last entry that the archive knows of, even if it cannot restore it.
    archived_index: u64,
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
    let mut work =
        Work { root: unfinished.root(), folders: 0, report: Report::default(), seen: 0, archived_index: 0, show };
    // Store and log have a budget each, so that damage in one does not prevent corrections in the other.
    let correctors = [Corrector::default(), Corrector::default()];
    let damaged = Damaged::read(&stopped, request, &correctors, &mut work)?;
    let state = rebuild(&damaged, request, &mut work)?;
    write(&unfinished, state, &damaged, request, &mut work)?;
    let is_replica = damaged.own(&damaged.members, request).is_some_and(|own| own.is_learner);
    if is_replica && stopped.files().divergence().is_some() {
        let note = "Warning: this replica stopped because its data differs from the voters'. It may mix two histories.";
        work.report.notes.push(note.to_owned());
        work.report.doubtful_up_to = Some(work.report.revision);
    }
    interrupted()?;
    unfinished.finish()?;
    Ok(Report { corrected_bits: correctors.iter().map(Corrector::corrected_bits).sum(), ..work.report })
}

impl Damaged {
    fn read(
        stopped: &Stopped,
        request: &Request<'_>,
        [of_store, of_log]: &[Corrector; 2],
        work: &mut Work<'_>,
    ) -> Result<Damaged, Error> {
        let surveys = Survey::all(mvcc::salvage::commits(&*stopped.disk, boot::STORE_PATH, of_store)?, work)?;
        let mut show = |done: u64, of: u64| (work.show)("reading the log", done, of);
        let log = Log::read(&*stopped.wal_disk, &stopped.wal_dir, of_log, &mut show)?;
        if log.metadata.is_none() && request.wal_dir.is_none() {
            work.report.notes.push("Warning: no log is readable. If the member had a --wal-dir, give it.".to_owned());
        }
        let entries = |bucket: Bucket| surveys.iter().flat_map(move |survey| &survey.commit.table(bucket).entries);
        let members = entries(Bucket::Members).filter_map(|(_, json)| serde_json::from_slice(json).ok());
        let mut members: Vec<Member> = members.collect();
        members.sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);
        let ids = entries(Bucket::Members).chain(entries(Bucket::MembersRemoved));
        let ids: Vec<u64> =
            ids.filter_map(|(hex, _)| u64::from_str_radix(str::from_utf8(hex).ok()?, 16).ok()).collect();
        let is_foreign = |owner: &wal::Metadata| !members.is_empty() && !ids.contains(&owner.member_id);
        if let Some(owner) = log.metadata.filter(is_foreign).filter(|_| request.wal_dir.is_some()) {
            let id = owner.member_id;
            return Err(Error::Unusable(format!(
                "--wal-dir has the log of member {id:x}, which the store does not know"
            )));
        }
        if surveys.is_empty() && log.last_index == 0 {
            return Err(nothing_left(request));
        }
        let history = history_of(stopped, &surveys)?;
        let damaged = Damaged { log, surveys, members, ids, history };
        // Wrong flags should fail before the long work.
        let own = damaged.own(&damaged.members, request);
        if own.is_some() || request.name.is_some() && request.initial_advertise_peer_urls.is_some() {
            ending(request, own, "")?;
        }
        Ok(damaged)
    }

    /// The member whose directory this is.
    fn own<'a>(&self, members: &'a [Member], request: &Request<'_>) -> Option<&'a Member> {
        members.iter().find(|member| match self.log.metadata {
            Some(owner) => member.id == owner.member_id,
            None => members.len() == 1 || request.name.as_ref() == Some(&member.name),
        })
    }
}

impl Work<'_> {
    /// A temporary folder for a store at [`STORE`].
    fn scratch(&mut self) -> Result<(Scratch, Arc<dyn Disk>), Error> {
        self.folders += 1;
        let scratch = Scratch(self.root.join(format!("salvage-{}", self.folders)));
        real_disk(&scratch.0.join("snap"))?;
        let disk = real_disk(&scratch.0)?;
        Ok((scratch, disk))
    }

    /// Shows the progress, and fails after a signal.
    fn at(&mut self, doing: &str, done: u64, of: u64) -> Result<(), Error> {
        (self.show)(doing, done, of);
        interrupted()
    }
}

/// The history that the note beside the log and the store name.
fn history_of(stopped: &Stopped, surveys: &[Survey]) -> Result<History, Error> {
    let row = surveys.iter().find_map(|survey| survey.commit.table(Bucket::Cluster).entries.get(history::KEY));
    let stored: History = row.and_then(|row| str::from_utf8(row).ok()?.parse().ok()).unwrap_or_default();
    let noted = stopped.files().history().unwrap_or_default();
    if noted.is_unrelated(stored) {
        let text = format!("the log has the history {noted}, and the store has {stored}: check --wal-dir");
        return Err(Error::Unusable(text));
    }
    Ok(noted.or_later(stored))
}

/// The newest state that can be reached, with or without loss.
fn rebuild(damaged: &Damaged, request: &Request<'_>, work: &mut Work<'_>) -> Result<State, Error> {
    let Damaged { log, surveys, .. } = damaged;
    let mut state = exact::newest(damaged, request, work)?;
    let exact_index = state.replay.applier.applied();
    let newer = Survey::best_after(surveys, &state.replay.applier.view(), log);
    if let Some(survey) = newer {
        state = merge::merge(survey, state, log, work)?;
    } else if exact_index == 0 && log.entries(1, 0)?.is_empty() {
        return Err(nothing_left(request));
    }
    let position = match newer {
        Some(survey) => position_of(survey, exact_index, &state, log, work)?,
        None => exact_index,
    };
    let index = follow::over_gaps(&mut state, log, position, work)?;
    let known =
        surveys.iter().filter_map(|survey| survey.commit.index()).fold(index.max(work.archived_index), u64::max);
    let last = (!log.is_cut && log.last_index >= known).then_some(log.last_index);
    if last != Some(index) {
        work.report.lose_entries(index + 1, last, &state.replay.applier.view());
    }
    let is_in_state = surveys.first().and_then(|survey| survey.commit.index()).is_some_and(|own| own <= exact_index);
    if newer.is_none() && !is_in_state && !work.report.lost_entries.is_empty() {
        work.report.damaged_tables = dropped_tables(surveys.first(), &state.replay.applier.view())?;
    }
    Ok(state)
}

/// The entry after which the log continues a merged commit. An entry that is applied twice could undo later ones, so
/// a commit without an index gets the last entry that may have written its newest verified value. A loose row does not
/// count, because most rows before it may be lost.
fn position_of(survey: &Survey, exact_index: u64, state: &State, log: &Log, work: &mut Work<'_>) -> Result<u64, Error> {
    if let Some(index) = survey.commit.index() {
        return Ok(index);
    }
    let note = "Warning: the store's position in the log is lost, so only entries that seem newer than its verified \
                values are applied. The store may have a part of any entries that count as lost.";
    work.report.notes.push(note.to_owned());
    let Some(put) = &survey.last_put else { return Ok(exact_index) };
    let view = state.replay.applier.view();
    let index = follow::last_contained(put, &view, log, exact_index)?;
    if index > exact_index {
        work.report.lose_entries(exact_index + 1, Some(index), &view);
    }
    Ok(index)
}

/// The tables of a state that was built without the newest commit, except those that this commit confirms.
fn dropped_tables(newest: Option<&Survey>, view: &View) -> Result<Vec<&'static str>, Error> {
    let mut dropped = Vec::new();
    for bucket in Bucket::EVERY.into_iter().filter(|bucket| *bucket != Bucket::Meta) {
        let entries: BTreeMap<Vec<u8>, Vec<u8>> = view.bucket_scan(bucket)?.into_iter().collect();
        let table = newest.map(|survey| survey.commit.table(bucket));
        if table.is_none_or(|table| !table.holes.is_empty() || table.entries != entries) {
            dropped.push(bucket.name());
        }
    }
    Ok(dropped)
}

/// Refuses a result that may be open to all clients, or may repeat revisions, unless the flags decide that.
fn check_safety(report: &Report, damaged: &Damaged, request: &Request<'_>) -> Result<(), Error> {
    let (has_all_entries, mut reasons) = (report.lost_entries.is_empty(), Vec::new());
    let was_auth_off = damaged.surveys.first().is_some_and(Survey::shows_auth_off)
        || has_all_entries && !report.damaged_tables.contains(&Bucket::Auth.name());
    let is_open = !report.is_auth_enabled && !request.allow_auth_off;
    if is_open && report.decisions.is_root_lost {
        reasons.push(
            "the user root is lost, so nobody could manage the cluster: give a --backup or --archive-url that has it, \
             or switch authentication off with --allow-auth-off, and start the member with --root-password-file",
        );
    } else if is_open && (!was_auth_off || report.has_diverged() && follow::shows_auth_on(&damaged.log)?) {
        reasons.push(
            "authentication would be off, although it may have been on: give a recent --backup or --archive-url, or \
             accept that with --allow-auth-off",
        );
    }
    // A bump is not an entry of the log, so a partial log or loose rows can be behind by any number of revisions.
    let is_loose = |source: &str| source == "store" && damaged.surveys.iter().all(Survey::has_only_loose_rows);
    let has_revision = has_all_entries
        || report.sources.iter().any(|source| *source != "log" && !is_loose(source))
        || damaged.surveys.iter().any(Survey::shows_revision);
    if !has_revision && request.bump_revision.is_none() {
        reasons.push(
            "neither a store nor a copy tells the revision: give a --bump-revision above every revision that clients \
             have seen",
        );
    }
    if reasons.is_empty() { Ok(()) } else { Err(Error::Unusable(reasons.join("; and "))) }
}

/// Writes the store and the log of the new member.
fn write(
    unfinished: &Unfinished<'_>,
    state: State,
    damaged: &Damaged,
    request: &Request<'_>,
    work: &mut Work<'_>,
) -> Result<(), Error> {
    let State { mut replay, sources, _scratch } = state;
    let Work { report, show, seen, .. } = work;
    replay.apply(Vec::new())?;
    report.settle(&replay.applier.view())?;
    report.decisions.settle(&replay.applier.view(), replay.applier.auth())?;
    (report.sources, report.is_auth_enabled) =
        (sources, replay.applier.auth().is_enabled() && !report.decisions.is_root_lost);
    check_safety(report, damaged, request)?;
    let members: Vec<Member> = replay.applier.membership().members().cloned().collect();
    if members.len() > 1 {
        let note = "Warning: the cluster had other members. If they have a quorum, use `member replace` instead of the \
                    new directory. Otherwise stop them.";
        report.notes.push(note.to_owned());
    }
    let (notes, (mut store, _backend)) = replay.change(|store: &mut Store| {
        for (key, _) in &report.lost_keys {
            store.write().delete_range(key, b"");
        }
        if report.decisions.is_root_lost {
            forget_root(store)?;
        }
        let known = damaged.surveys.iter().map(Survey::revision).fold(store.revision(), i64::max);
        // The salvaged history may have holes, so it is compacted in any case.
        store.raise_revision(known + request.bump_revision.unwrap_or(1))?;
        Ok::<_, Error>(alarms::disarm(store)?)
    })?;
    report.removed_alarms = notes.len();
    report.notes.extend(notes);
    let revision = store.revision();
    let plan = request.bump_revision.map_or(Plan::Skip { after: revision - 1, seen: *seen }, |_| Plan::Keep);
    let view = store.publish(store.consistent_index());

    // The ids depend on the state. So old members are rejected, and so are members that were salvaged differently.
    let own = damaged.own(&members, request).or(damaged.own(&damaged.members, request));
    let ending = ending(request, own, &format!("/salvaged/{revision}/{:x}", view.hash()?))?;
    let mut show = |bytes: u64| show("writing the store", bytes, view.size_bytes());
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
