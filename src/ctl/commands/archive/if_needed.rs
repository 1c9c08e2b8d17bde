//! `archive restore --if-needed` and `snapshot restore --if-new-cluster`, for an init container. A member that has lost
//! its volume must rejoin its cluster, whose other members may have writes that the backup lacks.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockstep_core::member::boot;
use lockstep_host::os::disk::DirLock;
use lockstep_host::text::time;

use crate::client::{Settings, block_on};
use crate::commands::snapshot::failed;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::Request;
use crate::offline::directory::{MEMBER, Unfinished};
use crate::offline::salvage::ASIDE_DIR;
use crate::offline::swap::Place;
use crate::progress::Stages;
use crate::survey::probe::{self, Answer, PAUSE};
use crate::{Failure, code, missing, say_error};

pub(crate) const ACCEPT_LOSS: Flag =
    flag("accept-loss", Kind::Bool, "false", "in an init container, restore although damaged/ has a member's files");

/// The folders of a member that has neither a store nor a log. A restore needs their names. Dropping this moves them
/// back, since their notes keep the member from starting a new cluster.
pub(super) struct Leftovers {
    aside: PathBuf,
    /// From where, and to where.
    moved: Vec<(PathBuf, PathBuf)>,
}

impl Leftovers {
    pub(super) fn move_away(Request { data_dir, wal_dir, .. }: &Request) -> Result<Leftovers, Failure> {
        let mut leftovers = Leftovers { aside: data_dir.join(ASIDE_DIR), moved: Vec::new() };
        let (member, name) = (data_dir.join(MEMBER), format!("before-restore-{}", time::unix_ms()));
        let _lock = member.is_dir().then(|| DirLock::acquire(&member)).transpose().map_err(failed)?;
        // A separate log is usually on another file system.
        let log = wal_dir.iter().map(|dir| match dir.starts_with(data_dir) {
            true => (dir.clone(), leftovers.aside.join(format!("{name}.wal"))),
            false => (dir.clone(), dir.with_added_extension(&name)),
        });
        let moves = Vec::from_iter(log.chain([(member, leftovers.aside.join(&name))]));
        for (from, to) in moves.into_iter().filter(|(from, _)| from.is_dir() && !from.is_symlink()) {
            let moved = to.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::rename(&from, &to));
            moved.map_err(|error| failed(format!("moving {} out of the way: {error}", from.display())))?;
            leftovers.moved.push((from, to));
        }
        Ok(leftovers)
    }

    /// Removes the notes, and names the data that stays.
    pub(super) fn discard(mut self) {
        let moved = Vec::from_iter(self.moved.drain(..).map(|(_, to)| to));
        moved.iter().for_each(|dir| remove_notes(dir));
        let _ = fs::remove_dir(&self.aside);
        for dir in
            moved.iter().filter(|dir| !dir.starts_with(&self.aside)).chain([&self.aside]).filter(|dir| dir.exists())
        {
            say_error(&format!("Warning: {} is kept. It may have writes that the archive lacks.", dir.display()));
        }
    }
}

impl Drop for Leftovers {
    fn drop(&mut self) {
        self.moved.iter().rev().for_each(|(from, to)| _ = fs::rename(to, from));
        let _ = fs::remove_dir(&self.aside);
    }
}

/// `None` if the restore is needed.
pub(super) fn why_needless(flags: &Flags, settings: &Settings, request: &Request) -> Result<Option<String>, Failure> {
    if !flags.changed("endpoints") {
        return Err(Failure::new(code::BAD_ARGS, "--if-needed requires the client URLs of all members as --endpoints"));
    }
    let Request { data_dir, wal_dir, .. } = request;
    let has_files = Place { data_dir: data_dir.clone(), wal_dir: wal_dir.clone() }.has_files().map_err(failed)?;
    if has_files {
        return Ok(Some(format!("{} has a member", data_dir.display())));
    }
    missing::disable();
    let survivor = find_survivor(settings, flags, None)?;
    match survivor {
        Some(_) => remove_unfinished(request)?,
        None => check_aside(flags, request)?,
    }
    Ok(survivor.map(|url| format!("a member of a cluster answers at {url}")))
}

