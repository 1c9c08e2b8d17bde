//! Keeps etcd from starting in a directory that has Lockstep's files.
//!
//! An etcd that finds neither a database nor a `*.wal` file bootstraps a new member, and deletes the log's directory. A
//! marker named `*.wal` would stop it, but also every release of Lockstep up to 0.4.0. The fence uses etcd's test for
//! writable directories: before it opens anything, etcd writes a file `.touch`, and exits if that fails.
//!
//! ```text
//! member/snap/fresh.tmp/        a folder, with a note for the operator
//! member/snap/.touch            a link to it, which cannot be opened for writing
//! member/wal/fence/             another such folder, which stays if `snap` is emptied
//! member/wal/fence.snap.store   a link to that one; a repair deletes this name, and would fail at a folder
//! .touch                        a link to that link, which also fails once the log's directory has been moved aside
//! ```
//!
//! If the target of a `.touch` is missing, etcd writes through the link, and removes it. So it starts once `member` has
//! been replaced by a backup. It also starts after an export by 0.4.0, which moves both targets aside by their names.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{PathBuf, absolute};

use lockstep_core::member::boot::WAL_DIR;

use super::directory::Error;
use super::swap::{Place, failed, remove, sync};

pub const LINK: &str = ".touch";
const STORE_FOLDER: &str = "fresh.tmp";
const LOG_FOLDER: &str = "fence";
const LOG_LINK: &str = "fence.snap.store";
const NOTE: &str = "This data directory has Lockstep's files. etcd cannot read them, and could delete them.
This folder, and the links named .touch, keep etcd from starting here. To go back to etcd, run:

    lockstepctl export --data-dir DIR --to-etcd DIR
";

/// Creates the parts that are missing.
pub fn raise(place: &Place) -> Result<(), Error> {
    // The boot creates the log's directory, or says that it is missing.
    if !place.wal().is_dir() {
        return Ok(());
    }
    for folder in folders(place).iter().filter(|folder| !folder.is_dir()) {
        remove(folder)?;
        place.create(folder)?;
        let note = folder.join("README");
        fs::write(&note, NOTE).map_err(failed("writing", &note))?;
        place.give_to_owner(&note);
    }
    for (link, target) in links(place).iter().filter(|(link, _)| !link.is_dir()) {
        remove(link)?;
        symlink(target, link).map_err(failed("creating", link))?;
        place.give_to_owner(link);
        link.parent().map_or(Ok(()), sync)?;
    }
    Ok(())
}

pub fn lower(place: &Place) -> Result<(), Error> {
    parts(place).try_for_each(|part| remove(&part))
}

/// Whether any part of a fence is there.
pub fn exists(place: &Place) -> bool {
    parts(place).next().is_some()
}

fn parts(place: &Place) -> impl Iterator<Item = PathBuf> {
    let all = links(place).map(|(link, _)| link).into_iter().chain(folders(place));
    all.filter(|part| part.symlink_metadata().is_ok())
}

fn folders(place: &Place) -> [PathBuf; 2] {
    [place.snap().join(STORE_FOLDER), place.wal().join(LOG_FOLDER)]
}

/// Each link with its target.
fn links(place: &Place) -> [(PathBuf, PathBuf); 3] {
    let log = place.wal_dir.as_ref().map_or(WAL_DIR.into(), |dir| absolute(dir).unwrap_or_else(|_| dir.clone()));
    [
        (place.snap().join(LINK), STORE_FOLDER.into()),
        (place.wal().join(LOG_LINK), LOG_FOLDER.into()),
        (place.data_dir.join(LINK), log.join(LOG_LINK)),
    ]
}
