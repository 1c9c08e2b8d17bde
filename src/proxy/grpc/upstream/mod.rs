//! The connections to the members, and calls that outlast the failure of a member.
//!
//! Each thread that serves clients has one connection. So a client sees one member until that member fails, as if it
//! were connected to it, and several threads spread the load over several members.
//!
//! ```text
//! connection    a connection to one member, and the check that it answers
//! fate          whether a call that has failed may be made again
//! link          streams of requests and responses
//! ```
//!
//! A call goes to another member if no member has processed it, or if it may be repeated. Other calls fail with
//! `Unavailable`, because the member that has failed may have carried them out.

pub(super) mod connection;
pub(super) mod fate;
pub(super) mod link;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lockstep_host::client::channel::{Dialing, Failed, connect_once};
use lockstep_server::pool::workers::Workers;
use lockstep_server::telemetry::log;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::{info, warn};

use self::connection::Connection;
use self::fate::{Fate, for_client, is_members_fault, may_pass_elsewhere};
use super::caller::Caller;
use super::raw::{decode, encode};

/// How long a call waits for a member that can be reached.
const FIND_LIMIT: Duration = Duration::from_secs(5);
/// The next endpoint is dialed this much later than the one before it.
const HEAD_START: Duration = Duration::from_millis(100);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often a call is made at most.
const ATTEMPTS_MAX: usize = 10;

thread_local! {
    /// The lane of the current thread. Threads that serve no clients use the first one.
    static LANE: Cell<usize> = const { Cell::new(0) };
}

/// Whether a call may be repeated when a member may have carried it out already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    Yes,
    No,
}

/// The error of a call that has failed.
pub(crate) struct Failure {
    /// For the client.
    pub status: Status,
    /// Whether a member may have carried out an earlier attempt.
    pub may_be_done: bool,
}

pub struct Settings {
    pub dialing: Dialing,
    pub send_bytes_max: usize,
    pub receive_bytes_max: usize,
}

pub struct Upstream {
    settings: Settings,
    endpoints: Mutex<Arc<[String]>>,
    lanes: Vec<Lane>,
    /// The endpoint with which the first lane begins. It is random, so that many proxies use all members alike.
    first: usize,
}

/// The connection of a thread.
struct Lane {
    connection: watch::Sender<Option<Arc<Connection>>>,
    /// Why there is none.
    trouble: Mutex<String>,
}

impl Upstream {
    /// Begins to connect each of the `threads` of `workers`.
    pub fn start(settings: Settings, endpoints: Vec<String>, threads: usize, workers: &Workers) -> Arc<Upstream> {
        let lane = |_| Lane { connection: watch::Sender::new(None), trouble: Mutex::default() };
        let first = std::process::id() as usize;
        let lanes = (0..threads).map(lane).collect();
        let upstream = Arc::new(Upstream { settings, endpoints: Mutex::new(endpoints.into()), lanes, first });
        // The threads take tasks in turn.
        (0..threads).for_each(|lane| workers.spawn(upstream.clone().keep_connected(lane)));
        upstream
    }

    pub(crate) fn endpoints(&self) -> Arc<[String]> {
        self.endpoints.lock().clone()
    }

    /// Uses these endpoints for further connections.
    pub(crate) fn set_endpoints(&self, endpoints: Vec<String>) {
        *self.endpoints.lock() = endpoints.into();
    }

    /// Makes a call with typed messages.
    pub async fn ask<A: Message + Default>(
        &self,
        caller: &Caller,
        path: &'static str,
        request: &impl Message,
        repeat: Repeat,
    ) -> Result<A, Status> {
        decode(self.call(caller, path, encode(request), repeat).await?)
    }

    /// Makes a call. The errors are for clients.
    pub async fn call(
        &self,
        caller: &Caller,
        path: &'static str,
        message: Bytes,
        repeat: Repeat,
    ) -> Result<Bytes, Status> {
        self.try_call(caller, path, message, repeat).await.map_err(|failure| failure.status)
    }

