//! rafthttp between members over loopback: every message arrives, failures are reported, and a peer that sends
//! invalid data does not affect other peers.

mod slow;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockstep::proto::raftpb::{Entry, Message, MessageType};
use lockstep_core::member::membership::Member;
use lockstep_host::net::dialer::Dialer;
use lockstep_server::peer::{
    Chunks, Config, Handler, Listener, PeerUrl, Taking, Timeouts, Transport, get_cluster_from_peers, get_version,
};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::time::{sleep, timeout};

use crate::util::port::Port;
use crate::util::wait::{PATIENCE, eventually_async};

const CLUSTER: u64 = 0xc1c1;
/// The context of the messages of [`Node::reaches`]. They are only counted, so a late one disturbs no test.
const PROBE: &[u8] = b"probe";

/// A handler that records its calls.
#[derive(Default)]
struct Recorder {
    messages: Mutex<Vec<Message>>,
    probes: AtomicUsize,
    unreachable: AtomicUsize,
    parts: AtomicUsize,
    /// For each sent snapshot, whether the transport has reported success.
    snapshots: Mutex<Vec<bool>>,
    /// The chunks of the snapshot to send. `None` is a read error, which aborts the transfer.
    body: Mutex<Vec<Option<Bytes>>>,
    /// The received snapshots.
    bodies: Mutex<Vec<(Message, Vec<u8>)>>,
    removed: Mutex<BTreeSet<u64>>,
    was_removed: AtomicBool,
}

impl Handler for Recorder {
    fn message(&self, message: Message) {
        if message.context() == PROBE {
            self.probes.fetch_add(1, Ordering::SeqCst);
        } else {
            self.messages.lock().push(message);
        }
    }
    fn part_arrived(&self, _: u64) {
        self.parts.fetch_add(1, Ordering::SeqCst);
    }
    fn unreachable(&self, _: u64) {
        self.unreachable.fetch_add(1, Ordering::SeqCst);
    }
    fn snapshot_status(&self, _: u64, ok: bool) {
        self.snapshots.lock().push(ok);
    }
    fn open_snapshot(&self, _: u64) -> Option<Chunks> {
        let body = self.body.lock().clone();
        let (chunks, taken) = tokio::sync::mpsc::channel(1);
        let broken = || std::io::Error::other("the disk");
        tokio::spawn(async move {
            for chunk in body {
                let _ = chunks.send(chunk.ok_or_else(broken)).await;
            }
        });
        Some(taken)
    }
    fn snapshot(&self, message: Message, mut body: Chunks) -> Taking<'_> {
        Box::pin(async move {
            let mut whole = Vec::new();
            while let Some(chunk) = body.recv().await {
                whole.extend_from_slice(&chunk.map_err(|e| e.to_string())?);
            }
            self.bodies.lock().push((message, whole));
            Ok(())
        })
    }
    fn members_json(&self) -> Vec<u8> {
        br#"[{"id":18446744073709551615,"peerURLs":["http://a:1"],"name":"m1","clientURLs":null}]"#.to_vec()
    }
    fn version_json(&self) -> Vec<u8> {
        br#"{"etcdserver":"3.7.1","etcdcluster":"not_decided"}"#.to_vec()
    }
    fn is_removed(&self, peer: u64) -> bool {
        self.removed.lock().contains(&peer)
    }
    fn removed_from_cluster(&self, _: u64) {
        self.was_removed.store(true, Ordering::SeqCst);
    }
}

struct Node {
    id: u64,
    url: String,
    transport: Transport,
    recorder: Arc<Recorder>,
}

impl Node {
    async fn start(id: u64) -> Node {
        Node::start_at(id, "127.0.0.1:0").await
    }

    async fn start_at(id: u64, address: &str) -> Node {
        let listener = eventually_async("the address is free", async || TcpListener::bind(address).await).await;
        let url = format!("http://{}", listener.local_addr().expect("address"));
        Node::serve(id, CLUSTER, url, Listener::exclusive(listener))
    }

    fn serve(id: u64, cluster_id: u64, url: String, listener: Listener) -> Node {
        Node::serve_with(id, cluster_id, url, listener, Timeouts::default())
    }

    fn serve_with(id: u64, cluster_id: u64, url: String, listener: Listener, timeouts: Timeouts) -> Node {
        let recorder = Arc::new(Recorder::default());
        let config = Config {
            member_id: id,
            cluster_id,
            server_version: "3.7.1".into(),
            min_cluster_version: "3.0.0".into(),
            peer_urls: vec![url.clone()],
            max_message_bytes: 1 << 20,
            max_connections: 100,
            dialer: Dialer::default(),
            timeouts,
        };
        let transport = Transport::new(config, recorder.clone());
        let serving = transport.clone();
        tokio::spawn(async move { serving.serve(listener, std::future::pending()).await });
        Node { id, url, transport, recorder }
    }

    fn knows(&self, other: &Node) {
        self.transport.add_peer(other.id, vec![other.url.clone()]);
    }

    fn received(&self) -> Vec<Message> {
        self.recorder.messages.lock().clone()
    }

