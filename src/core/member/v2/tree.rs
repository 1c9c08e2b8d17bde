//! The tree of nodes, with the rows of the store that keep it, and the times at which nodes expire.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::error::Code;
use super::node::{Content, Name, Node, Nodes};
use super::path;
use super::rows::{NodeRow, Rows, delete_nodes, put_node};

/// The number of the root.
pub(super) const ROOT: u64 = 0;
/// Directories that always exist and have no rows, with their numbers. `/1` has the keys of clients. etcd keeps the
/// members of the cluster below `/0`; here, that directory is empty.
pub(super) const SPACES: [(u64, &[u8]); 2] = [(1, b"0"), (2, b"1")];
/// The number of the first node that a request creates.
pub(super) const FIRST_ID: u64 = 3;

/// Why there is no node at a path: the error, and the path that causes it.
pub(super) type Fault = (Code, Vec<u8>);

#[derive(Debug)]
pub(super) struct Tree {
    root: Arc<Node>,
    next_id: u64,
    /// The paths of the nodes that expire, by the time and the number of the node.
    expiring: BTreeMap<(i64, u64), Name>,
}

impl Tree {
    /// Builds the tree from its rows, which are in the order of the nodes' numbers. The error says which row is wrong.
    pub(super) fn load(rows: Vec<(u64, NodeRow)>, next_id: u64) -> Result<Tree, String> {
        // A node has a higher number than its directory. So when a directory is built, all its nodes are.
        let mut built: BTreeMap<u64, Nodes> = BTreeMap::new();
        for (id, row) in rows.into_iter().rev() {
            if id >= next_id || row.directory >= id {
                return Err(format!("node {id} is in directory {}, and the next number is {next_id}", row.directory));
            }
            let content = match row.value {
                Some(value) => Content::Value(value),
                None => Content::Nodes(built.remove(&id).unwrap_or_default()),
            };
            let NodeRow { created, modified, expires, .. } = row;
            let node = Arc::new(Node { id, created, modified, expires, content });
            built.entry(row.directory).or_default().insert((*row.name).into(), node);
        }
        let mut top = built.remove(&ROOT).unwrap_or_default();
        for (id, name) in SPACES {
            top.insert(name.into(), Arc::new(directory(id, 0, built.remove(&id).unwrap_or_default())));
        }
        if let Some(id) = built.keys().next() {
            return Err(format!("node {id} has nodes, and is not a directory"));
        }
        let root = Arc::new(directory(ROOT, 0, top));
        let mut expiring = BTreeMap::new();
        root.visit(b"/", |path, node| {
            if node.expires != 0 {
                expiring.insert((node.expires, node.id), path.into());
            }
        });
        Ok(Tree { root, next_id, expiring })
    }

    pub(super) fn next_id(&self) -> u64 {
        self.next_id
    }

    /// Whether no request may change the node at this path.
    pub(super) fn is_read_only(path: &[u8]) -> bool {
        let (directory, name) = path::split(path);
        directory == b"/" && (name.is_empty() || SPACES.iter().any(|(_, space)| *space == name))
    }

    /// Finds the node at a clean path.
    pub(super) fn find(&self, path: &[u8]) -> Result<&Arc<Node>, Fault> {
        let (mut node, mut at) = (&self.root, &b"/"[..]);
        for (name, end) in path::steps(path) {
            let Content::Nodes(nodes) = &node.content else { return Err((Code::NotDirectory, at.to_vec())) };
            node = nodes.get(name).ok_or_else(|| (Code::KeyNotFound, end.to_vec()))?;
            at = end;
        }
        Ok(node)
    }

    /// Creates a node and the directories on the way to it. [`Tree::find`] must have reported the path as missing.
    pub(super) fn create(&mut self, path: &[u8], content: Content, expires: i64, index: u64, rows: &mut dyn Rows) {
        let Tree { root, next_id, expiring } = self;
        let mut new = |content, expires| {
            *next_id += 1;
            Node { id: *next_id - 1, created: index, modified: index, expires, content }
        };
        let (parent, name) = path::split(path);
        let (mut id, mut nodes) = open(root);
        for (name, _) in path::steps(parent) {
            let node = nodes.entry(name.into()).or_insert_with(|| {
                let node = new(Content::Nodes(Nodes::new()), 0);
                put_node(rows, id, name, &node);
                Arc::new(node)
            });
            (id, nodes) = open(node);
        }
        let node = new(content, expires);
        put_node(rows, id, name, &node);
        if expires != 0 {
            expiring.insert((expires, node.id), path.into());
        }
        nodes.insert(name.into(), Arc::new(node));
    }

    /// Changes the node at a path, which must exist.
    pub(super) fn change(&mut self, path: &[u8], rows: &mut dyn Rows, change: impl FnOnce(&mut Node)) {
        let (id, nodes, name) = reach(&mut self.root, path);
        let node = Arc::make_mut(nodes.get_mut(name).expect(FOUND));
        let before = (node.expires, node.id);
        change(node);
        put_node(rows, id, name, node);
        let after = (node.expires, node.id);
        if before != after {
            self.expiring.remove(&before);
            if node.expires != 0 {
                self.expiring.insert(after, path.into());
            }
        }
    }

    /// Removes the node at a path, which must exist, and everything below it.
    pub(super) fn remove(&mut self, path: &[u8], rows: &mut dyn Rows) -> Arc<Node> {
        let (_, nodes, name) = reach(&mut self.root, path);
        let removed = nodes.remove(name).expect(FOUND);
        let mut ids = Vec::new();
        removed.visit(path, |_, node| {
            ids.push(node.id);
            if node.expires != 0 {
                self.expiring.remove(&(node.expires, node.id));
            }
        });
        delete_nodes(rows, ids);
        removed
    }

    /// The time at which the next node expires, and its path.
    pub(super) fn next_expiry(&self) -> Option<(i64, &[u8])> {
        self.expiring.first_key_value().map(|((at, _), path)| (*at, &**path))
    }
}

const FOUND: &str = "`find` has found the node";

fn directory(id: u64, index: u64, nodes: Nodes) -> Node {
    Node { id, created: index, modified: index, expires: 0, content: Content::Nodes(nodes) }
}

/// The number and the nodes of a directory, for a change.
fn open(node: &mut Arc<Node>) -> (u64, &mut Nodes) {
    let node = Arc::make_mut(node);
    match &mut node.content {
        Content::Nodes(nodes) => (node.id, nodes),
        Content::Value(_) => unreachable!("`find` reports a path through a key as an error"),
    }
}

/// The directory of an existing node, as by [`open`], and the node's name.
fn reach<'a, 'b>(root: &'a mut Arc<Node>, path: &'b [u8]) -> (u64, &'a mut Nodes, &'b [u8]) {
    let (parent, name) = path::split(path);
    let (mut id, mut nodes) = open(root);
    for (name, _) in path::steps(parent) {
        (id, nodes) = open(nodes.get_mut(name).expect(FOUND));
    }
    (id, nodes, name)
}
