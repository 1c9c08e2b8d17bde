//! The output formats of etcdctl 3.7.5, one file for each format. The output equals that of etcdctl byte for byte.
//!
//! A [`Printer`] prints the response of a command in the chosen format, or fails if the command lacks that format.

mod fields;
mod json;
mod protobuf;
mod simple;
mod table;

use lockstep_core::interop::status::Status;
use lockstep_core::mvcc::HashKv;
use lockstep_host::client::watch::Watched;
use lockstep_host::golang::human_bytes;
use lockstep_proto::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserAddResponse,
    AuthUserGetResponse, AuthUserListResponse, DeleteRangeResponse, DowngradeResponse, HashKvResponse,
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse,
    MemberAddResponse, MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse,
    MoveLeaderResponse, PutResponse, RangeResponse, ResponseHeader, StatusResponse, TxnResponse,
};

pub(crate) use self::table::columns;
use crate::{Failure, code, emit, emit_live, say_error_bytes};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    #[default]
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

/// The result of the health check of one endpoint.
#[derive(Debug)]
pub(crate) struct Health {
    pub endpoint: String,
    pub healthy: bool,
    /// How long the check took, as Go prints a duration.
    pub took: String,
    /// Why the endpoint is unhealthy; empty if it is healthy.
    pub error: String,
}

/// The output format that the user has chosen, and its options.
#[derive(Clone, Debug, Default)]
pub struct Printer {
    pub format: Format,
    /// Whether `--hex` is set. It applies to keys and values in the simple format, to ids in membership responses
    /// in the JSON format, and to ids in the `fields` format.
    pub hex: bool,
    /// Whether the simple format prints values without their keys.
    pub value_only: bool,
    /// Whether the command prints until it is stopped, as `watch` does. If its output goes to a pipe, the command
    /// also ends when the reader closes the pipe.
    pub live: bool,
}

impl Printer {
    pub fn choose(&mut self, name: &str, hex: bool) -> Result<(), Failure> {
        self.hex = hex;
        self.format = match name {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "protobuf" => Format::Protobuf,
            "table" => Format::Table,
            _ => return Err(Failure::new(code::BAD_FEATURE, "unsupported output format")),
        };
        Ok(())
    }

    pub fn range(&self, response: &RangeResponse) -> Result<(), Failure> {
        self.show(match self.format {
            // A long list needs no second copy in memory.
            Format::Simple => return response.kvs.chunks(256).try_for_each(|kvs| self.show(simple::pairs(self, kvs))),
            Format::Fields => fields::range(self.hex, response).into(),
            Format::Json => json::line(json::range(response)),
            Format::Protobuf => protobuf::message(response),
            Format::Table => return unsupported("table"),
        })
    }

    /// Prints pages like one response with all their keys, in the simple format or in JSON. There is at least one.
    pub(crate) fn pages(&self, pages: impl Iterator<Item = Result<RangeResponse, Failure>>) -> Result<(), Failure> {
        if self.format != Format::Json {
            return pages.into_iter().try_for_each(|page| self.range(&page?));
        }
        let (mut pairs, mut count) = (0, 0);
        for (nth, page) in pages.enumerate() {
            let page = page?;
            let start = if nth == 0 { json::range_start(&page.header) } else { String::new() };
            self.show((start + &json::next_pairs(pairs, &page.kvs)).into())?;
            (pairs, count) = (pairs + page.kvs.len(), count + page.count);
        }
        self.show(json::range_end(pairs, count).into())
    }

