//! What the requests of the v2 API do to the tree. Results, errors and their order are those of etcd 3.4.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::V2Request;

use super::error::{Code, Error};
use super::event::{Action, Event, Image};
use super::node::{Content, Node, Nodes};
use super::path;
use super::rows::Rows;
use super::tree::{Fault, Tree};
use super::{Answer, State};

/// 2000-01-01. A node that is created with an earlier time never expires, as in etcd.
const FIRST_EXPIRY: i64 = 946_684_800 * 1_000_000_000;

/// A request that has passed its first checks.
struct Asked<'a> {
    request: &'a V2Request,
    key: Vec<u8>,
    /// The time at which the request was proposed. 0 if an etcd has proposed it, because its entries do not say.
    now: i64,
}

impl Asked<'_> {
    fn is_refresh(&self) -> bool {
        self.request.refresh == Some(true)
    }

    fn compares(&self) -> bool {
        self.request.prev_index > 0 || !self.request.prev_value.is_empty()
    }

    /// The value for a node: that of the request, or with `refresh` the one that the node has.
    fn value(&self, node: &Node) -> Bytes {
        match &node.content {
            Content::Value(value) if self.is_refresh() => value.clone(),
            _ => Bytes::copy_from_slice(&self.request.val),
        }
    }
}

type Done = Result<Arc<Event>, Error>;

impl State {
    /// Carries out the request of a log entry. `rows` receives the changes of the store.
    pub fn apply(&mut self, request: &V2Request, rows: &mut dyn Rows) -> Result<Answer, Error> {
        let asked = Asked { request, key: path::clean(&request.path), now: request.time };
        let done = match (&*request.method, request.prev_exist) {
            ("QGET", _) => return self.get(&request.path).map(Answer::Found),
            ("SYNC", _) => {
                self.expire(request.time, rows);
                return Ok(Answer::Expired);
            }
            ("POST", _) => {
                let name = format!("{:020}", self.index + 1);
                let mut key = asked.key.clone();
                path::push(&mut key, name.as_bytes());
                self.create(&Asked { key, ..asked }, rows)
            }
            ("PUT", Some(true)) if !asked.compares() => self.update(&asked, rows),
            ("PUT", Some(false)) => self.create(&asked, rows),
            ("PUT", _) if asked.compares() => self.compare_and_swap(&asked, rows),
            ("PUT", _) => self.set(&asked, rows),
            ("DELETE", _) if asked.compares() => self.compare_and_delete(&asked, rows),
            ("DELETE", _) => self.delete(&asked, rows),
            _ => Err(self.error(Code::RaftInternal, "etcdserver: unknown method")),
        };
        done.map(Answer::Changed)
    }

    fn create(&mut self, asked: &Asked<'_>, rows: &mut dyn Rows) -> Done {
        let created = match self.creatable(asked) {
            Ok(Some(_)) => Err(self.error(Code::KeyExists, &*asked.key)),
            Ok(None) => Ok(self.put(asked, Action::Create, None, rows)),
            Err(error) => Err(error),
        };
        self.counts.creates.add(created.is_ok());
        created
    }

    fn set(&mut self, asked: &Asked<'_>, rows: &mut dyn Rows) -> Done {
        let done = self.try_set(asked, rows);
        self.counts.sets.add(done.is_ok());
        done
    }

    fn try_set(&mut self, asked: &Asked<'_>, rows: &mut dyn Rows) -> Done {
        let found = self.tree.find(&asked.key);
        if let Err((code, cause)) = found
            && (code != Code::KeyNotFound || asked.is_refresh())
        {
            return Err(self.error(code, cause));
        }
        match self.creatable(asked)? {
            Some(node) if node.is_dir() => Err(self.error(Code::NotFile, &*asked.key)),
            former => Ok(self.put(asked, Action::Set, former, rows)),
        }
    }

