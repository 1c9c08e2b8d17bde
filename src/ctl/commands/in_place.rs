//! What `import` and `export` share when both of their directories are the same. An init container runs them at each
//! start of its pod, so a directory that needs no conversion is no error.

use std::fs;
use std::path::Path;

use lockstep_host::os::disk::DirLock;

use super::snapshot::failed;
use crate::offline::swap::{self, Place, Program};
use crate::{Failure, code, emit};

/// The directories of the member, if the two data directories are the same.
pub(super) fn place([from, to]: [&Path; 2], logs: [Option<&Path>; 2]) -> Result<Option<Place>, Failure> {
    if !is_same(from, to) {
        return Ok(None);
    }
    if matches!(logs, [Some(from), Some(to)] if !is_same(from, to)) {
        let text = "a conversion in place leaves the log in its directory: give the same one for both programs";
        return Err(Failure::new(code::BAD_ARGS, text));
    }
    Ok(Some(Place { data_dir: to.to_owned(), wal_dir: logs[0].or(logs[1]).map(Path::to_owned) }))
}

/// Settles an interrupted conversion, and locks the directory. `None` if there is nothing to convert.
pub(super) fn begin(place: &Place, to: Program) -> Result<Option<DirLock>, Failure> {
    if place.is_interrupted() {
        swap::resume(place, &place.lock().map_err(failed)?).map_err(failed)?;
    }
    let state = match place.program().map_err(failed)? {
        None if !place.has_files().map_err(failed)? => "has no member",
        Some(Program::Etcd) if to == Program::Etcd => "is a data directory of etcd already",
        Some(Program::Lockstep) if to == Program::Lockstep => "is a data directory of lockstepd already",
        // The conversion explains files that are damaged.
        _ => return place.lock().map(Some).map_err(failed),
    };
    emit(format!("Nothing to convert: {} {state}\n", place.data_dir.display()).as_bytes());
    Ok(None)
}

pub(super) fn name_old_files(place: &Place, of: Program) {
    let [log, store] = place.old_files(of);
    emit(format!("The former files are in {} and {}\n", store.display(), log.display()).as_bytes());
}

fn is_same(one: &Path, other: &Path) -> bool {
    one == other || fs::canonicalize(one).is_ok_and(|one| fs::canonicalize(other).is_ok_and(|other| one == other))
}
