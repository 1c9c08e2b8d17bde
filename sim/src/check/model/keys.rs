//! etcd's keys and leases, as plainly as possible: every row stays for ever, and every read looks at all keys of its
//! range. Nothing here uses the product's code.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{self as pb, ResponseHeader};
use lockstep_proto::mvccpb::KeyValue;

use super::shape::contains;
use crate::check::contents::{StoreContents, skip_in, skip_key};

#[derive(Default)]
pub(super) struct Keys {
    /// The rows of each key, oldest first. The row of a deletion has version 0.
    history: BTreeMap<Bytes, Vec<KeyValue>>,
    /// The rows of each revision, in order.
    pub rows: BTreeMap<i64, Vec<KeyValue>>,
    /// The keys of each lease that exists.
    pub leases: BTreeMap<i64, BTreeSet<Bytes>>,
    skipped: Vec<Range<i64>>,
}

/// A state of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment {
    pub revision: i64,
    pub compacted: i64,
}

/// Carries out one request, whose changes share the revision after `before`.
pub(super) struct Writer<'a> {
    pub keys: &'a mut Keys,
    pub before: Moment,
    /// A read-only txn may run at an old moment, so [`Keys::rows`] does not tell this.
    pub has_written: bool,
}

impl Keys {
    pub(super) fn of(contents: &StoreContents) -> Keys {
        let mut keys =
            Keys { leases: contents.leases.keys().map(|id| (*id, BTreeSet::new())).collect(), ..Keys::default() };
        keys.skipped.extend(contents.rows.chunks(1).filter_map(skip_in));
        let mut writer = Writer { keys: &mut keys, before: Moment::FIRST, has_written: false };
        contents.rows.iter().for_each(|row| writer.write(row.clone()));
        keys
    }

    /// The rows of each key in a range, up to a revision.
    pub(super) fn histories(&self, key: &[u8], end: &[u8], revision: i64) -> impl Iterator<Item = &[KeyValue]> {
        let from = self.history.range(Bytes::copy_from_slice(key)..);
        let within = from.take_while(move |(found, _)| contains(key, end, found));
        within.map(move |(_, rows)| &rows[..rows.partition_point(|row| row.mod_revision <= revision)])
    }

    pub(super) fn live(&self, key: &[u8], end: &[u8], revision: i64) -> Vec<KeyValue> {
        let newest = self.histories(key, end, revision).filter_map(<[KeyValue]>::last);
        newest.filter(|row| row.version > 0).cloned().collect()
    }

    pub(super) fn range(&self, request: &pb::RangeRequest, now: Moment) -> Result<pb::RangeResponse, EtcdError> {
        let revision = if request.revision > 0 { request.revision } else { now.revision };
        now.reaches(revision)?;
        if request.revision > 0 && self.skipped.iter().any(|skipped| skipped.contains(&revision)) {
            return Err(EtcdError::Compacted);
        }
        let mut kvs = self.live(&request.key, &request.range_end, revision);
        let count = kvs.len() as i64;
        let limit = if request.limit > 0 { request.limit as usize } else { kvs.len() };
        let modified = (request.min_mod_revision, request.max_mod_revision);
        let created = (request.min_create_revision, request.max_create_revision);
        // Without an order or a filter, etcd sorts only the keys that it has read to fill the page.
        if request.sort_order() == SortOrder::None && [modified, created] == [(0, 0); 2] {
            kvs.truncate(limit + 1);
        }
        let within = |(least, most): (i64, i64), revision: i64| revision >= least && (most == 0 || revision <= most);
        kvs.retain(|kv| {
            !request.count_only && within(modified, kv.mod_revision) && within(created, kv.create_revision)
        });
        kvs.sort_by(|a, b| {
            let order = match request.sort_target() {
                SortTarget::Key => a.key.cmp(&b.key),
                SortTarget::Version => a.version.cmp(&b.version),
                SortTarget::Create => a.create_revision.cmp(&b.create_revision),
                SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
                SortTarget::Value => a.value.cmp(&b.value),
            };
            if request.sort_order() == SortOrder::Descend { order.reverse() } else { order }
        });
        let more = kvs.len() > limit;
        kvs.truncate(limit);
        for kv in kvs.iter_mut().filter(|_| request.keys_only) {
            kv.value.clear();
        }
        Ok(pb::RangeResponse { header: now.header(), kvs, more, count })
    }

