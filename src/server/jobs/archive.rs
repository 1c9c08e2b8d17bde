//! `--archive-url`: runs the archive's [`Service`] on a thread, and its jobs on one more thread for each lane.
//!
//! Nothing that serves clients waits for these threads. They read the member's log from its files, and hold at most
//! one object each.

mod spool;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use lockstep_core::member::archive::catalog;
use lockstep_core::member::archive::service::{self, Orders, Service};
use lockstep_core::member::archive::{Checks, Done, Facts, Job, Lane, News, Settings, State, heartbeat_request};
use lockstep_core::member::driver::ToLog;
use lockstep_core::member::membership::history::History;
use lockstep_core::member::raft::Input;
use lockstep_core::member::skip;
use lockstep_core::ports::bucket;
use lockstep_core::wal;
use lockstep_host::archive::keys::Recipient;
use lockstep_host::archive::{Archive, Options, Place};
use lockstep_host::os::disk::free_bytes;
use lockstep_host::os::queue;
use lockstep_host::text::time;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tracing::{error, info, warn};

use self::spool::Source;
use crate::auth::caller::Caller;
use crate::node::{Clearance, Node};
use crate::telemetry::metrics::Metrics;

const OBJECT_BYTES: u64 = 8 << 20;
const LEAST_LOG_BYTES: u64 = 256 << 20;
const SURVEY_MS: u64 = 60_000;
/// A leader that has lost its quorum steps down within two election timeouts.
const DOUBT_ELECTIONS: u64 = 3;
const CLEAR_TEXT: &str = "the leader writes to the archive in clear text, although other members or earlier objects \
                          have a key; give every member --archive-recipient";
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

/// The member's write-ahead log, and the path of its store.
pub(crate) struct Log {
    pub reader: wal::Reader,
    pub stage: queue::Sender<ToLog>,
    pub path: PathBuf,
    pub store_path: PathBuf,
}

/// The handle of the archiver's thread.
pub(crate) struct Archiving {
    pub setup: Setup,
    bucket: Archive,
    health: Mutex<Health>,
    messages: Sender<Message>,
    /// Proposes the heartbeats.
    runtime: Handle,
}

