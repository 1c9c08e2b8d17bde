//! Feeds an HTTP/2 connection of the client port with arbitrary bytes, and with arbitrary frames. It must answer or
//! end.
#![no_main]

use std::io;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use libfuzzer_sys::fuzz_target;
use lockstep_http2::{Answer, Answering, Connection, Head, Options, Received, Service};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const OPTIONS: Options = Options {
    max_streams: 10,
    ping_after: Duration::from_secs(60),
    ping_timeout: Duration::from_secs(60),
    min_time_between_pings: Duration::ZERO,
};

struct Mirror;

impl Service for Mirror {
    type Call = ();
    type Body = Full<Bytes>;

    fn call(&self, head: &Arc<Head>) -> Option<()> {
        head.headers.contains_key("content-type").then_some(())
    }

    fn answer(&self, (): &(), message: Bytes) -> Answering<Answer<Full<Bytes>>> {
        Box::pin(async { Answer::Message(message) })
    }

    fn respond(&self, request: Request<Received>) -> Answering<Response<Full<Bytes>>> {
        Box::pin(async {
            let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            Response::new(Full::new(body))
        })
    }

    fn time_limit(&self, head: &Head) -> Option<Duration> {
        lockstep_http2::grpc_timeout(&head.headers).ok()?
    }
}

/// Makes frames of the bytes: each has its kind, flags and stream from three of them, and a length that fits.
fn frames(mut data: &[u8]) -> Vec<u8> {
    let mut frames = vec![0, 0, 0, 4, 0, 0, 0, 0, 0];
    while let [kind, flags, stream, length, rest @ ..] = data {
        let (payload, after) = rest.split_at(rest.len().min(usize::from(*length)));
        frames.extend([0, 0, payload.len() as u8, kind % 11, *flags, 0, 0, 0, stream % 8]);
        frames.extend(payload);
        data = after;
    }
    frames
}

struct Pipe<'a> {
    chunks: std::slice::Chunks<'a, u8>,
    written: usize,
}

impl AsyncRead for &mut Pipe<'_> {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some(chunk) = self.get_mut().chunks.next() else { return Poll::Pending };
        into.put_slice(chunk);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for &mut Pipe<'_> {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().written += data.len();
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

static RUNTIME: LazyLock<tokio::runtime::Runtime> =
    LazyLock::new(|| tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap());

fuzz_target!(|data: &[u8]| {
    let Some((&choice, data)) = data.split_first() else { return };
    let sent = if choice & 1 == 0 { data.to_vec() } else { frames(data) };
    let _inside = RUNTIME.enter();
    let chunks = sent.chunks(usize::from(choice >> 1).max(1) * 8);
    let turns = chunks.len() + 10;
    let mut pipe = Pipe { chunks, written: 0 };
    let mut connection = Connection::new(&mut pipe, &[], OPTIONS, Mirror);
    for _ in 0..turns {
        if Pin::new(&mut connection).poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            break;
        }
    }
    drop(connection);
    assert!(pipe.written > 0, "the settings come first");
});
