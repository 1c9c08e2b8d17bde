//! A connection to one member, and the check that the member still answers.
//!
//! A member that has crashed closes its connections. One that hangs, or whose host has vanished, does not. So while
//! calls wait, the proxy asks the member's health service, which every member answers at once.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use lockstep_proto::health::HealthCheckRequest;
use lockstep_proto::health::health_client::HealthClient;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::fate::{Fate, is_members_fault, unsent};
use crate::grpc::raw::Raw;

/// A call that has waited for this long is a reason to check the member.
const PATIENCE: Duration = Duration::from_secs(1);
/// Streams may be silent for long, so the member is also checked after this many times [`PATIENCE`].
const CHECK_EVERY: u32 = 10;
const CHECK_LIMIT: Duration = Duration::from_secs(3);

pub struct Connection {
    pub endpoint: String,
    channel: Channel,
    receive_bytes_max: usize,
    is_over: watch::Sender<bool>,
    /// The number of calls and streams that are under way.
    open: AtomicUsize,
    answered: AtomicU64,
}

/// Counts a call or stream as under way until it is dropped.
pub struct Open<'a>(&'a Connection);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
        self.0.answered.fetch_add(1, Ordering::Relaxed);
    }
}

impl Connection {
    pub fn new(endpoint: String, channel: Channel, receive_bytes_max: usize) -> Connection {
        let is_over = watch::Sender::new(false);
        let (open, answered) = (AtomicUsize::new(0), AtomicU64::new(0));
        Connection { endpoint, channel, receive_bytes_max, is_over, open, answered }
    }

    pub fn open(&self) -> Open<'_> {
        self.open.fetch_add(1, Ordering::Relaxed);
        Open(self)
    }

    /// Makes new calls use another connection. Calls under way may still be answered.
    pub fn end(&self) {
        self.is_over.send_replace(true);
    }

    pub fn is_over(&self) -> bool {
        *self.is_over.borrow()
    }

    /// Returns once the connection has been [ended](Connection::end).
    pub async fn over(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_over.subscribe().wait_for(|is_over| *is_over).await;
    }

    /// A client for one call, once the connection can take it.
    pub async fn grpc(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(self.receive_bytes_max);
        grpc.ready().await.map_err(|error| unsent(error.to_string()))?;
        Ok(grpc)
    }

    pub async fn call(&self, path: &'static str, request: Request<Bytes>) -> Result<Bytes, Status> {
        let _open = self.open();
        let answer = self.grpc().await?.unary(request, PathAndQuery::from_static(path), Raw).await;
        answer.map(Response::into_inner)
    }

    /// Returns when the connection is over, or when the member does not answer any more.
    pub(crate) async fn supervise(&self) {
        let mut rounds = 0;
        loop {
            let answered = self.answered.load(Ordering::Relaxed);
            if timeout(PATIENCE, self.over()).await.is_ok() {
                return;
            }
            rounds += 1;
            let is_idle = self.open.load(Ordering::Relaxed) == 0;
            let is_silent = answered == self.answered.load(Ordering::Relaxed);
            if !is_idle && (is_silent || rounds % CHECK_EVERY == 0) && !self.is_useful().await {
                tracing::warn!(endpoint = self.endpoint, "a member does not answer or has no leader; trying others");
                return self.end();
            }
        }
    }

    /// Asks the member whether it answers and knows a leader.
    async fn is_useful(&self) -> bool {
        let mut request = Request::new(HealthCheckRequest::default());
        request.metadata_mut().insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
        let mut client = HealthClient::new(self.channel.clone());
        let answer = tokio::select! {
            answer = client.check(request) => answer,
            () = sleep(CHECK_LIMIT) => return false,
        };
        answer.map_or_else(|status| Fate::of(&status) == Fate::Answered && !is_members_fault(&status), |_| true)
    }
}
