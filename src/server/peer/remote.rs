//! Another member: its URLs, the queues of its two streams, its pipeline, and the tasks that keep the connections
//! open.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lockstep_core::member::membership::version::Version;
use lockstep_core::member::relay::{Content, Envelope};
use lockstep_proto::raftpb::{Message, MessageType};
use parking_lot::Mutex;
use prometheus::{Histogram, HistogramOpts, exponential_buckets};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tracing::{info, warn};

use super::conn::PeerUrl;
use super::identity::hex;
use super::lease_messages::{self, Questions};
use super::outbox::{Outbox, Pushed, StreamKind};
use super::snapshot_metrics::{TransferReport, Transfers};
use super::status::PeerStatus;
use super::{Shared, pipeline, probe, reader, snapshot};

/// The minimum time between two log lines about dropped messages to the same peer, because a full queue can drop
/// thousands of messages.
const DROP_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The traffic to and from a peer since it was added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStats {
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub sent_failures: u64,
    pub received_failures: u64,
    /// Messages with log entries, or with the leader's commit index.
    pub sent_appends: u64,
    pub received_appends: u64,
    /// The round-trip time of the last probe; `None` while probes fail.
    pub round_trip: Option<Duration>,
    pub latency: Latency,
}

/// The round-trip times of all successful probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    pub average: Duration,
    pub deviation: Duration,
    pub minimum: Duration,
    pub maximum: Duration,
}

/// What [`Latency`] is computed from. Times are in seconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Probes {
    count: f64,
    sum: f64,
    sum_of_squares: f64,
    minimum: f64,
    maximum: f64,
}

impl Probes {
    pub(super) fn add(&mut self, round_trip: Duration) {
        let time = round_trip.as_secs_f64();
        self.minimum = if self.count == 0.0 { time } else { self.minimum.min(time) };
        self.maximum = self.maximum.max(time);
        self.count += 1.0;
        self.sum += time;
        self.sum_of_squares += time * time;
    }

    fn latency(&self) -> Latency {
        let (count, seconds) = (self.count.max(1.0), |time: f64| Duration::from_secs_f64(time.max(0.0)));
        let average = self.sum / count;
        let variance = self.sum_of_squares / count - average * average;
        Latency {
            average: seconds(average),
            deviation: seconds(variance.max(0.0).sqrt()),
            minimum: seconds(self.minimum),
            maximum: seconds(self.maximum),
        }
    }
}

/// The state of a peer for `/metrics`.
pub(crate) struct PeerReport {
    /// In hexadecimal.
    pub id: String,
    pub stats: PeerStats,
    pub is_active: bool,
    /// How often the peer became inactive.
    pub disconnected: u64,
    pub round_trips: Histogram,
    /// Snapshots sent to the peer.
    pub sends: TransferReport,
    pub receives: TransferReport,
}

pub(super) struct Remote {
    id: u64,
    local: String,
    streams: AtomicBool,
    /// The last dial has found an [older release](super::older). Nothing is exchanged with it.
    pub is_older: AtomicBool,
    pub urls: UrlPicker,
    pub status: PeerStatus,
    pub counters: Counters,
    pub round_trips: Histogram,
    pub probes: Mutex<Probes>,
    /// Snapshots sent to the peer.
    pub sends: Transfers,
    pub receives: Transfers,
    pub questions: Questions,
    msgapp: Outbox,
    message: Outbox,
    /// For each stream that this member dials, whether its last dial was refused.
    refused: Mutex<[bool; 2]>,
    is_reported_gone: AtomicBool,
    /// The release that the peer has named when it last opened a stream.
    release: Mutex<Option<Version>>,
    pipeline: mpsc::Sender<Message>,
    snapshots: mpsc::Sender<Message>,
    last_drop_log: Mutex<Option<Instant>>,
    tasks: Mutex<Vec<AbortHandle>>,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
    pub sent_failures: AtomicU64,
    pub received_failures: AtomicU64,
    pub sent_appends: AtomicU64,
    pub received_appends: AtomicU64,
    /// The round-trip time of the last probe in microseconds, plus one. 0 means that the time is unknown.
    pub round_trip: AtomicU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    Queued,
    Dropped,
}

