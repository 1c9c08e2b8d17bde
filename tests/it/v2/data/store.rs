//! The reader of etcd's v2 store: random trees, invalid ones, and large ones.

use std::time::Duration;

use bytes::Bytes;
use lockstep_core::interop::etcd::Member;
use lockstep_core::interop::v2_store::{Event, Image, Node, V2Store};
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::util::soak;
use crate::util::thread_time::thread_time;

const NEVER: &str = "0001-01-01T00:00:00Z";

fn node(created: u64, expires: &str, value: &str, children: Option<Value>) -> Value {
    json!({
        "Path": "/x", "CreatedIndex": created, "ModifiedIndex": created + 1, "ExpireTime": expires, "Value": value,
        "Children": children,
    })
}

/// A store whose directory for the keys of clients has these nodes.
fn store(keys: Value) -> String {
    let part = |children: Value| node(0, NEVER, "", Some(children));
    let root = part(json!({ "0": part(json!({})), "1": part(keys) }));
    json!({ "Root": root, "CurrentIndex": 9, "WatcherHub": {}, "Stats": {} }).to_string()
}

/// A key, or a directory with more nodes. Only the names differ between siblings.
fn tree() -> impl Strategy<Value = Value> {
    let key = (any::<u32>(), ".{0,8}").prop_map(|(created, value)| node(created.into(), NEVER, &value, None));
    key.prop_recursive(5, 40, 4, |inner| {
        let nodes = prop::collection::btree_map("[a-z_/<é\"]{1,3}", inner, 0..4);
        (any::<u32>(), nodes).prop_map(|(created, nodes)| node(created.into(), NEVER, "", Some(json!(nodes))))
    })
}

/// Lists a node and those below it, with directories first.
fn list(directory: Option<usize>, name: &str, json: &Value, all: &mut Vec<Node>) {
    let number = |field: &str| json[field].as_u64().expect("a number");
    let value = json["Children"].is_null().then(|| json["Value"].as_str().expect("a text").to_owned().into());
    let (created, modified, at) = (number("CreatedIndex"), number("ModifiedIndex"), all.len());
    all.push(Node { directory, name: name.to_owned().into(), created, modified, expires: 0, value });
    let mut nodes: Vec<_> = json["Children"].as_object().into_iter().flatten().collect();
    nodes.sort_by_key(|(name, _)| *name);
    nodes.into_iter().for_each(|(name, node)| list(Some(at), name, node, all));
}

proptest! {
    #![proptest_config(soak::property(soak::fixed_or(50, 200), 1))]

    #[test]
    fn a_tree_is_read_as_it_was_written(keys in prop::collection::btree_map("[a-z]{1,3}", tree(), 0..4)) {
        let keys = json!(keys);
        let mut expected = Vec::new();
        list(None, "1", &node(0, NEVER, "", Some(keys.clone())), &mut expected);
        prop_assert_eq!(V2Store::read(store(keys).as_bytes()).expect("a store").nodes, expected);
    }

    #[test]
    fn a_store_is_written_as_it_was_read(
        keys in prop::collection::btree_map("[a-z]{1,3}", tree(), 0..4),
        indexes in prop::collection::btree_set(1_u64..3_000, 0..9),
        index in 2_500_u64..4_000,
        expires in 0..i64::MAX,
        removed in vec(any::<u64>(), 0..3),
    ) {
        let mut store = V2Store::read(store(json!(keys)).as_bytes()).expect("a store");
        let event = |index| {
            let image = |value: &str| Image {
                key: "/1/a".to_owned(), value: Some(value.to_owned()), expires, ttl_s: 1, modified: index, created: 1,
                is_dir: false,
            };
            let (action, is_refresh) = ("set".to_owned(), index % 2 == 0);
            Event { action, node: image("<2>"), previous: Some(image("1")), is_refresh }
        };
        let oldest = index - 999;
        store.index = index;
        store.nodes.iter_mut().for_each(|node| node.expires = expires);
        store.events = indexes.into_iter().filter(|at| (oldest..=index).contains(at)).map(event).collect();
        store.removed = removed;
        store.removed.sort_by_key(|id| format!("{id:x}"));
        store.removed.dedup();
        store.cluster_version = Some("3.5.0".to_owned());
        let own = json!({
            "id": 7, "peerURLs": ["http://a"], "isLearner": true, "name": "m", "clientURLs": ["http://b"],
        });
        for (id, json) in [(7, own), (8, json!({ "id": 8, "peerURLs": ["http://c"] }))] {
            store.members.push(Member { id, json: json.to_string().into() });
        }
        let json = |store: &V2Store| -> Vec<Value> {
            store.members.iter().map(|member| serde_json::from_slice(&member.json).expect("JSON")).collect()
        };
        let read = V2Store::read(&store.write().expect("a store")).expect("what was written");
        prop_assert_eq!(json(&read), json(&store));
        prop_assert_eq!(V2Store { members: Vec::new(), ..read }, V2Store { members: Vec::new(), ..store });
    }

    #[test]
    fn arbitrary_changes_do_no_harm(at in any::<prop::sample::Index>(), with in vec(any::<u8>(), 0..6)) {
        let mut text = store(json!({ "a": node(4, "2026-12-20T12:23:03.5Z", "x", None) })).into_bytes();
        let at = at.index(text.len());
        drop(text.splice(at..(at + 3).min(text.len()), with));
        let _ = V2Store::read(&text);
    }
}

