//! The JSON gateway, compared with the gateway of a real etcd. Both servers get the same requests, and must return
//! the same status, headers and bodies.
//!
//! Ids, terms, hashes and ports differ between the servers and are masked. Everything else is compared byte for byte,
//! including errors, apart from the fields that they have for the clients of etcd 3.5.

use std::io::{BufRead, BufReader, Read, Write};
use std::time::Instant;

use serde_json::{Value, json};

use crate::util::cluster::{Cluster, Kind};
use crate::util::http::{Response, connect, exchange, http_get};
use crate::util::oracle::Etcd;
use crate::util::wait::eventually;

/// The parts of a response that must be equal.
#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: u16,
    pub headers: Vec<String>,
    pub body: String,
}

/// JSON fields whose numbers differ between the servers.
const OWN: [&str; 7] = ["cluster_id", "member_id", "raft_term", "hash", "ID", "leader", "compact_revision"];
const HEADERS: [&str; 8] = [
    "content-type",
    "x-content-type-options",
    "grpc-metadata-content-type",
    "location",
    "allow",
    "access-control-allow-origin",
    "access-control-allow-methods",
    "access-control-allow-headers",
];

pub fn ask(url: &str, method: &str, path: &str, more: &str, body: &[u8]) -> Answer {
    let answer = ask_unmasked(url, method, path, more, body);
    Answer { body: masked(&answer.body), ..answer }
}

pub fn ask_unmasked(url: &str, method: &str, path: &str, more: &str, body: &[u8]) -> Answer {
    let host = if more.to_ascii_lowercase().contains("host:") { "" } else { "Host: localhost\r\n" };
    let head = format!("{method} {path} HTTP/1.1\r\n{host}Connection: close\r\nContent-Length: {}\r\n", body.len());
    // Head and body are sent in one write: if etcd has already responded when the body arrives, it may close the
    // connection.
    let request = [head.as_bytes(), more.as_bytes(), b"\r\n", body].concat();
    let Response { status, mut headers, body } = exchange(url, &request).expect("a response");
    headers.retain(|name, _| HEADERS.contains(&name.as_str()));
    Answer { status, headers: headers.iter().map(|(name, value)| format!("{name}: {value}")).collect(), body }
}

/// Removes the spaces after commas between JSON fields, but not within strings.
pub fn without_blanks_after_commas(json: &str) -> String {
    let (mut out, mut is_text, mut is_escaped) = (String::new(), false, false);
    for letter in json.chars() {
        if letter == ' ' && !is_text && out.ends_with(',') {
            continue;
        }
        is_text ^= letter == '"' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        out.push(letter);
    }
    out
}

