//! The format `--write-out=json`: one line of JSON, which equals Go's encoding of etcd's structs. Fields are in the
//! order of the struct, most fields are left out if their value is zero, and bytes are in base64.

use std::fmt::{Display, Write};

use lockstep_core::base64;
use lockstep_core::interop::status::Status;
use lockstep_core::mvcc::HashKv;
use lockstep_host::client::watch::Watched;
use lockstep_host::golang::json_string;
use lockstep_proto::authpb::Permission;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, AuthStatusResponse, DeleteRangeResponse, DowngradeResponse, HashKvResponse,
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse,
    Member, PutResponse, RangeResponse, ResponseHeader, ResponseOp, StatusResponse, TxnResponse,
};
use lockstep_proto::mvccpb::{Event, KeyValue};

use super::Health;

/// Terminates a document with a newline.
pub(super) fn line(document: String) -> Vec<u8> {
    (document + "\n").into_bytes()
}

/// A JSON object under construction. [`Object::field`] adds a field with any value; the other methods leave out a
/// field whose value is zero or empty.
struct Object(String);

impl Object {
    fn new() -> Object {
        Object("{".to_string())
    }

    /// Adds a field, even if its value is zero or empty.
    fn field(mut self, name: &str, value: impl Display) -> Object {
        if !self.0.ends_with('{') {
            self.0.push(',');
        }
        write!(self.0, "\"{name}\":{value}").expect("a string takes everything");
        self
    }

    fn number<N: Default + PartialEq + Display>(self, name: &str, value: N) -> Object {
        if value == N::default() { self } else { self.field(name, value) }
    }

    /// A long list is written in place.
    fn pairs(mut self, name: &str, kvs: &[KeyValue]) -> Object {
        for (nth, kv) in kvs.iter().enumerate() {
            if nth == 0 {
                self = self.field(name, '[');
            }
            self.0.push('{');
            self = self.pair_fields(kv);
            self.0.push_str(if nth + 1 < kvs.len() { "}," } else { "}]" });
        }
        self
    }

    fn pair_fields(self, kv: &KeyValue) -> Object {
        self.bytes("key", &kv.key)
            .number("create_revision", kv.create_revision)
            .number("mod_revision", kv.mod_revision)
            .number("version", kv.version)
            .bytes("value", &kv.value)
            .number("lease", kv.lease)
    }

    fn truth(self, name: &str, value: bool) -> Object {
        if value { self.field(name, true) } else { self }
    }

    fn text(self, name: &str, value: &str) -> Object {
        if value.is_empty() { self } else { self.field(name, json_string(value.as_bytes())) }
    }

    fn bytes(self, name: &str, value: &[u8]) -> Object {
        if value.is_empty() { self } else { self.field(name, format_args!("\"{}\"", base64::encode(value))) }
    }

    fn list(self, name: &str, items: Vec<String>) -> Object {
        if items.is_empty() { self } else { self.field(name, array(items)) }
    }

    fn header(self, header: &Option<ResponseHeader>) -> Object {
        let Some(header) = header else { return self };
        self.field("header", Object::new().header_fields(&Some(*header)).end())
    }

    /// Adds the fields of the header directly to this object, as Go does for an embedded struct.
    fn header_fields(self, header: &Option<ResponseHeader>) -> Object {
        let header = header.unwrap_or_default();
        self.number("cluster_id", header.cluster_id)
            .number("member_id", header.member_id)
            .number("revision", header.revision)
            .number("raft_term", header.raft_term)
    }

