//! Keeps etcd from starting in a directory that has Lockstep's files.
//!
//! An etcd that finds neither a database nor a `*.wal` file bootstraps a new member, and deletes the log's directory. A
//! marker named `*.wal` would stop it, but also every release of Lockstep up to 0.4.0. The fence uses etcd's test for
//! writable directories: before it opens anything, etcd writes a file `.touch`, and exits if that fails. It fails at a
//! folder of that name, of which there is one in `member/snap`, and for etcd 3.6 and later one in `member`.
//!
//! Nothing is outside of `member`, so etcd starts once that has been replaced by a backup. There are no links, because
//! `kubeadm upgrade` copies the directory by opening whatever is not a folder.

use std::fs;
use std::path::PathBuf;

use super::directory::{Error, MEMBER};
use super::swap::{Place, failed, remove, sync};

const FOLDER: &str = ".touch";
const NOTE: &str = "This data directory has Lockstep's files. etcd cannot read them, and could delete them.
The folders named .touch keep etcd from starting here. To go back to etcd, run with Lockstep 0.5.0 or later:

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
        folder.parent().map_or(Ok(()), sync)?;
    }
    Ok(())
}

pub fn lower(place: &Place) -> Result<(), Error> {
    folders(place).iter().filter(|folder| folder.is_dir()).try_for_each(|folder| remove(folder))
}

/// Whether any part of a fence is there.
pub fn exists(place: &Place) -> bool {
    folders(place).iter().any(|folder| folder.is_dir())
}

fn folders(place: &Place) -> [PathBuf; 2] {
    [place.snap(), place.data_dir.join(MEMBER)].map(|dir| dir.join(FOLDER))
}
