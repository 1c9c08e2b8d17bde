//! Reaches each limit of the table "Limits for clients" in `docs/reference/limits.md`. These rows have their
//! tests elsewhere:
//!
//! ```text
//! streams of one connection     memory::streams_of_one_connection_are_limited
//! watches of one connection     memory::a_watch_beyond_the_limit_is_refused_and_the_others_continue
//! incomplete messages           hostile_clients::unfinished_messages_have_a_memory_budget
//! TLS handshakes                tls::server::cves, tests/paused/connections.rs
//! connections                   hostile_clients::connections_leave_file_descriptors_for_the_log
//! ```

use lockstep::proto::v3electionpb::LeaderRequest;
use lockstep::proto::v3electionpb::election_client::ElectionClient;

use super::*;
use crate::util::http::Connection;
use crate::util::soak;
use crate::v2::client::ask;

const RANGE: &str = "/etcdserverpb.KV/Range";
const TOO_MANY: &str = "too many requests";
const ENHANCE_YOUR_CALM: [u8; 4] = [0, 0, 0, 11];

impl Server {
    /// A client that reads no answer.
    fn deaf(&self) -> Frames {
        Frames::connect(&self.url(), 0)
    }

    /// Idle clients, which make the fair share of a connection small: less than a fiftieth of a total limit.
    fn crowd(&self) -> Vec<Frames> {
        (0..50).map(|_| self.deaf()).collect()
    }
}

/// Sends the frames of `count` streams, and waits until the server has seen them.
fn send_all(client: &mut Frames, count: usize, frames: impl Fn(u32) -> Vec<u8>) {
    let pongs = client.inspect(|state| state.pongs);
    client.send(&(0..count as u32).map(|nth| frames(2 * nth + 1)).collect::<Vec<_>>().concat());
    client.send(&frame(PING, 0, 0, b"lockstep"));
    assert!(client.wait(|state| state.pongs > pongs), "{:?}", client.inspect(|state| state.goaway.clone()));
}

fn get(stream: u32) -> Vec<u8> {
    let request = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    grpc_call(stream, &grpc_head(RANGE, &[]), &request.encode_to_vec())
}

fn read_in_txn(stream: u32, range_end: &'static str) -> Vec<u8> {
    let range = RangeRequest { key: "k".into(), range_end: range_end.into(), ..Default::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestRange(range)) }];
    let txn = TxnRequest { success, ..Default::default() };
    grpc_call(stream, &grpc_head("/etcdserverpb.KV/Txn", &[]), &txn.encode_to_vec())
}

/// The number of streams with a head, once at least `least` have one, and no more follow.
fn answered(server: &Server, client: &Frames, least: usize) -> usize {
    let count = || client.inspect(|state| state.heads.len());
    assert!(client.wait(|state| state.heads.len() >= least), "{} of {least}", count());
    eventually("no more answers follow", || {
        let before = count();
        server.client().set("other", "");
        // A request that waits for memory checks the limits every 100 ms.
        std::thread::sleep(Duration::from_millis(200));
        (count() == before).then_some(before)
    })
}

#[test]
fn the_flag_sets_the_number_of_streams() {
    for most in soak::cases([10], [100_100]) {
        let server = Server::start_with(&[&format!("--max-concurrent-streams={most}")]);
        let mut client = server.deaf();
        send_all(&mut client, most + 3, get);
        assert_eq!(answered(&server, &client, most), most);
        client.inspect(|state| {
            assert_eq!(state.resets.iter().map(|reset| reset.1).collect::<Vec<_>>(), [REFUSED_STREAM; 3]);
            assert_eq!(state.count_heads("too many streams"), 0);
        });
    }
}

#[test]
fn streams_with_unread_short_answers_count_for_all_connections() {
    let server = Server::start();
    let _crowd = server.crowd();
    let mut clients: Vec<Frames> = (0..6).map(|_| server.deaf()).collect();
    for (nth, client) in clients.iter_mut().enumerate() {
        let count = if nth < 5 { 20_000 } else { 3_000 };
        send_all(client, count, get);
        answered(&server, client, count);
        let refused = client.inspect(|state| state.count_heads("too many streams are open"));
        assert!(if nth < 5 { refused == 0 } else { (1_000..2_000).contains(&refused) }, "{nth}: {refused}");
    }
}

