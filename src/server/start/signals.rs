//! The signals that end a process, and the end itself.

use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use tokio::signal::unix::{SignalKind, signal};

use crate::telemetry::{log, process};

static IS_LISTENING: AtomicBool = AtomicBool::new(false);
/// The last signal that has asked the process to stop; 0 before the first.
static RECEIVED: AtomicI32 = AtomicI32::new(0);

/// SIGTERM and SIGINT, which ask the process to stop.
pub struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl Signals {
    pub fn listen() -> Result<Signals, String> {
        let on = |kind| signal(kind).map_err(|e| format!("listening for signals: {e}"));
        let signals = Signals { terminate: on(SignalKind::terminate())?, interrupt: on(SignalKind::interrupt())? };
        IS_LISTENING.store(true, Ordering::Relaxed);
        Ok(signals)
    }

    /// Waits for a signal, and returns its number.
    pub async fn next(&mut self) -> i32 {
        let signal = tokio::select! {
            _ = self.terminate.recv() => libc::SIGTERM,
            _ = self.interrupt.recv() => libc::SIGINT,
        };
        RECEIVED.store(signal, Ordering::Relaxed);
        signal
    }

    /// A second signal ends the process at once.
    pub fn exit_on_second(mut self) {
        tokio::spawn(async move {
            let signal = self.next().await;
            end_process(128 + signal);
        });
    }
}

/// The kernel drops a signal for which PID 1 has no handler. This one ends the process until [`Signals::listen`].
pub(super) fn obey_as_process_1() {
    extern "C" fn end(_: libc::c_int) {
        // Tokio's handler calls the one that it has replaced.
        if !IS_LISTENING.load(Ordering::Relaxed) {
            // SAFETY: the call is async-signal-safe.
            unsafe { libc::_exit(0) }
        }
    }
    if std::process::id() == 1 && !IS_LISTENING.load(Ordering::Relaxed) {
        for signal in [libc::SIGTERM, libc::SIGINT] {
            // SAFETY: the handler is async-signal-safe.
            unsafe { libc::signal(signal, end as *const () as libc::sighandler_t) };
        }
    }
}

/// Ends the process if a signal has asked for that. A new program in its place would not know of the signal.
pub(super) fn end_if_asked() {
    let signal = RECEIVED.load(Ordering::Relaxed);
    if signal != 0 {
        end_by_signal(signal);
        end_process(0);
    }
}

/// Ends the process by the signal's default action. As with etcd, the parent process then sees in the exit status
/// which signal it was. The kernel does not let a signal end PID 1, so with this id the function does nothing, and
/// the process exits normally.
pub fn end_by_signal(signal: i32) {
    if std::process::id() == 1 {
        return;
    }
    log::flush();
    // SAFETY: `signal` and `raise` are safe to call at any time; the process ends in `raise`.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

/// Ends the process without stopping anything first. A started member has no other way. `exit` waits for the last
/// lines of the log, see [`log::flush`].
pub(crate) fn end_process(code: i32) -> ! {
    process::flush();
    std::process::exit(code)
}
