//! Makes a proposal mean the same to every release of etcd and of Lockstep, or refuses it.
//!
//! | request | the releases disagree | remedy |
//! | --- | --- | --- |
//! | a txn whose puts are all nested | older ones apply it under `NOSPACE` | envelope |
//! | a txn with a range that can be refused | up to etcd 3.6, only the proposer checks it | envelope |
//! | a txn that keeps a value or lease that it has deleted | every etcd panics | refused |
//! | raising an alarm of an unknown kind | stored, ignored, or a panic | raises `NONE` |
//! | a password hash in another form of base64 than Go's | only Lockstep decodes it | made invalid |
//! | a permission of an unknown type | earlier releases of Lockstep let its users read | refused beside them |
//! | a write under an alarm | etcd 3.5 obeys only the last change of the alarms | refused |
//! | a txn that reads a skipped revision | only Lockstep since 0.7.0 knows that | refused as compacted |
//! | a compaction at a skipped revision | likewise | compacts up to the end of the skip |
//!
//! A check before the proposal cannot settle the first two: an alarm or a compaction may enter the log ahead of the
//! txn. So such a txn is proposed inside an envelope, which is a txn without compares:
//!
//! ```text
//! success: the txn                                every release checks the ranges of a nested txn
//! failure: an empty operation, one of its puts    never runs, but every release counts the put
//! ```
//!
//! No client can send an envelope, because an empty operation is invalid.
//!
//! # Entries that other releases have proposed
//!
//! * **An entry from an earlier release** keeps the meaning that it had in that release, also in an archive. Members
//!   that join after the upgrade are not sent this part of the log.
//! * **An entry from an etcd** has the meaning that etcd 3.7.5 gives it, unless a Lockstep member has announced less
//!   than `Generation::EtcdRules`. Members announce less while the cluster contains an older etcd.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::authpb::permission;
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::{AlarmRequest, AlarmType, InternalRaftRequest, PutRequest, RequestOp, TxnRequest};

use super::apply::command::Command;
use super::apply::kv;
use super::auth::ROOT;
use super::error::EtcdError;
use super::membership::Membership;
use super::membership::generation::Rules;
use super::membership::version::Version;
use super::ops::op;

/// The first release in which every member checks the ranges of a txn.
const CHECKS_RANGES: Version = Version { major: 3, minor: 7 };
/// The first release that obeys all raised alarms.
const COMBINES_ALARMS: Version = Version { major: 3, minor: 6 };

