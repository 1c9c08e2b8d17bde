//! Lets a command remove its unfinished files before a signal ends the program.

use std::io;
use std::sync::atomic::{AtomicI32, Ordering};

/// A command that hangs is ended by SIGALRM, this long after the signal. A second Ctrl-C ends it at once.
const GRACE_S: u32 = 15;

static CAUGHT: AtomicI32 = AtomicI32::new(0);

/// Defers SIGINT, SIGTERM and SIGHUP until it is dropped. Create it before the values whose drop cleans up.
pub(crate) struct Deferred([(libc::c_int, libc::sighandler_t); 3]);

impl Deferred {
    pub(crate) fn begin() -> Deferred {
        // SAFETY: the handler only calls functions that are async-signal-safe.
        Deferred([libc::SIGINT, libc::SIGTERM, libc::SIGHUP].map(|signal| unsafe {
            let before = libc::signal(signal, libc::SIG_IGN);
            // `nohup` has asked to ignore its signal.
            if before != libc::SIG_IGN {
                libc::signal(signal, catch as *const () as libc::sighandler_t);
            }
            (signal, before)
        }))
    }
}

impl Drop for Deferred {
    fn drop(&mut self) {
        for (signal, before) in self.0 {
            // SAFETY: this was the signal's handler before.
            unsafe { libc::signal(signal, before) };
        }
        if let signal @ 1.. = CAUGHT.load(Ordering::Relaxed) {
            die_of(signal);
        }
    }
}

/// Fails once a signal has been deferred.
pub(crate) fn check() -> io::Result<()> {
    if CAUGHT.load(Ordering::Relaxed) == 0 { Ok(()) } else { Err(io::Error::other("interrupted by a signal")) }
}

/// Lets SIGINT and SIGTERM end the command in a container, too. The kernel drops them if PID 1 has no handler.
pub(crate) fn obey_as_process_1() {
    extern "C" fn end(signal: libc::c_int) {
        // SAFETY: the call is async-signal-safe.
        unsafe { libc::_exit(128 + signal) }
    }
    if std::process::id() == 1 {
        for signal in [libc::SIGINT, libc::SIGTERM] {
            // SAFETY: the handler is async-signal-safe.
            unsafe { libc::signal(signal, end as *const () as libc::sighandler_t) };
        }
    }
}

/// Ends the process with the default action of this signal.
pub(crate) fn die_of(signal: libc::c_int) {
    // SAFETY: both calls are safe at any time. The second call ends the process.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

extern "C" fn catch(signal: libc::c_int) {
    if CAUGHT.swap(signal, Ordering::Relaxed) == 0 {
        lockstep_host::archive::cancel_requests();
        // SAFETY: the call is async-signal-safe, and touches no memory.
        unsafe { libc::alarm(GRACE_S) };
    } else if signal == libc::SIGINT {
        die_of(signal);
    }
}
