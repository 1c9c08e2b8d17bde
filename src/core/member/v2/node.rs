//! The nodes of the tree: keys with a value, and directories.
//!
//! Nodes are shared and immutable for readers. A change copies only nodes that a reader still holds. The tree may be
//! deeper than a thread's stack, so nothing here recurses.

use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::path;

pub(super) type Name = Box<[u8]>;
pub type Nodes = BTreeMap<Name, Arc<Node>>;

#[derive(Clone)]
pub struct Node {
    /// The number of the node's row in the store. A node has a higher number than its directory.
    pub(super) id: u64,
    /// The tree's index when the node was created, and when it was last modified.
    pub created: u64,
    pub modified: u64,
    /// In nanoseconds of Unix time. 0 means never.
    pub expires: i64,
    pub content: Content,
}

#[derive(Clone)]
pub enum Content {
    Value(Bytes),
    Nodes(Nodes),
}

impl Node {
    /// A node that belongs to no replicated tree.
    pub fn detached(created: u64, modified: u64, content: Content) -> Node {
        Node { id: 0, created, modified, expires: 0, content }
    }

    pub fn is_dir(&self) -> bool {
        matches!(self.content, Content::Nodes(_))
    }

    /// The nodes of a directory by their names. There are none in a key.
    pub fn nodes(&self) -> &Nodes {
        static NONE: Nodes = BTreeMap::new();
        match &self.content {
            Content::Nodes(nodes) => nodes,
            Content::Value(_) => &NONE,
        }
    }

    /// Calls `f` with this node, whose path is `path`, and with all nodes below it. Directories come before their
    /// nodes.
    pub fn visit<'a>(&'a self, path: &[u8], mut f: impl FnMut(&[u8], &'a Node)) {
        f(path, self);
        let mut path = path.to_vec();
        let mut open: Vec<(usize, btree_map::Iter<'a, Name, Arc<Node>>)> = vec![(path.len(), self.nodes().iter())];
        while let Some((len, nodes)) = open.last_mut() {
            path.truncate(*len);
            let Some((name, node)) = nodes.next() else {
                open.pop();
                continue;
            };
            path::push(&mut path, name);
            f(&path, node);
            if node.is_dir() {
                open.push((path.len(), node.nodes().iter()));
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let Content::Nodes(nodes) = &mut self.content else { return };
        let mut unused: Vec<Arc<Node>> = std::mem::take(nodes).into_values().collect();
        while let Some(node) = unused.pop() {
            // A node that a reader holds stays.
            if let Some(mut node) = Arc::into_inner(node)
                && let Content::Nodes(nodes) = &mut node.content
            {
                unused.extend(std::mem::take(nodes).into_values());
            }
        }
    }
}

impl PartialEq for Node {
    fn eq(&self, other: &Node) -> bool {
        let list = |node: &Node| {
            let mut list = Vec::new();
            node.visit(b"/", |path, node| {
                let value = match &node.content {
                    Content::Value(value) => Some(value.clone()),
                    Content::Nodes(_) => None,
                };
                // The length of the path says in which directory the node is.
                let place = (path.len(), path::split(path).1.to_vec());
                list.push((place, node.id, node.created, node.modified, node.expires, value));
            });
            list
        };
        list(self) == list(other)
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = f.debug_struct("Node");
        out.field("created", &self.created).field("modified", &self.modified).field("expires", &self.expires);
        match &self.content {
            Content::Value(value) => out.field("value", value),
            Content::Nodes(nodes) => out.field("nodes", &nodes.len()),
        };
        out.finish()
    }
}
