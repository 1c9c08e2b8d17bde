//! `--experimental-leasing-prefix`: a proxy that owns a key answers linearizable reads of it without asking a member.
//!
//! The protocol is that of etcd's package `leasing`, so the proxies and clients of etcd can use the same prefix. Below
//! the prefix is a key for each key that has an owner, with the owner's lease. Before anybody writes a key, the owner
//! must give it up:
//!
//! 1. The writer sets the owner's key to `REVOKE`.
//! 2. The owner forgets what it knows about the key, and then deletes its own.
//! 3. The writer writes in a transaction that fails if the key has a new owner.
//!
//! So all writers must know the protocol. Users have nothing from it: their reads go to the members, which check what
//! they may see.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse,
};
use lockstep_proto::mvccpb::KeyValue;
use parking_lot::Mutex;
use tokio::time::sleep;
use tonic::Status;

use super::store::{Store, revision};
use crate::grpc::caller::Caller;
use crate::grpc::namespace::Namespace;

const REVOKE: &[u8] = b"REVOKE";
/// A key that was given up is not acquired again for this long.
const COOLING_TIME: Duration = Duration::from_secs(2);
/// How long the proxy remembers writes, in case an older answer is still on its way. No member needs so long for a
/// write whose result the proxy does not know.
const MEMORY: Duration = Duration::from_secs(20);
const KEYS_MAX: usize = 10_000;
/// How often a writer looks whether the owner has given up a key.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Leasing {
    store: Arc<Store>,
    /// The keys of owners: the prefix, and then the key that is owned.
    owners: Namespace,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The lease of this proxy, or 0.
    lease: i64,
    /// The lease has not expired before this time.
    valid_until: Option<Instant>,
    keys: HashMap<Bytes, Key>,
    cleaned: Option<Instant>,
}

/// What the proxy knows about a key.
struct Key {
    /// The revision at which this proxy became its owner, or 0.
    owned_since: i64,
    value: Option<RangeResponse>,
    /// The number of writes under way.
    writes: usize,
    /// Answers from before this revision must not be kept.
    outdated_before: i64,
    changed: Instant,
}

impl State {
    fn key(&mut self, key: &Bytes) -> &mut Key {
        self.keys.entry(key.clone()).or_insert_with(|| Key {
            owned_since: 0,
            value: None,
            writes: 0,
            outdated_before: 0,
            changed: Instant::now(),
        })
    }

    /// Forgets old writes, but not too often.
    fn clean(&mut self) {
        if self.keys.len() >= KEYS_MAX && self.cleaned.is_none_or(|at| at.elapsed() >= COOLING_TIME) {
            self.cleaned = Some(Instant::now());
            self.keys.retain(|_, key| key.owned_since > 0 || key.writes > 0 || key.changed.elapsed() < MEMORY);
        }
    }

    fn has_session(&self) -> bool {
        self.lease != 0 && self.valid_until.is_some_and(|until| Instant::now() < until)
    }
}

impl Key {
    fn may_be_acquired(&mut self) -> bool {
        let since = self.changed.elapsed();
        if since >= MEMORY {
            self.outdated_before = 0;
        }
        self.writes == 0 && (self.outdated_before == 0 || since >= COOLING_TIME)
    }
}

/// Marks keys as being written until it is dropped.
struct Writing<'a> {
    of: &'a Leasing,
    keys: Vec<Bytes>,
    /// The revision of the write. It stays at the maximum if the result is not known.
    revision: i64,
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let mut state = self.of.state.lock();
        for key in &self.keys {
            let key = state.key(key);
            key.writes -= 1;
            key.outdated_before = key.outdated_before.max(self.revision);
            key.changed = Instant::now();
        }
        state.clean();
    }
}

impl Leasing {
    pub(crate) fn new(store: Arc<Store>, prefix: String) -> Leasing {
        Leasing { store, owners: Namespace::new(prefix), state: Mutex::default() }
    }

    /// The range of all owners' keys, in the cluster.
    pub(crate) fn watched(&self) -> (Bytes, Bytes) {
        let (start, end) = (self.owners.key(b""), self.owners.end(b"\0"));
        (self.store.namespace.key(&start), self.store.namespace.end(&end))
    }

    /// Begins a session with this lease. Everything from an earlier one is forgotten.
    pub(crate) fn begin(&self, lease: i64) {
        let mut state = self.state.lock();
        state.lease = lease;
        state.valid_until = None;
        for key in state.keys.values_mut() {
            (key.owned_since, key.value) = (0, None);
        }
    }

    /// The lease of the session, or 0.
    pub(crate) fn lease(&self) -> i64 {
        self.state.lock().lease
    }

    pub(crate) fn extend(&self, valid_until: Instant) {
        self.state.lock().valid_until = Some(valid_until);
    }

