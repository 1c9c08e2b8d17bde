//! Distributed tracing: the spans that a collector receives for requests, compared with those of a real etcd 3.7.5.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use lockstep::proto::etcdserverpb::request_op::Request as Op;
use lockstep::proto::etcdserverpb::*;
use lockstep::proto::v3lockpb::LockRequest;
use lockstep_server::telemetry::traces::context::{TraceParent, trace_state};
use lockstep_server::telemetry::traces::messages::{FAILED, SERVER, SpanRecord};
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;
use serde_json::Value;
use tonic::Status;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::util::STEADY_WITHOUT_FSYNC;
use crate::util::cluster::{Cluster, Kind};
use crate::util::collector::{Collector, Mood, Received, attributes};
use crate::util::metrics::Page;
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::{command, lockstepd, run_to_end};
use crate::util::request::{get, put};
use crate::util::soak;
use crate::util::wait::{PATIENCE, eventually, eventually_async};

/// The spans that only Lockstep has.
const OURS: &[&str] = &["answer", "apply", "confirm", "fsync", "log", "propose", "quorum", "read"];

/// Starts the members of a cluster that sends its traces to `address`.
fn start(kind: Kind, members: usize, address: &str, more: &[&str]) -> Option<Cluster> {
    let address = format!("--distributed-tracing-address={address}");
    let flags = [&["--enable-distributed-tracing", address.as_str()], more].concat();
    Cluster::start_with(kind, members, &flags)
}

/// A gRPC client that can send metadata.
struct Caller {
    runtime: tokio::runtime::Runtime,
    channel: Channel,
}

impl Caller {
    fn of(cluster: &Cluster, member: usize) -> Caller {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let endpoint = Endpoint::from_shared(cluster.members[member].client_url()).expect("a URL").tcp_nodelay(true);
        let channel = runtime.block_on(async { endpoint.connect_lazy() });
        Caller { runtime, channel }
    }

