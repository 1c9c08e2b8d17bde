//! Many large reads of every kind run at the same time. The server's memory stays bounded, each read is answered or
//! refused with a clear error, and small requests stay fast.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use lockstep::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep::proto::etcdserverpb::request_op::Request;
use lockstep::proto::etcdserverpb::*;
use tonic::{Code, Status};

use super::bystander::check_served;
use crate::util::client::Client;
use crate::util::cluster::Cluster;
use crate::util::request::put;
use crate::util::soak;
use crate::util::wait::PATIENCE;

const MEGABYTE: usize = 1 << 20;
/// The number of keys in the store. Each key has a value of 1 MiB.
const KEYS: usize = 64;
/// The number of concurrent requests. Each response has 64 MiB, and takes 128 MiB of memory while the server builds
/// it.
const AT_A_TIME: usize = 16;
/// How much the server's memory may grow. This covers the memory budget of 256 MiB for responses that must be in
/// memory as a whole, the send buffers of each connection, and 64 MiB for the store itself. Without a budget, all
/// responses together would take 2 GiB.
const MORE_BYTES: usize = 512 * MEGABYTE;

fn key(nth: usize) -> Vec<u8> {
    format!("k{nth:04}").into_bytes()
}

fn all() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn range_of(op: &ResponseOp) -> &RangeResponse {
    match &op.response {
        Some(response_op::Response::ResponseRange(range)) => range,
        other => panic!("no range: {other:?}"),
    }
}

/// Sends a read, and returns the number of keys in the response.
type Reader = fn(&Client) -> Result<usize, Status>;

const KINDS: &[(&str, Reader)] = &[
    ("a range with a limit", |client| {
        client.range(RangeRequest { limit: 500, ..all() }).map(|answer| answer.kvs.len())
    }),
    ("a txn that reads", |client| {
        let request = TxnRequest { success: vec![op(Request::RequestRange(all()))], ..Default::default() };
        client.txn(request).map(|answer| range_of(&answer.responses[0]).kvs.len())
    }),
    ("a txn that writes and reads", |client| {
        let success = vec![op(Request::RequestPut(put("other", "x"))), op(Request::RequestRange(all()))];
        let answer = client.txn(TxnRequest { success, ..Default::default() });
        answer.map(|answer| range_of(&answer.responses[1]).kvs.len())
    }),
    ("a txn that compares", |client| {
        let compare = Compare {
            result: CompareResult::NotEqual.into(),
            target: CompareTarget::Value.into(),
            key: "k".into(),
            range_end: "l".into(),
            target_union: Some(TargetUnion::Value("no such value".into())),
        };
        let success = vec![op(Request::RequestRange(RangeRequest { count_only: true, ..all() }))];
        let answer = client.txn(TxnRequest { compare: vec![compare], success, ..Default::default() });
        answer.map(|answer| range_of(&answer.responses[0]).count as usize)
    }),
    ("a range sorted by value", |client| {
        let sorted = RangeRequest { sort_target: range_request::SortTarget::Value.into(), limit: 1, ..all() };
        client.range(sorted).map(|answer| answer.count as usize)
    }),
];

/// Runs `attack`, and sends small puts and gets during that time. Checks that each of these is fast, and that the
/// server's memory grows by less than `MORE_BYTES`. `before` is the server's memory before the attack.
fn costs_little(name: &str, cluster: &Cluster, before: usize, attack: impl FnOnce() + Send) {
    let (client, member) = (cluster.client(0), &cluster.members[0]);
    let mut most = before;
    thread::scope(|scope| {
        let attacking = scope.spawn(attack);
        while !attacking.is_finished() {
            check_served(member, name, || (client.set("small", "x"), client.value("small")));
            most = most.max(member.resident_bytes());
            thread::sleep(Duration::from_millis(5));
        }
    });
    // The server goes on producing answers for the connections that the attack has left open.
    member.wait_idle();
    check_served(member, name, || (client.set("small", "x"), client.value("small")));
    let grown = most.max(member.resident_bytes()) - before;
    println!("{name}: {AT_A_TIME} at a time cost {} MiB", grown / MEGABYTE);
    assert!(grown < MORE_BYTES, "{name}: {} MiB", grown / MEGABYTE);
}

