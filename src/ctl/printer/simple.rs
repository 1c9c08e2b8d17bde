//! The default format: one line for each key, each value and each row of a list. Commas separate the cells of a row.

use lockstep_core::mvcc::read::prefix_end;
use lockstep_host::client::watch::Watched;
use lockstep_host::golang::hex16;
use lockstep_proto::authpb::Permission;
use lockstep_proto::authpb::permission::Type;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{
    AlarmMember, AlarmResponse, AlarmType, AuthRoleGetResponse, DeleteRangeResponse, LeaseGrantResponse,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, PutResponse, ResponseHeader, TxnResponse,
};
use lockstep_proto::mvccpb::KeyValue;

use super::{Health, Printer, Rows};

pub(super) fn pairs(printer: &Printer, kvs: &[KeyValue]) -> Vec<u8> {
    let mut out = Vec::new();
    kvs.iter().for_each(|kv| pair(printer, &mut out, kv));
    out
}

pub(super) fn put(printer: &Printer, response: &PutResponse) -> Vec<u8> {
    let mut out = b"OK\n".to_vec();
    response.prev_kv.iter().for_each(|kv| pair(printer, &mut out, kv));
    out
}

pub(super) fn delete_range(printer: &Printer, response: &DeleteRangeResponse) -> Vec<u8> {
    let mut out = format!("{}\n", response.deleted).into_bytes();
    response.prev_kvs.iter().for_each(|kv| pair(printer, &mut out, kv));
    out
}

pub(super) fn txn(printer: &Printer, response: &TxnResponse) -> Vec<u8> {
    let mut out = if response.succeeded { b"SUCCESS\n".to_vec() } else { b"FAILURE\n".to_vec() };
    for answer in &response.responses {
        out.push(b'\n');
        match &answer.response {
            Some(Response::ResponseRange(range_response)) => out.extend(pairs(printer, &range_response.kvs)),
            Some(Response::ResponsePut(put_response)) => out.extend(put(printer, put_response)),
            Some(Response::ResponseDeleteRange(deleted)) => out.extend(delete_range(printer, deleted)),
            Some(Response::ResponseTxn(nested)) => out.extend(txn(printer, nested)),
            None => out.extend(b"unexpected response\n"),
        }
    }
    out
}