    /// Calls a unary method.
    fn call<M: Message + 'static>(
        &self,
        path: &'static str,
        message: M,
        metadata: &[(&'static str, &str)],
    ) -> Result<(), Status> {
        self.call_until(async { tokio::time::sleep(PATIENCE).await }, path, message, metadata).expect("an answer")
    }

    /// Like [`Caller::call`]. Cancels the call when `end` completes, and then returns `None`.
    fn call_until<M: Message + 'static>(
        &self,
        end: impl Future<Output = ()>,
        path: &'static str,
        message: M,
        metadata: &[(&'static str, &str)],
    ) -> Option<Result<(), Status>> {
        let mut request = tonic::Request::new(message);
        for (name, value) in metadata {
            request.metadata_mut().insert(*name, value.parse().expect("a header's value"));
        }
        let call = async {
            let mut client = Grpc::new(self.channel.clone());
            client.ready().await.expect("a connection");
            client.unary(request, PathAndQuery::from_static(path), ProstCodec::<M, ()>::default()).await.map(|_| ())
        };
        self.runtime.block_on(async {
            tokio::select! {
                answer = call => Some(answer),
                () = end => None,
            }
        })
    }

    fn write(&self, put: PutRequest) -> Result<(), Status> {
        self.call("/etcdserverpb.KV/Put", put, &[])
    }

    /// Reads without consensus.
    fn read(&self, key: &str, metadata: &[(&'static str, &str)]) {
        let range = RangeRequest { serializable: true, ..get(key) };
        self.call("/etcdserverpb.KV/Range", range, metadata).expect("a read");
    }
}

fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Values of `traceparent`. `#` stands for the rest of the trace id and the `-`.
const PARENTS: &[&str] = &[
    "00-#b7ad6b7169203331-01",
    "00-#b7ad6b7169203331-00",
    "00-#b7ad6b7169203331-02",
    "00-#b7ad6b7169203331-03",
    "00-#b7ad6b7169203331-04",
    "00-#b7ad6b7169203331-01-more",
    "00-#B7AD6B7169203331-01",
    "00-#0000000000000000-01",
    "00-#b7ad6b7169203331-1",
    "00_#b7ad6b7169203331-01",
    "0-#b7ad6b7169203331-01",
    "01-#b7ad6b7169203331-00",
    "01-#b7ad6b7169203331-01-",
    "01-#b7ad6b7169203331-011",
    "cc-#b7ad6b7169203331-09-more",
    "ff-#b7ad6b7169203331-01",
    "00-00000000000000000000000000000000-b7ad6b7169203331-01",
    "",
    "nonsense",
];

const STATES: &[&str] = &[
    "a=1",
    "a=1,b=2",
    " a=1 , b=2 ",
    "a=1,,b=2",
    "a=1,a=2",
    "a=",
    "=1",
    "a",
    "A=1",
    "a=b=c",
    "1a=b",
    "1a@b=c",
    "a@1=c",
    "a@b@c=d",
    "a_-*/9=~!",
];

/// Sends requests of all kinds.
fn send_requests(to: &Caller) {
    let _ = to.write(put("a", "v"));
    let _ = to.write(PutRequest { lease: 5, ..put("a", "v") });
    let _ = to.write(put("", "v"));
    for request in [
        get("a"),
        get(""),
        RangeRequest { serializable: true, range_end: "b".into(), limit: 3, revision: 1, ..get("a") },
        RangeRequest { count_only: true, keys_only: true, ..get("a") },
        RangeRequest { revision: 1_000, ..get("a") },
    ] {
        let _ = to.call("/etcdserverpb.KV/Range", request, &[]);
    }
    let compare = Compare { key: "c".into(), ..Default::default() };
    let deletion = DeleteRangeRequest { key: "a".into(), ..Default::default() };
    let writes = vec![op(Op::RequestDeleteRange(deletion.clone())), op(Op::RequestPut(put("b", "v")))];
    let reads = vec![op(Op::RequestRange(get("a")))];
    for request in [
        TxnRequest { compare: vec![compare], success: writes.clone(), failure: reads.clone() },
        TxnRequest { success: reads, ..Default::default() },
        TxnRequest {
            success: vec![op(Op::RequestTxn(TxnRequest { success: writes, ..Default::default() }))],
            ..Default::default()
        },
        TxnRequest::default(),
    ] {
        let _ = to.call("/etcdserverpb.KV/Txn", request, &[]);
    }
    let _ = to.call("/etcdserverpb.KV/DeleteRange", deletion, &[]);
    let _ = to.call("/etcdserverpb.KV/Compact", CompactionRequest { revision: 2, physical: true }, &[]);
    let _ = to.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { id: 7, ttl: 100 }, &[]);
    let _ = to.call("/v3lockpb.Lock/Lock", LockRequest { name: "l".into(), lease: 7 }, &[]);
    let _ = to.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id: 7 }, &[]);
    let _ = to.call("/etcdserverpb.Maintenance/Status", StatusRequest {}, &[]);
    let _ = to.call("/etcdserverpb.KV/Unknown", StatusRequest {}, &[]);
}

/// Sends trace contexts. The key of each read says which one was sent.
fn send_contexts(to: &Caller) {
    for (i, parent) in PARENTS.iter().enumerate() {
        let parent = parent.replace('#', &format!("0af7651916cd43dd8448eb211c8031{i:02}-"));
        to.read(&format!("parent {parent}"), &[("traceparent", &parent)]);
    }
    for (i, state) in STATES.iter().enumerate() {
        let parent = format!("00-0af7651916cd43dd8448eb211c8032{i:02}-b7ad6b7169203331-01");
        to.read(&format!("state {state}"), &[("traceparent", &parent), ("tracestate", state)]);
    }
}

/// Sends a put through the JSON gateway, with a trace context.
fn send_json(cluster: &Cluster) {
    const BODY: &str = r#"{"key":"Zm9v","value":"YmFy"}"#;
    let url = cluster.members[0].client_url();
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the server accepts");
    let context = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let headers = format!("Host: x\r\nGrpc-Metadata-Traceparent: {context}\r\nContent-Length: {}", BODY.len());
    write!(stream, "POST /v3/kv/put HTTP/1.0\r\n{headers}\r\n\r\n{BODY}").expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the response is read");
    assert!(response.contains("revision"), "{response}");
}

/// Describes all calls in the order of their beginning, each with the spans within it.
fn describe(received: &[Received]) -> Vec<String> {
    let mut calls: Vec<&Received> = received.iter().filter(|received| received.span.kind == SERVER).collect();
    calls.sort_by_key(|received| received.span.start_time_unix_nano);
    let describe_call = |call: &&Received| {
        let mut text = format!("{:?} {}", call.resource, describe_span(&call.span));
        if !call.span.parent_span_id.is_empty() {
            text += &format!(" in {:x?} {:x?}", call.span.trace_id, call.span.parent_span_id);
        }
        let mut within: Vec<&SpanRecord> = received.iter().map(|received| &received.span).collect();
        within.retain(|span| span.parent_span_id == call.span.span_id && !OURS.contains(&span.name.as_str()));
        within.sort_by_key(|span| span.start_time_unix_nano);
        for span in within {
            assert_eq!(span.trace_id, call.span.trace_id);
            text += &format!("\n    {}", describe_span(span));
        }
        text
    };
    calls.iter().map(describe_call).collect()
}

fn describe_span(span: &SpanRecord) -> String {
    let mut set = attributes(&span.attributes);
    if let Some(port) = set.get_mut("server.port") {
        *port = "some".to_owned();
    }
    let events: Vec<&str> = span.events.iter().map(|event| event.name.as_str()).collect();
    let status = span.status.clone().unwrap_or_default();
    let SpanRecord { name, kind, flags, trace_state, .. } = span;
    format!("{name} kind {kind} flags {flags:x} state {trace_state:?} {set:?} {events:?} {status:?}")
}

#[test]
fn spans_are_those_of_etcd() {
    let mut described = Vec::new();
    for kind in [Kind::Etcd(Etcd::V37), Kind::Lockstepd] {
        let collector = Collector::start(&Port::reserve(), Mood::Accepts);
        let flags = [
            "--distributed-tracing-sampling-rate=1000000",
            "--distributed-tracing-service-name=store",
            "--distributed-tracing-instance-id=m0",
        ];
        let Some(mut cluster) = start(kind, 1, &collector.address, &flags) else { return };
        let caller = Caller::of(&cluster, 0);
        send_requests(&caller);
        send_contexts(&caller);
        send_json(&cluster);
        // The server sends all remaining spans before it exits.
        cluster.members[0].terminate();
        described.push(describe(&collector.spans()));
    }
    let [theirs, ours] = &described[..] else { unreachable!("there are two servers") };
    assert!(theirs.len() > PARENTS.len(), "{theirs:#?}");
    let differences = theirs.iter().zip(ours).filter(|(theirs, ours)| theirs != ours);
    let differences: Vec<String> = differences.map(|(theirs, ours)| format!("etcd {theirs}\nours {ours}")).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(theirs.len(), ours.len());
}

/// The spans of the call that has an attribute with this value, by name.
fn spans_of(received: &[Received], value: &str) -> BTreeMap<String, SpanRecord> {
    let value = format!("{value:?}");
    let is_of = |span: &SpanRecord| attributes(&span.attributes).values().any(|attribute| *attribute == value);
    let spans = || received.iter().map(|received| &received.span);
    let Some(trace) = spans().find(|span| is_of(span)).map(|span| &span.trace_id) else { return BTreeMap::new() };
    spans().filter(|span| span.trace_id == *trace).map(|span| (span.name.clone(), span.clone())).collect()
}

/// Checks that spans are within their parents, and follow each other in this order.
fn check_order(spans: &BTreeMap<String, SpanRecord>, parent: &str, names: &[&str]) {
    let parent = &spans[parent];
    let mut at = parent.start_time_unix_nano;
    for name in names {
        let span = &spans[*name];
        assert_eq!(span.parent_span_id, parent.span_id, "{name}: {spans:#?}");
        assert!(span.start_time_unix_nano >= at, "{name} begins too early: {spans:#?}");
        assert!(span.end_time_unix_nano >= span.start_time_unix_nano, "{name} ends before it begins: {spans:#?}");
        at = span.end_time_unix_nano;
    }
    assert!(at <= parent.end_time_unix_nano, "the last span ends too late: {spans:#?}");
}

/// On every member, the spans show how long a request spent in the log, in apply, and in the answer.
#[test]
fn spans_show_where_the_time_went() {
    let collector = Collector::start(&Port::reserve(), Mood::Accepts);
    let rate = "--distributed-tracing-sampling-rate=1000000";
    let cluster = start(Kind::Lockstepd, 3, &collector.address, &[&STEADY_WITHOUT_FSYNC[..], &[rate]].concat())
        .expect("this build");
    for member in 0..3 {
        let caller = Caller::of(&cluster, member);
        let (written, read, read_locally) = (format!("w{member}"), format!("r{member}"), format!("l{member}"));
        caller.write(put(&written, "v")).expect("a put");
        caller.call("/etcdserverpb.KV/Range", get(&read), &[]).expect("a read");
        caller.read(&read_locally, &[]);
        let is_complete = |received: &[Received]| {
            let calls = [&written, &read, &read_locally].map(|key| spans_of(received, key));
            calls.iter().all(|spans| spans.values().any(|span| span.kind == SERVER))
        };
        let received = collector.wait_for("the spans of three calls", is_complete);

        let spans = spans_of(&received, &written);
        check_order(&spans, "etcdserverpb.KV/Put", &["put", "answer"]);
        check_order(&spans, "put", &["log", "apply"]);
        // The other two members can commit the put before this one has synced it.
        check_order(&spans, "log", if spans.contains_key("fsync") { &["fsync", "quorum"] } else { &["quorum"] });
        let spans = spans_of(&received, &read);
        check_order(&spans, "etcdserverpb.KV/Range", &["range", "answer"]);
        check_order(&spans, "range", &["confirm", "read"]);
        let spans = spans_of(&received, &read_locally);
        check_order(&spans, "range", &["read"]);
        assert!(!spans.contains_key("confirm"), "{spans:#?}");
    }
}

#[test]
fn a_proposal_without_quorum_shows_where_it_waits() {
    const PATH: &str = "/etcdserverpb.KV/Put";
    let collector = Collector::start(&Port::reserve(), Mood::Accepts);
    let rate = "--distributed-tracing-sampling-rate=1000000";
    let mut cluster = start(Kind::Lockstepd, 2, &collector.address, &[&STEADY_WITHOUT_FSYNC[..], &[rate]].concat())
        .expect("this build");
    let caller = Caller::of(&cluster, 0);
    // Of two members, each is part of every majority.
    caller.write(put("synced", "v")).expect("a put");
    let has_call = |received: &[Received]| spans_of(received, "synced").values().any(|span| span.kind == SERVER);
    let received = collector.wait_for("the spans of the put", has_call);
    check_order(&spans_of(&received, "synced"), "log", &["fsync", "quorum"]);
    cluster.members[1].kill();
    let url = cluster.members[0].client_url();
    let proposed = async {
        eventually_async("a proposal", async || Page::of(&url).value("etcd_server_proposals_pending") > 0.0).await;
        cluster.members[0].wait_idle();
    };
    assert!(caller.call_until(proposed, PATH, put("stuck", "v"), &[]).is_none(), "there is no quorum");
    // The client gives up. Later, the member notices that there is no leader any more.
    let answer = eventually("an answer without a leader", || {
        let soon = async { tokio::time::sleep(Duration::from_millis(300)).await };
        caller.call_until(soon, PATH, put("refused", "v"), &[("hasleader", "true")])
    });
    let error = answer.expect_err("there is no leader");
    let is_call = |span: &SpanRecord| span.kind == SERVER;
    let received = collector.wait_for("the failed calls", |received| {
        let failed = |received: &Received| received.span.status.as_ref().is_some_and(|status| status.code == FAILED);
        spans_of(received, "stuck").values().any(is_call) && received.iter().any(failed)
    });
    let spans = spans_of(&received, "stuck");
    check_order(&spans, "put", &["log"]);
    assert!(!spans.contains_key("apply"), "{spans:#?}");
    let code = &attributes(&spans["etcdserverpb.KV/Put"].attributes)["rpc.response.status_code"];
    assert_eq!(code, "\"CANCELLED\"");
    let statuses = received.iter().filter_map(|received| received.span.status.as_ref());
    assert!(statuses.into_iter().any(|status| status.message == error.message()), "{error}");
}

#[test]
fn clients_and_the_rate_decide_what_is_sampled() {
    const CALLS: usize = 60;
    let context = |flags: &str| format!("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-{flags}");
    for (rate, samples_others) in [("0", false), ("500000", true)] {
        let collector = Collector::start(&Port::reserve(), Mood::Accepts);
        let rate = format!("--distributed-tracing-sampling-rate={rate}");
        let cluster = start(Kind::Lockstepd, 1, &collector.address, &[&rate]).expect("this build");
        let caller = Caller::of(&cluster, 0);
        caller.read("sampled", &[("traceparent", &context("01"))]);
        caller.read("not sampled", &[("traceparent", &context("00"))]);
        (0..CALLS).for_each(|_| caller.read("undecided", &[]));
        caller.read("last", &[("traceparent", &context("01"))]);
        let received = collector.wait_for("the last call", |received| !spans_of(received, "last").is_empty());
        let count = |key: &str| {
            let value = format!("{key:?}");
            let is_of = |received: &&Received| attributes(&received.span.attributes).get("range_begin") == Some(&value);
            received.iter().filter(is_of).count()
        };
        assert_eq!((count("sampled"), count("not sampled")), (1, 0), "{rate}");
        // With the rate of one half, it is practically impossible that all or none of the calls are sampled.
        assert_eq!((1..CALLS).contains(&count("undecided")), samples_others, "{rate}: {}", count("undecided"));
        assert_eq!(received[0].resource, BTreeMap::from([("service.name".to_owned(), "\"etcd\"".to_owned())]));
    }
}

/// The errors of the log lines with this message.
fn errors(cluster: &Cluster, message: &str) -> Vec<String> {
    let log = cluster.members[0].log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["msg"] == message).map(|line| line["error"].to_string()).collect()
}

