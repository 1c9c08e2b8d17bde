//! HTTP/2 pings on the client port, and gRPC streams that require a leader, compared with a real etcd 3.5.1.
//!
//! A client that pings too often gets the same GOAWAY as from etcd, and a client that respects the limit gets none.
//! A client that does not answer the server's pings is disconnected.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use lockstep::net::acceptor::Acceptor;
use lockstep::net::dialer::{Address, Dialer};
use lockstep::net::stream::Stream;
use lockstep::net::tls::Protocol;
use lockstep::proto::etcdserverpb::lease_client::LeaseClient;
use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::watch_request::RequestUnion;
use lockstep::proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest};
use tokio_stream::StreamExt;
use tonic::{Code, Request, Status};

use crate::util::cluster::{Cluster, Kind};
use crate::util::http2::*;
use crate::util::oracle::Etcd;
use crate::util::parallel::at_once;

/// An HTTP/2 connection that answers no frame by itself.
struct Bare(TcpStream);

impl Bare {
    fn connect(url: &str) -> Bare {
        let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the server accepts");
        stream.set_nodelay(true).expect("a socket");
        let hello = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
        stream.write_all(&hello).expect("a preface");
        let mut bare = Bare(stream);
        while bare.next(Duration::from_secs(5)).expect("an open connection").expect("settings").0 != SETTINGS {}
        bare.0.write_all(&frame(SETTINGS, ACK, 0, &[])).expect("an open connection");
        bare
    }

