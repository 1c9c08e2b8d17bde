//! Converts the tree from and to that of an etcd, as [`crate::interop::v2_store`] has it. Nodes keep their indexes and
//! the times at which they expire. The members of the cluster, which etcd keeps in the same tree, are left out.

use crate::interop::v2_store::{self, V2Store};

use super::State;
use super::event::{Action, Event, Image};
use super::node::{Content, Node, Nodes};
use super::path;
use super::rows::{self, Rows, StateRow, put_event, put_node};
use super::tree::{FIRST_ID, ROOT, SPACES};

/// Returns the tree as that of an etcd, without the members of the cluster.
pub fn read(state: &State) -> V2Store {
    let mut store = V2Store { index: state.index, ..V2Store::default() };
    let Ok(root) = state.tree.find(b"/") else { unreachable!("the root always exists") };
    // The directories on the way to the last node: the length of the path of each, and its position in the list.
    let mut above: Vec<(usize, usize)> = Vec::new();
    root.visit(b"/", |path, node| {
        // Requests cannot reach the nodes about the cluster. Here, there are none.
        if path == b"/" || path::is_within(b"/0", path) {
            return;
        }
        let (directory, name) = path::split(path);
        while above.pop_if(|(length, _)| *length > directory.len()).is_some() {}
        let value = match &node.content {
            Content::Value(value) => Some(value.clone()),
            Content::Nodes(_) => None,
        };
        let (created, modified, expires) = (node.created, node.modified, node.expires);
        let (directory, name) = (above.last().map(|(_, at)| *at), name.to_vec().into());
        above.push((path.len(), store.nodes.len()));
        store.nodes.push(v2_store::Node { directory, name, created, modified, expires, value });
    });
    let event = |event: &Event| v2_store::Event {
        action: event.action.name().to_owned(),
        node: image_of(&event.key, &event.node),
        previous: event.previous.as_ref().map(|previous| image_of(&event.key, previous)),
        is_refresh: event.is_refresh,
    };
    store.events = state.history.from(0).map(|found| event(found)).collect();
    store
}

fn image_of(key: &[u8], image: &Image) -> v2_store::Image {
    let Image { value, is_dir, expires, ttl_s, modified, created } = image.clone();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    v2_store::Image { key: text(key), value: value.as_deref().map(text), is_dir, expires, ttl_s, modified, created }
}

/// Writes the rows of the tree. Writes none if the v2 API of the etcd was never used.
pub fn write(store: V2Store, rows: &mut dyn Rows) {
    let V2Store { index, nodes, events, .. } = store;
    let (mut numbers, mut next_id) = (Vec::with_capacity(nodes.len()), FIRST_ID);
    for v2_store::Node { directory, name, created, modified, expires, value } in nodes {
        let directory = directory.map_or(ROOT, |at| numbers[at]);
        if let Some((id, _)) = SPACES.into_iter().find(|(_, space)| directory == ROOT && name == *space) {
            numbers.push(id);
            continue;
        }
        let content = value.map_or_else(|| Content::Nodes(Nodes::new()), Content::Value);
        put_node(rows, directory, &name, &Node { id: next_id, created, modified, expires, content });
        numbers.push(next_id);
        next_id += 1;
    }
    let is_used = next_id > FIRST_ID || !events.is_empty();
    for event in events {
        // A later release of etcd 3 may know other actions. Only watchers miss their events.
        let Some(action) = Action::ALL.into_iter().find(|action| action.name() == event.action) else { continue };
        let (key, node) = image(event.node);
        let (previous, is_refresh) = (event.previous.map(|previous| image(previous).1), event.is_refresh);
        put_event(rows, &Event { action, key: key.into(), node, previous, is_refresh });
    }
    if is_used {
        rows.put(rows::STATE, &prost::Message::encode_to_vec(&StateRow { index, next_id }));
    }
}

fn image(given: v2_store::Image) -> (String, Image) {
    let v2_store::Image { key, value, is_dir, expires, ttl_s, modified, created } = given;
    (key, Image { value: value.map(Into::into), is_dir, expires, ttl_s, modified, created })
}
