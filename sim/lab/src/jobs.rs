//! Runs several clusters side by side, and lets a signal end all of them in good order.

use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicBool, Ordering};

use lockstep_sim::program::Progress;
use parking_lot::Mutex;

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// After the first of these signals, runs remove their processes and files. A second one has its usual effect.
pub(crate) fn take_signals() {
    extern "C" fn note(signal: i32) {
        IS_INTERRUPTED.store(true, Ordering::Relaxed);
        // SAFETY: `signal` may be called in a handler.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
        // SAFETY: the handler is async-signal-safe. A signal that is ignored, as under nohup, stays so.
        unsafe {
            if libc::signal(signal, note as *const () as libc::sighandler_t) == libc::SIG_IGN {
                libc::signal(signal, libc::SIG_IGN);
            }
        }
    }
}

pub(crate) fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Ordering::Relaxed)
}

/// Calls `work` for each item, until one call fails. Its second argument removes the progress bar, for output.
pub(crate) fn each<I, T: Send>(
    items: impl Iterator<Item = I> + Send,
    jobs: u8,
    work: impl Fn(I, &dyn Fn()) -> Result<T, String> + Sync,
) -> Result<Vec<T>, String> {
    let bar = Mutex::new(Progress::new(io::stderr().is_terminal(), items.size_hint().1.unwrap_or(0) as u64));
    let (items, results) = (Mutex::new(items.enumerate()), Mutex::new(Vec::<(usize, Result<T, String>)>::new()));
    let clear = || bar.lock().clear();
    let next = || items.lock().next().filter(|_| results.lock().iter().all(|(_, result)| result.is_ok()));
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some((number, item)) = next() {
                    bar.lock().show(results.lock().len() as u64, "");
                    let result = work(item, &clear);
                    results.lock().push((number, result));
                }
            });
        }
    });
    clear();
    let mut results = results.into_inner();
    results.sort_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}
