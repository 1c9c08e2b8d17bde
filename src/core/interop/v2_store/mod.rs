//! The v2 store of an etcd, as the JSON in its `.snap` files: the keys of the v2 API with its users and roles, their
//! last events, and the members of the cluster.
//!
//! ```text
//! /0    members, removed members, and the cluster version
//! /1    keys of clients
//! /2    users and roles of the v2 API
//! ```
//!
//! A directory may be nested deeper than a thread's stack allows. So the nodes of a directory are left as text at
//! first, and each is parsed on its own. The module `write` writes the same JSON.

mod write;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::etcd::Member;

/// The name of the directory about the cluster.
const CLUSTER: &str = "0";
/// The name of the directory with the keys of clients.
const KEYS: &str = "1";
/// What the paths of the nodes about the cluster begin with.
const CLUSTER_PATH: &str = "/0/";
const MEMBERS: &str = "members";
const REMOVED_MEMBERS: &str = "removed_members";
const VERSION: &str = "version";
const RAFT_ATTRIBUTES: &str = "raftAttributes";
const ATTRIBUTES: &str = "attributes";
/// Go's zero time, which means never.
const NEVER: &str = "0001-01-01T00:00:00Z";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct V2Store {
    pub members: Vec<Member>,
    pub removed: Vec<u64>,
    pub cluster_version: Option<String>,
    /// Counts the changes of the store.
    pub index: u64,
    /// The nodes of the store, except the root and those about the cluster. A directory comes before its nodes.
    pub nodes: Vec<Node>,
    /// The last events in the order of their indexes, except those about the cluster.
    pub events: Vec<Event>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The position of the node's directory in the list; `None` for the root.
    pub directory: Option<usize>,
    pub name: Bytes,
    /// The store's index when the node was created, and when it was last modified.
    pub created: u64,
    pub modified: u64,
    /// In nanoseconds of Unix time. 0 means never.
    pub expires: i64,
    /// `None` for a directory.
    pub value: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub action: String,
    pub node: Image,
    #[serde(rename = "prevNode", skip_serializing_if = "Option::is_none")]
    pub previous: Option<Image>,
    #[serde(rename = "refresh", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refresh: bool,
}

/// A node at the time of an event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    /// The path of the node.
    pub key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    #[serde(rename = "dir")]
    pub is_dir: bool,
    #[serde(rename = "expiration", deserialize_with = "time", serialize_with = "write::time")]
    #[serde(skip_serializing_if = "write::is_never")]
    pub expires: i64,
    #[serde(rename = "ttl")]
    pub ttl_s: i64,
    #[serde(rename = "modifiedIndex")]
    pub modified: u64,
    #[serde(rename = "createdIndex")]
    pub created: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoreJson<'a> {
    #[serde(borrow)]
    root: &'a RawValue,
    #[serde(default)]
    current_index: u64,
    #[serde(default)]
    watcher_hub: HubJson,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HubJson {
    event_history: HistoryJson,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HistoryJson {
    queue: QueueJson,
}

/// A ring buffer.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct QueueJson {
    events: Vec<Option<Event>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeJson<'a> {
    #[serde(default)]
    created_index: u64,
    #[serde(default)]
    modified_index: u64,
    #[serde(default, deserialize_with = "time")]
    expire_time: i64,
    #[serde(default)]
    value: String,
    /// `None` for a key.
    #[serde(borrow, default)]
    children: Option<Children<'a>>,
}

type Children<'a> = BTreeMap<String, &'a RawValue>;

impl V2Store {
    /// Whether clients have used the v2 API, as far as the nodes and the last events show.
    pub fn is_used(&self) -> bool {
        // `/1` always exists.
        self.nodes.len() > 1 || !self.events.is_empty()
    }

    /// Removes what clients have stored with the v2 API.
    pub fn clear(&mut self) {
        self.nodes.retain(|node| node.directory.is_none() && node.name == KEYS);
        self.events.clear();
    }

