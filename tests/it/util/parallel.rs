//! Runs independent cases of a test at the same time. This suits cases that mostly wait for their servers.

use std::panic::resume_unwind;
use std::sync::Mutex;
use std::thread;

/// More clusters than this would disturb each other's timeouts when they start together.
const THREADS: usize = 4;

/// Runs the cases in a few threads. These have the name of the test, so their panics and skips name it.
pub fn at_once<C: Send>(cases: impl IntoIterator<Item = C, IntoIter: Send>, run: impl Fn(C) + Sync) {
    let cases = Mutex::new(cases.into_iter());
    let work = || std::iter::from_fn(|| cases.lock().expect("no case runs under the lock").next()).for_each(&run);
    let name = thread::current().name().unwrap_or_default().to_owned();
    thread::scope(|scope| {
        let start = |_| thread::Builder::new().name(name.clone()).spawn_scoped(scope, work).expect("a thread");
        for thread in (0..THREADS).map(start).collect::<Vec<_>>() {
            thread.join().unwrap_or_else(|panic| resume_unwind(panic));
        }
    });
}

/// Runs `ours` in another thread while `theirs` runs, and returns both results in the order of the arguments.
pub fn side_by_side<T, U: Send>(theirs: impl FnOnce() -> T, ours: impl FnOnce() -> U + Send) -> (T, U) {
    thread::scope(|scope| {
        let ours = scope.spawn(ours);
        (theirs(), ours.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}