impl Remote {
    /// Starts the tasks that serve another member. Without `streams`, only the pipeline and the transfer of
    /// snapshots are started.
    pub(super) fn start(shared: &Arc<Shared>, id: u64, urls: Vec<String>, streams: bool) -> Arc<Remote> {
        let (pipeline, queued) = mpsc::channel(pipeline::QUEUE_MESSAGES);
        let (snapshots, queued_snapshots) = mpsc::channel(snapshot::QUEUE_MESSAGES);
        let peer = Arc::new(Remote {
            id,
            local: shared.identity.member(),
            streams: AtomicBool::new(false),
            is_older: AtomicBool::new(false),
            urls: UrlPicker::default(),
            status: PeerStatus::new(hex(id)),
            counters: Counters::default(),
            round_trips: round_trips(id),
            probes: Mutex::default(),
            sends: Transfers::to(id),
            receives: Transfers::from(id),
            questions: Questions::new(),
            msgapp: Outbox::default(),
            message: Outbox::default(),
            refused: Mutex::default(),
            is_reported_gone: AtomicBool::new(false),
            release: Mutex::default(),
            pipeline,
            snapshots,
            last_drop_log: Mutex::default(),
            tasks: Mutex::default(),
        });
        peer.set_urls(urls);
        let mut tasks = pipeline::start(shared, &peer, queued);
        tasks.push(snapshot::start(shared, &peer, queued_snapshots));
        *peer.tasks.lock() = tasks;
        if streams {
            peer.start_streams(shared);
        }
        info!("local-member-id" = %peer.local, "remote-peer-id" = %peer.hex(), "started remote peer");
        peer
    }

