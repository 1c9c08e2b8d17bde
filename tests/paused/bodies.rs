//! How long a client may pause within a message: in gRPC, in the JSON gateway, and on a websocket.

use axum::Router;
use axum::body::Body;
use http_body_util::BodyExt;
use lockstep_server::api::layered;
use lockstep_server::http::gateway;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tonic::{Code, Status};

use crate::util::clock::{HOUR_MS, at, now_ms, paused};
use crate::util::http2::*;
use crate::util::recorder::{Event, Recorder};
use crate::util::server::{Server, closed, slow_routes};

const MESSAGE_BYTES: usize = 1 << 20;

#[test]
fn a_call_may_pause_for_a_minute_within_a_message_and_for_ever_between_two() {
    let read =
        async |body: Body| Status::from_error(body.collect().await.expect_err("no end").into()).into_http::<Body>();
    let message = framed(0, b"abc");
    for (sent_bytes, end) in [(7, Some((119_999, Event::Ended(1, Code::DeadlineExceeded)))), (8, None)] {
        paused(async {
            let server = Server::start(layered(Router::new().fallback(read), MESSAGE_BYTES));
            let mut client = Recorder::connect(&server).await;
            client.send(frame(HEADERS, END_HEADERS, 1, &grpc_head("/etcdserverpb.Watch/Watch", &[]))).await;
            client.send(frame(DATA, 0, 1, &message[..6])).await;
            at(59_999).await;
            client.send(frame(DATA, 0, 1, &message[6..sent_bytes])).await;
            assert_eq!(client.events_before(HOUR_MS).await.first(), end.as_ref());
        });
    }
}

#[test]
fn the_gateway_waits_a_minute_for_each_byte_and_5_s_for_a_body_that_it_refuses() {
    for (path, end) in [("/v3/kv/put", (64_000, Some(400))), ("/v3/nothing", (5_000, Some(404)))] {
        paused(async {
            let server = Server::start(gateway::router(slow_routes(), MESSAGE_BYTES));
            let mut client =
                server.send(format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{{")).await;
            at(4_000).await;
            client.write_all(b"\"").await.expect("an open connection");
            assert_eq!(closed(server.get("/v3/").await).await, (4_000, Some(404)), "another client");
            assert_eq!(closed(client).await, end);
        });
    }
}

async fn open_websocket(server: &Server) -> UnixStream {
    let handshake = "GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                     Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    server.send(handshake).await
}

#[test]
fn a_websocket_may_pause_for_a_minute_within_a_frame() {
    paused(async {
        let server = Server::start(gateway::router(slow_routes(), MESSAGE_BYTES));
        let (mut socket, mut received) = (open_websocket(&server).await, Vec::new());
        at(HOUR_MS).await;
        socket.write_all(b"\x81\x89mask{").await.expect("an open connection");
        socket.read_to_end(&mut received).await.expect("an orderly end");
        assert!(received.ends_with(b"a message was not completed"), "{}", received.escape_ascii());
        assert_eq!(now_ms(), HOUR_MS + 60_000);
    });
}

#[test]
fn a_websocket_that_answers_no_ping_is_closed() {
    paused(async {
        let server = Server::start(gateway::router(slow_routes(), MESSAGE_BYTES));
        assert_eq!(closed(open_websocket(&server).await).await, (2 * HOUR_MS + 20_000, Some(101)));
    });
}
