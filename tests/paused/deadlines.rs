//! `grpc-timeout`: when the server ends a call that its client does not cancel.

use std::sync::Arc;

use axum::Router;
use lockstep_server::http::gateway;
use tokio::sync::Mutex;
use tonic::Code::DeadlineExceeded;

use crate::util::clock::{HOUR_MS, at, now_ms, paused};
use crate::util::http2::*;
use crate::util::recorder::Event::{self, Ended, Head, Reset};
use crate::util::recorder::Recorder;
use crate::util::server::{Server, closed, slow_routes};

/// Sends calls with a path and a timeout each, on the streams 1, 3, 5 and so on.
fn events(calls: &[(&str, &str)]) -> Vec<(u64, Event)> {
    paused(async {
        let server = Server::start(slow_routes());
        let mut client = Recorder::connect(&server).await;
        for (stream, (path, limit)) in (1..).step_by(2).zip(calls) {
            client.call(stream, path, &[("grpc-timeout", limit)]).await;
        }
        client.events_before(HOUR_MS + 1).await
    })
}

fn late((time_ms, stream): (u64, u32)) -> (u64, Event) {
    (time_ms, Ended(stream, DeadlineExceeded))
}

#[test]
fn calls_end_in_the_order_of_their_deadlines() {
    let limits = ["1H", "2S", "99999999H", "3M", "500m", "50000000n", "100000u", "0n"];
    let ends = [(0, 15), (50, 11), (100, 13), (500, 9), (2_000, 3), (180_000, 7), (HOUR_MS, 1)];
    assert_eq!(events(&limits.map(|limit| ("/never", limit))), ends.map(late));
}

#[test]
fn a_connection_looks_for_late_calls_every_20_ms_at_most() {
    let calls = ["100m", "101m", "141m"].map(|limit| ("/never", limit));
    assert_eq!(events(&calls), [(100, 1), (120, 3), (141, 5)].map(late));
}

#[test]
fn only_a_complete_answer_beats_the_deadline() {
    assert_eq!(events(&[("/at/499", "500m")]), [(499, Head(1))]);
    assert_eq!(events(&[("/at/501", "500m")]), [late((500, 1))]);
    assert_eq!(events(&[("/begun", "500m")]), [(0, Head(1)), (500, Reset(1, CANCEL))]);
}

#[test]
fn the_time_runs_from_the_head_of_a_call_and_not_for_a_page() {
    paused(async {
        let server = Server::start(slow_routes());
        let mut client = Recorder::connect(&server).await;
        let limit = [("grpc-timeout", "1S")];
        client.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, &head("GET", "/at/9000", &limit))).await;
        at(5_000).await;
        client.send(frame(HEADERS, END_HEADERS, 3, &grpc_head("/never", &limit))).await;
        at(5_900).await;
        client.send(frame(DATA, END_STREAM, 3, &framed(0, b""))).await;
        assert_eq!(client.events_before(HOUR_MS).await, [late((6_000, 3)), (9_000, Head(1))]);
    });
}

#[test]
fn a_late_call_releases_what_it_holds() {
    paused(async {
        let lock = Arc::new(Mutex::new(()));
        let shared = lock.clone();
        let server = Server::start(Router::new().fallback(async move || {
            let _held = shared.lock().await;
            at(HOUR_MS).await;
        }));
        let mut client = Recorder::connect(&server).await;
        client.call(1, "/lock", &[("grpc-timeout", "2S")]).await;
        at(1).await;
        drop(lock.lock().await);
        assert_eq!(now_ms(), 2_000);
    });
}

#[test]
fn the_gateway_has_the_same_deadline() {
    paused(async {
        let server = Server::start(gateway::router(slow_routes(), 1 << 20));
        let request = "POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nConnection: close\r\nGrpc-Timeout: 3S\r\n\r\n";
        assert_eq!(closed(server.send(request).await).await, (3_000, Some(504)));
    });
}
