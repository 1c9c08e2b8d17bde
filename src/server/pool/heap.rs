//! Returns free memory to the system. mimalloc does that only after a second, and only while the program allocates.
//! Each thread also keeps the pages that it has allocated from, and only that thread can give them up.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use mimalloc as _;

unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Counts the calls of [`release`].
static RELEASES: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static FOLLOWED: Cell<u64> = const { Cell::new(0) };
}

/// For the end of work that has freed much memory. It does nothing in a program with another allocator.
pub(crate) fn release() {
    RELEASES.fetch_add(1, Ordering::Relaxed);
    follow_releases();
}

/// Does this thread's part of a [`release`], if one is due. Threads that allocate much call it before they sleep.
pub(crate) fn follow_releases() {
    let releases = RELEASES.load(Ordering::Relaxed);
    if FOLLOWED.replace(releases) != releases {
        mi_collect(true);
    }
}
