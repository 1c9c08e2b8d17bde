//! The way by which the most frequent calls reach their services without the router, which takes a tenth of the CPU
//! time of a short call. `src/server/api/direct.rs` has the services.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use lockstep_http2::{Answer, Answering, Head};

use super::limits::{self, Account};

const KV_SERVICE: &str = "/etcdserverpb.KV/";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The services of the most frequent calls, without a router and without traces.
pub struct Direct(pub(crate) Box<dyn DirectServices>);

/// A short call, as far as its head tells.
#[derive(Clone)]
pub struct Call(pub(crate) Arc<dyn ShortCall>);

/// What a [`Direct`] does.
pub(crate) trait DirectServices: Send + Sync {
    fn answer(&self, request: Request) -> BoxFuture<'_, Response>;
    fn call(&self, head: &Arc<Head>) -> Option<Call>;
}

/// What a [`Call`] does.
pub(crate) trait ShortCall: Send + Sync {
    fn answer(self: Arc<Self>, account: Account, message: Bytes) -> Answering<Answer<limits::Answer>>;
}

impl Direct {
    /// Whether a request for this path skips the router.
    pub fn serves(path: &str) -> bool {
        path.starts_with(KV_SERVICE) || path == KEEP_ALIVE
    }

    /// Answers a call that skips the router, and is not short.
    pub async fn answer(&self, request: Request) -> Response {
        self.0.answer(request).await
    }

    /// Whether this head of a call is that of a short one.
    pub fn call(&self, head: &Arc<Head>) -> Option<Call> {
        self.0.call(head)
    }
}

impl Call {
    /// Answers the call with this message.
    pub fn answer(&self, account: &Account, message: Bytes) -> Answering<Answer<limits::Answer>> {
        self.0.clone().answer(account.clone(), message)
    }
}
