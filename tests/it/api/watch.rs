//! Tests of watches over the network. A real etcd and `lockstepd` get the same requests, and must send the same
//! responses. Other tests cover what needs a running server: a lost leader, shutdown, and clients that do not read.
//!
//! `LOCKSTEP_WATCH_SEQUENCES` sets the number of random sequences of requests (default: 4). In these sequences, one
//! server may send the events of several revisions in one response, and the other server in several responses. So
//! the headers of responses with events are not compared. Watch ids, events, their order, cancel reasons and compact
//! revisions must be equal.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::watch_create_request::FilterType;
use lockstep::proto::etcdserverpb::watch_request::RequestUnion;
use lockstep::proto::etcdserverpb::*;
use lockstep::proto::mvccpb::Event;
use lockstep::proto::mvccpb::event::EventType;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};
use tonic::Code;

use crate::util::cluster::{Cluster, Kind};
use crate::util::differences::reconcile;
use crate::util::generator::{self, Position};
use crate::util::oracle::Etcd;
use crate::util::parallel::at_once;
use crate::util::soak;
use crate::util::target::{Process, Request, Target};
use crate::util::wait::{PATIENCE, eventually};
use crate::util::watch::Watch;

/// The id of a watch whose only purpose is its response.
const MARKER_ID: i64 = 1_000;
/// How long a server gets to send a response by mistake.
const QUIET: Duration = Duration::from_millis(300);

#[derive(Clone)]
enum Do {
    Watch(WatchCreateRequest),
    Cancel(i64),
    Progress,
    Put(&'static str, &'static str),
    PutLarge(&'static str, usize),
    Delete(&'static str, &'static str),
    Compact(i64),
    /// Receives this many responses, and sorts them before they are compared: etcd notifies the watchers of a
    /// revision in no particular order.
    Receive(usize),
}

use Do::*;

fn on(key: &str, end: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), range_end: end.into(), ..Default::default() }
}

fn from(start_revision: i64, request: WatchCreateRequest) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, ..request }
}

fn id(watch_id: i64, request: WatchCreateRequest) -> WatchCreateRequest {
    WatchCreateRequest { watch_id, ..request }
}

fn prev(request: WatchCreateRequest) -> WatchCreateRequest {
    WatchCreateRequest { prev_kv: true, ..request }
}

fn without(filter: FilterType, request: WatchCreateRequest) -> WatchCreateRequest {
    WatchCreateRequest { filters: vec![filter as i32, 7], ..request }
}

/// Each scenario runs on a new server. Its first write has revision 2.
fn scenarios() -> Vec<(&'static str, Vec<Do>)> {
    vec![
        (
            "ids",
            vec![
                Watch(on("a", "")),
                Watch(id(1, on("a", ""))),
                Watch(on("a", "")),
                Watch(id(2, on("a", ""))),
                Watch(id(-3, on("a", ""))),
                Receive(5),
                Put("a", "1"),
                Receive(4),
                Cancel(2),
                Cancel(2),
                Cancel(99),
                Watch(on("a", "")),
                Receive(2),
                Put("a", "2"),
                Receive(4),
            ],
        ),
        (
            "ranges",
            vec![
                Watch(on("", "")),
                Watch(on("", "\0")),
                Watch(on("b", "\0")),
                Watch(on("b", "d")),
                Watch(on("d", "b")),
                Watch(on("b", "b")),
                Receive(6),
                Put("a", "1"),
                Receive(1),
                Put("b", "1"),
                Receive(3),
                Put("d", "1"),
                Receive(2),
                Put("\0", "1"),
                Receive(2),
                Delete("a", "c"),
                Receive(3),
            ],
        ),
        (
            "filters and previous values",
            vec![
                Watch(without(FilterType::Noput, on("a", "z"))),
                Watch(without(FilterType::Nodelete, on("a", "z"))),
                Watch(prev(on("a", "z"))),
                Receive(3),
                Put("a", "1"),
                Receive(2),
                Put("a", "2"),
                Receive(2),
                Put("b", "1"),
                Receive(2),
                Delete("a", "z"),
                Receive(2),
                Put("a", "3"),
                Receive(2),
            ],
        ),
        (
            "the past",
            vec![
                Put("a", "1"),
                Put("a", "2"),
                Put("b", "1"),
                Delete("a", ""),
                Put("a", "3"),
                Watch(prev(from(1, on("a", "")))),
                Receive(2),
                Watch(prev(from(3, on("a", "z")))),
                Receive(2),
                Watch(from(6, on("a", ""))),
                Receive(2),
                Watch(from(7, on("a", ""))),
                Watch(from(9, on("a", ""))),
                Receive(2),
                Put("a", "4"),
                Receive(4),
                Put("a", "5"),
                Receive(4),
                Put("a", "6"),
                Receive(5),
            ],
        ),
        (
            "compaction",
            vec![
                Put("a", "1"),
                Put("a", "2"),
                Put("a", "3"),
                Compact(4),
                Watch(from(2, on("a", ""))),
                Receive(2),
                Watch(from(3, on("x", ""))),
                Receive(2),
                Watch(prev(from(4, on("a", "")))),
                Receive(2),
                // The compaction has canceled watchers 0 and 1, but their ids are still in use.
                Watch(id(1, on("a", ""))),
                Watch(on("a", "")),
                Cancel(1),
                Receive(3),
                Put("a", "4"),
                Receive(2),
            ],
        ),
        (
            "progress",
            vec![
                Watch(on("a", "")),
                Receive(1),
                Put("b", "1"),
                Progress,
                Receive(1),
                Put("a", "1"),
                Receive(1),
                Progress,
                Receive(1),
            ],
        ),
        (
            "fragments",
            vec![
                PutLarge("a", 1_000_000),
                PutLarge("b", 1_000_000),
                PutLarge("c", 1_000_000),
                PutLarge("d", 1_000_000),
                PutLarge("e", 100_000),
                Watch(WatchCreateRequest { fragment: true, ..prev(on("a", "z")) }),
                Watch(prev(on("a", "z"))),
                Receive(2),
                Delete("a", "z"),
                Receive(4),
            ],
        ),
    ]
}

