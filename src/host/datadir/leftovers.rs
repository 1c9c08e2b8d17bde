//! Files of earlier runs that stand in the way of a conversion in place, by their names or by their size.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use lockstep_core::interop::etcd::Etcd;
use lockstep_core::wal;

use super::directory::{Error, MEMBER};
use super::etcd_dir::has_blank_log;
use super::file::Snapshot;
use super::swap::{DATABASE, Place, Program, failed, names, remove, rename, sync};
use crate::golang::human_bytes;
use crate::os::disk::free_bytes;

/// A directory that has too little space for a conversion.
struct Shortage {
    dir: PathBuf,
    needed_bytes: u64,
    free_bytes: u64,
}

/// Puts aside the files of an etcd that has failed to join its cluster, or was killed before it had promised anything.
pub fn discard_unused(place: &Place) -> Result<(), Error> {
    let path = place.snap().join(DATABASE);
    let Some(file) = Snapshot::open(&path, "open").ok().filter(|file| file.lock().is_ok()) else { return Ok(()) };
    let is_unused = file.database().is_ok_and(|database| {
        matches!(database.bucket("key"), Ok(None))
            || Etcd::of_backup(database)
                .is_ok_and(|etcd| etcd.progress().is_ok_and(|progress| progress.consistent_index.unwrap_or(0) == 0))
    });
    if !is_unused || has_log(place, Program::Etcd)? && !has_blank_log(&place.wal()) {
        return Ok(());
    }
    let [old_log, old] = place.old_files(Program::Etcd);
    move_into(place, &old_log, &find(&place.wal(), |name| Program::Etcd.owns(name))?, ".unused")?;
    move_into(place, &old, &[path], ".unused")
}

pub fn has_log(place: &Place, of: Program) -> Result<bool, Error> {
    let suffix = if of == Program::Etcd { ".wal" } else { ".seg" };
    Ok(names(&place.wal())?.iter().any(|name| name.ends_with(suffix)))
}

/// Fails if a database of etcd, such as a snapshot, has been copied over the store.
pub fn check_database_has_log(place: &Place) -> Result<(), Error> {
    if place.program()? != Some(Program::Etcd) || has_log(place, Program::Etcd)? || !has_log(place, Program::Lockstep)?
    {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "{0} is a database of etcd, but the log {1}/*.seg is lockstepd's, and may have later writes: put lockstepd's \
         store back, or copy back etcd's log too, or make a new cluster with `lockstepctl snapshot restore \
         --skip-hash-check {0} --data-dir NEW`",
        place.snap().join(DATABASE).display(),
        place.wal().display()
    )))
}

/// Moves Lockstep's log and notes aside after a backup of etcd's files has been copied over them. The log may have
/// writes that the backup lacks, so nothing ever deletes the folder, which is returned.
pub(super) fn keep_overwritten(place: &Place) -> Result<Option<PathBuf>, Error> {
    if !place.snap().join(DATABASE).exists() || !has_log(place, Program::Lockstep)? {
        return Ok(None);
    }
    let dirs = [place.data_dir.join(MEMBER), place.snap(), place.wal()];
    let mut names = (1..u32::MAX).map(|number| format!("lockstep.kept.{number}"));
    let name = names.find(|name| dirs.iter().all(|dir| !dir.join(name).exists())).unwrap_or_default();
    spares(place)?.iter().try_for_each(|spare| remove(spare))?;
    for dir in dirs {
        let mut files = find(&dir, |name| Program::Lockstep.owns(name) || name.ends_with(".json"))?;
        // After a crash, a segment that is left has this repeated.
        files.sort_by_key(|file| file.extension().is_some_and(|end| end == "seg"));
        move_into(place, &dir.join(&name), &files, "")?;
    }
    Ok(Some(place.wal().join(name)))
}

