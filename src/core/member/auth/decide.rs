//! Decides whether a user may carry out a request. The decisions equal etcd's, since every member must come to the same
//! result: a member that applied a request which others refuse would differ from them.
//!
//! A request is checked as it was received, at every level of a nested txn.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, RequestOp, TxnRequest};

use super::rights::Access;
use super::{Auth, ROOT, has_root};
use crate::member::apply::command::Command;
use crate::member::error::EtcdError;
use crate::member::jobs::defrag::TURN_LEASE;

type Decision = Result<(), EtcdError>;
/// Returns the keys that are attached to a lease. There are none if the lease does not exist.
pub(super) type KeysOf<'a> = &'a dyn Fn(i64) -> Vec<Bytes>;

/// Who sends a request: the name of a user, and the auth revision at which it was identified. The default is nobody.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity<'a> {
    pub user: &'a str,
    pub revision: u64,
}

impl Identity<'static> {
    /// The revision of an identity that no change of users makes too old. Its requests are checked with the rights that
    /// its user has when they are carried out, by etcd as well.
    pub const LASTING: u64 = u64::MAX;

    /// The members themselves. While users exist, `root` may do everything.
    pub const MEMBER: Identity<'static> = Identity { user: ROOT, revision: Identity::LASTING };
}

impl Identity<'_> {
    /// Whether the client has proven nothing. As in etcd, a certificate without a common name is more than that.
    pub fn is_nobody(self) -> bool {
        self == Identity::default()
    }
}

impl Auth {
    /// Whether a member may propose this request for the user. Every proposal of a client is checked here, so that no
    /// call can be forgotten. The keys of a request are checked when it is applied.
    pub fn may_propose(&self, by: Identity<'_>, request: &InternalRaftRequest) -> Decision {
        // A client that logs in has no user yet, and the v2 API has users of its own.
        if !self.is_enabled || request.authenticate.is_some() || request.v2.is_some() || mutation!(CallsUnchecked) {
            return Ok(());
        }
        let lease = request.lease_grant.map(|grant| grant.id).or(request.lease_revoke.map(|revoke| revoke.id));
        if request.compaction.is_some() || request.alarm.is_some() || lease == Some(TURN_LEASE) {
            return self.may_administrate(by);
        }
        if by.is_nobody() { Err(EtcdError::UserEmpty) } else { Ok(()) }
    }

    /// Whether the user has the rights to the keys that a request names. Nothing is read for this decision, so the
    /// keys of leases are left out.
    pub fn may_touch(&self, by: Identity<'_>, command: Command<'_>) -> Decision {
        match command {
            Command::Range(range) => self.may_read(by, &range.key, &range.range_end),
            Command::Put(put) => self.may_put(by, &|_| Vec::new(), put),
            Command::DeleteRange(delete) => self.may_delete(by, delete),
            Command::Txn(txn) => self.may_run(by, &|_| Vec::new(), txn),
            Command::LeaseGrant(_) | Command::LeaseRevoke(_) if !by.is_nobody() => Ok(()),
            _ => self.may_administrate(by),
        }
    }

    /// Whether the user may read these keys.
    pub fn may_read(&self, by: Identity<'_>, key: &[u8], range_end: &[u8]) -> Decision {
        self.may_access(by, Access::Read, key, range_end)
    }

    /// Whether the user may write these keys.
    pub fn may_write(&self, by: Identity<'_>, key: &[u8], range_end: &[u8]) -> Decision {
        self.may_access(by, Access::Write, key, range_end)
    }

    /// Whether the user has the role `root`, or authentication is disabled.
    pub fn may_administrate(&self, by: Identity<'_>) -> Decision {
        if !self.is_enabled {
            return Ok(());
        }
        if by.user.is_empty() {
            return Err(EtcdError::UserEmpty);
        }
        match self.user(by.user) {
            None => Err(EtcdError::UserNotFound),
            Some(user) if has_root(user) => Ok(()),
            Some(_) => Err(EtcdError::PermissionDenied),
        }
    }

