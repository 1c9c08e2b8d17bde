//! The memory and disk space that clients can occupy are bounded. Normal clients stay below the limits, and other
//! clients are served while one client exceeds them.
//!
//! Most tests build HTTP/2 frames by hand, so they do not depend on the server's HTTP/2 library.

mod table;

use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use axum::body::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::watch_request::RequestUnion;
use lockstep::proto::etcdserverpb::*;
use prost::Message;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::{Service, ServiceExt};

use super::bystander::check_served;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::http2::*;
use crate::util::oracle::Etcd;
use crate::util::skip::soak_only;
use crate::util::wait::eventually;
use crate::util::{noise, request};

const MEGABYTE: usize = 1 << 20;

struct Server {
    cluster: Cluster,
    resident_bytes: usize,
}

impl Server {
    fn start() -> Server {
        Server::start_with(&[])
    }

    fn start_with(flags: &[&str]) -> Server {
        // The time limit of requests grows with the election timeout. A flood can take a minute on a busy machine.
        let cluster = Cluster::lockstep(1, &[&["--election-timeout=50000"], flags].concat());
        let resident_bytes = cluster.members[0].resident_bytes();
        Server { cluster, resident_bytes }
    }

    fn url(&self) -> String {
        self.cluster.members[0].client_url()
    }

    /// A client with a connection of its own.
    fn client(&self) -> Client {
        self.cluster.client(0)
    }

    /// Each round writes five megabytes and compacts the store. Returns the disk space that the store's file
    /// occupies afterwards.
    fn rewrite_and_compact(&self, rounds: usize) -> u64 {
        for _ in 0..rounds {
            (0..10).for_each(|_| _ = self.client().set("other", vec![b'y'; 500_000]));
            let status = self.client().status(StatusRequest {}).expect("a status");
            let compaction = CompactionRequest { revision: status.header.expect("a header").revision, physical: true };
            self.client().compact(compaction).expect("a compaction");
        }
        let store = self.cluster.dir().join("m0.etcd/member/snap/db");
        std::fs::metadata(store).expect("the store").blocks() * 512
    }

    /// Checks that another client is served, and that the server's memory has grown by less than `most_bytes` since
    /// its start.
    fn check_unharmed(&self, what: &str, most_bytes: usize) {
        check_served(&self.cluster.members[0], what, || self.client().set("other", "x"));
        let grown = self.cluster.members[0].resident_bytes().saturating_sub(self.resident_bytes);
        println!("{what}: resident memory grew by {} MiB", grown / MEGABYTE);
        assert!(grown < most_bytes, "{what}: {grown} bytes more");
    }

