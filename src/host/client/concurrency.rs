//! Locks and elections, compatible with etcd's client libraries. Each contender creates a key, with a lease, under
//! the name of the lock or election; the oldest key wins. Each waiting contender watches the next older key.

use bytes::Bytes;
use lockstep_core::mvcc::read::prefix_end;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse, WatchCreateRequest,
};
use lockstep_proto::mvccpb::{KeyValue, event::EventType};
use tokio::sync::mpsc::UnboundedSender;

use super::watch::{Watched, Watches};
use super::{Client, never};

const NOT_LEADER: &str = "election: not leader";

/// A contender for a lock or an election.
#[derive(Debug)]
pub struct Contender {
    client: Client,
    watches: Watches,
    prefix: Vec<u8>,
    lease: i64,
    pub key: Vec<u8>,
    /// The revision at which the key was created.
    revision: i64,
    /// Whether the server has denied the creation of the key, so that there is no key to delete.
    is_denied: bool,
}

impl Contender {
    /// Must be called within a Tokio runtime.
    pub fn new(client: &Client, name: &[u8], lease: i64) -> Contender {
        let prefix = [name, b"/"].concat();
        let key = [&prefix, format!("{lease:x}").as_bytes()].concat();
        let watches = Watches::of(client);
        Contender { client: client.clone(), watches, prefix, lease, key, revision: 0, is_denied: false }
    }

    /// Waits until this contender holds the lock. Returns a revision at which the contender held it.
    pub async fn lock(&mut self) -> Result<i64, String> {
        let owner = Request::RequestRange(first_created(&self.prefix));
        let response = self.enter(Bytes::new(), Some(owner)).await?;
        let oldest = pair_of(response.responses.get(1));
        if oldest.is_none_or(|kv| kv.create_revision == self.revision) {
            return Ok(revision_of(&response.header));
        }
        self.wait_for_older().await?;
        Ok(revision_of(&self.read_own("mutex: session is expired").await?.header))
    }

    /// Waits until this contender is the leader. Its key then has the value `value`.
    pub async fn campaign(&mut self, value: &[u8]) -> Result<(), String> {
        let response = self.enter(Bytes::copy_from_slice(value), None).await?;
        if !response.succeeded && pair_of(response.responses.first()).is_some_and(|kv| kv.value != value) {
            self.proclaim(value).await?;
        }
        self.wait_for_older().await?;
        self.read_own(NOT_LEADER).await.map(drop)
    }

    /// Reads this contender's key. Fails with `lost` if the key was deleted, even if it was created again since then.
    pub async fn read_own(&self, lost: &str) -> Result<RangeResponse, String> {
        let own = self.client.range_until(never(), at(&self.key)).await?;
        if own.kvs.first().is_some_and(|kv| kv.create_revision == self.revision) { Ok(own) } else { Err(lost.into()) }
    }

    /// Returns when this contender's key has been deleted. Outlasts all errors.
    pub async fn deleted(&self) {
        const LOST: &str = "lost";
        loop {
            match self.read_own(LOST).await {
                Ok(own) if self.wait_for_deletion(&self.key, revision_of(&own.header)).await.is_ok() => return,
                Err(why) if why == LOST => return,
                _ => tokio::time::sleep(std::time::Duration::from_millis(500)).await,
            }
        }
    }

    /// Releases the lock. A key that another call has created since is kept.
    pub async fn unlock(&self) -> Result<(), String> {
        if self.is_denied {
            return Ok(());
        }
        if self.revision != 0 {
            return self.resign().await;
        }
        // The txn that creates the key has no answer, and may have been applied.
        let request = DeleteRangeRequest { key: self.key.clone().into(), ..Default::default() };
        self.client.delete_range_until(never(), request).await.map(drop)
    }

    /// Gives up the leadership: deletes the contender's key. Does nothing if somebody else has deleted the key, even
    /// if the key was created again since then.
    pub async fn resign(&self) -> Result<(), String> {
        if self.is_denied {
            return Ok(());
        }
        let delete = DeleteRangeRequest { key: self.key.clone().into(), ..Default::default() };
        let success = vec![op(Request::RequestDeleteRange(delete))];
        let request = TxnRequest { compare: vec![created_at(&self.key, self.revision)], success, failure: Vec::new() };
        self.client.txn_until(never(), request).await.map(drop)
    }

    async fn proclaim(&self, value: &[u8]) -> Result<(), String> {
        let success = vec![self.put(Bytes::copy_from_slice(value))];
        let request = TxnRequest { compare: vec![created_at(&self.key, self.revision)], success, failure: Vec::new() };
        let response = self.client.txn_until(never(), request).await?;
        if response.succeeded { Ok(()) } else { Err(NOT_LEADER.into()) }
    }

