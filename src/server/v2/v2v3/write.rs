//! Changes nodes. Each change is one transaction, which also writes the name of its action for the watchers.
//!
//! Errors, and when they occur, are those of etcd 3.4 in this mode. They differ from those of the replicated tree.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::ops::{first_pair, op, revision_of};
use lockstep_core::member::v2::{Action, Code, Error, Event, Image, KEYS, path};
use lockstep_host::golang::v2;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::kv_server::Kv as _;
use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::response_op::Response as Done;
use lockstep_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, V2Request,
};
use lockstep_proto::mvccpb::KeyValue;
use tonic::Request;

use super::{V3Keys, image, index, refused};
use crate::auth::caller::Caller;
use crate::environment;

/// A path can have this many names, including the one of the root. With `--max-txn-ops` at its default, etcd has the
/// same limit.
const MOST_NAMES: usize = 65;

impl V3Keys {
    /// Carries out a write.
    pub(crate) async fn write(&self, request: V2Request) -> Result<Arc<Event>, Error> {
        let compares = request.prev_index > 0 || !request.prev_value.is_empty();
        let action = match (&*request.method, request.prev_exist) {
            ("DELETE", _) if compares => Action::CompareAndDelete,
            ("DELETE", _) => Action::Delete,
            ("POST", _) | (_, Some(false)) => Action::Create,
            _ if compares => Action::CompareAndSwap,
            (_, Some(true)) => Action::Update,
            (_, None) => Action::Set,
        };
        let has_ttl = !action.removes() && (request.expiration != 0 || request.refresh == Some(true));
        // etcd looks at the TTL first only when it sets a key.
        if request.path == KEYS.as_bytes() && !(has_ttl && action == Action::Set) {
            return Err(Error::new(Code::RootReadOnly, request.path, 0));
        }
        if has_ttl {
            return Err(Error::new(Code::RaftInternal, "TTLs are unsupported", 0));
        }
        let is_new = [Action::Set, Action::Create].contains(&action);
        if is_new && path::steps(&request.path).count() > MOST_NAMES {
            return Err(Error::new(Code::RaftInternal, EtcdError::TooManyOps.message(), 0));
        }
        let event = match action {
            Action::CompareAndSwap | Action::CompareAndDelete => self.compare(action, request).await,
            Action::Delete => self.delete(&request).await,
            _ if request.method == "POST" => loop {
                let name = self.time_as_name();
                match self.put(action, &request, Some(&name)).await {
                    // Another request had the same time.
                    Err(error) if error.code == Code::KeyExists => {}
                    done => break done,
                }
            },
            _ => self.put(action, &request, None).await,
        };
        event.map(Arc::new)
    }