/// What the proposing member knows. Ordinary requests need none of it but the alarms.
pub trait Proposer {
    /// See [`super::apply::alarm::refusal`].
    fn alarm_refusal(&self, command: Command<'_>) -> Option<EtcdError>;

    fn members(&self) -> Arc<Membership>;

    fn has_users(&self) -> bool;

    /// See [`View::after_skipped`](crate::mvcc::View::after_skipped).
    fn after_skipped(&self, rev: i64) -> i64;
}

/// Prepares a request, which has its header, for the log. Returns whether the request was changed.
pub fn prepare(request: &mut InternalRaftRequest, at: &impl Proposer) -> Result<bool, EtcdError> {
    let admits_below = |release| at.members().cluster_version() < Some(release);
    if let Some(error) = Command::of(request).and_then(|command| at.alarm_refusal(command))
        && admits_below(COMBINES_ALARMS)
    {
        return Err(error);
    }
    if let Some(alarm) = request.alarm.as_mut().filter(|alarm| is_unknown(alarm)) {
        // No release raises the kind `NONE`, and the response is empty.
        *alarm = AlarmRequest { action: AlarmAction::Activate.into(), ..Default::default() };
        return Ok(true);
    }
    if let Some(given) = request.auth_role_grant_permission.as_ref().and_then(|grant| grant.perm.as_ref())
        && permission::Type::try_from(given.perm_type).is_err()
        && at.members().common_rules() == Rules::Former
    {
        return Err(EtcdError::InvalidAuthMgmt);
    }
    if has_lax_hash(request) {
        invalidate_hash(request);
        return Ok(true);
    }
    if let Some(compaction) = &mut request.compaction {
        let revision = at.after_skipped(compaction.revision);
        return Ok(std::mem::replace(&mut compaction.revision, revision) != revision);
    }
    let Some(txn) = &mut request.txn else { return Ok(false) };
    if reads_skipped(txn, at) {
        return Err(EtcdError::Compacted);
    }
    if keeps_deleted(txn) {
        return Err(EtcdError::KeyNotFound);
    }
    let user = request.header.as_ref().map_or("", |header| &header.username);
    let can_be_refused = |op: &Op| match op {
        Op::RequestRange(range) => range.revision != 0 || (!["", ROOT].contains(&user) && at.has_users()),
        _ => false,
    };
    let needs_envelope = hides_puts(txn) || (ops(txn).any(can_be_refused) && admits_below(CHECKS_RANGES));
    if needs_envelope {
        *txn = envelope(std::mem::take(txn));
    }
    Ok(needs_envelope)
}

/// Whether an etcd could apply an entry of an earlier release differently from that release.
pub fn is_disputed(request: &InternalRaftRequest, may_have_alarms: bool) -> bool {
    request.alarm.as_ref().is_some_and(is_unknown)
        || has_lax_hash(request)
        || request.txn.as_ref().is_some_and(|txn| keeps_deleted(txn) || (may_have_alarms && hides_puts(txn)))
}

/// The txn in an envelope, or else the txn itself. Both have the same effect, but the client expects the response to
/// its own txn.
pub(super) fn content(txn: &TxnRequest) -> &TxnRequest {
    match (&txn.compare[..], &txn.success[..], &txn.failure[..]) {
        ([], [RequestOp { request: Some(Op::RequestTxn(inner)) }], [RequestOp { request: None }, ..]) => inner,
        _ => txn,
    }
}

/// Whether the txn has puts, but only in nested txns.
pub(super) fn hides_puts(txn: &TxnRequest) -> bool {
    !ops(txn).any(|op| matches!(op, Op::RequestPut(_))) && shortest_put(txn).is_some()
}

/// Whether a client has sent a password hash without padding, or in the URL-safe alphabet. That of a new user is always
/// computed by a member.
pub(super) fn has_lax_hash(request: &InternalRaftRequest) -> bool {
    request.auth_user_change_password.as_ref().is_some_and(|change| {
        let digits = change.hashed_password.bytes().filter(|byte| !b"\r\n".contains(byte));
        !digits.count().is_multiple_of(4) || change.hashed_password.contains(['-', '_'])
    })
}

/// Replaces the hash by one that no release decodes. Unlike a refusal here, that keeps etcd's order of errors.
pub(super) fn invalidate_hash(request: &mut InternalRaftRequest) {
    if let Some(change) = &mut request.auth_user_change_password {
        change.hashed_password = "????".to_owned();
    }
}

fn envelope(txn: TxnRequest) -> TxnRequest {
    // With a key that the txn puts anyway, the envelope needs no further permission.
    let put = shortest_put(&txn).map(|key| op(Op::RequestPut(PutRequest { key: key.clone(), ..Default::default() })));
    let failure = [RequestOp { request: None }].into_iter().chain(put).collect();
    TxnRequest { compare: Vec::new(), success: vec![op(Op::RequestTxn(txn))], failure }
}

fn shortest_put(txn: &TxnRequest) -> Option<&Bytes> {
    let keys = ops(txn).filter_map(|op| match op {
        Op::RequestPut(put) => Some(&put.key),
        Op::RequestTxn(inner) => shortest_put(inner),
        _ => None,
    });
    keys.min_by_key(|key| key.len())
}

/// Whether some path through the txn deletes all keys from one on, and then keeps the value or lease of such a key.
/// Any other deletion of a key that is put later is a duplicate for [`super::check`].
fn keeps_deleted(txn: &TxnRequest) -> bool {
    /// `deleted_from` is the lowest begin of these deletions on any path so far.
    fn walk<'a>(txn: &'a TxnRequest, deleted_from: &mut Option<&'a Bytes>) -> bool {
        let before = *deleted_from;
        [&txn.success, &txn.failure].into_iter().any(|branch| {
            let mut from = before;
            let keeps = branch.iter().any(|op| match &op.request {
                Some(Op::RequestDeleteRange(delete)) if delete.range_end == "\0" => {
                    from = from.into_iter().chain([&delete.key]).min();
                    false
                }
                Some(Op::RequestPut(put)) => kv::needs_previous(put) && from.is_some_and(|from| *from <= put.key),
                Some(Op::RequestTxn(inner)) => walk(inner, &mut from),
                _ => false,
            });
            *deleted_from = from.into_iter().chain(*deleted_from).min();
            keeps
        })
    }
    walk(txn, &mut None)
}

fn reads_skipped(txn: &TxnRequest, at: &impl Proposer) -> bool {
    ops(txn).any(|op| match op {
        Op::RequestRange(range) => range.revision > 0 && at.after_skipped(range.revision) != range.revision,
        Op::RequestTxn(inner) => reads_skipped(inner, at),
        _ => false,
    })
}

fn is_unknown(alarm: &AlarmRequest) -> bool {
    match AlarmAction::try_from(alarm.action) {
        Ok(action) => action == AlarmAction::Activate && AlarmType::try_from(alarm.alarm).is_err(),
        Err(_) => true,
    }
}

fn ops(txn: &TxnRequest) -> impl Iterator<Item = &Op> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref())
}
