//! The loop around the [`Archiver`]. A host calls [`Service::step`], carries out its [`Orders`], and calls it again
//! after their pause, or as soon as a job has ended. [`Service::keep`] follows each step.

use lockstep_proto::etcdserverpb::InternalRaftRequest;

use super::{Archiver, Checks, Facts, Job, Settings, State};
use crate::member::driver::ToLog;
use crate::member::membership::history::History;
use crate::member::moments::Moment;
use crate::ports::clock::Instant;

/// How often the write-ahead log may be told what to keep.
const KEEP_INTERVAL_MS: u64 = 1_000;

pub struct Service {
    /// The host passes each job's result to [`Archiver::finished`].
    pub archiver: Archiver,
    pause_ms: u64,
    log_bytes: u64,
    /// The index and the size that the log was told last.
    told: (u64, u64),
    keep_at: Instant,
}

pub struct Orders {
    pub jobs: Vec<Job>,
    /// Propose this as the member itself, and do not wait for it.
    pub heartbeat: Option<InternalRaftRequest>,
    pub state: State,
    /// See [`Archiver::vouches_for`].
    pub vouched: Option<Moment>,
    pub pause_ms: u64,
}

/// What the log keeps from the boot on, until the service knows better. `log_bytes` is `--archive-log-bytes`.
pub fn keep_all(log_bytes: u64) -> ToLog {
    ToLog::Keep { index: 0, most_bytes: log_bytes }
}

impl Service {
    /// `seed` must differ between processes.
    pub fn new(settings: Settings, checks: Checks, log_bytes: u64, seed: u64) -> Service {
        let archiver = Archiver::new(settings, seed).with_checks(checks);
        let pause_ms = (settings.interval_ms / 10).clamp(5, 100);
        Service { archiver, pause_ms, log_bytes, told: (0, log_bytes), keep_at: Instant(0) }
    }

    /// `may_propose`: the member has a leader, and is not stopping.
    pub fn step(&mut self, facts: &Facts<'_>, history: History, may_propose: bool) -> Orders {
        self.archiver.history = Some(history).filter(|it| it.is_named());
        Orders {
            jobs: self.archiver.poll(facts),
            heartbeat: may_propose.then(|| self.archiver.heartbeat(facts.now)).flatten(),
            state: self.archiver.state(facts.unix_ms, facts.moments),
            vouched: self.archiver.vouches_for(),
            pause_ms: self.pause_ms,
        }
    }

    /// `free_bytes` reads the free space of the log's disk. That may hang, so the host must not hold a lock.
    pub fn keep(&mut self, now: Instant, free_bytes: impl FnOnce() -> u64) -> Option<ToLog> {
        if now < self.keep_at {
            return None;
        }
        self.keep_at = Instant(now.0 + KEEP_INTERVAL_MS);
        // The log must not fill its disk for the sake of the archive.
        let keep @ (index, most_bytes) = (self.archiver.needs_log_from(), self.log_bytes.min(free_bytes() / 2));
        (std::mem::replace(&mut self.told, keep) != keep).then_some(ToLog::Keep { index, most_bytes })
    }
}
