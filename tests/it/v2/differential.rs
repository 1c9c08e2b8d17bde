//! The same requests go to a real etcd 3.4 and to `lockstepd`. Statuses, headers, bodies, indexes and the events of
//! watches must be equal.
//!
//! This holds for the replicated tree, and for keys in the v3 store, which then has the same keys as etcd's.
//!
//! `LOCKSTEP_V2_SEQUENCES` sets the number of generated sequences. One pair of servers runs all sequences, and each
//! begins with an empty tree.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use lockstep_core::base64;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};
use serde_json::Value;

use crate::util::cluster::{Cluster, Kind};
use crate::util::http::{Connection, Response, http_get};
use crate::util::oracle::Etcd;
use crate::util::soak;
use crate::util::wait::eventually;

const STEPS: u64 = 40;
pub const FORM: &str = "application/x-www-form-urlencoded";
pub const JSON: &str = "application/json";

/// Where the servers keep the keys of the v2 API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    Tree,
    /// In the v3 store, with `--experimental-enable-v2v3`.
    Store,
}

/// A member of each kind, with an open connection.
pub struct Pair {
    keys: Keys,
    clusters: [Cluster; 2],
    pub connections: [Connection; 2],
}

#[derive(Clone, Debug)]
pub struct Request {
    method: &'static str,
    target: String,
    kind: &'static str,
    body: String,
}

impl Request {
    pub fn new(method: &'static str, target: &str, kind: &'static str, body: &str) -> Request {
        Request { method, target: target.to_owned(), kind, body: body.to_owned() }
    }
}

impl Pair {
    /// Returns `None` if there is no etcd 3.4.
    pub fn start() -> Option<Pair> {
        Pair::start_with(Keys::Tree)
    }

    pub fn start_with(keys: Keys) -> Option<Pair> {
        let flags: &[&str] = match keys {
            Keys::Tree => &["--unsafe-no-fsync", "--enable-v2"],
            Keys::Store => &["--unsafe-no-fsync", "--enable-v2", "--experimental-enable-v2v3=/v2"],
        };
        let mut theirs = Cluster::prepare(Kind::Etcd(Etcd::V34), 1, flags)?;
        let member = &mut theirs.members[0];
        member.spawn();
        match keys {
            Keys::Tree => {
                member.wait_ready();
                // Storing the version raises the index of etcd's tree.
                member.wait_for_version();
            }
            // In this mode, etcd does not answer health checks.
            Keys::Store => {
                let url = member.client_url();
                eventually("etcd serves keys", || matches!(http_get(&url, "/v2/keys"), Some((200, _))));
            }
        }
        let clusters = [theirs, Cluster::start_with(Kind::Lockstepd, 1, flags)?];
        let connections = [0, 1].map(|i: usize| Connection::open(&clusters[i].members[0].client_url()));
        Some(Pair { keys, clusters, connections })
    }

    /// Both responses, as far as they must be equal.
    pub fn ask(&mut self, request: &Request) -> [Response; 2] {
        let Request { method, target, kind, body } = request;
        [0, 1].map(|i: usize| {
            let response = self.connections[i].ask(method, target, kind, body.as_bytes());
            self.comparable(i, response)
        })
    }

    /// Whether a request deletes something, or is refused before it looks for that.
    fn deletes(&mut self, request: &Request) -> bool {
        let (path, fields) = request.target.split_once('?').unwrap_or((&request.target, ""));
        let exists = self.connections[1].ask("GET", path, "", b"").status == 200;
        exists && !fields.contains("dir=") || fields.contains("recursive=true")
    }

    /// Begins a watch on connections of its own. `None` if it was refused.
    fn watch(&mut self, target: &str) -> Option<[Connection; 2]> {
        let mut connections = [0, 1].map(|i: usize| Connection::open(&self.clusters[i].members[0].client_url()));
        let heads = [0, 1].map(|i: usize| {
            let target = match target.rsplit_once("&waitIndex=") {
                // With keys in the store, etcd sends the change before the wanted one, too.
                Some((rest, since)) if self.keys == Keys::Store && i == 0 => {
                    format!("{rest}&waitIndex={}", since.parse::<u64>().expect("a number") + 1)
                }
                _ => target.to_owned(),
            };
            connections[i].send("GET", &target, "", b"");
            let head = connections[i].head();
            self.comparable(i, head)
        });
        assert_eq!(heads[0], heads[1], "{target}");
        (heads[0].status == 200).then_some(connections)
    }

