//! Translates operations into etcd's requests and reads, and responses into outcomes.
//!
//! The requests are exactly those that a client library sends, without any additional information for the
//! simulator. A response that does not match its request is a bug of the product and ends the run.

use lockstep_core::member::apply::Response;
use lockstep_core::member::error::{Code, EtcdError};
use lockstep_core::member::ops::op;
use lockstep_proto::etcdserverpb::RangeResponse;
use lockstep_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest,
    TxnResponse, request_op, response_op,
};
use lockstep_proto::etcdserverpb::{Compare, compare};
use lockstep_proto::mvccpb::KeyValue;

use crate::history::{Operation, Outcome};
use crate::ops::{ApiAnswer, OpAnswer};

use crate::words::text;

impl Operation {
    /// The request that is proposed for this operation. `None` if nothing is proposed, as for a read. Also `None`
    /// for operations on watches and locks and of the v2 API, whose requests are built elsewhere.
    pub fn request(&self) -> Option<InternalRaftRequest> {
        match self {
            Operation::Get { .. } | Operation::Range { .. } => None,
            Operation::Lease(ask) => ask.request(),
            Operation::Api(ask) => Some(ask.request().clone()).filter(|request| request.range.is_none()),
            Operation::User(ask) => Some(ask.request()),
            // These requests depend on what the client has learned from earlier responses, or on the member's clock.
            // `crate::world` keeps that knowledge, and builds them.
            Operation::Watch(_) | Operation::Lock(_) | Operation::V2(_) => None,
            Operation::Put { key, value } => Some(put(key, value)),
            Operation::Delete { key } => {
                let delete = DeleteRangeRequest { key: bytes(key), prev_kv: true, ..Default::default() };
                Some(InternalRaftRequest { delete_range: Some(delete), ..Default::default() })
            }
            Operation::Cas { key, old, new } => Some(txn([(key.as_str(), old.as_deref(), new.as_str())].into_iter())),
            Operation::Transfer { from, to } => {
                assert!(from.iter().map(|pair| &pair.0).eq(to.iter().map(|pair| &pair.0)), "{self}: other keys");
                let keys = from.iter().zip(to).map(|((key, old), (_, new))| (key.as_str(), old.as_deref(), &**new));
                Some(txn(keys))
            }
            Operation::Compact { revision } => {
                let compaction = CompactionRequest { revision: *revision, physical: false };
                Some(InternalRaftRequest { compaction: Some(compaction), ..Default::default() })
            }
        }
    }

    /// The request of a plain read.
    pub(crate) fn range(&self) -> Option<RangeRequest> {
        let (key, end) = match self {
            Operation::Get { key, .. } => (key, ""),
            Operation::Range { key, end, .. } => (key, end.as_str()),
            _ => return None,
        };
        let serializable = self.is_serializable();
        Some(RangeRequest { key: bytes(key), range_end: bytes(end), serializable, ..Default::default() })
    }

    fn read(&self, range: &RangeResponse) -> Outcome {
        let mut found: Vec<_> = range.kvs.iter().map(|kv| (text(&kv.key), Some(text(&kv.value)))).collect();
        let mut versions: Vec<i64> = range.kvs.iter().map(|kv| kv.version).collect();
        if let (Operation::Get { key, .. }, true) = (self, found.is_empty()) {
            found.push((key.clone(), None));
            versions.push(0);
        }
        Outcome::Read { revision: revision(&range.header), found, versions }
    }

