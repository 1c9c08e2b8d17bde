//! Users, roles and permissions. A real etcd 3.7.5 answers the same requests in the same way.

pub mod changes;
mod decisions;
mod denied;
mod holes;
mod identities;
mod leases;
mod locks;
mod logins;
mod mirror;
mod names;
mod passwords;
mod promotions;
mod range_ends;
mod refusals;
mod watches;
mod withdrawal;

use std::fmt::Debug;

use lockstep::proto::authpb::{Permission, UserAddOptions, permission};
use lockstep::proto::etcdserverpb::request_op::Request as Op;
use lockstep::proto::etcdserverpb::*;
use lockstep_core::base64;
use tonic::Status;

use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::request::put;

const FLAGS: [&str; 1] = ["--unsafe-no-fsync"];

fn cluster(kind: Kind, members: usize) -> Option<Cluster> {
    Cluster::start_with(kind, members, &FLAGS)
}

pub fn add_user(root: &Client, name: &str) -> Result<AuthUserAddResponse, Status> {
    root.user_add(AuthUserAddRequest { name: name.to_owned(), password: name.to_owned(), ..Default::default() })
}

pub fn grant(root: &Client, user: &str, role: &str) -> Result<AuthUserGrantRoleResponse, Status> {
    root.user_grant_role(AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() })
}

pub fn allow(
    root: &Client,
    role: &str,
    kind: permission::Type,
    key: &str,
    range_end: &str,
) -> Result<AuthRoleGrantPermissionResponse, Status> {
    let perm = Permission { perm_type: kind.into(), key: key.into(), range_end: range_end.into() };
    root.role_grant_permission(AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(perm) })
}

/// Enables authentication. `alice` may read and write the key `a`, and read `b`. Returns a client that is `root`, and
/// one that is `alice`.
pub fn with_alice(cluster: &Cluster) -> (Client, Client) {
    let mut root = cluster.client(0);
    for user in ["root", "alice"] {
        add_user(&root, user).expect("a user");
    }
    root.role_add(AuthRoleAddRequest { name: "r".to_owned() }).expect("a role");
    allow(&root, "r", permission::Type::Readwrite, "a", "").expect("a permission");
    allow(&root, "r", permission::Type::Read, "b", "").expect("a permission");
    grant(&root, "alice", "r").expect("a role");
    grant(&root, "root", "root").expect("a role");
    root.auth_enable(AuthEnableRequest {}).expect("authentication");
    root.log_in("root", "root").expect("a login");
    let mut alice = cluster.client(cluster.members.len() - 1);
    alice.log_in("alice", "alice").expect("a login");
    (root, alice)
}

pub fn change_password(root: &Client, name: &str, password: &str) {
    let (name, password) = (name.to_owned(), password.to_owned());
    let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    root.user_change_password(request).expect("a new password");
}

/// The flag with which simple tokens expire within [`outlast_tokens`].
pub const SHORT_TOKENS: &str = "--auth-token-ttl=5";

/// Waits until the tokens that nobody uses have expired. Asking whether one has would renew it.
pub fn outlast_tokens() {
    std::thread::sleep(std::time::Duration::from_millis(5_200));
}

/// A new client of this URL that has logged in. The password is the name.
pub fn logged_in(url: &str, name: &str) -> Client {
    let mut client = Client::connect(url);
    client.log_in(name, name).expect("a login");
    client
}

fn get(key: &str, range_end: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), range_end: range_end.to_owned().into(), ..Default::default() }
}

fn txn(op: Op) -> TxnRequest {
    TxnRequest { success: vec![RequestOp { request: Some(op) }], ..Default::default() }
}

/// The error's text, or the empty text.
fn error<T: Debug>(result: Result<T, Status>) -> String {
    result.err().map(|status| status.message().to_owned()).unwrap_or_default()
}