    fn holds(&self, compare: &pb::Compare, revision: i64) -> bool {
        let holds_for = |kv: &KeyValue| {
            let order = match compare.target_union.as_ref().expect("simulated clients give an operand") {
                TargetUnion::Version(version) => kv.version.cmp(version),
                TargetUnion::CreateRevision(revision) => kv.create_revision.cmp(revision),
                TargetUnion::ModRevision(revision) => kv.mod_revision.cmp(revision),
                TargetUnion::Lease(lease) => kv.lease.cmp(lease),
                TargetUnion::Value(_) if kv.version == 0 => return false,
                TargetUnion::Value(value) => kv.value.cmp(value),
            };
            match compare.result() {
                CompareResult::Equal => order.is_eq(),
                CompareResult::NotEqual => order.is_ne(),
                CompareResult::Less => order.is_lt(),
                CompareResult::Greater => order.is_gt(),
            }
        };
        let kvs = self.live(&compare.key, &compare.range_end, revision);
        if kvs.is_empty() { holds_for(&KeyValue::default()) } else { kvs.iter().all(holds_for) }
    }
}

impl Moment {
    pub(super) const FIRST: Moment = Moment { revision: 1, compacted: -1 };

    pub(super) fn header(self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision, ..Default::default() })
    }

    pub(super) fn reaches(self, revision: i64) -> Result<(), EtcdError> {
        if revision > self.revision {
            return Err(EtcdError::FutureRev);
        }
        if revision < self.compacted { Err(EtcdError::Compacted) } else { Ok(()) }
    }
}