const CANNOT_SEND: &str = "cannot send traces to the collector; requests are not affected";

#[test]
fn spans_wait_for_a_missing_collector() {
    let port = Port::reserve();
    let rate = "--distributed-tracing-sampling-rate=1000000";
    let cluster = start(Kind::Lockstepd, 1, &port.address(), &[rate]).expect("this build");
    let caller = Caller::of(&cluster, 0);
    // Keys need not be UTF-8, but the texts in spans must be.
    caller.write(PutRequest { key: b"early \xff"[..].into(), ..Default::default() }).expect("a put");
    eventually("the log has the error", || !errors(&cluster, CANNOT_SEND).is_empty());
    let collector = Collector::start(&port, Mood::Accepts);
    collector.wait_for("an early span", |received| !spans_of(received, "early \u{fffd}").is_empty());
    let refused = format!("\"dial tcp {}: connect: connection refused\"", port.address());
    assert_eq!(errors(&cluster, CANNOT_SEND), [refused]);
}

#[test]
fn a_collector_that_has_hung_gets_its_spans_when_it_returns() {
    let collector = Collector::start(&Port::reserve(), Mood::HangsOnce);
    let rate = "--distributed-tracing-sampling-rate=1000000";
    let cluster = start(Kind::Lockstepd, 1, &collector.address, &[rate]).expect("this build");
    Caller::of(&cluster, 0).write(put("early", "v")).expect("a put");
    collector.wait_for("an early span", |received| !spans_of(received, "early").is_empty());
    eventually("the log has the return", || cluster.members[0].log().contains("the collector accepts traces again"));
    assert_eq!(errors(&cluster, CANNOT_SEND), ["\"no answer within 10 s\""]);
}

