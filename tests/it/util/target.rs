//! The trait [`Target`]: anything that answers KV requests. Its implementations are a server process ([`Process`])
//! and the product's KV code on an in-memory model ([`InProcess`]).

use lockstep::proto::etcdserverpb::response_op::Response as OpResponse;
use lockstep::proto::etcdserverpb::*;
use lockstep_core::member::apply::kv::{self, KvError};
use lockstep_core::member::apply::{range, txn};
use lockstep_core::member::check;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::{self, Read, Write};
use tonic::Status;

use super::client::Client;
use super::cluster::{Cluster, Kind};
use super::model::{Hashed, Model};
use super::oracle::Etcd;

/// etcd's default for `--max-txn-ops`.
pub const MAX_TXN_OPS: usize = 128;
/// The TTL of leases that must not expire during a test.
pub const LEASE_TTL_S: i64 = 36_000;

#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    HashKv(HashKvRequest),
    Grant(LeaseGrantRequest),
    Revoke(LeaseRevokeRequest),
    TimeToLive(LeaseTimeToLiveRequest),
    Leases(LeaseLeasesRequest),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compact(CompactionResponse),
    HashKv(HashKvResponse),
    Grant(LeaseGrantResponse),
    Revoke(LeaseRevokeResponse),
    TimeToLive(LeaseTimeToLiveResponse),
    Leases(LeaseLeasesResponse),
}

/// A gRPC error as a client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: i32,
    pub message: String,
}

pub type Reply = Result<Response, Refusal>;

/// The releases of etcd whose answers are compared. The module `differences` lists how their answers may differ.
/// Lockstep counts as the newest release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    V34,
    V35,
    V37,
}

pub trait Target {
    fn name(&self) -> String;
    fn release(&self) -> Release;
    fn call(&mut self, request: &Request) -> Reply;
    /// Grants a lease that does not expire during the test. Returns false if the server does not implement leases.
    fn grant_lease(&mut self, id: i64) -> bool;
    fn member_count(&mut self) -> usize;
}

impl Response {
    /// The header, which every response has.
    pub fn header(&self) -> ResponseHeader {
        let header = match self {
            Response::Range(r) => r.header,
            Response::Put(r) => r.header,
            Response::DeleteRange(r) => r.header,
            Response::Txn(r) => r.header,
            Response::Compact(r) => r.header,
            Response::HashKv(r) => r.header,
            Response::Grant(r) => r.header,
            Response::Revoke(r) => r.header,
            Response::TimeToLive(r) => r.header,
            Response::Leases(r) => r.header,
        };
        header.expect("every response has a header")
    }

    /// Hides everything that may differ between two clusters with the same state: the ids and the term in the
    /// header, the time that has passed since a lease was granted, and the order of lists that etcd reads from a
    /// hash map.
    fn masked(mut self) -> Response {
        match &mut self {
            Response::Range(r) => mask(&mut r.header),
            Response::Put(r) => mask(&mut r.header),
            Response::DeleteRange(r) => mask(&mut r.header),
            Response::Txn(r) => mask_txn(r),
            Response::Compact(r) => mask(&mut r.header),
            Response::HashKv(r) => mask(&mut r.header),
            Response::Grant(r) => mask(&mut r.header),
            Response::Revoke(r) => mask(&mut r.header),
            Response::TimeToLive(r) => {
                mask(&mut r.header);
                r.keys.sort();
                let passed = r.granted_ttl - r.ttl;
                if r.ttl > 0 && (0..LEASE_TTL_S / 2).contains(&passed) {
                    r.ttl = r.granted_ttl;
                }
            }
            Response::Leases(r) => {
                mask(&mut r.header);
                r.leases.sort_by_key(|lease| lease.id);
            }
        }
        self
    }
}

/// Removes everything except the revision from a header. `Process::call` has already checked that the header of the
/// response has ids. The headers of the responses inside a txn response have no ids.
fn mask(header: &mut Option<ResponseHeader>) {
    if let Some(header) = header {
        *header = ResponseHeader { revision: header.revision, ..Default::default() };
    }
}

