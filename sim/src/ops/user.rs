//! Operations on users, roles and permissions, and txns that need more than one right.
//!
//! Once users are on, client 1 is the user `root`, and client N is `u0`, `u1` or `u2` (N modulo 3).
//!
//! ```text
//! add-user u0                                creates a user
//! add-role r0                                creates a role
//! give u0 r0                                 grants the role to the user; `take u0 r0` revokes it
//! allow r0 read user0                        users with this role may `read`, `write` or `readwrite` this key
//! allow r0 write user0 to user3              the same for a range; `to \0` means all further keys
//! forbid r0 user0 to user3                   revokes the permission for exactly this range
//! users on                                   turns authentication on; `users off` turns it off
//! swap vault0 1.4                            a txn with a put that also returns the previous value
//! swap vault0 1.4 nested                     the same txn inside of another txn
//! ```

use std::fmt;

use lockstep_core::member::apply::Response;
use lockstep_proto::authpb::{Permission, UserAddOptions, permission};
use lockstep_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
    InternalRaftRequest, PutRequest, RequestOp, TxnRequest, TxnResponse, request_op, response_op,
};

use super::OpAnswer;
use super::lock::word;
use super::watch::{print_end, range_end};
use crate::history::Outcome;
use crate::words::{Words, text};

/// The client that is the user `root`.
pub(crate) const ADMIN: u64 = 1;
/// In a run with an operator, each machine has a client of its own, which is `root`, too. Its number is this plus that
/// of the machine.
pub(crate) const LOCAL_CLIENTS: u64 = 1_000_000;
const USERS: [&str; 3] = ["u0", "u1", "u2"];

