//! The replicated table of leases: their TTLs, and the keys attached to each lease.
//!
//! After the same log entries, all members have the same table. A restart rebuilds the table from the store: the
//! leases from the bucket `lease`, whose format is etcd's, and the attached keys from the newest version of each
//! key.
//!
//! The table has no notion of time, and does not write to the store; `src/core/member/apply/lease.rs` updates the table
//! and the store together. The table records each change as a [`Change`], which the keeper receives.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use lockstep_proto::leasepb;
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;

use crate::member::error::EtcdError;

/// The maximal TTL of a lease, in seconds.
pub const MAX_TTL_S: i64 = 9_000_000_000;

/// A change of the table, which the keeper receives through [`Keeper::changed`](super::Keeper::changed).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The lease was granted, or was read from the store at boot. `remaining_s` is as in [`Change::Checkpointed`];
    /// it is always 0 for a lease that was just granted.
    Granted { id: i64, ttl_s: i64, remaining_s: i64 },
    /// The lease was removed, and its keys were deleted.
    Revoked { id: i64 },
    /// A leader recorded the remaining time of the lease. 0 means that the lease has its full TTL again.
    Checkpointed { id: i64, remaining_s: i64 },
}

/// The replicated table. 1,000,000 leases without keys take about 60 MB.
#[derive(Debug, Default)]
pub struct Table {
    leases: BTreeMap<i64, Lease>,
    /// The keys that are attached to a lease, each with the id of its lease.
    attached: BTreeMap<Bytes, i64>,
    changes: Vec<Change>,
}

#[derive(Debug)]
struct Lease {
    ttl_s: i64,
    /// The remaining time in the last checkpoint; 0 if there is none, or if it reset the lease to its full TTL.
    remaining_s: i64,
    keys: Keys,
}

/// The keys attached to a lease. Most leases have no key or one key, so these cases do not allocate a set.
#[derive(Debug, Default)]
enum Keys {
    #[default]
    None,
    One(Bytes),
    Many(BTreeSet<Bytes>),
}