/// Every request is logged as a slow one. The data directory has only hashes of passwords: etcd once wrote the requests
/// of logins to its log (GHSA-528j-9r78-wffx).
#[test]
fn cve_2021_28235_logs_have_no_passwords_hashes_and_tokens() {
    let slow = ["--warning-apply-duration=1ns", "--warning-unary-request-duration=1ns", "--log-level=debug"];
    let mut cluster = Cluster::lockstep(1, &[&FLAGS[..], &slow].concat());
    let mut root = cluster.client(0);
    let password = "Sesame-17";
    root.user_add(AuthUserAddRequest { name: "root".into(), password: password.into(), ..Default::default() })
        .expect("a user");
    grant(&root, "root", "root").expect("a role");
    root.auth_enable(AuthEnableRequest {}).expect("authentication");
    root.log_in("root", password).expect("a login");
    let token = root.authenticate(AuthenticateRequest { name: "root".into(), password: password.into() });
    let token = token.expect("a login").token;
    let request =
        AuthUserChangePasswordRequest { name: "root".into(), password: password.into(), ..Default::default() };
    root.user_change_password(request).expect("a change");
    let log = cluster.members[0].log();
    assert!(log.contains("auth_user_add:<name:") && log.contains("authenticate:<name:"), "{log}");
    let hash = base64::encode(b"$2");
    for secret in [password, "$2", &hash[..2], token.split('.').next().expect("its random part")] {
        assert!(!log.contains(&format!(":\\\"{secret}")) && !log.contains(token.as_str()), "{secret} is in\n{log}");
    }
    // The log has the hashes in base64. The store gets them with its next commit.
    cluster.members[0].terminate();
    let mut hashes = 0;
    for folder in ["wal", "snap"] {
        for file in std::fs::read_dir(cluster.members[0].data_dir.join("member").join(folder)).expect("a folder") {
            let path = file.expect("a file").path();
            let bytes = std::fs::read(&path).expect("a file of the member");
            let text = String::from_utf8_lossy(&bytes);
            assert!(!text.contains(password), "{}", path.display());
            hashes += text.matches("$2").count();
        }
    }
    assert!(hashes > 0, "the store has the hashes");
}

/// Changes of users and roles, and requests of several users, in a random order. The answers, the auth revision and the
/// hash of the data are those of etcd.
#[test]
fn random_requests_have_the_same_answers_as_on_etcd() {
    let (Some(ours), Some(theirs)) = (cluster(Kind::Lockstepd, 1), cluster(Kind::Etcd(Etcd::V37), 1)) else { return };
    let mut both = [Users::new(&ours), Users::new(&theirs)];
    let mut draw = Draw(7);
    let mut succeeded = 0;
    for step in 0..1_500 {
        let request = Request::random(&mut draw);
        let [a, b] = both.each_mut().map(|users| users.send(&request));
        assert_eq!(a, b, "step {step}: {request:?}");
        succeeded += usize::from(a.is_ok());
    }
    let [a, b] = both.each_mut().map(|users| {
        let root = users.as_root();
        let hash = root.hash_kv(HashKvRequest::default()).expect("a hash").hash;
        (hash, root.auth_status(AuthStatusRequest {}).expect("a status").auth_revision)
    });
    assert_eq!(a, b);
    assert!((200..1_400).contains(&succeeded), "{succeeded} requests succeeded");
}

/// Pseudo-random numbers, the same in every run.
pub struct Draw(u64);

impl Draw {
    pub fn new(seed: u64) -> Draw {
        Draw(seed)
    }

    pub fn below(&mut self, n: usize) -> usize {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        ((self.0 >> 33) % n as u64) as usize
    }

    fn of<'a>(&mut self, texts: &[&'a str]) -> &'a str {
        texts[self.below(texts.len())]
    }
}

const NAMES: [&str; 4] = ["root", "alice", "bob", ""];
const ROLES: [&str; 4] = ["root", "r", "s", ""];
const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
const ENDS: [&str; 7] = ["", "", "", "b", "d", "f", "\0"];

#[derive(Clone, Debug)]
pub struct Request {
    /// The position in `Users::clients`.
    pub by: usize,
    pub what: What,
}

#[derive(Clone, Debug)]
pub enum What {
    LogIn(String),
    Enable,
    Disable,
    AddUser(String, bool),
    DeleteUser(String),
    ChangePassword(String),
    GrantRole(String, String),
    RevokeRole(String, String),
    AddRole(String),
    DeleteRole(String),
    Allow(String, Permission),
    Forbid(String, String, String),
    GetUser(String),
    GetRole(String),
    ListUsers,
    ListRoles,
    Get(String, String),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Grant(i64),
    Revoke(i64),
    TimeToLive(i64),
    Leases,
    Compact(i64),
    Members,
    Alarms,
}