impl Writer<'_> {
    pub(super) fn now(&self) -> Moment {
        Moment { revision: self.before.revision + i64::from(self.has_written), ..self.before }
    }

    pub(super) fn put(&mut self, put: &pb::PutRequest) -> Result<pb::PutResponse, EtcdError> {
        self.check_put(put)?;
        let (revision, previous) = (self.before.revision + 1, self.keys.live(&put.key, b"", i64::MAX).pop());
        let old = previous.clone().unwrap_or(KeyValue { create_revision: revision, ..Default::default() });
        self.write(KeyValue {
            key: put.key.clone(),
            value: if put.ignore_value { old.value } else { put.value.clone() },
            lease: if put.ignore_lease { old.lease } else { put.lease },
            create_revision: old.create_revision,
            mod_revision: revision,
            version: old.version + 1,
        });
        Ok(pb::PutResponse { header: self.now().header(), prev_kv: previous.filter(|_| put.prev_kv) })
    }

    pub(super) fn delete(&mut self, delete: &pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        let kvs = self.keys.live(&delete.key, &delete.range_end, i64::MAX);
        kvs.iter().for_each(|kv| self.delete_key(&kv.key));
        let (header, deleted) = (self.now().header(), kvs.len() as i64);
        pb::DeleteRangeResponse { header, deleted, prev_kvs: if delete.prev_kv { kvs } else { Vec::new() } }
    }

    pub(super) fn txn(&mut self, txn: &pb::TxnRequest) -> Result<pb::TxnResponse, EtcdError> {
        self.check(txn)?;
        let response = self.run(txn)?;
        Ok(pb::TxnResponse { header: self.now().header(), ..response })
    }

    pub(super) fn grant(&mut self, grant: &pb::LeaseGrantRequest) -> Result<pb::LeaseGrantResponse, EtcdError> {
        if self.keys.leases.contains_key(&grant.id) {
            return Err(EtcdError::LeaseExists);
        }
        self.keys.leases.insert(grant.id, BTreeSet::new());
        let (header, ttl) = (self.now().header(), grant.ttl.max(1));
        Ok(pb::LeaseGrantResponse { header, id: grant.id, ttl, error: String::new() })
    }

    pub(super) fn revoke(&mut self, lease: i64) -> Result<pb::LeaseRevokeResponse, EtcdError> {
        self.keys.leases.remove(&lease).ok_or(EtcdError::LeaseNotFound)?.iter().for_each(|key| self.delete_key(key));
        Ok(pb::LeaseRevokeResponse { header: self.now().header() })
    }

    pub(super) fn compact(&mut self, revision: i64) -> Result<pb::CompactionResponse, EtcdError> {
        Moment { compacted: self.before.compacted + 1, ..self.before }.reaches(revision)?;
        self.before.compacted = revision;
        Ok(pb::CompactionResponse { header: self.now().header() })
    }

    /// Of several skips that were proposed at one revision, only the first counts.
    pub(super) fn skip(&mut self, skip: &pb::RevisionSkip) {
        if skip.at != self.before.revision {
            return;
        }
        let (key, revision) = (Bytes::from(skip_key(&(skip.first..skip.to))), skip.to - 1);
        self.write(KeyValue {
            key: key.clone(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            ..Default::default()
        });
        self.before.revision = revision;
        self.delete_key(&key);
        self.keys.skipped.push(skip.first..skip.to);
    }

    /// All compares see the state before the request, also those of nested txns.
    fn branch<'t>(&self, txn: &'t pb::TxnRequest) -> (bool, Vec<&'t Request>) {
        let succeeded = txn.compare.iter().all(|compare| self.keys.holds(compare, self.before.revision));
        let branch = if succeeded { &txn.success } else { &txn.failure };
        (succeeded, branch.iter().flat_map(|operation| &operation.request).collect())
    }

    fn check(&self, txn: &pb::TxnRequest) -> Result<(), EtcdError> {
        self.branch(txn).1.into_iter().try_for_each(|operation| match operation {
            Request::RequestRange(range) if range.revision != 0 => self.before.reaches(range.revision),
            Request::RequestPut(put) => self.check_put(put),
            Request::RequestTxn(nested) => self.check(nested),
            _ => Ok(()),
        })
    }

    fn check_put(&self, put: &pb::PutRequest) -> Result<(), EtcdError> {
        if put.lease != 0 && !self.keys.leases.contains_key(&put.lease) {
            return Err(EtcdError::LeaseNotFound);
        }
        if (put.ignore_value || put.ignore_lease) && self.keys.live(&put.key, b"", i64::MAX).is_empty() {
            return Err(EtcdError::KeyNotFound);
        }
        Ok(())
    }

    fn run(&mut self, txn: &pb::TxnRequest) -> Result<pb::TxnResponse, EtcdError> {
        let ((succeeded, branch), mut responses) = (self.branch(txn), Vec::new());
        for operation in branch {
            let response = match operation {
                Request::RequestRange(range) => Response::ResponseRange(self.keys.range(range, self.now())?),
                Request::RequestPut(put) => Response::ResponsePut(self.put(put)?),
                Request::RequestDeleteRange(delete) => Response::ResponseDeleteRange(self.delete(delete)),
                Request::RequestTxn(nested) => Response::ResponseTxn(self.run(nested)?),
            };
            responses.push(pb::ResponseOp { response: Some(response) });
        }
        Ok(pb::TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
    }

    fn delete_key(&mut self, key: &Bytes) {
        self.write(KeyValue { key: key.clone(), mod_revision: self.before.revision + 1, ..Default::default() });
    }

    fn write(&mut self, row: KeyValue) {
        let Keys { history, rows, leases, .. } = &mut *self.keys;
        let history = history.entry(row.key.clone()).or_default();
        if let Some(keys) = history.last().and_then(|old| leases.get_mut(&old.lease)) {
            keys.remove(&row.key);
        }
        if let Some(keys) = leases.get_mut(&row.lease) {
            keys.insert(row.key.clone());
        }
        history.push(row.clone());
        rows.entry(row.mod_revision).or_default().push(row);
        self.has_written = true;
    }
}