fn mask_txn(r: &mut TxnResponse) {
    mask(&mut r.header);
    for op in &mut r.responses {
        match &mut op.response {
            Some(OpResponse::ResponseRange(r)) => assert_unfilled(&r.header),
            Some(OpResponse::ResponsePut(r)) => assert_unfilled(&r.header),
            Some(OpResponse::ResponseDeleteRange(r)) => assert_unfilled(&r.header),
            Some(OpResponse::ResponseTxn(r)) => {
                assert_unfilled(&r.header);
                mask_txn(r);
            }
            None => {}
        }
    }
}

fn assert_unfilled(header: &Option<ResponseHeader>) {
    let header = header.expect("nested responses have headers too");
    assert_eq!((header.cluster_id, header.member_id, header.raft_term), (0, 0, 0), "a nested header carries no ids");
}

/// A server process that forms a single-member cluster.
pub struct Process {
    pub cluster: Cluster,
    client: Client,
}

impl Process {
    /// Starts the server. Returns `None` if the program is an oracle that is missing.
    pub fn start(kind: Kind) -> Option<Process> {
        let cluster = Cluster::start_with(kind, 1, &["--unsafe-no-fsync"])?;
        let client = cluster.client(0);
        Some(Process { cluster, client })
    }
}

/// Sends a request to a server.
pub fn send(client: &Client, request: &Request) -> Result<Response, Status> {
    match request.clone() {
        Request::Range(r) => client.range(r).map(Response::Range),
        Request::Put(r) => client.put(r).map(Response::Put),
        Request::DeleteRange(r) => client.delete_range(r).map(Response::DeleteRange),
        Request::Txn(r) => client.txn(r).map(Response::Txn),
        Request::Compact(r) => client.compact(r).map(Response::Compact),
        Request::HashKv(r) => client.hash_kv(r).map(Response::HashKv),
        Request::Grant(r) => client.lease_grant(r).map(Response::Grant),
        Request::Revoke(r) => client.lease_revoke(r).map(Response::Revoke),
        Request::TimeToLive(r) => client.lease_time_to_live(r).map(Response::TimeToLive),
        Request::Leases(r) => client.lease_leases(r).map(Response::Leases),
    }
}

impl Target for Process {
    fn name(&self) -> String {
        format!("{:?}", self.cluster.kind)
    }

    fn release(&self) -> Release {
        match self.cluster.kind {
            Kind::Etcd(Etcd::V34) => Release::V34,
            Kind::Etcd(Etcd::V35 | Etcd::V35Newest) => Release::V35,
            Kind::Etcd(Etcd::V36 | Etcd::V37) | Kind::Lockstepd => Release::V37,
        }
    }

    fn call(&mut self, request: &Request) -> Reply {
        match send(&self.client, request) {
            Ok(response) => {
                let header = response.header();
                assert!(
                    header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0,
                    "{} left the header empty: {header:?}",
                    self.name()
                );
                Ok(response.masked())
            }
            Err(status) => Err(Refusal { code: status.code() as i32, message: status.message().to_owned() }),
        }
    }

    fn grant_lease(&mut self, id: i64) -> bool {
        match self.client.lease_grant(LeaseGrantRequest { id, ttl: LEASE_TTL_S }) {
            Ok(_) => true,
            Err(status) if status.code() == tonic::Code::Unimplemented => false,
            Err(status) => panic!("{} grants no lease: {status}", self.name()),
        }
    }

    fn member_count(&mut self) -> usize {
        self.client.member_list(MemberListRequest { linearizable: true }).expect("members are listed").members.len()
    }
}

/// The product's request checks and KV code, run in the test's process on an in-memory model of the store.
#[derive(Default)]
pub struct InProcess {
    pub model: Model,
}

