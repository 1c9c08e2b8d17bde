//! Operations on leases, as a client library offers them. Clients choose the ids of their leases. In these
//! examples, the id is 7:
//!
//! ```text
//! grant 7 4                                  creates lease 7 with a TTL of 4 s
//! keep 7 every 500ms                         renews lease 7 from now on, at another member if one does not answer
//! leave 7                                    stops renewing lease 7
//! attach held7 1.4 7                         puts key held7 with value 1.4 and lease 7
//! left 7                                     asks for the remaining time of lease 7
//! keys 7                                     asks for the keys that are attached to lease 7
//! revoke 7                                   revokes lease 7
//! ```

use std::fmt;

use lockstep_core::member::apply::Response;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest};

use super::OpAnswer;
use super::lock::word;
use crate::history::Outcome;
use crate::words::{Words, print_time};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaseOp {
    Grant { lease: i64, ttl_s: i64 },
    Keep { lease: i64, every_us: u64 },
    Leave { lease: i64 },
    Attach { key: String, value: String, lease: i64 },
    Left { lease: i64 },
    Keys { lease: i64 },
    Revoke { lease: i64 },
}

/// The longest TTL that a scenario may request.
const MOST_TTL_S: u64 = 86_400;
const LEAST_EVERY_US: u64 = 10_000;

impl LeaseOp {
    pub fn lease(&self) -> i64 {
        match self {
            LeaseOp::Grant { lease, .. }
            | LeaseOp::Keep { lease, .. }
            | LeaseOp::Leave { lease }
            | LeaseOp::Attach { lease, .. }
            | LeaseOp::Left { lease }
            | LeaseOp::Keys { lease }
            | LeaseOp::Revoke { lease } => *lease,
        }
    }

    /// The request that is proposed for this operation; `None` if the operation does not go through the log.
    pub fn request(&self) -> Option<InternalRaftRequest> {
        let mut request = InternalRaftRequest::default();
        match self.clone() {
            LeaseOp::Grant { lease, ttl_s } => request.lease_grant = Some(LeaseGrantRequest { id: lease, ttl: ttl_s }),
            LeaseOp::Revoke { lease } => request.lease_revoke = Some(LeaseRevokeRequest { id: lease }),
            LeaseOp::Attach { key, value, lease } => {
                request.put = Some(PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() });
            }
            LeaseOp::Keep { .. } | LeaseOp::Leave { .. } | LeaseOp::Left { .. } | LeaseOp::Keys { .. } => return None,
        }
        Some(request)
    }

    pub fn outcome(&self, response: &Response) -> Outcome {
        let (header, answer) = match (self, response) {
            (LeaseOp::Grant { .. }, Response::LeaseGrant(grant)) => {
                (&grant.header, OpAnswer::Granted { ttl_s: grant.ttl })
            }
            (LeaseOp::Revoke { .. }, Response::LeaseRevoke(revoke)) => (&revoke.header, OpAnswer::Revoked),
            (LeaseOp::Attach { .. }, Response::Put(put)) => (&put.header, OpAnswer::Attached),
            _ => panic!("unexpected answer to {self}: {response:?}"),
        };
        Outcome::Answer { revision: header.as_ref().map_or(0, |header| header.revision), answer }
    }

    pub fn parse(verb: &str, words: &mut Words) -> Result<Option<LeaseOp>, String> {
        Ok(Some(match verb {
            "grant" => {
                let (lease, ttl_s) = (id(words)?, words.number("seconds")?);
                if !(1..=MOST_TTL_S).contains(&ttl_s) {
                    return Err(format!("a lease lives from 1 to {MOST_TTL_S} seconds"));
                }
                LeaseOp::Grant { lease, ttl_s: ttl_s as i64 }
            }
            "keep" => {
                let lease = id(words)?;
                words.expect("every")?;
                LeaseOp::Keep { lease, every_us: words.time_us("every")?.max(LEAST_EVERY_US) }
            }
            "leave" => LeaseOp::Leave { lease: id(words)? },
            "attach" => {
                LeaseOp::Attach { key: word(words, "a key")?, value: word(words, "a value")?, lease: id(words)? }
            }
            "left" => LeaseOp::Left { lease: id(words)? },
            "keys" => LeaseOp::Keys { lease: id(words)? },
            "revoke" => LeaseOp::Revoke { lease: id(words)? },
            _ => return Ok(None),
        }))
    }
}

impl fmt::Display for LeaseOp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LeaseOp::Grant { lease, ttl_s } => write!(out, "grant {lease} {ttl_s}"),
            LeaseOp::Keep { lease, every_us } => write!(out, "keep {lease} every {}", print_time(*every_us)),
            LeaseOp::Leave { lease } => write!(out, "leave {lease}"),
            LeaseOp::Attach { key, value, lease } => write!(out, "attach {key} {value} {lease}"),
            LeaseOp::Left { lease } => write!(out, "left {lease}"),
            LeaseOp::Keys { lease } => write!(out, "keys {lease}"),
            LeaseOp::Revoke { lease } => write!(out, "revoke {lease}"),
        }
    }
}

/// Parses the id of a lease.
pub(super) fn id(words: &mut Words) -> Result<i64, String> {
    let number = words.number("a lease")?;
    if !(1..=u64::from(u32::MAX)).contains(&number) {
        return Err(format!("leases have numbers from 1 to {}", u32::MAX));
    }
    Ok(number as i64)
}