/// Deletes outdated files if the conversion lacks space without that, and returns their paths. The caller has locked
/// and opened the current files.
pub fn make_room(place: &Place, to: Program, database_bytes: u64) -> Result<Vec<PathBuf>, Error> {
    let mut outdated = match to {
        Program::Etcd => [spares(place)?, place.old_files(Program::Lockstep).into()].concat(),
        // `lockstep.old` stays: etcd's files may come from an earlier backup.
        Program::Lockstep => Vec::new(),
    };
    outdated.extend(temporaries(place)?.into_iter().chain(place.old_files(Program::Etcd)));
    outdated.retain(|path| path.exists());
    let gain_bytes: u64 = outdated.iter().map(|path| allocated_bytes(path)).sum();
    if shortage(place, database_bytes)?.is_none_or(|short| short.free_bytes + gain_bytes < short.needed_bytes) {
        return Ok(Vec::new());
    }
    outdated.iter().try_for_each(|path| remove(path))?;
    Ok(outdated)
}

/// Deletes the files that conversions have replaced, and returns their folders.
pub fn delete_old(place: &Place) -> Result<Vec<PathBuf>, Error> {
    old_folders(place).map(|folder| remove(&folder).map(|()| folder)).collect()
}

pub(super) fn check_space(place: &Place, to: Program, database_bytes: u64) -> Result<(), Error> {
    let Some(short) = shortage(place, database_bytes)? else { return Ok(()) };
    let command = if to == Program::Etcd { "import" } else { "export" };
    let advice = old_folders(place).next().map(|folder| {
        format!("; `lockstepctl {command} --delete-old-files`, in place, deletes {} and its like", folder.display())
    });
    Err(Error::Refused(format!(
        "the conversion needs about {} in {}, where {} are free: free some space, or convert to another disk{}",
        human_bytes(short.needed_bytes),
        short.dir.display(),
        human_bytes(short.free_bytes),
        advice.unwrap_or_default()
    )))
}

/// What an interrupted defragmentation or snapshot transfer of etcd has left. etcd deletes it at its next start.
pub(super) fn temporaries(place: &Place) -> Result<Vec<PathBuf>, Error> {
    find(&place.snap(), |name| name.starts_with("db.tmp") || name.starts_with("tmp"))
}

fn spares(place: &Place) -> Result<Vec<PathBuf>, Error> {
    find(&place.wal(), |name| name.ends_with(".spare"))
}

fn old_folders(place: &Place) -> impl Iterator<Item = PathBuf> {
    [Program::Etcd, Program::Lockstep].into_iter().flat_map(|of| place.old_files(of)).filter(|dir| dir.exists())
}

fn shortage(place: &Place, database_bytes: u64) -> Result<Option<Shortage>, Error> {
    // Both programs keep the next file of their log ready.
    let log_bytes = 2 * wal::Options::default().segment_bytes;
    let device = |dir: PathBuf| fs::metadata(dir).map(|found| found.dev()).ok();
    let shared_bytes = if device(place.snap()) == device(place.wal()) { log_bytes } else { 0 };
    for (dir, needed_bytes) in [(place.snap(), database_bytes + shared_bytes), (place.wal(), log_bytes)] {
        let free_bytes = free_bytes(&dir).map_err(failed("measuring", &dir))?;
        if free_bytes < needed_bytes {
            return Ok(Some(Shortage { dir, needed_bytes, free_bytes }));
        }
    }
    Ok(None)
}

fn allocated_bytes(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => names(path).iter().flatten().map(|name| allocated_bytes(&path.join(name))).sum(),
        found => found.map_or(0, |found| found.blocks() * 512),
    }
}

/// The files with such names, without folders.
fn find(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>, Error> {
    let paths = names(dir)?.into_iter().filter(|name| is_wanted(name)).map(|name| dir.join(name));
    Ok(paths.filter(|path| path.is_file()).collect())
}

/// Moves files into a folder of their own directory, and appends `suffix` to their names.
fn move_into(place: &Place, folder: &Path, files: &[PathBuf], suffix: &str) -> Result<(), Error> {
    if files.is_empty() {
        return Ok(());
    }
    place.create(folder)?;
    for file in files {
        rename(file, &folder.join(format!("{}{suffix}", file.file_name().unwrap_or_default().display())))?;
    }
    folder.ancestors().take(2).try_for_each(sync)
}
