//! What a member reports about itself. Every other part may report here, so nothing here reads their state.
//!
//! Each member has a `Telemetry`. Only the log and the profiler belong to the process.
//!
//! ```text
//! log, log_file   the log in zap's formats, and its rotation
//! log_output      the threads that write the log
//! log_queue       the lines that wait for one of them
//! log_limits      the limit on warnings that strangers provoke
//! allowance       the bytes that a source may put into a log
//! audit           a line for each change and each denied request
//! load            the heaviest users, addresses and prefixes
//! metrics         the counters of `/metrics`
//! traces          spans for an OpenTelemetry collector
//! process         the telemetry of a member or proxy that has the process to itself
//! profile         CPU profiles
//! slow            warnings about slow requests
//! slow_requests   the last slow requests, for the status page
//! stages          the stage in which a slow request spent its time
//! request_text    requests as text, without their values
//! ```

mod allowance;
pub(crate) mod audit;
pub(crate) mod load;
pub mod log;
pub mod log_file;
pub(crate) mod log_limits;
mod log_output;
mod log_queue;
pub mod metrics;
pub mod process;
pub(crate) mod profile;
pub(crate) mod repairs;
pub mod request_text;
pub(crate) mod slow;
pub(crate) mod slow_requests;
pub(crate) mod stages;
pub mod traces;

use std::sync::Arc;

use lockstep_core::member::error::EtcdError;

use self::audit::Audit;
use self::load::LoadTables;
use self::metrics::Metrics;
use self::slow::SlowLog;
use self::stages::Stages;
use self::traces::Tracer;
use self::traces::passage::Passages;

/// All that one member counts and records.
pub(crate) struct Telemetry {
    pub metrics: Arc<Metrics>,
    pub audit: Audit,
    pub load: LoadTables,
    pub slow: SlowLog,
    pub stages: Stages,
    /// Wakes the job that notes repairs on the disk.
    pub has_repaired: tokio::sync::Notify,
    /// `None` without `--enable-distributed-tracing`.
    pub tracer: Option<Arc<Tracer>>,
}

/// Who has sent a request. What is not known is empty.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Who<'a> {
    pub user: &'a str,
    /// With the port.
    pub remote: &'a str,
    pub address: &'a str,
}

/// Whose share of a log a denied request takes.
#[derive(Clone, Copy)]
pub(crate) struct Sender<'a> {
    pub is_user: bool,
    /// The user, or else the address.
    pub name: &'a str,
}

impl Telemetry {
    /// Telemetry without an audit log, traces or warnings about slow requests.
    pub(crate) fn new(metrics: Arc<Metrics>) -> Telemetry {
        Telemetry {
            metrics,
            audit: Audit::default(),
            load: LoadTables::default(),
            slow: SlowLog::new(slow::Limits::NONE),
            stages: Stages::new(),
            has_repaired: Default::default(),
            tracer: None,
        }
    }

    /// The proposals that are being traced; `None` without tracing.
    pub(crate) fn passages(&self) -> Option<&Passages> {
        self.tracer.as_deref().map(Tracer::passages)
    }
}

impl<'a> Who<'a> {
    /// The name in a failed login is only a claim.
    pub(crate) fn sender(self, error: &str) -> Sender<'a> {
        let denials = [EtcdError::AuthFailed, EtcdError::TooManyFailedLogins];
        let is_user = !self.user.is_empty() && denials.iter().all(|denial| denial.message() != error);
        Sender { is_user, name: if is_user { self.user } else { self.address } }
    }
}