    /// Somebody has changed the key of an owner.
    pub(crate) async fn changed(&self, owners_key: &KeyValue) {
        let Some(key) = self.store.namespace.strip(&owners_key.key).and_then(|key| self.owners.strip(key)) else {
            return;
        };
        let (key, at) = (Bytes::copy_from_slice(key), owners_key.mod_revision);
        // The version of a deleted key is 0.
        let (is_deleted, is_revoked) = (owners_key.version == 0, owners_key.value == REVOKE);
        if !is_deleted && !is_revoked {
            return;
        }
        let is_own = {
            let mut state = self.state.lock();
            let is_own = owners_key.lease == state.lease;
            let known = state.key(&key);
            if known.owned_since <= at {
                (known.owned_since, known.value) = (0, None);
                known.outdated_before = known.outdated_before.max(at);
                known.changed = Instant::now();
            }
            is_own
        };
        if is_revoked && is_own {
            let key = self.owners.key(&key);
            let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
            let compare = vec![created_before(key, Bytes::new(), at + 1)];
            let request =
                TxnRequest { compare, success: vec![op(Request::RequestDeleteRange(delete))], failure: vec![] };
            while self.store.txn(&Caller::default(), request.clone()).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    pub(crate) async fn range(&self, caller: &Caller, request: RangeRequest) -> Result<RangeResponse, Status> {
        let plain = RangeRequest { key: request.key.clone(), serializable: request.serializable, ..Default::default() };
        if request != plain || !caller.rights().are_anonymous() {
            return self.store.range(caller, request).await;
        }
        let lease = {
            let mut state = self.state.lock();
            let (lease, is_full) = (state.lease, state.keys.len() >= KEYS_MAX);
            let known = if state.has_session() { state.keys.get(&request.key) } else { None };
            if let Some(value) = known.filter(|key| key.writes == 0).and_then(|key| key.value.clone()) {
                return Ok(value);
            }
            let may_acquire = state.has_session() && state.keys.get_mut(&request.key).is_none_or(Key::may_be_acquired);
            (may_acquire && !is_full && !request.serializable).then_some(lease)
        };
        match lease {
            Some(lease) => self.acquire(caller, request, lease).await,
            None => self.store.range(caller, request).await,
        }
    }

    /// Reads a key, and becomes its owner if it has none.
    async fn acquire(&self, caller: &Caller, request: RangeRequest, lease: i64) -> Result<RangeResponse, Status> {
        let (key, owners_key) = (request.key.clone(), self.owners.key(&request.key));
        let read = op(Request::RequestRange(request));
        let own = PutRequest { key: owners_key.clone(), lease, ..Default::default() };
        let owner = RangeRequest { key: owners_key.clone(), ..Default::default() };
        let txn = TxnRequest {
            // A key with a lease can vanish without a write.
            compare: vec![created_before(owners_key, Bytes::new(), 1), has_no_lease(&key)],
            success: vec![read.clone(), op(Request::RequestPut(own))],
            failure: vec![read, op(Request::RequestRange(owner))],
        };
        let response = self.store.txn(caller, txn).await?;
        let (header, at) = (response.header, revision(&response.header));
        let mut answers = response.responses.into_iter().map(|answer| answer.response);
        let Some(Response::ResponseRange(value)) = answers.next().flatten() else { return Err(unexpected()) };
        let value = RangeResponse { header, ..value };
        let owned_since = match answers.next().flatten() {
            _ if response.succeeded => Some(at),
            Some(Response::ResponseRange(owner)) => {
                let is_own = |owner: &&KeyValue| owner.lease == lease && owner.value != REVOKE;
                owner.kvs.first().filter(is_own).map(|owner| owner.create_revision)
            }
            _ => None,
        };
        let mut state = self.state.lock();
        if let Some(owned_since) = owned_since.filter(|_| state.lease == lease) {
            let known = state.key(&key);
            // The key may have been written or revoked while this answer was on its way.
            if known.outdated_before <= at {
                known.owned_since = owned_since;
                known.value = (known.writes == 0).then(|| value.clone());
            }
        }
        Ok(value)
    }

    pub(crate) async fn put(&self, caller: &Caller, request: PutRequest) -> Result<PutResponse, Status> {
        let mut response = self.write(caller, Request::RequestPut(request)).await?;
        match response.responses.pop().and_then(|answer| answer.response) {
            Some(Response::ResponsePut(put)) => Ok(PutResponse { header: response.header, ..put }),
            _ => Err(unexpected()),
        }
    }

    pub(crate) async fn delete_range(
        &self,
        caller: &Caller,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        let mut response = self.write(caller, Request::RequestDeleteRange(request)).await?;
        match response.responses.pop().and_then(|answer| answer.response) {
            Some(Response::ResponseDeleteRange(delete)) => {
                Ok(DeleteRangeResponse { header: response.header, ..delete })
            }
            _ => Err(unexpected()),
        }
    }

    async fn write(&self, caller: &Caller, request: Request) -> Result<TxnResponse, Status> {
        self.txn(caller, TxnRequest { success: vec![op(request)], ..Default::default() }).await
    }

    /// Carries out a txn that writes, once no other proxy owns the keys.
    pub(crate) async fn txn(&self, caller: &Caller, txn: TxnRequest) -> Result<TxnResponse, Status> {
        let mut written = Vec::new();
        collect_writes(&txn, &mut written);
        let mut writing = self.begin_writing(&written);
        // Most keys have no other owner, so the first attempt does not look for one.
        let mut is_first = true;
        loop {
            let mut compare = Vec::new();
            for (key, end) in &written {
                let (owners_key, owners_end) = (self.owners.key(key), self.owners.end(end));
                let newest = match is_first && end.is_empty() {
                    true => self.state.lock().key(key).owned_since,
                    false => {
                        let owners = self.owners(caller, &owners_key, &owners_end).await?;
                        owners.iter().map(|owner| owner.create_revision).max().unwrap_or(0)
                    }
                };
                compare.push(created_before(owners_key, owners_end, newest + 1));
            }
            is_first = false;
            let success = vec![op(Request::RequestTxn(txn.clone()))];
            let response = self.store.txn(caller, TxnRequest { compare, success, failure: vec![] }).await?;
            if response.succeeded {
                writing.revision = revision(&response.header);
                let answer = response.responses.into_iter().next().and_then(|answer| answer.response);
                let Some(Response::ResponseTxn(answer)) = answer else { return Err(unexpected()) };
                return Ok(TxnResponse { header: response.header, ..answer });
            }
        }
    }

    /// Returns the owners of these keys, after all other proxies have given them up.
    async fn owners(&self, caller: &Caller, key: &Bytes, end: &Bytes) -> Result<Vec<KeyValue>, Status> {
        let read = RangeRequest { key: key.clone(), range_end: end.clone(), ..Default::default() };
        loop {
            let owners = self.store.range(caller, read.clone()).await?.kvs;
            let lease = self.state.lock().lease;
            let others: Vec<_> = owners.iter().filter(|owner| owner.lease != lease).collect();
            if others.is_empty() {
                return Ok(owners);
            }
            for owner in others.into_iter().filter(|owner| owner.value != REVOKE) {
                let key = owner.key.clone();
                let value = Bytes::from_static(REVOKE);
                let revoke = PutRequest { key: key.clone(), value, ignore_lease: true, ..Default::default() };
                // The owner may have given it up since.
                let is_there = compare_created(key, Bytes::new(), owner.create_revision, CompareResult::Equal);
                let success = vec![op(Request::RequestPut(revoke))];
                self.store.txn(caller, TxnRequest { compare: vec![is_there], success, failure: vec![] }).await?;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// From now on until the write has ended, reads of these keys go to the members.
    fn begin_writing(&self, written: &[(Bytes, Bytes)]) -> Writing<'_> {
        let mut state = self.state.lock();
        let mut keys = Vec::new();
        for (key, end) in written {
            match end.is_empty() {
                true => keys.push(key.clone()),
                false => {
                    let is_inside = |known: &&Bytes| *known >= key && (&end[..] == b"\0" || *known < end);
                    keys.extend(state.keys.keys().filter(is_inside).cloned());
                }
            }
        }
        for key in &keys {
            let key = state.key(key);
            key.writes += 1;
            key.value = None;
        }
        Writing { of: self, keys, revision: i64::MAX }
    }
}

/// The keys and ranges that a txn may write.
fn collect_writes(txn: &TxnRequest, written: &mut Vec<(Bytes, Bytes)>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestPut(put)) => written.push((put.key.clone(), Bytes::new())),
            Some(Request::RequestDeleteRange(delete)) => written.push((delete.key.clone(), delete.range_end.clone())),
            Some(Request::RequestTxn(txn)) => collect_writes(txn, written),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
    written.sort();
    written.dedup();
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Whether all these keys were created before a revision. Keys that do not exist count as created at revision 0.
fn created_before(key: Bytes, range_end: Bytes, revision: i64) -> Compare {
    compare_created(key, range_end, revision, CompareResult::Less)
}

fn compare_created(key: Bytes, range_end: Bytes, revision: i64, result: CompareResult) -> Compare {
    let target_union = Some(TargetUnion::CreateRevision(revision));
    Compare { result: result.into(), target: CompareTarget::Create.into(), key, range_end, target_union }
}

fn has_no_lease(key: &Bytes) -> Compare {
    let (result, target) = (CompareResult::Equal.into(), CompareTarget::Lease.into());
    Compare { result, target, key: key.clone(), range_end: Bytes::new(), target_union: Some(TargetUnion::Lease(0)) }
}

fn unexpected() -> Status {
    Status::internal("the member's response does not belong to the request")
}