    /// Returns the node that a new one would replace, or the error if none can be created.
    fn creatable(&mut self, asked: &Asked<'_>) -> Result<Option<Arc<Node>>, Error> {
        if Tree::is_read_only(&asked.key) {
            return Err(self.error(Code::RootReadOnly, "/"));
        }
        match self.tree.find(&asked.key) {
            Ok(node) => Ok(Some(node.clone())),
            Err((Code::KeyNotFound, _)) => Ok(None),
            Err((code, cause)) => {
                // As in etcd, every new node counts as a set, too, if it fails here.
                self.counts.sets.add(false);
                Err(self.error(code, cause))
            }
        }
    }

    /// Creates a node, or replaces the key `former`.
    fn put(&mut self, asked: &Asked<'_>, action: Action, former: Option<Arc<Node>>, rows: &mut dyn Rows) -> Arc<Event> {
        let (request, index) = (asked.request, self.index + 1);
        let expires = if request.expiration < FIRST_EXPIRY { 0 } else { request.expiration };
        let content = match &former {
            _ if request.dir => Content::Nodes(Nodes::new()),
            Some(former) => Content::Value(asked.value(former)),
            None => Content::Value(Bytes::copy_from_slice(&request.val)),
        };
        let previous = former.as_ref().map(|former| Image::of(former, asked.now));
        // The tree would copy a node that is still in use here.
        let exists = former.is_some();
        drop(former);
        if exists {
            self.tree.change(&asked.key, rows, |node| {
                (node.created, node.modified, node.expires, node.content) = (index, index, expires, content);
            });
        } else {
            self.tree.create(&asked.key, content, expires, index, rows);
        }
        self.changed(asked, action, previous, rows)
    }

    /// Changes the value and the TTL of a key, or the TTL of a directory.
    fn update(&mut self, asked: &Asked<'_>, rows: &mut dyn Rows) -> Done {
        if Tree::is_read_only(&asked.key) {
            self.counts.updates.add(true);
            return Err(self.error(Code::RootReadOnly, "/"));
        }
        let node = match self.tree.find(&asked.key) {
            Ok(node) => node,
            Err(fault) => {
                self.counts.updates.add(false);
                return Err(self.fault(fault));
            }
        };
        self.counts.updates.add(true);
        if node.is_dir() && !asked.request.val.is_empty() {
            return Err(self.error(Code::NotFile, &*asked.key));
        }
        let previous = Image::of(node, asked.now);
        Ok(self.write(asked, Action::Update, previous, rows))
    }

    fn compare_and_swap(&mut self, asked: &Asked<'_>, rows: &mut dyn Rows) -> Done {
        if Tree::is_read_only(&asked.key) {
            self.counts.swaps.add(true);
            return Err(self.error(Code::RootReadOnly, "/"));
        }
        let compared = self.compare(asked);
        self.counts.swaps.add(compared.is_ok());
        Ok(self.write(asked, Action::CompareAndSwap, compared?, rows))
    }

    /// Writes the request's value and TTL to an existing node.
    fn write(&mut self, asked: &Asked<'_>, action: Action, previous: Image, rows: &mut dyn Rows) -> Arc<Event> {
        let index = self.index + 1;
        self.tree.change(&asked.key, rows, |node| {
            // As in etcd, a directory keeps the index at which it was created.
            if !node.is_dir() {
                node.content = Content::Value(asked.value(node));
                node.modified = index;
            }
            node.expires = asked.request.expiration;
        });
        self.changed(asked, action, Some(previous), rows)
    }

    /// Records that the node of the request was created or changed.
    fn changed(
        &mut self,
        asked: &Asked<'_>,
        action: Action,
        previous: Option<Image>,
        rows: &mut dyn Rows,
    ) -> Arc<Event> {
        let node = self.tree.find(&asked.key).expect("the node was just written");
        let node = Image { modified: self.index + 1, ..Image::of(node, asked.now) };
        let key = Bytes::copy_from_slice(&asked.key);
        let is_refresh = asked.is_refresh() && action != Action::Create;
        self.record(Event { action, key, node, previous, is_refresh }, None, rows)
    }