#[test]
fn scenarios_have_the_same_responses_as_on_etcd() {
    at_once(scenarios(), |(name, steps)| {
        let [etcd, ours] = [Kind::Etcd(Etcd::V37), Kind::Lockstepd].map(|kind| transcript(kind, &steps));
        let (Some(etcd), Some(ours)) = (etcd, ours) else { return };
        assert_eq!(ours, etcd, "{name}: ours on the left");
    });
}

fn transcript(kind: Kind, steps: &[Do]) -> Option<String> {
    let cluster = Cluster::start_with(kind, 1, &["--unsafe-no-fsync"])?;
    let client = cluster.client(0);
    // While a member starts, it proposes log entries, but none of them writes a key. So the first write of a
    // scenario has revision 2.
    let mut watch = self::Watch::open(&cluster.members[0].client_url());
    let mut text = String::new();
    for step in steps {
        match step.clone() {
            Watch(request) => {
                // A write that is still on its way to the stream's thread would get a response of its own.
                if request.start_revision > 0 && kind == Kind::Lockstepd {
                    cluster.members[0].wait_idle();
                }
                watch.create(request);
            }
            Cancel(watch_id) => watch.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })),
            Progress => watch.ask(RequestUnion::ProgressRequest(WatchProgressRequest {})),
            Put(key, value) => _ = client.set(key, value),
            PutLarge(key, len) => _ = client.set(key, vec![b'v'; len]),
            Delete(key, end) => {
                let copy = |text: &str| Bytes::copy_from_slice(text.as_bytes());
                let request = DeleteRangeRequest { key: copy(key), range_end: copy(end), prev_kv: false };
                client.delete_range(request).expect("it can be deleted");
            }
            Compact(revision) => {
                client.compact(CompactionRequest { revision, physical: true }).expect("it can be compacted");
            }
            Receive(count) => {
                let mut received: Vec<String> = (0..count).map(|_| show(watch.response())).collect();
                received.sort();
                let _ = writeln!(text, "{}", received.join("\n"));
            }
        }
    }
    if let Some(more) = watch.next(QUIET) {
        let _ = writeln!(text, "too much: {more:?}");
    }
    Some(text)
}

fn show(r: WatchResponse) -> String {
    let header = r.header.expect("a response has a header");
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0, "{header:?}");
    let events: Vec<String> = r.events.iter().map(show_event).collect();
    let flags = [(r.created, "created"), (r.canceled, "canceled"), (r.fragment, "fragment")];
    let flags: Vec<&str> = flags.into_iter().filter(|(on, _)| *on).map(|(_, name)| name).collect();
    let (id, revision) = (r.watch_id, header.revision);
    format!("{id} @{revision} {flags:?} {} {:?} {}", r.compact_revision, r.cancel_reason, events.join(" "))
}

