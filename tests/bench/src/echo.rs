//! A server that answers every call with the same few bytes, through the HTTP/2 connection that lockstepd has. Its
//! results show how fast any server could be on this machine at the moment.
//!
//! With `--log FILE`, each request is in a file, and the file on the disk, before its answer leaves. That is the least
//! that a single member has to do for a put. With `--lead` and `--follow`, three servers replicate this log. A range
//! goes into no log, but one of three servers answers it only after a round trip to another.
//!
//! The report of `compare` shows the results of the echo server next to those of the compared servers, so that a
//! reader can distinguish a slow server from a busy machine.

mod cluster;
mod log;

use self::cluster::Member;
use self::log::Log;
use crate::args::Args;
use crate::client;
use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use http_body::{Body, Frame, SizeHint};
use lockstep_http2::{Answer, Answering, Connection, Head, Options, PREFACE, Received, Service};
use lockstep_proto::etcdserverpb::{LeaseKeepAliveResponse, PutResponse, RangeResponse, ResponseHeader};
use lockstep_proto::mvccpb::KeyValue;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

const OPTIONS: Options = Options {
    max_streams: 10_000,
    ping_after: Duration::from_secs(3_600),
    ping_timeout: Duration::from_secs(10),
    min_time_between_pings: Duration::ZERO,
};

/// The size of the value with which a range is answered.
pub const VALUE_BYTES: usize = 256;

const GRPC: &str = "application/grpc";
const HEADER: ResponseHeader =
    ResponseHeader { cluster_id: 1 << 63, member_id: 1 << 63, revision: 1 << 20, raft_term: 2 };

pub fn main(mut args: Args) -> Result<bool, String> {
    let listen = args.value("--listen", "127.0.0.1:0".to_string())?;
    let log = args.text("--log")?;
    let role = match (args.flag("--lead"), args.text("--follow")?, &log) {
        (false, None, _) => Role::Alone,
        (true, None, Some(_)) => Role::Leader,
        (false, Some(leader), Some(_)) => Role::Follower(leader),
        _ => return Err("--lead and --follow need --log, and exclude each other".into()),
    };
    args.finish()?;
    let log = log.map(|path| Log::create(path.as_ref()).map_err(|why| format!("create {path}: {why}"))).transpose()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|why| why.to_string())?;
    runtime.block_on(serve(&listen, log, role)).map_err(|why| format!("echo on {listen}: {why}"))
}

enum Role {
    Alone,
    Leader,
    /// With the address at which the leader waits for its followers.
    Follower(String),
}

/// Where a request must be before it is answered.
#[derive(Clone)]
enum Durability {
    None,
    Log(Log),
    Majority(Member),
}

/// Prints the address for clients. A leader then prints that for its followers.
async fn serve(listen: &str, log: Option<Log>, role: Role) -> std::io::Result<bool> {
    let listener = TcpListener::bind(listen).await?;
    println!("{}", listener.local_addr()?);
    let durability = match (log, role) {
        (None, _) => Durability::None,
        (Some(log), Role::Alone) => Durability::Log(log),
        (Some(log), Role::Leader) => {
            let followers = TcpListener::bind((listener.local_addr()?.ip(), 0)).await?;
            println!("{}", followers.local_addr()?);
            Durability::Majority(Member::lead(log, followers).await?)
        }
        (Some(log), Role::Follower(leader)) => Durability::Majority(Member::follow(log, &leader).await?),
    };
    let pair = KeyValue { key: "00000000".into(), value: vec![b'a'; VALUE_BYTES].into(), ..Default::default() };
    let echo = Echo {
        written: client::frame(&PutResponse { header: Some(HEADER), prev_kv: None }).freeze(),
        read: client::frame(&RangeResponse { header: Some(HEADER), kvs: vec![pair], more: false, count: 1 }).freeze(),
        durability,
    };
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        tokio::spawn(tokio::task::unconstrained(connection(socket, echo.clone())));
    }
}

async fn connection(mut socket: TcpStream, echo: Echo) -> std::io::Result<()> {
    let mut preface = [0; PREFACE.len()];
    socket.read_exact(&mut preface).await?;
    Connection::new(socket, &[], OPTIONS, echo).await
}

#[derive(Clone)]
struct Echo {
    /// The answers to a put and to a range.
    written: Bytes,
    read: Bytes,
    durability: Durability,
}

#[derive(Clone, Copy)]
enum Call {
    Read,
    Write,
}

impl Service for Echo {
    type Call = Call;
    type Body = Answers;

    fn call(&self, head: &Arc<Head>) -> Option<Call> {
        let call = match head.path.path() {
            client::KEEP_ALIVE => return None,
            client::RANGE => Call::Read,
            _ => Call::Write,
        };
        head.headers.get("content-type").is_some_and(|kind| kind == GRPC).then_some(call)
    }

    fn answer(&self, call: &Call, request: Bytes) -> Answering<Answer<Answers>> {
        let answer = match call {
            Call::Read => self.read.clone(),
            Call::Write => self.written.clone(),
        };
        let done = match (&self.durability, call) {
            (Durability::None, _) | (Durability::Log(_), Call::Read) => None,
            (Durability::Log(log), Call::Write) => Some(log.write(request)),
            (Durability::Majority(member), Call::Read) => Some(member.read()),
            (Durability::Majority(member), Call::Write) => Some(member.write(request)),
        };
        Box::pin(async move {
            if let Some(done) = done {
                done.await.expect("the log and the member work until this process ends");
            }
            Answer::Message(answer)
        })
    }

    /// Requests other than keep-alives get a page, so that a browser shows something.
    fn respond(&self, request: Request<Received>) -> Answering<Response<Answers>> {
        let (kind, answers) = if request.uri().path() == client::KEEP_ALIVE {
            let renewed = LeaseKeepAliveResponse { header: Some(HEADER), id: 1 << 62, ttl: 600 };
            (GRPC, Answers::Each(request.into_body(), client::frame(&renewed).freeze()))
        } else {
            ("text/plain", Answers::Page(Some(Bytes::from_static(b"This server answers calls of gRPC.\n"))))
        };
        let mut response = Response::new(answers);
        response.headers_mut().insert("content-type", HeaderValue::from_static(kind));
        Box::pin(async move { response })
    }
}

enum Answers {
    Page(Option<Bytes>),
    /// This message for each frame of the request. The client waits for it before it sends the next.
    Each(Received, Bytes),
}

impl Body for Answers {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let data = match self.get_mut() {
            Answers::Page(text) => text.take(),
            Answers::Each(requests, answer) => {
                ready!(Pin::new(requests).poll_frame(cx)).and_then(Result::ok).map(|_| answer.clone())
            }
        };
        Poll::Ready(data.map(|data| Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Answers::Page(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Answers::Page(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Answers::Each(..) => SizeHint::default(),
        }
    }
}
