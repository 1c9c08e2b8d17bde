//! What a process reports about itself. Every other part may report here, so nothing here reads their state.
//!
//! ```text
//! log, log_file   the log in zap's formats, and its rotation
//! log_output      the threads that write the log
//! log_queue       the lines that wait for one of them
//! audit           a line for each change and each denied request
//! load            the heaviest users, addresses and prefixes
//! metrics         the counters of `/metrics`
//! traces          spans for an OpenTelemetry collector
//! profile         CPU profiles
//! slow            warnings about slow requests
//! slow_requests   the last slow requests, for the status page
//! stages          the stage in which a slow request spent its time
//! request_text    requests as text, without their values
//! ```

pub(crate) mod audit;
pub(crate) mod load;
pub mod log;
pub mod log_file;
mod log_output;
mod log_queue;
pub mod metrics;
pub(crate) mod profile;
pub mod request_text;
pub(crate) mod slow;
pub(crate) mod slow_requests;
pub(crate) mod stages;
pub mod traces;

/// Who has sent a request. What is not known is empty.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Who<'a> {
    pub user: &'a str,
    /// With the port.
    pub remote: &'a str,
    pub address: &'a str,
}