    pub fn read(json: &[u8]) -> Result<V2Store, String> {
        let wrong = |error: String| format!("the v2 store is not valid JSON: {error}");
        let json = std::str::from_utf8(json).map_err(|e| wrong(e.to_string()))?;
        let StoreJson { root, current_index, watcher_hub } =
            serde_json::from_str(json).map_err(|e| wrong(e.to_string()))?;
        let mut store = V2Store { index: current_index, ..V2Store::default() };
        let mut top = children(Some(root))?;
        let cluster = top.remove(CLUSTER).ok_or("the v2 store has no cluster namespace")?;
        store.read_cluster(cluster)?;
        store.read_nodes(top)?;
        let events = watcher_hub.event_history.queue.events.into_iter().flatten();
        store.events = events.filter(|event| !event.node.key.starts_with(CLUSTER_PATH)).collect();
        store.events.sort_by_key(|event| event.node.modified);
        Ok(store)
    }

    fn read_cluster(&mut self, cluster: &RawValue) -> Result<(), String> {
        let cluster = children(Some(cluster))?;
        let id = |name: &str| u64::from_str_radix(name, 16).map_err(|_| format!("{name:?} is not a member id"));
        self.cluster_version = cluster.get(VERSION).map(|node| Ok::<_, String>(parse(node)?.value)).transpose()?;
        for name in children(cluster.get(REMOVED_MEMBERS).copied())?.keys() {
            self.removed.push(id(name)?);
        }
        for (name, member) in children(cluster.get(MEMBERS).copied())? {
            let (id, parts) = (id(&name)?, children(Some(member))?);
            let mut json = Map::new();
            json.insert("id".to_owned(), id.into());
            for part in [RAFT_ATTRIBUTES, ATTRIBUTES] {
                let Some(node) = parts.get(part) else { continue };
                let part: Value =
                    serde_json::from_str(&parse(node)?.value).map_err(|e| format!("member {name}: {e}"))?;
                let Value::Object(part) = part else { return Err(format!("member {name} is not a JSON object")) };
                json.extend(part);
            }
            let json = Bytes::from(Value::Object(json).to_string());
            self.members.push(Member { id, json });
        }
        Ok(())
    }

    fn read_nodes(&mut self, top: Children<'_>) -> Result<(), String> {
        let mut open: Vec<(Option<usize>, String, &RawValue)> = Vec::new();
        let mut next = Some((None, top));
        loop {
            if let Some((directory, nodes)) = next.take() {
                // The last one is read first.
                open.extend(nodes.into_iter().rev().map(|(name, node)| (directory, name, node)));
            }
            let Some((directory, name, node)) = open.pop() else { return Ok(()) };
            let NodeJson { created_index, modified_index, expire_time, value, children } = parse(node)?;
            let value = children.is_none().then(|| value.into());
            next = children.map(|nodes| (Some(self.nodes.len()), nodes));
            self.nodes.push(Node {
                directory,
                name: name.into(),
                created: created_index,
                modified: modified_index,
                expires: expire_time,
                value,
            });
        }
    }
}

fn parse(node: &RawValue) -> Result<NodeJson<'_>, String> {
    serde_json::from_str(node.get()).map_err(|e| format!("a node of the v2 store cannot be read: {e}"))
}

/// The nodes of a directory. There are none if it is missing.
fn children(directory: Option<&RawValue>) -> Result<Children<'_>, String> {
    Ok(directory.map(parse).transpose()?.and_then(|node| node.children).unwrap_or_default())
}

fn time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    let text = String::deserialize(deserializer)?;
    unix_ns(&text).ok_or_else(|| serde::de::Error::custom(format!("{text:?} is not a time")))
}

/// Parses a time in Go's JSON, RFC 3339 with up to nine decimals. Go's zero time, which means never, becomes 0.
fn unix_ns(text: &str) -> Option<i64> {
    if text == NEVER {
        return Some(0);
    }
    text.parse::<jiff::Timestamp>().ok()?.as_nanosecond().try_into().ok()
}
