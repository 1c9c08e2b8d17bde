//! What `import` and `export` share when both of their directories are the same. An init container runs them at each
//! start of its pod, so a directory that needs no conversion is no error.

use std::fs;
use std::path::Path;

use lockstep_host::os::disk::DirLock;

use super::snapshot::failed;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::swap::{self, Place, Program};
use crate::offline::{fence, leftovers};
use crate::{Failure, code, emit, say_error};

pub(super) const DELETE_OLD: Flag =
    flag(DELETE_OLD_NAME, Kind::Bool, "false", "in place: delete etcd.old and lockstep.old after a success");
const DELETE_OLD_NAME: &str = "delete-old-files";

/// The directories of the member, if the two data directories are the same.
pub(super) fn place(flags: &Flags, [from, to]: [&Path; 2], logs: [Option<&Path>; 2]) -> Result<Option<Place>, Failure> {
    if !is_same(from, to) {
        let text = "--delete-old-files is for a conversion in place, where both data directories are the same";
        return if flags.bool(DELETE_OLD_NAME) { Err(Failure::new(code::BAD_ARGS, text)) } else { Ok(None) };
    }
    if matches!(logs, [Some(from), Some(to)] if !is_same(from, to)) {
        let text = "a conversion in place leaves the log in its directory: give the same one for both programs";
        return Err(Failure::new(code::BAD_ARGS, text));
    }
    Ok(Some(Place { data_dir: to.to_owned(), wal_dir: logs[0].or(logs[1]).map(Path::to_owned) }))
}

/// Settles an interrupted conversion, and locks the directory. `None` if there is nothing to convert.
pub(super) fn begin(flags: &Flags, place: &Place, to: Program) -> Result<Option<DirLock>, Failure> {
    if place.is_interrupted() {
        swap::resume(place, &place.lock().map_err(failed)?).map_err(failed)?;
    }
    leftovers::check_database_has_log(place).map_err(failed)?;
    let program = place.program().map_err(failed)?;
    let state = match program {
        None if !place.has_files().map_err(failed)? => "has no member",
        Some(Program::Etcd) if to == Program::Etcd => "is a data directory of etcd already",
        Some(Program::Lockstep) if to == Program::Lockstep => "is a data directory of lockstepd already",
        // The conversion explains files that are damaged.
        _ => return place.lock().map(Some).map_err(failed),
    };
    match (to, program) {
        // A backup has been copied over Lockstep's files, or these have been deleted.
        (Program::Etcd, _) => fence::lower(place).map_err(failed)?,
        (_, Some(_)) => fence::raise(place).unwrap_or_else(|why| say_error(&format!("Warning: {why}"))),
        (_, None) => {}
    }
    emit(format!("Nothing to convert: {} {state}\n", place.data_dir.display()).as_bytes());
    // Without a member, the old files may be the last copy.
    if flags.bool(DELETE_OLD_NAME) && leftovers::has_log(place, to).map_err(failed)? {
        delete_old_files(place)?;
    }
    Ok(None)
}

/// Names or deletes the files of the former program.
pub(super) fn finish(flags: &Flags, place: &Place, from: Program) -> Result<(), Failure> {
    if flags.bool(DELETE_OLD_NAME) {
        return delete_old_files(place);
    }
    let [log, store] = place.old_files(from);
    emit(format!("The former files are in {} and {}\n", store.display(), log.display()).as_bytes());
    Ok(())
}

pub(super) fn say_deleted(path: &Path) {
    say_error(&format!("deleted the outdated {}", path.display()));
}

fn delete_old_files(place: &Place) -> Result<(), Failure> {
    leftovers::delete_old(place).map_err(failed)?.iter().for_each(|folder| say_deleted(folder));
    Ok(())
}

fn is_same(one: &Path, other: &Path) -> bool {
    one == other || fs::canonicalize(one).is_ok_and(|one| fs::canonicalize(other).is_ok_and(|other| one == other))
}