/// The user that a client is once users are on.
pub(crate) fn user(client: u64) -> &'static str {
    if client == ADMIN || client > LOCAL_CLIENTS { "root" } else { USERS[(client % USERS.len() as u64) as usize] }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserOp {
    Switch {
        on: bool,
    },
    AddUser {
        user: String,
    },
    AddRole {
        role: String,
    },
    Give {
        user: String,
        role: String,
    },
    Take {
        user: String,
        role: String,
    },
    Allow {
        role: String,
        access: Access,
        keys: Keys,
    },
    Forbid {
        role: String,
        keys: Keys,
    },
    /// Puts a key, and returns its previous value.
    Swap {
        key: String,
        value: String,
        is_nested: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

/// One key, or a range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keys {
    pub key: String,
    pub end: Option<String>,
}

impl Access {
    const ALL: [(&'static str, Access, permission::Type); 3] = [
        ("read", Access::Read, permission::Type::Read),
        ("write", Access::Write, permission::Type::Write),
        ("readwrite", Access::ReadWrite, permission::Type::Readwrite),
    ];

    fn row(self) -> (&'static str, Access, permission::Type) {
        Access::ALL[self as usize]
    }
}

impl UserOp {
    /// Whether only `root` may do this.
    pub(crate) fn is_change(&self) -> bool {
        !matches!(self, UserOp::Swap { .. })
    }

    pub fn request(&self) -> InternalRaftRequest {
        let mut request = InternalRaftRequest::default();
        match self.clone() {
            UserOp::Switch { on: true } => request.auth_enable = Some(AuthEnableRequest {}),
            UserOp::Switch { on: false } => request.auth_disable = Some(AuthDisableRequest {}),
            UserOp::AddUser { user } => {
                // The simulated members know their clients, so nobody needs a password.
                let options = Some(UserAddOptions { no_password: true });
                request.auth_user_add = Some(AuthUserAddRequest { name: user, options, ..Default::default() });
            }
            UserOp::AddRole { role } => request.auth_role_add = Some(AuthRoleAddRequest { name: role }),
            UserOp::Give { user, role } => request.auth_user_grant_role = Some(AuthUserGrantRoleRequest { user, role }),
            UserOp::Take { user, role } => {
                request.auth_user_revoke_role = Some(AuthUserRevokeRoleRequest { name: user, role });
            }
            UserOp::Allow { role, access, keys } => {
                let (key, range_end) = keys.bytes();
                let perm = Some(Permission { perm_type: access.row().2.into(), key, range_end });
                request.auth_role_grant_permission = Some(AuthRoleGrantPermissionRequest { name: role, perm });
            }
            UserOp::Forbid { role, keys } => {
                let (key, range_end) = keys.bytes();
                request.auth_role_revoke_permission = Some(AuthRoleRevokePermissionRequest { role, key, range_end });
            }
            UserOp::Swap { key, value, is_nested } => {
                let put = PutRequest { key: key.into(), value: value.into(), prev_kv: true, ..Default::default() };
                let txn = txn(request_op::Request::RequestPut(put));
                request.txn = Some(if is_nested { self::txn(request_op::Request::RequestTxn(txn)) } else { txn });
            }
        }
        request
    }

    pub fn outcome(&self, response: &Response) -> Outcome {
        match response {
            Response::Txn(txn) => {
                let revision = txn.header.as_ref().map_or(0, |header| header.revision);
                Outcome::Answer { revision, answer: OpAnswer::Was(previous(txn)) }
            }
            Response::Empty if self.is_change() => Outcome::Answer { revision: 0, answer: OpAnswer::Changed },
            _ => panic!("unexpected answer to {self}: {response:?}"),
        }
    }

    pub fn parse(verb: &str, words: &mut Words) -> Result<Option<UserOp>, String> {
        let user = |words: &mut Words| word(words, "a user");
        let role = |words: &mut Words| word(words, "a role");
        Ok(Some(match verb {
            "users" => match words.word("on or off")? {
                "on" => UserOp::Switch { on: true },
                "off" => UserOp::Switch { on: false },
                _ => return Err("users are on or off".into()),
            },
            "add-user" => UserOp::AddUser { user: user(words)? },
            "add-role" => UserOp::AddRole { role: role(words)? },
            "give" => UserOp::Give { user: user(words)?, role: role(words)? },
            "take" => UserOp::Take { user: user(words)?, role: role(words)? },
            "allow" => {
                let role = role(words)?;
                let name = words.word("read, write or readwrite")?;
                let access = Access::ALL.iter().find(|row| row.0 == name);
                let access = access.ok_or("a role may read, write or readwrite")?.1;
                UserOp::Allow { role, access, keys: Keys::parse(words)? }
            }
            "forbid" => UserOp::Forbid { role: role(words)?, keys: Keys::parse(words)? },
            "swap" => {
                let (key, value) = (word(words, "a key")?, word(words, "a value")?);
                UserOp::Swap { key, value, is_nested: words.take("nested") }
            }
            _ => return Ok(None),
        }))
    }
}

impl Keys {
    fn parse(words: &mut Words) -> Result<Keys, String> {
        let key = word(words, "a key")?;
        let end = if words.take("to") { Some(range_end(&key, words)?) } else { None };
        Ok(Keys { key, end })
    }

    fn bytes(self) -> (Vec<u8>, Vec<u8>) {
        (self.key.into_bytes(), self.end.unwrap_or_default().into_bytes())
    }
}

impl fmt::Display for UserOp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UserOp::Switch { on } => write!(out, "users {}", if *on { "on" } else { "off" }),
            UserOp::AddUser { user } => write!(out, "add-user {user}"),
            UserOp::AddRole { role } => write!(out, "add-role {role}"),
            UserOp::Give { user, role } => write!(out, "give {user} {role}"),
            UserOp::Take { user, role } => write!(out, "take {user} {role}"),
            UserOp::Allow { role, access, keys } => write!(out, "allow {role} {} {keys}", access.row().0),
            UserOp::Forbid { role, keys } => write!(out, "forbid {role} {keys}"),
            UserOp::Swap { key, value, is_nested } => {
                write!(out, "swap {key} {value}{}", if *is_nested { " nested" } else { "" })
            }
        }
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.key)?;
        self.end.as_deref().map_or(Ok(()), |end| write!(out, " to {}", print_end(end)))
    }
}

fn txn(request: request_op::Request) -> TxnRequest {
    TxnRequest { success: vec![RequestOp { request: Some(request) }], ..Default::default() }
}

/// The previous value in the answer to a [`UserOp::Swap`].
fn previous(txn: &TxnResponse) -> Option<String> {
    match txn.responses.first().and_then(|op| op.response.as_ref()) {
        Some(response_op::Response::ResponsePut(put)) => put.prev_kv.as_ref().map(|kv| text(&kv.value)),
        Some(response_op::Response::ResponseTxn(inner)) => previous(inner),
        _ => panic!("unexpected answer to a txn with a put: {txn:?}"),
    }
}