impl Table {
    /// Builds the table. `records` are the values of the store's bucket `lease`. `attachments` are the keys whose
    /// newest version is attached to a lease, each with the id of that lease. The error describes the record that
    /// is damaged.
    pub fn load<'a>(
        records: impl IntoIterator<Item = &'a [u8]>,
        attachments: Vec<(Bytes, i64)>,
    ) -> Result<Table, String> {
        let mut table = Table::default();
        for record in records {
            let damaged = |why: &str| format!("a row of the bucket lease ({}) {why}", record.escape_ascii());
            let lease = leasepb::Lease::decode(record).map_err(|e| damaged(&e.to_string()))?;
            if lease.id == 0 || lease.ttl <= 0 {
                return Err(damaged("is not a lease"));
            }
            let leasepb::Lease { id, ttl: ttl_s, remaining_ttl: remaining_s } = lease;
            table.leases.insert(id, Lease { ttl_s, remaining_s, keys: Keys::None });
            table.changes.push(Change::Granted { id, ttl_s, remaining_s });
        }
        for (key, id) in attachments {
            table.attach(&key, id);
        }
        Ok(table)
    }

    pub fn len(&self) -> usize {
        self.leases.len()
    }

    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    pub fn ids(&self) -> impl Iterator<Item = i64> {
        self.leases.keys().copied()
    }

    pub fn exists(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    /// Grants a lease and returns its TTL. Id 0 is refused with `LeaseNotFound`. If a client requests id 0, the
    /// server chooses the id, and does so before it proposes the grant.
    pub fn grant(&mut self, id: i64, ttl_s: i64) -> Result<i64, EtcdError> {
        if id == 0 {
            return Err(EtcdError::LeaseNotFound);
        }
        if ttl_s > MAX_TTL_S {
            return Err(EtcdError::LeaseTtlTooLarge);
        }
        if self.exists(id) {
            return Err(EtcdError::LeaseExists);
        }
        // The callers raise a TTL to the minimum of their flags, which an offline tool does not know.
        let ttl_s = ttl_s.max(1);
        self.leases.insert(id, Lease { ttl_s, remaining_s: 0, keys: Keys::None });
        self.changes.push(Change::Granted { id, ttl_s, remaining_s: 0 });
        Ok(ttl_s)
    }

    /// Removes a lease, and returns whether it existed. The caller must delete the lease's keys from the store in
    /// the same batch. To know these keys, call `take_keys` first.
    pub fn revoke(&mut self, id: i64) -> bool {
        let Some(lease) = self.leases.remove(&id) else { return false };
        for key in lease.keys.iter() {
            self.attached.remove(key);
        }
        self.changes.push(Change::Revoked { id });
        true
    }

    /// Records the remaining time of a lease; 0 resets the lease to its full TTL. Returns false if the lease does
    /// not exist.
    pub fn checkpoint(&mut self, id: i64, remaining_s: i64) -> bool {
        let Some(lease) = self.leases.get_mut(&id) else { return false };
        let remaining_s = remaining_s.clamp(0, lease.ttl_s);
        lease.remaining_s = remaining_s;
        self.changes.push(Change::Checkpointed { id, remaining_s });
        true
    }

    /// The keys attached to a lease from the key `from` on, in order.
    pub fn keys_from(&self, id: i64, from: &[u8]) -> impl Iterator<Item = &Bytes> {
        let (one, many) = match self.leases.get(&id).map(|lease| &lease.keys) {
            Some(Keys::One(one)) if **one >= *from => (Some(one), None),
            Some(Keys::Many(many)) => (None, Some(many.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)))),
            _ => (None, None),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// Empties a lease that is about to be revoked. Its keys count as attached until their deletions are reported.
    pub(crate) fn take_keys(&mut self, id: i64) -> Option<BTreeSet<Bytes>> {
        Some(match std::mem::take(&mut self.leases.get_mut(&id)?.keys) {
            Keys::None => BTreeSet::new(),
            Keys::One(key) => BTreeSet::from([key]),
            Keys::Many(keys) => keys,
        })
    }

    /// The id of the lease to which a key is attached.
    pub fn lease_of(&self, key: &[u8]) -> Option<i64> {
        self.attached.get(key).copied()
    }

    /// Updates the attached keys after a transaction. A put attaches its key to the lease of the put, or detaches
    /// the key if the put has no lease. A deletion (version 0) detaches its key.
    pub fn follow(&mut self, changes: &[KeyValue]) {
        for kv in changes {
            if kv.lease == 0 && self.attached.is_empty() {
                continue;
            }
            let lease = if kv.version == 0 { 0 } else { kv.lease };
            match self.lease_of(&kv.key) {
                // A key that is created again may still count as attached to an earlier lease with this id.
                Some(old) if old == lease && kv.version > 1 => {}
                None if lease == 0 => {}
                old => {
                    if let Some(old) = old {
                        self.detach(&kv.key, old);
                    }
                    if lease != 0 {
                        self.attach(&kv.key, lease);
                    }
                }
            }
        }
    }

    /// A lease's row in the bucket `lease`: key and value.
    pub fn record(&self, id: i64) -> Option<([u8; 8], Vec<u8>)> {
        let Lease { ttl_s, remaining_s, .. } = self.leases.get(&id)?;
        let lease = leasepb::Lease { id, ttl: *ttl_s, remaining_ttl: *remaining_s };
        Some((Table::record_key(id), lease.encode_to_vec()))
    }

    /// The key of a lease's row in the bucket `lease`.
    pub fn record_key(id: i64) -> [u8; 8] {
        id.to_be_bytes()
    }

    /// The changes since the last call, in order.
    pub fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    fn attach(&mut self, key: &[u8], id: i64) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        // Copy the key, because `key` may be a slice of the buffer of a whole log entry and would keep that buffer
        // in memory.
        let key = Bytes::copy_from_slice(key);
        lease.keys.insert(key.clone());
        self.attached.insert(key, id);
    }

    pub(crate) fn detach(&mut self, key: &[u8], id: i64) {
        self.attached.remove(key);
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.keys.remove(key);
        }
    }
}

impl Keys {
    fn insert(&mut self, key: Bytes) {
        match self {
            Keys::None => *self = Keys::One(key),
            Keys::One(one) => {
                let one = std::mem::take(one);
                *self = Keys::Many(BTreeSet::from([one, key]));
            }
            Keys::Many(many) => drop(many.insert(key)),
        }
    }

    fn remove(&mut self, key: &[u8]) {
        match self {
            Keys::One(one) if one == key => *self = Keys::None,
            Keys::Many(many) => {
                many.remove(key);
                if many.is_empty() {
                    *self = Keys::None;
                }
            }
            Keys::None | Keys::One(_) => {}
        }
    }

    fn iter(&self) -> impl Iterator<Item = &Bytes> {
        let (one, many) = match self {
            Keys::None => (None, None),
            Keys::One(one) => (Some(one), None),
            Keys::Many(many) => (None, Some(many.iter())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }
}
