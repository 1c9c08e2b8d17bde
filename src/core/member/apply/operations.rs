//! Counts operations on the store as etcd does for its metrics: calls, not the keys that they touch.

use std::ops::AddAssign;

use lockstep_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

use super::kv::needs_previous;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// Reads, also those for a compare or for the previous value of a key.
    pub ranges: u64,
    pub puts: u64,
    pub deletes: u64,
    /// Transactions of the store with more than one operation. etcd uses two for a `Txn` with writes: one for its
    /// compares and checks, and one for its branches.
    pub txns: u64,
}

impl Operations {
    pub(crate) const RANGE: Operations = Operations { ranges: 1, puts: 0, deletes: 0, txns: 0 };

    pub(super) fn of_put(put: &PutRequest) -> Operations {
        Operations { ranges: u64::from(put.prev_kv || needs_previous(put)), puts: 1, ..Operations::default() }
    }

    pub(super) fn of_delete(delete: &DeleteRangeRequest) -> Operations {
        Operations { ranges: u64::from(delete.prev_kv), deletes: 1, ..Operations::default() }
    }

    /// Adds the operations of one transaction of the store.
    pub(super) fn add_txn(&mut self, of: Operations) {
        *self += Operations { txns: u64::from(of.ranges + of.puts + of.deletes > 1), ..of };
    }
}

impl AddAssign for Operations {
    fn add_assign(&mut self, more: Operations) {
        self.ranges += more.ranges;
        self.puts += more.puts;
        self.deletes += more.deletes;
        self.txns += more.txns;
    }
}
