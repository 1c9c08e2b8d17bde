//! Limits the effect of an unreadable page to the requests that need that page.
//!
//! After a single failed read, redb considers the whole file unusable. It refuses all commits, and all reads of
//! pages that are not in its cache, until the file is opened again. But a file with a damaged page is refused when
//! it is opened. So read errors bypass redb: they unwind through redb like a panic, and the caller of redb converts
//! them back to errors. redb keeps a database usable after a caught panic, and has tests for that. Read errors
//! unwind only in two situations, in which redb's state stays unchanged:
//!
//! * **Reading.** redb holds no lock while it reads a page for a reader, and has changed nothing.
//! * **Removing rows.** The caller aborts the write transaction, and tries again without the rows that could not be
//!   removed. There is one exception: if the transaction itself has written the page, and redb's cache has evicted
//!   it, redb reads the page under a lock. The error of such a read is returned to redb.
//!
//! All other errors are returned to redb, which then correctly refuses to continue. These are errors of opening a
//! store, of the other parts of a commit, and of writing the copy of a defragmentation.

use std::any::Any;
use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Outside,
    Reading,
    Removing,
}

thread_local! {
    static SCOPE: Cell<Scope> = const { Cell::new(Scope::Outside) };
    static BAD_READS: Cell<u64> = const { Cell::new(0) };
}

/// Bytes of the store's file are wrong or unreadable.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BadBytes(String);

/// How many [`BadBytes`] this thread has met. On its way through redb, such an error becomes a text.
/// So a caller that must know whether its work has met damage compares this count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BadReads(u64);

/// The read error that unwinds through redb.
#[derive(Debug)]
struct Unreadable(io::Error);

/// The previous [`Scope`] of the thread. Dropping this value restores that scope, also during unwinding.
struct Left(Scope);

impl BadBytes {
    pub(super) fn met(text: String) -> BadBytes {
        BAD_READS.set(BAD_READS.get() + 1);
        BadBytes(text)
    }
}

impl BadReads {
    pub(crate) fn so_far() -> BadReads {
        BadReads(BAD_READS.get())
    }
}

impl Drop for Left {
    fn drop(&mut self) {
        SCOPE.set(self.0);
    }
}

/// Runs `f`, which only reads through redb. If a page cannot be read, the error unwinds out of this function like a
/// panic. The caller catches it and calls [`error_in`].
pub(super) fn reading<T>(f: impl FnOnce() -> T) -> T {
    let _left = Left(SCOPE.replace(Scope::Reading));
    f()
}

/// Runs `f`, which removes rows in a write transaction. Returns `Err` if a page cannot be read; the caller must
/// then abort the transaction.
pub(super) fn removing<T>(f: impl FnOnce() -> T) -> Result<T, io::Error> {
    let left = Left(SCOPE.replace(Scope::Removing));
    let done = catch_unwind(AssertUnwindSafe(f));
    drop(left);
    done.or_else(|panic| match panic.downcast::<Unreadable>() {
        Ok(unreadable) => Err(unreadable.0),
        Err(panic) => resume_unwind(panic),
    })
}

/// Returns the read error that unwound out of [`reading`], or `None` if `panic` is an actual panic.
pub(super) fn error_in(panic: &(dyn Any + Send)) -> Option<&io::Error> {
    panic.downcast_ref::<Unreadable>().map(|unreadable| &unreadable.0)
}

/// Handles an error of reading a page. Inside [`reading`], the error unwinds through redb. Inside [`removing`], it
/// also unwinds, unless `is_new` says that the page was written since the last sync. In all other cases it is
/// returned, so that redb receives it.
pub(super) fn met(error: io::Error, is_new: impl FnOnce() -> bool) -> io::Error {
    match SCOPE.get() {
        Scope::Outside => error,
        Scope::Removing if is_new() => error,
        Scope::Reading | Scope::Removing => resume_unwind(Box::new(Unreadable(error))),
    }
}