impl InProcess {
    /// Answers a request as a member does, without going through the log.
    pub fn answer(&mut self, request: &Request) -> Result<Response, KvError> {
        let leases = self.model.leases.clone();
        let lease_exists = |id| leases.contains_key(&id);
        match request {
            Request::Range(r) => {
                check::range(r)?;
                Ok(Response::Range(range::range(&self.model, r)?))
            }
            Request::Put(r) => {
                check::put(r)?;
                let mut w = self.model.begin();
                let response = kv::put(&mut w, r, &lease_exists)?;
                w.end();
                Ok(Response::Put(response))
            }
            Request::DeleteRange(r) => {
                check::delete_range(r)?;
                let mut w = self.model.begin();
                let response = kv::delete_range(&mut w, r)?;
                w.end();
                Ok(Response::DeleteRange(response))
            }
            Request::Txn(r) => {
                check::txn(r, MAX_TXN_OPS)?;
                if txn::is_readonly(r) {
                    return Ok(Response::Txn(txn::txn_readonly(&self.model, r)?));
                }
                let mut w = self.model.begin();
                let response = txn::txn(&mut w, r, &lease_exists)?;
                w.end();
                Ok(Response::Txn(response))
            }
            Request::Compact(r) => {
                self.model.compact(r.revision)?;
                Ok(Response::Compact(CompactionResponse { header: header(self.model.rev()) }))
            }
            Request::HashKv(r) => {
                let Hashed { hash, compact_revision, hash_revision } = self.model.hash_kv(r.revision)?;
                let header = header(self.model.rev());
                Ok(Response::HashKv(HashKvResponse { header, hash, compact_revision, hash_revision }))
            }
            Request::Grant(r) => {
                let ttl = self.model.grant(r.id, r.ttl)?;
                let header = header(self.model.rev());
                Ok(Response::Grant(LeaseGrantResponse { header, id: r.id, ttl, error: String::new() }))
            }
            Request::Revoke(r) => {
                let keys = self.model.leased_keys(r.id).ok_or(EtcdError::LeaseNotFound)?;
                let mut w = self.model.begin();
                for key in keys {
                    w.delete_range(&key, b"");
                }
                w.end();
                self.model.leases.remove(&r.id);
                Ok(Response::Revoke(LeaseRevokeResponse { header: header(self.model.rev()) }))
            }
            Request::TimeToLive(r) => {
                let (id, header) = (r.id, header(self.model.rev()));
                let Some(ttl) = self.model.leases.get(&id).copied() else {
                    let ttl = -1;
                    return Ok(Response::TimeToLive(LeaseTimeToLiveResponse { header, id, ttl, ..Default::default() }));
                };
                let keys = self.model.leased_keys(id).filter(|_| r.keys).unwrap_or_default();
                let keys = keys.iter().map(|key| key.to_vec()).collect();
                Ok(Response::TimeToLive(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl: ttl, keys }))
            }
            Request::Leases(_) => {
                let leases = self.model.leases.keys().map(|id| LeaseStatus { id: *id }).collect();
                Ok(Response::Leases(LeaseLeasesResponse { header: header(self.model.rev()), leases }))
            }
        }
    }
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..Default::default() })
}

impl Target for InProcess {
    fn name(&self) -> String {
        "our code on the model".to_owned()
    }

    fn release(&self) -> Release {
        Release::V37
    }

    fn call(&mut self, request: &Request) -> Reply {
        match self.answer(request) {
            Ok(response) => Ok(response.masked()),
            Err(KvError::Refused(e)) => Err(Refusal { code: e.code().number(), message: e.message().to_owned() }),
            Err(KvError::Overtaken) => panic!("nothing compacts the model while it is read"),
            Err(KvError::Storage(why)) => panic!("the model has no disk that could fail: {why}"),
        }
    }

    fn grant_lease(&mut self, id: i64) -> bool {
        self.model.grant(id, LEASE_TTL_S).is_ok()
    }

    fn member_count(&mut self) -> usize {
        1
    }
}

/// The reply of a server that refuses a request with this error.
pub fn refused(error: EtcdError) -> Reply {
    Err(Refusal { code: error.code().number(), message: error.message().to_owned() })
}

/// Reads all keys through the `Read` trait.
pub fn everything(reader: &impl Read) -> read::RangeResult {
    reader.range(b"\0", b"\0", Default::default()).expect("the newest revision can be read")
}