    /// Starts the streams of a member that had only a pipeline until now. The pipeline continues, so that queued
    /// messages, such as a new member's first proposal, are not lost.
    pub(super) fn start_streams(self: &Arc<Remote>, shared: &Arc<Shared>) {
        if self.streams.swap(true, Ordering::SeqCst) {
            return;
        }
        let mut tasks = self.tasks.lock();
        for kind in StreamKind::ALL {
            tasks.push(shared.runtime.spawn(reader::run(shared.clone(), self.clone(), kind)).abort_handle());
        }
        tasks.push(shared.runtime.spawn(probe::run(shared.clone(), self.clone())).abort_handle());
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn hex(&self) -> String {
        hex(self.id)
    }

    pub(super) fn has_streams(&self) -> bool {
        self.streams.load(Ordering::SeqCst)
    }

    pub(super) fn outbox(&self, kind: StreamKind) -> &Outbox {
        match kind {
            StreamKind::MsgApp => &self.msgapp,
            StreamKind::Message => &self.message,
        }
    }

    /// Replaces the URLs of the peer. URLs that cannot be used are logged and left out.
    pub(super) fn set_urls(&self, urls: Vec<String>) {
        let mut usable = Vec::with_capacity(urls.len());
        for url in urls {
            match url.parse::<PeerUrl>() {
                Ok(url) => usable.push(url),
                Err(error) => warn!("remote-peer-id" = %self.hex(), %error, "ignored URL of remote peer"),
            }
        }
        self.urls.set(usable);
    }

    /// Queues a message as etcd does. Appends use the `msgapp` stream, or the `message` stream if only that one is
    /// attached. Other messages use the `message` stream. If no stream for the message is attached, the pipeline
    /// sends it, unless it is an envelope.
    pub(super) fn push(&self, mut message: Message) -> Sent {
        let kind = message.r#type();
        let content = Envelope::read(&message).map(|envelope| envelope.content);
        let streams: &[&Outbox] = match kind {
            _ if matches!(content, Some(Content::Message { is_append: true, .. })) => &[&self.msgapp, &self.message],
            // A follower has no appends, but its other stream may be full of proposals.
            _ if lease_messages::is_question(&message) => &[&self.msgapp, &self.message],
            // A snapshot message is sent with its database, by a POST of its own.
            MessageType::MsgSnap => {
                return match self.snapshots.try_send(message) {
                    Ok(()) => Sent::Queued,
                    Err(_) => self.dropped(kind, "another snapshot is being sent"),
                };
            }
            MessageType::MsgApp => {
                self.counters.sent_appends.fetch_add(1, Ordering::Relaxed);
                &[&self.msgapp, &self.message]
            }
            _ => &[&self.message],
        };
        for stream in streams {
            match stream.push(&mut message, content.is_some()) {
                Pushed::Queued => return Sent::Queued,
                Pushed::Full => return self.dropped(kind, "the queue is full"),
                Pushed::Detached => {}
            }
        }
        if content.is_some() {
            return Sent::Dropped;
        }
        match self.pipeline.try_send(message) {
            Ok(()) => Sent::Queued,
            Err(_) => self.dropped(kind, "the queue is full"),
        }
    }

    /// Wakes the streams, which then send the queued messages.
    pub(super) fn wake(&self) {
        self.msgapp.wake();
        self.message.wake();
    }

    pub(super) fn count_received(&self, message: &Message) {
        if message.r#type() == MessageType::MsgApp {
            self.counters.received_appends.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn stats(&self) -> PeerStats {
        let counters = &self.counters;
        let round_trip = counters.round_trip.load(Ordering::Relaxed);
        PeerStats {
            sent_bytes: counters.sent_bytes.load(Ordering::Relaxed),
            received_bytes: counters.received_bytes.load(Ordering::Relaxed),
            sent_failures: counters.sent_failures.load(Ordering::Relaxed),
            received_failures: counters.received_failures.load(Ordering::Relaxed),
            sent_appends: counters.sent_appends.load(Ordering::Relaxed),
            received_appends: counters.received_appends.load(Ordering::Relaxed),
            round_trip: round_trip.checked_sub(1).map(Duration::from_micros),
            latency: self.probes.lock().latency(),
        }
    }

    pub(super) fn report(&self) -> PeerReport {
        PeerReport {
            id: self.hex(),
            stats: self.stats(),
            is_active: self.status.since().is_some(),
            disconnected: self.status.disconnected(),
            round_trips: self.round_trips.clone(),
            sends: self.sends.report(),
            receives: self.receives.report(),
        }
    }

    /// Reports to raft that queued messages were lost with their connection.
    pub(super) fn lost_messages(&self, shared: &Shared) {
        self.counters.sent_failures.fetch_add(1, Ordering::Relaxed);
        shared.handler.unreachable(self.id);
    }

    /// A stream from or to this peer has ended.
    pub(super) fn disconnected(&self, shared: &Shared) {
        self.status.end_stream();
        self.questions.disconnected();
        shared.handler.disconnected(self.id);
    }

    /// Notes how a dial of a stream has ended.
    pub(super) fn dialled(&self, shared: &Shared, kind: StreamKind, is_open: bool, is_refused: bool) {
        self.refused.lock()[kind as usize] = is_refused;
        self.is_reported_gone.fetch_and(!is_open, Ordering::Relaxed);
        self.report_if_gone(shared);
    }

    /// Tells the member once that all four streams have ended, and that the peer refuses new ones.
    pub(super) fn report_if_gone(&self, shared: &Shared) {
        let is_gone = *self.refused.lock() == [true; 2] && !self.msgapp.is_attached() && !self.message.is_attached();
        if is_gone && !self.is_reported_gone.swap(true, Ordering::Relaxed) {
            shared.handler.gone(self.id);
        }
    }

    pub(super) fn release(&self) -> Option<Version> {
        *self.release.lock()
    }

    pub(super) fn set_release(&self, release: Option<Version>) {
        *self.release.lock() = release;
    }

    /// Closes the streams that this member writes. The peer may open them again.
    pub(super) fn close_streams(&self) {
        self.msgapp.close();
        self.message.close();
    }

    /// Ends the peer's tasks and closes its connections.
    pub(super) fn stop(&self) {
        self.tasks.lock().drain(..).for_each(|task| task.abort());
        self.close_streams();
        info!("local-member-id" = %self.local, "remote-peer-id" = %self.hex(), "stopped remote peer");
    }

    fn dropped(&self, kind: MessageType, reason: &str) -> Sent {
        self.counters.sent_failures.fetch_add(1, Ordering::Relaxed);
        let mut last = self.last_drop_log.lock();
        if last.is_none_or(|last| last.elapsed() >= DROP_LOG_INTERVAL) {
            *last = Some(Instant::now());
            warn!(
                "message-type" = kind.as_str_name(), "local-member-id" = %self.local, "remote-peer-id" = %self.hex(),
                "remote-peer-active" = self.status.since().is_some(), reason, "dropped internal Raft message"
            );
        }
        Sent::Dropped
    }
}

fn round_trips(id: u64) -> Histogram {
    let opts =
        HistogramOpts::new("etcd_network_peer_round_trip_time_seconds", "Round-Trip-Time histogram between peers");
    let buckets = exponential_buckets(0.0001, 2.0, 16).expect("they ascend");
    Histogram::with_opts(opts.const_label("To", hex(id)).buckets(buckets)).expect("the name is well-formed")
}

/// The URLs of a peer, and the index of the one in use, which changes only when that URL fails.
#[derive(Debug, Default)]
pub(super) struct UrlPicker {
    urls: Mutex<(Vec<PeerUrl>, usize)>,
}

impl UrlPicker {
    pub(super) fn pick(&self) -> Option<PeerUrl> {
        let urls = self.urls.lock();
        urls.0.get(urls.1).cloned()
    }

    /// Switches to the next URL after `url` has failed. Does nothing if another task has already switched.
    pub(super) fn unreachable(&self, url: &PeerUrl) {
        let mut urls = self.urls.lock();
        if urls.0.get(urls.1) == Some(url) {
            urls.1 = (urls.1 + 1) % urls.0.len();
        }
    }

    fn set(&self, urls: Vec<PeerUrl>) {
        *self.urls.lock() = (urls, 0);
    }
}