    pub fn put(&self, response: &PutResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::put(self, response),
            Format::Fields => fields::put(self.hex, response).into(),
            Format::Json => json::line(json::put(response)),
            Format::Protobuf => protobuf::message(response),
            Format::Table => return unsupported("table"),
        })
    }

    pub fn delete_range(&self, response: &DeleteRangeResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::delete_range(self, response),
            Format::Fields => fields::delete_range(self.hex, response).into(),
            Format::Json => json::line(json::delete_range(response)),
            Format::Protobuf => protobuf::message(response),
            Format::Table => return unsupported("table"),
        })
    }

    pub fn txn(&self, response: &TxnResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::txn(self, response),
            Format::Fields => fields::txn(self.hex, response).into(),
            Format::Json => json::line(json::txn(response)),
            Format::Protobuf => protobuf::message(response),
            Format::Table => return unsupported("table"),
        })
    }

    pub fn watch(&self, watched: &Watched) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::watch(self, watched),
            Format::Fields => fields::watch(self.hex, watched).into(),
            Format::Json => json::line(json::watch(watched)),
            Format::Protobuf => protobuf::watch(watched),
            Format::Table => return unsupported("table"),
        })
    }

    pub fn lease_grant(&self, response: &LeaseGrantResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::lease_grant(response),
            Format::Fields => fields::lease_grant(self.hex, response).into(),
            Format::Json => json::line(json::lease_grant(response)),
            Format::Protobuf => protobuf::header(&response.header),
            Format::Table => return unsupported("table"),
        })
    }

    pub fn lease_revoke(&self, id: i64, response: &LeaseRevokeResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::lease_revoke(id),
            Format::Fields => fields::header(self.hex, &response.header).into(),
            Format::Json => json::line(json::lease_revoke(response)),
            Format::Protobuf => return Err(protobuf::refused_revoke()),
            Format::Table => return unsupported("table"),
        })
    }

    pub(crate) fn lease_keep_alive(&self, response: &LeaseKeepAliveResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::lease_keep_alive(response),
            Format::Fields => fields::lease_keep_alive(self.hex, response).into(),
            Format::Json => json::line(json::lease_keep_alive(response)),
            Format::Protobuf => protobuf::header(&response.header),
            Format::Table => return unsupported("table"),
        })
    }

    pub(crate) fn lease_time_to_live(&self, response: &LeaseTimeToLiveResponse, keys: bool) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::lease_time_to_live(response, keys),
            Format::Fields => fields::lease_time_to_live(self.hex, response).into(),
            Format::Json => json::line(json::lease_time_to_live(response)),
            Format::Protobuf => protobuf::header(&response.header),
            Format::Table => return unsupported("table"),
        })
    }

    pub fn leases(&self, response: &LeaseLeasesResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::leases(response),
            Format::Fields => fields::leases(self.hex, response).into(),
            Format::Json => json::line(json::leases(response)),
            Format::Protobuf => protobuf::header(&response.header),
            Format::Table => return unsupported("table"),
        })
    }

    pub(crate) fn member_list(&self, response: &MemberListResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::rows(&member_rows(response)),
            Format::Fields => fields::member_list(self.hex, response).into(),
            Format::Json => json::line(json::membership(self.hex, &response.header, &None, &response.members)),
            Format::Protobuf => protobuf::message(response),
            Format::Table => table::draw(&MEMBER_HEAD, &member_rows(response)).into(),
        })
    }

    pub(crate) fn member_add(&self, response: &MemberAddResponse) -> Result<(), Failure> {
        let member = response.member.clone().unwrap_or_default();
        let done = if member.is_learner { "added as learner to" } else { "added to" };
        let json = |response: &MemberAddResponse| {
            json::membership(self.hex, &response.header, &response.member, &response.members)
        };
        self.change(response, || simple::member(member.id, done, &response.header), json)
    }

    pub(crate) fn member_remove(&self, id: u64, response: &MemberRemoveResponse) -> Result<(), Failure> {
        let json =
            |response: &MemberRemoveResponse| json::membership(self.hex, &response.header, &None, &response.members);
        self.change(response, || simple::member(id, "removed from", &response.header), json)
    }

    pub(crate) fn member_update(&self, id: u64, response: &MemberUpdateResponse) -> Result<(), Failure> {
        let json =
            |response: &MemberUpdateResponse| json::membership(self.hex, &response.header, &None, &response.members);
        self.change(response, || simple::member(id, "updated in", &response.header), json)
    }

    pub(crate) fn member_promote(&self, id: u64, response: &MemberPromoteResponse) -> Result<(), Failure> {
        let json =
            |response: &MemberPromoteResponse| json::membership(self.hex, &response.header, &None, &response.members);
        self.change(response, || simple::member(id, "promoted in", &response.header), json)
    }

    pub(crate) fn move_leader(&self, leader: u64, target: u64, response: &MoveLeaderResponse) -> Result<(), Failure> {
        let moved = || format!("Leadership transferred from {leader:x} to {target:x}\n");
        self.change(response, moved, |response| json::header(&response.header))
    }

    pub(crate) fn downgrade(&self, done: &str, response: &DowngradeResponse) -> Result<(), Failure> {
        let sentence = || format!("Downgrade {done} success, cluster version {}\n", response.version);
        self.change(response, sentence, json::downgrade)
    }

    pub(crate) fn auth_status(&self, response: &AuthStatusResponse) -> Result<(), Failure> {
        let (enabled, revision) = (response.enabled, response.auth_revision);
        let sentence = || format!("Authentication Status: {enabled}\nAuthRevision: {revision}\n");
        self.change(response, sentence, json::auth_status)
    }

    /// Prints the response to a change of users or roles, which has only a header. The simple format prints `sentence`.
    pub(crate) fn auth_change(
        &self,
        header: Option<ResponseHeader>,
        sentence: impl Into<Vec<u8>>,
    ) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => sentence.into(),
            Format::Fields => fields::header(self.hex, &header).into(),
            Format::Json => json::line(json::header(&header)),
            // All these responses have the same encoding.
            Format::Protobuf => protobuf::message(&AuthUserAddResponse { header }),
            Format::Table => return unsupported("table"),
        })
    }

    pub(crate) fn revoked_permission(
        &self,
        header: Option<ResponseHeader>,
        role: &str,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Failure> {
        self.auth_change(header, simple::revoked_permission(role, key, range_end))
    }

    pub(crate) fn role_get(&self, name: &str, response: &AuthRoleGetResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::role_get(name, response),
            Format::Fields => fields::role_get(self.hex, response).into(),
            Format::Json => json::line(json::role_get(response)),
            Format::Protobuf => protobuf::message(response),
            Format::Table => return unsupported("table"),
        })
    }

    pub(crate) fn role_list(&self, response: &AuthRoleListResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::names(&response.roles).into(),
            Format::Fields => fields::role_list(self.hex, response).into(),
            Format::Json => json::line(json::names(&response.header, "roles", &response.roles)),
            Format::Protobuf => protobuf::message(response),
            Format::Table => return unsupported("table"),
        })
    }

    pub(crate) fn user_get(&self, name: &str, response: &AuthUserGetResponse) -> Result<(), Failure> {
        let roles = || response.roles.iter().map(|role| format!(" {role}")).collect::<String>();
        let sentence = || format!("User: {name}\nRoles:{}\n", roles());
        self.change(response, sentence, |response| json::names(&response.header, "roles", &response.roles))
    }

    pub(crate) fn user_list(&self, response: &AuthUserListResponse) -> Result<(), Failure> {
        let json = |response: &AuthUserListResponse| json::names(&response.header, "users", &response.users);
        self.change(response, || simple::names(&response.users), json)
    }

    pub(crate) fn alarm(&self, response: &AlarmResponse) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::alarms(response),
            Format::Fields => fields::alarm(self.hex, response).into(),
            Format::Json => json::line(json::alarm(response)),
            Format::Protobuf => protobuf::message(response),
            Format::Table => return unsupported("table"),
        })
    }

    pub(crate) fn endpoint_health(&self, list: &[Health]) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => {
                let (well, ill) = simple::health(list);
                say_error_bytes(&ill);
                well
            }
            Format::Fields => fields::health(list).into(),
            Format::Json => json::line(json::health(list)),
            Format::Protobuf => return unsupported("protobuf"),
            Format::Table => table::draw(&["endpoint", "health", "took", "error"], &health_rows(list)).into(),
        })
    }

    pub(crate) fn endpoint_status(&self, list: &[(String, StatusResponse)]) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::rows(&status_rows(list)),
            Format::Fields => fields::status(self.hex, list).into(),
            Format::Json => json::line(json::status(list)),
            Format::Protobuf => return unsupported("protobuf"),
            Format::Table => table::draw(&STATUS_HEAD, &status_rows(list)).into(),
        })
    }

    pub(crate) fn endpoint_hashkv(&self, list: &[(String, HashKvResponse)]) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::rows(&hashkv_rows(list)),
            Format::Fields => fields::hashkv(self.hex, list).into(),
            Format::Json => json::line(json::hashkv(list)),
            Format::Protobuf => return unsupported("protobuf"),
            Format::Table => table::draw(&["endpoint", "hash", "hash revision"], &hashkv_rows(list)).into(),
        })
    }

    pub(crate) fn snapshot_status(&self, status: &Status) -> Result<(), Failure> {
        let row = vec![
            format!("{:x}", status.hash),
            status.revision.to_string(),
            status.total_keys.to_string(),
            human_bytes(status.total_bytes),
            status.version.map(|version| version.to_string()).unwrap_or_default(),
        ];
        self.show(match self.format {
            Format::Simple => simple::rows(&vec![row]),
            Format::Fields => fields::snapshot_status(status).into(),
            Format::Json => json::line(json::snapshot_status(status)),
            Format::Protobuf => return unsupported("protobuf"),
            Format::Table => table::draw(&["hash", "revision", "total keys", "total size", "version"], &[row]).into(),
        })
    }

    /// Prints the result of `hashkv` for a file.
    pub(crate) fn hash_kv_of_file(&self, hash: &HashKv) -> Result<(), Failure> {
        let row = [hash.hash.to_string(), hash.hash_revision.to_string(), hash.compact_revision.to_string()];
        self.show(match self.format {
            Format::Simple => simple::rows(&vec![row.to_vec()]),
            Format::Fields => fields::hash_kv_of_file(hash).into(),
            Format::Json => json::line(json::hash_kv_of_file(hash)),
            Format::Protobuf => return unsupported("protobuf"),
            Format::Table => table::draw(&["hash", "hash revision", "compact revision"], &[row.to_vec()]).into(),
        })
    }

    /// Prints the output of a command that etcdctl does not have. `json` has the same data as `rows`.
    pub(crate) fn listing(&self, head: &[&str], rows: Rows, json: &serde_json::Value) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => simple::rows(&rows),
            Format::Fields => return unsupported("fields"),
            Format::Json => json::line(json.to_string()),
            Format::Protobuf => return unsupported("protobuf"),
            Format::Table => table::draw(head, &rows).into(),
        })
    }

    /// Prints a response that the formats `fields` and `table` do not support. The simple format prints `sentence`;
    /// the formats `json` and `protobuf` print the response itself.
    fn change<M: prost::Message>(
        &self,
        response: &M,
        sentence: impl Fn() -> String,
        json: impl Fn(&M) -> String,
    ) -> Result<(), Failure> {
        self.show(match self.format {
            Format::Simple => sentence().into(),
            Format::Fields => return unsupported("fields"),
            Format::Json => json::line(json(response)),
            Format::Protobuf => protobuf::message(response),
            Format::Table => return unsupported("table"),
        })
    }

    fn show(&self, text: Vec<u8>) -> Result<(), Failure> {
        if self.live {
            emit_live(&text)
        } else {
            emit(&text)
        }
        Ok(())
    }
}

