//! A server that answers every call with the same few bytes, through the HTTP/2 connection that lockstepd has. Its
//! results show how fast any server could be on this machine at the moment.
//!
//! With `--log FILE`, each request is in a file, and the file on the disk, before its answer leaves. That is the least
//! that a single member has to do for a put. With `--lead` and `--follow`, three servers replicate this log.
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
use lockstep_proto::etcdserverpb::{PutResponse, ResponseHeader};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

const OPTIONS: Options = Options {
    max_streams: 10_000,
    ping_after: Duration::from_secs(3_600),
    ping_timeout: Duration::from_secs(10),
    min_time_between_pings: Duration::ZERO,
};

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
    let header = ResponseHeader { cluster_id: 1 << 63, member_id: 1 << 63, revision: 1 << 20, raft_term: 2 };
    let answer = client::frame(&PutResponse { header: Some(header), prev_kv: None }).freeze();
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        tokio::spawn(tokio::task::unconstrained(connection(socket, Echo(answer.clone(), durability.clone()))));
    }
}

async fn connection(mut socket: TcpStream, echo: Echo) -> std::io::Result<()> {
    let mut preface = [0; PREFACE.len()];
    socket.read_exact(&mut preface).await?;
    Connection::new(socket, &[], OPTIONS, echo).await
}

struct Echo(Bytes, Durability);

impl Service for Echo {
    type Call = ();
    type Body = Page;

    fn call(&self, head: &Arc<Head>) -> Option<()> {
        head.headers.get("content-type").is_some_and(|kind| kind == "application/grpc").then_some(())
    }

    fn answer(&self, (): &(), request: Bytes) -> Answering<Answer<Page>> {
        let answer = self.0.clone();
        let written = match &self.1 {
            Durability::None => None,
            Durability::Log(log) => Some(log.write(request)),
            Durability::Majority(member) => Some(member.write(request)),
        };
        Box::pin(async move {
            if let Some(written) = written {
                written.await.expect("the log is written until this process ends");
            }
            Answer::Message(answer)
        })
    }

    /// Other requests get a page, so that a browser shows something.
    fn respond(&self, _: Request<Received>) -> Answering<Response<Page>> {
        let mut response = Response::new(Page(Some(Bytes::from_static(b"This server answers calls of gRPC.\n"))));
        response.headers_mut().insert("content-type", HeaderValue::from_static("text/plain"));
        Box::pin(async move { response })
    }
}

struct Page(Option<Bytes>);

impl Body for Page {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.take().map(|text| Ok(Frame::data(text))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_ref().map_or(0, Bytes::len) as u64)
    }
}