    /// Creates this contender's key or, if the key exists already, reads it. The same transaction executes the
    /// request `and`.
    async fn enter(&mut self, value: Bytes, and: Option<Request>) -> Result<TxnResponse, String> {
        let and: Vec<RequestOp> = and.into_iter().map(op).collect();
        let get = op(Request::RequestRange(at(&self.key)));
        let request = TxnRequest {
            compare: vec![created_at(&self.key, 0)],
            success: [vec![self.put(value)], and.clone()].concat(),
            failure: [vec![get], and].concat(),
        };
        let response = self.client.txn_until(never(), request).await;
        self.is_denied = response.as_ref().is_err_and(|why| why == "etcdserver: permission denied");
        let response = response?;
        let own = pair_of(response.responses.first()).filter(|_| !response.succeeded);
        self.revision = own.map_or(revision_of(&response.header), |kv| kv.create_revision);
        Ok(response)
    }

    fn put(&self, value: Bytes) -> RequestOp {
        let key = self.key.clone().into();
        op(Request::RequestPut(PutRequest { key, value, lease: self.lease, ..Default::default() }))
    }

    /// Waits until no other key under the name of the lock or election is older than this contender's key.
    async fn wait_for_older(&self) -> Result<(), String> {
        loop {
            let request = RangeRequest {
                max_create_revision: self.revision - 1,
                sort_order: SortOrder::Descend.into(),
                ..first_created(&self.prefix)
            };
            let response = self.client.range_until(never(), request).await?;
            let Some(before) = response.kvs.first() else { return Ok(()) };
            self.wait_for_deletion(&before.key, revision_of(&response.header)).await?;
        }
    }

    async fn wait_for_deletion(&self, key: &[u8], start_revision: i64) -> Result<(), String> {
        let request = WatchCreateRequest { key: key.to_vec(), start_revision, ..Default::default() };
        let mut watched = self.watches.watch(request);
        loop {
            let Some(watched) = watched.recv().await else { return Err("lost watcher waiting for delete".into()) };
            if let Some(why) = watched.error {
                return Err(why);
            }
            if watched.events.iter().any(|event| event.r#type() == EventType::Delete) {
                return Ok(());
            }
        }
    }
}

/// Sends the leader's key-value pair to `out` whenever the leader or its value changes. Returns when the watch
/// fails.
pub async fn observe(client: &Client, name: &[u8], out: UnboundedSender<RangeResponse>) {
    let watches = Watches::of(client);
    let prefix = [name, b"/"].concat();
    loop {
        let Ok(response) = client.range_until(never(), first_created(&prefix)).await else { return };
        let mut header = response.header.unwrap_or_default();
        // As in Go's client, every later response about the same leader repeats `count` and `more` of this
        // response.
        let RangeResponse { count, more, .. } = response;
        let leader = match response.kvs.into_iter().next() {
            Some(kv) => kv,
            None => {
                let request = WatchCreateRequest {
                    key: prefix.clone(),
                    range_end: prefix_end(&prefix).into(),
                    start_revision: header.revision,
                    ..Default::default()
                };
                let mut watched = watches.watch(request);
                loop {
                    let Some(watched) = watched.recv().await.filter(|watched| watched.error.is_none()) else { return };
                    let put = watched.events.iter().find(|event| event.r#type() == EventType::Put);
                    if let Some(kv) = put.and_then(|event| event.kv.clone()) {
                        header = ResponseHeader { revision: kv.mod_revision, ..watched.header };
                        break kv;
                    }
                }
            }
        };
        let (key, start_revision) = (leader.key.clone(), header.revision + 1);
        if out.send(found(header, leader)).is_err() {
            return;
        }
        let mut watched = watches.watch(WatchCreateRequest { key: key.into(), start_revision, ..Default::default() });
        'leading: loop {
            let Some(Watched { header, events, error: None, .. }) = watched.recv().await else { return };
            for event in events {
                if event.r#type() == EventType::Delete {
                    break 'leading;
                }
                let Some(kv) = event.kv else { continue };
                if out.send(RangeResponse { count, more, ..found(header, kv) }).is_err() {
                    return;
                }
            }
        }
    }
}

/// A range response that contains only this key-value pair.
fn found(header: ResponseHeader, kv: KeyValue) -> RangeResponse {
    RangeResponse { header: Some(header), kvs: vec![kv], ..Default::default() }
}

fn first_created(prefix: &[u8]) -> RangeRequest {
    RangeRequest {
        key: Bytes::copy_from_slice(prefix),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

fn at(key: &[u8]) -> RangeRequest {
    RangeRequest { key: Bytes::copy_from_slice(key), ..Default::default() }
}

fn created_at(key: &[u8], revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: Bytes::copy_from_slice(key),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn pair_of(answer: Option<&lockstep_proto::etcdserverpb::ResponseOp>) -> Option<&KeyValue> {
    match answer?.response.as_ref()? {
        Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

fn revision_of(header: &Option<ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}