    fn end(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

pub(super) fn range(response: &RangeResponse) -> String {
    let object = Object::new().header(&response.header).pairs("kvs", &response.kvs);
    object.truth("more", response.more).number("count", response.count).end()
}

/// The text of [`range`] before the first pair. [`next_pairs`] and [`range_end`] continue it.
pub(super) fn range_start(header: &Option<ResponseHeader>) -> String {
    Object::new().header(header).0
}

pub(super) fn next_pairs(before: usize, kvs: &[KeyValue]) -> String {
    let next = |(nth, kv)| format!("{}{}", if nth == 0 { ",\"kvs\":[" } else { "," }, pair(kv));
    (before..).zip(kvs).map(next).collect()
}

pub(super) fn range_end(pairs: usize, count: i64) -> String {
    Object(if pairs > 0 { "]" } else { "" }.to_owned()).number("count", count).end() + "\n"
}

pub(super) fn put(response: &PutResponse) -> String {
    let object = Object::new().header(&response.header);
    match &response.prev_kv {
        Some(kv) => object.field("prev_kv", pair(kv)).end(),
        None => object.end(),
    }
}

pub(super) fn delete_range(response: &DeleteRangeResponse) -> String {
    let object = Object::new().header(&response.header).number("deleted", response.deleted);
    object.pairs("prev_kvs", &response.prev_kvs).end()
}

pub(super) fn txn(response: &TxnResponse) -> String {
    let answer = |answer: &ResponseOp| {
        let response = match &answer.response {
            Some(Response::ResponseRange(response)) => Object::new().field("response_range", range(response)).end(),
            Some(Response::ResponsePut(response)) => Object::new().field("response_put", put(response)).end(),
            Some(Response::ResponseDeleteRange(response)) => {
                Object::new().field("response_delete_range", delete_range(response)).end()
            }
            Some(Response::ResponseTxn(response)) => Object::new().field("response_txn", txn(response)).end(),
            None => "null".to_string(),
        };
        Object::new().field("Response", response).end()
    };
    let object = Object::new().header(&response.header).truth("succeeded", response.succeeded);
    object.list("responses", response.responses.iter().map(answer).collect()).end()
}

/// Encodes a response to a watch, or the error that has ended the watch. Most errors come without a header; then the
/// header is printed as `{}` and the events as `null`.
pub(super) fn watch(watched: &Watched) -> String {
    let event = |event: &Event| {
        let object = Object::new().number("type", event.r#type);
        let object = event.kv.iter().fold(object, |object, kv| object.field("kv", pair(kv)));
        event.prev_kv.iter().fold(object, |object, kv| object.field("prev_kv", pair(kv))).end()
    };
    let is_answer = watched.header != ResponseHeader::default();
    let events = if is_answer { array(watched.events.iter().map(event).collect()) } else { "null".to_string() };
    Object::new()
        .field("Header", Object::new().header_fields(&Some(watched.header)).end())
        .field("Events", events)
        .field("CompactRevision", watched.compact_revision.to_string())
        .field("Canceled", watched.canceled.to_string())
        .field("Created", "false".to_string())
        .field("CancelReason", json_string(watched.cancel_reason.as_bytes()))
        .end()
}

pub(super) fn lease_grant(response: &LeaseGrantResponse) -> String {
    let object = Object::new().header_fields(&response.header).field("ID", response.id.to_string());
    object.field("TTL", response.ttl.to_string()).field("Error", json_string(response.error.as_bytes())).end()
}

pub(super) fn lease_revoke(response: &LeaseRevokeResponse) -> String {
    header(&response.header)
}

pub(super) fn lease_keep_alive(response: &LeaseKeepAliveResponse) -> String {
    let object = Object::new().header_fields(&response.header).field("ID", response.id.to_string());
    object.field("TTL", response.ttl.to_string()).end()
}

pub(super) fn lease_time_to_live(response: &LeaseTimeToLiveResponse) -> String {
    let keys = response.keys.iter().map(|key| format!("\"{}\"", base64::encode(key))).collect();
    let keys = if response.keys.is_empty() { "null".to_string() } else { array(keys) };
    Object::new()
        .header_fields(&response.header)
        .field("id", response.id.to_string())
        .field("ttl", response.ttl.to_string())
        .field("granted-ttl", response.granted_ttl.to_string())
        .field("keys", keys)
        .end()
}

pub(super) fn leases(response: &LeaseLeasesResponse) -> String {
    let ids = response.leases.iter().map(|lease| Object::new().field("id", lease.id.to_string()).end());
    Object::new().header_fields(&response.header).field("leases", array(ids.collect())).end()
}

/// Encodes a response about the membership: the header, the added member if there is one, and all members. With
/// `--hex`, the ids in the header and the ids of the members are in hexadecimal.
pub(super) fn membership(
    hex: bool,
    header: &Option<ResponseHeader>,
    added: &Option<Member>,
    members: &[Member],
) -> String {
    let object = match (hex, header) {
        (false, _) => Object::new().header(header),
        (true, None) => Object::new().field("header", "null".to_owned()),
        (true, Some(header)) => {
            let ids = Object::new().field("cluster_id", hex_id(header.cluster_id));
            let ids = ids.field("member_id", hex_id(header.member_id)).number("revision", header.revision);
            Object::new().field("header", ids.number("raft_term", header.raft_term).end())
        }
    };
    let object = added.iter().fold(object, |object, added| object.field("member", member(hex, added)));
    let members = members.iter().map(|one| member(hex, one)).collect();
    if hex { object.field("members", array(members)).end() } else { object.list("members", members).end() }
}

fn member(hex: bool, member: &Member) -> String {
    let object = Object::new();
    let object = if hex { object.field("ID", hex_id(member.id)) } else { object.number("ID", member.id) };
    object
        .text("name", &member.name)
        .list("peerURLs", strings(&member.peer_ur_ls))
        .list("clientURLs", strings(&member.client_ur_ls))
        .truth("isLearner", member.is_learner)
        .end()
}

fn hex_id(id: u64) -> String {
    format!("\"{id:x}\"")
}

pub(super) fn downgrade(response: &DowngradeResponse) -> String {
    Object::new().header(&response.header).text("version", &response.version).end()
}

pub(super) fn auth_status(response: &AuthStatusResponse) -> String {
    let object = Object::new().header(&response.header).truth("enabled", response.enabled);
    object.number("authRevision", response.auth_revision).end()
}

pub(super) fn role_get(response: &AuthRoleGetResponse) -> String {
    let permission = |permission: &Permission| {
        let object = Object::new().number("permType", permission.perm_type);
        object.bytes("key", &permission.key).bytes("range_end", &permission.range_end).end()
    };
    let permissions = response.perm.iter().map(permission).collect();
    Object::new().header(&response.header).list("perm", permissions).end()
}

/// Encodes a response with a list of names, which has the name `field`.
pub(super) fn names(header: &Option<ResponseHeader>, field: &str, names: &[String]) -> String {
    Object::new().header(header).list(field, strings(names)).end()
}

/// Encodes a response that has only a header.
pub(super) fn header(header: &Option<ResponseHeader>) -> String {
    Object::new().header(header).end()
}

pub(super) fn alarm(response: &AlarmResponse) -> String {
    let alarms = response.alarms.iter();
    let alarms =
        alarms.map(|alarm| Object::new().number("memberID", alarm.member_id).number("alarm", alarm.alarm).end());
    Object::new().header(&response.header).list("alarms", alarms.collect()).end()
}

pub(super) fn health(list: &[Health]) -> String {
    let item = |health: &Health| {
        Object::new()
            .field("endpoint", json_string(health.endpoint.as_bytes()))
            .field("health", health.healthy.to_string())
            .field("took", json_string(health.took.as_bytes()))
            .text("error", &health.error)
            .end()
    };
    array(list.iter().map(item).collect())
}

pub(super) fn status(list: &[(String, StatusResponse)]) -> String {
    let item = |(endpoint, status): &(String, StatusResponse)| {
        let object = Object::new()
            .header(&status.header)
            .text("version", &status.version)
            .number("dbSize", status.db_size)
            .number("leader", status.leader)
            .number("raftIndex", status.raft_index)
            .number("raftTerm", status.raft_term)
            .number("raftAppliedIndex", status.raft_applied_index)
            .list("errors", strings(&status.errors))
            .number("dbSizeInUse", status.db_size_in_use)
            .truth("isLearner", status.is_learner)
            .text("storageVersion", &status.storage_version)
            .number("dbSizeQuota", status.db_size_quota);
        let object = status.downgrade_info.iter().fold(object, |object, info| {
            let info = Object::new().truth("enabled", info.enabled).text("targetVersion", &info.target_version);
            object.field("downgradeInfo", info.end())
        });
        Object::new().field("Endpoint", json_string(endpoint.as_bytes())).field("Status", object.end()).end()
    };
    array(list.iter().map(item).collect())
}

pub(super) fn hashkv(list: &[(String, HashKvResponse)]) -> String {
    let item = |(endpoint, answer): &(String, HashKvResponse)| {
        let object = Object::new()
            .header(&answer.header)
            .number("hash", answer.hash)
            .number("compact_revision", answer.compact_revision)
            .number("hash_revision", answer.hash_revision);
        Object::new().field("Endpoint", json_string(endpoint.as_bytes())).field("HashKV", object.end()).end()
    };
    array(list.iter().map(item).collect())
}

/// Encodes the status of a snapshot. Fields whose value is zero are printed too, unlike in most responses.
pub(super) fn snapshot_status(status: &Status) -> String {
    Object::new()
        .field("hash", status.hash.to_string())
        .field("revision", status.revision.to_string())
        .field("totalKey", status.total_keys.to_string())
        .field("totalSize", status.total_bytes.to_string())
        .field("version", format!("\"{}\"", status.version.map(|version| version.to_string()).unwrap_or_default()))
        .end()
}

pub(super) fn hash_kv_of_file(hash: &HashKv) -> String {
    Object::new()
        .field("hash", hash.hash.to_string())
        .field("hashRevision", hash.hash_revision.to_string())
        .field("compactRevision", hash.compact_revision.to_string())
        .end()
}

fn pair(kv: &KeyValue) -> String {
    Object::new().pair_fields(kv).end()
}

fn strings(items: &[String]) -> Vec<String> {
    items.iter().map(|item| json_string(item.as_bytes())).collect()
}

fn array(items: Vec<String>) -> String {
    format!("[{}]", items.join(","))
}