#[test]
fn times_are_those_of_go() {
    const NOON: i64 = 1_797_768_000;
    let second = 1_000_000_000;
    for (text, expected) in [
        (NEVER, Some(0)),
        ("2026-12-20T12:00:00Z", Some(NOON * second)),
        ("2026-12-20T12:00:00.25Z", Some(NOON * second + 250_000_000)),
        ("2026-12-20T12:00:00.123456789Z", Some(NOON * second + 123_456_789)),
        ("2026-12-20T13:30:00+01:30", Some(NOON * second)),
        ("2026-12-20T07:00:00.000000001-05:00", Some(NOON * second + 1)),
        ("2026-12-20T12:00:00", None),
        ("2026-13-20T12:00:00Z", None),
        ("2026-12-20T12:00:00.1234567891Z", None),
        ("9999-12-20T12:00:00Z", None),
        ("-026-12-20T12:00:00Z", None),
        ("\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}Z", None),
    ] {
        let read = V2Store::read(store(json!({ "a": node(4, text, "x", None) })).as_bytes());
        assert_eq!(read.ok().map(|store| store.nodes[1].expires), expected, "{text}");
    }
}

#[test]
fn large_and_deep_stores_are_read_in_time() {
    let start = thread_time();
    let keys: serde_json::Map<String, Value> =
        (0..100_000).map(|i| (format!("key{i}"), node(i, NEVER, "some value of a key", None))).collect();
    let read = V2Store::read(store(Value::Object(keys)).as_bytes()).expect("a store");
    assert_eq!(read.nodes.len(), 100_001);
    // Each directory is as text in the one above it.
    let around = |nodes: &str| {
        let text = node(1, NEVER, "", Some(json!({ "a": "HERE" }))).to_string();
        text.replace("\"HERE\"", nodes)
    };
    let (open, close) = around("|").split_once('|').map(|(a, b)| (a.repeat(1_000), b.repeat(1_000))).expect("a mark");
    let key = node(7, NEVER, "deep", None);
    let deep = store(json!({ "a": "HERE" })).replace("\"HERE\"", &format!("{open}{key}{close}"));
    let read = V2Store::read(deep.as_bytes()).expect("a store");
    let last = read.nodes.last().expect("a node");
    assert_eq!((last.directory, &last.value), (Some(1_000), &Some(Bytes::from_static(b"deep"))));
    let took = thread_time() - start;
    assert!(took < Duration::from_secs(60), "{took:?}");
}
