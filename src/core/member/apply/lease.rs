//! Applies etcd's `LeaseGrant`, `LeaseRevoke` and `LeaseCheckpoint` entries. Each of them changes the replicated
//! lease table and the store together.
//!
//! The functions are pure and synchronous. The row of a lease is written in the same batch as the other changes of
//! the entry, so a crash preserves either all of them or none.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::{
    LeaseCheckpointRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};

use super::Operations;
use super::kv::header;
use crate::member::error::EtcdError;
use crate::member::lease::Table;
use crate::mvcc::read::Write;
use crate::mvcc::{Bucket, Store, WriteTxn};

/// Grants a lease that lives for `min_ttl_s` at least.
pub(super) fn grant(
    store: &mut Store,
    table: &mut Table,
    request: &LeaseGrantRequest,
    min_ttl_s: i64,
) -> Result<LeaseGrantResponse, EtcdError> {
    let ttl = table.grant(request.id, request.ttl.max(min_ttl_s))?;
    keep_record(store, table, request.id);
    Ok(LeaseGrantResponse { header: Some(header(store.revision())), id: request.id, ttl, error: String::new() })
}

/// Deletes the keys of a lease, in key order and in one revision, so that the result is the same on every member.
pub(super) fn delete_keys(
    txn: &mut WriteTxn<'_>,
    table: &mut Table,
    request: &LeaseRevokeRequest,
) -> Result<Operations, EtcdError> {
    let keys = table.take_keys(request.id).ok_or(EtcdError::LeaseNotFound)?;
    let deletes = keys.len() as u64;
    match txn.is_large(keys.len()) {
        true => txn.sweep(keys),
        false => keys.iter().for_each(|key| _ = txn.delete_range(key, b"")),
    }
    Ok(Operations { deletes, ..Operations::default() })
}

/// The keys of a lease from the key `from` on. The table still has those that a sweep is about to delete.
pub(super) fn keys(store: &Store, table: &Table, id: i64, from: &[u8]) -> impl Iterator<Item = Bytes> {
    table.keys_from(id, from).filter(|key| store.sweeps() == 0 || store.has(key)).cloned()
}

/// Completes a revocation: removes the lease itself, after [`delete_keys`] has deleted its keys.
pub(super) fn revoke(store: &mut Store, table: &mut Table, request: &LeaseRevokeRequest) -> LeaseRevokeResponse {
    let revoked = table.revoke(request.id);
    assert!(revoked, "the lease was there when its keys were deleted");
    store.bucket_delete(Bucket::Lease, &Table::record_key(request.id));
    LeaseRevokeResponse { header: Some(header(store.revision())) }
}

/// Records the remaining TTLs of leases. Leases that do not exist any more are skipped.
pub(super) fn checkpoint(store: &mut Store, table: &mut Table, request: &LeaseCheckpointRequest) {
    for checkpoint in &request.checkpoints {
        if table.checkpoint(checkpoint.id, checkpoint.remaining_ttl) {
            keep_record(store, table, checkpoint.id);
        }
    }
}

fn keep_record(store: &mut Store, table: &Table, id: i64) {
    let (key, value) = table.record(id).expect("the lease has just been changed");
    store.bucket_put(Bucket::Lease, &key, &value);
}
