//! A `range_end` that is present and empty means one key. Generated encoders leave an empty field out, so the requests
//! are encoded here. Before 3.5.37, 3.6.18 and 3.7.5, etcd checks the permission for one key, and reads all keys from
//! it.

use std::io::{BufRead, BufReader, Write};

use prost::Message;
use serde_json::{Value, json};

use super::*;
use crate::api::gateway::ask_unmasked;
use crate::proxy::Proxy;
use crate::util::http::connect;

/// The key `a`, and an empty `range_end` as field 2.
const ONE_KEY: &[u8] = b"\x0a\x01a\x12\x00";
/// That `a` has the version 1: `result` and `target` are 0, `range_end` is field 64. The other keys have the version 2.
const COMPARE: &[u8] = b"\x1a\x01a\x20\x01\x82\x04\x00";

fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2, content.len() as u8], content].concat()
}

fn call<A: Message + Default>(client: &Client, path: &'static str, message: &[u8]) -> A {
    let answers = client.call_raw(path, message, 1).unwrap_or_else(|status| panic!("{path}: {status}"));
    A::decode(&answers[0][..]).expect("a response")
}

/// The number of keys that the first operation of a txn has read or deleted, at any depth.
fn count(txn: &TxnResponse) -> i64 {
    match txn.responses[0].response.as_ref().expect("a response") {
        response_op::Response::ResponseRange(range) => range.count,
        response_op::Response::ResponseDeleteRange(delete) => delete.deleted,
        response_op::Response::ResponseTxn(nested) => count(nested),
        response_op::Response::ResponsePut(_) => panic!("there is no put"),
    }
}

/// Makes the keys `a` and `secret`. Returns the revision of `a`, which is the last one.
fn fill(root: &Client) -> i64 {
    root.delete_range(DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false })
        .expect("a deletion");
    let revisions =
        ["secret", "secret", "a"].map(|key| root.put(put(key, "1")).expect("a put").header.expect("a header"));
    revisions[2].revision
}

fn check_grpc(root: &Client, client: &Client, case: &str) {
    let txn = |message: &[u8]| call::<TxnResponse>(client, "/etcdserverpb.KV/Txn", message);
    let (range, delete) = (field(2, &field(1, ONE_KEY)), field(2, &field(3, ONE_KEY)));
    let revision = fill(root);
    assert_eq!(call::<RangeResponse>(client, "/etcdserverpb.KV/Range", ONE_KEY).count, 1, "{case}");
    assert!(txn(&field(1, COMPARE)).succeeded, "{case}");

    // The watch begins at the revision before that of `a`, which is one of `secret`.
    let start = WatchCreateRequest { start_revision: revision - 1, ..Default::default() }.encode_to_vec();
    let create = field(1, &[ONE_KEY, &start].concat());
    let answers = client.call_raw("/etcdserverpb.Watch/Watch", &create, 2).expect("a watch");
    let events = WatchResponse::decode(&answers[1][..]).expect("a response").events;
    assert_eq!(events.into_iter().map(|event| event.kv.expect("a key").key).collect::<Vec<_>>(), ["a"], "{case}");

    // A txn that writes goes through the log.
    for message in [&range, &field(2, &field(4, &range)), &[&range[..], &delete].concat(), &delete] {
        fill(root);
        assert_eq!(count(&txn(message)), 1, "{case}: {}", message.escape_ascii());
    }
    fill(root);
    assert_eq!(call::<DeleteRangeResponse>(client, "/etcdserverpb.KV/DeleteRange", ONE_KEY).deleted, 1, "{case}");
    assert_eq!(root.range(get("secret", "")).expect("a range").count, 1, "{case}");
}

fn check_gateway(root: &Client, url: &str, token: &str, case: &str) {
    let one = json!({ "key": "YQ==", "range_end": "" });
    let compare = json!({ "key": "YQ==", "range_end": "", "target": "VERSION", "version": "1" });
    for (path, body, pointer, expected) in [
        ("range", one.clone(), "/count", json!("1")),
        ("txn", json!({ "compare": [compare] }), "/succeeded", json!(true)),
        ("txn", json!({ "success": [{ "request_range": one }] }), "/responses/0/response_range/count", json!("1")),
        ("deleterange", one.clone(), "/deleted", json!("1")),
    ] {
        fill(root);
        let more = format!("Authorization: {token}\r\n");
        let answer = ask_unmasked(url, "POST", &format!("/v3/kv/{path}"), &more, body.to_string().as_bytes());
        let answer: Value = serde_json::from_str(&answer.body).expect("JSON");
        assert_eq!(answer.pointer(pointer), Some(&expected), "{case}: {body} {answer}");
    }
    let create = json!({ "create_request": { "key": "YQ==", "range_end": "", "start_revision": fill(root) - 1 } });
    let mut stream = connect(url);
    let (body, head) = (create.to_string(), format!("Host: localhost\r\nAuthorization: {token}"));
    write!(stream, "POST /v3/watch HTTP/1.1\r\n{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .expect("a request");
    let mut lines = BufReader::new(stream).lines().map(|line| line.expect("the stream is open"));
    let events = lines.find(|line| line.contains("events")).expect("events");
    assert!(events.contains("YQ==") && !events.contains(&base64::encode(b"secret")), "{case}: {events}");
}

#[test]
fn an_empty_range_end_means_one_key() {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        for has_users in [false, true] {
            let Some(cluster) = cluster(kind, 1) else { continue };
            let (root, alice) = if has_users { with_alice(&cluster) } else { (cluster.client(0), cluster.client(0)) };
            let (case, token) = (format!("{kind:?}, users: {has_users}"), alice.token().unwrap_or("none"));
            let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &[]);
            check_grpc(&root, &alice, &case);
            check_grpc(&root, &Client::connect(&proxy.port.url()).with_token(token), &format!("{case}, proxy"));
            check_gateway(&root, &cluster.members[0].client_url(), token, &case);
            if !has_users {
                let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &["--namespace=n/"]);
                let client = Client::connect(&proxy.port.url());
                check_grpc(&client, &client, &format!("{case}, namespace"));
            }
        }
    }
}

/// The reason for the advice on releases in the guide to migrations. It also shows that the field arrives.
#[test]
fn an_older_etcd_reads_beyond_the_permission() {
    let Some(cluster) = cluster(Kind::Etcd(Etcd::V35), 1) else { return };
    let (root, alice) = with_alice(&cluster);
    fill(&root);
    assert_eq!(call::<RangeResponse>(&alice, "/etcdserverpb.KV/Range", ONE_KEY).count, 2);
}
