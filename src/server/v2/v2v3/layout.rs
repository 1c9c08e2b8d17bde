//! Which keys of the v3 store hold the nodes of the tree, as in etcd 3.4:
//!
//! ```text
//! PREFIX/003/k//1/a/b   the value of the node /1/a/b, whose path has 3 names
//! PREFIX/002/k//1/a/    the directory /1/a
//! PREFIX/act            the action of the last change
//! ```
//!
//! The number makes one range of all nodes that are equally far below a directory.

use bytes::Bytes;
use lockstep_core::member::v2::path;
use lockstep_core::mvcc::read::prefix_end;

#[derive(Clone, Debug)]
pub struct Layout {
    prefix: String,
}

impl Layout {
    pub fn new(prefix: &str) -> Layout {
        Layout { prefix: prefix.to_owned() }
    }

    /// The key that has the value of a node. All paths are clean.
    pub fn value(&self, path: &[u8]) -> Bytes {
        self.key(path, 0, b"")
    }

    /// The key that stands for a directory.
    pub fn directory(&self, path: &[u8]) -> Bytes {
        self.key(path, 0, b"/")
    }

    /// The range of all nodes that are this many levels below a directory.
    pub fn below(&self, directory: &[u8], levels: usize) -> (Bytes, Bytes) {
        let start = self.key(directory, levels, b"/");
        let end = prefix_end(&start);
        (start, end)
    }

    pub fn action(&self) -> Bytes {
        format!("{}/act", self.prefix).into()
    }

    /// The range of all keys of this layout.
    pub fn all(&self) -> (Bytes, Bytes) {
        let start = format!("{}/", self.prefix);
        let end = prefix_end(start.as_bytes());
        (start.into(), end)
    }

    /// The path of the node that has this key, and whether it is a directory. `None` for other keys.
    pub fn node<'a>(&self, key: &'a [u8]) -> Option<(&'a [u8], bool)> {
        let rest = key.strip_prefix(self.prefix.as_bytes())?.strip_prefix(b"/")?;
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let path = rest[digits..].strip_prefix(b"/k/").filter(|path| path.starts_with(b"/"))?;
        match path.strip_suffix(b"/") {
            Some(directory) => Some((directory, true)),
            None => Some((path, false)),
        }
    }

    fn key(&self, path: &[u8], levels: usize, end: &[u8]) -> Bytes {
        let start = format!("{}/{:03}/k/", self.prefix, path::steps(path).count() + levels);
        [start.as_bytes(), path, end].concat().into()
    }
}
