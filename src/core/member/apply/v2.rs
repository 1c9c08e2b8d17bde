//! The keys of the v2 API in the apply machine: log entries change them, and clients of this member read and watch
//! them. [`crate::member::v2`] has the tree.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::V2Request;
use parking_lot::{Mutex, MutexGuard};

use crate::interop::v2_store::V2Store;
use crate::member::v2::{Answer, Counts, Error, Notice, Rows, State, Watch, etcd};
use crate::mvcc::read::Error as StoreError;
use crate::mvcc::{Bucket, Store, View};

/// An entry of the bucket `meta` that says that the store has the bucket [`Bucket::V2`]. A restore keeps it.
const HAS_KEYS: &[u8] = Bucket::V2.name().as_bytes();
/// An entry of the bucket `meta` that a member has if it was imported from an etcd: the tree's index after the last
/// change that was not a change of the tree.
const INDEX: &[u8] = b"lockstepV2Index";

/// A question to the tree of this member, without a log entry.
#[derive(Clone, Debug)]
pub enum Question {
    Get { path: Vec<u8> },
    Watch(Watch),
}

/// The tree of the apply machine, which other threads can read. The lock is never held while a disk is awaited.
#[derive(Clone, Debug)]
pub struct Tree(Arc<Mutex<State>>);

impl Tree {
    pub(super) fn new(state: State) -> Tree {
        Tree(Arc::new(Mutex::new(state)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Takes the place of `former`, with its watchers and its readers.
    pub(super) fn succeed(&mut self, former: &Tree) {
        let (mut next, mut place) = (std::mem::take(&mut *self.lock()), former.lock());
        next.succeed(std::mem::take(&mut place));
        (*place, *self) = (next, former.clone());
    }

    /// Answers a question as the apply machine would. Returns it instead if the tree is locked at the moment.
    pub fn try_ask(&self, question: Question) -> Result<Result<Answer, Error>, Question> {
        match self.0.try_lock() {
            Some(mut state) => Ok(ask(&mut state, question)),
            None => Err(question),
        }
    }

    /// Ends a watch. Returns `false` instead if the tree is locked at the moment.
    pub fn try_unwatch(&self, key: &[u8], id: u64) -> bool {
        self.0.try_lock().map(|mut state| state.unwatch(key, id)).is_some()
    }

    pub fn counts(&self) -> Counts {
        self.lock().counts()
    }
}

/// What has changed in a step.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct News {
    /// The events for watchers.
    pub notices: Vec<Notice>,
    /// The time at which the next node expires, in nanoseconds of Unix time. The leader then proposes `SYNC`.
    pub next_expiry: Option<i64>,
}

/// Reads the tree from a view of the store.
pub(super) fn load(view: &View) -> Result<Box<State>, StoreError> {
    let rows = view.bucket_scan(Bucket::V2)?;
    if rows.is_empty() && view.bucket_get(Bucket::Meta, HAS_KEYS)?.is_some() {
        // A release that does not know the bucket leaves it out when it receives a snapshot.
        let text = "the keys of the v2 API are missing, because an earlier release has received this store; move the \
                    data directory aside, then remove the member from the cluster and add it again";
        return Err(StoreError::Storage(text.to_owned()));
    }
    let wrong = |error| StoreError::Storage(format!("the keys of the v2 API: {error}"));
    let is_empty = rows.is_empty();
    let mut state = State::load(rows).map_err(wrong)?;
    if let Some(index) = view.bucket_get(Bucket::Meta, INDEX)? {
        let index = u64::from_be_bytes(index.try_into().map_err(|_| wrong("the index is malformed".to_owned()))?);
        state.set_index(if is_empty { index } else { index.max(state.index()) });
    }
    Ok(Box::new(state))
}

/// Reads the tree from a view of the store, in the form that an etcd has it. The members of the cluster are left out.
pub(crate) fn store_of(view: &View) -> Result<V2Store, StoreError> {
    let state = load(view)?;
    Ok(etcd::read(&state))
}

/// Whether an entry of a store belongs to the tree. A store that takes over another tree leaves such entries out.
pub fn is_of_the_tree(bucket: Bucket, key: &[u8]) -> bool {
    bucket == Bucket::V2 || bucket == Bucket::Meta && [HAS_KEYS, INDEX].contains(&key)
}

/// The entries of a new store that takes over the tree of an etcd.
pub fn entries_of(store: V2Store) -> Vec<(Bucket, Bytes, Bytes)> {
    let index = Bytes::copy_from_slice(&store.index.to_be_bytes());
    let mut entries = Entries(Vec::with_capacity(store.nodes.len()));
    etcd::write(store, &mut entries);
    let has_keys = (!entries.0.is_empty()).then(|| (Bucket::Meta, HAS_KEYS.into(), Bytes::from_static(b"1")));
    entries.0.extend(has_keys.into_iter().chain([(Bucket::Meta, INDEX.into(), index)]));
    entries.0
}

/// Raises the index without a change of the tree.
pub(super) fn raise_index(state: &mut State, store: &mut Store, steps: u64) {
    state.set_index(state.index() + steps);
    store.bucket_put(Bucket::Meta, INDEX, &state.index().to_be_bytes());
}

/// Applies the request of a log entry.
pub(super) fn apply(state: &mut State, store: &mut Store, request: &V2Request) -> Result<Answer, Error> {
    let mut rows = Stored { store, has_written: false };
    let answer = state.apply(request, &mut rows);
    if rows.has_written {
        store.bucket_put(Bucket::Meta, HAS_KEYS, b"1");
    }
    answer
}

pub(super) fn ask(state: &mut State, question: Question) -> Result<Answer, Error> {
    match question {
        Question::Get { path } => state.get(&path).map(Answer::Found),
        Question::Watch(watch) => state.watch(watch).map(Answer::Watching),
    }
}

pub(super) fn news(state: &mut State) -> News {
    News { notices: state.take_notices(), next_expiry: state.next_expiry() }
}

struct Entries(Vec<(Bucket, Bytes, Bytes)>);

impl Rows for Entries {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.0.push((Bucket::V2, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
    }

    fn delete(&mut self, _: &[u8]) {
        unreachable!("a new store has nothing to delete");
    }
}

struct Stored<'a> {
    store: &'a mut Store,
    has_written: bool,
}

impl Rows for Stored<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.store.bucket_put(Bucket::V2, key, value);
        self.has_written = true;
    }

    fn delete(&mut self, key: &[u8]) {
        self.store.bucket_delete(Bucket::V2, key);
    }

    fn delete_all(&mut self, keys: Vec<Bytes>) {
        self.store.bucket_delete_all(Bucket::V2, keys);
    }
}
