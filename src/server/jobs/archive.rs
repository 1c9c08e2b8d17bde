//! `--archive-url`: runs the [`Archiver`] on a thread, and its jobs on one more thread for each lane.
//!
//! Nothing that serves clients waits for these threads. They read the member's log from its files, and hold at most
//! one object each.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use lockstep_core::member::archive::{Archiver, Done, Facts, Job, Lane, News, Settings, State};
use lockstep_core::member::driver::ToLog;
use lockstep_core::wal;
use lockstep_host::archive::keys::Recipient;
use lockstep_host::archive::{Archive, Options, Place};
use lockstep_host::os::disk::free_bytes;
use lockstep_host::os::queue;
use lockstep_host::text::time;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tracing::{error, info, warn};

use crate::node::{Clearance, Node};
use crate::telemetry::metrics::Metrics;

const OBJECT_BYTES: u64 = 8 << 20;
const LEAST_LOG_BYTES: u64 = 1 << 30;
const SURVEY_MS: u64 = 60_000;
/// A leader that has lost its quorum steps down within two election timeouts.
const DOUBT_ELECTIONS: u64 = 3;
/// How often the log is told what to keep.
const KEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a shutdown waits for the archive, each time.
const FLUSH_LIMIT: Duration = Duration::from_secs(1);

/// The `--archive-…` flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setup {
    pub place: Place,
    pub recipients: Vec<Recipient>,
    pub instance_credentials: bool,
    pub interval_ms: u64,
    pub snapshot_interval_ms: u64,
    pub verify_interval_ms: u64,
    pub retention_ms: u64,
    pub log_bytes: u64,
}

/// The member's write-ahead log.
pub(crate) struct Log {
    pub reader: wal::Reader,
    pub stage: queue::Sender<ToLog>,
    pub path: PathBuf,
}

/// The handle of the archiver's thread.
pub(crate) struct Archiving {
    pub setup: Setup,
    state: Mutex<State>,
    messages: Sender<Message>,
}

enum Message {
    Done(Box<Done>),
    /// The sender is dropped when the archive has this index, or when waiting for that is pointless.
    Flush(u64, oneshot::Sender<()>),
    Panicked,
}

impl Setup {
    pub(crate) fn open(&self) -> Result<Archive, String> {
        let options = Options {
            recipients: self.recipients.clone(),
            identities: Vec::new(),
            instance_credentials: self.instance_credentials,
            instance_flag: "--archive-instance-credentials",
        };
        Archive::open(&self.place, options).map_err(|why| format!("--archive-url {}: {why}", self.place))
    }

    /// What the log keeps until the archiver knows better.
    pub(crate) fn keep_all(&self) -> ToLog {
        ToLog::Keep { index: 0, most_bytes: self.log_bytes }
    }
}

impl Archiving {
    pub(crate) fn start(
        setup: Setup,
        bucket: Archive,
        node: Arc<Node>,
        log: Log,
        (election_ms, seed): (u64, u64),
    ) -> Arc<Archiving> {
        let settings = Settings {
            cluster_id: node.cluster_id,
            interval_ms: setup.interval_ms,
            snapshot_interval_ms: setup.snapshot_interval_ms,
            retention_ms: setup.retention_ms,
            object_bytes: OBJECT_BYTES,
            least_log_bytes: LEAST_LOG_BYTES,
            survey_ms: SURVEY_MS,
            doubt_ms: DOUBT_ELECTIONS * election_ms,
        };
        info!("archive-url" = %setup.place, encrypted = !setup.recipients.is_empty(), "enabled the archive");
        let (messages, inbox) = channel();
        let lanes = ["archive-log", "archive-snap"].map(|name| start_lane(name, &bucket, &log.reader, &messages));
        let this = Arc::new(Archiving { setup, state: Mutex::default(), messages });
        let handle = this.clone();
        spawn("archiver", move || {
            let run = || this.run(Archiver::new(settings, seed), &node, &log, &lanes, &inbox);
            let _ = catch_unwind(AssertUnwindSafe(run));
            let text = "the archiver has panicked; restart this member";
            error!("{text}");
            this.show(&node.telemetry.metrics, State { error: Some(text.to_owned()), ..State::default() });
        });
        handle
    }

    pub(crate) fn state(&self) -> State {
        self.state.lock().clone()
    }

    /// Waits briefly until the archive has all that this member has applied, if it leads.
    pub(crate) async fn flush(&self, node: &Node) {
        let (done, ended) = oneshot::channel();
        let _ = self.messages.send(Message::Flush(node.status().applied, done));
        let _ = tokio::time::timeout(FLUSH_LIMIT, ended).await;
    }

