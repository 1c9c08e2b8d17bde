//! HTTP/2 pings on the client port, and gRPC streams that require a leader, compared with a real etcd 3.5.1.
//!
//! A client that pings too often gets the same GOAWAY as from etcd, and a client that respects the limit gets none.
//! A client that does not answer the server's pings is disconnected. `tests/paused/pings.rs` has the times.

use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::lease_client::LeaseClient;
use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::watch_request::RequestUnion;
use lockstep::proto::etcdserverpb::*;
use lockstep_host::net::acceptor::Acceptor;
use lockstep_host::net::dialer::{Address, Dialer};
use lockstep_host::net::stream::Stream;
use lockstep_host::net::tls::Protocol;
use prost::Message;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use crate::util::cluster::{Cluster, Kind};
use crate::util::http2::*;
use crate::util::oracle::Etcd;
use crate::util::parallel::at_once;
use crate::util::wait::{PATIENCE, eventually_async};

fn create_watch() -> WatchRequest {
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Pings until the server sends a GOAWAY, at most `count` times. Returns the number of answered pings, and the
/// GOAWAY's payload.
fn pings(url: &str, with_stream: bool, pause_ms: u64, count: usize) -> (usize, Option<Vec<u8>>) {
    let mut client = Frames::connect(url, 65_535);
    if with_stream {
        client.send(&frame(HEADERS, END_HEADERS, 1, &grpc_head("/etcdserverpb.Watch/Watch", &[])));
        client.send(&frame(DATA, 0, 1, &framed(0, &create_watch().encode_to_vec())));
        // A server that sends data forgets the earlier pings, so the answer must not come between them.
        assert!(client.wait(|state| state.data.contains_key(&1)), "the watch is created");
    }
    for answered in 0..count {
        client.send(&frame(PING, 0, 0, b"lockstep"));
        assert!(client.wait(|state| state.pongs > answered || state.goaway.is_some()), "after {answered} pings");
        if client.inspect(|state| state.goaway.is_some()) {
            assert!(client.wait(|state| state.is_closed), "the connection stays open");
            break;
        }
        std::thread::sleep(Duration::from_millis(pause_ms));
    }
    client.inspect(|state| (state.pongs, state.goaway.clone()))
}

#[test]
fn too_many_pings_as_etcd() {
    let start = |flag| Some([Cluster::lockstep(1, &[flag]), Cluster::start_with(Kind::Etcd(Etcd::V35), 1, &[flag])?]);
    let Some(lenient) = start("--grpc-keepalive-min-time=200ms") else { return };
    let Some(strict) = start("--grpc-keepalive-min-time=1h") else { return };
    // Each case: the servers, whether a stream is open, pause between pings in ms, number of pings, and whether a
    // GOAWAY is expected. A longer pause changes no result.
    for (servers, with_stream, pause_ms, count, is_too_much) in [
        (&lenient, false, 10, 10, true),
        (&lenient, false, 300, 10, true),
        (&strict, true, 10, 10, true),
        (&lenient, true, 300, 8, false),
        (&strict, true, 0, 3, false),
    ] {
        let [a, b] = servers.each_ref().map(|c| pings(&c.members[0].client_url(), with_stream, pause_ms, count));
        // In etcd, it is a race whether the last ping is answered before the GOAWAY, so the counts may differ by
        // one.
        assert!(a.0.abs_diff(b.0) <= 1 && a.1 == b.1, "{with_stream} {pause_ms}: ours {a:?}, etcd's {b:?}");
        assert_eq!(a.1.is_some(), is_too_much, "{with_stream} {pause_ms}: {a:?}");
        if let Some(why) = a.1 {
            assert_eq!(&why[4..], b"\0\0\0\x0btoo_many_pings");
        }
    }
}

#[test]
fn silent_clients_are_pinged_and_dropped_as_by_etcd() {
    const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
    let flags = ["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=1s"];
    let servers = [Kind::Lockstepd, Kind::Etcd(Etcd::V35)].map(|kind| Cluster::start_with(kind, 1, &flags));
    let [Some(ours), Some(theirs)] = servers else { return };
    for cluster in [&ours, &theirs] {
        let began = Instant::now();
        let client = Frames::connect(&cluster.members[0].client_url(), 65_535);
        assert!(client.wait(|state| !state.pings.is_empty()), "{:?}: a ping comes first", cluster.kind);
        let pinged = began.elapsed();
        assert!(client.wait(|state| state.is_closed), "{:?}: a silent client stays", cluster.kind);
        let ended = began.elapsed();
        assert!(pinged >= Duration::from_secs(1) && ended >= Duration::from_secs(2), "{pinged:?}, {ended:?}");
        assert!(ended < DEFAULT_TIMEOUT, "{:?}: the flag has no effect", cluster.kind);
    }
}

/// The timeout is far longer than a test waits for a frame.
#[test]
fn clients_that_answer_are_pinged_at_the_interval_as_by_etcd() {
    let flags = ["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=10m"];
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        let Some(cluster) = Cluster::start_with(kind, 1, &flags) else { return };
        let mut client = Frames::connect(&cluster.members[0].client_url(), 65_535);
        for nth in 0..2 {
            assert!(client.wait(|state| state.pings.len() > nth), "{kind:?}: ping {nth}");
            client.send(&frame(PING, ACK, 0, &client.inspect(|state| state.pings[nth].clone())));
        }
    }
}