#[test]
fn a_busy_collector_gets_the_pause_that_it_asks_for() {
    use tonic::Code::{ResourceExhausted, Unavailable};
    // The first answer, the pause that it asks for, and whether the same spans are sent again.
    let cases = [(ResourceExhausted, Some(3), true), (Unavailable, Some(3), true), (ResourceExhausted, None, false)];
    let check = |(code, pause_s, is_repeated): (tonic::Code, Option<u8>, bool)| {
        let port = Port::reserve();
        let collector = Collector::start(&port, Mood::Busy(code, pause_s));
        let rate = "--distributed-tracing-sampling-rate=1000000";
        let cluster = start(Kind::Lockstepd, 1, &collector.address, &[rate]).expect("this build");
        let caller = Caller::of(&cluster, 0);
        caller.write(put("first", "v")).expect("a put");
        eventually("the first request", || !collector.requests().is_empty());
        caller.write(put("second", "v")).expect("a put");
        collector.wait_for("the second put", |received| !spans_of(received, "second").is_empty());
        let requests = collector.requests();
        assert!((requests[1] - requests[0]).as_secs() >= pause_s.unwrap_or(0).into(), "{code:?}: {requests:?}");
        let dropped = Page::of(&cluster.members[0].client_url()).value("lockstep_trace_spans_dropped_total");
        assert_eq!(dropped == 0.0, is_repeated, "{code:?}, {pause_s:?}");
    };
    std::thread::scope(|scope| cases.into_iter().for_each(|case| drop(scope.spawn(move || check(case)))));
}

