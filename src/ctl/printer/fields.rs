//! The format `--write-out=fields`: one line for each field of the response, as `"Name" : value`.

use std::fmt::{Display, Write};

use lockstep_core::interop::status::Status;
use lockstep_core::mvcc::HashKv;
use lockstep_host::client::watch::Watched;
use lockstep_host::golang::{hex16, quote};
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, AuthRoleListResponse, DeleteRangeResponse, HashKvResponse, LeaseGrantResponse,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, MemberListResponse, PutResponse,
    RangeResponse, ResponseHeader, StatusResponse, TxnResponse,
};
use lockstep_proto::mvccpb::KeyValue;

use super::Health;
use super::simple::alarm_name;

/// The output under construction.
struct Fields {
    text: String,
    /// Whether ids are printed in hexadecimal (`--hex`).
    hex: bool,
}

impl Fields {
    fn new(hex: bool) -> Fields {
        Fields { text: String::new(), hex }
    }

    fn line(&mut self, name: impl Display, value: impl Display) {
        writeln!(self.text, "\"{name}\" : {value}").expect("a string takes everything");
    }

    fn quoted(&mut self, name: &str, value: &[u8]) {
        self.line(name, quote(value));
    }

    /// Adds the id of a cluster or a member.
    fn id(&mut self, name: &str, id: u64) {
        if self.hex { self.line(name, format_args!("{id:x}")) } else { self.line(name, id) }
    }

    fn lease(&mut self, name: &str, id: i64) {
        if self.hex { self.line(name, hex16(id)) } else { self.line(name, id) }
    }

    /// Adds the fields of a response header. As in etcdctl, a revision of 0 is left out: the headers of membership
    /// responses have no revision.
    fn header(&mut self, header: &Option<ResponseHeader>) {
        let header = header.unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        if header.revision > 0 {
            self.line("Revision", header.revision);
        }
        self.line("RaftTerm", header.raft_term);
    }

    fn pair(&mut self, prefix: &str, kv: &KeyValue) {
        let lease = if self.hex { hex16(kv.lease) } else { kv.lease.to_string() };
        let (key, value) = (quote(&kv.key), quote(&kv.value));
        let fields: [(&str, &dyn Display); 6] = [
            ("Key", &key),
            ("CreateRevision", &kv.create_revision),
            ("ModRevision", &kv.mod_revision),
            ("Version", &kv.version),
            ("Value", &value),
            ("Lease", &lease),
        ];
        fields.into_iter().for_each(|(name, value)| self.line(format_args!("{prefix}{name}"), value));
    }
}

pub(super) fn range(hex: bool, response: &RangeResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    response.kvs.iter().for_each(|kv| out.pair("", kv));
    out.line("More", response.more);
    out.line("Count", response.count);
    out.text
}

pub(super) fn put(hex: bool, response: &PutResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    response.prev_kv.iter().for_each(|kv| out.pair("Prev", kv));
    out.text
}

pub(super) fn delete_range(hex: bool, response: &DeleteRangeResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    out.line("Deleted", response.deleted);
    response.prev_kvs.iter().for_each(|kv| out.pair("Prev", kv));
    out.text
}

pub(super) fn txn(hex: bool, response: &TxnResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    out.line("Succeeded", response.succeeded);
    for answer in &response.responses {
        out.text.push_str(&match &answer.response {
            Some(Response::ResponseRange(response)) => range(hex, response),
            Some(Response::ResponsePut(response)) => put(hex, response),
            Some(Response::ResponseDeleteRange(response)) => delete_range(hex, response),
            Some(Response::ResponseTxn(response)) => txn(hex, response),
            None => "\"Unknown\" : \"\"\n".to_string(),
        });
    }
    out.text
}