    fn count(&self) -> usize {
        self.recorder.messages.lock().len()
    }

    fn unreachable(&self) -> usize {
        self.recorder.unreachable.load(Ordering::SeqCst)
    }

    /// Sends probes until one arrives, and waits for a stable connection.
    async fn reaches(&self, other: &Node) {
        let probe = Message { context: Some(PROBE.into()), ..message(MessageType::MsgHeartbeat, self.id, other.id) };
        let arrived = || other.recorder.probes.load(Ordering::SeqCst);
        let before = arrived();
        eventually_async("a first message", async || {
            self.transport.send(vec![probe.clone()]);
            arrived() > before
        })
        .await;
        // Waits until both streams to the peer are connected. Before that, messages may be sent by POST, and may
        // overtake each other.
        eventually_async("an active peer", async || self.transport.active_since(other.id).is_some()).await;
        // The transport does not report its streams. A pause of the process uses up only one of these steps.
        for _ in 0..30 {
            sleep(Duration::from_millis(10)).await;
        }
        other.recorder.messages.lock().clear();
    }
}

async fn pair() -> (Node, Node) {
    connect(Node::start(1).await, Node::start(2).await).await
}

async fn connect(a: Node, b: Node) -> (Node, Node) {
    a.knows(&b);
    b.knows(&a);
    a.reaches(&b).await;
    b.reaches(&a).await;
    (a, b)
}

