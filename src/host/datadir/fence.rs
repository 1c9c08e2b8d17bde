//! Keeps etcd from starting in a directory that has Lockstep's files.
//!
//! An etcd that finds neither a database nor a `*.wal` file bootstraps a new member, and deletes the log's directory. A
//! marker named `*.wal` would stop it, but also every release of Lockstep up to 0.4.0. The fence uses etcd's test for
//! writable directories: before it opens anything, etcd writes a file `.touch`, and exits if that fails.
//!
//! ```text
//! member/snap/fresh.tmp/   a folder, with a note for the operator
//! member/snap/.touch       a link to it, which cannot be opened for writing
//! .touch                   another link, which also fails once `snap` has been moved aside
//! ```
//!
//! In a `snap` without the folder, etcd writes through the links, and removes them. So it starts once `member` has been
//! replaced by a backup. It also starts after an export by 0.4.0, which moves everything named `fresh.tmp` aside.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use lockstep_core::member::boot::SNAP_DIR;

use super::directory::Error;
use super::swap::{Place, failed, remove, sync};

pub const LINK: &str = ".touch";
const FOLDER: &str = "fresh.tmp";
const NOTE: &str = "This data directory has Lockstep's files. etcd cannot read them, and could delete them.
This folder, and the links named .touch, keep etcd from starting here. To go back to etcd, run:

    lockstepctl export --data-dir DIR --to-etcd DIR
";

/// Creates the parts that are missing.
pub fn raise(place: &Place) -> Result<(), Error> {
    let folder = place.snap().join(FOLDER);
    if !folder.is_dir() {
        remove(&folder)?;
        place.create(&folder)?;
        let note = folder.join("README");
        fs::write(&note, NOTE).map_err(failed("writing", &note))?;
        place.give_to_owner(&note);
    }
    for (dir, target) in links(place) {
        let link = dir.join(LINK);
        if !link.is_dir() {
            remove(&link)?;
            symlink(target, &link).map_err(failed("creating", &link))?;
            place.give_to_owner(&link);
            sync(&dir)?;
        }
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
    let all = links(place).map(|(dir, _)| dir.join(LINK)).into_iter().chain([place.snap().join(FOLDER)]);
    all.filter(|part| part.symlink_metadata().is_ok())
}

/// The directory and the target of each link.
fn links(place: &Place) -> [(PathBuf, PathBuf); 2] {
    [(place.snap(), FOLDER.into()), (place.data_dir.clone(), Path::new(SNAP_DIR).join(FOLDER))]
}