/// Calls are answered while the collector holds one and the same export, with an empty queue of spans and with a full
/// one. A call that waited for the exporter would outlast that export.
#[test]
fn a_bad_collector_delays_nothing() {
    const SPANS_OF_CALL: usize = 4;
    /// Together, these threads make more calls than the queue has space for.
    const FILLERS: usize = 50;
    const CALLS_OF_FILLER: usize = 50;
    /// These calls have more spans than a batch.
    const CALLS: usize = 150;
    let start_with = |mood| {
        let collector = Collector::start(&Port::reserve(), mood);
        let flags = ["--distributed-tracing-sampling-rate=1000000", "--unsafe-no-fsync"];
        let cluster = start(Kind::Lockstepd, 1, &collector.address, &flags).expect("this build");
        (Caller::of(&cluster, 0), cluster, collector)
    };
    let dropped = |cluster: &Cluster| {
        Page::of(&cluster.members[0].client_url()).value("lockstep_trace_spans_dropped_total") as usize
    };

    let (caller, mut cluster, _collector) = start_with(Mood::Refuses);
    caller.read("k", &[]);
    eventually("spans are dropped", || dropped(&cluster) >= 1);
    cluster.members[0].terminate();
    assert_eq!(errors(&cluster, CANNOT_SEND), ["\"PermissionDenied: no token\""]);

    for is_full in [false, true] {
        let (caller, mut cluster, collector) = start_with(Mood::Hangs);
        caller.read("k", &[]);
        let mut export = eventually("the first export", || collector.held_request());
        if is_full {
            // One by one, the calls can take the minute after which the member drops its batch, and has space again.
            let fill = || (0..CALLS_OF_FILLER).for_each(|_| caller.read("k", &[]));
            std::thread::scope(|scope| (0..FILLERS).for_each(|_| drop(scope.spawn(fill))));
            // The member gives up an export after 10 s, which filling the queue may have used up.
            let earlier = collector.requests().len();
            export = eventually("another export", || collector.held_request().filter(|number| *number > earlier));
        }
        let before = dropped(&cluster);
        for call in 0..CALLS {
            caller.read("k", &[]);
            assert_eq!(collector.held_request(), Some(export), "call {call} has outlasted the export");
        }
        let expected = if is_full { CALLS * SPANS_OF_CALL } else { 0 };
        eventually(&format!("{expected} spans are dropped"), || dropped(&cluster) == before + expected);

        // A shutdown that waited for the first export would log its timeout.
        drop(caller);
        cluster.members[0].terminate();
        assert_eq!(errors(&cluster, CANNOT_SEND), is_full.then_some("\"no answer within 10 s\"").as_slice());
    }
}

