//! A commit of the store that meets a full disk.
//!
//! The commit waits for space. But only its own thread can remove the copy of a defragmentation, or close a replaced
//! file of the store, so it frees their space first.

use std::sync::Arc;

use lockstep_core::mvcc::read::Error;
use lockstep_core::mvcc::{Backend, Batch, Committed};
use lockstep_host::os::disk_space::{DiskSpace, Work};

/// Like [`Backend::commit`], but waits while the disk is full. Writes to the copy of a defragmentation do not wait: the
/// copy is abandoned instead.
pub fn commit(backend: &mut Backend, batch: &Batch, disk_space: &Arc<DiskSpace>) -> Result<Committed, Error> {
    let expendable = backend.expendable();
    let free = move || expendable.free();
    let committed = disk_space.insist_freeing(Work::Store, free, || backend.commit_to_store(batch))?;
    backend.follow_commit(batch);
    Ok(committed)
}