    fn comparable(&self, i: usize, mut response: Response) -> Response {
        let lengths = ["date", "content-length", "transfer-encoding", "connection"];
        // etcd's default admits all web pages.
        response.headers.retain(|name, _| !lengths.contains(&name.as_str()) && !name.starts_with("access-control"));
        // Only these servers know their raft index, and their IDs differ. With keys in the store, etcd shows 0.
        let least = u64::from(self.keys == Keys::Tree);
        for name in ["x-raft-index", "x-raft-term", "x-etcd-cluster-id"] {
            if let Some(value) = response.headers.get_mut(name) {
                assert!(u64::from_str_radix(value, 16).is_ok_and(|number| number >= least), "{name}: {value}");
                value.clear();
            }
        }
        let member = &self.clusters[i].members[0];
        let body = response.body.replace(&member.client_url(), "CLIENT").replace(&member.peer_url(), "PEER");
        response.body = comparable(&body);
        response
    }

    /// All keys of both stores, as clients of the v3 API see them.
    fn stored(&mut self) -> [Vec<Value>; 2] {
        [0, 1].map(|i: usize| {
            let all = r#"{"key":"AA==","range_end":"AA=="}"#;
            let all = self.connections[i].ask("POST", "/v3/kv/range", JSON, all.as_bytes());
            let mut all: Value = serde_json::from_str(&all.body).expect("JSON");
            let mut kvs = all["kvs"].as_array_mut().map(std::mem::take).unwrap_or_default();
            for kv in &mut kvs {
                let key = base64::decode(kv["key"].as_str().expect("a key").as_bytes()).expect("base64");
                kv["key"] = without_time(&String::from_utf8_lossy(&key)).into();
            }
            kvs
        })
    }
}

/// Replaces the time in the path of a node that a POST has created in the store.
fn without_time(path: &str) -> String {
    let (node, slash) = path.strip_suffix('/').map_or((path, ""), |directory| (directory, "/"));
    match node.rsplit_once('/') {
        Some((above, name)) if name.contains(" +0000 UTC m=+") => format!("{above}/TIME{slash}"),
        _ => path.to_owned(),
    }
}

/// Sorts the nodes of a directory, which have no order in etcd, and removes what depends on the time.
fn comparable(body: &str) -> String {
    fn change(value: &mut Value) {
        match value {
            Value::Array(list) => {
                list.iter_mut().for_each(change);
                list.sort_by_key(|node| node["key"].as_str().map(str::to_owned));
            }
            Value::Object(fields) => {
                for (name, value) in fields {
                    match name.as_str() {
                        "key" => *value = without_time(value.as_str().expect("a path")).into(),
                        "expiration" | "id" | "startTime" | "uptime" | "leader" => *value = Value::Null,
                        // All TTLs of this test are multiples of 100 seconds.
                        "ttl" => *value = ((value.as_i64().expect("a number") + 50).div_euclid(100) * 100).into(),
                        _ => change(value),
                    }
                }
            }
            _ => {}
        }
    }
    let lines = body.lines().map(|line| match serde_json::from_str::<Value>(line) {
        Ok(mut value) if value.is_object() => {
            change(&mut value);
            value.to_string()
        }
        _ => line.to_owned(),
    });
    let end = if body.ends_with('\n') { "\n" } else { "" };
    format!("{}{end}", lines.collect::<Vec<_>>().join("\n"))
}

pub struct Source {
    random: ChaCha8Rng,
    keys: Keys,
}

impl Source {
    pub fn new(seed: u64) -> Source {
        Source { random: ChaCha8Rng::seed_from_u64(seed), keys: Keys::Tree }
    }