fn show_event(event: &Event) -> String {
    let kv = event.kv.as_ref().expect("an event has a key");
    let short = |value: &Bytes| match value.len() {
        0..50 => value.escape_ascii().to_string(),
        len => format!("<{len}>"),
    };
    let prev = event.prev_kv.as_ref().map_or(String::new(), |p| format!("({},{})", short(&p.value), p.mod_revision));
    let what = if event.r#type == EventType::Delete as i32 { "-" } else { "=" };
    let (key, value) = (kv.key.escape_ascii(), short(&kv.value));
    format!("{key}{what}{value}{prev}/{},{},{},{}", kv.create_revision, kv.mod_revision, kv.version, kv.lease)
}

/// Everything that one server has sent on its streams. For each stream and watch id, `lines` has one line for each
/// event, and one for each response without events.
#[derive(Default)]
struct Received {
    streams: Vec<Watch>,
    lines: BTreeMap<(usize, i64), Vec<String>>,
    /// Whether a request may still be waiting at the server.
    is_asking: bool,
}

impl Received {
    /// Not every request has a response, so a marker follows it.
    fn ask(&mut self, stream: usize, request: RequestUnion) {
        let watch = &self.streams[stream];
        watch.ask(request);
        watch.create(id(MARKER_ID, on("marker", "")));
        watch.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: MARKER_ID }));
        self.is_asking = true;
    }

    /// Reads all pending responses.
    fn listen(&mut self) {
        for (stream, watch) in self.streams.iter_mut().enumerate() {
            while let Some(response) = watch.next(Duration::from_millis(2)) {
                let r = response.unwrap_or_else(|status| panic!("the stream ended: {status}"));
                if r.watch_id == MARKER_ID {
                    self.is_asking &= !r.canceled;
                    continue;
                }
                let lines = self.lines.entry((stream, r.watch_id)).or_default();
                if r.events.is_empty() {
                    let header = r.header.map_or(0, |header| header.revision);
                    lines.push(format!(
                        "{} {} @{header} {} {}",
                        r.created, r.canceled, r.compact_revision, r.cancel_reason
                    ));
                }
                lines.extend(r.events.iter().map(show_event));
            }
        }
    }
}

/// Both servers get the same random writes and compactions, and the same requests to create and cancel watchers.
#[test]
fn random_watchers_receive_the_same_as_from_etcd() {
    let (first, sequences) = (soak::seed(0), soak::number("LOCKSTEP_WATCH_SEQUENCES", soak::fixed_or(4, 20)));
    let start = |kind| Process::start(kind);
    let (Some(mut etcd), Some(mut ours)) = (start(Kind::Etcd(Etcd::V37)), start(Kind::Lockstepd)) else { return };
    let mut events = 0;
    for sequence in first..first + sequences {
        events += compare_sequence(&mut etcd, &mut ours, sequence);
    }
    assert!(events > 100 * sequences, "only {events} events were received");
}

fn compare_sequence(etcd: &mut Process, ours: &mut Process, sequence: u64) -> u64 {
    let mut rng = ChaCha8Rng::seed_from_u64(sequence);
    let mut received = [Received::default(), Received::default()];
    let urls = [&*etcd, &*ours].map(|process| process.cluster.members[0].client_url());
    for (received, url) in received.iter_mut().zip(&urls) {
        received.streams = (0..3).map(|_| self::Watch::open(url)).collect();
    }
    let all = Bytes::from_static(b"\0");
    let clear = Request::DeleteRange(DeleteRangeRequest { key: all.clone(), range_end: all, prev_kv: false });
    let mut at = Position::default();
    for step in 0..150 {
        let request = if step == 0 { clear.clone() } else { generator::request(1_000, sequence, step, at) };
        if matches!(request, Request::Compact(_)) {
            // A compaction cancels watchers that are still behind, and which watchers are behind depends on timing.
            // So all watchers must catch up first.
            settle(&mut received, sequence, step, Duration::from_millis(20));
        }
        if !matches!(request, Request::HashKv(_) | Request::Range(_)) {
            let (left, right) = (etcd.call(&request), ours.call(&request));
            let (mut l, mut r) = (left.clone(), right);
            reconcile(&request, (etcd.release(), &mut l), (ours.release(), &mut r));
            assert_eq!(l, r, "sequence {sequence}, step {step}: {request:?}");
            if let Ok(response) = left {
                at.advance(&request, &response);
            }
        }
        if rng.next_u32() % 6 == 0 {
            let stream = rng.next_u32() as usize % 3;
            let request = watch_request(&mut rng, at);
            // A cancellation drops the events that have not been sent yet.
            settle(&mut received, sequence, step, Duration::ZERO);
            received.iter_mut().for_each(|received| received.ask(stream, request.clone()));
            // etcd serves watchers that are behind only once every 100 ms, so this waits longer.
            settle(&mut received, sequence, step, Duration::from_millis(130));
        }
    }
    settle(&mut received, sequence, 150, Duration::from_millis(130));
    received[0].lines.values().map(|lines| lines.len() as u64).sum()
}

