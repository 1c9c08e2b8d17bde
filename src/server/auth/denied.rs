//! Counts the requests that were denied, and logs who wanted to do what. Values, passwords and tokens are left out.
//!
//! A client that is denied all the time must not fill the log. So only the first denials of each user in a minute are
//! logged. The metric counts all of them.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::error::EtcdError;
use lockstep_core::sometimes;
use lockstep_proto::method::Method;
use parking_lot::Mutex;
use prost::Message;
use tonic::Request;

use super::caller::Caller;
use crate::connection::limits::Account;
use crate::telemetry::request_text::of_request;
use crate::telemetry::{Sender, Telemetry};

/// How many denials of the same kind are logged for one user in a minute.
const LINES: u64 = 10;
const MINUTE: Duration = Duration::from_secs(60);
/// The maximum number of pairs of a user and a kind that are logged in a minute. Strangers have as many again.
const MAX_LOGGED: usize = 100;
/// What the client has chosen is cut at this length.
const TEXT_BYTES: usize = 512;

/// By user or address and by kind: when the minute began, and the number of denials since then.
type Logged = BTreeMap<(String, &'static str), (Instant, u64)>;

/// The denied requests of one member.
pub(crate) struct Denials {
    telemetry: Arc<Telemetry>,
    /// Of strangers and of users.
    logged: [Mutex<Logged>; 2],
}

impl Denials {
    pub(crate) fn new(telemetry: Arc<Telemetry>) -> Denials {
        Denials { telemetry, logged: Default::default() }
    }

    /// Reports that a request was denied, and returns the error.
    pub(crate) fn deny<T: Method + Message>(
        &self,
        caller: &Caller,
        request: &Request<T>,
        error: EtcdError,
    ) -> EtcdError {
        self.deny_message(caller, request.extensions().get(), request.get_ref(), error)
    }

    /// Like [`Self::deny`], for a request that has its own line in the audit log.
    pub(crate) fn deny_audited<T: Method + Message>(&self, caller: &Caller, request: &Request<T>, error: EtcdError) {
        self.report_audited(caller, request.extensions().get(), T::PATH, error, &|| of_request(request.get_ref()));
    }

    /// Like [`Self::deny`]. `account` is that of the client's connection, if there is one.
    pub(crate) fn deny_message<T: Method + Message>(
        &self,
        caller: &Caller,
        account: Option<&Account>,
        request: &T,
        error: EtcdError,
    ) -> EtcdError {
        self.report(caller, account, T::PATH, error, &|| of_request(request));
        error
    }

    /// Reports that a request was denied. `method` is its path, in the v2 API after the method of HTTP.
    /// `request` describes the content.
    pub(crate) fn report(
        &self,
        caller: &Caller,
        account: Option<&Account>,
        method: &str,
        error: EtcdError,
        request: &dyn Fn() -> String,
    ) {
        let request = LazyCell::new(request);
        if error != EtcdError::AuthOldRevision {
            self.telemetry.audit.denial(caller.who(account), method, || request.clone(), error.message());
        }
        self.report_audited(caller, account, method, error, &|| request.clone());
    }

    /// Like [`Self::report`], for a write. The audit log gets its keys.
    pub(crate) fn report_write(
        &self,
        caller: &Caller,
        account: Option<&Account>,
        method: &str,
        error: EtcdError,
        command: Command<'_>,
        request: &dyn Fn() -> String,
    ) {
        if error != EtcdError::AuthOldRevision {
            self.telemetry.audit.denied_write(caller.who(account), method, command, error.message());
        }
        self.report_audited(caller, account, method, error, request);
    }

    /// Reports a request whose token is not valid, and returns the error.
    pub(crate) fn deny_token(&self, account: Option<&Account>, method: &str) -> EtcdError {
        sometimes!("token refused");
        let error = EtcdError::InvalidAuthToken;
        self.telemetry.audit.denial(Caller::Client.who(account), method, String::new, error.message());
        self.report_audited(&Caller::Client, account, "", error, &String::new);
        error
    }

    /// Like [`Self::report`], for a request that has its own line in the audit log.
    pub(crate) fn report_audited(
        &self,
        caller: &Caller,
        account: Option<&Account>,
        method: &str,
        error: EtcdError,
        request: &dyn Fn() -> String,
    ) {
        // Users have changed since the client has logged in. It gets a new token, and repeats the request.
        if error == EtcdError::AuthOldRevision {
            return;
        }
        let kind = kind_of(method);
        self.telemetry.metrics.denied.with_label_values(&[kind]).inc();
        let (user, remote) = (caller.identity().user, account.map_or("", Account::remote));
        if self.may_write(caller.who(account).sender(error.message()), kind) {
            let (request, error) = (request(), error.message());
            let [user, method, request] =
                [user, method, &request].map(|text| &text[..text.floor_char_boundary(TEXT_BYTES)]);
            tracing::warn!("user-name" = user, "remote-addr" = remote, method, request, error, "denied a request");
        }
    }

    /// Whether one more denial may be logged. The first line after a minute with too many says how many were left out.
    fn may_write(&self, Sender { is_user, name: who }: Sender<'_>, kind: &'static str) -> bool {
        let (now, key) = (Instant::now(), (who.to_owned(), kind));
        let mut logged = self.logged[usize::from(is_user)].lock();
        if logged.len() >= MAX_LOGGED && !logged.contains_key(&key) {
            logged.retain(|_, (since, _)| now.saturating_duration_since(*since) < MINUTE);
            if logged.len() >= MAX_LOGGED {
                return false;
            }
        }
        let (since, count) = logged.entry(key).or_insert((now, 0));
        if now.saturating_duration_since(*since) >= MINUTE {
            let missing = count.saturating_sub(LINES);
            if missing > 0 {
                tracing::warn!(who, kind, missing, "there were too many denied requests to log them all");
            }
            (*since, *count) = (now, 0);
        }
        *count += 1;
        *count <= LINES
    }
}

fn kind_of(method: &str) -> &'static str {
    match method.strip_prefix("/etcdserverpb.").unwrap_or(method) {
        "" => "token",
        "Auth/Authenticate" => "login",
        "KV/Range" => "read",
        "KV/Put" | "KV/DeleteRange" => "write",
        "KV/Txn" => "txn",
        "Watch/Watch" => "watch",
        lease if lease.starts_with("Lease/") => "lease",
        // The v2 API: a method of HTTP, and the path.
        read if ["GET /v2/keys", "HEAD /v2/keys"].iter().any(|start| read.starts_with(start)) => "read",
        write if write.contains(" /v2/keys") => "write",
        _ => "administration",
    }
}
