//! Reports a missing server on a terminal in one plain line, in place of etcdctl's warnings and timeout.
//!
//! A server is missing if it was dialed and has never accepted a connection, so no request can have reached it. This
//! module only observes: retries, time limits, standard output and exit codes are the same as in a pipe.

use std::io::IsTerminal;

use lockstep_host::golang::printable;
use lockstep_host::net::dialer::{self, Address, Progress, Socket};
use parking_lot::Mutex;

use crate::say_error;

/// `None` if errors have etcdctl's form.
static STATE: Mutex<Option<State>> = Mutex::new(None);

#[derive(Default)]
struct State {
    /// `make-mirror` has two.
    clusters: Vec<Cluster>,
    dialed: Vec<(Socket, Progress)>,
    /// Missing endpoints whose own errors were not printed.
    deferred: Vec<String>,
    is_waiting: bool,
}

struct Cluster {
    endpoints: Vec<String>,
    /// Where the user names the endpoints.
    origin: &'static str,
}

/// Starts a command line. Only the first one of a process is observed, because their dials could not be told apart.
pub(crate) fn begin(program: &str) {
    let is_on = std::io::stderr().is_terminal() && dialer::observe(record) && program == "lockstepctl";
    *STATE.lock() = is_on.then(State::default);
}

/// For `--debug`, and for commands to which a missing server is a finding.
pub(crate) fn disable() {
    *STATE.lock() = None;
}

pub(crate) fn is_enabled() -> bool {
    STATE.lock().is_some()
}

/// Names a cluster without which the command cannot succeed.
pub(crate) fn require(endpoints: Vec<String>, origin: &'static str) {
    with(|state| state.clusters.push(Cluster { endpoints, origin }));
}

/// For commands that wait for a server: prints the line once, as soon as all endpoints have failed.
pub(crate) fn announce_wait() {
    with(|state| state.is_waiting = true);
}

/// Prints a warning of the client, unless a whole cluster is missing.
pub(crate) fn warn(warning: &str) {
    if !with(|state| state.missing_cluster().is_some()) {
        say_error(warning);
    }
}

/// Like [`warn`], for commands that have a client for each endpoint and [`defer`] their errors.
pub(crate) fn warn_of_one(warning: &str) {
    let is_missing_target = |(socket, progress): &(Socket, Progress)| {
        let target = Address { socket: socket.clone(), is_tls: false };
        *progress != Progress::Connected && warning.contains(&format!("/{}\",\"peer\"", target.shown()))
    };
    if !with(|state| state.dialed.iter().any(is_missing_target)) {
        say_error(warning);
    }
}

/// Returns true if the endpoint is missing. Then [`explain`] names it, and the caller prints no error for it.
pub(crate) fn defer(endpoint: &str) -> bool {
    with(|state| {
        let is_missing = state.cause(endpoint).is_some();
        state.deferred.extend(is_missing.then(|| endpoint.to_owned()));
        is_missing
    })
}

/// Prints the error of one endpoint, unless it can be deferred.
pub(crate) fn say(endpoint: &str, error: &str) {
    if !defer(endpoint) {
        say_error(error);
    }
}

/// Prints the line for a command that has failed, if a server is missing. Returns true if a whole cluster is: then the
/// line replaces the command's error.
pub(crate) fn explain() -> bool {
    with(|state| {
        let cluster = state.missing_cluster();
        match cluster {
            Some(cluster) => say_error(&format!("Error: {}", state.line(&cluster.endpoints, cluster.origin))),
            None if state.deferred.is_empty() => {}
            None => say_error(&format!("Error: {}", state.line(&state.deferred, "its address"))),
        }
        cluster.is_some()
    })
}

fn with<T: Default>(work: impl FnOnce(&mut State) -> T) -> T {
    STATE.lock().as_mut().map(work).unwrap_or_default()
}

fn record(socket: &Socket, progress: Progress) {
    with(|state| {
        match state.dialed.iter_mut().find(|(known, _)| known == socket) {
            Some((_, last)) if *last == Progress::Connected || progress == Progress::Started => {}
            Some((_, last)) => *last = progress,
            None => state.dialed.push((socket.clone(), progress)),
        }
        let has_failed = |endpoint: &String| matches!(state.progress(endpoint), Some(Progress::Failed(_)));
        if state.is_waiting
            && let Some(cluster) = state.clusters.iter().find(|cluster| cluster.endpoints.iter().all(has_failed))
        {
            say_error(&format!("Waiting: {}", state.line(&cluster.endpoints, cluster.origin)));
            state.is_waiting = false;
        }
    });
}

impl State {
    fn progress(&self, endpoint: &str) -> Option<&Progress> {
        let socket = Address::of(endpoint, false).socket;
        self.dialed.iter().find(|(known, _)| *known == socket).map(|(_, progress)| progress)
    }

    /// Why the endpoint is missing, if it is.
    fn cause(&self, endpoint: &str) -> Option<&str> {
        match self.progress(endpoint)? {
            Progress::Started => Some("i/o timeout"),
            Progress::Failed(error) => error.rsplit(": ").next(),
            Progress::Connected => None,
        }
    }

    fn missing_cluster(&self) -> Option<&Cluster> {
        self.clusters.iter().find(|cluster| {
            let mut dialed = cluster.endpoints.iter().filter_map(|endpoint| self.progress(endpoint)).peekable();
            dialed.peek().is_some() && dialed.all(|progress| *progress != Progress::Connected)
        })
    }

    fn line(&self, endpoints: &[String], origin: &str) -> String {
        let causes: Vec<_> = endpoints.iter().filter_map(|name| Some((name, self.cause(name)?))).collect();
        let parts = causes.chunk_by(|one, next| one.1 == next.1).map(|alike| {
            let names = Vec::from_iter(alike.iter().map(|(name, _)| printable(name.as_bytes())));
            format!("{} ({})", names.join(", "), alike[0].1)
        });
        format!("cannot connect to {}. Start the server, or check {origin}.", Vec::from_iter(parts).join(", "))
    }
}