    /// Opens a stream of the `Watch` method, without sending a request on it.
    fn open_stream(&mut self) {
        let mut block = vec![0x83, 0x86];
        for (name, value) in [
            (":path", "/etcdserverpb.Watch/Watch"),
            (":authority", "localhost"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ] {
            block.extend([0, name.len() as u8]);
            block.extend(name.as_bytes());
            block.push(value.len() as u8);
            block.extend(value.as_bytes());
        }
        self.0.write_all(&frame(HEADERS, END_HEADERS, 1, &block)).expect("an open connection");
        // After opening the stream, the server sends some frames. Whenever it has sent frames, it forgets how often
        // the client has pinged too soon. So read these frames now: if they came between the test's pings, they
        // would delay the GOAWAY.
        while self.next(Duration::from_millis(300)).expect("an open connection").is_some() {}
    }

    /// Reads the next frame: kind, flags, payload. Returns `None` if no frame arrives in time, and an error if the
    /// connection has ended.
    fn next(&mut self, limit: Duration) -> Result<Option<(u8, u8, Vec<u8>)>, ErrorKind> {
        self.0.set_read_timeout(Some(limit)).expect("a socket");
        let mut head = [0; 9];
        match self.0.read_exact(&mut head) {
            Ok(()) => {}
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return Ok(None),
            Err(e) => return Err(e.kind()),
        }
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        self.0.read_exact(&mut payload).map_err(|e| e.kind())?;
        Ok(Some((head[3], head[4], payload)))
    }

    /// Sends a ping, and waits for the result.
    fn ping(&mut self) -> Pinged {
        if self.0.write_all(&frame(PING, 0, 0, b"lockstep")).is_err() {
            return Pinged::Closed;
        }
        loop {
            match self.next(Duration::from_secs(5)) {
                Ok(Some((PING, ACK, _))) => return Pinged::Answered,
                Ok(Some((GOAWAY, _, payload))) => return Pinged::GoAway(payload),
                Ok(Some(_)) => {}
                Ok(None) => return Pinged::Ignored,
                Err(_) => return Pinged::Closed,
            }
        }
    }
}

#[derive(Debug, PartialEq)]
enum Pinged {
    Answered,
    GoAway(Vec<u8>),
    Ignored,
    Closed,
}

/// Pings until the server sends a GOAWAY, at most `count` times. Returns the number of answered pings, and the
/// GOAWAY's payload.
fn pings(url: &str, with_stream: bool, pause_ms: u64, count: usize) -> (usize, Option<Vec<u8>>) {
    let mut bare = Bare::connect(url);
    if with_stream {
        bare.open_stream();
    }
    for answered in 0..count {
        match bare.ping() {
            Pinged::Answered => std::thread::sleep(Duration::from_millis(pause_ms)),
            Pinged::GoAway(why) => {
                // After the GOAWAY, the server closes the connection.
                while let Ok(Some(_)) = bare.next(Duration::from_secs(3)) {}
                assert!(bare.next(Duration::from_secs(3)).is_err(), "the connection stays open");
                return (answered, Some(why));
            }
            other => panic!("after {answered} pings: {other:?}"),
        }
    }
    (count, None)
}

#[test]
fn too_many_pings_as_etcd() {
    let flags = ["--grpc-keepalive-min-time=200ms"];
    let servers = [Kind::Lockstepd, Kind::Etcd(Etcd::V35)].map(|kind| Cluster::start_with(kind, 1, &flags));
    let [Some(ours), Some(theirs)] = servers else { return };
    // Each case: whether a stream is open, pause between pings in ms, number of pings, and whether a GOAWAY is
    // expected.
    for (with_stream, pause_ms, count, is_too_much) in [
        (false, 10, 10, true),
        (false, 300, 10, true),
        (true, 10, 10, true),
        (true, 300, 8, false),
        (true, 0, 3, false),
    ] {
        let [a, b] = [&ours, &theirs].map(|c| pings(&c.members[0].client_url(), with_stream, pause_ms, count));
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
    let flags = ["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=1s"];
    let servers = [Kind::Lockstepd, Kind::Etcd(Etcd::V35)].map(|kind| Cluster::start_with(kind, 1, &flags));
    let [Some(ours), Some(theirs)] = servers else { return };
    for cluster in [&ours, &theirs] {
        let mut bare = Bare::connect(&cluster.members[0].client_url());
        let began = Instant::now();
        let mut pinged = None;
        let ended = loop {
            match bare.next(Duration::from_secs(10)) {
                Ok(Some((PING, 0, _))) => pinged = pinged.or(Some(began.elapsed())),
                Ok(Some(_)) => {}
                Ok(None) => panic!("{:?}: a silent client stays", cluster.kind),
                Err(_) => break began.elapsed(),
            }
        };
        let pinged = pinged.expect("a ping came first");
        println!("{:?}: pinged after {pinged:?}, dropped after {ended:?}", cluster.kind);
        assert!(pinged > Duration::from_millis(800) && pinged < Duration::from_secs(4), "{pinged:?}");
        assert!(ended > Duration::from_millis(1_600) && ended < Duration::from_secs(8), "{ended:?}");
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

fn wanting_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().expect("plain text"));
    request
}

/// Opens a stream of lease keep-alives and a watch stream to one member, and kills the two other members. Returns
/// the status with which each stream ends, or `None` for a stream that stays open.
async fn ends(cluster: &mut Cluster, wants_leader: bool) -> [Option<Status>; 2] {
    let url = cluster.members[0].client_url();
    let channel = tonic::transport::Endpoint::from_shared(url).expect("a URL").connect().await.expect("a connection");
    let mut leases = LeaseClient::new(channel.clone());
    let lease = leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.expect("a lease").into_inner();
    let plain_or = |wanted| if wants_leader { wanted } else { Request::new(()) };
    let metadata = plain_or(wanting_leader(())).into_parts().0;
    let keep = tokio_stream::iter([LeaseKeepAliveRequest { id: lease.id }]).chain(tokio_stream::pending());
    let keep = Request::from_parts(metadata.clone(), Default::default(), keep);
    let mut kept = leases.lease_keep_alive(keep).await.expect("a stream").into_inner();
    kept.message().await.expect("no error").expect("an answer");
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let watch = tokio_stream::iter([create]).chain(tokio_stream::pending());
    let watch = Request::from_parts(metadata, Default::default(), watch);
    let mut watched = WatchClient::new(channel).watch(watch).await.expect("a stream").into_inner();
    watched.message().await.expect("no error").expect("an answer");
    cluster.members[1].kill();
    cluster.members[2].kill();
    // The leader steps down within an election timeout. The streams end after three more election timeouts without
    // a leader.
    let limit = Duration::from_secs(if wants_leader { 30 } else { 8 });
    let kept = tokio::time::timeout(limit, kept.message()).await;
    let watched = tokio::time::timeout(limit, watched.message()).await;
    let status = |ended: Result<Status, _>| ended.ok();
    [kept.map(|end| end.expect_err("an error")), watched.map(|end| end.expect_err("an error"))].map(status)
}

#[test]
fn streams_that_require_a_leader_end_without_one() {
    let cases = [Kind::Lockstepd, Kind::Etcd(Etcd::V35)].into_iter().flat_map(|kind| [(kind, true), (kind, false)]);
    at_once(cases, |(kind, wants_leader)| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let Some(mut cluster) = Cluster::start(kind, 3) else { return };
        let ended = runtime.block_on(ends(&mut cluster, wants_leader));
        let ended = ended.map(|end| end.map(|status| (status.code(), status.message().to_owned())));
        println!("{kind:?}, wants a leader: {wants_leader}: {ended:?}");
        let expected = wants_leader.then(|| (Code::Unavailable, "etcdserver: no leader".to_owned()));
        assert_eq!(ended, [expected.clone(), expected], "{kind:?}");
    });
}
