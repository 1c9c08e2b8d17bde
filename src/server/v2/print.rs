//! Prints nodes, events and errors of the v2 API as Go's `encoding/json` does.

use std::ops::Bound;
use std::sync::Arc;

use lockstep_core::member::v2::{Content, Error, Event, Found, Image, KEYS, Node, path, ttl_s};
use lockstep_host::golang::json_string;
use lockstep_host::golang::v2::{begin, end};

/// A long answer is printed in chunks of about this size.
const CHUNK_BYTES: usize = 64 << 10;

/// Which nodes of an event are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Nodes {
    None,
    OnlyPrevious,
    Both,
}

pub(crate) fn event(event: &Event, nodes: Nodes) -> Vec<u8> {
    let mut out = format!("{{\"action\":\"{}\"", event.action.name()).into_bytes();
    let node = Some(&event.node).filter(|_| nodes == Nodes::Both);
    let previous = event.previous.as_ref().filter(|_| nodes != Nodes::None);
    for (name, image) in [("node", node), ("prevNode", previous)] {
        let Some(image) = image else { continue };
        out.extend_from_slice(format!(",\"{name}\":").as_bytes());
        begin(&mut out, for_clients(&event.key), image);
        end(&mut out, image.modified, image.created);
    }
    out.extend_from_slice(b"}\n");
    out
}

pub fn error(error: &Error) -> Vec<u8> {
    let Error { code, cause, index } = error;
    let cause = for_clients(cause);
    let cause = if cause.is_empty() { String::new() } else { format!("\"cause\":{},", json_string(cause)) };
    let (code, text) = (*code as u16, code.text());
    format!("{{\"errorCode\":{code},\"message\":\"{text}\",{cause}\"index\":{index}}}\n").into_bytes()
}

/// The path of a node as clients know it.
fn for_clients(path: &[u8]) -> &[u8] {
    path.strip_prefix(KEYS.as_bytes()).unwrap_or(path)
}

/// The answer to a read, printed as fast as the client reads it.
pub(crate) struct Listing {
    now: i64,
    is_recursive: bool,
    /// Whether hidden nodes below a directory are printed, too.
    with_hidden: bool,
    /// The path of the node that was printed last.
    path: Vec<u8>,
    /// The directories that are being printed.
    open: Vec<Open>,
    /// What is printed next.
    first: Option<Arc<Node>>,
}

struct Open {
    node: Arc<Node>,
    path_len: usize,
    /// The name of the last node that was printed.
    last: Box<[u8]>,
}

impl Listing {
    pub(crate) fn new(found: Found, is_recursive: bool, with_hidden: bool, now: i64) -> Listing {
        Listing { now, is_recursive, with_hidden, path: found.key.to_vec(), open: Vec::new(), first: Some(found.node) }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.open.is_empty() && self.first.is_none()
    }

    /// Prints the next part of the answer. A value is never divided.
    pub(crate) fn chunk(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(node) = self.first.take() {
            out.extend_from_slice(b"{\"action\":\"get\",\"node\":");
            self.node(&mut out, node);
        }
        while let Some(open) = self.open.last_mut()
            && out.len() < CHUNK_BYTES
        {
            self.path.truncate(open.path_len);
            match next(&open.node, &open.last, self.with_hidden) {
                Some((name, node)) => {
                    if !open.last.is_empty() {
                        out.push(b',');
                    }
                    path::push(&mut self.path, name);
                    let (name, node) = (name.into(), node.clone());
                    open.last = name;
                    self.node(&mut out, node);
                }
                None => {
                    out.push(b']');
                    end(&mut out, open.node.modified, open.node.created);
                    self.open.pop();
                }
            }
        }
        if self.is_done() {
            out.extend_from_slice(b"}\n");
        }
        out
    }

    /// Prints a node, or the start of a directory.
    fn node(&mut self, out: &mut Vec<u8>, node: Arc<Node>) {
        let value = match &node.content {
            Content::Value(value) => Some(value.clone()),
            Content::Nodes(_) => None,
        };
        let (is_dir, expires, ttl_s) = (value.is_none(), node.expires, ttl_s(node.expires, self.now));
        begin(out, for_clients(&self.path), &Image { value, is_dir, expires, ttl_s, ..Image::default() });
        let is_listed = self.open.is_empty() || self.is_recursive;
        if is_listed && next(&node, b"", self.with_hidden).is_some() {
            out.extend_from_slice(b",\"nodes\":[");
            self.open.push(Open { node, path_len: self.path.len(), last: Box::default() });
        } else {
            end(out, node.modified, node.created);
        }
    }
}

/// The first node of a directory after the name `last`, and without `with_hidden` the first that is not hidden.
fn next<'a>(directory: &'a Node, last: &[u8], with_hidden: bool) -> Option<(&'a [u8], &'a Arc<Node>)> {
    let after = (Bound::Excluded(last), Bound::Unbounded);
    let mut nodes = directory.nodes().range::<[u8], _>(after).map(|(name, node)| (&**name, node));
    nodes.find(|(name, _)| with_hidden || !path::is_hidden(name))
}
