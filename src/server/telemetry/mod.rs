//! What a process reports about itself. Every other part may report here, so nothing here reads their state.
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
pub(crate) mod profile;
pub mod request_text;
pub(crate) mod slow;
pub(crate) mod slow_requests;
pub(crate) mod stages;
pub mod traces;

use lockstep_core::member::error::EtcdError;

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

impl<'a> Who<'a> {
    /// The name in a failed login is only a claim.
    pub(crate) fn sender(self, error: &str) -> Sender<'a> {
        let denials = [EtcdError::AuthFailed, EtcdError::TooManyFailedLogins];
        let is_user = !self.user.is_empty() && denials.iter().all(|denial| denial.message() != error);
        Sender { is_user, name: if is_user { self.user } else { self.address } }
    }
}
