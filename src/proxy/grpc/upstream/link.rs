//! Streams between the proxy and a member.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::uri::PathAndQuery;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Response, Status, Streaming};

use super::connection::Connection;
use super::fate::{self, Fate};
use super::{ATTEMPTS_MAX, Repeat, Upstream};
use crate::grpc::caller::Caller;
use crate::grpc::raw::Raw;

/// How many responses may wait for their receiver.
const WAITING_MAX: usize = 64;

/// A stream of requests and responses. It ends when this value is dropped.
pub(crate) struct Link {
    pub up: UnboundedSender<Bytes>,
    /// The last item is the error with which the stream has ended.
    pub down: mpsc::Receiver<Result<Bytes, Status>>,
}

impl Upstream {
    /// Opens a stream on the current thread's connection.
    pub(crate) fn link(self: &Arc<Upstream>, caller: &Caller, path: &'static str) -> Link {
        let (up, requests) = mpsc::unbounded_channel();
        let (responses, down) = mpsc::channel(WAITING_MAX);
        let (upstream, request) = (self.clone(), caller.request(UnboundedReceiverStream::new(requests)));
        tokio::spawn(async move {
            let passing = async {
                let connection = upstream.connection().await?;
                let _open = connection.open();
                let passing = async {
                    let mut grpc = connection.grpc().await?;
                    let opened = grpc.streaming(request, PathAndQuery::from_static(path), Raw).await;
                    let mut stream = opened?.into_inner();
                    while let Some(message) = stream.message().await? {
                        if responses.send(Ok(message)).await.is_err() {
                            return Ok(());
                        }
                    }
                    Err(fate::unsent("the stream ended"))
                };
                let ended = tokio::select! {
                    ended = passing => ended,
                    () = connection.over() => Err(fate::unsent("the member does not answer")),
                };
                // A member that stops or has no leader ends its streams with `Unavailable`.
                let must_move = |status: &Status| {
                    Fate::of(status) != Fate::Answered || status.code() == Code::Unavailable && !fate::is_denial(status)
                };
                if ended.as_ref().is_err_and(must_move) {
                    connection.end();
                }
                ended
            };
            let ended = tokio::select! {
                ended = passing => ended,
                () = responses.closed() => return,
            };
            if let Err(status) = ended {
                let _ = responses.send(Err(status)).await;
            }
        });
        Link { up, down }
    }

    /// Makes a call with a stream of responses. If a member fails before its first response, another one is asked. The
    /// errors are for clients.
    pub async fn responses(
        self: &Arc<Upstream>,
        caller: &Caller,
        path: &'static str,
        message: Bytes,
    ) -> Result<impl Stream<Item = Result<Bytes, Status>> + Send + use<>, Status> {
        self.check_length(&message)?;
        let mut attempts = 0;
        loop {
            let connection = self.connection().await?;
            let first = tokio::select! {
                first = first_response(&connection, caller, path, message.clone()) => first,
                () = connection.over() => Err(fate::unsent("the member does not answer")),
            };
            let status = match first {
                Ok((first, rest)) => {
                    let first = stream::iter(first.map(Ok));
                    return Ok(first.chain(rest.map(|item| item.map_err(fate::for_client))));
                }
                Err(status) => status,
            };
            attempts += 1;
            if attempts == ATTEMPTS_MAX || !self.may_try_again(&connection, &status, Repeat::Yes, attempts) {
                return Err(fate::for_client(status));
            }
        }
    }
}

async fn first_response(
    connection: &Connection,
    caller: &Caller,
    path: &'static str,
    message: Bytes,
) -> Result<(Option<Bytes>, Streaming<Bytes>), Status> {
    let _open = connection.open();
    let mut grpc = connection.grpc().await?;
    let path = PathAndQuery::from_static(path);
    let mut responses = grpc.server_streaming(caller.request(message), path, Raw).await.map(Response::into_inner)?;
    Ok((responses.message().await?, responses))
}