    /// Creates or replaces a node, and creates the directories above it. With `name`, the node is created in the
    /// directory that the request names. As in etcd, this directory itself is not created, and the event does not tell
    /// the name.
    async fn put(&self, action: Action, request: &V2Request, name: Option<&str>) -> Result<Event, Error> {
        let is_dir = request.dir && action != Action::Update;
        let mut path = request.path.clone();
        if let Some(name) = name {
            path::push(&mut path, name.as_bytes());
        }
        let (value, directory) = (self.layout.value(&path), self.layout.directory(&path));
        // The directories that the change needs, each as a value and as a directory.
        let above = path::steps(&request.path).map(|(_, path)| path).filter(|path| *path != KEYS.as_bytes());
        let above: Vec<(Bytes, Bytes)> = above
            .filter(|path| name.is_some() || *path != request.path)
            .map(|path| (self.layout.value(path), self.layout.directory(path)))
            .collect();
        // etcd does not create the directory in which a POST creates a node.
        let created = if name.is_some() { above.len().saturating_sub(1) } else { above.len() };
        let keys: Vec<&Bytes> =
            [&value, &directory].into_iter().chain(above.iter().flat_map(|(v, d)| [v, d])).collect();

        let plan = |exists: &dyn Fn(&Bytes) -> bool| {
            if action == Action::Create && (exists(&value) || exists(&directory)) {
                return Err(Code::KeyExists);
            }
            if action == Action::Update {
                // As in etcd, a key that does not exist has this error, too.
                return if exists(&directory) || !exists(&value) { Err(Code::NotFile) } else { Ok(Vec::new()) };
            }
            if above.iter().any(|(value, _)| exists(value)) {
                return Err(Code::NotDirectory);
            }
            match action {
                Action::Set if is_dir && exists(&value) => Err(Code::NotDirectory),
                Action::Set if !is_dir && exists(&directory) => Err(Code::NotFile),
                _ => Ok(above[..created].iter().map(|(_, d)| d).filter(|d| !exists(d)).cloned().collect()),
            }
        };
        let own = if is_dir { &directory } else { &value };
        let put = PutRequest {
            key: own.clone(),
            value: request.val.clone().into(),
            prev_kv: action != Action::Create,
            ..PutRequest::default()
        };
        let reads = |serializable| {
            let range = |key: &&Bytes| RangeRequest {
                key: Bytes::clone(key),
                keys_only: true,
                serializable,
                ..RangeRequest::default()
            };
            keys.iter().map(|key| op(Op::RequestRange(range(key)))).collect::<Vec<_>>()
        };
        // This member may be behind. The transaction then fails, and reads the keys again.
        let mut known = self.txn(TxnRequest { success: reads(true), ..TxnRequest::default() }).await?;
        let (planned, done) = loop {
            let revisions =
                known.responses.iter().map(|answer| first_pair(Some(answer)).map_or(0, |kv| kv.mod_revision));
            let revisions: BTreeMap<&Bytes, i64> = keys.iter().copied().zip(revisions).collect();
            let planned = plan(&|key| revisions.get(key).is_some_and(|revision| *revision > 0));
            let success = planned.as_ref().map_or_else(
                |_| Vec::new(),
                |directories| {
                    let directories = directories.iter().map(|key| put_op(key.clone(), Bytes::new()));
                    let own = std::iter::once(op(Op::RequestPut(put.clone())));
                    own.chain(directories).chain([self.note(action)]).collect()
                },
            );
            let compare = revisions.iter().map(|(key, revision)| {
                condition(key, CompareResult::Equal, CompareTarget::Mod, TargetUnion::ModRevision(*revision))
            });
            let request = TxnRequest { compare: compare.collect(), success, failure: reads(false) };
            let answer = self.txn(request).await?;
            if answer.succeeded {
                break (planned, answer);
            }
            // Another change came first.
            known = answer;
        };
        let modified = index(revision_of(&done.header));
        if let Err(code) = planned {
            return Err(Error::new(code, request.path.clone(), modified));
        }
        let previous = previous(&done).map(|kv| image(kv, is_dir));
        let created = previous.as_ref().map_or(modified, |previous| previous.created);
        let value = (!is_dir).then(|| request.val.clone().into());
        let node = Image { value, is_dir, modified, created, ..Image::default() };
        Ok(event(action, &request.path, node, previous))
    }