#[test]
fn unread_answers_of_every_size_are_limited() {
    type Call = fn(u32) -> Vec<u8>;
    let in_two_parts: Call = |stream| {
        let message = framed(0, &RangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec());
        let parts = [frame(DATA, 0, stream, &message[..2]), frame(DATA, END_STREAM, stream, &message[2..])];
        [frame(HEADERS, END_HEADERS, stream, &grpc_head(RANGE, &[])), parts.concat()].concat()
    };
    let in_txn: Call = |stream| read_in_txn(stream, "");
    let cases = soak::cases::<(&str, usize, Call)>(
        [("short calls", 4_000, get as Call), ("txns that wait for the same view", 30_000, in_txn)],
        [("calls with a body", 4_000, in_two_parts), ("longer answers", 30_000, get as Call)],
    );
    for (what, bytes, frames) in cases {
        let server = Server::start();
        server.client().set("k", vec![b'v'; bytes]);
        let (mut client, count) = (server.deaf(), 72 * MEGABYTE / bytes);
        send_all(&mut client, count, frames);
        let held = answered(&server, &client, 60 * MEGABYTE / bytes) * bytes;
        // The first 64 requests count only once they are answered.
        assert!(held <= 65 * MEGABYTE + 64 * bytes, "{what}: {held} bytes");
        // When the client reads, the other requests are answered.
        let window = [&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &65_535u32.to_be_bytes()].concat();
        client.send(&frame(SETTINGS, 0, 0, &window));
        assert!(client.wait(|state| state.data.len() == count), "{what}");
    }
}

#[test]
fn unread_answers_of_unknown_size_are_limited() {
    const BYTES: usize = 1_000_000;
    let server = Server::start();
    server.client().lease_grant(LeaseGrantRequest { id: 1, ttl: 3_600 }).expect("a lease");
    let key = [b"e/".to_vec(), vec![b'k'; BYTES]].concat().into();
    server.client().put(PutRequest { key, lease: 1, ..Default::default() }).expect("a put");
    let cases = [
        ("/etcdserverpb.Lease/LeaseTimeToLive", LeaseTimeToLiveRequest { id: 1, keys: true }.encode_to_vec()),
        ("/v3electionpb.Election/Leader", LeaderRequest { name: "e".into() }.encode_to_vec()),
    ];
    for (path, message) in cases {
        let mut client = server.deaf();
        send_all(&mut client, 150, |stream| grpc_call(stream, &grpc_head(path, &[]), &message));
        let held = answered(&server, &client, 60);
        assert!(held <= 64 * MEGABYTE / BYTES + 17, "{path}: {held} answers");
    }
}

#[test]
fn unread_answers_of_all_connections_are_limited() {
    const BYTES: usize = 100_000;
    let server = Server::start();
    server.client().set("k", vec![b'v'; BYTES]);
    let _crowd = server.crowd();
    // Eight connections stay just below the total limit. The ninth gets the rest, or its fair share.
    let fill = |mebibytes: usize, least: usize| {
        let mut client = server.deaf();
        send_all(&mut client, mebibytes * MEGABYTE / BYTES, get);
        (answered(&server, &client, least * MEGABYTE / BYTES) * BYTES / MEGABYTE, client)
    };
    let _full: Vec<_> = (0..8).map(|_| fill(63, 63)).collect();
    let (held, _last) = fill(63, 7);
    assert!(held <= 10, "{held} MiB");
}

#[test]
fn large_headers_are_limited_for_one_connection_and_for_all() {
    /// Each request has 15 fields of 3,000 bytes, which count three times.
    const CHARGE: usize = 142_000;
    const COUNT: usize = 750;
    // The first field is put into the table of headers, and the others refer to it.
    let fields = [&[0x40, 1, b'x', 0x7f, 0xb9, 0x16][..], &[b'v'; 3_000], &[0xbe; 14]].concat();
    let block = [grpc_head(RANGE, &[]), fields].concat();
    let server = Server::start();
    let _crowd = server.crowd();
    let mut clients: Vec<Frames> = (0..6).map(|_| server.deaf()).collect();
    for (client, mebibytes) in clients.iter_mut().zip([96, 96, 96, 96, 96, 32]) {
        send_all(client, COUNT, |stream| frame(HEADERS, END_HEADERS, stream, &block));
        let expected = COUNT - mebibytes * MEGABYTE / CHARGE;
        let refused = answered(&server, client, expected - 10);
        assert!(refused.abs_diff(expected) <= 10, "{refused} and not {expected}");
        client.inspect(|state| assert_eq!(state.count_heads(TOO_MANY), state.heads.len()));
    }
}

