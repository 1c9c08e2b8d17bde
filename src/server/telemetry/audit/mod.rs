//! `--audit-log`: a line of JSON for each change that a client asks this member for, and for each denied request.
//!
//! A route gets its line from the guard that it has to pass anyway: `Asked` for writes, `Node::administrate` and
//! `Node::maintain` for calls of `root`, `root_only` for pages, `record` for the v2 API, and `denied` for denials.
//!
//! ```text
//! line     the fields, and how text gets into them
//! output   the lines that wait, and the thread that writes them
//! ```

mod line;
mod output;

use bytes::Bytes;
use lockstep_core::member::apply::Response as Applied;
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::prefix_end;
use lockstep_proto::etcdserverpb::{DeleteRangeRequest, LeaseRevokeRequest, TxnRequest};
use lockstep_proto::method::Method;
use prost::Message;
use tonic::Status;

use self::output::Output;
use super::log_file::Rotation;
use super::metrics::Metrics;
use super::request_text::of_request;
use super::{Sender, Who};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setup {
    pub path: String,
    pub rotation: Rotation,
    /// Only writes below one of these prefixes are logged; all if there is none.
    pub included: Vec<String>,
    pub excluded: Vec<String>,
    /// Whether writes are refused while the log fails. Otherwise lines are lost.
    pub refuses: bool,
}

/// The audit log of one member. The default logs nothing. Dropping this value ends the thread that writes the file.
#[derive(Default)]
pub(crate) struct Audit(Option<(Setup, Output)>);

/// The line of a request that is under way. If it is dropped, it says that the result is unknown.
pub(crate) struct Entry<'a> {
    log: &'a Audit,
    who: Who<'a>,
    method: &'a str,
    /// `None` once the line is written.
    subject: Option<Subject>,
    /// If not, every result but success counts as a denial.
    has_right: bool,
}

/// What a request asks for. No value of it is ever printed.
enum Subject {
    /// The key and the lease.
    Put(Bytes, i64),
    Delete(Box<DeleteRangeRequest>),
    Txn(TxnRequest),
    Revoke {
        request: LeaseRevokeRequest,
        keys: Vec<Bytes>,
        omitted: usize,
    },
    Text(String),
}

pub(crate) const OK: &str = "ok";
pub(crate) const UNKNOWN: &str = "unknown: the client has left before the answer";
/// The line of a revocation has at most so many of the lease's keys.
const LEASE_KEYS: usize = 1_000;

impl Audit {
    pub(crate) fn start(setup: &Setup, metrics: &Metrics) -> Result<Audit, String> {
        let output = Output::start(setup, metrics.audit_lines_lost.clone())?;
        Ok(Audit(Some((setup.clone(), output))))
    }