/// `None` if this member begins a new cluster. Only the last initial member does, once all others wait without data:
/// a silent one may have writes that the snapshot lacks. The others join it by `--auto-rejoin`.
pub(crate) fn why_not_new(flags: &Flags, settings: &Settings, request: &Request) -> Result<Option<String>, Failure> {
    let Request { data_dir, wal_dir, initial_cluster, name, .. } = request;
    let names = Vec::from_iter(initial_cluster.split(',').filter_map(|member| Some(member.split_once('=')?.0)));
    let (members, urls) = (BTreeSet::from_iter(&names).len(), &settings.endpoints);
    if !flags.changed("endpoints") || [urls.len(), BTreeSet::from_iter(urls).len()] != [members; 2] {
        let text = "--if-new-cluster requires one client URL for each member of --initial-cluster as --endpoints";
        return Err(Failure::new(code::BAD_ARGS, text));
    }
    let place = Place { data_dir: data_dir.clone(), wal_dir: wal_dir.clone() };
    if place.has_files().map_err(failed)? {
        return Ok(Some(format!("{} has a member", data_dir.display())));
    }
    remove_unfinished(request)?;
    if let Some(last) = names.last().filter(|last| **last != name.as_str()) {
        return Ok(Some(format!("only {last} restores, and this member joins it")));
    }
    missing::disable();
    let survivor = find_survivor(settings, flags, Some(members.saturating_sub(1)))?;
    if survivor.is_none() {
        check_aside(flags, request)?;
        // A server that has waited here has left empty folders.
        Leftovers::move_away(request)?.discard();
    }
    Ok(survivor.map(|url| format!("a member of a cluster answers at {url}")))
}

/// Files that a repair has put aside are the last copy once no member has data.
fn check_aside(flags: &Flags, Request { data_dir, wal_dir, .. }: &Request) -> Result<(), Failure> {
    let aside = Place { data_dir: data_dir.join(ASIDE_DIR), wal_dir: wal_dir.as_ref().map(|dir| dir.join(ASIDE_DIR)) };
    if flags.bool("accept-loss") || !aside.has_files().map_err(failed)? {
        return Ok(());
    }
    Err(failed(format!(
        "{0} has a member's files, which may have writes that the backup lacks. `salvage --data-dir {0}` combines \
         both. --accept-loss restores the backup alone, and keeps these files",
        aside.data_dir.display()
    )))
}

/// No server starts beside what an interrupted restore has left.
fn remove_unfinished(request: &Request) -> Result<(), Failure> {
    if request.data_dir.join(boot::RESTORING_DIR).exists() {
        let _leftovers = Leftovers::move_away(request)?;
        drop(Unfinished::begin(&request.data_dir, request.wal_dir.as_deref()).map_err(failed)?);
    }
    Ok(())
}

/// Asks until a member answers that has had a leader, or for `--wait`: all pods may be starting at once. With
/// `witnesses`, silence proves nothing, and so many members must answer that they have no data.
fn find_survivor<'a>(
    settings: &'a Settings,
    flags: &Flags,
    witnesses: Option<usize>,
) -> Result<Option<&'a String>, Failure> {
    let limit = Duration::from_nanos(flags.duration("wait").max(0) as u64);
    let (began, mut stages) = (Instant::now(), Stages::default());
    loop {
        let answers = block_on(join_all(settings.endpoints.iter().map(|url| probe::ask(settings, url))));
        let (mut doubt, mut empty) = (None, 0);
        for (url, answer) in settings.endpoints.iter().zip(answers) {
            match answer {
                // This member has just been restored, too. A member with a leader tells its term only to its users.
                Answer::Page(page) if !page.has_leader && page.last_term <= boot::restored_at(0).term => empty += 1,
                Answer::Waiting(page) if !page.has_data() => empty += 1,
                Answer::Page(_) | Answer::Waiting(_) | Answer::Status { .. } => return Ok(Some(url)),
                Answer::Unclear(why) => doubt = Some(format!("cannot tell whether a member runs at {url}: {why}")),
                Answer::Closed(_) | Answer::Silent(_) => {}
            }
        }
        if witnesses.is_some_and(|needed| empty >= needed) {
            return Ok(None);
        }
        if began.elapsed() >= limit {
            let silence = |needed| format!("only {empty} of {needed} other members answer, and the rest may have data");
            return doubt.or(witnesses.map(silence)).map_or(Ok(None), |doubt| Err(failed(doubt)));
        }
        stages.count("s: waiting for members that are starting", began.elapsed().as_secs());
        std::thread::sleep(4 * PAUSE);
    }
}

/// Removes notes, locks and empty folders, and then the folder itself unless it has more.
fn remove_notes(dir: &Path) {
    for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() && !path.is_symlink() && !path.ends_with(ASIDE_DIR) {
            remove_notes(&path);
        } else if path.ends_with(DirLock::FILE) || path.extension().is_some_and(|end| end == "json") {
            let _ = fs::remove_file(path);
        }
    }
    let _ = fs::remove_dir(dir);
}
