//! Earlier names of this crate's methods. They belong to `src/released/`, but only this crate can add to its types.

use lockstep_core::interop::backup::Backup;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::View;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use std::sync::Arc;
use tonic::Code;

use crate::auth::caller::Caller;
use crate::discovery;
use crate::jobs::backups::{self, Backups};
use crate::node::{Clearance, Consistency, Node};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::calls::MethodMetrics;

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