#[derive(Clone, Default)]
pub(crate) struct Health {
    pub state: State,
    /// Up to when the cluster can be restored.
    pub restorable_unix_ms: Option<u64>,
    pub is_broken: bool,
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
        service::keep_all(self.log_bytes)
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
        let checks = Checks { interval_ms: setup.verify_interval_ms, keys_id: bucket.keys_id() };
        let service = Service::new(settings, checks, setup.log_bytes, seed);
        let source = Source { log: log.reader.clone(), store_path: log.store_path.clone() };
        let lanes = [
            start_lane("archive-log", bucket.clone(), source.clone(), messages.clone()),
            start_lane("archive-snap", bucket.patient(), source, messages.clone()),
        ];
        let runtime = Handle::current();
        let this = Arc::new(Archiving { setup, bucket, health: Mutex::default(), messages, runtime });
        let handle = this.clone();
        spawn("archiver", move || {
            let run = || this.run(service, &node, &log, &lanes, &inbox);
            let _ = catch_unwind(AssertUnwindSafe(run));
            let text = "the archiver has panicked; restart this member";
            error!("{text}");
            let state = State { error: Some(text.to_owned()), ..State::default() };
            this.show(&node.telemetry.metrics, Health { state, ..Health::default() });
        });
        handle
    }

    pub(crate) fn health(&self) -> Health {
        self.health.lock().clone()
    }

    /// Waits briefly until the archive has all that this member has applied, if it leads. A last heartbeat lets the
    /// archive vouch for the time up to the stop.
    pub(crate) async fn flush(&self, node: &Node) {
        if node.status().leader == node.member_id && !node.is_stopping() {
            let _ = tokio::time::timeout(FLUSH_LIMIT, node.propose(&Caller::Member, heartbeat_request())).await;
        }
        let (done, ended) = oneshot::channel();
        let _ = self.messages.send(Message::Flush(node.newest(Clearance::MEMBER).applied_index(), done));
        let _ = tokio::time::timeout(FLUSH_LIMIT, ended).await;
    }

    /// Runs until the process ends, also while the member stops. Returns only if a job has panicked.
    fn run(
        &self,
        mut service: Service,
        node: &Arc<Node>,
        log: &Log,
        lanes: &[Sender<Job>; 2],
        inbox: &Receiver<Message>,
    ) {
        let (mut flush, mut lacked_encryption) = (None, false);
        loop {
            let (status, view, unix_ms) = (node.status(), node.newest(Clearance::MEMBER), time::unix_ms());
            // A new timeline begins after the skip, so that it claims no revision of the former one.
            let leads = (status.leader == node.member_id && !skip::is_planned(&view)).then_some(status.term);
            let (history, moments) = (node.membership().history(), node.views.moments());
            let facts = Facts { now: node.now(), unix_ms, leads, view: &view, moments: &moments };
            let may_propose = status.leader != 0 && !node.is_stopping();
            let Orders { jobs, heartbeat, mut state, vouched, pause_ms } = service.step(&facts, history, may_propose);
            drop((moments, view));
            if let Some(keep) = service.keep(node.now(), || free_bytes(&log.path).unwrap_or(u64::MAX)) {
                log.stage.send_later(keep);
            }
            let archiver = &mut service.archiver;
            if archiver.lacks_encryption() {
                state.error.get_or_insert_with(|| CLEAR_TEXT.to_owned());
                if !lacked_encryption {
                    warn!("archive-url" = %self.setup.place, "{CLEAR_TEXT}");
                }
            }
            lacked_encryption = archiver.lacks_encryption();
            if archiver.yields(node.now()) {
                node.mailbox.consensus(Input::Transfer(0));
            }
            for job in jobs {
                let _ = lanes[usize::from(job.lane() == Lane::Background)].send(job);
            }
            flush.take_if(|(index, _)| leads.is_none() || archiver.cannot_append() || archiver.has(*index));
            let restorable_unix_ms = vouched.map(|moment| moment.unix_ms);
            self.show(
                &node.telemetry.metrics,
                Health { state, restorable_unix_ms, is_broken: archiver.damage().is_some() },
            );
            if let Some(request) = heartbeat {
                let node = node.clone();
                self.runtime.spawn(async move { node.propose(&Caller::Member, request).await.is_ok() });
            }
            match inbox.recv_timeout(Duration::from_millis(pause_ms)) {
                Ok(Message::Done(done)) => archiver
                    .finished(node.now(), *done)
                    .into_iter()
                    .for_each(|news| self.tell(&node.telemetry.metrics, news, history, archiver.damage())),
                Ok(Message::Flush(index, done)) => {
                    archiver.hurry();
                    flush = Some((index, done));
                }
                Ok(Message::Panicked) => return,
                Err(_) => {}
            }
        }
    }

    fn show(&self, metrics: &Metrics, health: Health) {
        let Health { state, restorable_unix_ms, .. } = &health;
        metrics
            .archive_restorable_s
            .with_label_values::<&str>(&[])
            .set((restorable_unix_ms.unwrap_or(0) / 1_000) as i64);
        metrics.archive_lag_s.set(state.lag_ms.map_or(0, |lag_ms| lag_ms / 1_000) as i64);
        metrics.archive_revision.set(state.restorable.map_or(0, |moment| moment.revision));
        metrics.archive_failing.set(state.error.is_some().into());
        let former = std::mem::replace(&mut *self.health.lock(), health.clone()).state;
        if former.error.is_some() && state.error.is_none() {
            info!("archive-url" = %self.setup.place, "the archive works again");
        }
    }

    fn tell(&self, metrics: &Metrics, news: News, history: History, damage: Option<&bucket::Error>) {
        match news {
            News::Begun { timeline, abandoned: None } => info!(timeline, "began a new timeline in the archive"),
            News::Begun { timeline, abandoned: Some(abandoned) } => {
                let (bucket, gaps) = (self.bucket.clone(), metrics.archive_gaps.clone());
                // The archiver's thread must not wait for the bucket.
                spawn("archive-gap", move || {
                    if is_before_restore(&bucket, abandoned, history) {
                        return info!(
                            timeline,
                            former = abandoned,
                            "began a new timeline in the archive after a restore"
                        );
                    }
                    gaps.inc();
                    warn!(
                        timeline,
                        abandoned,
                        "this cluster's timeline in the archive was removed or damaged, or the log does not continue \
                         it: after a long outage, a rollback, or beside a copy of the cluster; began a new one. \
                         `lockstepctl archive status` shows what is left"
                    );
                });
            }
            News::Appended { bytes } => metrics.archive_bytes.inc_by(bytes),
            News::Gap { .. } if damage.is_some() => {
                metrics.archive_gaps.inc();
                error!(
                    error = damage.map(ToString::to_string),
                    "the newest chain in the archive is broken, and is replaced by a new snapshot; `lockstepctl \
                     archive verify` shows what is lost"
                );
            }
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

/// Whether this cluster was restored, and the timeline is that of the cluster which it replaces. The two usually have
/// the same ID, but no log can continue that timeline, so nothing is missing in it.
fn is_before_restore(bucket: &Archive, timeline: u64, own: History) -> bool {
    own.beginning() == "restored"
        && catalog::history(bucket, timeline, None)
            .is_ok_and(|writer| own.is_pending() || writer.is_some_and(|writer| own.is_unrelated(writer)))
}

fn start_lane(name: &str, bucket: Archive, source: Source, messages: Sender<Message>) -> Sender<Job> {
    let (jobs, inbox) = channel::<Job>();
    spawn(name, move || {
        for job in inbox {
            let done = catch_unwind(AssertUnwindSafe(|| job.run_once(&bucket, &source)));
            let _ = messages.send(done.map_or(Message::Panicked, |done| Message::Done(Box::new(done))));
        }
    });
    jobs
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().name(name.to_owned()).spawn(run).expect("a thread can be started");
}