    /// Translates the response to [`Operation::request`] into the outcome, as far as the client knows it.
    pub fn outcome(&self, result: &Result<Response, EtcdError>) -> Outcome {
        let response = match result {
            Ok(response) => response,
            Err(error) if leaves_it_open(*error) => return Outcome::Unknown { why: error.message().to_owned() },
            Err(error) => return Outcome::Refused { error: error.message().to_owned() },
        };
        match self {
            Operation::Lease(ask) => return ask.outcome(response),
            Operation::Lock(ask) => return ask.outcome(response),
            Operation::User(ask) => return ask.outcome(response),
            Operation::V2(ask) => return ask.outcome(response),
            Operation::Api(_) => {
                let answer = ApiAnswer(response.clone().into());
                return Outcome::Answer { revision: answer.revision(), answer: OpAnswer::Api(answer) };
            }
            _ => {}
        }
        let (header, succeeded, found) = match (self, response) {
            (Operation::Get { .. } | Operation::Range { .. }, Response::Range(range)) => return self.read(range),
            (Operation::Put { .. }, Response::Put(put)) => (&put.header, true, Vec::new()),
            (Operation::Delete { key }, Response::DeleteRange(delete)) => {
                (&delete.header, true, vec![(key.clone(), value_of(&delete.prev_kvs))])
            }
            (Operation::Cas { .. } | Operation::Transfer { .. }, Response::Txn(txn)) => {
                (&txn.header, txn.succeeded, if txn.succeeded { Vec::new() } else { self.found_instead(txn) })
            }
            (Operation::Compact { .. }, Response::Compaction(compaction)) => (&compaction.header, true, Vec::new()),
            _ => panic!("{self} is answered {response:?}"),
        };
        Outcome::Done { revision: revision(header), succeeded, found }
    }

    /// The keys and values that the else branch of a txn has read, in the order in which the operation names the
    /// keys.
    fn found_instead(&self, txn: &TxnResponse) -> Vec<(String, Option<String>)> {
        let keys = self.writes();
        assert_eq!(keys.len(), txn.responses.len(), "{self} is answered {txn:?}");
        let answers = txn.responses.iter().map(|op| match &op.response {
            Some(response_op::Response::ResponseRange(range)) => value_of(&range.kvs),
            _ => panic!("{self} is answered {txn:?}"),
        });
        keys.into_iter().map(|(key, _)| key.to_owned()).zip(answers).collect()
    }
}

/// Whether a request that failed with this error may have taken effect, or may still take effect.
///
/// The error's gRPC code decides this, as for a real client. After `Unavailable`, `Canceled` or `DeadlineExceeded`,
/// the request may be in some member's log. Most other errors mean that the request was rejected, either before it
/// was proposed or when it was applied.
pub(crate) fn leaves_it_open(error: EtcdError) -> bool {
    match error.code() {
        Code::Canceled | Code::DeadlineExceeded | Code::Unavailable | Code::DataLoss => true,
        Code::ResourceExhausted => error == EtcdError::NoSpaceLeft,
        // A member returns `TooManyRequests` before it proposes the request: its applied index is too far behind
        // its commit index.
        Code::Unknown => error != EtcdError::TooManyRequests,
        Code::InvalidArgument
        | Code::NotFound
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Unauthenticated => false,
    }
}

/// Builds a txn that compares each key with its old value. If all are equal, it puts the new values; otherwise it
/// gets all keys.
fn txn<'a>(keys: impl Iterator<Item = (&'a str, Option<&'a str>, &'a str)>) -> InternalRaftRequest {
    let mut txn = TxnRequest::default();
    for (key, old, new) in keys {
        txn.compare.push(holds(key, old));
        let put = PutRequest { key: bytes(key), value: bytes(new), ..Default::default() };
        txn.success.push(op(request_op::Request::RequestPut(put)));
        let get = RangeRequest { key: bytes(key), ..Default::default() };
        txn.failure.push(op(request_op::Request::RequestRange(get)));
    }
    InternalRaftRequest { txn: Some(txn), ..Default::default() }
}

fn value_of(kvs: &[KeyValue]) -> Option<String> {
    kvs.first().map(|kv| text(&kv.value))
}

fn revision(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().expect("every response of the apply machine has a header").revision
}

/// The request that a member proposes for a put.
pub fn put(key: &str, value: &str) -> InternalRaftRequest {
    let put = PutRequest { key: bytes(key), value: bytes(value), ..Default::default() };
    InternalRaftRequest { put: Some(put), ..Default::default() }
}

/// The condition that `key` has this value. `None` stands for a key that must not exist, so its version must be 0.
pub fn holds(key: &str, value: Option<&str>) -> Compare {
    let (target, operand) = match value {
        Some(value) => (compare::CompareTarget::Value, compare::TargetUnion::Value(bytes(value))),
        None => (compare::CompareTarget::Version, compare::TargetUnion::Version(0)),
    };
    Compare {
        result: compare::CompareResult::Equal as i32,
        target: target as i32,
        key: bytes(key),
        target_union: Some(operand),
        ..Default::default()
    }
}

pub fn bytes(text: &str) -> bytes::Bytes {
    text.as_bytes().to_vec().into()
}