/// Removes the fields of errors that only etcd 3.5 and lockstepd send. Within a JSON string, these texts cannot occur.
fn without_older_fields(body: &str) -> String {
    if let (true, Some(at)) = (body.starts_with(r#"{"error":""#), body.find(r#","code":"#)) {
        return format!("{{{}", &body[at + 1..]);
    }
    let older = body.split_once(r#","grpc_code":"#).and_then(|(before, rest)| Some((before, rest.split_once("}}")?.1)));
    older.map_or_else(|| body.to_owned(), |(before, after)| [before, "}}", after].concat())
}

pub fn masked(body: &str) -> String {
    let mut out = without_older_fields(body);
    while let Some(at) = out.find("127.0.0.1:") {
        let end = at + "127.0.0.1:".len();
        let digits = out[end..].bytes().take_while(u8::is_ascii_digit).count();
        out.replace_range(at..end + digits, "ADDRESS");
    }
    for name in OWN {
        for open in [format!("\"{name}\":\""), format!("\"{name}\":")] {
            let mut from = 0;
            while let Some(at) = out[from..].find(&open) {
                let start = from + at + open.len();
                let digits = out[start..].bytes().take_while(u8::is_ascii_digit).count();
                if digits > 0 {
                    out.replace_range(start..start + digits, "#");
                }
                from = start;
            }
        }
    }
    out
}

/// Two servers, and the differences found so far.
pub struct Pair {
    pub etcd: Cluster,
    pub ours: Cluster,
    differences: Vec<String>,
    started: Instant,
}

impl Pair {
    pub fn start(flags: &[&str]) -> Option<Pair> {
        Pair::start_beside(Etcd::V37, flags)
    }

    pub fn start_beside(release: Etcd, flags: &[&str]) -> Option<Pair> {
        let [etcd, ours] = [Kind::Etcd(release), Kind::Lockstepd].map(|kind| {
            let mut cluster = Cluster::prepare(kind, 1, flags)?;
            // That is etcd's default.
            let cors = (!flags.iter().any(|flag| flag.starts_with("--cors"))).then_some("--cors=*");
            cluster.members[0].add_flags(&Vec::from_iter(cors.into_iter().chain(["--unsafe-no-fsync"])));
            cluster.members[0].spawn();
            Some(cluster)
        });
        let pair = Pair {
            etcd: etcd?,
            ours: ours.expect("lockstepd is built"),
            differences: Vec::new(),
            started: Instant::now(),
        };
        for cluster in [&pair.etcd, &pair.ours] {
            // A server that refuses the host name (status 421) is up as well.
            let is_up = || matches!(http_get(&cluster.members[0].client_url(), "/health"), Some((200 | 421, _)));
            eventually(&format!("{:?} with {flags:?} is up", cluster.kind), is_up);
        }
        Some(pair)
    }

    /// Sends a request to both servers, compares the responses, and returns etcd's response.
    pub fn ask(&mut self, method: &str, path: &str, more: &str, body: &[u8]) -> Answer {
        let [theirs, ours] = [&self.etcd, &self.ours].map(|c| {
            let mut answer = ask(&c.members[0].client_url(), method, path, more, body);
            // The remaining TTL of a lease of 100 s depends on the time of the request.
            if path.ends_with("/timetolive") {
                for left in 99_u64.saturating_sub(self.started.elapsed().as_secs())..100 {
                    answer.body = answer.body.replace(&format!("\"TTL\":\"{left}\""), "\"TTL\":\"100\"");
                }
            }
            // Go's protobuf library intentionally varies its whitespace between builds.
            answer.body = without_blanks_after_commas(&answer.body.replace('\u{a0}', " "));
            answer
        });
        let text = String::from_utf8_lossy(body);
        let is_worded_otherwise = WORDED_OTHERWISE.contains(&&*text) && ours.status == theirs.status;
        if ours != theirs && !is_worded_otherwise {
            let body = String::from_utf8_lossy(&body[..body.len().min(200)]);
            self.differences.push(format!("{method} {path} {more:?} {body}\n etcd: {theirs:?}\n ours: {ours:?}"));
        }
        theirs
    }

    pub fn agree(&self) {
        assert!(self.differences.is_empty(), "{}", self.differences.join("\n\n"));
    }
}

/// Requests with a path below `/v3/` and a body. Both servers get all of them in this order.
const GOOD: &[(&str, &str)] = &[
    ("kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#),
    ("kv/put", r#"{"key":"Zm9v","value":"YmF6","prev_kv":true}"#),
    ("kv/put", r#"{"key":"Zm9v","value":"YmF6","prevKv":true}"#),
    ("kv/put", r#"{"key":"Zm9vMQ==","value":"","unknown":{"a":[1,2,{"b":null}]}}"#),
    ("kv/put", r#"{"key":"Zm9vMg==","value":"AQL_"}"#),
    ("kv/put", r#"{"key":"Zm9vMw","lease":"0"}"#),
    ("kv/put", "  \n{\"key\" : \"Zm9vNA==\" , \"value\":null }  trailing"),
    ("kv/put", r#"{"key":"Zm9v","ignore_value":true}"#),
    ("kv/range", r#"{"key":"Zm9v"}"#),
    ("kv/range", r#"{"\u006bey":"Zm9\u0076"}"#),
    ("kv/range", r#"{"key":"Zm9v","range_end":"Zm9w"}"#),
    ("kv/range", r#"{"key":"Zm9v","rangeEnd":"Zm9w","limit":"2"}"#),
    ("kv/range", r#"{"key":"AA==","range_end":"AA==","sort_order":"DESCEND","sort_target":"MOD","keys_only":true}"#),
    ("kv/range", r#"{"key":"AA==","range_end":"AA==","sort_order":2,"sort_target":"3","count_only":false}"#),
    ("kv/range", r#"{"key":"AA==","range_end":"AA==","sort_order":1,"sort_target":3,"serializable":true}"#),
    ("kv/range", r#"{"key":"AA==","range_end":"AA==","count_only":true}"#),
    ("kv/range", r#"{"key":"Zm9v","revision":"2"}"#),
    ("kv/range", r#"{"key":"Zm9v","revision":"1000"}"#),
    (
        "kv/txn",
        r#"{"compare":[{"key":"Zm9v","target":"VERSION","result":"GREATER","version":"0"}],
        "success":[{"request_put":{"key":"dHhu","value":"MQ=="}},{"requestRange":{"key":"Zm9v"}}],
        "failure":[{"request_delete_range":{"key":"Zm9v"}}]}"#,
    ),
    (
        "kv/txn",
        r#"{"compare":[{"key":"Zm9v","target":2,"create_revision":"0"}],
        "failure":[{"request_delete_range":{"key":"Zm9v","prev_kv":true}},
        {"request_txn":{"success":[{"request_put":{"key":"Yg=="}}]}}]}"#,
    ),
    ("kv/txn", r#"{"compare":[{"key":"Zm9v","target":"VERSION","version":0}]}"#),
    ("kv/txn", r#"{"success":[null]}"#),
    ("kv/txn", "{}"),
    ("kv/txn", ""),
    ("kv/deleterange", r#"{"key":"Zm9vMQ==","prev_kv":true}"#),
    ("kv/deleterange", r#"{"key":"bm90aGluZw=="}"#),
    ("kv/compaction", r#"{"revision":"3","physical":true}"#),
    ("kv/range", r#"{"key":"Zm9v","revision":"2"}"#),
    ("kv/compaction", r#"{"revision":"2"}"#),
    ("kv/compaction", r#"{"revision":"100000"}"#),
    ("cluster/member/list", "{}"),
    ("maintenance/alarm", r#"{"action":"GET"}"#),
];

/// Bodies that `kv/range` refuses or interprets in an unexpected way.
const BAD: &[&str] = &[
    "",
    " ",
    "{}",
    "{",
    "}",
    "[",
    "[]",
    "\"x\"",
    "7",
    "-",
    "01",
    "1.",
    "1.x",
    "1e",
    "1e+",
    "-x",
    "true",
    "tru",
    "trux",
    "falsy",
    "nul",
    "nulx",
    "x",
    "'",
    "\u{e9}",
    "\u{7f}",
    "\u{1}",
    "{\"key\"",
    "{\"key\"}",
    "{\"key\":}",
    "{\"key\":\"Zm9v\"",
    "{\"key\":\"Zm9v\",}",
    "{\"key\":\"Zm9v\" \"x\"}",
    "{key:1}",
    "{,}",
    "[1 2]",
    "{\"key\":\"\u{1}\"}",
    "{\"key\":\"\\x\"}",
    "{\"key\":\"\\u12g4\"}",
    "{\"key\":\"\\ud800\"}",
    r#"{"key":5}"#,
    r#"{"key":{}}"#,
    r#"{"key":true}"#,
    r#"{"key":[1,"a"]}"#,
    r#"{"key":[256]}"#,
    r#"{"key":[-1]}"#,
    r#"{"key":"Z"}"#,
    r#"{"key":"Zm"}"#,
    r#"{"key":"Zm9"}"#,
    r#"{"key":"Zm9v!"}"#,
    r#"{"key":"Zm8"}"#,
    r#"{"key":"Zm8=x"}"#,
    r#"{"key":"Zg=="}"#,
    r#"{"key":"Zg=x"}"#,
    r#"{"key":"Zg="}"#,
    r#"{"key":"Zg==Zg=="}"#,
    r#"{"key":"Zh=="}"#,
    r#"{"key":"_-8="}"#,
    r#"{"key":"====" }"#,
    r#"{"key":"Zm9v","limit":1.5}"#,
    r#"{"key":"Zm9v","limit":"1.5"}"#,
    r#"{"key":"Zm9v","limit":"1e1"}"#,
    r#"{"key":"Zm9v","limit":10.0}"#,
    r#"{"key":"Zm9v","limit":0.5e1}"#,
    r#"{"key":"Zm9v","limit":50e-1}"#,
    r#"{"key":"Zm9v","limit":5e-1}"#,
    r#"{"key":"Zm9v","limit":1e30}"#,
    r#"{"key":"Zm9v","sort_order":"2"}"#,
    r#"{"key":"Zm9v","limit":""}"#,
    r#"{"key":"Zm9v","limit":"x"}"#,
    r#"{"key":"Zm9v","limit":"true"}"#,
    r#"{"key":"Zm9v","limit":"[1]"}"#,
    r#"{"key":"Zm9v","limit":"{}"}"#,
    r#"{"key":"Zm9v","limit":"\"1\""}"#,
    r#"{"key":"Zm9v","limit":-0}"#,
    r#"{"key":"Zm9v","limit":9223372036854775808}"#,
    r#"{"key":"Zm9v","limit":[]}"#,
    r#"{"key":"Zm9v","limit":{}}"#,
    r#"{"key":"Zm9v","limit":true}"#,
    r#"{"key":"Zm9v","serializable":1}"#,
    r#"{"key":"Zm9v","serializable":"true"}"#,
    r#"{"key":"Zm9v","serializable":null}"#,
    r#"{"key":"Zm9v","sort_order":"UP"}"#,
    r#"{"key":"Zm9v","sort_order":"descend"}"#,
    r#"{"key":"Zm9v","sort_order":""}"#,
    r#"{"key":"Zm9v","sort_order":1.5}"#,
    r#"{"key":"Zm9v","sort_order":true}"#,
    r#"{"key":"Zm9v","sort_order":99999999999}"#,
    r#"{"key":"Zm9v","sort_order":[]}"#,
    r#"{"key":"Zm9v"} {"#,
    r#"{"Key":"Zm9v"}"#,
    r#"{"key":"Zm9v","key":5}"#,
];

/// Invalid requests to other methods: a path below `/v3/`, and a body.
const BAD_ELSEWHERE: &[(&str, &str)] = &[
    ("kv/txn", r#"{"compare":{}}"#),
    ("kv/txn", r#"{"compare":"x"}"#),
    ("kv/txn", r#"{"compare":[1]}"#),
    ("kv/txn", r#"{"compare":[[]]}"#),
    ("kv/txn", r#"{"compare":5,"success":6}"#),
    ("kv/txn", r#"{"success":5,"compare":"6"}"#),
    ("kv/txn", r#"{"compare":[{"target":"LEASES"}]}"#),
    ("kv/txn", r#"{"success":[{"request_put":[]}]}"#),
    ("kv/txn", r#"{"success":[{"request_put":{"key":"YQ=="}},{"request_put":{"key":"YQ=="}}]}"#),
    ("kv/put", r#"{"key":"Zm9v","lease":"-"}"#),
    ("kv/put", r#"{"value":"Zm9v"}"#),
    ("kv/put", r#"{"key":"Zm9v","value":"Zm9v","ignore_value":true}"#),
    ("kv/compaction", r#"{"physical":"yes"}"#),
    ("cluster/member/add", r#"{"peerURLs":["x",5]}"#),
    ("cluster/member/add", r#"{"peerURLs":"x"}"#),
    ("cluster/member/remove", r#"{"ID":"-1"}"#),
    ("cluster/member/remove", r#"{"ID":-1}"#),
];

/// Bodies with several errors, and a body that etcd considers truncated. The two servers return the same status for
/// them, but different errors.
const WORDED_OTHERWISE: &[&str] =
    &["{\"key\":\"\\ud800\"}", r#"{"key":"Zm9v","key":5}"#, r#"{"success":5,"compare":"6"}"#];

/// Requests that etcd 3.5 and lockstepd accept, but etcd 3.7 refuses: a path below `/v3/`, and a body.
const TAKEN_HERE: &[(&str, &str)] = &[
    ("kv/put", r#"{"key":"Zm9v\nMg==","value":[1,2,255]}"#),
    ("kv/put", r#"{"key":[],"key":"Zm9vMw==","lease":"0"}"#),
    ("kv/put", r#"{"key":"Zm9v","lease":" 0 "}"#),
    ("kv/put", r#"{"key":"Zm9v","lease":"null"}"#),
    ("kv/range", r#"{"key":"Zm9v","range_end":"Zm9w","rangeEnd":"Zm9vMQ==","limit":2}"#),
    ("kv/txn", r#"{"success":[{"request_range":{"key":"YQ=="},"request_put":{"key":"YQ=="}}]}"#),
    ("cluster/member/list", "null"),
];

/// Invalid requests to streaming methods. lockstepd refuses them. etcd reports no error, and may never respond.
const BAD_STREAMS: &[(&str, &str)] = &[
    ("watch", r#"{"create_request":{"key":5}}"#),
    ("watch", r#"{"create_request":{"filters":"NOPUT"}}"#),
    ("watch", "{"),
    ("watch", "[]"),
    ("lease/keepalive", "x"),
    ("lease/keepalive", r#"{"ID":"y"}"#),
];

#[test]
fn some_bodies_are_accepted_that_etcd_refuses_and_invalid_streams_are_refused() {
    let Some(pair) = Pair::start(&[]) else { return };
    let [etcd, ours] = [&pair.etcd, &pair.ours].map(|cluster| cluster.members[0].client_url());
    let taken = TAKEN_HERE.iter().map(|(path, body)| (*path, body.as_bytes()));
    for (path, body) in taken.chain([("kv/range", &b"{\"\xff\":1,\"key\":\"Zm9v\"}"[..])]) {
        let [theirs, ours] = [&etcd, &ours].map(|url| ask(url, "POST", &format!("/v3/{path}"), "", body));
        let body = String::from_utf8_lossy(body);
        assert_eq!((theirs.status, ours.status), (400, 200), "{path} {body}: {theirs:?} {ours:?}");
    }
    for (path, body) in BAD_STREAMS {
        let answer = ask(&ours, "POST", &format!("/v3/{path}"), "", body.as_bytes());
        assert_eq!(answer.status, 400, "{path} {body}: {answer:?}");
        assert!(answer.body.starts_with("{\"code\":3,\"message\":"), "{path} {body}: {answer:?}");
    }
}

/// Scripts for etcd 3.5 read `error`, and in streams `grpc_code`. Each field of either release has its value.
#[test]
fn errors_have_the_fields_of_etcd_3_5_and_of_later_releases() {
    let errors = |kind: Kind| {
        let cluster = Cluster::start(kind, 1)?;
        let url = cluster.members[0].client_url();
        let oversized = format!(r#"{{"create_request":{{"key":"{}"}}}}"#, "AAAA".repeat(750_000));
        let cases = [("kv/range", "{}"), ("lease/revoke", r#"{"ID":"5"}"#), ("watch", &oversized)];
        Some(cases.map(|(path, body)| {
            let answer = ask_unmasked(&url, "POST", &format!("/v3/{path}"), "", body.as_bytes());
            serde_json::from_str::<Value>(&answer.body).unwrap_or_else(|_| panic!("{kind:?} {path}: {answer:?}"))
        }))
    };
    let ours = errors(Kind::Lockstepd).expect("lockstepd is built");
    let text = "etcdserver: key is not provided";
    assert_eq!(ours[0], json!({ "error": text, "code": 3, "message": text }));
    assert_eq!([&ours[2]["error"]["code"], &ours[2]["error"]["grpc_code"]], [8, 8]);
    let fields = |error: &Value| {
        let inner = if error["error"].is_object() { &error["error"] } else { error };
        inner.as_object().expect("an object").clone()
    };
    for theirs in [Etcd::V35Newest, Etcd::V37].into_iter().filter_map(|release| errors(Kind::Etcd(release))) {
        for (theirs, ours) in theirs.iter().zip(&ours) {
            assert_eq!(theirs["error"].is_object(), ours["error"].is_object(), "{theirs} {ours}");
            assert!(
                fields(theirs).iter().all(|(name, value)| fields(ours).get(name) == Some(value)),
                "{theirs} {ours}"
            );
        }
    }
}

#[test]
fn gateway_answers_as_etcd_does() {
    let Some(mut pair) = Pair::start(&[]) else { return };
    for (path, body) in GOOD {
        let answer = pair.ask("POST", &format!("/v3/{path}"), "", body.as_bytes());
        assert!(!answer.body.is_empty(), "{path} {body}");
    }
    for body in BAD {
        pair.ask("POST", "/v3/kv/range", "", body.as_bytes());
    }
    for body in [&b"{\"key\":\"Zm9v\xff\"}"[..], b"\xff", b"\xe9\x00"] {
        pair.ask("POST", "/v3/kv/range", "", body);
    }
    for (path, body) in BAD_ELSEWHERE {
        pair.ask("POST", &format!("/v3/{path}"), "", body.as_bytes());
    }
    // 10,000 is the maximum nesting depth that Go accepts.
    for depth in [10_000, 10_001] {
        let value = format!("{{\"key\":\"Zm9v\",\"x\":{}{}}}", "[".repeat(depth - 1), "]".repeat(depth - 1));
        pair.ask("POST", "/v3/kv/range", "", value.as_bytes());
    }
    pair.agree();
}

/// Requests about leases, locks and elections, with a path below `/v3/` and a body, in this order. The key of a
/// lock ends with the id of its lease: `bG9jay83` is `lock/7`.
const LEASES: &[(&str, &str)] = &[
    ("lease/grant", r#"{"TTL":"100","ID":"7"}"#),
    ("lease/grant", r#"{"TTL":100,"ID":8}"#),
    ("lease/grant", r#"{"TTL":"100","ID":"7"}"#),
    ("lease/grant", r#"{"TTL":"1"}"#),
    ("lease/grant", r#"{"TTL":"0","ID":"9"}"#),
    ("lease/grant", r#"{"TTL":"-5","ID":"8"}"#),
    ("lease/grant", r#"{"TTL":"9000000000","ID":"10"}"#),
    ("lease/grant", r#"{"TTL":"9000000001","ID":"11"}"#),
    ("lease/grant", r#"{"TTL":"9223372036854775807","ID":"11"}"#),
    ("lease/grant", r#"{"TTL":"100","ID":"-12"}"#),
    ("lease/grant", r#"{"ttl":"100"}"#),
    ("lease/grant", r#"{"TTL":"x"}"#),
    ("lease/grant", r#"{"TTL":{}}"#),
    ("lease/grant", ""),
    ("kv/put", r#"{"key":"Zm9v","value":"YmFy","lease":"7"}"#),
    ("kv/put", r#"{"key":"Zm9v","value":"YmFy","lease":"77"}"#),
    ("lease/timetolive", r#"{"ID":"7"}"#),
    ("lease/timetolive", r#"{"ID":"7","keys":true}"#),
    ("kv/lease/timetolive", r#"{"ID":"7","keys":true}"#),
    ("lease/timetolive", r#"{"ID":"77"}"#),
    ("lease/timetolive", r#"{}"#),
    ("lease/timetolive", r#"{"ID":[]}"#),
    ("lease/keepalive", r#"{"ID":"7"}"#),
    ("lease/keepalive", r#"{"ID":"7"}{"ID":"8"} {"ID":"77"}"#),
    ("lease/keepalive", r#"{"ID":"77"}"#),
    ("lease/keepalive", r#"{}"#),
    ("lease/keepalive", ""),
    ("lease/revoke", r#"{"ID":"7"}"#),
    ("lease/revoke", r#"{"ID":"7"}"#),
    ("kv/lease/revoke", r#"{"ID":"8"}"#),
    ("kv/lease/revoke", r#"{"ID":true}"#),
    ("lease/revoke", "{}"),
    ("kv/range", r#"{"key":"Zm9v"}"#),
    ("lease/grant", r#"{"TTL":"100","ID":"7"}"#),
    ("lease/grant", r#"{"TTL":"100","ID":"8"}"#),
    ("lock/lock", r#"{"name":"bG9jaw==","lease":"7"}"#),
    ("lock/lock", r#"{"name":"bG9jaw==","lease":"77"}"#),
    ("lock/lock", r#"{"name":5,"lease":"7"}"#),
    ("lock/lock", r#"{"name":"bG9jaw==","lease":{}}"#),
    ("lock/unlock", r#"{"key":"bG9jay83"}"#),
    ("lock/unlock", r#"{"key":"bG9jay83"}"#),
    ("lock/unlock", "{}"),
    ("lock/unlock", r#"{"key":"%"}"#),
    ("lock/nothing", "{}"),
    ("election/leader", r#"{"name":"ZWxlY3Q="}"#),
    ("election/campaign", r#"{"name":"ZWxlY3Q=","lease":"8","value":"b25l"}"#),
    ("election/campaign", r#"{"name":"ZWxlY3Q=","lease":"8","value":"dHdv"}"#),
    ("election/campaign", r#"{"name":"ZWxlY3Q=","lease":"77","value":"b25l"}"#),
    ("election/campaign", r#"{"name":"ZWxlY3Q=","lease":"8","value":7}"#),
    ("election/leader", r#"{"name":"ZWxlY3Q="}"#),
    ("election/leader", "{}"),
    ("election/leader", r#"{"name":{}}"#),
    (
        "election/proclaim",
        r#"{"leader":{"name":"ZWxlY3Q=","key":"ZWxlY3QvOA==","rev":"1","lease":"8"},"value":"eA=="}"#,
    ),
    ("election/proclaim", "{}"),
    ("election/proclaim", r#"{"value":"eA=="}"#),
    ("election/proclaim", r#"{"leader":[],"value":"eA=="}"#),
    ("election/resign", r#"{"leader":{"name":"ZWxlY3Q=","key":"ZWxlY3QvOA==","rev":"1","lease":"8"}}"#),
    ("election/leader", r#"{"name":"ZWxlY3Q="}"#),
    ("election/resign", "{}"),
    ("election/resign", r#"{"leader":"x"}"#),
    ("election/resign", r#"{"leader":{"name":"ZWxlY3Q=","key":"bm90aGluZw==","rev":"1","lease":"8"}}"#),
];

#[test]
fn leases_locks_and_elections_as_etcd() {
    let Some(mut pair) = Pair::start(&[]) else { return };
    for (path, body) in LEASES {
        pair.ask("POST", &format!("/v3/{path}"), "", body.as_bytes());
        pair.ask("GET", &format!("/v3/{path}"), "", b"");
    }
    // The requests in `LEASES` have a wrong revision of the leader's key. With the right one, the leader of an
    // election can proclaim values, which an observer receives, and can resign.
    let campaign = r#"{"name":"dHdv","lease":"8","value":"b25l"}"#;
    let answer = pair.ask("POST", "/v3/election/campaign", "", campaign.as_bytes());
    let revision: String =
        answer.body.split("\"rev\":\"").nth(1).unwrap_or_default().chars().take_while(char::is_ascii_digit).collect();
    let leader = format!(r#""leader":{{"name":"dHdv","key":"dHdvLzg=","rev":"{revision}","lease":"8"}}"#);
    for value in ["eA==", "eQ=="] {
        let proclaim = format!(r#"{{{leader},"value":"{value}"}}"#);
        let answer = pair.ask("POST", "/v3/election/proclaim", "", proclaim.as_bytes());
        assert_eq!(answer.status, 200, "{}", answer.body);
        pair.ask("POST", "/v3/election/leader", "", br#"{"name":"dHdv"}"#);
        let body = r#"{"name":"dHdv"}"#;
        let [theirs, ours] = [&pair.etcd, &pair.ours]
            .map(|c| lines_of_stream(&c.members[0].client_url(), "/v3/election/observe", body, 1));
        assert_eq!(ours, theirs, "observe (left: lockstepd, right: etcd)");
    }
    pair.ask("POST", "/v3/election/observe", "", br#"{"name":5}"#);
    pair.ask("POST", "/v3/election/resign", "", format!("{{{leader}}}").as_bytes());
    pair.ask("POST", "/v3/election/leader", "", br#"{"name":"dHdv"}"#);
    pair.agree();
}

#[test]
fn paths_methods_and_headers_as_etcd() {
    let Some(mut pair) = Pair::start(&["--cors=http://a.example:8080,http://b.example:1"]) else { return };
    #[rustfmt::skip]
    let cases = [
        ("GET", "/v3/kv/range", ""), ("PUT", "/v3/kv/range", ""),
        ("POST", "/v3/nothing", ""), ("GET", "/v3/nothing", ""), ("POST", "/v3/kv/range/", ""),
        ("POST", "/v3/kv/range:x", ""), ("GET", "/v3", ""), ("POST", "/v3", ""), ("GET", "/v3/", ""),
        ("GET", "/v3//kv/range", ""), ("POST", "/v3/./kv/range", ""), ("POST", "/v3/kv/x/../range?a=b", ""),
        ("POST", "/v3beta/kv/range", ""), ("POST", "/v3beta/nothing", ""), ("POST", "/v3alpha/kv/range", ""),
        ("POST", "/v3/kv/range?key=Zm9v", ""), ("OPTIONS", "/v3/kv/range", ""), ("OPTIONS", "/anything", ""),
        ("POST", "/v3/kv/range", "Origin: http://a.example:8080\r\n"),
        ("POST", "/v3/kv/range", "Origin: http://b.example:1\r\n"),
        ("OPTIONS", "/v3/kv/range", "Origin: http://a.example:8080\r\n"),
        ("POST", "/v3/kv/range", "Content-Type: application/x-www-form-urlencoded\r\n"),
        ("POST", "/v3/kv/range", "Content-Type: nonsense\r\nAccept: text/plain\r\n"),
        ("POST", "/v3/kv/range", "Grpc-Timeout: 5x\r\n"), ("POST", "/v3/kv/range", "Grpc-Timeout: 60S\r\n"),
        ("POST", "/v3/kv/range", "Grpc-Metadata-hasleader: true\r\n"),
        ("POST", "/", ""), ("GET", "/nothing", ""),
    ];
    for (method, path, more) in cases {
        pair.ask(method, path, more, br#"{"key":"Zm9v"}"#);
    }
    pair.agree();
}

/// The gateway converts a long response to JSON in chunks, which must not change the result.
#[test]
fn long_answers_as_etcd() {
    let Some(mut pair) = Pair::start(&[]) else { return };
    // Each value has 280,000 Base64 characters, and differs from the others.
    for (key, value) in [("Zm9v", "YmFyL"), ("Zm9vMQ==", "enl4W"), ("Zm9vMg==", "Zm9vY")] {
        let body = format!(r#"{{"key":"{key}","value":"{}"}}"#, value.repeat(56_000));
        pair.ask("POST", "/v3/kv/put", "", body.as_bytes());
    }
    let all = r#""key":"Zm9v","range_end":"Zm9w""#;
    let range = format!(r#"{{"request_range":{{{all}}}}}"#);
    let put = r#"{"request_put":{"key":"Zm9v","value":"YQ==","prev_kv":true}}"#;
    let nested = format!(r#"{{"request_txn":{{"success":[{range},{put}]}}}}"#);
    let delete = format!(r#"{{"request_delete_range":{{{all},"prev_kv":true}}}}"#);
    for (path, body) in [
        ("range", r#"{"key":"Zm9v"}"#.to_owned()),
        ("range", format!("{{{all}}}")),
        ("range", format!(r#"{{{all},"limit":"2"}}"#)),
        ("range", format!(r#"{{{all},"sort_order":"DESCEND","sort_target":"VALUE"}}"#)),
        ("txn", format!(r#"{{"success":[{range},{range}]}}"#)),
        ("txn", format!(r#"{{"success":[{range},{nested},{put}],"failure":[{put}]}}"#)),
        ("txn", format!(r#"{{"compare":[{{{all},"target":"VALUE","value":"YQ=="}}],"failure":[{range},{nested}]}}"#)),
        ("txn", format!(r#"{{"success":[{delete},{range}]}}"#)),
        ("deleterange", format!(r#"{{{all},"prev_kv":true}}"#)),
    ] {
        pair.ask("POST", &format!("/v3/kv/{path}"), "", body.as_bytes());
    }
    pair.agree();
}

/// The server accepts and refuses the same request heads as Go's HTTP server.
#[test]
fn heads_are_accepted_and_refused_as_by_etcd() {
    let Some(pair) = Pair::start(&[]) else { return };
    let many = (0..900).map(|i| format!("X-{i}: y\r\n")).collect::<String>();
    let many = format!("GET /health HTTP/1.1\r\nHost: x\r\n{many}");
    #[rustfmt::skip]
    let cases = [
        (many.as_str(), 200, ""),
        ("GET /health HTTP/1.1\r\n", 400, "400 Bad Request: missing required Host header"),
        ("GET http://x/health HTTP/1.1\r\n", 400, "400 Bad Request: missing required Host header"),
        ("OPTIONS /health HTTP/1.1\r\n", 400, "400 Bad Request: missing required Host header"),
        ("POST /v3/kv/range HTTP/1.1\r\nContent-Length: 0\r\n", 400, "400 Bad Request: missing required Host header"),
        ("GET /health HTTP/1.1\r\nHost: x\r\nHost: x\r\n", 400, "400 Bad Request"),
        ("GET /nothing HTTP/1.0\r\nHost: x\r\nhost: y\r\n", 400, "400 Bad Request"),
        ("GET /health HTTP/1.1\r\nHost: a b\r\n", 400, "400 Bad Request: malformed Host header"),
        ("GET /health HTTP/1.1\r\nHost:\r\n", 200, ""),
        ("GET /health HTTP/1.0\r\n", 200, ""),
        ("CONNECT x:1 HTTP/1.1\r\n", 404, "404 page not found\n"),
    ];
    for (head, status, body) in cases {
        for cluster in [&pair.etcd, &pair.ours] {
            let request = format!("{head}Connection: close\r\n\r\n");
            let answer = exchange(&cluster.members[0].client_url(), request.as_bytes()).expect("a response");
            assert!(answer.status == status && answer.body.starts_with(body), "{:?} {head}: {answer:?}", cluster.kind);
        }
    }
}

/// Calls of the Auth service on a server without users. The gateway forwards them to gRPC, so both are tested.
const AUTH: &[(&str, &str)] = &[
    ("status", "{}"),
    ("authenticate", r#"{"name":"app","password":"x"}"#),
    ("authenticate", "{}"),
    ("enable", "{}"),
    ("disable", "{}"),
    ("user/list", "{}"),
    ("user/get", r#"{"name":"a"}"#),
    ("user/add", r#"{"name":"","password":"x"}"#),
    ("user/delete", r#"{"name":"a"}"#),
    ("user/changepw", r#"{"name":"a","password":"x"}"#),
    ("user/grant", r#"{"user":"a","role":"r"}"#),
    ("user/revoke", r#"{"name":"a","role":"r"}"#),
    ("role/list", "{}"),
    ("role/get", r#"{"role":"r"}"#),
    ("role/get", r#"{"role":"root"}"#),
    ("role/add", "{}"),
    ("role/delete", r#"{"role":"r"}"#),
    ("role/grant", r#"{"name":"r"}"#),
    ("role/grant", r#"{"name":"r","perm":{}}"#),
    ("role/grant", r#"{"name":"r","perm":{"key":"Yg==","range_end":"YQ=="}}"#),
    ("role/grant", r#"{"name":"r","perm":{"key":"Yg==","range_end":"AA=="}}"#),
    ("role/grant", r#"{"name":"r","perm":{"permType":"READ","key":"YQ=="}}"#),
    ("role/revoke", r#"{"role":"r","key":"YQ=="}"#),
];

#[test]
fn auth_calls_without_authentication_as_etcd() {
    let Some(mut pair) = Pair::start(&[]) else { return };
    for (path, body) in AUTH {
        pair.ask("POST", &format!("/v3/auth/{path}"), "", body.as_bytes());
    }
    // A token is ignored while authentication is disabled.
    for token in ["x", "Bearer x"] {
        let more = format!("Authorization: {token}\r\n");
        assert_eq!(pair.ask("POST", "/v3/kv/range", &more, br#"{"key":"Zm9v"}"#).status, 200);
    }
    pair.agree();
}

#[test]
fn pages_need_the_token_of_a_user() {
    let cluster = Cluster::lockstep(1, &["--enable-pprof"]);
    let url = cluster.members[0].client_url();
    let call = |path: &str, token: &str, body: &str| {
        let more = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
        ask(&url, "POST", path, &more, body.as_bytes())
    };
    for (path, body) in [
        ("user/add", r#"{"name":"root","password":"x"}"#),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("user/add", r#"{"name":"a","password":"x"}"#),
        ("enable", "{}"),
    ] {
        assert_eq!(call(&format!("/v3/auth/{path}"), "", body).status, 200, "{path}");
    }
    let token = |name: &str| {
        let answer = call("/v3/auth/authenticate", "", &format!(r#"{{"name":"{name}","password":"x"}}"#));
        let answer: serde_json::Value = serde_json::from_str(&answer.body).unwrap();
        answer["token"].as_str().unwrap().to_owned()
    };
    let (root, a) = (token("root"), token("a"));
    let range = |token: &str| call("/v3/kv/range", token, r#"{"key":"Zm9v"}"#).status;
    assert_eq!(
        [range(""), range("x"), range(&a), range(&root), range(&format!("Bearer {root}"))],
        [400, 401, 403, 200, 200]
    );
    for path in ["/lockstep/backups", "/debug/pprof/cmdline", "/config/local/log"] {
        let open = |token: &str| {
            let more = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
            ask(&url, "GET", path, &more, b"").status == 403
        };
        assert_eq!([open(""), open("x"), open(&a), open(&root)], [true, true, true, false], "{path}");
    }
}

#[test]
fn cve_2018_1099_hosts_and_origins_as_etcd() {
    #[rustfmt::skip]
    let hosts = [
        "localhost", "localhost:99", "good.example", "good.example:1", "bad.example", "bad.example:2379", "[::1]:5",
        "[::1]", "::1", "LOCALHOST", "Good.Example", "127.0.0.1", "127.0.0.1:x", "0.0.0.0", "", "*", "good.example.",
        "good.example:1:2", "10.0.0.1:2379",
    ];
    #[rustfmt::skip]
    let origins = [
        "", "*", "http://a.example:8080", "http://a.example", "HTTP://A.EXAMPLE:8080", "https://a.example:8080",
        "http://b.example:1", "http://b.example:1/", "https://c.example:1", "null", "nonsense",
    ];
    // Each row is a combination of `--host-whitelist` and `--cors`.
    let flags: [&[&str]; 7] = [
        &[],
        &["--host-whitelist="],
        &["--host-whitelist=*", "--cors=*"],
        &["--host-whitelist=127.0.0.1,localhost,::1,good.example", "--cors=http://a.example:8080,http://b.example:1"],
        &["--host-whitelist=good.example,*", "--cors=HTTP://a.example:8080,https://c.example:1"],
        &["--host-whitelist=127.0.0.1,localhost,good.example:1,[::1]", "--cors=http://b.example:1"],
        &["--host-whitelist=localhost,127.0.0.1, good.example,", "--cors=http://a.example:8080"],
    ];
    for flags in flags {
        let Some(mut pair) = Pair::start(flags) else { return };
        for host in hosts {
            let more = format!("Host: {host}\r\n");
            for (method, path) in [("POST", "/v3/kv/range"), ("OPTIONS", "/v3/kv/range"), ("GET", "/health")] {
                let answer = pair.ask(method, path, &more, br#"{"key":"Zm9v"}"#);
                let is_bad = host.starts_with("bad") && flags.first().is_some_and(|f| f.contains("127.0.0.1"));
                assert!(!is_bad || answer.status == 421, "{flags:?}: {host} on etcd: {}", answer.status);
            }
        }
        // A request without a Host header: `ask` adds none, because `X-No-Host:` contains the text `Host:`.
        pair.ask("GET", "/health", "X-No-Host: 1\r\n", b"");
        for origin in origins {
            for method in ["POST", "OPTIONS"] {
                let (more, before) = (format!("Origin: {origin}\r\n"), pair.differences.len());
                let theirs = pair.ask(method, "/v3/kv/range", &more, br#"{"key":"Zm9v"}"#);
                // Where etcd only hides its answer from the page, Lockstep refuses the request.
                if theirs.status == 200 && !theirs.headers.iter().any(|header| header.contains("allow-origin")) {
                    pair.differences.truncate(before);
                    let status = ask(&pair.ours.members[0].client_url(), method, "/v3/kv/range", &more, b"{}").status;
                    assert_eq!(status, 403, "{flags:?}: {origin}");
                }
            }
        }
        assert!(pair.differences.is_empty(), "{flags:?}\n{}", pair.differences.join("\n\n"));
    }
}

#[test]
fn gateway_can_be_switched_off() {
    let Some(mut pair) = Pair::start(&["--enable-grpc-gateway=false"]) else { return };
    for path in ["/v3/kv/range", "/v3beta/kv/range", "/v3/"] {
        let answer = pair.ask("POST", path, "", b"{}");
        assert_eq!(answer.status, 404);
    }
    pair.agree();
}

/// Returns the status and the first `count` lines of a streaming response.
pub fn lines_of_stream(url: &str, path: &str, body: &str, count: usize) -> (u16, Vec<String>) {
    let mut stream = connect(url);
    write!(stream, "POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut reader = BufReader::new(stream);
    let mut lines = Vec::new();
    let mut status = 0;
    let mut line = String::new();
    while lines.len() < count && reader.read_line(&mut line).expect("the stream is open") > 0 {
        if let Some(rest) = line.strip_prefix("HTTP/1.1 ") {
            status = rest[..3].parse().unwrap();
        } else if line.starts_with('{') {
            lines.push(masked(line.trim_end()));
        }
        line.clear();
    }
    (status, lines)
}

#[test]
fn streams_answer_line_by_line() {
    let Some(mut pair) = Pair::start(&[]) else { return };
    for value in ["MQ==", "Mg=="] {
        pair.ask("POST", "/v3/kv/put", "", format!(r#"{{"key":"Zm9v","value":"{value}"}}"#).as_bytes());
    }
    pair.agree();
    let cases = [
        (r#"{"create_request":{"key":"Zm9v","start_revision":2}}"#, 2),
        (r#"{"create_request":{"key":"Zm9v"}} {"createRequest":{"key":"Zm9w","watch_id":"7"}}"#, 2),
        (r#"{"create_request":{"key":"Zm9v","start_revision":"2","filters":["NOPUT"],"prev_kv":true}}"#, 1),
        (r#"{"create_request":{"key":"Zm9v"}}{"cancel_request":{}}"#, 2),
    ];
    for (body, count) in cases {
        let [theirs, ours] =
            [&pair.etcd, &pair.ours].map(|c| lines_of_stream(&c.members[0].client_url(), "/v3/watch", body, count));
        assert_eq!(ours, theirs, "{body} (left: lockstepd, right: etcd)");
    }
}

#[test]
fn bodies_are_limited_and_other_clients_are_served() {
    let ours = Cluster::lockstep(1, &[]);
    let url = ours.members[0].client_url();
    // An endless body is refused once it exceeds the largest allowed request.
    let mut stream = connect(&url);
    write!(stream, "POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n").unwrap();
    write!(stream, "f\r\n{{\"key\":\"Zm9v\",\"\r\n").unwrap();
    let chunk = format!("10000\r\n{}\r\n", "x".repeat(0x10000));
    let mut sent = 0;
    while sent < 64 << 20 && stream.write_all(chunk.as_bytes()).is_ok() {
        sent += chunk.len();
    }
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    let answer = String::from_utf8_lossy(&answer);
    assert!(sent < 32 << 20, "{sent} bytes were accepted: {answer}");
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 429"), "{answer}");
    let large = format!("{{\"key\":\"Zm9v\",\"value\":\"{}\"}}", "AAAA".repeat(1 << 19));
    let refused = ask(&url, "POST", "/v3/kv/put", "", large.as_bytes());
    assert_eq!((refused.status, refused.body.contains("too large")), (400, true), "{}", refused.body);
    assert_eq!(ask(&url, "POST", "/v3/kv/put", "", br#"{"key":"Zm9v"}"#).status, 200);
}