/// Waits until both servers have sent the same responses, and at least for the duration `least`.
fn settle(received: &mut [Received; 2], sequence: u64, step: u64, least: Duration) {
    std::thread::sleep(least);
    eventually(&format!("equal responses in sequence {sequence}, step {step}"), || {
        received.iter_mut().for_each(Received::listen);
        let [etcd, ours] = &*received;
        let at = |place| (place, etcd.lines.get(place), ours.lines.get(place));
        match etcd.lines.keys().chain(ours.lines.keys()).map(at).find(|(_, etcd, ours)| etcd != ours) {
            Some((place, etcd, ours)) => Err(format!("(stream, id) {place:?}: etcd {etcd:?}, ours {ours:?}")),
            None if etcd.is_asking || ours.is_asking => Err("a marker has no response".to_owned()),
            None => Ok(()),
        }
    });
}

fn watch_request(rng: &mut ChaCha8Rng, at: Position) -> RequestUnion {
    let mut below = |n: u32| rng.next_u32() % n;
    if below(4) == 0 {
        return RequestUnion::CancelRequest(WatchCancelRequest { watch_id: i64::from(below(6)) });
    }
    let key = ["a", "a0", "aa", "ab", "b", "c", "k", ""][below(8) as usize];
    let end = ["", "", "b", "c", "\0", "\0", "a"][below(7) as usize];
    let start_revision = match below(8) {
        0..3 => 0,
        3 => at.rev + 1 + i64::from(below(5)),
        // No watch starts at the compacted revision itself, because releases of etcd differ there: 3.5.1 does not
        // send the deletions of that revision.
        4 if at.compact_rev > 1 => at.compact_rev - 1,
        _ => (at.rev - i64::from(below(30))).max(at.compact_rev + 1).max(1),
    };
    let filters = [vec![], vec![], vec![FilterType::Noput as i32], vec![FilterType::Nodelete as i32]];
    RequestUnion::CreateRequest(WatchCreateRequest {
        start_revision,
        filters: filters[below(4) as usize].clone(),
        prev_kv: below(2) == 0,
        fragment: below(4) == 0,
        watch_id: if below(4) == 0 { i64::from(below(6)) } else { 0 },
        ..on(key, end)
    })
}

/// A stream that requires a leader (metadata `hasleader`) ends soon after the leader is lost. Other streams stay
/// open.
#[test]
fn streams_that_require_a_leader_end_without_one() {
    let mut cluster = Cluster::lockstep(3, &["--unsafe-no-fsync"]);
    let url = cluster.members[0].client_url();
    let [mut wants, mut patient] = [true, false].map(|wants_leader| self::Watch::open_with(&url, wants_leader));
    for watch in [&mut wants, &mut patient] {
        watch.create(on("a", ""));
        assert!(watch.response().created);
    }
    cluster.members[1].kill();
    cluster.members[2].kill();
    let end = wants.next(PATIENCE).expect("it ends").expect_err("there is no leader");
    assert_eq!((end.code(), end.message()), (Code::Unavailable, "etcdserver: no leader"));
    patient.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }));
    let next = patient.response();
    assert!(next.canceled && next.cancel_reason.is_empty(), "{next:?}");
    let refused = self::Watch::open_with(&url, true).next(PATIENCE).expect("it ends").expect_err("there is no leader");
    assert_eq!((refused.code(), refused.message()), (Code::Unavailable, "etcdserver: no leader"));
}

#[test]
fn a_stop_ends_streams_at_once() {
    // The limit below is for the streams. A stop also commits the store, which a busy disk would delay.
    let flags = soak::fixed_or(&["--unsafe-no-fsync"][..], &[]);
    let mut cluster = Cluster::lockstep(1, flags);
    let mut watch = self::Watch::open(&cluster.members[0].client_url());
    watch.create(on("a", ""));
    assert!(watch.response().created);
    let start = Instant::now();
    cluster.members[0].terminate();
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    let end = watch.next(PATIENCE).expect("it ends").expect_err("the server stopped");
    // With this code, client libraries connect to another member.
    assert_eq!(end.code(), Code::Unavailable, "{end}");
}