    fn delete(&mut self, asked: &Asked<'_>, rows: &mut dyn Rows) -> Done {
        if Tree::is_read_only(&asked.key) {
            self.counts.deletes.add(true);
            return Err(self.error(Code::RootReadOnly, "/"));
        }
        let V2Request { dir, recursive, .. } = *asked.request;
        let refusal = match self.tree.find(&asked.key) {
            Err(fault) => Some(fault.clone()),
            Ok(node) if node.is_dir() && !dir && !recursive => Some((Code::NotFile, asked.key.clone())),
            Ok(node) if !node.nodes().is_empty() && !recursive => Some((Code::DirectoryNotEmpty, asked.key.clone())),
            Ok(_) => None,
        };
        self.counts.deletes.add(refusal.is_none());
        match refusal {
            Some(fault) => Err(self.fault(fault)),
            None => Ok(self.remove(&asked.key, Action::Delete, asked.now, rows)),
        }
    }

    fn compare_and_delete(&mut self, asked: &Asked<'_>, rows: &mut dyn Rows) -> Done {
        let compared = self.compare(asked);
        // As in etcd, a failed comparison counts as a success.
        let is_missing = compared.as_ref().is_err_and(|e| matches!(e.code, Code::KeyNotFound | Code::NotDirectory));
        self.counts.compared_deletes.add(!is_missing);
        compared?;
        Ok(self.remove(&asked.key, Action::CompareAndDelete, asked.now, rows))
    }

    /// Compares a key with the request's previous value and index. Returns the key as it was.
    fn compare(&self, asked: &Asked<'_>) -> Result<Image, Error> {
        let node = self.tree.find(&asked.key).map_err(|fault| self.fault(fault))?;
        let Content::Value(value) = &node.content else { return Err(self.error(Code::NotFile, &*asked.key)) };
        let V2Request { prev_value, prev_index, .. } = asked.request;
        let differs = |expected: &[u8], found: &[u8]| [&b"["[..], expected, b" != ", found, b"]"].concat();
        let mut causes = Vec::new();
        let is_value = prev_value.is_empty() || value == prev_value;
        let is_index = [0, node.modified].contains(prev_index) || mutation!(V2PrevIndexIgnored);
        if !is_value {
            causes.push(differs(prev_value, value));
        }
        if !is_index {
            causes.push(differs(prev_index.to_string().as_bytes(), node.modified.to_string().as_bytes()));
        }
        match causes.is_empty() {
            true => Ok(Image::of(node, asked.now)),
            false => Err(self.error(Code::CompareFailed, causes.join(&b' '))),
        }
    }

    fn remove(&mut self, key: &[u8], action: Action, now: i64, rows: &mut dyn Rows) -> Arc<Event> {
        let removed = self.tree.remove(key, rows);
        let (previous, modified) = (Image::of(&removed, now), self.index + 1);
        let node = Image { is_dir: previous.is_dir, created: previous.created, modified, ..Image::default() };
        let (key, previous) = (Bytes::copy_from_slice(key), Some(previous));
        self.record(Event { action, key, node, previous, is_refresh: false }, Some(&removed), rows)
    }

    /// Removes the nodes whose time is over.
    fn expire(&mut self, now: i64, rows: &mut dyn Rows) {
        while let Some((at, path)) = self.tree.next_expiry()
            && at <= now
        {
            let path = path.to_vec();
            sometimes!("node of the v2 API expired");
            self.remove(&path, Action::Expire, now, rows);
            self.counts.expired += 1;
        }
    }

    fn error(&self, code: Code, cause: impl Into<Vec<u8>>) -> Error {
        Error::new(code, cause, self.index)
    }

    fn fault(&self, (code, cause): Fault) -> Error {
        self.error(code, cause)
    }
}
