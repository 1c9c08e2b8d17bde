//! Reads nodes. Each answer comes from one view of the store.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockstep_core::member::v2::{Code, Content, Error, Found, KEYS, Node, Nodes, path};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Error as StoreError, RangeOptions, Read};
use lockstep_proto::etcdserverpb::RangeRequest;
use lockstep_proto::mvccpb::KeyValue;

use super::layout::Layout;
use super::{V3Keys, index, refused};
use crate::api::{Permit, budget};

/// A node, if it exists, and the tree's index.
type Known = (Option<Node>, u64);

impl V3Keys {
    /// Reads a node. A directory comes with its nodes, and with `is_recursive` with everything below it. The permit is
    /// for the memory of the answer.
    ///
    /// `is_newest` asks for all changes that were complete before.
    pub(crate) async fn read(
        &self,
        path: &[u8],
        is_recursive: bool,
        is_newest: bool,
    ) -> Result<(Found, Permit), Error> {
        let (key, range_end) = self.layout.all();
        let area = RangeRequest { key, range_end, serializable: !is_newest, ..RangeRequest::default() };
        let (reader, view) = self.kv.permitted_view(&area).await.map_err(refused)?;
        let mut permit = Permit::default();
        let (layout, node_path) = (self.layout.clone(), path.to_vec());
        let read = move |view: &Arc<View>| alone(&layout, view, &node_path);
        let (mut node, mut index) = reader.few(view.clone(), read).await.map_err(refused)?;
        if node.as_ref().is_some_and(Node::is_dir) {
            let levels = if is_recursive { usize::MAX } else { 1 };
            let (layout, directory) = (self.layout.clone(), path.to_vec());
            let weigh = move |view: &Arc<View>| weigh(&layout, view, &directory, levels);
            let (layout, directory) = (self.layout.clone(), path.to_vec());
            let read = move |view: &Arc<View>| with_nodes(&layout, view, &directory, levels);
            ((node, index), permit) = reader.whole(view, weigh, read).await.map_err(refused)?;
        }
        match node {
            Some(node) => Ok((Found { key: path.to_vec().into(), node: Arc::new(node), index }, permit)),
            None => Err(Error::new(Code::KeyNotFound, path, index)),
        }
    }
}

/// Reads a node without those below it. The root always exists, and has no key.
fn alone(layout: &Layout, view: &View, path: &[u8]) -> Result<Known, StoreError> {
    let get = |key: &[u8]| Ok(view.range(key, b"", RangeOptions::default())?.kvs.pop());
    let index = index(view.rev());
    if let Some(directory) = get(&layout.directory(path))? {
        return Ok((Some(node(&directory, Content::Nodes(Nodes::new()))), index));
    }
    if path == KEYS.as_bytes() {
        return Ok((Some(Node::detached(0, 0, Content::Nodes(Nodes::new()))), index));
    }
    let value = get(&layout.value(path))?;
    Ok((value.map(|kv| node(&kv, Content::Value(kv.value.clone()))), index))
}

fn with_nodes(layout: &Layout, view: &View, path: &[u8], levels: usize) -> Result<Known, StoreError> {
    let (mut found, index) = alone(layout, view, path)?;
    let Some(directory) = found.as_mut().filter(|node| node.is_dir()) else { return Ok((found, index)) };
    let mut rows = Vec::new();
    for level in 1..=levels {
        let (key, end) = layout.below(path, level);
        let of_level = view.range(&key, &end, RangeOptions::default())?.kvs;
        if of_level.is_empty() {
            break;
        }
        rows.push(of_level);
    }
    // The deepest level comes first, so that each directory is made with its nodes. The maps are keyed by directory.
    let mut below = BTreeMap::<Vec<u8>, Nodes>::new();
    for of_level in rows.into_iter().rev() {
        let mut nodes = BTreeMap::<Vec<u8>, Nodes>::new();
        for kv in of_level {
            let Some((path, is_dir)) = layout.node(&kv.key) else { continue };
            let content = match is_dir {
                true => Content::Nodes(below.remove(path).unwrap_or_default()),
                false => Content::Value(kv.value.clone()),
            };
            let (directory, name) = path::split(path);
            nodes.entry(directory.to_vec()).or_default().insert(name.into(), Arc::new(node(&kv, content)));
        }
        below = nodes;
    }
    directory.content = Content::Nodes(below.remove(path).unwrap_or_default());
    Ok((found, index))
}

/// The size of the keys that [`with_nodes`] reads.
fn weigh(layout: &Layout, view: &View, path: &[u8], levels: usize) -> u64 {
    let mut bytes = 0;
    for level in 1..=levels {
        let (key, range_end) = layout.below(path, level);
        match budget::rows_bytes(view, &RangeRequest { key, range_end, ..RangeRequest::default() }) {
            0 => break,
            of_level => bytes += of_level,
        }
    }
    bytes
}

fn node(kv: &KeyValue, content: Content) -> Node {
    Node::detached(index(kv.create_revision), index(kv.mod_revision), content)
}