#[test]
fn endless_headers_and_resets_end_the_connection() {
    let server = Server::start();
    let block = grpc_head(RANGE, &[]);
    let reset =
        |n: u32| [frame(HEADERS, END_HEADERS, 2 * n + 1, &block), frame(RST_STREAM, 0, 2 * n + 1, &[0, 0, 0, 8])];
    let headers = (0..5).map(|nth| frame(if nth == 0 { HEADERS } else { CONTINUATION }, 0, 1, &[0x82; 16_000]));
    let cases: [(Vec<Vec<u8>>, &[u8]); 2] =
        [(headers.collect(), b""), ((0..10_001).flat_map(reset).collect(), b"too_many_resets")];
    for (frames, reason) in cases {
        let mut client = server.deaf();
        client.send(&frames.concat());
        assert!(client.wait(|state| state.goaway.is_some()));
        let goaway = client.inspect(|state| state.goaway.clone()).expect("as above");
        assert_eq!(goaway[4..], [&ENHANCE_YOUR_CALM[..], reason].concat());
    }
}

#[test]
fn unread_answers_of_txns_make_others_wait_and_fail() {
    // This test waits for the time limit of requests.
    let server = Server::start_with(&["--election-timeout=200", "--unsafe-no-fsync"]);
    (0..20).for_each(|nth| _ = server.client().set(format!("k{nth}"), vec![b'v'; 500_000]));
    // Only a txn that writes holds a long answer as a whole.
    let put = request_op::Request::RequestPut(PutRequest { key: "other".into(), ..Default::default() });
    let range = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let success = [put, request_op::Request::RequestRange(range)].map(|op| RequestOp { request: Some(op) }).into();
    let txn = TxnRequest { success, ..Default::default() }.encode_to_vec();
    let ask = || {
        let mut client = server.deaf();
        client.send(&grpc_call(1, &grpc_head("/etcdserverpb.KV/Txn", &[]), &txn));
        eventually("an answer", || client.inspect(|state| !state.heads.is_empty()));
        client
    };
    // An answer of 10 MB counts twice until it is encoded.
    let holders: Vec<Frames> = (0..25).map(|_| ask()).collect();
    assert!(holders.iter().all(|client| client.inspect(|state| state.count_heads(TOO_MANY)) == 0));
    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let (url, sent) = (server.url(), delete.clone());
    let deleting = std::thread::spawn(move || Client::connect(&url).delete_range(sent));
    assert_eq!(ask().inspect(|state| state.count_heads(TOO_MANY)), 1);
    let refused = deleting.join().expect("no panic").expect_err("there is no memory");
    assert_eq!((refused.code(), refused.message()), (Code::ResourceExhausted, "etcdserver: too many requests"));
    drop(holders);
    assert_eq!(server.client().delete_range(delete).expect("there is memory again").deleted, 20);
}

/// Without a quorum, each write waited in memory for its timeout, however many came.
#[test]
fn requests_that_wait_for_their_answers_are_limited() {
    let Some(()) = soak_only() else { return };
    const BYTES: usize = 32 * MEGABYTE;
    let server = Server::start_with(&["--max-request-bytes=40000000"]);
    server.client().set("e/1", "the holder");
    // A field that `Campaign` does not know. The call waits, and so its message counts.
    let mut message = LeaderRequest { name: "e".into() }.encode_to_vec();
    prost::encoding::bytes::encode(15, &vec![0; BYTES - 100], &mut message);
    let (mut client, message) = (Frames::connect(&server.url(), 65_535), framed(0, &message));
    for stream in (0..17).map(|nth| 2 * nth + 1) {
        client.send(&frame(HEADERS, END_HEADERS, stream, &grpc_head("/v3electionpb.Election/Campaign", &[])));
        client.send_data(stream, message.chunks(16_384).map(<[u8]>::to_vec));
        client.send(&frame(DATA, END_STREAM, stream, b""));
    }
    assert_eq!(answered(&server, &client, 1), 1);
    assert_eq!(client.inspect(|state| state.count_heads(TOO_MANY)), 1);
}