    /// Like [`Upstream::call`], with all that is known about a failure.
    pub(crate) async fn try_call(
        &self,
        caller: &Caller,
        path: &'static str,
        message: Bytes,
        repeat: Repeat,
    ) -> Result<Bytes, Failure> {
        let (mut attempts, mut may_be_done) = (0, false);
        self.check_length(&message).map_err(|status| Failure { status, may_be_done })?;
        loop {
            let connection = self.connection().await.map_err(|status| Failure { status, may_be_done })?;
            let call = connection.call(path, caller.request(message.clone()));
            let answer = match repeat {
                Repeat::No => call.await,
                Repeat::Yes => tokio::select! {
                    biased;
                    answer = call => answer,
                    () = connection.over() => {
                        may_be_done = true;
                        Err(fate::unsent("the member does not answer"))
                    }
                },
            };
            let status = match answer {
                Ok(answer) => return Ok(answer),
                Err(status) => status,
            };
            attempts += 1;
            if attempts == ATTEMPTS_MAX || !self.may_try_again(&connection, &status, repeat, attempts) {
                return Err(Failure { status: for_client(status), may_be_done });
            }
            may_be_done |= Fate::of(&status) != Fate::Unsent && !is_members_fault(&status);
        }
    }

    /// Decides what follows from an error: whether the connection can still be used, and whether the same call may have
    /// more success with another member.
    fn may_try_again(&self, connection: &Connection, status: &Status, repeat: Repeat, attempts: usize) -> bool {
        match Fate::of(status) {
            Fate::Answered => {
                let is_repeatable = repeat == Repeat::Yes && may_pass_elsewhere(status);
                let is_useful = attempts < self.endpoints().len() && (is_repeatable || is_members_fault(status));
                if is_useful {
                    connection.end();
                }
                is_useful
            }
            fate => {
                connection.end();
                fate == Fate::Unsent || repeat == Repeat::Yes
            }
        }
    }

    fn check_length(&self, message: &Bytes) -> Result<(), Status> {
        let (length, most) = (message.len(), self.settings.send_bytes_max);
        match length <= most {
            true => Ok(()),
            false => {
                Err(Status::resource_exhausted(format!("trying to send message larger than max ({length} vs. {most})")))
            }
        }
    }

    /// The connection of the current thread. Waits for one up to [`FIND_LIMIT`].
    pub async fn connection(&self) -> Result<Arc<Connection>, Status> {
        let lane = &self.lanes[LANE.get()];
        let is_usable = |found: &Option<Arc<Connection>>| found.as_ref().is_some_and(|found| !found.is_over());
        let found = lane.connection.borrow().clone();
        if let Some(connection) = found.filter(|found| !found.is_over()) {
            return Ok(connection);
        }
        let mut changes = lane.connection.subscribe();
        let waited = timeout(FIND_LIMIT, changes.wait_for(is_usable)).await;
        let found = waited.ok().and_then(Result::ok).and_then(|found| found.clone());
        found.ok_or_else(|| Status::unavailable(format!("no member can be reached: {}", lane.trouble.lock())))
    }

    async fn keep_connected(self: Arc<Upstream>, number: usize) {
        LANE.set(number);
        let lane = &self.lanes[number];
        let mut failed = None;
        loop {
            let connection = Arc::new(self.connect(number, failed.take()).await);
            lane.connection.send_replace(Some(connection.clone()));
            connection.supervise().await;
            lane.connection.send_replace(None);
            failed = Some(connection.endpoint.clone());
        }
    }

    /// Connects to the first member that answers. Each lane begins with another endpoint, and tries that one last which
    /// has failed just now.
    async fn connect(&self, number: usize, failed: Option<String>) -> Connection {
        let mut pause = PAUSE_MIN;
        let mut is_reported = false;
        loop {
            let mut endpoints = self.endpoints().to_vec();
            let first = (self.first + number) % endpoints.len();
            endpoints.rotate_left(first);
            endpoints.sort_by_key(|endpoint| Some(endpoint) == failed.as_ref());
            let mut race = JoinSet::new();
            let mut head_start = Duration::ZERO;
            for endpoint in endpoints {
                let dialing = self.settings.dialing.clone();
                race.spawn(async move {
                    sleep(head_start).await;
                    (connect_once(&dialing, &endpoint).await, endpoint)
                });
                head_start += HEAD_START;
            }
            while let Some(Ok((outcome, endpoint))) = race.join_next().await {
                match outcome {
                    Ok((channel, _)) => {
                        if is_reported {
                            info!(endpoint, "a member can be reached again");
                        }
                        return Connection::new(endpoint, channel, self.settings.receive_bytes_max);
                    }
                    Err(Failed { error, tls }) => *self.lanes[number].trouble.lock() = tls.unwrap_or(error),
                }
            }
            if !std::mem::replace(&mut is_reported, true) {
                let (endpoints, error) = (self.endpoints(), self.lanes[number].trouble.lock().clone());
                warn!("endpoints" = ?log::json(&*endpoints), error, "no member can be reached; trying again");
            }
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}
