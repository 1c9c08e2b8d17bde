//! A stream of keep-alives. Those that have arrived together are renewed together.
//!
//! The header of an answer is made before the lease is renewed, so that it never shows a revision at which the lease
//! was gone already.

use std::collections::VecDeque;
use std::pin::Pin;

use axum::body::Body;
use bytes::BufMut;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb as pb;
use prost::Message;
use tokio::sync::watch;
use tonic::codec::{BufferSettings, EncodeBuf, Encoder};
use tonic::server::{Grpc, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use super::lease_forwarder::Forwarder;
use super::lease_rights::Rights;
use super::status;
use super::stream_codec::{StreamCodec, buffers};
use crate::auth::users::Proof;
use crate::node::admission::wants_leader;
use crate::telemetry::load::Load;
use crate::telemetry::traces::{Parent, calls, requests as spans};

/// Maximum number of keep-alives of one stream that are renewed together.
const BATCH: usize = 256;

pub(super) type Answers = Pin<Box<dyn Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send>>;
type Requests = Streaming<pb::LeaseKeepAliveRequest>;

/// Answers a call that has skipped the router. The generated service cannot use a [`StreamCodec`].
pub(super) async fn answer(
    forwarder: Forwarder,
    max_request: usize,
    request: http::Request<Body>,
) -> http::Response<tonic::body::Body> {
    Grpc::new(StreamCodec::new(AnswerEncoder))
        .max_decoding_message_size(max_request)
        .streaming(forwarder, request)
        .await
}

pub(super) async fn open(forwarder: Forwarder, request: Request<Requests>) -> Result<Answers, Status> {
    let node = forwarder.node.clone();
    let caller = node.admit_stream(&request).await?;
    let caller = Proof::of(&request).name(caller);
    let leaderless: Option<Leaderless> =
        wants_leader(request.metadata().as_ref()).then(|| Box::pin(async move { node.leaderless().await }) as _);
    let renewer = Renewer {
        call: calls::current(),
        rights: Rights::new(caller, request.extensions().get().cloned()),
        leaderless,
        leaders: forwarder.node.watch_leader(),
        forwarder,
        requests: request.into_inner(),
        answers: VecDeque::new(),
        end: None,
    };
    Ok(Box::pin(stream::unfold(Box::new(renewer), Renewer::next)))
}

impl StreamingService<pb::LeaseKeepAliveRequest> for Forwarder {
    type Response = pb::LeaseKeepAliveResponse;
    type ResponseStream = Answers;
    type Future = BoxFuture<'static, Result<Response<Answers>, Status>>;

    fn call(&mut self, request: Request<Requests>) -> Self::Future {
        Box::pin(open(self.clone(), request).map(|opened| opened.map(Response::new)))
    }
}

/// A future that completes when there has been no leader for too long.
type Leaderless = Pin<Box<dyn Future<Output = ()> + Send>>;

/// One stream of keep-alives.
struct Renewer {
    /// The span of the stream, if it is recorded.
    call: Option<Parent>,
    rights: Rights,
    /// Set if the client requires a leader.
    leaderless: Option<Leaderless>,
    leaders: watch::Receiver<u64>,
    forwarder: Forwarder,
    requests: Requests,
    answers: VecDeque<pb::LeaseKeepAliveResponse>,
    /// How the stream ends after the client has taken all `answers`. `None` while the stream goes on.
    end: Option<Result<(), Status>>,
}

impl Renewer {
    /// Returns the next answer. Called only after the client has taken the previous one.
    ///
    /// The renewer and this future are moved for each answer. So the renewer is boxed, as are the futures of all that
    /// is seldom needed.
    async fn next(mut self: Box<Self>) -> Option<(Result<pb::LeaseKeepAliveResponse, Status>, Box<Renewer>)> {
        let Some(mut leaderless) = self.leaderless.take() else {
            return self.answer().await.map(|answer| (answer, self));
        };
        let answer = tokio::select! {
            biased;
            answer = self.answer() => Some(answer),
            () = &mut leaderless => None,
        };
        match answer {
            Some(answer) => {
                self.leaderless = Some(leaderless);
                answer.map(|answer| (answer, self))
            }
            None => {
                self.answers.clear();
                self.end = Some(Ok(()));
                Some((Err(status(EtcdError::NoLeader)), self))
            }
        }
    }

    async fn answer(&mut self) -> Option<Result<pb::LeaseKeepAliveResponse, Status>> {
        loop {
            if let Some(answer) = self.answers.pop_front() {
                return Some(Ok(answer));
            }
            if let Some(end) = self.end.take() {
                self.end = Some(Ok(()));
                return end.err().map(Err);
            }
            let ids = self.requested().await;
            if let Err(refusal) = self.renew(ids).await {
                self.end = Some(Err(status(refusal)));
            }
        }
    }

    /// Waits for a keep-alive. Returns its lease id, and the ids of all further keep-alives that have arrived
    /// already.
    async fn requested(&mut self) -> Vec<i64> {
        let mut ids = Vec::new();
        let mut next = self.requests.next().await;
        loop {
            match next {
                Some(Ok(request)) => ids.push(request.id),
                other => {
                    self.end = Some(other.map_or(Ok(()), |refusal| refusal.map(drop).map_err(super::as_grpc_go)));
                    return ids;
                }
            }
            if ids.len() == BATCH {
                return ids;
            }
            let Some(more) = self.requests.next().now_or_never() else { return ids };
            next = more;
        }
    }

    async fn renew(&mut self, ids: Vec<i64>) -> Result<(), EtcdError> {
        if ids.is_empty() {
            return Ok(());
        }
        let _spans = spans::renewals(self.call.as_ref(), &ids);
        self.forwarder.node.telemetry.load.count(
            self.rights.who(),
            None,
            Load { requests: ids.len() as u64, ..Load::default() },
        );
        self.rights.permit(&self.forwarder.node, &ids).await?;
        let mut header = None;
        self.forwarder.node.fill(&mut header);
        let ttls = self.forwarder.renew(&mut self.leaders, &ids).await?;
        let answers = ids.iter().zip(ttls).map(|(&id, ttl)| pb::LeaseKeepAliveResponse { header, id, ttl });
        self.answers.extend(answers);
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct AnswerEncoder;

/// The initial size of a stream's buffers, which is enough for a few messages.
const BUFFER_BYTES: usize = 128;
/// Six numbers of at most ten bytes, each with a tag, and the tag and the length of the header.
const LONGEST_ANSWER: usize = 6 * 11 + 2;

impl Encoder for AnswerEncoder {
    type Item = pb::LeaseKeepAliveResponse;
    type Error = Status;

    fn encode(&mut self, answer: Self::Item, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // prost writes single bytes, which is much faster into a slice than into tonic's buffer.
        let mut encoded = [0; LONGEST_ANSWER];
        let mut rest = &mut encoded[..];
        answer.encode(&mut rest).map_err(|error| Status::internal(error.to_string()))?;
        let length = LONGEST_ANSWER - rest.len();
        into.put_slice(&encoded[..length]);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers(BUFFER_BYTES)
    }
}
