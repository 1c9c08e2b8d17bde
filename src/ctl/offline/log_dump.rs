//! Decodes the log of a stopped member for operators: the log's metadata, the commit index, and every entry.
//! Entries are read in chunks of 4 MiB, and only one chunk is in memory at a time.

use std::path::Path;

use bytes::Bytes;
use lockstep_core::wal::Recovered;
use lockstep_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, V2Request,
};
use lockstep_proto::raftpb::{ConfChange, Entry, EntryType};
use prost::Message;

use super::inspect::{Error, Stopped};

const CHUNK_BYTES: u64 = 4 << 20;

/// A decoded entry of the log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Line {
    pub index: u64,
    pub term: u64,
    pub what: What,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum What {
    /// An entry without data. A new leader appends one at the start of its term.
    Empty,
    Request {
        id: u64,
        request: Words,
    },
    ConfChange {
        method: &'static str,
        id: u64,
    },
    /// An entry that this module cannot decode. An example is a deeply nested txn.
    Unknown,
}

/// A decoded request, or a part of one, such as a comparison of a txn: its kind, and its fields by name.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Words {
    pub kind: &'static str,
    pub fields: Vec<(&'static str, Value)>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Number(i64),
    Id(u64),
    Bytes(Bytes),
    Text(String),
    Requests(Vec<Words>),
}

/// Calls `head` with the log's metadata, then `line` with each entry from index `start` on, until `line` returns
/// `false`.
pub(crate) fn dump(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    start: u64,
    head: impl FnOnce(&Recovered),
    mut line: impl FnMut(Line) -> bool,
) -> Result<(), Error> {
    let stopped = Stopped::open(data_dir, wal_dir)?;
    let (wal, recovered) = stopped.log()?;
    head(&recovered);
    let reader = wal.reader();
    let mut next = start.max(recovered.first_index);
    while next <= recovered.last_index {
        for entry in reader.read(next, recovered.last_index + 1, CHUNK_BYTES)? {
            next = entry.index() + 1;
            if !line(line_of(&entry)) {
                return Ok(());
            }
        }
    }
    Ok(())
}

fn line_of(entry: &Entry) -> Line {
    let data = entry.data.as_deref().unwrap_or_default();
    let what = match entry.r#type() {
        EntryType::EntryNormal if data.is_empty() => What::Empty,
        EntryType::EntryNormal => match InternalRaftRequest::decode(data) {
            Ok(request) => {
                let id = request.header.as_ref().map_or(0, |header| header.id).max(request.id);
                What::Request { id, request: words(&request) }
            }
            Err(_) => What::Unknown,
        },
        EntryType::EntryConfChange => match ConfChange::decode(data) {
            Ok(change) => What::ConfChange { method: change.r#type().as_str_name(), id: change.node_id() },
            Err(_) => What::Unknown,
        },
        EntryType::EntryConfChangeV2 => What::Unknown,
    };
    Line { index: entry.index(), term: entry.term(), what }
}

