//! A client of HTTP/2 that answers nothing by itself, and records when the server's frames arrive.

use std::io;

use lockstep_http2::hpack::{Decoder, Name};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tonic::Code;

use super::clock::{at, now_ms};
use super::http2::*;
use super::server::Server;

/// The first number is the stream.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Event {
    /// Headers without a status of gRPC.
    Head(u32),
    Ended(u32, Code),
    Reset(u32, u32),
    Ping,
    Pong,
    /// With its reason.
    GoAway(String),
    Closed,
}

pub(crate) struct Recorder {
    socket: OwnedWriteHalf,
    events: UnboundedReceiver<(u64, Event)>,
}

impl Recorder {
    pub(crate) async fn connect(server: &Server) -> Recorder {
        let (reading, socket) = server.send([PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).await.into_split();
        let (record, events) = unbounded_channel();
        tokio::spawn(async move {
            let record = |event| _ = record.send((now_ms(), event));
            let _ = read(reading, record).await;
            record(Event::Closed);
        });
        Recorder { socket, events }
    }

    /// Errors are ignored, because the server may have closed the connection.
    pub(crate) async fn send(&mut self, frames: Vec<u8>) {
        let _ = self.socket.write_all(&frames).await;
    }

    pub(crate) async fn call(&mut self, stream: u32, path: &str, headers: &[(&str, &str)]) {
        self.send(grpc_call(stream, &grpc_head(path, headers), b"")).await;
    }

    /// All that the server does before this time.
    pub(crate) async fn events_before(mut self, time_ms: u64) -> Vec<(u64, Event)> {
        at(time_ms).await;
        std::iter::from_fn(|| self.events.try_recv().ok()).collect()
    }
}

async fn read(mut socket: OwnedReadHalf, record: impl Fn(Event)) -> io::Result<()> {
    let mut decoder = Decoder::default();
    loop {
        let (length_and_kind, flags, stream) =
            (socket.read_u32().await?, socket.read_u8().await?, socket.read_u32().await?);
        let mut payload = vec![0; length_and_kind as usize >> 8];
        socket.read_exact(&mut payload).await?;
        record(match length_and_kind as u8 {
            HEADERS => status(&mut decoder, &payload).map_or(Event::Head(stream), |code| Event::Ended(stream, code)),
            RST_STREAM => Event::Reset(stream, payload[3].into()),
            PING if flags == ACK => Event::Pong,
            PING => Event::Ping,
            GOAWAY => Event::GoAway(String::from_utf8_lossy(&payload[8..]).into_owned()),
            _ => continue,
        });
    }
}

fn status(decoder: &mut Decoder, block: &[u8]) -> Option<Code> {
    let mut code = None;
    let decoded = decoder.decode(block, |field| {
        if matches!(&field.name, Name::Header(name) if name == "grpc-status") {
            code = field.value.as_ref().map(|value| Code::from_bytes(value.as_bytes()));
        }
    });
    decoded.expect("valid headers");
    code
}