    /// Whether the user may see these keys, such as those of a lease.
    pub fn may_list(&self, by: Identity<'_>, keys: &[impl AsRef<[u8]>]) -> Decision {
        if mutation!(LeaseKeysUnchecked) {
            return Ok(());
        }
        keys.iter().try_for_each(|key| self.may_read(by, key.as_ref(), b""))
    }

    pub(crate) fn may_put(&self, by: Identity<'_>, keys_of: KeysOf<'_>, put: &PutRequest) -> Decision {
        self.may_write(by, &put.key, b"")?;
        if put.lease != 0 {
            // A user who can attach a key to a lease could also let the lease expire, which deletes its keys.
            self.may_change_lease(by, keys_of, put.lease)?;
        }
        if put.prev_kv { self.may_read(by, &put.key, b"") } else { Ok(()) }
    }

    pub(crate) fn may_delete(&self, by: Identity<'_>, delete: &DeleteRangeRequest) -> Decision {
        self.may_write(by, &delete.key, &delete.range_end)?;
        if delete.prev_kv { self.may_read(by, &delete.key, &delete.range_end) } else { Ok(()) }
    }

    /// Both branches of the txn must be allowed, whichever runs.
    pub fn may_run(&self, by: Identity<'_>, keys_of: KeysOf<'_>, txn: &TxnRequest) -> Decision {
        // Without this, a deeply nested txn would be walked through for nothing.
        if !self.is_enabled {
            return Ok(());
        }
        for compare in &txn.compare {
            self.may_read(by, &compare.key, &compare.range_end)?;
        }
        txn.success.iter().chain(&txn.failure).try_for_each(|op| self.may_run_op(by, keys_of, op))
    }

    fn may_run_op(&self, by: Identity<'_>, keys_of: KeysOf<'_>, op: &RequestOp) -> Decision {
        match &op.request {
            Some(Request::RequestRange(range)) => self.may_read(by, &range.key, &range.range_end),
            Some(Request::RequestPut(put)) if mutation!(TxnPutHalfChecked) => self.may_write(by, &put.key, b""),
            Some(Request::RequestPut(put)) => self.may_put(by, keys_of, put),
            Some(Request::RequestDeleteRange(delete)) => self.may_delete(by, delete),
            Some(Request::RequestTxn(_)) if mutation!(NestedTxnUnchecked) => Ok(()),
            Some(Request::RequestTxn(txn)) => self.may_run(by, keys_of, txn),
            None => Ok(()),
        }
    }

    /// Whether the user may revoke a lease, or attach a key to it: it must be allowed to write all keys of the lease.
    pub fn may_change_lease(&self, by: Identity<'_>, keys_of: KeysOf<'_>, lease: i64) -> Decision {
        if self.may_administrate(by).is_ok() {
            return Ok(());
        }
        keys_of(lease).iter().try_for_each(|key| self.may_write(by, key, b""))
    }

    /// The keys of a set that decide whether a user may read or write all of it: the first in each permitted range,
    /// and the first that is not permitted. `first_from` returns the first key of the set from a key on.
    pub(crate) fn deciding_keys(
        &self,
        user: &str,
        writes: bool,
        first_from: impl Fn(&[u8]) -> Option<Bytes>,
    ) -> Vec<Bytes> {
        let (user, access) = (self.users.get(user), if writes { Access::Write } else { Access::Read });
        std::iter::successors(first_from(b""), |key| first_from(user?.rights.end_of(access, key)?)).collect()
    }

    fn may_access(&self, by: Identity<'_>, access: Access, key: &[u8], range_end: &[u8]) -> Decision {
        if !self.is_enabled {
            return Ok(());
        }
        if by.revision == 0 {
            return Err(EtcdError::UserEmpty);
        }
        if by.revision < self.revision {
            return Err(EtcdError::AuthOldRevision);
        }
        match self.users.get(by.user) {
            Some(user) if has_root(&user.record) || user.rights.allow(access, key, range_end) => Ok(()),
            _ => Err(EtcdError::PermissionDenied),
        }
    }
}
