//! Copies the keys of the v2 API to the v3 API, in the store of a stopped member. In a cluster, each member is migrated
//! on its own. One that lacks changes would differ from the others for ever, so all must name the same state.
//!
//! As in etcd 3.4, a store without keys gets those of the v2 API at the revisions that their v2 indexes name. In a
//! store with keys they get new revisions, because a revision belongs to one change for ever.
//!
//! The command can be repeated: the store remembers up to which index the v2 API was migrated, and which revisions
//! that has written. So keys that only the v3 API has changed or deleted since stay as they are. A key that both have
//! changed is a conflict. Then nothing is copied.
//!
//! The new store replaces the old one in one step, so a crash leaves either of them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::interop::etcd::REVISIONS;
use lockstep_core::interop::store::{self, Keep, Loaded};
use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::member::v2::{Content, Found, KEYS, Node, path};
use lockstep_core::mvcc::read::{Error as StoreError, RangeOptions, Read, Revision};
use lockstep_core::mvcc::{Bucket, View, link_refusal};
use lockstep_host::os::disk::DirLock;
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;

use super::directory::{MEMBER, real_disk};
use super::inspect::{self, Stopped};
use super::replay::{self, Replay};

/// The entry of the bucket `meta` that has [`Done`].
const DONE: &[u8] = b"lockstepV2Migrated";

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    /// Whether to leave out nodes with a TTL.
    pub skip_ttl: bool,
    /// The state that all members of the cluster must have. Not needed if this member is the only one.
    pub cluster_state: Option<String>,
}

/// A node of the v2 API, without the nodes below it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Item<'a> {
    pub key: &'a [u8],
    pub node: &'a Node,
}