impl Request {
    pub fn random(draw: &mut Draw) -> Request {
        let by = draw.below(4);
        let (name, role) = (draw.of(&NAMES).to_owned(), draw.of(&ROLES).to_owned());
        let (key, end) = (draw.of(&KEYS).to_owned(), draw.of(&ENDS).to_owned());
        let lease = draw.below(3) as i64;
        let what = match draw.below(48) {
            0 | 1 => What::AddUser(name, draw.below(8) == 0),
            2 if draw.below(3) == 0 => What::DeleteUser(name),
            3 => What::ChangePassword(name),
            4..=6 => What::GrantRole(name, role),
            7 if draw.below(2) == 0 => What::RevokeRole(name, role),
            8 => What::AddRole(role),
            9 if draw.below(3) == 0 => What::DeleteRole(role),
            10..=12 => {
                let (key, range_end) = (key.into_bytes(), end.into_bytes());
                What::Allow(role, Permission { perm_type: draw.below(3) as i32, key, range_end })
            }
            13 => What::Forbid(role, key, end),
            14 => What::GetUser(name),
            15 => What::GetRole(role),
            16 => What::ListUsers,
            17 => What::ListRoles,
            18 | 19 => What::Enable,
            20 if draw.below(6) == 0 => What::Disable,
            21 => What::Grant(lease),
            22 => What::Revoke(lease),
            23 => What::TimeToLive(lease),
            24 => What::Leases,
            25 if draw.below(8) == 0 => What::Compact(draw.below(50) as i64),
            26 => What::Members,
            27 => What::Alarms,
            28..=32 => What::LogIn(name),
            33..=36 => What::Get(key, end),
            37..=40 => What::Txn(random_txn(draw, 2)),
            41 | 42 => What::Delete(random_delete(draw)),
            _ => What::Put(random_put(draw)),
        };
        Request { by, what }
    }
}

fn random_put(draw: &mut Draw) -> PutRequest {
    PutRequest { prev_kv: draw.below(3) == 0, lease: draw.below(6) as i64 % 4, ..put(draw.of(&KEYS), "1") }
}

fn random_delete(draw: &mut Draw) -> DeleteRangeRequest {
    let (key, range_end) = (draw.of(&KEYS).to_owned().into(), draw.of(&ENDS).to_owned().into());
    DeleteRangeRequest { key, range_end, prev_kv: draw.below(3) == 0 }
}

fn random_txn(draw: &mut Draw, depth: usize) -> TxnRequest {
    let ops = |draw: &mut Draw| {
        let op = match draw.below(4) {
            0 => Op::RequestRange(get(draw.of(&KEYS), draw.of(&ENDS))),
            1 => Op::RequestPut(random_put(draw)),
            2 if depth > 0 => Op::RequestTxn(random_txn(draw, depth - 1)),
            _ => Op::RequestDeleteRange(random_delete(draw)),
        };
        vec![RequestOp { request: Some(op) }]
    };
    let compare = match draw.below(2) {
        0 => Vec::new(),
        _ => vec![Compare {
            key: draw.of(&KEYS).to_owned().into(),
            range_end: draw.of(&ENDS).to_owned().into(),
            target_union: Some(compare::TargetUnion::CreateRevision(0)),
            target: compare::CompareTarget::Create.into(),
            result: compare::CompareResult::Equal.into(),
        }],
    };
    TxnRequest { compare, success: ops(draw), failure: ops(draw) }
}

/// The clients of one server, or of members of one cluster: one that never logs in, and three that log in as random
/// users.
pub struct Users {
    pub clients: [Client; 4],
}

impl Users {
    fn new(cluster: &Cluster) -> Users {
        let root = cluster.client(0);
        add_user(&root, "root").expect("a user");
        grant(&root, "root", "root").expect("a role");
        Users { clients: [(); 4].map(|()| cluster.client(0)) }
    }

