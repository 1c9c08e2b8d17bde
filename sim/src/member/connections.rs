//! The connections of clients to a simulated member: gRPC's messages and statuses, without HTTP/2 below them.
//!
//! Each call is a task on the thread of its connection. What its client receives is a [`Report::Tells`].

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;

use axum::body::Body;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Response, header};
use http_body_util::BodyExt;
use lockstep_core::member::fair::Flow;
use lockstep_core::member::v2;
use lockstep_proto::etcdserverpb::RangeStreamResponse;
use lockstep_server::connection::limits::Account;
use prost::Message;
use tokio::sync::{Notify, mpsc};
use tonic::{Code, Status};

use super::environment::{Report, Surroundings, Told};
use super::server::SimServer;
use super::tasks::Origin;
use crate::grpc;
use crate::ops::v2::{Method, V2Op};

/// The flag for compression, and the length.
const PREFIX_BYTES: usize = 5;

/// Who calls, and how.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    pub client: u64,
    /// The name in the client's certificate.
    pub certificate: Option<String>,
    pub token: Option<String>,
    pub wants_leader: bool,
    /// The message arrives after the head of the call, and the client takes the answer chunk by chunk.
    pub is_slow: bool,
}

#[derive(Default)]
pub(super) struct Connections {
    accounts: BTreeMap<(u64, Option<String>), Account>,
    /// The task of each call, until its client hangs up.
    calls: BTreeMap<Origin, u64>,
    streams: BTreeMap<Origin, Stream>,
}

struct Stream {
    requests: mpsc::UnboundedSender<Bytes>,
    has_read: Rc<Notify>,
}

/// The messages in the body of an answer.
struct Messages {
    body: Body,
    buffer: BytesMut,
}

impl SimServer {
    /// Begins a unary call.
    pub(crate) fn call(&mut self, origin: Origin, caller: &Caller, path: &'static str, message: Bytes) {
        let (account, is_slow) = (self.connect(caller), caller.is_slow);
        let direct = (!is_slow).then(|| self.server.call_directly(&account, path, caller.headers(), message.clone()));
        let answering =
            direct.flatten().ok_or_else(|| self.server.call(&account, path, caller.headers(), framed(&message).into()));
        self.begin(origin, caller, |surroundings| async move {
            let answered = match answering {
                Ok(direct) => direct.await,
                Err(routed) => Err(routed.await),
            };
            let answer = match answered {
                Ok(message) => Ok(message.slice(PREFIX_BYTES..)),
                Err(response) => only_message(response, is_slow, path == grpc::RANGE_STREAM).await,
            };
            surroundings.report(Report::Tells(origin, Told::Answer(answer)));
        });
    }

    /// Begins a call with a stream in each direction. After each [`Told::Messages`], the member can send more only when
    /// the client has called [`SimServer::read_on`].
    pub(crate) fn open(&mut self, origin: Origin, caller: &Caller, path: &'static str) {
        let (account, (requests, mut sent)) = (self.connect(caller), mpsc::unbounded_channel::<Bytes>());
        let body = Body::from_stream(stream::poll_fn(move |cx| sent.poll_recv(cx)).map(Ok::<_, Infallible>));
        let (answering, has_read) = (self.server.call(&account, path, caller.headers(), body), Rc::<Notify>::default());
        self.connections.streams.insert(origin, Stream { requests, has_read: has_read.clone() });
        self.begin(origin, caller, |surroundings| async move {
            let reading = async {
                let mut messages = Messages::of(answering.await)?;
                while let Some(some) = messages.next().await? {
                    surroundings.report(Report::Tells(origin, Told::Messages(some)));
                    has_read.notified().await;
                }
                Ok(Status::ok(""))
            };
            let (Ok(end) | Err(end)) = reading.await;
            surroundings.report(Report::Tells(origin, Told::End(end)));
        });
    }

    pub(crate) fn send(&self, origin: Origin, request: &impl Message) {
        self.connections.streams.get(&origin).inspect(|it| drop(it.requests.send(framed(&request.encode_to_vec()))));
    }

    /// The client sends no further request on this stream.
    pub(crate) fn half_close(&mut self, origin: Origin) {
        self.connections.streams.entry(origin).and_modify(|stream| stream.requests = mpsc::unbounded_channel().0);
    }

    pub(crate) fn read_on(&self, origin: Origin) {
        self.connections.streams.get(&origin).inspect(|stream| stream.has_read.notify_one());
    }

    /// Makes the request of the v2 API that its pages would make.
    pub(crate) fn call_v2(&mut self, origin: Origin, caller: &Caller, ask: V2Op) {
        let answering = match ask.method {
            Method::Get => self.server.v2_get(ask.path().into_bytes(), ask.quorum),
            Method::Wait => return self.watch_v2(origin, caller, &ask),
            Method::Put | Method::Post | Method::Delete => {
                self.server.v2_write(Flow::numbered(caller.client), move |now| ask.request(now))
            }
        };
        self.begin(origin, caller, |surroundings| async move {
            surroundings.report(Report::Tells(origin, Told::V2Answer(answering.await)));
        });
    }