/// Members, proxies and clients get all their connections from these two.
#[tokio::test]
async fn the_kernel_probes_accepted_and_dialed_connections_after_30_s() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = Address::of(&listener.local_addr().expect("its address").to_string(), false);
    let dialed = Dialer::default().dial(&address, Protocol::Http1).await.expect("a connection");
    let accepted = Acceptor::from(listener).accept().await.expect("a client").open().await.expect("a connection");
    for stream in [dialed, accepted] {
        let Stream::Tcp(socket) = &stream else { panic!("a TCP connection") };
        let option = |level, name| {
            let (mut value, mut length): (libc::c_int, libc::socklen_t) = (0, 4);
            // SAFETY: getsockopt writes at most `length` bytes into `value`.
            unsafe { libc::getsockopt(socket.as_raw_fd(), level, name, (&raw mut value).cast(), &mut length) };
            value
        };
        assert_eq!(option(libc::SOL_SOCKET, libc::SO_KEEPALIVE), 1);
        let times = [libc::TCP_KEEPIDLE, libc::TCP_KEEPINTVL, libc::TCP_KEEPCNT];
        assert_eq!(times.map(|name| option(libc::IPPROTO_TCP, name)), [30, 15, 9]);
    }
}

/// A stream that stays open after its one message.
fn streaming<T>(message: T, wants_leader: bool) -> Request<impl tokio_stream::Stream<Item = T>> {
    let mut request = Request::new(tokio_stream::once(message).chain(tokio_stream::pending()));
    if wants_leader {
        request.metadata_mut().insert("hasleader", "true".parse().expect("plain text"));
    }
    request
}

/// Opens a stream of lease keep-alives and a watch stream, and reads the first answer of each.
async fn open_streams(
    channel: &Channel,
    wants_leader: bool,
) -> Result<(Streaming<LeaseKeepAliveResponse>, Streaming<WatchResponse>), Status> {
    let mut leases = LeaseClient::new(channel.clone());
    let id = leases.lease_grant(LeaseGrantRequest { ttl: 3_600, id: 0 }).await?.into_inner().id;
    let mut kept = leases.lease_keep_alive(streaming(LeaseKeepAliveRequest { id }, wants_leader)).await?.into_inner();
    kept.message().await?.expect("an answer");
    let mut watched =
        WatchClient::new(channel.clone()).watch(streaming(create_watch(), wants_leader)).await?.into_inner();
    watched.message().await?.expect("an answer");
    Ok((kept, watched))
}

#[test]
fn streams_that_require_a_leader_end_without_one() {
    at_once([Kind::Lockstepd, Kind::Etcd(Etcd::V35)], |kind| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let Some(mut cluster) = Cluster::start_with(kind, 3, &["--election-timeout=1000"]) else { return };
        runtime.block_on(async {
            let channel = Endpoint::from_shared(cluster.members[0].client_url()).expect("a URL").connect_lazy();
            let mut plain = eventually_async("a leader", async || open_streams(&channel, false).await).await;
            let mut wanting = eventually_async("a leader", async || open_streams(&channel, true).await).await;
            cluster.members[1].kill();
            cluster.members[2].kill();
            let ends = async { [wanting.0.message().await.err(), wanting.1.message().await.err()] };
            for end in timeout(PATIENCE, ends).await.expect("the streams end") {
                let end = end.expect("an error");
                assert_eq!((end.code(), end.message()), (Code::Unavailable, "etcdserver: no leader"), "{kind:?}");
            }
            // Those streams have ended after three election timeouts without a leader. The others outlast four more.
            tokio::select! {
            end = plain.0.message() => panic!("{kind:?}: {end:?}"),
            end = plain.1.message() => panic!("{kind:?}: {end:?}"),
            () = tokio::time::sleep(Duration::from_secs(4)) => {}
            }
        });
    });
}