    async fn compare(&self, action: Action, request: V2Request) -> Result<Event, Error> {
        let V2Request { path, val, prev_value, prev_index, .. } = request;
        let (key, directory) = (self.layout.value(&path), self.layout.directory(&path));
        let mut compare = vec![exists(&key)];
        if prev_index != 0 {
            let revision = TargetUnion::ModRevision((prev_index as i64).wrapping_add(1));
            compare.push(condition(&key, CompareResult::Equal, CompareTarget::Mod, revision));
        }
        if !prev_value.is_empty() {
            let value = TargetUnion::Value(prev_value.clone().into());
            compare.push(condition(&key, CompareResult::Equal, CompareTarget::Value, value));
        }
        let change = match action {
            Action::CompareAndSwap => Op::RequestPut(PutRequest {
                key: key.clone(),
                value: val.clone().into(),
                prev_kv: true,
                ..PutRequest::default()
            }),
            _ => Op::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), prev_kv: true, ..Default::default() }),
        };
        let (success, failure) = (vec![op(change), self.note(action)], vec![read(&key), read(&directory)]);
        let done = self.txn(TxnRequest { compare, success, failure }).await?;
        let modified = index(revision_of(&done.header));
        if !done.succeeded {
            let (code, cause) = match (first_pair(done.responses.get(1)), first_pair(done.responses.first())) {
                (Some(_), _) => (Code::NotFile, path),
                (None, None) => (Code::KeyNotFound, path),
                (None, Some(found)) => (Code::CompareFailed, difference(&prev_value, prev_index, found)),
            };
            return Err(Error::new(code, cause, modified));
        }
        let previous = previous(&done).map(|kv| image(kv, false)).unwrap_or_default();
        let value = (action == Action::CompareAndSwap).then(|| val.into());
        let node = Image { value, modified, created: previous.created, ..Image::default() };
        Ok(event(action, &path, node, Some(previous)))
    }

    async fn delete(&self, request: &V2Request) -> Result<Event, Error> {
        let V2Request { path, dir, recursive, .. } = request;
        let (value, directory) = (self.layout.value(path), self.layout.directory(path));
        let is_dir = *dir || *recursive;
        let (compare, refusal) = match (recursive, dir) {
            (true, _) => (exists(&directory), Code::KeyExists),
            (false, true) => {
                let (key, range_end) = self.layout.below(path, 1);
                (Compare { range_end, ..is_missing(&key) }, Code::DirectoryNotEmpty)
            }
            (false, false) => (is_missing(&directory), Code::NotFile),
        };
        let own = if is_dir { directory } else { value };
        let delete =
            |key, range_end, prev_kv| op(Op::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv }));
        let mut success = vec![delete(own, Bytes::new(), true)];
        if *recursive {
            let below = (1..MOST_NAMES).map(|levels| self.layout.below(path, levels));
            success.extend(below.map(|(key, end)| delete(key, end, false)));
        }
        success.push(self.note(Action::Delete));
        let done = self.txn(TxnRequest { compare: vec![compare], success, failure: Vec::new() }).await?;
        let modified = index(revision_of(&done.header));
        if !done.succeeded {
            return Err(Error::new(refusal, path.clone(), modified));
        }
        let Some(previous) = previous(&done).map(|kv| image(kv, is_dir)) else {
            // As in etcd, a directory that does not exist has the other error.
            let code = if is_dir { Code::KeyExists } else { Code::KeyNotFound };
            return Err(Error::new(code, path.clone(), modified));
        };
        let node = Image { is_dir, modified, created: previous.created, ..Image::default() };
        Ok(event(Action::Delete, path, node, Some(previous)))
    }

    async fn txn(&self, txn: TxnRequest) -> Result<TxnResponse, Error> {
        let mut request = Request::new(txn);
        request.extensions_mut().insert(Caller::Client);
        Ok(self.kv.txn(request).await.map_err(refused)?.into_inner())
    }

    /// Writes the name of an action, which watchers need.
    fn note(&self, action: Action) -> RequestOp {
        put_op(self.layout.action(), Bytes::from_static(action.name().as_bytes()))
    }

    /// The name that etcd gives to a node that a POST creates. It is the time as Go prints it, with the seconds since
    /// the process started: `2026-12-20 15:11:02.346821074 +0000 UTC m=+2.152731187`.
    fn time_as_name(&self) -> String {
        let time = v2::time(environment::unix_ns()).replace('T', " ").replace('Z', "");
        let running = self.started.elapsed();
        format!("{time} +0000 UTC m=+{}.{:09}", running.as_secs(), running.subsec_nanos())
    }
}

fn event(action: Action, path: &[u8], node: Image, previous: Option<Image>) -> Event {
    Event { action, key: path.to_vec().into(), node, previous, is_refresh: false }
}

/// What a comparison has found, in the text of etcd. As there, an index that is equal counts as different.
fn difference(value: &[u8], index: u64, found: &KeyValue) -> Vec<u8> {
    let of_value = [b"[", value, b" != ", &found.value, b"]"].concat();
    let of_index = format!("[{index} != {}]", found.mod_revision).into_bytes();
    let has_value = value.is_empty() || found.value == value;
    let has_index = index == 0 || found.mod_revision == index as i64;
    match (has_value, has_index) {
        (false, true) => of_value,
        (true, false) => of_index,
        _ => [&of_value, &b" "[..], &of_index].concat(),
    }
}

/// The former value that the first operation of a transaction has replaced or deleted.
fn previous(done: &TxnResponse) -> Option<&KeyValue> {
    match done.responses.first()?.response.as_ref()? {
        Done::ResponsePut(put) => put.prev_kv.as_ref(),
        Done::ResponseDeleteRange(deleted) => deleted.prev_kvs.first(),
        _ => None,
    }
}

fn read(key: &Bytes) -> RequestOp {
    op(Op::RequestRange(RangeRequest { key: key.clone(), ..RangeRequest::default() }))
}

fn put_op(key: Bytes, value: Bytes) -> RequestOp {
    op(Op::RequestPut(PutRequest { key, value, ..PutRequest::default() }))
}

fn exists(key: &Bytes) -> Compare {
    condition(key, CompareResult::Greater, CompareTarget::Version, TargetUnion::Version(0))
}

fn is_missing(key: &Bytes) -> Compare {
    condition(key, CompareResult::Equal, CompareTarget::Version, TargetUnion::Version(0))
}

fn condition(key: &Bytes, result: CompareResult, target: CompareTarget, with: TargetUnion) -> Compare {
    let (result, target) = (result.into(), target.into());
    Compare { result, target, key: key.clone(), range_end: Bytes::new(), target_union: Some(with) }
}