fn words(r: &InternalRaftRequest) -> Words {
    let lease = |id: i64| ("lease", Value::Id(id as u64));
    if let Some(range) = &r.range {
        range_words(range)
    } else if let Some(put) = &r.put {
        put_words(put)
    } else if let Some(delete) = &r.delete_range {
        delete_words(delete)
    } else if let Some(txn) = &r.txn {
        txn_words(txn)
    } else if let Some(compaction) = &r.compaction {
        let mut fields = vec![("revision", Value::Number(compaction.revision))];
        note(&mut fields, compaction.physical, "physical");
        Words { kind: "compaction", fields }
    } else if let Some(skip) = &r.revision_skip {
        let fields = [("first", skip.first), ("at", skip.at), ("to", skip.to)];
        Words { kind: "revision_skip", fields: fields.map(|(name, it)| (name, Value::Number(it))).into() }
    } else if let Some(grant) = &r.lease_grant {
        Words { kind: "lease_grant", fields: vec![lease(grant.id), ("ttl_s", Value::Number(grant.ttl))] }
    } else if let Some(revoke) = &r.lease_revoke {
        Words { kind: "lease_revoke", fields: vec![lease(revoke.id)] }
    } else if let Some(checkpoint) = &r.lease_checkpoint {
        let one = |c: &lockstep_proto::etcdserverpb::LeaseCheckpoint| Words {
            kind: "checkpoint",
            fields: vec![lease(c.id), ("remaining_ttl_s", Value::Number(c.remaining_ttl))],
        };
        let all = checkpoint.checkpoints.iter().map(one).collect();
        Words { kind: "lease_checkpoint", fields: vec![("leases", Value::Requests(all))] }
    } else if let Some(alarm) = &r.alarm {
        let fields = vec![
            ("action", Value::Text(alarm.action().as_str_name().to_owned())),
            ("member", Value::Id(alarm.member_id)),
            ("alarm", Value::Text(alarm.alarm().as_str_name().to_owned())),
        ];
        Words { kind: "alarm", fields }
    } else if let Some(set) = &r.cluster_version_set {
        Words { kind: "cluster_version_set", fields: vec![("version", Value::Text(set.ver.clone()))] }
    } else if let Some(set) = &r.cluster_member_attr_set {
        let attributes = set.member_attributes.clone().unwrap_or_default();
        let fields = vec![
            ("member", Value::Id(set.member_id)),
            ("name", Value::Text(attributes.name)),
            ("client_urls", Value::Text(attributes.client_urls.join(","))),
        ];
        Words { kind: "cluster_member_attr_set", fields }
    } else if let Some(v2) = &r.v2 {
        v2_words(v2)
    } else if let Some(set) = &r.downgrade_info_set {
        let mut fields = vec![("version", Value::Text(set.ver.clone()))];
        note(&mut fields, set.enabled, "enabled");
        Words { kind: "downgrade_info_set", fields }
    } else {
        Words { kind: auth_kind(r).unwrap_or("other"), fields: Vec::new() }
    }
}

/// The kind of an authentication request. Its fields are not printed, since they may hold passwords.
fn auth_kind(r: &InternalRaftRequest) -> Option<&'static str> {
    let kinds = [
        (r.auth_enable.is_some(), "auth_enable"),
        (r.auth_disable.is_some(), "auth_disable"),
        (r.authenticate.is_some(), "authenticate"),
        (r.auth_user_add.is_some(), "auth_user_add"),
        (r.auth_user_delete.is_some(), "auth_user_delete"),
        (r.auth_user_change_password.is_some(), "auth_user_change_password"),
        (r.auth_user_grant_role.is_some(), "auth_user_grant_role"),
        (r.auth_user_revoke_role.is_some(), "auth_user_revoke_role"),
        (r.auth_role_add.is_some(), "auth_role_add"),
        (r.auth_role_delete.is_some(), "auth_role_delete"),
        (r.auth_role_grant_permission.is_some(), "auth_role_grant_permission"),
        (r.auth_role_revoke_permission.is_some(), "auth_role_revoke_permission"),
    ];
    kinds.iter().find(|(is_it, _)| *is_it).map(|(_, kind)| *kind)
}

/// A request of the v2 API. The values of its users and roles are not printed, since they hold passwords.
fn v2_words(v2: &V2Request) -> Words {
    let mut fields = vec![("method", Value::Text(v2.method.clone())), ("path", Value::Bytes(v2.path.clone().into()))];
    if !v2.val.is_empty() && !v2.path.starts_with(b"/2") {
        fields.push(("value", Value::Bytes(v2.val.clone().into())));
    }
    for (name, is_so) in [("dir", v2.dir), ("recursive", v2.recursive), ("refresh", v2.refresh.unwrap_or_default())] {
        note(&mut fields, is_so, name);
    }
    Words { kind: "v2", fields }
}

fn put_words(put: &PutRequest) -> Words {
    let mut fields = vec![("key", Value::Bytes(put.key.clone())), ("value", Value::Bytes(put.value.clone()))];
    if put.lease != 0 {
        fields.push(("lease", Value::Id(put.lease as u64)));
    }
    note(&mut fields, put.prev_kv, "prev_kv");
    note(&mut fields, put.ignore_value, "ignore_value");
    note(&mut fields, put.ignore_lease, "ignore_lease");
    Words { kind: "put", fields }
}