/// The watch continues when the client closes its half of the stream. etcd's gateway relies on this.
#[test]
fn a_stream_whose_requests_have_ended_continues() {
    for kind in [Kind::Etcd(Etcd::V37), Kind::Lockstepd] {
        let Some(cluster) = Cluster::start_with(kind, 1, &["--unsafe-no-fsync"]) else { continue };
        let mut watch = self::Watch::open(&cluster.members[0].client_url());
        watch.create(on("a", ""));
        watch.end_requests();
        assert!(watch.response().created);
        cluster.client(0).set("a", b"1");
        assert_eq!(watch.response().events.len(), 1, "{kind:?}");
    }
}

#[test]
fn progress_is_sent_at_the_configured_interval() {
    for flag in ["--experimental-watch-progress-notify-interval=300ms", "--watch-progress-notify-interval=300ms"] {
        let cluster = Cluster::lockstep(1, &[flag]);
        let start = Instant::now();
        let mut watch = self::Watch::open(&cluster.members[0].client_url());
        watch.create(WatchCreateRequest { progress_notify: true, ..on("a", "") });
        watch.response();
        for _ in 0..3 {
            let response = watch.response();
            assert!(response.events.is_empty() && response.watch_id == 0, "{response:?}");
            assert_eq!(response.header.map(|header| header.revision), Some(1));
        }
        let took = start.elapsed();
        assert!((Duration::from_millis(700)..Duration::from_millis(2_000)).contains(&took), "{took:?}");
    }
}

/// Ten connections have 200 streams each, and each stream has ten watchers. Every watcher receives every event
/// exactly once.
#[test]
fn thousands_of_streams_receive_every_change() {
    const STREAMS: usize = 200;
    const CHANNELS: usize = 10;
    const WATCHERS: usize = 10;
    const PUTS: usize = 5;
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let url = cluster.members[0].client_url();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let (ready, mut is_ready) = tokio::sync::mpsc::unbounded_channel();
    let mut tasks = Vec::new();
    for _ in 0..CHANNELS {
        let endpoint = tonic::transport::Endpoint::from_shared(url.clone()).expect("a URL");
        let channel = runtime.block_on(async { endpoint.connect_lazy() });
        for _ in 0..STREAMS {
            let (channel, ready) = (channel.clone(), ready.clone());
            tasks.push(runtime.spawn(async move {
                let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(on("a", "b"))) };
                let requests = tokio_stream::iter(vec![create; WATCHERS]);
                let mut stream = WatchClient::new(channel).watch(requests).await.expect("it opens").into_inner();
                let mut received: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
                let mut created = 0;
                while created < WATCHERS || received.values().any(|revisions| revisions.len() < PUTS) {
                    let response = stream.message().await.expect("the stream is open").expect("the stream is open");
                    if response.created {
                        created += 1;
                        received.insert(response.watch_id, Vec::new());
                        if created == WATCHERS {
                            let _ = ready.send(());
                        }
                    }
                    let revisions = response.events.iter().filter_map(|event| Some(event.kv.as_ref()?.mod_revision));
                    received.get_mut(&response.watch_id).expect("it was created before").extend(revisions);
                }
                received
            }));
        }
    }
    for _ in 0..STREAMS * CHANNELS {
        runtime.block_on(is_ready.recv()).expect("all are created");
    }
    let client = cluster.client(0);
    (0..PUTS).for_each(|_| _ = client.set("a", b"1"));
    for task in tasks {
        let received = runtime.block_on(task).expect("every event arrives");
        assert_eq!(received.len(), WATCHERS);
        assert!(
            received.values().all(|revisions| *revisions == (2..2 + PUTS as i64).collect::<Vec<_>>()),
            "{received:?}"
        );
    }
}

/// A client that does not read delays no other client, and receives every event when it reads again. The server
/// queues a bounded amount of data for such a client.
#[test]
fn a_slow_client_delays_no_other_and_misses_nothing() {
    const PUTS: usize = 600;
    const LEN: usize = 200_000;
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let url = cluster.members[0].client_url();
    let [mut slow, mut quick] = [0, 1].map(|_| self::Watch::open(&url));
    for watch in [&mut slow, &mut quick] {
        watch.create(on("a", ""));
        assert!(watch.response().created);
    }
    let client = cluster.client(0);
    let value = vec![b'v'; LEN];
    for i in 0..PUTS {
        client.set("a", &value);
        let response = quick.response();
        assert_eq!(response.events.len(), 1, "put {i}");
    }
    let mut received = Vec::new();
    while received.len() < PUTS {
        let response = slow.response();
        received.extend(response.events.into_iter().filter_map(|event| event.kv).map(|kv| kv.mod_revision));
    }
    assert_eq!(received, (2..2 + PUTS as i64).collect::<Vec<_>>());
}
