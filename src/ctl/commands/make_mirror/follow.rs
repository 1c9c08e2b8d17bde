//! Copies the changes that a watch of the source delivers.
//!
//! Each revision becomes one txn, or several if it exceeds a limit. Responses are read directly from the stream, in
//! fragments, and only after the previous one is written: flow control leaves a backlog in the source's history.

use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use hyper::http::uri::PathAndQuery;
use lockstep_host::client::credentials::needs_login;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use lockstep_proto::method::Method;
use lockstep_proto::mvccpb::KeyValue;
use lockstep_proto::mvccpb::event::EventType;
use tokio::time::{Instant, timeout_at};
use tonic::client::Grpc;
use tonic::{Code, Request, Status, Streaming};

use super::Mirror;
use super::codec::{Answer, WatchCodec};
use super::side::History;
use crate::client::{block_on, is_transient, stream_error};
use crate::commands::snapshot::failed;
use crate::{Failure, say_error};

/// Both sides are read this often. A silent watch would hide a partitioned member, and a restored destination.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// The part of a revision that has not been written yet.
#[derive(Default)]
struct Pending {
    changes: Vec<KeyValue>,
    last_event: Option<KeyValue>,
    /// A key was put and deleted. No read shows that, so the revision is no witness.
    has_repeat: bool,
}

impl Mirror {
    /// Follows the source until a comparison is necessary, and returns the reason.
    pub(super) fn follow(&mut self) -> Result<String, Failure> {
        loop {
            self.is_next_compacted = !self.watch()?;
            if self.is_next_compacted {
                return Ok(format!("the source has compacted revision {}", self.next));
            }
            self.source.header()?;
            if let Some(side) = self.side_in_doubt() {
                let was = if side.history.get() == History::Restored { "was" } else { "may have been" };
                return Ok(format!("the {} {was} restored", side.name));
            }
        }
    }

    /// Runs one watch until it fails, or a side is in doubt. Returns false if its revision has been compacted.
    fn watch(&mut self) -> Result<bool, Failure> {
        self.publish();
        let mut answers = match block_on(self.open()) {
            Ok(answers) => answers,
            Err(status) => return self.recover(status).map(|()| true),
        };
        let failures = self.source.failures.get();
        let (mut pending, mut probe_at) = (Pending::default(), Instant::now() + PROBE_INTERVAL);
        let status = loop {
            if Instant::now() >= probe_at {
                self.probe_destination()?;
                self.source.header()?;
                if self.side_in_doubt().is_some() || self.source.failures.get() != failures {
                    return Ok(true);
                }
                self.correct_late_writes()?;
                if self.destination.ledger.borrow().needs_audit() {
                    self.audit(false)?;
                }
                probe_at = Instant::now() + PROBE_INTERVAL;
            }
            let Ok(answer) = block_on(async { timeout_at(probe_at, answers.message()).await }) else { continue };
            let head = match answer {
                Ok(Some(answer)) => self.take(answer, &mut pending)?,
                Ok(None) => break Status::unavailable("the watch ended"),
                Err(status) => break status,
            };
            if head.compact_revision != 0 {
                return Ok(false);
            } else if needs_login(&head.cancel_reason) {
                break Status::unauthenticated(head.cancel_reason);
            } else if head.canceled {
                return Err(failed(head.cancel_reason));
            } else if !head.created && !head.fragment {
                // A response without events is a progress notification.
                let reached = pending.last_event.as_ref().map(|last| last.mod_revision);
                self.complete(reached.unwrap_or(head.header.unwrap_or_default().revision), &mut pending)?;
            }
        };
        self.recover(status).map(|()| true)
    }

    /// Uses the connection of the last read, at which the history has been verified.
    async fn open(&self) -> Result<Streaming<Answer>, Status> {
        let all = self.source.all();
        let create = WatchCreateRequest {
            key: all.key.into(),
            range_end: all.range_end.into(),
            start_revision: self.next,
            // Otherwise the revision to resume from could be compacted while the keys do not change.
            progress_notify: true,
            fragment: true,
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let channel = self.source.client.connection().await;
        let mut client = Grpc::new(channel.service).max_decoding_message_size(channel.receive_bytes_max);
        let requests = Request::new(stream::iter([request]).chain(stream::pending()));
        let opened = timeout_at(self.source.deadline(), async {
            client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            client.streaming(requests, PathAndQuery::from_static(WatchRequest::PATH), WatchCodec).await
        });
        Ok(opened.await.map_err(|_| Status::deadline_exceeded("context deadline exceeded"))??.into_inner())
    }

    /// Fails unless another watch may succeed.
    fn recover(&self, status: Status) -> Result<(), Failure> {
        let client = &self.source.client;
        let Err(status) = block_on(client.log_in_again(client.handle_failure(status))) else { return Ok(()) };
        if !is_transient(&status) && status.code() != Code::Internal {
            return Err(failed(stream_error(&status)));
        }
        say_error(&format!("lost the watch of the source ({}); restarting it", stream_error(&status)));
        self.source.disconnect();
        Ok(())
    }

    /// Writes all but the last revision, which may continue in another fragment. Returns the rest of the response.
    fn take(&mut self, mut answer: Answer, pending: &mut Pending) -> Result<WatchResponse, Failure> {
        while let Some(event) = answer.next_event().map_err(failed)? {
            let (is_put, Some(kv)) = (event.r#type() == EventType::Put, event.kv) else { continue };
            let name = kv.key.strip_prefix(&self.source.prefix[..]).unwrap_or(&kv.key);
            let change = self.destination.change(name, is_put.then_some(&kv.value));
            // One revision can put a key and delete its range, but one txn cannot name the key twice.
            let is_repeated = pending.changes.iter().any(|earlier| earlier.key == change.key);
            if pending.last_event.as_ref().is_some_and(|last| last.mod_revision != kv.mod_revision) {
                self.complete(kv.mod_revision - 1, pending)?;
            } else if pending.changes.len() == self.plan.ops_max || is_repeated {
                pending.has_repeat |= is_repeated;
                self.flush(&mut pending.changes)?;
            }
            pending.changes.push(change);
            pending.last_event = Some(kv);
        }
        Ok(answer.head)
    }

    /// Writes what remains up to this revision.
    fn complete(&mut self, revision: i64, pending: &mut Pending) -> Result<(), Failure> {
        self.flush(&mut pending.changes)?;
        self.next = self.next.max(revision + 1);
        let has_repeat = std::mem::take(&mut pending.has_repeat);
        if let Some(last) = pending.last_event.take().filter(|_| !has_repeat) {
            self.source.remember(&last);
        }
        self.publish();
        Ok(())
    }
}