pub(super) fn watch(printer: &Printer, watched: &Watched) -> Vec<u8> {
    let mut out = Vec::new();
    for event in &watched.events {
        out.extend(format!("{}\n", event.r#type().as_str_name()).bytes());
        event.prev_kv.iter().chain(&event.kv).for_each(|kv| pair(printer, &mut out, kv));
    }
    out
}

pub(super) fn lease_grant(response: &LeaseGrantResponse) -> Vec<u8> {
    format!("lease {} granted with TTL({}s)\n", hex16(response.id), response.ttl).into()
}

pub(super) fn lease_revoke(id: i64) -> Vec<u8> {
    format!("lease {} revoked\n", hex16(id)).into()
}

pub(super) fn lease_keep_alive(response: &LeaseKeepAliveResponse) -> Vec<u8> {
    format!("lease {} keepalived with TTL({})\n", hex16(response.id), response.ttl).into()
}

pub(super) fn lease_time_to_live(response: &LeaseTimeToLiveResponse, keys: bool) -> Vec<u8> {
    let (id, granted, left) = (hex16(response.id), response.granted_ttl, response.ttl);
    if granted == 0 && left == -1 {
        return format!("lease {id} already expired\n").into();
    }
    let mut out = format!("lease {id} granted with TTL({granted}s), remaining({left}s)").into_bytes();
    if keys {
        out.extend(b", attached keys([");
        out.extend(response.keys.join(&b' '));
        out.extend(b"])");
    }
    out.push(b'\n');
    out
}

pub(super) fn leases(response: &LeaseLeasesResponse) -> Vec<u8> {
    let ids = response.leases.iter().map(|lease| hex16(lease.id) + "\n");
    format!("found {} leases\n{}", response.leases.len(), ids.collect::<String>()).into()
}

pub(super) fn member(id: u64, done: &str, header: &Option<ResponseHeader>) -> String {
    let cluster = header.unwrap_or_default().cluster_id;
    format!("Member {id:16x} {done} cluster {cluster:16x}\n")
}

/// Formats alarms as Go prints protobuf messages, without fields whose value is zero. Go separates fields by one or
/// two spaces, chosen at random for each build of etcdctl; this function always writes one.
pub(super) fn alarms(response: &AlarmResponse) -> Vec<u8> {
    let line = |alarm: &AlarmMember| {
        let member = (alarm.member_id != 0).then(|| format!("memberID:{}", alarm.member_id));
        let kind = (alarm.alarm != 0).then(|| format!("alarm:{}", alarm_name(alarm.alarm)));
        member.into_iter().chain(kind).collect::<Vec<_>>().join(" ") + "\n"
    };
    response.alarms.iter().map(line).collect::<String>().into()
}

pub(super) fn alarm_name(alarm: i32) -> String {
    AlarmType::try_from(alarm).map_or_else(|_| alarm.to_string(), |known| known.as_str_name().to_string())
}

/// One name in each line.
pub(super) fn names(names: &[String]) -> String {
    names.iter().map(|name| format!("{name}\n")).collect()
}

/// The keys that a role may read, and those that it may write. The role `root` may use all keys without a permission.
pub(super) fn role_get(name: &str, response: &AuthRoleGetResponse) -> Vec<u8> {
    let mut out = format!("Role {name}\n").into_bytes();
    for (title, kind) in [("KV Read:\n", Type::Read), ("KV Write:\n", Type::Write)] {
        out.extend(title.bytes());
        if name == "root" && response.perm.is_empty() {
            out.extend(b"\t[, <open ended>\n");
        }
        let permissions = response.perm.iter().filter(|one| [kind, Type::Readwrite].contains(&one.perm_type()));
        permissions.for_each(|permission| out.extend(permitted(permission)));
    }
    out
}

/// The line for the key or the range of a permission.
fn permitted(Permission { key, range_end, .. }: &Permission) -> Vec<u8> {
    let mut line = b"\t".to_vec();
    line.extend(if range_end.is_empty() { key.clone() } else { span(key, range_end) });
    if !range_end.is_empty() && !key.is_empty() && prefix_end(key) == *range_end {
        line.extend(b" (prefix ");
        line.extend(key);
        line.push(b')');
    }
    line.push(b'\n');
    line
}

/// The message after the permission for a key or a range was revoked from a role.
pub(super) fn revoked_permission(role: &str, key: &[u8], range_end: &[u8]) -> Vec<u8> {
    let (kind, keys) = if range_end.is_empty() { ("key", key.to_vec()) } else { ("range", span(key, range_end)) };
    let mut out = format!("Permission of {kind} ").into_bytes();
    out.extend(keys);
    out.extend(format!(" is revoked from role {role}\n").bytes());
    out
}

/// A range of keys as text. As in etcdctl, a range without an end has no closing bracket.
fn span(key: &[u8], range_end: &[u8]) -> Vec<u8> {
    let (end, bracket): (&[u8], &[u8]) = if range_end == b"\0" { (b"<open ended>", b"") } else { (range_end, b")") };
    [b"[", key, b", ", end, bracket].concat()
}

pub(super) fn rows(rows: &Rows) -> Vec<u8> {
    rows.iter().flat_map(|row| (row.join(", ") + "\n").into_bytes()).collect()
}

/// Returns the lines for healthy endpoints, which belong on standard output, and the lines for unhealthy endpoints,
/// which belong on standard error.
pub(super) fn health(list: &[Health]) -> (Vec<u8>, Vec<u8>) {
    let (mut well, mut ill) = (String::new(), String::new());
    for Health { endpoint, took, error, .. } in list {
        if error.is_empty() {
            well.push_str(&format!("{endpoint} is healthy: successfully committed proposal: took = {took}\n"));
        } else {
            ill.push_str(&format!("{endpoint} is unhealthy: failed to commit proposal: {error}\n"));
        }
    }
    (well.into(), ill.into())
}

fn pair(printer: &Printer, out: &mut Vec<u8>, kv: &KeyValue) {
    let mut line = |bytes: &[u8]| {
        if printer.hex {
            let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
            let start = out.len();
            out.resize(start + 4 * bytes.len(), 0);
            for (place, byte) in out[start..].as_chunks_mut().0.iter_mut().zip(bytes) {
                *place = [b'\\', b'x', digit(byte >> 4), digit(byte & 15)];
            }
        } else {
            out.extend_from_slice(bytes);
        }
        out.push(b'\n');
    };
    if !printer.value_only {
        line(&kv.key);
    }
    line(&kv.value);
}