#[test]
fn wrong_sampling_rates_are_refused_as_by_etcd() {
    let etcd = Etcd::V37.program("etcd");
    let wrong = "distributed tracing configurition is not valid: (tracing sampling rate must be";
    for (flags, code, error) in [
        ("--enable-distributed-tracing --distributed-tracing-sampling-rate=-1", 1, format!("{wrong} positive)")),
        (
            "--enable-distributed-tracing --distributed-tracing-sampling-rate=1000001",
            1,
            format!("{wrong} less than 1000000)"),
        ),
        (
            "--distributed-tracing-sampling-rate=half",
            2,
            "invalid value \"half\" for flag -distributed-tracing-sampling-rate: parse error".to_owned(),
        ),
        // Without tracing, the rate does not matter. The second error shows that the check was passed.
        ("--distributed-tracing-sampling-rate=-1 --max-learners=x", 2, "-max-learners: parse error".to_owned()),
    ] {
        let words: Vec<&str> = flags.split(' ').collect();
        for program in etcd.iter().chain([&lockstepd()]) {
            let dir = tempfile::tempdir().expect("a folder");
            let ended = run_to_end(command(program, dir.path(), &words, &[]));
            let said = ended.stderr.replace("\\\"", "\"");
            assert!(ended.code == Some(code) && said.contains(&error), "{} {flags}: {said}", program.display());
        }
    }
}

proptest! {
    #![proptest_config(soak::property(500, 41))]

    #[test]
    fn a_trace_context_is_read_as_it_was_written(trace_id in 1u128.., span_id in 1u64.., flags in 0u8..4) {
        let text = format!("00-{trace_id:032x}-{span_id:016x}-{flags:02x}");
        let expected = TraceParent { trace_id: trace_id.to_be_bytes(), span_id: span_id.to_be_bytes(), flags };
        prop_assert_eq!(TraceParent::parse(text.as_bytes()), Some(expected));
    }

    /// Arbitrary input is accepted or refused, without a panic. A state that was accepted is accepted again.
    #[test]
    fn any_trace_context_is_accepted_or_refused(bytes in vec(any::<u8>(), 0..60), state in "[ab=,@ 1A\\-]{0,30}") {
        let _ = TraceParent::parse(&bytes);
        let read = trace_state(&state);
        prop_assert_eq!(trace_state(&read), read.clone());
        let _ = trace_state(&String::from_utf8_lossy(&bytes));
    }
}