    fn as_root(&mut self) -> &Client {
        // Without authentication, nobody can log in, and nobody has to.
        let root = &mut self.clients[3];
        let _ = root.log_in("root", "root");
        root
    }

    /// The answer as a text, or the code and the text of the error.
    pub fn send(&mut self, request: &Request) -> Result<String, (i32, String)> {
        let client = &mut self.clients[request.by];
        macro_rules! answer {
            ($call:expr) => {
                $call.map(|mut response| {
                    response.header =
                        response.header.map(|h| ResponseHeader { revision: h.revision, ..Default::default() });
                    format!("{response:?}")
                })
            };
        }
        let (text, name) = (str::to_owned, str::to_owned);
        let answer = match request.what.clone() {
            What::LogIn(user) if request.by > 0 => client.log_in(&user, &user).map(|()| String::new()),
            What::LogIn(_) => Ok(String::new()),
            What::Enable => answer!(client.auth_enable(AuthEnableRequest {})),
            What::Disable => answer!(client.auth_disable(AuthDisableRequest {})),
            What::AddUser(user, no_password) => {
                let options = Some(UserAddOptions { no_password });
                let password = if no_password { String::new() } else { name(&user) };
                answer!(client.user_add(AuthUserAddRequest { name: user, password, options, ..Default::default() }))
            }
            What::DeleteUser(name) => answer!(client.user_delete(AuthUserDeleteRequest { name })),
            What::ChangePassword(name) => {
                let password = text(&name);
                let hashed_password = String::new();
                let request = AuthUserChangePasswordRequest { name, password, hashed_password };
                answer!(client.user_change_password(request))
            }
            What::GrantRole(user, role) => answer!(client.user_grant_role(AuthUserGrantRoleRequest { user, role })),
            What::RevokeRole(name, role) => answer!(client.user_revoke_role(AuthUserRevokeRoleRequest { name, role })),
            What::AddRole(name) => answer!(client.role_add(AuthRoleAddRequest { name })),
            What::DeleteRole(role) => answer!(client.role_delete(AuthRoleDeleteRequest { role })),
            What::Allow(name, perm) => {
                answer!(client.role_grant_permission(AuthRoleGrantPermissionRequest { name, perm: Some(perm) }))
            }
            What::Forbid(role, key, range_end) => {
                let (key, range_end) = (key.into_bytes(), range_end.into_bytes());
                answer!(client.role_revoke_permission(AuthRoleRevokePermissionRequest { role, key, range_end }))
            }
            What::GetUser(name) => answer!(client.user_get(AuthUserGetRequest { name })),
            What::GetRole(role) => answer!(client.role_get(AuthRoleGetRequest { role })),
            What::ListUsers => answer!(client.user_list(AuthUserListRequest {})),
            What::ListRoles => answer!(client.role_list(AuthRoleListRequest {})),
            What::Get(key, end) => answer!(client.range(get(&key, &end))),
            What::Put(put) => answer!(client.put(put)),
            What::Delete(delete) => answer!(client.delete_range(delete)),
            What::Txn(txn) => answer!(client.txn(txn)),
            What::Grant(id) => answer!(client.lease_grant(LeaseGrantRequest { id: id + 1, ttl: 100_000 })),
            What::Revoke(id) => answer!(client.lease_revoke(LeaseRevokeRequest { id: id + 1 })),
            What::TimeToLive(id) => {
                let found = client.lease_time_to_live(LeaseTimeToLiveRequest { id: id + 1, keys: true });
                // etcd lists the keys in no order.
                answer!(found.map(|mut found| {
                    found.keys.sort();
                    LeaseTimeToLiveResponse { ttl: found.ttl.signum(), ..found }
                }))
            }
            What::Leases => answer!(client.lease_leases(LeaseLeasesRequest {}).map(|mut all| {
                all.leases.sort_by_key(|lease| lease.id);
                all
            })),
            What::Compact(revision) => answer!(client.compact(CompactionRequest { revision, physical: true })),
            What::Members => {
                client.member_list(MemberListRequest { linearizable: true }).map(|list| list.members.len().to_string())
            }
            What::Alarms => answer!(client.alarm(AlarmRequest::default())),
        };
        answer.map_err(|status| (status.code() as i32, status.message().to_owned()))
    }
}
