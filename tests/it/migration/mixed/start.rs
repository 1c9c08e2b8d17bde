//! Starts mixed clusters, and compares the states of their members.

use std::collections::BTreeMap;
use std::path::Path;

use lockstep::proto::authpb::Permission;
use lockstep::proto::etcdserverpb::*;
use lockstep::proto::mvccpb::KeyValue;
use tonic::{Code, Status};

use super::import;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::wait::eventually;

/// Starts three etcds, and replaces those in `ours` by a `lockstepd` each, one after the other. `before_import` gets
/// the data directory of each stopped etcd. Returns `None` if the oracle is missing.
pub fn mixed(release: Etcd, ours: &[usize], flags: &[&str], before_import: impl Fn(&Path)) -> Option<Cluster> {
    let mut cluster = Cluster::start_with(Kind::Etcd(release), 3, flags)?;
    for i in ours {
        replace(&mut cluster, *i, &before_import);
    }
    Some(cluster)
}

/// Stops an etcd, imports its data, and starts a `lockstepd` as the same member.
pub fn replace(cluster: &mut Cluster, i: usize, before_import: impl Fn(&Path)) {
    cluster.members[i].terminate();
    let old = cluster.members[i].data_dir.clone();
    before_import(&old);
    let made = old.with_extension("made");
    import(&old, &made);
    cluster.members[i].switch_to(Kind::Lockstepd, &made);
    restart(cluster, i);
}

/// Starts a stopped member, and waits until it answers its clients. Its health would also depend on alarms.
pub fn restart(cluster: &mut Cluster, i: usize) {
    cluster.members[i].spawn();
    let client = cluster.client(i);
    let answers = || client.status(StatusRequest {}).err().is_none_or(|error| error.code() != Code::Unavailable);
    eventually(&format!("member {i} answers"), answers);
}

pub fn clients(cluster: &Cluster) -> Vec<Client> {
    (0..cluster.members.len()).map(|i| cluster.client(i)).collect()
}

pub fn member_id(client: &Client) -> Result<u64, Status> {
    Ok(client.status(StatusRequest {})?.header.expect("a header").member_id)
}

/// Transfers the leadership to member `i`.
pub fn lead(clients: &[Client], i: usize) {
    eventually(&format!("member {i} leads"), || {
        let ids: Vec<u64> = clients.iter().map(|client| member_id(client).unwrap_or_default()).collect();
        let leader = clients[i].status(StatusRequest {}).map_or(0, |status| status.leader);
        if leader != 0 && leader == ids[i] {
            return Ok(());
        }
        // A transfer fails while the members are not connected, or if another election comes first.
        if let Some(from) = ids.iter().position(|id| leader != 0 && *id == leader) {
            let _ = clients[from].move_leader(MoveLeaderRequest { target_id: ids[i] });
        }
        Err(format!("{leader:x} of {ids:x?} leads"))
    });
}

/// Everything that the members of a cluster must have in common.
#[derive(Debug, Default, PartialEq)]
struct State {
    revision: i64,
    hash: u32,
    data: Vec<KeyValue>,
    leases: Vec<i64>,
    members: Vec<Member>,
    alarms: Vec<AlarmMember>,
    /// Whether authentication is enabled, and the auth revision.
    auth: (bool, u64),
    users: BTreeMap<String, Vec<String>>,
    roles: BTreeMap<String, Vec<Permission>>,
}

/// The state of one member. With authentication enabled, its client must be `root`.
fn state(client: &Client) -> Result<State, Status> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), serializable: true, ..Default::default() };
    let (mut users, mut roles) = (BTreeMap::new(), BTreeMap::new());
    for name in client.user_list(AuthUserListRequest {})?.users {
        users.insert(name.clone(), client.user_get(AuthUserGetRequest { name })?.roles);
    }
    for role in client.role_list(AuthRoleListRequest {})?.roles {
        let permissions = client.role_get(AuthRoleGetRequest { role: role.clone() })?.perm;
        // `root` may do everything. etcd 3.5 lists no permission for it, and later releases list one.
        roles.insert(role.clone(), if role == "root" { Vec::new() } else { permissions });
    }
    let auth = client.auth_status(AuthStatusRequest {})?;
    let mut leases: Vec<i64> =
        client.lease_leases(LeaseLeasesRequest {})?.leases.iter().map(|lease| lease.id).collect();
    leases.sort_unstable();
    let mut members = client.member_list(MemberListRequest { linearizable: false })?.members;
    members.sort_by_key(|member| member.id);
    let range = client.range(all)?;
    let revision = range.header.expect("a header").revision;
    Ok(State {
        revision,
        hash: client.hash_kv(HashKvRequest { revision })?.hash,
        data: range.kvs,
        leases,
        members,
        alarms: client.alarm(AlarmRequest::default())?.alarms,
        auth: (auth.enabled, auth.auth_revision),
        users,
        roles,
    })
}

/// Waits until all members have applied the same entries, and have the same state. Panics with the differences if they
/// do not get there.
pub fn agree(clients: &[Client], what: &str) {
    eventually(&format!("{what}: the members agree"), || {
        let states: Result<Vec<State>, Status> = clients.iter().map(state).collect();
        match states {
            Ok(states) if states.iter().all(|state| *state == states[0]) => Ok(()),
            // A lease has expired between two answers, a compaction is not complete, or a member is behind.
            found => Err(differences(&found)),
        }
    });
}

fn differences(found: &Result<Vec<State>, Status>) -> String {
    let Ok(states) = found else { return format!("{found:?}") };
    let mut text = String::new();
    let mut compare = |what: &str, part: &dyn Fn(&State) -> String| {
        let parts: Vec<String> = states.iter().map(part).collect();
        if parts.iter().any(|part| *part != parts[0]) {
            text += &format!("\n{what}:\n  {}", parts.join("\n  "));
        }
    };
    compare("revision", &|state| state.revision.to_string());
    compare("hash", &|state| state.hash.to_string());
    let keys =
        |state: &State| state.data.iter().map(|kv| (kv.key.clone(), kv.mod_revision, kv.lease)).collect::<Vec<_>>();
    compare("keys, with their revisions and leases", &|state| format!("{:?}", keys(state)));
    compare("data", &|state| format!("{:?}", state.data));
    compare("leases", &|state| format!("{:?}", state.leases));
    compare("members", &|state| format!("{:?}", state.members));
    compare("alarms", &|state| format!("{:?}", state.alarms));
    compare("auth", &|state| format!("{:?}", state.auth));
    compare("users", &|state| format!("{:?}", state.users));
    compare("roles", &|state| format!("{:?}", state.roles));
    text
}