    /// Checks that another client is served beside a load, and that the server's memory has never grown by
    /// `most_bytes` until it has worked through that load.
    fn check_peak(&self, what: &str, most_bytes: usize) {
        self.check_unharmed(what, most_bytes);
        self.cluster.members[0].wait_idle();
        self.check_unharmed(what, most_bytes);
        let grown = self.cluster.members[0].peak_resident_bytes().saturating_sub(self.resident_bytes);
        assert!(grown < most_bytes, "{what}: {grown} bytes more at the peak");
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

fn gzip(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(message).expect("a vector");
    framed(1, &encoder.finish().expect("a vector"))
}

fn watch_of(key: Vec<u8>) -> WatchRequest {
    let create = WatchCreateRequest { key, ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Opens `count` streams. The client must have connected with a flow-control window of 0. Then the server cannot
/// send its responses, and the streams stay open.
fn open_streams(client: &mut Frames, count: u32) {
    let block = head("GET", "/version", &[]);
    for first in (0..count).step_by(1_000) {
        let numbers = first..count.min(first + 1_000);
        let frames = numbers.map(|nth| frame(HEADERS, END_HEADERS | END_STREAM, 2 * nth + 1, &block));
        client.send(&Vec::from_iter(frames).concat());
    }
}

#[test]
fn streams_of_one_connection_are_limited() {
    const MORE: u32 = 100;
    let server = Server::start();
    let mut client = Frames::connect(&server.url(), 0);
    let allowed = client.inspect(|state| state.settings[&MAX_CONCURRENT_STREAMS]);
    assert!((10_000..100_000).contains(&allowed), "{allowed}");
    open_streams(&mut client, allowed + MORE);
    assert!(client.wait(|state| state.resets.len() >= MORE as usize), "the other streams are refused");
    let refused: Vec<u32> = client.inspect(|state| state.resets.iter().map(|reset| reset.1).collect());
    assert_eq!(refused, vec![REFUSED_STREAM; MORE as usize]);
    server.check_unharmed("streams of one connection", 192 * MEGABYTE);
}

#[test]
fn streams_of_all_connections_are_limited_and_newcomers_served() {
    let server = Server::start();
    let hold = |_| {
        let mut client = Frames::connect(&server.url(), 0);
        open_streams(&mut client, 20_000);
        client
    };
    let clients: Vec<Frames> = (0..8).map(hold).collect();
    let member = &server.cluster.members[0];
    eventually("a refusal", || member.log().contains("too many requests and watches are open at a time"));
    server.check_unharmed("streams of all connections", 700 * MEGABYTE);
    drop(clients);
    server.client().set("k", "v");
}

#[test]
fn unread_responses_are_limited() {
    let request = RangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
    unread_responses(&[], &framed(0, &request));
}

/// The server answers these requests in another way than plain ones.
#[test]
fn unread_responses_to_compressed_requests_are_limited() {
    let Some(()) = soak_only() else { return };
    let request = RangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
    unread_responses(&[("grpc-encoding", "gzip")], &gzip(&request));
}

fn unread_responses(headers: &[(&str, &str)], message: &[u8]) {
    let server = Server::start();
    // Data that cannot be compressed. The answer to a compressed request is compressed, too.
    server.client().set("k", noise(200_000));
    let mut client = Frames::connect(&server.url(), 0);
    let block = grpc_head("/etcdserverpb.KV/Range", headers);
    for nth in 0..1_500 {
        let stream = 2 * nth + 1;
        client.send(&frame(HEADERS, END_HEADERS, stream, &block));
        client.send(&frame(DATA, END_STREAM, stream, message));
    }
    server.cluster.members[0].wait_idle();
    // Without a limit, these responses would take 300 MB.
    server.check_unharmed("unread answers", 192 * MEGABYTE);
    // The unread responses do not prevent the store from reusing space in its file.
    let taken = server.rewrite_and_compact(8);
    assert!(taken < 24 << 20, "{taken} bytes for some hundred kilobytes");
    // When the client reads, it receives all responses.
    let window = |stream| frame(WINDOW_UPDATE, 0, stream, &(1u32 << 20).to_be_bytes());
    let windows: Vec<u8> = (0..1_500).flat_map(|nth| window(2 * nth + 1)).collect();
    client.send(&windows);
    let is_read = |state: &State| state.data.len() == 1_500 && state.data.values().all(|data| data.len() > 200_000);
    // Nothing arrives while the server compresses a batch of responses.
    let is_read = (0..4).any(|_| client.wait(is_read));
    let ending = client.inspect(|state| (state.data.len(), state.resets.len(), state.is_closed, state.goaway.clone()));
    assert!(is_read, "{ending:?}");
}

/// A range response that is still being sent holds a view, and a view keeps compacted rows in the store. So the
/// server releases such a view after 30 s.
#[test]
fn a_client_that_stalls_within_a_long_range_does_not_make_the_store_grow() {
    let Some(()) = soak_only() else { return };
    const LONGER_THAN_A_VIEW_IS_HELD: Duration = Duration::from_secs(31);
    let server = Server::start();
    (0..40).for_each(|nth| _ = server.client().set(format!("k{nth}"), vec![b'x'; 500_000]));
    let mut client = Frames::connect(&server.url(), 0);
    let request = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }.encode_to_vec();
    client.send(&frame(HEADERS, END_HEADERS, 1, &grpc_head("/etcdserverpb.KV/RangeStream", &[])));
    client.send(&frame(DATA, END_STREAM, 1, &framed(0, &request)));
    std::thread::sleep(LONGER_THAN_A_VIEW_IS_HELD);
    let taken = server.rewrite_and_compact(20);
    assert!(taken < 80 << 20, "{taken} bytes for 25 megabytes");
    // When the client enlarges its window, the response continues where it stopped.
    client.send(&frame(WINDOW_UPDATE, 0, 1, &(1u32 << 30).to_be_bytes()));
    let read = |state: &State| state.data.get(&1).map_or(0, Vec::len);
    assert!(
        client.wait(|state| read(state) > 20_000_000),
        "{:?}",
        client.inspect(|state| (read(state), state.goaway.clone()))
    );
}

/// A client creates watches on one stream, each with a key of one megabyte. Watches that exceed the connection's
/// memory budget are refused, the other watches of the stream continue, and the responses have the order of the
/// requests.
#[test]
fn a_watch_beyond_the_limit_is_refused_and_the_others_continue() {
    const COUNT: usize = 300;
    let server = Server::start();
    runtime().block_on(async {
        let endpoint = Endpoint::from_shared(server.url()).expect("a URL");
        let mut client = WatchClient::new(endpoint.connect().await.expect("a connection"));
        let (requests, requested) = tokio::sync::mpsc::channel(1);
        let requested = tokio_stream::wrappers::ReceiverStream::new(requested);
        requests.send(watch_of(b"k".to_vec())).await.expect("a stream");
        let mut watch = client.watch(requested).await.expect("a stream").into_inner();
        let mut refused = Vec::new();
        for nth in 0..=COUNT {
            let answer = watch.message().await.expect("a stream").expect("an answer");
            assert!(answer.created, "{answer:?}");
            if answer.canceled {
                assert_eq!((answer.watch_id, &*answer.cancel_reason), (-1, "etcdserver: too many requests"));
                refused.push(nth);
            }
            requests.send(watch_of(vec![b'x'; MEGABYTE])).await.expect("a stream");
        }
        assert!((10..COUNT / 2).contains(&refused.len()) && refused[0] > COUNT / 2, "{refused:?}");
        // Canceling a watch frees its memory, so a new watch is accepted.
        let last = watch.message().await.expect("a stream").expect("an answer");
        assert!(last.canceled, "{last:?}");
        for watch_id in 1..=2 {
            let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
            requests.send(WatchRequest { request_union: Some(cancel) }).await.expect("a stream");
            let canceled = watch.message().await.expect("a stream").expect("an answer");
            assert_eq!((canceled.canceled, canceled.watch_id), (true, watch_id));
        }
        requests.send(watch_of(vec![b'x'; MEGABYTE])).await.expect("a stream");
        let fits = watch.message().await.expect("a stream").expect("an answer");
        assert!(fits.created && !fits.canceled, "{fits:?}");
        tokio::task::block_in_place(|| _ = server.client().set("k", "v"));
        let event = watch.message().await.expect("a stream").expect("an event");
        assert_eq!((event.watch_id, event.events.len()), (0, 1));
    });
}

#[test]
fn headers_of_waiting_requests_are_limited() {
    let server = Server::start();
    let mut client = Frames::connect(&server.url(), 65_535);
    let long = "x".repeat(11_500);
    let block = grpc_head("/etcdserverpb.KV/Range", &[("token", &long)]);
    for nth in 0..11_500 {
        client.send(&frame(HEADERS, END_HEADERS, 2 * nth + 1, &block));
    }
    server.check_unharmed("headers", 192 * MEGABYTE);
}

/// While the member is paused, a client cancels many requests. The member must not close the connection for this,
/// and a watch on the same connection must continue.
#[test]
fn a_pause_ends_no_connection() {
    let server = Server::start();
    let mut client = Frames::connect(&server.url(), 65_535);
    client.send(&frame(HEADERS, END_HEADERS, 1, &grpc_head("/etcdserverpb.Watch/Watch", &[])));
    client.send(&frame(DATA, 0, 1, &framed(0, &watch_of(b"k".to_vec()).encode_to_vec())));
    let response = |client: &Frames, nth| {
        assert!(client.wait(|state| messages(state).count() > nth), "the watch is open");
        client.inspect(|state| WatchResponse::decode(messages(state).nth(nth).expect("as above"))).expect("a response")
    };
    assert!(response(&client, 0).created);
    let member = &server.cluster.members[0];
    member.signal(libc::SIGSTOP);
    let (block, get) = (grpc_head("/etcdserverpb.KV/Range", &[]), request::get("k").encode_to_vec());
    let streams = || (3..).step_by(2).take(60);
    streams().for_each(|stream| client.send(&grpc_call(stream, &block, &get)));
    streams().for_each(|stream| client.send(&frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes())));
    client.send(&frame(PING, 0, 0, b"lockstep"));
    member.signal(libc::SIGCONT);
    assert!(client.wait(|state| state.pongs == 1), "the connection is open after the last cancellation");
    server.client().set("k", "v");
    assert_eq!(response(&client, 1).events.len(), 1);
}

/// The complete messages that have arrived on the first stream.
fn messages(state: &State) -> impl Iterator<Item = &[u8]> {
    let mut rest = state.data.get(&1).map_or(&[][..], Vec::as_slice);
    std::iter::from_fn(move || {
        let ([_, length @ ..], body) = rest.split_first_chunk::<5>()?;
        let (message, after) = body.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        rest = after;
        Some(message)
    })
}

/// Kubernetes has thousands of watches on one connection. In this test, each watch has a stream of its own.
#[test]
fn thousands_of_watch_streams_on_one_connection_are_served() {
    const COUNT: u32 = 5_000;
    let server = Server::start();
    let mut client = Frames::connect(&server.url(), 65_535);
    let block = grpc_head("/etcdserverpb.Watch/Watch", &[]);
    let create = framed(0, &watch_of(b"k".to_vec()).encode_to_vec());
    for stream in (0..COUNT).map(|nth| 2 * nth + 1) {
        client.send(&frame(HEADERS, END_HEADERS, stream, &block));
        assert_eq!(client.send_data(stream, std::iter::once(create.clone())), 1, "{stream}");
    }
    let longer_than = |bytes: usize| {
        move |state: &State| state.data.len() == COUNT as usize && state.data.values().all(|data| data.len() > bytes)
    };
    assert!(client.wait(longer_than(0)), "{:?}", client.inspect(|state| (state.data.len(), state.goaway.clone())));
    server.client().set("k", vec![b'v'; 1_000]);
    assert!(client.wait(longer_than(1_000)), "an event for each");
    server.check_unharmed("5,000 watch streams", 96 * MEGABYTE);
}

/// gRPC clients send each message in an HTTP/2 frame of its own, and may send many messages before they read a
/// response. The server must answer all of them.
#[test]
fn bursts_on_one_stream_are_answered() {
    const COUNT: usize = 100_000;
    const ALL: u32 = 1 << 30;
    let server = Server::start();
    let keep_alive = |nth: usize| LeaseKeepAliveRequest { id: 0x7000_0000_0000_0000 + nth as i64 }.encode_to_vec();
    let watch_one = |_: usize| watch_of(b"k".to_vec()).encode_to_vec();
    let watch = |nth: usize| watch_of(format!("/registry/pods/{nth}").into_bytes()).encode_to_vec();
    let lease = ("/etcdserverpb.Lease/LeaseKeepAlive", &keep_alive as &dyn Fn(usize) -> Vec<u8>, ALL);
    let watches = "/etcdserverpb.Watch/Watch";
    // `window` is the client's flow-control window: how many bytes of responses the server may send before the
    // client has sent all messages.
    for (path, message, window) in [lease, (watches, &watch_one, 0), (watches, &watch, ALL)] {
        let mut client = Frames::connect(&server.url(), window);
        client.send(&frame(HEADERS, END_HEADERS, 1, &grpc_head(path, &[])));
        let sent = client.send_data(1, (0..COUNT).map(|nth| framed(0, &message(nth))));
        if window == 0 {
            client.send(&frame(WINDOW_UPDATE, 0, 1, &ALL.to_be_bytes()));
        }
        eventually(&format!("{path} answers {sent} messages"), || {
            let (count, goaway) = client.inspect(|state| (messages(state).count(), state.goaway.clone()));
            assert_eq!(goaway, None, "{path}: after {count} answers");
            if count == COUNT { Ok(()) } else { Err(count) }
        });
    }
    server.check_unharmed("100,000 watches", 192 * MEGABYTE);
}

/// Sends a call. Returns the headers, the encoded messages and the status of the response. If `most` is
/// `usize::MAX`, the whole response is read. Otherwise the request stays open, and the response is read only until
/// `most` bytes have arrived.
async fn call(channel: &mut Channel, path: &str, encoding: &str, body: Vec<u8>, most: usize) -> Answer {
    let ends = most == usize::MAX;
    let sent = tokio_stream::iter([Ok::<_, Status>(Frame::data(Bytes::from(body)))]);
    let later = tokio_stream::iter((!ends).then_some(())).then(|()| std::future::pending());
    let request = http::Request::post(format!("http://localhost{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-encoding", encoding)
        .body(tonic::body::Body::new(StreamBody::new(sent.chain(later))))
        .expect("a request");
    let response = channel.ready().await.expect("a connection").call(request).await.expect("an answer");
    let (head, mut body) = response.into_parts();
    let (mut data, mut status) = (Vec::new(), Status::from_header_map(&head.headers));
    while data.len() < most
        && let Some(frame) = body.frame().await
    {
        match frame.expect("a frame").into_data() {
            Ok(bytes) => data.extend(bytes),
            Err(trailers) => status = trailers.trailers_ref().and_then(Status::from_header_map),
        }
    }
    Answer { headers: head.headers, data, status }
}

struct Answer {
    headers: HeaderMap,
    data: Vec<u8>,
    status: Option<Status>,
}

impl Answer {
    fn end(&self) -> (Code, &str) {
        self.status.as_ref().map_or((Code::Ok, ""), |status| (status.code(), status.message()))
    }

    /// Decompresses the first message.
    fn inflated(&self) -> Vec<u8> {
        assert_eq!(self.headers["grpc-encoding"], "gzip");
        let [flag, length @ ..] = self.data.first_chunk::<5>().expect("a message");
        assert_eq!(*flag, 1);
        let mut message = Vec::new();
        let compressed = &self.data[5..][..u32::from_be_bytes(*length) as usize];
        GzDecoder::new(compressed).read_to_end(&mut message).expect("gzip");
        message
    }
}

/// A request with the header `grpc-encoding: gzip` gets a compressed response, even if its own message is not
/// compressed. A message that cannot be decompressed gets the same status code as from etcd.
#[test]
fn compressed_messages_are_answered_as_by_etcd() {
    const RANGE: &str = "/etcdserverpb.KV/Range";
    let get = RangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
    let long = RangeRequest { key: vec![0; 3_000_000].into(), ..Default::default() }.encode_to_vec();
    let faults = [
        (
            "gzip",
            gzip(&long),
            Code::ResourceExhausted,
            "grpc: received message after decompression larger than max 2097152",
        ),
        ("gzip", framed(1, b"nonsense"), Code::Internal, "grpc: failed to decompress the message: "),
        ("identity", gzip(&get), Code::Internal, ""),
        (
            "snappy",
            framed(1, &get),
            Code::Unimplemented,
            "grpc: Decompressor is not installed for grpc-encoding \"snappy\"",
        ),
    ];
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V35)] {
        let Some(cluster) = Cluster::start(kind, 1) else { return };
        runtime().block_on(async {
            let endpoint = Endpoint::from_shared(cluster.members[0].client_url()).expect("a URL");
            let mut channel = endpoint.connect().await.expect("a connection");
            let put = PutRequest { key: "k".into(), value: vec![b'v'; 100_000].into(), ..Default::default() };
            let answer =
                call(&mut channel, "/etcdserverpb.KV/Put", "gzip", gzip(&put.encode_to_vec()), usize::MAX).await;
            assert_eq!(answer.end(), (Code::Ok, ""), "{kind:?}");
            for body in [gzip(&get), framed(0, &get)] {
                let answer = call(&mut channel, RANGE, "gzip", body, usize::MAX).await;
                let range = RangeResponse::decode(&answer.inflated()[..]).expect("an answer");
                assert_eq!((range.kvs.len(), range.kvs[0].value.len()), (1, 100_000), "{kind:?}");
            }
            let answer = call(&mut channel, RANGE, "identity", framed(0, &get), usize::MAX).await;
            assert_eq!((answer.data[0], answer.headers.get("grpc-encoding")), (0, None), "{kind:?}");
            let create = gzip(&watch_of(b"k".to_vec()).encode_to_vec());
            let answer = call(&mut channel, "/etcdserverpb.Watch/Watch", "gzip", create, 1).await;
            assert!(WatchResponse::decode(&answer.inflated()[..]).expect("an answer").created, "{kind:?}");
            for (encoding, body, code, text) in &faults {
                let answer = call(&mut channel, RANGE, encoding, body.clone(), usize::MAX).await;
                assert_eq!(answer.end().0, *code, "{kind:?}: {:?}", answer.end());
                assert!(kind != Kind::Lockstepd || answer.end().1.starts_with(text), "{:?}", answer.end());
            }
        });
    }
}

/// A client sends watch requests that have about 2 kB compressed and 1.9 MB decompressed: first 200 requests, each
/// on a stream of its own, and then 1,000 requests on one stream. The server must not keep all of them in memory.
#[test]
fn messages_that_inflate_are_limited() {
    let server = Server::start();
    let create = gzip(&watch_of(vec![0; 1_900_000]).encode_to_vec());
    assert!(create.len() < 4_000);
    let block = grpc_head("/etcdserverpb.Watch/Watch", &[("grpc-encoding", "gzip")]);
    let mut client = Frames::connect(&server.url(), 65_535);
    for nth in 0..200 {
        client.send(&frame(HEADERS, END_HEADERS, 2 * nth + 1, &block));
        client.send(&frame(DATA, 0, 2 * nth + 1, &create));
    }
    server.check_peak("on a stream each", 256 * MEGABYTE);
    drop(client);
    let mut client = Frames::connect(&server.url(), 65_535);
    client.send(&frame(HEADERS, END_HEADERS, 1, &block));
    for _ in 0..1_000 {
        client.send(&frame(DATA, 0, 1, &create));
    }
    server.check_peak("on one stream", 640 * MEGABYTE);
}