    /// Runs until the process ends, also while the member stops. Returns only if a job has panicked.
    fn run(&self, mut archiver: Archiver, node: &Node, log: &Log, lanes: &[Sender<Job>; 2], inbox: &Receiver<Message>) {
        let pause = Duration::from_millis((self.setup.interval_ms / 10).clamp(5, 100));
        let (mut flush, mut kept, mut keep_at) = (None, (0, self.setup.log_bytes), Instant::now());
        loop {
            let (status, view, unix_ms) = (node.status(), node.newest(Clearance::MEMBER), time::unix_ms());
            let leads = (status.leader == node.member_id).then_some(status.term);
            let moments = node.views.moments();
            let jobs = archiver.poll(&Facts { now: node.now(), unix_ms, leads, view: &view, moments: &moments });
            let state = archiver.state(unix_ms, &moments);
            drop((moments, view));
            for job in jobs {
                let _ = lanes[usize::from(job.lane() == Lane::Background)].send(job);
            }
            flush.take_if(|(index, _)| leads.is_none() || state.error.is_some() || archiver.has(*index));
            self.show(&node.telemetry.metrics, state);
            if keep_at <= Instant::now() {
                // The log must not fill its disk for the sake of the archive.
                let free_bytes = free_bytes(&log.path).unwrap_or(u64::MAX);
                let keep = (archiver.needs_log_from(), self.setup.log_bytes.min(free_bytes / 2));
                if std::mem::replace(&mut kept, keep) != keep {
                    log.stage.send_later(ToLog::Keep { index: keep.0, most_bytes: keep.1 });
                }
                keep_at = Instant::now() + KEEP_INTERVAL;
            }
            match inbox.recv_timeout(pause) {
                Ok(Message::Done(done)) => archiver
                    .finished(node.now(), *done)
                    .into_iter()
                    .for_each(|news| self.tell(&node.telemetry.metrics, news)),
                Ok(Message::Flush(index, done)) => {
                    archiver.hurry();
                    flush = Some((index, done));
                }
                Ok(Message::Panicked) => return,
                Err(_) => {}
            }
        }
    }

    fn show(&self, metrics: &Metrics, state: State) {
        metrics.archive_lag_s.set(state.lag_ms.map_or(0, |lag_ms| lag_ms / 1_000) as i64);
        metrics.archive_revision.set(state.restorable.map_or(0, |moment| moment.revision));
        metrics.archive_failing.set(state.error.is_some().into());
        let former = std::mem::replace(&mut *self.state.lock(), state.clone());
        if former.error.is_some() && state.error.is_none() {
            info!("archive-url" = %self.setup.place, "the archive works again");
        }
    }

    fn tell(&self, metrics: &Metrics, news: News) {
        match news {
            News::Begun { timeline, abandoned: None } => info!(timeline, "began a new timeline in the archive"),
            News::Begun { timeline, abandoned: Some(abandoned) } => {
                metrics.archive_gaps.inc();
                warn!(
                    timeline,
                    abandoned,
                    "this cluster's timeline in the archive was removed, damaged or continued by a copy of the \
                     cluster; began a new one. `lockstepctl archive verify` shows what is left"
                );
            }
            News::Appended { bytes } => metrics.archive_bytes.inc_by(bytes),
            News::Gap { after_revision } => {
                metrics.archive_gaps.inc();
                warn!(
                    "after-revision" = after_revision,
                    "the archive has a gap, and begins again with a snapshot; --archive-log-bytes bounds the outages \
                     that it bridges"
                );
            }
            News::Snapshot { revision, bytes } => {
                metrics.archive_bytes.inc_by(bytes);
                info!(revision, bytes, "archived a snapshot");
            }
            News::Pruned { snapshots } => {
                info!(snapshots, "removed from the archive what is older than --archive-retention")
            }
            News::Failed { error, is_new } => {
                metrics.archive_failures.inc();
                if is_new {
                    let place = &self.setup.place;
                    error!("archive-url" = %place, error, "the archive fails, will retry; requests are not affected");
                }
            }
        }
    }
}

fn start_lane(name: &str, bucket: &Archive, log: &wal::Reader, messages: &Sender<Message>) -> Sender<Job> {
    let ((jobs, inbox), bucket, log, messages) = (channel::<Job>(), bucket.clone(), log.clone(), messages.clone());
    spawn(name, move || {
        for job in inbox {
            let done = catch_unwind(AssertUnwindSafe(|| job.run(&bucket, &log)));
            let _ = messages.send(done.map_or(Message::Panicked, |done| Message::Done(Box::new(done))));
        }
    });
    jobs
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().name(name.to_owned()).spawn(run).expect("a thread can be started");
}