/// A call counts with the copies of its name, so these take 60 MB each.
#[test]
fn calls_of_locks_and_elections_count_as_watches() {
    let server = Server::start_with(&["--max-request-bytes=11000000"]);
    let name = vec![b'n'; 10_000_000];
    let request = LeaderRequest { name };
    runtime().block_on(async {
        let channel = Endpoint::from_shared(server.url()).expect("a URL").connect().await.expect("a connection");
        let mut election = ElectionClient::new(channel);
        let mut observers = tokio_stream::StreamMap::new();
        for nth in 0..5 {
            observers.insert(nth, election.observe(request.clone()).await.expect("a stream").into_inner());
        }
        let (_, first) = observers.next().await.expect("an answer");
        assert!(first.expect_err("there is no leader").message().contains(TOO_MANY));
    });
}

#[test]
fn four_snapshots_are_sent_at_a_time() {
    let server = Server::start();
    // More than the buffers of a snapshot hold.
    (0..10).for_each(|nth| _ = server.client().set(format!("k{nth}"), vec![b'v'; 500_000]));
    let mut client = server.deaf();
    send_all(&mut client, 5, |stream| grpc_call(stream, &grpc_head("/etcdserverpb.Maintenance/Snapshot", &[]), b""));
    answered(&server, &client, 5);
    assert_eq!(client.inspect(|state| state.count_heads(TOO_MANY)), 1);
    drop(client);
    eventually("a snapshot", || server.client().snapshot().is_ok());
}

/// Opens watches of the v2 API whose clients do not read, and writes `events` values of `bytes`. Returns the clients,
/// and the number of watches that have ended.
fn fall_behind(
    server: &Server,
    (connections, watches): (usize, usize),
    events: usize,
    bytes: usize,
) -> (Vec<Frames>, usize) {
    let block = head("GET", "/v2/keys?wait=true&recursive=true&stream=true", &[]);
    let mut clients: Vec<Frames> = (0..connections).map(|_| server.deaf()).collect();
    for client in &mut clients {
        send_all(client, watches, |stream| frame(HEADERS, END_HEADERS | END_STREAM, stream, &block));
        assert!(client.wait(|state| state.heads.len() == watches));
    }
    let (mut writer, value) = (Connection::open(&server.url()), format!("value={}", "v".repeat(bytes)));
    // This event leaves the queues, and waits for the clients' windows.
    ask(&server.url(), "PUT", "/v2/keys/first", "value=1");
    for nth in 0..events {
        let path = format!("/v2/keys/{nth}?noValueOnSuccess=true");
        assert_eq!(writer.ask("PUT", &path, "application/x-www-form-urlencoded", value.as_bytes()).status, 201);
    }
    let open = || {
        let stats: serde_json::Value =
            serde_json::from_str(&ask(&server.url(), "GET", "/v2/stats/store", "").body).expect("JSON");
        stats["watchers"].as_u64().expect("a number") as usize
    };
    // The member forgets a watch after the event that has ended it.
    ask(&server.url(), "PUT", "/v2/keys/last", "value=1");
    (clients, connections * watches - open())
}

#[test]
fn events_of_the_v2_api_are_limited() {
    // Connections and the watches of each, events and their size, and whether watches end.
    for (watches, events, bytes, is_too_much) in [
        ((1, 1), 95, 10, false),
        ((1, 1), 105, 10, true),
        ((1, 40), 6, 1_000_000, false),
        ((1, 40), 7, 1_000_000, true),
        ((5, 40), 6, 1_000_000, true),
    ] {
        let server = Server::start_with(&["--enable-v2"]);
        let (_clients, ended) = fall_behind(&server, watches, events, bytes);
        assert_eq!(ended > 0, is_too_much, "{watches:?}, {events} events: {ended} have ended");
    }
}

/// Events of the v2 API take most of the memory for watches. All their clients share them, so the test needs little.
#[test]
fn watches_of_all_connections_are_limited() {
    let server = Server::start_with(&["--enable-v2"]);
    let _crowd = server.crowd();
    // These count 1,040 MB of 1,074 MB.
    let (_clients, ended) = fall_behind(&server, (4, 13), 20, 1_000_000);
    assert_eq!(ended, 0);
    let client = server.client();
    let create = || WatchCreateRequest { key: vec![b'x'; 1_000_000], ..Default::default() };
    let mut watch = client.watch(create());
    let refused = (0..100).find_map(|nth| {
        let answer = watch.next().expect("an answer");
        watch.create(create());
        answer.canceled.then_some((nth, answer.cancel_reason))
    });
    let (accepted, reason) = refused.expect("the total limit comes long before that of a connection");
    assert!(accepted >= 15 && reason == "etcdserver: too many requests", "{accepted}: {reason}");
}
