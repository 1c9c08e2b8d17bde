//! Connects a [`Merger`] with the clients and a member: one task for all clients with the same rights.
//!
//! Only calls with the same token share watches. So the member itself decides what each client may see, and ends the
//! stream of a user who loses a right.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use lockstep_proto::etcdserverpb::WatchRequest;
use lockstep_server::connection::limits::WatchMemory;
use lockstep_server::telemetry::process::METRICS;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tonic::{Code, Status};

use super::PATH;
use super::merger::{Merger, StreamId};
use super::outbox::Outbox;
use crate::grpc::caller::Caller;
use crate::grpc::raw::{decode, encode};
use crate::grpc::upstream::Upstream;
use crate::grpc::upstream::fate::{Fate, for_client, is_denial};
use crate::grpc::upstream::link::Link;

const TICK: Duration = Duration::from_secs(1);
/// How often the member is asked how far it is, in ticks.
const PROGRESS_TICKS: u32 = 60;
/// How many watches the member may have to create before clients can ask for more.
const UNDER_WAY_MAX: usize = 10_000;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// What a client's stream tells the hub.
pub(crate) enum Command {
    Open(StreamId, Arc<Outbox>),
    /// A request that creates a watch comes with its memory.
    Request(StreamId, WatchRequest, Option<WatchMemory>),
    CaughtUp(StreamId),
    Close(StreamId),
}

/// The hub ends when all clones of this handle are dropped.
pub(crate) type Hub = UnboundedSender<Command>;

pub(super) fn spawn(upstream: Arc<Upstream>, caller: Caller, merger: Merger) -> Hub {
    let (hub, commands) = unbounded_channel();
    let relay =
        Relay { upstream, caller, merger, link: None, refusals: 0, pause: PAUSE_MIN, next: Instant::now(), saved: 0 };
    tokio::spawn(relay.run(commands));
    hub
}

struct Relay {
    upstream: Arc<Upstream>,
    caller: Caller,
    merger: Merger,
    link: Option<Link>,
    /// How many members have refused the stream, one after the other.
    refusals: usize,
    pause: Duration,
    /// The next stream is not opened before this time.
    next: Instant,
    /// What this hub has added to the metric of merged watches.
    saved: i64,
}

impl Relay {
    async fn run(mut self, mut commands: UnboundedReceiver<Command>) {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut ticks = 0;
        loop {
            let must_open = self.link.is_none() && self.merger.has_watches();
            // If the member does not read its requests, they must not fill the memory.
            let may_take = self.link.is_none() || self.merger.under_way() < UNDER_WAY_MAX;
            let response: OptionFuture<_> = self.link.as_mut().map(|link| link.down.recv()).into();
            tokio::select! {
                command = commands.recv(), if may_take => match command {
                    Some(command) => self.take(command),
                    None => return,
                },
                Some(response) = response => match response.map(|response| response.and_then(decode)) {
                    Some(Ok(response)) => {
                        (self.refusals, self.pause) = (0, PAUSE_MIN);
                        self.merger.response(response);
                    }
                    Some(Err(status)) => self.broken(&status),
                    None => self.broken(&Status::unavailable("the stream ended")),
                },
                () = sleep_until(self.next), if must_open => {
                    self.link = Some(self.upstream.link(&self.caller, PATH));
                    self.merger.restart();
                }
                _ = tick.tick() => {
                    ticks += 1;
                    // A member gives no answer while one of the watches on the stream is behind.
                    if self.link.is_some() && (ticks % PROGRESS_TICKS == 0 || self.merger.is_asked()) {
                        self.merger.ask_progress();
                    }
                    self.report();
                }
            }
            // Without a stream, the requests are made again when there is one.
            let requests = self.merger.requests();
            if let Some(link) = &self.link {
                requests.iter().for_each(|request| drop(link.up.send(encode(request))));
            }
        }
    }

    fn take(&mut self, command: Command) {
        match command {
            Command::Open(stream, outbox) => self.merger.open(stream, outbox),
            Command::Request(stream, request, memory) => self.merger.request(stream, request, memory),
            Command::CaughtUp(stream) => self.merger.caught_up(stream),
            Command::Close(stream) => self.merger.close(stream),
        }
    }

    /// The stream has ended. Unless only the clients can do something about that, another member continues.
    fn broken(&mut self, status: &Status) {
        self.link = None;
        self.next = Instant::now() + self.pause;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        if Fate::of(status) != Fate::Answered {
            return;
        }
        self.refusals += 1;
        // After a denial the clients resume by themselves: they report a refusal only for a watch that they create.
        let may_pass = status.code() == Code::Unavailable && !is_denial(status);
        let is_tried_everywhere = self.refusals > self.upstream.endpoints().len();
        // A client that requires a leader wants to know that there is none.
        if !may_pass || self.caller.needs_leader() && is_tried_everywhere {
            self.merger.end(&for_client(status.clone()));
        }
    }

    fn report(&mut self) {
        let saved = self.merger.saved() as i64;
        METRICS.proxy_watchers_merged.add(saved - self.saved);
        self.saved = saved;
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        METRICS.proxy_watchers_merged.sub(self.saved);
    }
}
