//! Earlier names of this crate's methods. They belong to `src/released/`, but only this crate can add to its types.
//! Released functions that take no context act on that of the process.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use lockstep_core::interop::backup::Backup;
use lockstep_core::member::apply::Reply;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::View;
use lockstep_host::net::stream::Stream;
use lockstep_host::os::open_files::Connections;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::Entry;
use tonic::Code;

use crate::auth::caller::Caller;
use crate::config::Config;
use crate::connection::limits::{Account, Limits};
use crate::discovery;
use crate::jobs::backups::{self, Backups};
use crate::node::{Clearance, Consistency, Node};
use crate::start::certificates::Certificates;
use crate::start::systemd::Systemd;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::calls::MethodMetrics;
use crate::telemetry::process::{METRICS, tracer};
use crate::telemetry::traces::calls::{self, LocalAddress};

#[doc(hidden)]
impl Backups {
    pub fn take_asked(&self) -> Result<(Backup, u64), backups::Error> {
        self.take_on_request()
    }
}

#[doc(hidden)]
impl Metrics {
    pub fn be_extensive(&self) {
        self.enable_extensive();
    }

    pub fn handled(&self, of: &MethodMetrics, code: Code, seconds: f64) {
        self.calls.handled(of, code, seconds);
    }

    pub fn method(&self, path: &str) -> Option<&MethodMetrics> {
        self.calls.method(path)
    }

    pub fn requested(&self, of: &MethodMetrics, version: Option<&str>) {
        self.calls.requested(of, version);
    }
}

#[doc(hidden)]
impl Node {
    #[doc(hidden)]
    pub async fn view(&self, _: &Caller, consistency: Consistency) -> Result<Arc<View>, EtcdError> {
        Ok(self.sealed_view(consistency).await?.open(Clearance::MEMBER))
    }

    #[doc(hidden)]
    pub fn local_view(&self) -> Arc<View> {
        self.newest(Clearance::MEMBER)
    }

    pub async fn check_room(&self, request: &InternalRaftRequest) -> Result<(), EtcdError> {
        self.check_quota(request).await
    }
}

/// The error of `run` was a `String`. This keeps `run(config)?` compiling.
#[doc(hidden)]
impl From<discovery::Error> for String {
    fn from(error: discovery::Error) -> String {
        error.to_string()
    }
}

#[doc(hidden)]
impl Account {
    pub fn open(remote: String, max_streams: u32, is_encrypted: bool, user: Option<Arc<str>>) -> Account {
        // These accounts belong to no member, and count against each other.
        static LIMITS: LazyLock<Arc<Limits>> = LazyLock::new(Arc::default);
        Account::new(LIMITS.clone(), remote, max_streams, is_encrypted, user, "")
    }
}

#[doc(hidden)]
impl Certificates {
    pub fn load(config: &Config, connections: Connections, systemd: &Systemd) -> Result<Certificates, String> {
        Certificates::of_member(config, connections, systemd, &METRICS)
    }
}

#[doc(hidden)]
impl LocalAddress {
    pub fn of(stream: &Stream) -> Option<LocalAddress> {
        tracer().and_then(|_| LocalAddress::of_socket(stream))
    }
}

pub fn is_on() -> bool {
    tracer().is_some()
}

pub async fn record(request: Request, next: Next) -> Response {
    match tracer() {
        Some(tracer) => calls::record(State(tracer.clone()), request, next).await,
        None => next.run(request).await,
    }
}

pub fn recorded(entries: &[Entry]) -> Vec<u64> {
    tracer().map(|tracer| tracer.passages().recorded(entries)).unwrap_or_default()
}

pub fn synced(ids: &[u64], began: Instant) {
    tracer().inspect(|tracer| tracer.passages().synced(ids, began));
}

pub fn committed(entries: &[Entry]) {
    tracer().inspect(|tracer| tracer.passages().committed(entries));
}

pub fn applied(replies: &[Reply], began: Instant) {
    tracer().inspect(|tracer| tracer.passages().applied(replies, began));
}