pub(super) fn watch(hex: bool, watched: &Watched) -> String {
    let mut out = Fields::new(hex);
    out.header(&Some(watched.header));
    for event in &watched.events {
        out.line("Type", event.r#type().as_str_name());
        event.prev_kv.iter().for_each(|kv| out.pair("Prev", kv));
        event.kv.iter().for_each(|kv| out.pair("", kv));
    }
    out.text
}

pub(super) fn lease_grant(hex: bool, response: &LeaseGrantResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    out.lease("ID", response.id);
    out.line("TTL", response.ttl);
    out.text
}

/// A response that has only a header.
pub(super) fn header(hex: bool, header: &Option<ResponseHeader>) -> String {
    let mut out = Fields::new(hex);
    out.header(header);
    out.text
}

pub(super) fn lease_keep_alive(hex: bool, response: &LeaseKeepAliveResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    out.lease("ID", response.id);
    out.line("TTL", response.ttl);
    out.text
}

pub(super) fn lease_time_to_live(hex: bool, response: &LeaseTimeToLiveResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    out.lease("ID", response.id);
    out.line("TTL", response.ttl);
    out.line("GrantedTTL", response.granted_ttl);
    response.keys.iter().for_each(|key| out.quoted("Key", key));
    out.text
}

pub(super) fn leases(hex: bool, response: &LeaseLeasesResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    response.leases.iter().for_each(|lease| out.lease("ID", lease.id));
    out.text
}

pub(super) fn member_list(hex: bool, response: &MemberListResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    for member in &response.members {
        out.id("ID", member.id);
        out.quoted("Name", member.name.as_bytes());
        member.peer_ur_ls.iter().for_each(|url| out.quoted("PeerURL", url.as_bytes()));
        member.client_ur_ls.iter().for_each(|url| out.quoted("ClientURL", url.as_bytes()));
        out.line("IsLearner", member.is_learner);
        out.text.push('\n');
    }
    out.text
}

pub(super) fn role_get(hex: bool, response: &AuthRoleGetResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    for permission in &response.perm {
        // etcdctl prints two spaces before the type.
        out.line("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
        out.quoted("Key", &permission.key);
        out.quoted("RangeEnd", &permission.range_end);
    }
    out.text
}

pub(super) fn role_list(hex: bool, response: &AuthRoleListResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    out.text.push_str("\"Roles\" :");
    response.roles.iter().for_each(|role| out.text.push_str(&format!(" {}", quote(role.as_bytes()))));
    out.text.push('\n');
    out.text
}

pub(super) fn alarm(hex: bool, response: &AlarmResponse) -> String {
    let mut out = Fields::new(hex);
    out.header(&response.header);
    for alarm in &response.alarms {
        out.id("MemberID", alarm.member_id);
        out.line("AlarmType", alarm_name(alarm.alarm));
        out.text.push('\n');
    }
    out.text
}

pub(super) fn health(list: &[Health]) -> String {
    let mut out = Fields::new(false);
    for health in list {
        out.quoted("Endpoint", health.endpoint.as_bytes());
        out.line("Health", health.healthy);
        out.line("Took", &health.took);
        out.line("Error", &health.error);
        out.text.push('\n');
    }
    out.text
}

pub(super) fn status(hex: bool, list: &[(String, StatusResponse)]) -> String {
    let mut out = Fields::new(hex);
    for (endpoint, status) in list {
        out.header(&status.header);
        out.quoted("Version", status.version.as_bytes());
        out.quoted("StorageVersion", status.storage_version.as_bytes());
        out.line("DBSize", status.db_size);
        out.line("DBSizeInUse", status.db_size_in_use);
        out.line("DBSizeQuota", status.db_size_quota);
        out.line("Leader", status.leader);
        out.line("IsLearner", status.is_learner);
        out.line("RaftIndex", status.raft_index);
        out.line("RaftAppliedIndex", status.raft_applied_index);
        out.line("Errors", format!("[{}]", status.errors.join(" ")));
        out.quoted("Endpoint", endpoint.as_bytes());
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        out.quoted("DowngradeTargetVersion", downgrade.target_version.as_bytes());
        out.line("DowngradeEnabled", downgrade.enabled);
        out.text.push('\n');
    }
    out.text
}

pub(super) fn hashkv(hex: bool, list: &[(String, HashKvResponse)]) -> String {
    let mut out = Fields::new(hex);
    for (endpoint, answer) in list {
        out.header(&answer.header);
        out.quoted("Endpoint", endpoint.as_bytes());
        out.line("Hash", answer.hash);
        out.line("HashRevision", answer.hash_revision);
        out.text.push('\n');
    }
    out.text
}

pub(super) fn snapshot_status(status: &Status) -> String {
    let mut out = Fields::new(false);
    out.line("Hash", status.hash);
    out.line("Revision", status.revision);
    out.line("Keys", status.total_keys);
    out.line("Size", status.total_bytes);
    out.line("Version", status.version.map(|version| version.to_string()).unwrap_or_default());
    out.text
}

pub(super) fn hash_kv_of_file(hash: &HashKv) -> String {
    let mut out = Fields::new(false);
    out.line("Hash", hash.hash);
    out.line("Hash revision", hash.hash_revision);
    out.line("Compact revision", hash.compact_revision);
    out.text
}