    pub fn below(&mut self, n: u64) -> u64 {
        self.random.next_u64() % n
    }

    pub fn pick(&mut self, of: &[&'static str]) -> &'static str {
        of[self.below(of.len() as u64) as usize]
    }

    fn key(&mut self) -> String {
        let depth = [0, 1, 1, 1, 1, 2, 2, 2, 3][self.below(9) as usize];
        // With keys in the store, etcd takes /ab/x for a node below /a.
        let other = if self.keys == Keys::Tree { "ab" } else { "g" };
        let names = ["a", "a", "b", "b", other, "_h", "c%20d", "%C3%BC%3C", "e+f"];
        let key: String = (0..depth).map(|_| format!("/{}", self.pick(&names))).collect();
        key + if self.below(12) == 0 { "/" } else { "" }
    }

    /// The request of one step. `index` is the tree's index.
    fn request(&mut self, index: u64) -> Request {
        let method = self.pick(&["PUT", "PUT", "PUT", "PUT", "PUT", "GET", "GET", "DELETE", "DELETE", "POST", "HEAD"]);
        let mut fields = Vec::new();
        let mut add = |chance: u64, name: &str, value: String, source: &mut Source| {
            if source.below(chance) == 0 {
                fields.push(format!("{name}={value}"));
            }
        };
        let near = index.saturating_sub(self.below(6));
        let flag = |source: &mut Source| {
            source
                .pick(&["true", "true", "true", "1", "t", "false", "False", "0", "f", "true", "false", "x"])
                .to_owned()
        };
        if method != "GET" && method != "HEAD" {
            let value = self.pick(&["x", "y", "x%26%3Cy", "", "%E2%80%A8", "1+2"]).to_owned();
            add(if method == "DELETE" { 9 } else { 2 }, "value", value, self);
            let ttl = self.pick(&["100", "200", "1000", "", "-1", "1.5", "3000000000"]).to_owned();
            add(6, "ttl", ttl, self);
            for (name, chance) in [
                ("dir", if method == "DELETE" { 2 } else { 5 }),
                ("prevExist", 6),
                ("refresh", 12),
                ("noValueOnSuccess", 15),
            ] {
                let flag = flag(self);
                add(chance, name, flag, self);
            }
            let value = self.pick(&["x", "y", "1 2", ""]).replace(' ', "+");
            add(9, "prevValue", value, self);
            let index = if self.below(6) == 0 { "x".to_owned() } else { near.to_string() };
            add(9, "prevIndex", index, self);
        } else {
            let flag = flag(self);
            add(6, "quorum", flag, self);
        }
        for (name, chance) in [("recursive", if method == "PUT" { 20 } else { 2 }), ("sorted", 6), ("stream", 30)] {
            let flag = flag(self);
            add(chance, name, flag, self);
        }
        let odd = self.pick(&["a;b", "a=%zz", "x=%2", "wait=x", "waitIndex=-1"]).to_owned();
        add(40, "odd", odd.clone(), self);
        let fields = fields.join("&").replace("odd=", "");
        let key = match (self.keys, method) {
            // There, etcd also creates nodes below a key that has a value. This one never has one.
            (Keys::Store, "POST") => "/q".to_owned(),
            _ => self.key(),
        };
        let takes_form = ["PUT", "POST"].contains(&method) && self.below(4) > 0;
        match takes_form {
            true => Request::new(method, &format!("/v2/keys{key}"), FORM, &fields),
            false => Request::new(method, &format!("/v2/keys{key}?{fields}"), "", ""),
        }
    }

    /// The target of a watch. `first` is the tree's index before the first change that counts.
    fn watch(&mut self, index: u64, first: u64) -> String {
        let since = match self.below(3) {
            0 => String::new(),
            1 => format!("&waitIndex={}", index + 2 - self.below(2)),
            _ => format!("&waitIndex={}", index.saturating_sub(self.below(40)).max(first + 1)),
        };
        let (recursive, stream) = (self.pick(&["true", "false"]), self.pick(&["true", "false", "false"]));
        format!("/v2/keys{}?wait=true&recursive={recursive}&stream={stream}{since}", self.key())
    }
}

#[test]
fn generated_requests_have_the_answers_of_etcd() {
    let expected = "PUT 200, PUT 100, PUT 101, PUT 102, PUT 104, PUT 105, PUT 107, PUT 201, PUT 202, PUT 203, PUT 209, \
                    PUT 210, PUT 211, PUT 212, POST 201, GET 200, GET 100, DELETE 200, DELETE 108, watch with events, \
                    watch without events";
    compare(Keys::Tree, expected);
}

#[test]
fn generated_requests_for_keys_of_the_v3_store_have_the_answers_of_etcd() {
    let expected = "PUT 200, PUT 100, PUT 101, PUT 102, PUT 104, PUT 105, PUT 107, PUT 201, PUT 300, POST 201, \
                    GET 200, GET 100, DELETE 200, DELETE 100, DELETE 102, DELETE 105, DELETE 108, watch with events, \
                    watch without events";
    compare(Keys::Store, expected);
}

/// Sends generated requests to both servers. Each outcome in `expected` must occur.
fn compare(keys: Keys, expected: &str) {
    let Some(mut pair) = Pair::start_with(keys) else { return };
    let (sequences, seed) = (soak::number("LOCKSTEP_V2_SEQUENCES", soak::fixed_or(20, 200)), soak::seed(1));
    let (started, mut outcomes) = (Instant::now(), BTreeMap::<String, u64>::new());
    for sequence in 0..sequences {
        let mut source = Source { keys, ..Source::new(seed << 32 | sequence) };
        // With keys in the store, an etcd that has watchers ends when a request deletes what does not exist.
        let (is_store, has_watches) = (keys == Keys::Store, keys == Keys::Tree || sequence >= sequences / 2);
        let mut watches: Vec<(String, [Connection; 2])> = Vec::new();
        let mut index = empty(&mut pair);
        let first = if is_store { index } else { 0 };
        let mut story = Vec::new();
        for _ in 0..STEPS {
            if source.below(10) == 0 && has_watches {
                let target = source.watch(index, first);
                story.push(target.clone());
                watches.extend(pair.watch(&target).map(|connections| (target, connections)));
                continue;
            }
            let request = source.request(index);
            if is_store && has_watches && request.method == "DELETE" && !pair.deletes(&request) {
                continue;
            }
            story.push(format!("{} {} {}", request.method, request.target, request.body));
            let [theirs, ours] = pair.ask(&request);
            assert_eq!(theirs, ours, "seed {seed}, sequence {sequence}:\n{}", story.join("\n"));
            index = index.max(ours.index());
            let code = serde_json::from_str::<Value>(&ours.body).ok().and_then(|body| body["errorCode"].as_u64());
            *outcomes.entry(format!("{} {}", request.method, code.unwrap_or(u64::from(ours.status)))).or_default() += 1;
        }
        for (target, connections) in &mut watches {
            let case = format!("{target}; seed {seed}, sequence {sequence}:\n{}", story.join("\n"));
            let told = equal_events(connections, &case);
            let kind = if told.is_empty() { "watch without events" } else { "watch with events" };
            *outcomes.entry(kind.to_owned()).or_default() += 1;
        }
        if is_store {
            let [theirs, ours] = pair.stored();
            assert_eq!(theirs, ours, "seed {seed}, sequence {sequence}:\n{}", story.join("\n"));
        }
    }
    println!("{sequences} sequences in {:.1?}: {outcomes:?}", started.elapsed());
    if sequences >= 20 {
        let missing: Vec<&str> = expected.split(", ").filter(|outcome| !outcomes.contains_key(*outcome)).collect();
        assert!(missing.is_empty(), "{missing:?} never happened: {outcomes:?}");
    }
}

/// Removes all keys. Returns the tree's index.
fn empty(pair: &mut Pair) -> u64 {
    let [_, all] = pair.ask(&Request::new("GET", "/v2/keys", "", ""));
    let all: Value = serde_json::from_str(&all.body).expect("JSON");
    let listed = all["node"]["nodes"].as_array().into_iter().flatten();
    let listed = listed.filter_map(|node| Some((node["key"].as_str()?, node["dir"] == true)));
    let mut requests: Vec<Request> = Vec::new();
    // Hidden keys are not listed.
    for (key, is_dir) in listed.chain([("/_h", true)]) {
        let key: String = key.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let flag = if is_dir { "?recursive=true" } else { "" };
        requests.push(Request::new("DELETE", &format!("/v2/keys{key}{flag}"), "", ""));
    }
    if pair.keys == Keys::Store {
        // A POST creates nodes in a directory that does not exist, and then they are not listed.
        requests.push(Request::new("PUT", "/v2/keys/q?dir=true", "", ""));
        requests.push(Request::new("DELETE", "/v2/keys/q?recursive=true", "", ""));
    }
    for request in requests {
        let [theirs, ours] = pair.ask(&request);
        assert_eq!(theirs, ours, "{request:?}");
    }
    pair.ask(&Request::new("GET", "/v2/keys", "", ""))[1].index()
}

/// Waits until both servers have sent the same events to a watcher, and returns the events.
fn equal_events(connections: &mut [Connection; 2], case: &str) -> String {
    let mut told = [String::new(), String::new()];
    eventually(case, || {
        for (connection, told) in connections.iter_mut().zip(&mut told) {
            told.push_str(&connection.rest(Duration::from_millis(2)));
        }
        // Chunks may be divided differently.
        let events = told.clone().map(|told| {
            let lines: String =
                told.lines().filter(|line| line.starts_with('{')).map(|line| format!("{line}\n")).collect();
            let end = if told.ends_with("0\r\n\r\n") { "end" } else { "" };
            comparable(&lines) + end
        });
        if events[0] == events[1] { Ok(events[0].clone()) } else { Err(events) }
    })
}

/// Requests that are not generated: other pages, and what is odd about them.
#[test]
fn pages_have_the_answers_of_etcd() {
    let Some(mut pair) = Pair::start() else { return };
    let pages: &[(&str, &str, &str, &str)] = &[
        ("GET", "/v2", "", ""),
        ("GET", "/v2/", "", ""),
        ("GET", "/v2/keys", "", ""),
        ("HEAD", "/v2/keys", "", ""),
        ("PATCH", "/v2/keys/a", "", ""),
        ("OPTIONS", "/v2/keys/a", "", ""),
        ("GET", "/v2/keysx", "", ""),
        ("GET", "/v2/keys//a", "", ""),
        ("PUT", "/v2/keys/b/../a?x=%2f", FORM, "value=1"),
        ("GET", "/v2/keys/%2e%2e/%20%c3%a9/b%3f%25/&", "", ""),
        ("PUT", "/v2/keys/a", "text/plain", "value=1"),
        ("PUT", "/v2/keys/a", "", "value=1"),
        ("PUT", "/v2/keys/a", ";;", "value=1"),
        ("PUT", "/v2/keys/a", "application/x-www-form-urlencoded; =", "value=1"),
        ("PUT", "/v2/keys/a", "Application/X-WWW-Form-URLencoded; charset=utf-8", "value=1"),
        ("PUT", "/v2/keys/a?value=2&value=3", FORM, "value=1"),
        ("PUT", "/v2/keys/%ff", FORM, "value=%ff%00"),
        ("GET", "/v2/keys?wait=true&quorum=true", "", ""),
        ("GET", "/v2/machines", "", ""),
        ("HEAD", "/v2/machines", "", ""),
        ("POST", "/v2/machines", "", ""),
        ("GET", "/v2/machines/", "", ""),
        ("GET", "/v2/members", "", ""),
        ("GET", "/v2/members/", "", ""),
        ("HEAD", "/v2/members", "", ""),
        ("GET", "/v2/members/leader", "", ""),
        ("GET", "/v2/members/x", "", ""),
        ("DELETE", "/v2/members", "", ""),
        ("DELETE", "/v2/members/xyz", "", ""),
        ("DELETE", "/v2/members/12", "", ""),
        ("PUT", "/v2/members/12", "", ""),
        ("PUT", "/v2/members/12", JSON, r#"{"peerURLs":["http://127.0.0.1:1"]}"#),
        ("PUT", "/v2/members/12", "Application/JSON", "{}"),
        ("POST", "/v2/members", "Application/JSON; x=y", "{}"),
        ("POST", "/v2/members", JSON, r#"{"peerURLs":"#),
        ("POST", "/v2/members", JSON, r#"{"peerURLs":[]} x"#),
        ("POST", "/v2/members", JSON, r#"{"peerURLs":[]}"#),
        ("POST", "/v2/members", JSON, r#"{"peerURLs":"x"}"#),
        ("POST", "/v2/members", JSON, r#"{"peerurls":[1]}"#),
        ("POST", "/v2/members", JSON, r#"{"peerURLs":["x"]}"#),
        ("POST", "/v2/members", JSON, r#"{"peerURLs":["http://127.0.0.1"]}"#),
        ("GET", "/v2/stats", "", ""),
        ("GET", "/v2/stats/self", "", ""),
        ("GET", "/v2/stats/leader", "", ""),
        ("HEAD", "/v2/stats/leader", "", ""),
        ("POST", "/v2/stats/store", "", ""),
    ];
    for (method, target, kind, body) in pages {
        let request = Request::new(method, target, kind, body);
        let [theirs, ours] = pair.ask(&request);
        assert_eq!(theirs, ours, "{request:?}");
    }
    let peer = [0, 1].map(|i: usize| pair.clusters[i].members[0].peer_url());
    let taken = [0, 1].map(|i: usize| {
        let body = format!("{{\"peerURLs\":[\"{}\"]}}", peer[i]);
        pair.connections[i].ask("POST", "/v2/members", JSON, body.as_bytes())
    });
    assert_eq!((taken[0].status, &taken[0].body), (taken[1].status, &taken[1].body));

    // The counts have the same names in the same order, and grow by the same numbers.
    let counts = |pair: &mut Pair| -> [Vec<(String, i64)>; 2] {
        [0, 1].map(|i: usize| {
            let page = pair.connections[i].ask("GET", "/v2/stats/store", "", b"");
            let page: Value = serde_json::from_str(&page.body).expect("JSON");
            let fields = page.as_object().expect("an object").iter();
            fields.map(|(name, count)| (name.clone(), count.as_i64().expect("a number"))).collect()
        })
    };
    let before = counts(&mut pair);
    for (method, target, body) in [
        ("PUT", "/v2/keys/n", "value=1"),
        ("PUT", "/v2/keys/n/x", "value=1"),
        ("POST", "/v2/keys/n", "value=1"),
        ("POST", "/v2/keys/o", "value=1"),
        ("PUT", "/v2/keys/", "prevExist=true"),
        ("PUT", "/v2/keys/o", "prevExist=true&value=1"),
        ("PUT", "/v2/keys/n", "prevIndex=1"),
        ("PUT", "/v2/keys/x", "prevIndex=1"),
        ("PUT", "/v2/keys/", "prevIndex=1"),
        ("DELETE", "/v2/keys/n?prevIndex=1", ""),
        ("DELETE", "/v2/keys/o?prevIndex=1", ""),
        ("DELETE", "/v2/keys/x?prevIndex=1", ""),
        ("DELETE", "/v2/keys/", ""),
        ("DELETE", "/v2/keys/o", ""),
    ] {
        let [theirs, ours] = pair.ask(&Request::new(method, target, FORM, body));
        assert_eq!(theirs, ours, "{method} {target} {body}");
    }
    let after = counts(&mut pair);
    // Both look for users at each request, which counts as a read.
    let growth = [0, 1].map(|i: usize| {
        let counts = before[i].iter().zip(&after[i]);
        counts.map(|(before, after)| (before.0.clone(), after.1 - before.1)).collect::<Vec<_>>()
    });
    assert_eq!(growth[0], growth[1]);
}