fn delete_words(delete: &DeleteRangeRequest) -> Words {
    let mut fields = span(&delete.key, &delete.range_end);
    note(&mut fields, delete.prev_kv, "prev_kv");
    Words { kind: "delete_range", fields }
}

fn range_words(range: &RangeRequest) -> Words {
    let mut fields = span(&range.key, &range.range_end);
    for (name, number) in [
        ("revision", range.revision),
        ("limit", range.limit),
        ("min_mod_revision", range.min_mod_revision),
        ("max_mod_revision", range.max_mod_revision),
        ("min_create_revision", range.min_create_revision),
        ("max_create_revision", range.max_create_revision),
    ] {
        if number != 0 {
            fields.push((name, Value::Number(number)));
        }
    }
    if range.sort_order != 0 {
        fields.push(("sort_order", Value::Text(range.sort_order().as_str_name().to_owned())));
        fields.push(("sort_target", Value::Text(range.sort_target().as_str_name().to_owned())));
    }
    note(&mut fields, range.keys_only, "keys_only");
    note(&mut fields, range.count_only, "count_only");
    Words { kind: "range", fields }
}

fn txn_words(txn: &TxnRequest) -> Words {
    let compares = txn.compare.iter().map(|compare| {
        let mut fields = vec![
            ("target", Value::Text(compare.target().as_str_name().to_owned())),
            ("result", Value::Text(compare.result().as_str_name().to_owned())),
        ];
        fields.extend(span(&compare.key, &compare.range_end));
        fields.push(operand(compare));
        Words { kind: "compare", fields }
    });
    let fields = vec![
        ("compare", Value::Requests(compares.collect())),
        ("success", Value::Requests(ops(&txn.success))),
        ("failure", Value::Requests(ops(&txn.failure))),
    ];
    Words { kind: "txn", fields }
}

/// The operand of a comparison. If the request has no operand, or one that belongs to another target, this returns
/// zero or an empty value: members use the same value when they apply the txn.
fn operand(compare: &Compare) -> (&'static str, Value) {
    let given = compare.target_union.as_ref();
    let number = |pick: fn(&TargetUnion) -> Option<i64>| Value::Number(given.and_then(pick).unwrap_or_default());
    match compare.target() {
        CompareTarget::Version => {
            ("version", number(|it| if let TargetUnion::Version(n) = it { Some(*n) } else { None }))
        }
        CompareTarget::Create => {
            ("create_revision", number(|it| if let TargetUnion::CreateRevision(n) = it { Some(*n) } else { None }))
        }
        CompareTarget::Mod => {
            ("mod_revision", number(|it| if let TargetUnion::ModRevision(n) = it { Some(*n) } else { None }))
        }
        CompareTarget::Value => match given {
            Some(TargetUnion::Value(value)) => ("value", Value::Bytes(value.clone())),
            _ => ("value", Value::Bytes(Bytes::new())),
        },
        CompareTarget::Lease => match given {
            Some(TargetUnion::Lease(lease)) => ("lease", Value::Id(*lease as u64)),
            _ => ("lease", Value::Id(0)),
        },
    }
}

fn ops(ops: &[RequestOp]) -> Vec<Words> {
    let words = |op: &RequestOp| match op.request.as_ref()? {
        Op::RequestRange(range) => Some(range_words(range)),
        Op::RequestPut(put) => Some(put_words(put)),
        Op::RequestDeleteRange(delete) => Some(delete_words(delete)),
        Op::RequestTxn(txn) => Some(txn_words(txn)),
    };
    ops.iter().filter_map(words).collect()
}

fn span(key: &Bytes, end: &Bytes) -> Vec<(&'static str, Value)> {
    let mut fields = vec![("key", Value::Bytes(key.clone()))];
    if !end.is_empty() {
        fields.push(("range_end", Value::Bytes(end.clone())));
    }
    fields
}

fn note(fields: &mut Vec<(&'static str, Value)>, is_so: bool, name: &'static str) {
    if is_so {
        fields.push((name, Value::Number(1)));
    }
}