/// Starts a server and puts `KEYS` keys. Also returns the server's resident memory after that.
fn filled() -> (Cluster, usize) {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let client = cluster.client(0);
    for nth in 0..KEYS {
        client.set(key(nth), vec![nth as u8; MEGABYTE]);
    }
    let before = cluster.members[0].resident_bytes();
    (cluster, before)
}

#[test]
fn big_reads_share_a_budget() {
    let (cluster, before) = filled();
    let url = cluster.members[0].client_url();
    // The fixed set has a read beside the log, and one that is applied from the log.
    let is_fixed = |name: &str| ["a range with a limit", "a txn that writes and reads"].contains(&name);
    for (name, ask) in KINDS.iter().filter(|(name, _)| soak::is_soak() || is_fixed(name)) {
        costs_little(name, &cluster, before, || {
            thread::scope(|scope| {
                for _ in 0..AT_A_TIME {
                    scope.spawn(|| match ask(&Client::connect(&url)) {
                        Ok(keys) => assert_eq!(keys, KEYS, "{name}"),
                        Err(refusal) => {
                            let refused = (refusal.code(), refusal.message());
                            assert_eq!(refused, (Code::ResourceExhausted, "etcdserver: too many requests"), "{name}");
                        }
                    });
                }
            });
        });
    }
}

/// The request `{"key":"k","range_end":"l"}` with its keys in Base64, as the gateway expects them: as a range, and in
/// a txn.
const GATEWAY: &[(&str, &str)] = &[
    ("range", r#"{"key":"aw==","range_end":"bA=="}"#),
    ("txn", r#"{"success":[{"request_range":{"key":"aw==","range_end":"bA=="}}]}"#),
];

fn post(url: &str, path: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the server accepts");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket takes a time-out");
    let head = format!("POST /v3/kv/{path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {}", body.len());
    write!(stream, "{head}\r\n\r\n{body}").expect("the request is sent");
    stream
}

#[test]
fn unread_gateway_responses_cost_little_memory() {
    let (cluster, before) = filled();
    let url = cluster.members[0].client_url();
    for (path, body) in soak::fixed_or(&GATEWAY[..1], GATEWAY) {
        let mut unread = Vec::new();
        costs_little(path, &cluster, before, || {
            unread.extend((0..AT_A_TIME).map(|_| post(&url, path, body)));
            // A status arrives when its request has got memory from the budget, or was refused.
            let (mut answered, mut refused) = (0, 0);
            for stream in &mut unread {
                let mut head = [0; 12];
                stream.read_exact(&mut head).expect("a status");
                match &head[9..] {
                    b"200" => answered += 1,
                    b"429" => refused += 1,
                    other => panic!("{path}: {}", String::from_utf8_lossy(other)),
                }
            }
            println!("{path}: {answered} answered, {refused} refused");
            assert!(answered > 0, "{path}: none was answered");
        });
        drop(unread);
        // The connections above are closed and have released their memory budget, so this response is sent
        // completely.
        let mut answer = Vec::new();
        post(&url, path, body).read_to_end(&mut answer).expect("an answer");
        assert!(answer.starts_with(b"HTTP/1.1 200") && answer.len() > KEYS * MEGABYTE * 4 / 3, "{path}");
    }
}

/// If the response to a txn would be too long for a gRPC message, the server refuses the txn before it executes it.
/// Otherwise the client would get an error, although the writes of the txn are executed.
#[test]
fn an_answer_too_long_for_a_message_is_refused() {
    let (cluster, _) = filled();
    let client = cluster.client(0);
    let mut success = vec![op(Request::RequestRange(all())); 40];
    success.push(op(Request::RequestPut(put("other", "x"))));
    let refusal = client.txn(TxnRequest { success, ..Default::default() }).expect_err("2.5 GiB");
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().starts_with("trying to send message larger than max ("), "{refusal}");
    let other = client.range(RangeRequest { key: "other".into(), ..Default::default() }).expect("a get");
    assert_eq!(other.count, 0);
}