fn unsupported(format: &str) -> Result<(), Failure> {
    Err(Failure::new(code::BAD_FEATURE, format!("{format} not supported as output format")))
}

const MEMBER_HEAD: [&str; 6] = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
const STATUS_HEAD: [&str; 16] = [
    "endpoint",
    "ID",
    "version",
    "storage version",
    "db size",
    "in use",
    "percentage not in use",
    "quota",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
    "downgrade target version",
    "downgrade enabled",
];

pub(crate) type Rows = Vec<Vec<String>>;

fn member_rows(response: &MemberListResponse) -> Rows {
    let row = |member: &lockstep_proto::etcdserverpb::Member| {
        vec![
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_string(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    response.members.iter().map(row).collect()
}

fn health_rows(list: &[Health]) -> Rows {
    let row = |health: &Health| {
        vec![health.endpoint.clone(), health.healthy.to_string(), health.took.clone(), health.error.clone()]
    };
    list.iter().map(row).collect()
}

fn status_rows(list: &[(String, StatusResponse)]) -> Rows {
    let row = |(endpoint, status): &(String, StatusResponse)| {
        let member_id = status.header.unwrap_or_default().member_id;
        let used = (status.db_size_in_use * 100).checked_div(status.db_size).unwrap_or(100);
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        vec![
            endpoint.clone(),
            format!("{member_id:x}"),
            status.version.clone(),
            status.storage_version.clone(),
            human_bytes(status.db_size as u64),
            human_bytes(status.db_size_in_use as u64),
            format!("{}%", 100 - used),
            human_bytes(status.db_size_quota as u64),
            (status.leader == member_id).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    };
    list.iter().map(row).collect()
}

fn hashkv_rows(list: &[(String, HashKvResponse)]) -> Rows {
    let row = |(endpoint, answer): &(String, HashKvResponse)| {
        vec![endpoint.clone(), answer.hash.to_string(), answer.hash_revision.to_string()]
    };
    list.iter().map(row).collect()
}
