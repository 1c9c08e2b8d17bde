//! Writes a v2 store as JSON, as an etcd does in a `.snap` file, and in the message that announces a snapshot.
//!
//! An etcd that reads the JSON adds its own events to the history, and finds an event by its distance from the first
//! one. So the history is written without gaps: where an event is missing, there is one that watchers never receive.

use std::fmt::Write;

use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

use super::{
    ATTRIBUTES, CLUSTER, CLUSTER_PATH, Event, Image, MEMBERS, NEVER, Node, RAFT_ATTRIBUTES, REMOVED_MEMBERS, V2Store,
    VERSION,
};
use crate::calendar;

/// How many events an etcd keeps.
const EVENTS: usize = 1_000;
/// The version of the format.
const FORMAT: u64 = 2;
/// The fields of a member that consensus depends on. The member itself publishes all others.
const RAFT_FIELDS: [&str; 2] = ["peerURLs", "isLearner"];

impl V2Store {
    /// Writes the JSON that [`V2Store::read`] reads. Fails if the JSON of a member is invalid.
    pub fn write(&self) -> Result<Vec<u8>, String> {
        let cluster = self.cluster_nodes()?;
        let mut out = String::from("{\"Root\":");
        write_tree(&cluster, &self.nodes, &mut out);
        let hub = json!({ "EventHistory": self.history() });
        write!(out, ",\"CurrentIndex\":{},\"CurrentVersion\":{FORMAT},\"WatcherHub\":{hub}}}", self.index)
            .expect("a string grows");
        Ok(out.into_bytes())
    }

    /// The directory about the cluster, with all nodes below it.
    fn cluster_nodes(&self) -> Result<Vec<Node>, String> {
        let mut nodes = Vec::new();
        let mut add = |directory: Option<usize>, name: &str, value: Option<String>| {
            let (created, modified) = (self.index, self.index);
            let (name, value) = (name.to_owned().into(), value.map(Into::into));
            nodes.push(Node { directory, name, created, modified, expires: 0, value });
            Some(nodes.len() - 1)
        };
        let cluster = add(None, CLUSTER, None);
        let members = add(cluster, MEMBERS, None);
        for member in &self.members {
            let json = serde_json::from_slice(&member.json);
            let json: Map<String, Value> =
                json.map_err(|e| format!("member {:x} is not valid JSON: {e}", member.id))?;
            let (mut raft, mut own) = (Map::new(), Map::new());
            for (field, value) in json.into_iter().filter(|(field, _)| field != "id") {
                if RAFT_FIELDS.contains(&&*field) { &mut raft } else { &mut own }.insert(field, value);
            }
            let member = add(members, &format!("{:x}", member.id), None);
            add(member, RAFT_ATTRIBUTES, Some(Value::Object(raft).to_string()));
            if !own.is_empty() {
                add(member, ATTRIBUTES, Some(Value::Object(own).to_string()));
            }
        }
        if !self.removed.is_empty() {
            let removed = add(cluster, REMOVED_MEMBERS, None);
            for id in &self.removed {
                add(removed, &format!("{id:x}"), Some(String::new()));
            }
        }
        if let Some(version) = &self.cluster_version {
            add(cluster, VERSION, Some(version.clone()));
        }
        Ok(nodes)
    }

    /// The ring buffer of the last events. Its first event is at position 0.
    fn history(&self) -> Value {
        let oldest = (self.index + 1).saturating_sub(EVENTS as u64);
        let known = self.events.iter().find(|event| event.node.modified >= oldest);
        let first = known.map_or(self.index + 1, |event| event.node.modified);
        let mut known = self.events.iter().peekable();
        let mut events = Vec::with_capacity(EVENTS);
        for index in first..=self.index {
            while known.next_if(|event| event.node.modified < index).is_some() {}
            events
                .push(Some(known.next_if(|event| event.node.modified == index).cloned().unwrap_or_else(|| gap(index))));
        }
        let size = events.len();
        events.resize(EVENTS, None);
        let queue = json!({ "Events": events, "Size": size, "Front": 0, "Back": size % EVENTS, "Capacity": EVENTS });
        json!({ "Queue": queue, "StartIndex": first, "LastIndex": self.index })
    }
}

/// An event that no watcher receives, in the place of one that is not known.
fn gap(index: u64) -> Event {
    let node = Image { key: CLUSTER_PATH.to_owned(), modified: index, created: index, ..Image::default() };
    Event { action: "set".to_owned(), node, previous: None, is_refresh: true }
}

/// Writes the root with the nodes of both lists, without recursion.
fn write_tree(cluster: &[Node], keys: &[Node], out: &mut String) {
    let all = || cluster.iter().map(|node| (node, 0)).chain(keys.iter().map(|node| (node, cluster.len())));
    let all: Vec<(&Node, Option<usize>)> = all().map(|(node, by)| (node, node.directory.map(|at| at + by))).collect();
    // The nodes of each directory, and those of the root.
    let mut below: Vec<Vec<usize>> = vec![Vec::new(); all.len()];
    let mut top = Vec::new();
    for (at, (_, directory)) in all.iter().enumerate() {
        match directory {
            Some(directory) => below[*directory].push(at),
            None => top.push(at),
        }
    }
    let mut path = String::new();
    begin(&Node { directory: None, name: "".into(), created: 0, modified: 0, expires: 0, value: None }, "/", out);
    // The directories that are being written: the nodes that are left, and the length of the path.
    let mut open = vec![(top.into_iter(), 0)];
    while let Some((nodes, length)) = open.last_mut() {
        path.truncate(*length);
        let Some(at) = nodes.next() else {
            open.pop();
            out.push_str("}}");
            continue;
        };
        if !out.ends_with('{') {
            out.push(',');
        }
        let node = all[at].0;
        let name = String::from_utf8_lossy(&node.name);
        path.push('/');
        path.push_str(&name);
        out.push_str(&quoted(&name));
        out.push(':');
        begin(node, &path, out);
        match &node.value {
            Some(_) => out.push('}'),
            None => open.push((std::mem::take(&mut below[at]).into_iter(), path.len())),
        }
    }
}

/// Writes the fields of a node. Those of a directory end with the beginning of the list of its nodes.
fn begin(node: &Node, path: &str, out: &mut String) {
    let (value, children) = match &node.value {
        Some(value) => (String::from_utf8_lossy(value), "null"),
        None => ("".into(), "{"),
    };
    let (created, modified, expires) = (node.created, node.modified, go_time(node.expires));
    write!(
        out,
        "{{\"Path\":{},\"CreatedIndex\":{created},\"ModifiedIndex\":{modified},\"ExpireTime\":\"{expires}\",\
         \"Value\":{},\"Children\":{children}",
        quoted(path),
        quoted(&value)
    )
    .expect("a string grows");
}

fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("a text")
}

pub(super) fn is_never(unix_ns: &i64) -> bool {
    *unix_ns == 0
}

pub(super) fn time<S: Serializer>(unix_ns: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    go_time(*unix_ns).serialize(serializer)
}

/// A time as in Go's JSON.
fn go_time(unix_ns: i64) -> String {
    if is_never(&unix_ns) {
        return NEVER.to_owned();
    }
    let (seconds, ns) = (unix_ns.div_euclid(1_000_000_000), unix_ns.rem_euclid(1_000_000_000));
    let civil = calendar::of_unix(seconds);
    if ns == 0 { format!("{civil}Z") } else { format!("{}Z", format!("{civil}.{ns:09}").trim_end_matches('0')) }
}