/// Converts the nodes of the v2 API, which arrive in the order of their paths, to keys of the v3 API.
pub(crate) type Transform<'a> = &'a mut dyn FnMut(&[Item<'_>]) -> Result<Vec<KeyValue>, String>;

/// The result of a migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Migrated {
    /// The number of nodes of the v2 API that were considered.
    pub nodes: usize,
    /// The number of keys that were written.
    pub written: usize,
    /// The number of nodes with a TTL. The v3 API keeps their keys until they are deleted.
    pub with_ttl: usize,
    /// The index of the last entry of the log that was applied.
    pub applied: u64,
    /// Revision and hash of the store afterwards, as `endpoint hashkv` prints them.
    pub revision: i64,
    pub hash: u32,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Refused(String),
    #[error("failed to transform keys: {0}")]
    Transform(String),
    #[error("{}", .0.advised())]
    Look(#[from] inspect::Error),
    #[error(transparent)]
    Directory(#[from] super::directory::Error),
    #[error(transparent)]
    Replay(#[from] replay::Error),
    #[error(transparent)]
    Copy(#[from] store::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Migrates the keys of a stopped member. `copying` receives the number of bytes that were copied to the new store, and
/// the number that there are.
pub(crate) fn migrate(
    request: &Request,
    transform: Transform<'_>,
    copying: &mut dyn FnMut(u64, u64),
) -> Result<Migrated, Error> {
    let Request { data_dir, wal_dir, skip_ttl, cluster_state } = request;
    // The new store would replace the link, and not the file that it points to.
    let store = data_dir.join(STORE_PATH);
    if let Ok(target) = store.read_link() {
        return Err(Error::Refused(link_refusal(store.display(), target.display())));
    }
    let stopped = Stopped::open(data_dir, wal_dir.as_deref())?;
    let looked = stopped.store()?;
    let (_, log) = stopped.log_from(looked.store.consistent_index() + 1)?;
    stopped.check(&looked.store, &log)?;
    drop((looked, stopped));
    let _lock = DirLock::acquire(&data_dir.join(MEMBER)).map_err(|error| Error::Refused(error.to_string()))?;

    let disk = real_disk(data_dir)?;
    let mut replay = Replay::open(disk.clone(), STORE_PATH)?;
    // After a crash, the store lacks the last entries that the member had applied. If the member is the only voter, its
    // whole log is committed.
    let is_alone = replay.applier.membership().voters().count() == 1;
    let commit = if is_alone { log.last_index } else { log.hard_state.commit() };
    replay.apply(log.entries.into_iter().filter(|entry| entry.index() <= commit).collect())?;
    let mut migrated = Migrated { applied: replay.applier.applied(), ..Migrated::default() };
    let found = replay.v2_node(KEYS.as_bytes()).expect("this directory always exists");
    let others = replay.applier.membership().members().count() - 1;
    if others > 0 {
        check_state(&format!("{}:{}", found.index, replay.applier.view().rev()), cluster_state.as_deref(), others)?;
    }
    let nodes = items(&found, *skip_ttl);
    let items: Vec<Item<'_>> = nodes.iter().map(|(key, node)| Item { key, node }).collect();
    // The first one is the directory itself.
    migrated.nodes = items.len().saturating_sub(1);
    migrated.with_ttl = items.iter().filter(|item| !item.node.is_dir() && item.node.expires != 0).count();
    let kvs = if migrated.nodes == 0 { Vec::new() } else { transform(&items).map_err(Error::Transform)? };

    let view = replay.applier.view();
    let mut add = Plan::new(&view, found.index)?.add(kvs)?;
    migrated.written = add.rows.len();
    if migrated.written > 0 {
        let of = view.size_bytes();
        store::copy(&disk, STORE_PATH, &view, &mut |bytes| copying(bytes.min(of), of), &mut add)?;
        drop((view, replay));
        replay = Replay::open(disk, STORE_PATH)?;
    }
    let hash = replay.applier.view().hash_kv(0)?;
    Ok(Migrated { revision: hash.hash_revision, hash: hash.hash, ..migrated })
}

/// `state` is the index of the v2 API and the revision of the v3 API.
fn check_state(state: &str, expected: Option<&str>, others: usize) -> Result<(), Error> {
    let why = match expected {
        Some(expected) if expected == state => return Ok(()),
        Some(expected) => format!(
            "this member has the state {state} and not {expected}: if it is behind, replace it by a new member after \
             the migration; otherwise pass the state of the members that have all changes"
        ),
        None => format!(
            "the cluster has {others} more members, and all must have the same state: pass --cluster-state={state} to \
             each of them"
        ),
    };
    Err(Error::Refused(format!("{why}; nothing was migrated")))
}

/// Checks that a server could start with this data directory, and that none is running there.
pub(crate) fn check(data_dir: &Path) -> Result<(), Error> {
    let stopped = Stopped::open(data_dir, None)?;
    Ok(stopped.check(&stopped.store()?.store, &stopped.log()?.1)?)
}

/// The default transformer, which is that of etcd. It leaves out directories.
pub(crate) fn transform(items: &[Item<'_>]) -> Result<Vec<KeyValue>, String> {
    let key = |item: &Item<'_>| match &item.node.content {
        Content::Value(value) => Some(KeyValue {
            key: Bytes::copy_from_slice(item.key),
            value: value.clone(),
            create_revision: item.node.created as i64,
            mod_revision: item.node.modified as i64,
            version: 1,
            lease: 0,
        }),
        Content::Nodes(_) => None,
    };
    Ok(items.iter().filter_map(key).collect())
}

/// The nodes below the directory of clients, with their paths for clients. As in etcd, hidden ones are left out.
fn items(found: &Found, skip_ttl: bool) -> Vec<(Vec<u8>, &Node)> {
    let mut nodes = Vec::new();
    found.node.visit(b"", |key, node| {
        let is_hidden = key.split(|byte| *byte == b'/').any(path::is_hidden);
        let is_left_out = is_hidden || (skip_ttl && node.expires != 0);
        if !is_left_out {
            nodes.push((if key.is_empty() { b"/".to_vec() } else { key.to_vec() }, node));
        }
    });
    nodes
}

/// What earlier migrations have done.
#[derive(Clone, PartialEq, Message)]
struct Done {
    /// The index of the v2 API at the last migration.
    #[prost(uint64, tag = "1")]
    v2_index: u64,
    /// The revisions that migrations have written.
    #[prost(message, repeated, tag = "2")]
    written: Vec<Span>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Span {
    #[prost(int64, tag = "1")]
    first: i64,
    #[prost(int64, tag = "2")]
    last: i64,
}

/// Decides which keys to write, and at which revisions.
struct Plan<'a> {
    view: &'a View,
    done: Done,
    v2_index: u64,
}

impl Plan<'_> {
    fn new(view: &Arc<View>, v2_index: u64) -> Result<Plan<'_>, Error> {
        let done = view.bucket_get(Bucket::Meta, DONE)?.unwrap_or_default();
        let done = Done::decode(&*done).map_err(|e| StoreError::Storage(format!("what was migrated: {e}")))?;
        Ok(Plan { view, done, v2_index })
    }

    fn add(mut self, kvs: Vec<KeyValue>) -> Result<Add, Error> {
        let mut newest: BTreeMap<Bytes, KeyValue> = BTreeMap::new();
        for kv in kvs {
            check_key(&kv)?;
            if newest.get(&kv.key).is_none_or(|other| other.mod_revision <= kv.mod_revision) {
                newest.insert(kv.key.clone(), kv);
            }
        }
        let (mut new, mut conflicts) = (Vec::new(), Vec::new());
        for kv in newest.into_values() {
            let has_changed = kv.mod_revision as u64 > self.done.v2_index;
            let found = self.view.range(&kv.key, b"", RangeOptions::default())?.kvs.pop();
            match found {
                Some(found) if found.value == kv.value => {}
                Some(found) if self.is_migrated(found.mod_revision) => new.push((kv, Some(found))),
                Some(_) if has_changed => conflicts.push(kv.key),
                Some(_) => {}
                None if has_changed || !self.was_there(&kv.key)? => new.push((kv, None)),
                // The v3 API has deleted it.
                None => {}
            }
        }
        if let Some(first) = conflicts.first() {
            return Err(Error::Refused(format!(
                "{} keys have another value in the v3 API, such as \"{}\": nothing was migrated; delete these keys in \
                 one of the APIs, or give them other names with --transformer",
                conflicts.len(),
                first.escape_ascii()
            )));
        }
        let rows = if self.view.rows(Revision::default(), 1)?.is_empty() && self.view.compact_rev() <= 0 {
            at_their_indexes(new)
        } else {
            at_new_revisions(new, self.view.rev())
        };
        if let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) {
            self.done.written.push(Span { first: first.main, last: last.main });
        }
        self.done.v2_index = self.v2_index;
        Ok(Add { rows, done: self.done })
    }

    /// Whether the key existed after an earlier migration. If that revision is compacted, the answer is yes, because a
    /// key that was deleted since must not return.
    fn was_there(&self, key: &[u8]) -> Result<bool, Error> {
        for Span { last, .. } in &self.done.written {
            let found = self.view.range(key, b"", RangeOptions { rev: *last, ..RangeOptions::default() });
            if matches!(found, Err(StoreError::Compacted)) || !found?.kvs.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a migration has written the change of this revision.
    fn is_migrated(&self, revision: i64) -> bool {
        self.done.written.iter().any(|span| (span.first..=span.last).contains(&revision))
    }
}

/// Checks a key that may come from a transformer of the user.
fn check_key(kv: &KeyValue) -> Result<(), Error> {
    let why = if kv.key.is_empty() {
        "the key is empty"
    } else if !REVISIONS.contains(&kv.mod_revision) {
        "its ModRevision is not the modifiedIndex of a node"
    } else if !(1..=kv.mod_revision).contains(&kv.create_revision) || kv.version < 1 {
        "its CreateRevision or its Version is impossible"
    } else if kv.lease != 0 {
        "it has a lease, which does not exist"
    } else {
        return Ok(());
    };
    Err(Error::Transform(format!("key \"{}\": {why}", kv.key.escape_ascii())))
}

/// The keys to write, each with the one that it replaces.
type New = Vec<(KeyValue, Option<KeyValue>)>;

/// Gives each key the revision that its v2 index names.
fn at_their_indexes(mut new: New) -> Vec<(Revision, Bytes)> {
    new.sort_by_key(|(kv, _)| kv.mod_revision);
    let mut next = Revision::default();
    let row = |(kv, _): (KeyValue, _)| {
        // A transformer may make several keys of one node.
        next = Revision { main: kv.mod_revision, sub: if next.main == kv.mod_revision { next.sub + 1 } else { 0 } };
        (next, kv.encode_to_vec().into())
    };
    new.into_iter().map(row).collect()
}

/// Gives the keys the next revisions, in the order of their v2 indexes.
fn at_new_revisions(mut new: New, newest: i64) -> Vec<(Revision, Bytes)> {
    new.sort_by_key(|(kv, _)| kv.mod_revision);
    let row = |(main, (kv, former)): (i64, (KeyValue, Option<KeyValue>))| {
        let (create_revision, version) =
            former.map_or((main, 1), |former| (former.create_revision, former.version + 1));
        let kv = KeyValue { create_revision, mod_revision: main, version, ..kv };
        (Revision { main, sub: 0 }, kv.encode_to_vec().into())
    };
    (newest + 1..).zip(new).map(row).collect()
}

/// Keeps everything that the store has, and adds the migrated keys.
struct Add {
    rows: Vec<(Revision, Bytes)>,
    done: Done,
}

impl Keep for Add {
    fn entry(&mut self, _: Bucket, _: &[u8], value: Bytes) -> Result<Option<Bytes>, String> {
        Ok(Some(value))
    }

    fn extra_rows(&mut self) -> Vec<(Revision, Bytes)> {
        std::mem::take(&mut self.rows)
    }

    fn extra_entries(&mut self, _: &Loaded) -> Vec<(Bucket, Bytes, Bytes)> {
        vec![(Bucket::Meta, Bytes::from_static(DONE), self.done.encode_to_vec().into())]
    }
}
