//! etcd's `Put` and `DeleteRange` on any [`Write`] transaction, alone and as part of a txn.
//!
//! The functions are pure and synchronous: they use only the transaction and their arguments. A refused request
//! leaves the transaction unchanged, unless the error is [`EtcdError::AnswerLost`]: then the request has been
//! applied.
//!
//! [`crate::member::check`] detects errors in a request before the request is proposed. The functions here do not
//! rely on these checks for safety, because an entry may come from another implementation's log.

use lockstep_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, ResponseHeader};
use lockstep_proto::mvccpb::KeyValue;

use crate::member::error::EtcdError;
use crate::mvcc::read::{self, RangeOptions, Read, Write};

/// Why a request on keys failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KvError {
    /// A normal result: the client receives the error, and the member continues. The request has changed nothing,
    /// unless the error is [`EtcdError::AnswerLost`]: then the request has been applied.
    #[error(transparent)]
    Refused(#[from] EtcdError),
    /// A compaction has removed rows that this read needs. The caller retries the read with a newer view.
    #[error("compaction overtook this read")]
    Overtaken,
    /// The store failed. The transaction may be half done, and the member must stop without committing it.
    #[error("the store cannot be read while applying a request: {0}; stop this member and check its disk")]
    Storage(String),
}

impl read::Overtaken for KvError {
    fn is_overtaken(&self) -> bool {
        matches!(self, KvError::Overtaken)
    }

    fn is_unreadable(&self) -> bool {
        matches!(self, KvError::Storage(_))
    }
}

impl From<read::Error> for KvError {
    fn from(error: read::Error) -> Self {
        match error {
            read::Error::Compacted => KvError::Refused(EtcdError::Compacted),
            read::Error::FutureRev => KvError::Refused(EtcdError::FutureRev),
            read::Error::Overtaken => KvError::Overtaken,
            read::Error::Storage(why) => KvError::Storage(why),
        }
    }
}

/// Puts one key. `lease_exists` looks up a lease in this member's replicated lease table.
///
/// The header of the response contains the revision of the put.
pub fn put<W: Write + ?Sized>(
    w: &mut W,
    req: &PutRequest,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<PutResponse, KvError> {
    check_lease(req, lease_exists)?;
    let kept = previous(w, req)?;
    if needs_previous(req) && kept.is_none() {
        return Err(EtcdError::KeyNotFound.into());
    }
    let prev_kv = match req.prev_kv {
        true if req.ignore_value => Ok(kept.clone()),
        true => w.range(&req.key, b"", RangeOptions::default()).map(|mut found| found.kvs.pop()).map_err(for_answer),
        false => Ok(None),
    };
    let lease = kept.as_ref().filter(|_| req.ignore_lease).map_or(req.lease, |kv| kv.lease);
    let value = kept.filter(|_| req.ignore_value).map_or_else(|| req.value.clone(), |kv| kv.value);
    let revision = w.put(req.key.clone(), value, lease);
    Ok(PutResponse { header: Some(header(revision)), prev_kv: prev_kv? })
}

/// Deletes the keys in a range. The header of the response contains the store's revision after the deletion. It
/// differs from the revision before the transaction only if this request, or an earlier one in the same txn, has
/// changed a key.
pub fn delete_range<W: Write + ?Sized>(w: &mut W, req: &DeleteRangeRequest) -> Result<DeleteRangeResponse, KvError> {
    let prev_kvs = match req.prev_kv {
        true => w.range(&req.key, &req.range_end, RangeOptions::default()).map(|found| found.kvs).map_err(for_answer),
        false => Ok(Vec::new()),
    };
    let deleted = w.delete_range(&req.key, &req.range_end);
    Ok(DeleteRangeResponse { header: Some(header(w.rev())), deleted, prev_kvs: prev_kvs? })
}

/// Converts the error of a read whose result is needed only for the answer. The new state of the store does not
/// depend on this read, and other members can probably read the same rows. So the request is applied completely,
/// and only a client that waits for the answer of this member receives the error.
pub(super) fn for_answer(error: read::Error) -> KvError {
    match error {
        read::Error::Storage(_) => EtcdError::AnswerLost.into(),
        error => error.into(),
    }
}

/// Refuses a put with a lease that does not exist.
pub(super) fn check_lease(req: &PutRequest, lease_exists: &dyn Fn(i64) -> bool) -> Result<(), EtcdError> {
    if req.lease != 0 && !lease_exists(req.lease) { Err(EtcdError::LeaseNotFound) } else { Ok(()) }
}

/// Whether the put keeps the value or the lease of the key, and so needs the key to exist.
pub fn needs_previous(req: &PutRequest) -> bool {
    req.ignore_value || req.ignore_lease
}

/// Reads what the put keeps of its key, and no more: a member that fails here has to stop.
pub(super) fn previous<R: Read + ?Sized>(reader: &R, req: &PutRequest) -> Result<Option<KeyValue>, read::Error> {
    if !needs_previous(req) {
        return Ok(None);
    }
    let read = if req.ignore_value { R::range } else { R::heads };
    Ok(read(reader, &req.key, b"", RangeOptions::default())?.kvs.pop())
}

pub(super) fn header(revision: i64) -> ResponseHeader {
    ResponseHeader { revision, ..Default::default() }
}
