//! The accept loop. It goes on after every error of `accept`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use lockstep_host::net::acceptor::{Accepted, Acceptor};
use lockstep_host::os::errno_text;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The minimum time between two warnings that there are too many connections.
const FULL_WARNING_EVERY: Duration = Duration::from_secs(60);

/// Passes each accepted connection to `begin`, until `stop` turns true or its sender is dropped. Each connection takes
/// one of `slots`, and there are `max_connections` of them. While all are taken, new connections wait in the kernel's
/// queue.
pub async fn accept_all(
    socket: &Acceptor,
    address: &str,
    slots: &Arc<Semaphore>,
    max_connections: usize,
    mut stop: watch::Receiver<bool>,
    mut begin: impl FnMut(Accepted, OwnedSemaphorePermit),
) {
    let mut pause = PAUSE_MIN;
    let mut warned: Option<Instant> = None;
    loop {
        if slots.available_permits() == 0 && warned.is_none_or(|at| at.elapsed() >= FULL_WARNING_EVERY) {
            warned = Some(Instant::now());
            tracing::warn!(
                address,
                connections = max_connections,
                "connection limit reached: new connections wait; raise the limit of open files (LimitNOFILE)"
            );
        }
        let slot = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            slot = slots.clone().acquire_owned() => slot.expect("the semaphore is never closed"),
        };
        let accepted = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            accepted = socket.accept() => accepted,
        };
        match accepted {
            Ok(accepted) => {
                pause = PAUSE_MIN;
                begin(accepted, slot);
            }
            Err(e) if is_one_connections_fault(&e) => {}
            Err(e) => {
                tracing::warn!(
                    address,
                    error = errno_text(&e),
                    "retry-ms" = pause.as_millis() as u64,
                    "cannot accept connections; will retry"
                );
                let _ = tokio::time::timeout(pause, stop.wait_for(|stop| *stop)).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
    }
}

/// Whether an error of `accept` concerns only one connection, and not the listener.
fn is_one_connections_fault(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}