    /// Begins the line of a write. `None` if there is no audit log, or its filters leave the write out.
    pub(crate) fn begin_write<'a>(
        &'a self,
        who: Who<'a>,
        method: &'a str,
        command: Command<'_>,
    ) -> Result<Option<Box<Entry<'a>>>, EtcdError> {
        if !self.is_on() {
            return Ok(None);
        }
        let subject = Subject::of(command);
        let mut is_covered = matches!(subject, Subject::Text(_) | Subject::Revoke { .. });
        command.touches(&mut |touch| {
            is_covered |= touch.writes() && self.covers(touch.keys().0, touch.keys().1);
        });
        if !is_covered {
            return Ok(None);
        }
        self.check().map(|()| Some(Box::new(Entry { log: self, who, method, subject: Some(subject), has_right: true })))
    }

    /// Begins the line of another request.
    pub(crate) fn begin<'a>(&'a self, who: Who<'a>, method: &'a str, request: impl FnOnce() -> String) -> Entry<'a> {
        Entry { log: self, who, method, subject: self.is_on().then(|| Subject::Text(request())), has_right: true }
    }

    /// Writes the lines that wait, unless the file hangs.
    pub(crate) fn flush(&self) {
        self.0.as_ref().inspect(|(_, output)| output.flush());
    }

    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Whether lines do not reach the file.
    pub(crate) fn is_failing(&self) -> bool {
        self.0.as_ref().is_some_and(|(_, output)| output.is_failing())
    }

    /// Refuses a change that could not be logged, if the flags say so.
    pub(crate) fn check(&self) -> Result<(), EtcdError> {
        if self.0.as_ref().is_some_and(|(setup, _)| setup.refuses) && self.is_failing() {
            Err(EtcdError::AuditLogFails)
        } else {
            Ok(())
        }
    }

    /// Logs a request that has ended.
    pub(crate) fn note(&self, who: Who<'_>, method: &str, request: impl FnOnce() -> String, result: &str) {
        self.begin(who, method, request).end(None, result);
    }

    /// Logs a denied request, as far as its sender's allowance goes.
    pub(crate) fn denial(&self, who: Who<'_>, method: &str, request: impl FnOnce() -> String, result: &str) {
        self.deny(who, method, || Subject::Text(request()), result);
    }

    /// Like [`Self::denial`], with the keys of a write.
    pub(crate) fn denied_write(&self, who: Who<'_>, method: &str, command: Command<'_>, result: &str) {
        self.deny(who, method, || Subject::of(command), result);
    }

    /// Runs a call of `root`, and logs it. `has_right` is false if the call will probably be denied.
    pub(crate) async fn call<R: Method + Message, T>(
        &self,
        who: Who<'_>,
        has_right: bool,
        request: &R,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let mut entry = self.begin(who, R::PATH, || of_request(request));
        entry.has_right = has_right;
        let result = work.await;
        entry.end(None, result.as_ref().map_or_else(Status::message, |_| OK));
        result
    }

    /// Whether the filters let a write of these keys into the log. `end` is etcd's `range_end`.
    pub(crate) fn covers(&self, key: &[u8], end: &[u8]) -> bool {
        let meets = |prefix: &[u8]| key.starts_with(prefix) || key < prefix && (end == b"\0" || prefix < end);
        let lies_within =
            |prefix: &[u8]| key.starts_with(prefix) && (end.is_empty() || end != b"\0" && *end <= *prefix_end(prefix));
        self.0.as_ref().is_some_and(|(Setup { included, excluded, .. }, _)| {
            (included.is_empty() || included.iter().any(|prefix| meets(prefix.as_bytes())))
                && !excluded.iter().any(|prefix| lies_within(prefix.as_bytes()))
        })
    }

    fn deny(&self, who: Who<'_>, method: &str, subject: impl FnOnce() -> Subject, result: &str) {
        if let Some((_, output)) = self.0.as_ref() {
            output.push_denial(who.sender(result), |line| line.request(who, method, &subject(), None, result));
        }
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        if let Some((_, output)) = &self.0 {
            output.close();
        }
    }
}

impl Entry<'_> {
    /// If the request revokes a lease, adds the keys that `keys_of` finds for it.
    pub(crate) async fn add_lease_keys<F: Future<Output = Vec<Bytes>>>(&mut self, keys_of: impl FnOnce(i64) -> F) {
        if let Some(Subject::Revoke { request, keys, omitted }) = &mut self.subject {
            let mut covered = keys_of(request.id).await.into_iter().filter(|key| self.log.covers(key, b""));
            *keys = covered.by_ref().take(LEASE_KEYS).collect();
            *omitted = covered.count();
        }
    }

    pub(crate) fn end(&mut self, answer: Option<&Applied>, result: &str) {
        let Some(((_, output), subject)) = self.log.0.as_ref().zip(self.subject.take()) else { return };
        let denials =
            [EtcdError::PermissionDenied, EtcdError::UserEmpty, EtcdError::UserNotFound, EtcdError::AuthOldRevision];
        if result != OK && (!self.has_right || denials.iter().any(|denial| denial.message() == result)) {
            return self.log.deny(self.who, self.method, || subject, result);
        }
        output.push(|line| line.request(self.who, self.method, &subject, answer, result));
    }
}

impl Subject {
    fn of(command: Command<'_>) -> Subject {
        match command {
            Command::Put(put) => Subject::Put(put.key.clone(), put.lease),
            Command::DeleteRange(delete) => Subject::Delete(delete.clone().into()),
            Command::Txn(txn) => Subject::Txn(txn.clone()),
            Command::Compact(request) => Subject::Text(of_request(request)),
            Command::LeaseGrant(request) => Subject::Text(of_request(request)),
            Command::LeaseRevoke(request) => Subject::Revoke { request: *request, keys: Vec::new(), omitted: 0 },
            _ => Subject::Text(String::new()),
        }
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.end(None, UNKNOWN);
    }
}