    /// The client ends its call, or forgets one that has ended.
    pub(crate) fn hang_up(&mut self, origin: Origin) {
        self.connections.streams.remove(&origin);
        self.connections.calls.remove(&origin).inspect(|task| self.tasks.cancel(*task));
    }

    pub(super) fn hang_up_all(&mut self) {
        Vec::from_iter(self.connections.calls.keys().copied()).into_iter().for_each(|origin| self.hang_up(origin));
        self.step(true, 0);
    }

    fn watch_v2(&mut self, origin: Origin, caller: &Caller, ask: &V2Op) {
        let account = self.connect(caller);
        let opening = self.server.v2_watch(account, ask.watch(0));
        self.begin(origin, caller, |surroundings| async move {
            let tell = |told| surroundings.report(Report::Tells(origin, told));
            let (watching, mut events) = match opening.await {
                Ok(opened) => opened,
                Err(error) => return tell(Told::V2Answer(Err(error))),
            };
            tell(Told::V2Answer(Ok(v2::Answer::Watching(watching))));
            while let Some(Some(event)) = events.next().await {
                tell(Told::V2Event(Some(event)));
            }
            tell(Told::V2Event(None));
        });
    }

    fn connect(&mut self, caller: &Caller) -> Account {
        let connect =
            || self.server.connect(format!("127.0.0.{}:1", caller.client % 256), caller.certificate.as_deref());
        self.connections.accounts.entry((caller.client, caller.certificate.clone())).or_insert_with(connect).clone()
    }

    fn begin<F: Future<Output = ()> + 'static>(
        &mut self,
        origin: Origin,
        caller: &Caller,
        call: impl FnOnce(Rc<Surroundings>) -> F,
    ) {
        let (surroundings, call) = (self.surroundings.clone(), call(self.surroundings.clone()));
        let call = async move {
            surroundings.report(Report::Arrives { task: surroundings.spawner.current.get().task, origin });
            call.await
        };
        let lane = 1 + (caller.client % self.lanes as u64) as usize;
        self.connections.calls.insert(origin, self.tasks.spawner.spawn_at(Some(lane), origin, Box::pin(call)));
        self.tasks.adopt();
    }
}

impl Caller {
    fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        if let Some(token) = &self.token {
            headers.insert("token", token.parse().expect("a token has letters, digits and a dot"));
        }
        if self.wants_leader {
            headers.insert("hasleader", HeaderValue::from_static("true"));
        }
        headers
    }
}

impl Messages {
    fn of(response: Response<Body>) -> Result<Messages, Status> {
        match Status::from_header_map(response.headers()) {
            Some(status) => Err(status),
            None => Ok(Messages { body: response.into_body(), buffer: BytesMut::new() }),
        }
    }

    /// The messages that the next chunk completes, which may be none. `None` after the last one.
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Status> {
        let frame = self.body.frame().await.expect("an answer ends with a status");
        match frame.map_err(|error| Status::from_error(error.into_inner()))?.into_data() {
            Ok(data) => self.buffer.put(data),
            Err(trailers) => {
                let status = trailers.trailers_ref().and_then(Status::from_header_map).expect("trailers have a status");
                assert!(
                    status.code() != Code::Ok || self.buffer.is_empty(),
                    "an answer has the length that it announces"
                );
                return if status.code() == Code::Ok { Ok(None) } else { Err(status) };
            }
        }
        let mut messages = Vec::new();
        while let Some(length) = self.buffer.get(1..PREFIX_BYTES).map(|mut length| length.get_u32() as usize)
            && self.buffer.len() >= PREFIX_BYTES + length
        {
            messages.push(self.buffer.split_to(PREFIX_BYTES + length).freeze().slice(PREFIX_BYTES..));
        }
        Ok(Some(messages))
    }
}

async fn only_message(response: Response<Body>, is_slow: bool, is_streamed: bool) -> Result<Bytes, Status> {
    let (mut messages, mut all) = (Messages::of(response)?, Vec::new());
    while let Some(some) = messages.next().await? {
        all.extend(some);
        if is_slow {
            tokio::task::yield_now().await;
        }
    }
    if is_streamed {
        // Protobuf merges the messages that follow each other.
        let merged: RangeStreamResponse = grpc::decode(all.concat().into());
        return Ok(merged.range_response.unwrap_or_default().encode_to_vec().into());
    }
    let [message] = all.try_into().expect("a unary call has one answer");
    Ok(message)
}

fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}