fn message(kind: MessageType, from: u64, to: u64) -> Message {
    Message { r#type: Some(kind as i32), from: Some(from), to: Some(to), term: Some(3), ..Message::default() }
}

fn append(from: u64, to: u64, index: u64, count: u64) -> Message {
    let entry =
        |i| Entry { r#type: Some(0), term: Some(3), index: Some(index + i), data: Some(Bytes::from_static(b"v")) };
    Message {
        log_term: Some(3),
        index: Some(index),
        commit: Some(index),
        entries: (1..=count).map(entry).collect(),
        ..message(MessageType::MsgApp, from, to)
    }
}

/// Returns a message of each kind that members send. Some messages have fields that only their kind uses.
fn every_kind(from: u64, to: u64) -> Vec<Message> {
    use MessageType::*;
    let mut messages: Vec<_> = [MsgAppResp, MsgVote, MsgVoteResp, MsgHeartbeat, MsgHeartbeatResp, MsgTransferLeader]
        .into_iter()
        .chain([MsgTimeoutNow, MsgReadIndex, MsgReadIndexResp, MsgPreVote, MsgPreVoteResp])
        .map(|kind| message(kind, from, to))
        .collect();
    messages[0] = Message { reject: Some(true), reject_hint: Some(7), log_term: Some(2), ..messages[0].clone() };
    messages[1] = Message { context: Some(Bytes::from_static(b"CampaignTransfer")), ..messages[1].clone() };
    let proposal = Entry { data: Some(Bytes::from(vec![7; 100_000])), ..Entry::default() };
    messages.push(Message { term: None, entries: vec![proposal], ..message(MsgProp, from, to) });
    messages.extend([append(from, to, 10, 3), append(from, to, 13, 2), append(from, to, 15, 0)]);
    messages
}

fn sorted(mut messages: Vec<Message>) -> Vec<Vec<u8>> {
    messages.sort_by_key(|m| (m.r#type(), m.index()));
    messages.iter().map(|m| m.encode_to_vec()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_message_arrives_over_streams() {
    let nodes = [Node::start(1).await, Node::start(2).await, Node::start(3).await];
    for node in &nodes {
        nodes.iter().filter(|other| other.id != node.id).for_each(|other| node.knows(other));
    }
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)] {
        nodes[from].reaches(&nodes[to]).await;
    }
    for node in &nodes {
        let all = nodes.iter().filter(|to| to.id != node.id).flat_map(|to| every_kind(node.id, to.id)).collect();
        node.transport.send(all);
    }
    for to in &nodes {
        let expected: Vec<_> =
            nodes.iter().filter(|from| from.id != to.id).flat_map(|from| every_kind(from.id, to.id)).collect();
        eventually_async("all kinds", async || to.count() >= expected.len()).await;
        let key = |m: &Message| m.from();
        let (mut got, mut expected) = (to.received(), expected);
        got.sort_by_key(key);
        expected.sort_by_key(key);
        for from in nodes.iter().map(|n| n.id) {
            let of = |all: &[Message]| sorted(all.iter().filter(|m| m.from() == from).cloned().collect());
            assert_eq!(of(&got), of(&expected), "{from} to {}", to.id);
        }
        assert_eq!(to.unreachable(), 0);
        assert_eq!(to.transport.active_peers(), 2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_message_arrives_by_post() {
    let (a, b) = (Node::start(1).await, Node::start(2).await);
    a.transport.add_remote(b.id, vec![b.url.clone()]);
    // Nobody has told `b` about `a`, as if `b` had not yet applied the entry that adds `a` to the cluster. `b`
    // learns the URL of `a` from the headers of the requests.
    a.transport.send(every_kind(a.id, b.id));
    eventually_async("all kinds", async || b.count() >= every_kind(1, 2).len()).await;
    assert_eq!(sorted(b.received()), sorted(every_kind(a.id, b.id)));
    b.transport.send(vec![message(MessageType::MsgAppResp, b.id, a.id)]);
    eventually_async("the answer", async || a.count() == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_on_a_stream_keep_their_order() {
    let (a, b) = pair().await;
    let numbers = 0..50_000u64;
    for chunk in numbers.clone().collect::<Vec<_>>().chunks(100) {
        let messages =
            chunk.iter().map(|n| Message { commit: Some(*n), ..message(MessageType::MsgHeartbeat, a.id, b.id) });
        a.transport.send(messages.collect());
        eventually_async("room", async || chunk[0] < b.count() as u64 + 2000).await;
    }
    eventually_async("all", async || b.count() == numbers.end as usize).await;
    assert!(b.received().iter().map(|m| m.commit()).eq(numbers));
    assert_eq!(a.unreachable(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_dies_is_reported_and_found_again() {
    let port = Port::reserve();
    let address = port.address();
    let (a, b) = connect(Node::start(1).await, Node::start_at(2, &address).await).await;
    b.transport.stop();
    eventually_async("an inactive peer", async || a.transport.active_since(b.id).is_none()).await;
    eventually_async("an unreachable report", async || {
        a.transport.send(vec![message(MessageType::MsgHeartbeat, a.id, b.id)]);
        a.unreachable() > 0
    })
    .await;
    drop(b);
    let b = Node::start_at(2, &address).await;
    b.knows(&a);
    a.reaches(&b).await;
    b.reaches(&a).await;
    a.transport.send(every_kind(a.id, b.id));
    eventually_async("all kinds", async || b.count() >= every_kind(1, 2).len()).await;
    assert_eq!(sorted(b.received()), sorted(every_kind(a.id, b.id)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_moves_is_followed_and_one_that_is_removed_is_forgotten() {
    let (a, b) = pair().await;
    let moved = Node::start(2).await;
    moved.knows(&a);
    a.transport.update_peer(2, vec!["not a url".into(), "https://127.0.0.1:1".into(), moved.url.clone()]);
    b.transport.stop();
    a.reaches(&moved).await;

    // In this order, as in a member: a peer that connects before it counts as removed is added again.
    a.recorder.removed.lock().insert(2);
    a.transport.remove_peer(2);
    assert_eq!(a.transport.active_since(2), None);
    // Heartbeats from before can still be on their way.
    a.transport.send(vec![message(MessageType::MsgVote, 1, 2)]);
    eventually_async("the other side to be notified", async || {
        moved.transport.send(vec![message(MessageType::MsgHeartbeat, 2, 1)]);
        moved.recorder.was_removed.load(Ordering::SeqCst)
    })
    .await;
    let has_vote = moved.recorder.messages.lock().iter().any(|message| message.r#type() == MessageType::MsgVote);
    assert!(!has_vote);
}

/// A former leader passed on the proposal of a member that had just been removed. It took the refusal for its own
/// removal, and stopped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_passes_on_a_proposal_of_a_removed_one_stays() {
    let (a, b) = (Node::start(1).await, Node::start(2).await);
    b.recorder.removed.lock().insert(9);
    // Without streams, messages go by POST.
    a.transport.add_remote(2, vec![b.url.clone()]);
    a.transport.send(vec![message(MessageType::MsgProp, 9, 2)]);
    eventually_async("the refusal", async || a.unreachable() > 0).await;
    assert!(!a.recorder.was_removed.load(Ordering::SeqCst));

    b.recorder.removed.lock().insert(1);
    a.transport.send(vec![message(MessageType::MsgProp, 1, 2)]);
    eventually_async("its own removal", async || a.recorder.was_removed.load(Ordering::SeqCst)).await;
}

/// The host of a peer vanishes without closing its connections, and the peer returns elsewhere under the same name, as
/// a pod does. A message to the old host fails only after that, and says nothing about the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_returns_at_another_address_stays_active() {
    let a = Node::start(1).await;
    let port = Port::reserve();
    let address = port.address();
    let old_host = Listener::exclusive(TcpListener::bind(&address).await.expect("bind"));
    a.transport.add_peer(2, vec![format!("http://{address}")]);
    let mut unanswered = Vec::new();
    for _ in ["stream MsgApp v2", "stream Message"] {
        unanswered.push(old_host.accept().await.expect("a stream is dialled"));
    }
    // The message is sent later than the streams are dialled, so that it also times out later.
    sleep(Duration::from_millis(500)).await;
    a.transport.send(vec![message(MessageType::MsgHeartbeat, 1, 2)]);
    unanswered.push(old_host.accept().await.expect("a message"));
    drop(old_host);

    let b = Node::start_at(2, &address).await;
    b.knows(&a);
    eventually_async("an active peer", async || a.transport.active_since(2).is_some()).await;
    eventually_async("the failure of the message", async || {
        a.transport.stats(2).is_some_and(|stats| stats.sent_failures > 0)
    })
    .await;
    eventually_async("a peer that is still active", async || a.transport.active_since(2).is_some()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_transport_drops_everything() {
    let (a, b) = pair().await;
    b.transport.pause();
    a.transport.send(vec![message(MessageType::MsgVote, a.id, b.id)]);
    b.transport.send(vec![message(MessageType::MsgVote, b.id, a.id)]);
    sleep(Duration::from_millis(200)).await;
    assert_eq!((a.count(), b.count()), (0, 0));
    b.transport.resume();
    a.reaches(&b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_arrive_completely_or_not_at_all() {
    let (a, b) = pair().await;
    let chunk = |byte: u8, len: usize| Some(Bytes::from(vec![byte; len]));
    let bodies = [vec![], vec![chunk(1, 10)], vec![chunk(1, 3 << 20), chunk(2, 1), chunk(3, 2 << 20)]];
    let snapshot = Message { context: Some("x".into()), ..message(MessageType::MsgSnap, a.id, b.id) };
    for (nth, body) in bodies.into_iter().enumerate() {
        *a.recorder.body.lock() = body.clone();
        a.transport.send(vec![snapshot.clone()]);
        eventually_async("the end of a snapshot", async || a.recorder.snapshots.lock().len() > nth).await;
        assert!(a.recorder.snapshots.lock()[nth]);
        let (message, came) = b.recorder.bodies.lock()[nth].clone();
        assert_eq!(message, snapshot);
        assert!(came == body.into_iter().flatten().flatten().collect::<Vec<u8>>());
    }
    a.recorder.snapshots.lock().clear();
    b.recorder.bodies.lock().clear();

    // Three snapshots fail: first the sender aborts, then the receiver is paused, and then the receiver is stopped.
    *a.recorder.body.lock() = vec![chunk(1, 1 << 20), None];
    a.transport.send(vec![snapshot.clone()]);
    eventually_async("the end of a broken snapshot", async || a.recorder.snapshots.lock().len() == 1).await;
    b.transport.pause();
    a.transport.send(vec![snapshot.clone()]);
    eventually_async("the end of a refused snapshot", async || a.recorder.snapshots.lock().len() == 2).await;
    b.transport.stop();
    a.transport.send(vec![snapshot]);
    eventually_async("the end of a snapshot to a stopped member", async || a.recorder.snapshots.lock().len() == 3)
        .await;
    assert_eq!(*a.recorder.snapshots.lock(), [false; 3]);
    assert!(b.recorder.bodies.lock().is_empty());
    eventually_async("three unreachable reports", async || a.unreachable() >= 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_meet_over_unix_sockets() {
    let dir = tempfile::tempdir().expect("a folder");
    let node = |id: u64| {
        let path = dir.path().join(format!("127.0.0.1:{id}"));
        let listener = UnixListener::bind(&path).expect("bind");
        Node::serve(id, CLUSTER, format!("unix://{}", path.display()), listener.into())
    };
    let (a, b) = (node(1), node(2));
    a.knows(&b);
    b.knows(&a);
    a.reaches(&b).await;
    b.reaches(&a).await;
    let version = get_version(&Dialer::default(), std::slice::from_ref(&a.url), PATIENCE).await.expect("a version");
    assert_eq!(version.cluster, "not_decided");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_and_versions_can_be_requested() {
    let node = Node::start(1).await;
    let nobody = Port::reserve();
    let urls = ["https://127.0.0.1:1".to_owned(), nobody.url(), node.url.clone()];
    let cluster = get_cluster_from_peers(&Dialer::default(), &urls, PATIENCE).await.expect("a cluster");
    let member = Member { id: u64::MAX, peer_urls: vec!["http://a:1".into()], name: "m1".into(), ..Member::default() };
    assert_eq!((cluster.cluster_id, cluster.members), (CLUSTER, vec![member]));
    assert_eq!(get_version(&Dialer::default(), &urls, PATIENCE).await.expect("a version").server, "3.7.1");
    let error = get_version(&Dialer::default(), &urls[..2], PATIENCE).await.expect_err("nobody is there").to_string();
    assert!(error.contains("could not retrieve the version from the given URLs"), "{error}");
    // This listener never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let url = format!("http://{}", silent.local_addr().expect("address"));
    let error =
        get_version(&Dialer::default(), &[url], Duration::from_millis(200)).await.expect_err("silence").to_string();
    assert!(error.contains("timed out waiting for the answer"), "{error}");
}

#[test]
fn peer_urls_are_accepted_as_by_etcd() {
    let cases = [
        ("http://127.0.0.1:2380", ""),
        ("http://[::1]:2380", ""),
        ("http://host:2380/", ""),
        ("https://host:2380", ""),
        ("unix://127.0.0.1:2380", ""),
        ("unix:///tmp/peer.sock", ""),
        ("unix:127.0.0.1:2380", ""),
        ("http://host", "there is no port"),
        ("http://:2380", "there is no host"),
        ("http://u@h:1", "there is no host"),
        ("http://host:99999", "the port is not a number"),
        ("unix://", "there is no path"),
        ("ftp://host:1", "the scheme is unknown"),
        ("host:2380", "the scheme is unknown"),
        ("", "there is no scheme"),
    ];
    for (url, expected) in cases {
        let problem = url.parse::<PeerUrl>().err().map(|e| e.to_string()).unwrap_or_default();
        assert!(problem.contains(expected) && problem.is_empty() == expected.is_empty(), "{url}: {problem:?}");
    }
}

/// Sends raw bytes, and waits for the response.
pub async fn raw(address: &str, request: &[u8]) -> String {
    exchange(address, request, PATIENCE).await
}

/// Sends raw bytes. Then reads until the response or the connection ends, or no data comes for the time `silence`.
async fn exchange(address: &str, request: &[u8], silence: Duration) -> String {
    let mut stream = TcpStream::connect(address).await.expect("connect");
    let _ = stream.write_all(request).await;
    let mut answer = Vec::new();
    let mut chunk = [0; 4096];
    while let Ok(Ok(n @ 1..)) = timeout(silence, stream.read(&mut chunk)).await {
        answer.extend_from_slice(&chunk[..n]);
        // An etcd may close the connection only seconds after its response.
        if is_complete(&answer) {
            break;
        }
    }
    String::from_utf8_lossy(&answer).into_owned()
}

fn is_complete(response: &[u8]) -> bool {
    let text = String::from_utf8_lossy(response).to_lowercase();
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return false };
    head.lines().any(|line| line == format!("content-length: {}", body.len()))
}

/// Builds a request with the headers of a cluster member. `but` replaces headers. An empty value in `but` removes
/// the header.
pub fn request(line: &str, cluster: &str, to: &str, but: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let headers = [
        ("Host", "member"),
        ("Connection", "close"),
        ("X-Server-From", "2"),
        ("X-Server-Version", "3.5.1"),
        ("X-Min-Cluster-Version", "3.0.0"),
        ("X-Etcd-Cluster-ID", cluster),
        ("X-Raft-To", to),
    ];
    let mut text = format!("{line} HTTP/1.1\r\n");
    for (name, value) in headers {
        let value = but.iter().find(|(n, _)| *n == name).map_or(value, |(_, v)| v);
        if !value.is_empty() {
            text.push_str(&format!("{name}: {value}\r\n"));
        }
    }
    if !body.is_empty() {
        text.push_str(&format!("Content-Length: {}\r\n", body.len()));
    }
    [text.as_bytes(), b"\r\n", body].concat()
}

/// Each case: request line, changed headers, body, and the expected status and body of the response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_requests_are_answered_as_by_etcd() {
    let node = Node::start(1).await;
    let other = Node::start(2).await;
    node.knows(&other);
    node.recorder.removed.lock().insert(9);
    let valid = message(MessageType::MsgHeartbeat, 2, 1).encode_to_vec();
    let with = |from, to, kind| message(kind, from, to).encode_to_vec();
    let headed = |from, to, kind| {
        let message = with(from, to, kind);
        [&(message.len() as u64).to_be_bytes()[..], &message].concat()
    };
    let disordered = Message { index: Some(8), ..append(2, 1, 9, 2) }.encode_to_vec();
    let stream = "GET /raft/stream/message/2";
    const UNREADABLE: &str = "400 error unmarshalling request";
    let too_long = vec![0; (64 << 10) + 1];
    let (incompatible, mismatch) = ("412 incompatible version", "412 cluster ID mismatch");
    use MessageType::*;
    type Case<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a [u8], &'a str);
    let cases: &[Case] = &[
        ("POST /raft", &[], &valid, "204 "),
        ("POST /raft", &[("X-Server-Version", "2.3.8")], &valid, incompatible),
        ("POST /raft", &[("X-Server-Version", "")], &valid, incompatible),
        ("POST /raft", &[("X-Server-Version", "three")], &valid, incompatible),
        ("POST /raft", &[("X-Server-Version", "3.0.0")], &valid, "204 "),
        ("POST /raft", &[("X-Server-Version", "9.0.0")], &valid, "204 "),
        ("POST /raft", &[("X-Min-Cluster-Version", "3.8.0")], &valid, incompatible),
        ("POST /raft", &[("X-Min-Cluster-Version", "3.7.9")], &valid, "204 "),
        ("POST /raft", &[("X-Min-Cluster-Version", "")], &valid, "204 "),
        ("POST /raft", &[("X-Etcd-Cluster-ID", "c1c2")], &valid, mismatch),
        ("POST /raft", &[("X-Etcd-Cluster-ID", "")], &valid, mismatch),
        ("POST /raft", &[], b"garbage", "400 error unmarshalling raft message"),
        ("POST /raft", &[], &with(2, 5, MsgHeartbeat), "403 cannot process message to mismatch member"),
        ("POST /raft", &[], &with(9, 1, MsgHeartbeat), "403 cannot process message from removed member"),
        ("POST /raft", &[], &with(7, 1, MsgHeartbeat), "404 error sender not found"),
        ("POST /raft", &[], &with(2, 1, MsgHup), "400 error processing raft message"),
        ("POST /raft", &[], &with(2, 1, MsgCheckQuorum), "400 error processing raft message"),
        ("POST /raft", &[], &with(2, 1, MsgSnap), "400 error processing raft message"),
        ("POST /raft", &[], &disordered, "400 error processing raft message"),
        ("GET /raft", &[], b"", "405 Method Not Allowed"),
        (stream, &[("X-Etcd-Cluster-ID", "1")], b"", mismatch),
        (stream, &[("X-Server-Version", "")], b"", incompatible),
        (stream, &[("X-Raft-To", "5")], b"", "412 to field mismatch"),
        (stream, &[("X-Raft-To", "")], b"", "412 to field mismatch"),
        ("POST /raft/stream/message/2", &[], b"", "405 Method Not Allowed"),
        ("GET /raft/stream/message/9", &[], b"", "410 removed member"),
        ("GET /raft/stream/message/7", &[], b"", "404 error sender not found"),
        ("GET /raft/stream/message/xyz", &[], b"", "404 invalid from"),
        ("GET /raft/stream/msgapp/2/3", &[], b"", "404 invalid path"),
        ("GET /raft/stream/other/2", &[], b"", "404 invalid path"),
        ("GET /raft/snapshot", &[], b"", "405 Method Not Allowed"),
        ("POST /raft/snapshot", &[], b"x", "400 error reading raft message"),
        ("POST /raft/snapshot", &[], &[0xff; 8], "400 error reading raft message"),
        ("POST /raft/snapshot", &[], b"\0\0\0\0\0\0\0\x03xyz", "400 error unmarshalling raft message"),
        ("POST /raft/snapshot", &[], &headed(2, 1, MsgHeartbeat), "400 wrong raft message type"),
        ("POST /raft/snapshot", &[], &headed(2, 5, MsgSnap), "403 cannot process message to mismatch member"),
        ("POST /raft/snapshot", &[], &headed(9, 1, MsgSnap), "403 cannot process message from removed member"),
        ("POST /raft/snapshot", &[], &headed(7, 1, MsgSnap), "404 error sender not found"),
        ("POST /raft/snapshot", &[], &headed(2, 1, MsgSnap), "204 "),
        ("POST /raft/snapshot", &[("X-Etcd-Cluster-ID", "1")], b"x", mismatch),
        ("GET /raft/other", &[], b"", "404 404 page not found"),
        ("GET /", &[], b"", "404 404 page not found"),
        ("GET /leases", &[], b"", "405 Method Not Allowed"),
        ("POST /leases", &[], b"\x08\x07", "400 not a primary lessor"),
        ("POST /leases", &[], b"\x08", UNREADABLE),
        ("POST /leases", &[], b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff", UNREADABLE),
        ("POST /leases", &[], b"\x12\xff\xff\xff\xff\x0f", UNREADABLE),
        ("POST /leases", &[], &[0x0b; 1_000], UNREADABLE),
        ("POST /leases", &[], &too_long, "413 request body too large"),
        ("GET /leases/internal", &[], b"", "405 Method Not Allowed"),
        ("POST /leases/internal", &[], b"\x0a\x02\x08\x07", "500 not a primary lessor"),
        // The body names no lease.
        ("POST /leases/internal", &[], b"", UNREADABLE),
        ("POST /leases/internal", &[], b"\x0a\x05\x08", UNREADABLE),
        ("POST /leases/internal", &[], b"\x0a\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", UNREADABLE),
        ("POST /leases/internal", &[], &[0x0b; 1_000], UNREADABLE),
        ("POST /leases/internal", &[], &too_long, "413 request body too large"),
        ("POST /members", &[], b"", "405 Method Not Allowed"),
        ("POST /version", &[], b"", "405 Method Not Allowed"),
        ("GET /version", &[], b"", r#"200 {"etcdserver":"3.7.1","etcdcluster":"not_decided"}"#),
    ];
    let address = node.url.trim_start_matches("http://");
    for (line, but, body, expected) in cases {
        let answer = raw(address, &request(line, "c1c1", "1", but, body)).await;
        let status = answer.split(' ').nth(1).unwrap_or_default();
        let text = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        assert_eq!(format!("{status} {}", text.trim_end()), *expected, "{line} {but:?}\n{answer}");
        if expected.starts_with("412") {
            assert!(answer.contains("x-etcd-cluster-id: c1c1"), "{line}\n{answer}");
        }
    }
    let probe = raw(address, &request("GET /raft/probing", "c1c1", "1", &[], b"")).await;
    assert!(probe.contains(r#"{"OK":true,"Now":"20"#), "{probe}");
    let valid = cases.iter().filter(|case| case.3 == "204 ").count();
    eventually_async("the good ones", async || node.count() + node.recorder.bodies.lock().len() == valid).await;
}

/// Clients send invalid requests, or leave requests unfinished. The messages of a correct peer still arrive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_clients_do_not_disturb_the_others() {
    let (a, b) = pair().await;
    let address = a.url.trim_start_matches("http://").to_owned();
    let post = |length: &str, body: &[u8]| {
        let text = String::from_utf8(request("POST /raft", "c1c1", "1", &[], b"")).expect("text");
        [text.trim_end().as_bytes(), format!("\r\n{length}\r\n\r\n").as_bytes(), body].concat()
    };
    let many = "X-A: b\r\n".repeat(1000);
    let cases: Vec<(&str, Vec<u8>, &str)> = vec![
        ("binary noise", (0..=255).cycle().take(100_000).collect(), "400 "),
        ("TLS to a plain port", vec![22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3], "400 "),
        ("HTTP/2", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), ""),
        ("too many headers", format!("GET /version HTTP/1.1\r\n{many}\r\n").into_bytes(), "431 "),
        ("an endless header", [b"GET /version HTTP/1.1\r\nX: ".to_vec(), vec![b'a'; 1 << 20]].concat(), "431 "),
        ("an endless path", [b"GET /".to_vec(), vec![b'a'; 1 << 20]].concat(), "4"),
        ("half a header", b"GET /version HT".to_vec(), ""),
        ("half a body", post("Content-Length: 100", b"half"), ""),
        ("a body over the limit", post("Content-Length: 99999999999", b"x"), "400 "),
        (
            "chunks over the limit",
            post("Transfer-Encoding: chunked", &[b"200000\r\n".to_vec(), vec![0; 0x200000]].concat()),
            "400 ",
        ),
        ("a broken chunk", post("Transfer-Encoding: chunked", b"zz\r\n"), "400 "),
        (
            "an id of 1000 digits",
            request(&format!("GET /raft/stream/message/{}", "1".repeat(1000)), "c1c1", "1", &[], b""),
            "404 ",
        ),
    ];
    let mut open = Vec::new();
    for (what, bytes, expected) in &cases {
        let silence = if expected.is_empty() { Duration::from_millis(300) } else { PATIENCE };
        let answer = exchange(&address, bytes, silence).await;
        let status = answer.split_once(' ').map_or("", |(_, rest)| rest);
        assert!(status.starts_with(expected), "{what}: {answer:?}");
        // A second connection stays open with an unfinished request.
        let mut stuck = TcpStream::connect(&address).await.expect("connect");
        let _ = stuck.write_all(&bytes[..bytes.len().min(1000)]).await;
        open.push(stuck);
        b.transport.send(vec![message(MessageType::MsgVote, b.id, a.id)]);
    }
    eventually_async("the messages of the good peer", async || a.count() == cases.len()).await;
    assert!(a.transport.active_since(b.id).is_some());
}

/// A peer answers with something other than a stream of messages. The transport closes this connection and dials
/// again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_streams_are_closed_and_dialled_again() {
    let chunk = |body: &[u8]| {
        let head = format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n", body.len());
        [head.as_bytes(), body, b"\r\n"].concat()
    };
    let framed = |m: &Message| {
        let bytes = m.encode_to_vec();
        chunk(&[&(bytes.len() as u64).to_be_bytes()[..], &bytes].concat())
    };
    let wrong_order = Message { index: Some(3), ..append(6, 1, 9, 2) };
    let future_term = Message { term: Some(1), ..append(6, 1, 9, 2) };
    let cases: Vec<(&str, Vec<u8>)> = vec![
        ("no HTTP", b"hello\r\n\r\n".to_vec()),
        ("an error", b"HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n".to_vec()),
        ("an endless error", [b"HTTP/1.1 412 No\r\n\r\n".to_vec(), vec![b'x'; 3 << 20]].concat()),
        ("a redirect", b"HTTP/1.1 301 Moved\r\nLocation: /\r\nContent-Length: 0\r\n\r\n".to_vec()),
        ("an empty stream", b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n".to_vec()),
        ("noise", chunk(&[0xff; 100])),
        ("a huge frame", chunk(&(u64::MAX - 1).to_be_bytes())),
        ("half a frame", chunk(&[0, 0, 0, 0, 0, 0, 0, 9, 1])),
        ("a broken chunk", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nqq\r\n".to_vec()),
        ("a message for another member", framed(&message(MessageType::MsgVote, 6, 5))),
        ("a message from an unknown member", framed(&message(MessageType::MsgVote, 77, 1))),
        ("a message that raft sends to itself", framed(&message(MessageType::MsgHup, 6, 1))),
        ("a snapshot", framed(&message(MessageType::MsgSnap, 6, 1))),
        ("an unknown kind", framed(&Message { r#type: Some(99), ..message(MessageType::MsgHup, 6, 1) })),
        ("entries out of order", framed(&wrong_order)),
        ("entries of a later term", framed(&future_term)),
    ];
    let (a, b) = pair().await;
    for (what, answer) in cases {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let url = format!("http://{}", listener.local_addr().expect("address"));
        let dials = Arc::new(AtomicUsize::new(0));
        let counter = dials.clone();
        let hostile = tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                counter.fetch_add(1, Ordering::SeqCst);
                let mut head = [0; 4096];
                let _ = stream.read(&mut head).await;
                let _ = stream.write_all(&answer).await;
                if what == "half a frame" {
                    drop(stream);
                } else {
                    open.push(stream);
                }
            }
        });
        a.transport.add_peer(6, vec![url]);
        // The transport opens two streams to a peer. So after five connections, at least one stream was dialled
        // again.
        eventually_async(what, async || dials.load(Ordering::SeqCst) >= 5).await;
        a.transport.remove_peer(6);
        hostile.abort();
    }
    assert_eq!(a.count(), 0, "{:?}", a.received());
    a.reaches(&b).await;
    b.reaches(&a).await;
}

/// A peer opens its stream and never reads. Sending to this peer does not block, and lost messages are reported.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_does_not_read_is_reported() {
    let node = Node::start(1).await;
    node.transport.add_peer(2, vec!["http://127.0.0.1:1".into()]);
    let mut stream = TcpStream::connect(node.url.trim_start_matches("http://")).await.expect("connect");
    stream.write_all(&request("GET /raft/stream/message/2", "c1c1", "1", &[], b"")).await.expect("write");
    let mut head = [0; 4096];
    let _ = stream.read(&mut head).await.expect("the head of the stream");
    let data = Entry { data: Some(Bytes::from(vec![1; 64 * 1024])), ..Entry::default() };
    let started = Instant::now();
    for _ in 0..3000 {
        node.transport.send(vec![Message { entries: vec![data.clone()], ..message(MessageType::MsgProp, 1, 2) }]);
    }
    assert!(started.elapsed() < Duration::from_secs(20), "sending waited");
    assert!(node.unreachable() > 0);
    assert!(node.transport.stats(2).is_some_and(|stats| stats.sent_failures > 0));
}

/// A peer accepts a stream, and then sends nothing, not even heartbeats.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_stream_is_closed_after_the_read_timeout() {
    let peer = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let url = format!("http://{}", listener.local_addr().expect("address"));
    let timeouts = Timeouts { read: Duration::from_millis(100), ..Timeouts::default() };
    let node = Node::serve_with(1, CLUSTER, url, listener.into(), timeouts);
    node.transport.add_peer(2, vec![format!("http://{}", peer.local_addr().expect("address"))]);
    let (mut stream, _) = peer.accept().await.expect("the node dials");
    let mut bytes = [0; 4096];
    let n = stream.read(&mut bytes).await.expect("a request");
    assert!(bytes[..n].starts_with(b"GET /raft/stream/"));
    // On a busy machine, the node may close the connection before it has the answer. Then there is an error.
    let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n").await;
    // The default is five seconds.
    let end = timeout(Duration::from_secs(4), stream.read(&mut bytes)).await.expect("the node closes the connection");
    assert!(!matches!(end, Ok(1..)), "{end:?}");
}

/// A peer connects again before the node knows that the peer's first stream is broken. The node uses the newest
/// stream, and sends heartbeats on it while it is idle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_stream_replaces_the_first() {
    let node = Node::start(1).await;
    node.transport.add_peer(2, vec!["http://127.0.0.1:1".into()]);
    let open = async || {
        let mut stream = TcpStream::connect(node.url.trim_start_matches("http://")).await.expect("connect");
        stream.write_all(&request("GET /raft/stream/message/2", "c1c1", "1", &[], b"")).await.expect("write");
        let mut head = [0; 4096];
        let n = stream.read(&mut head).await.expect("the head of the stream");
        assert!(head.starts_with(b"HTTP/1.1 200 OK\r\n"), "{}", String::from_utf8_lossy(&head[..n]));
        stream
    };
    let (mut first, mut second) = (open().await, open().await);
    let mut rest = Vec::new();
    timeout(PATIENCE, first.read_to_end(&mut rest)).await.expect("in time").expect("the end of the first stream");
    assert_eq!(rest, b"0\r\n\r\n");
    let mut chunk = [0; 4096];
    let n = timeout(PATIENCE, second.read(&mut chunk)).await.expect("in time").expect("a heartbeat");
    // The bytes are the length of the HTTP chunk in hexadecimal, and then etcd's frame: a length, and a
    // MsgHeartbeat from 0 to 0.
    assert_eq!(chunk[..n], *b"E\r\n\0\0\0\0\0\0\0\x06\x08\x08\x10\0\x18\0\r\n");
    node.transport.send(vec![message(MessageType::MsgVote, 1, 2)]);
    let n = timeout(PATIENCE, second.read(&mut chunk)).await.expect("in time").expect("a message");
    assert_eq!(chunk[..n], *b"10\r\n\0\0\0\0\0\0\0\x08\x08\x05\x10\x02\x18\x01\x20\x03\r\n");
    drop(second);
    eventually_async("an inactive peer", async || node.transport.active_since(2).is_none()).await;
}

/// Prints the throughput without checking it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throughput_of_small_messages() {
    let (a, b) = pair().await;
    let count = 200_000usize;
    let messages: Vec<_> = (0..100).map(|_| message(MessageType::MsgHeartbeatResp, a.id, b.id)).collect();
    let started = Instant::now();
    let mut sent = 0;
    while sent < count {
        if sent < b.count() + 3000 {
            a.transport.send(messages.clone());
            sent += messages.len();
        } else {
            tokio::task::yield_now().await;
        }
    }
    eventually_async("all", async || b.count() == count).await;
    let rate = count as f64 / started.elapsed().as_secs_f64();
    println!("{rate:.0} messages/s over one stream on loopback, one runtime of two threads for both sides");
    assert_eq!(a.unreachable(), 0);
}
