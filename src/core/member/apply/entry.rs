//! Decodes committed entries, and detects the entries that a member must not skip.
//!
//! If members interpreted an entry differently, their states would diverge unnoticed. So a member stops before an
//! entry that it cannot apply. This file covers every kind of request that etcd writes.

use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::{ConfChange, Entry, EntryType};
use prost::Message;

use super::command::Command;
use crate::interop::wal::request::{EtcdEntry, describes_the_cluster};
use crate::member::membership::version::Version;

/// The content of a committed entry.
#[derive(Debug, PartialEq)]
// The size of this type does not matter: only one value exists at a time, and it is destructured at once.
#[allow(clippy::large_enum_variant)]
pub(super) enum Decoded {
    /// The empty entry that a new leader appends first, or a request without an effect.
    Nothing,
    Request(InternalRaftRequest),
    /// A txn that is nested so deeply that it must be decoded by [`crate::interop::wal::nested`].
    Nested,
}

/// Why a member stops before an entry, and what the operator can do.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Unsupported {
    #[error(
        "is of a kind that this release of Lockstep does not know ({0}). Start this member with the release that the \
         other members run; or remove it from the cluster and add it again with that release"
    )]
    Unknown(String),
    #[error(
        "sets the cluster version to {0}, but this release of Lockstep supports only {own}. Start this member with the \
         release that the other members run; or remove it from the cluster and add it again with that release",
        own = Version::OWN
    )]
    ClusterVersion(Version),
}

/// Checks that this release can apply an entry.
pub fn check(entry: &Entry) -> Result<(), Unsupported> {
    match entry.r#type() {
        EntryType::EntryNormal => read(entry).map(drop),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => change(entry).map(drop),
    }
}

pub(super) fn change(entry: &Entry) -> Result<ConfChange, Unsupported> {
    if entry.r#type() == EntryType::EntryConfChangeV2 {
        return Err(Unsupported::Unknown("a joint membership change".into()));
    }
    let change = ConfChange::decode(entry.data.as_deref().unwrap_or_default());
    change.map_err(|error| Unsupported::Unknown(format!("an invalid membership change: {error}")))
}

pub(super) fn read(entry: &Entry) -> Result<Decoded, Unsupported> {
    // Keys and values of the request are slices of the entry, and no copies.
    let data = entry.data.clone().unwrap_or_default();
    if data.is_empty() {
        return Ok(Decoded::Nothing);
    }
    if let Ok(request) = InternalRaftRequest::decode(data) {
        match classify(&request)? {
            Kind::Supported => return Ok(Decoded::Request(request)),
            Kind::NoEffect => return Ok(Decoded::Nothing),
            Kind::Unknown => {}
        }
    }
    // What remains are unknown requests, deeply nested txns, and what older releases of etcd wrote: bare requests of
    // the v2 API, also for the members' names and the cluster version.
    match EtcdEntry::of(entry).map_err(Unsupported::Unknown)? {
        EtcdEntry::Nothing => Ok(Decoded::Nothing),
        EtcdEntry::V2(v2) => Ok(Decoded::Request(InternalRaftRequest { v2: Some(v2), ..Default::default() })),
        EtcdEntry::Nested(_) => Ok(Decoded::Nested),
        EtcdEntry::Request(request) if classify(&request)? == Kind::Supported => Ok(Decoded::Request(*request)),
        _ => Err(Unsupported::Unknown("an unknown request".into())),
    }
}

#[derive(Debug, PartialEq)]
enum Kind {
    Supported,
    NoEffect,
    Unknown,
}

fn classify(r: &InternalRaftRequest) -> Result<Kind, Unsupported> {
    // `EtcdEntry` translates these requests.
    if r.v2.as_deref().is_some_and(describes_the_cluster) {
        return Ok(Kind::Unknown);
    }
    let version = r.cluster_version_set.as_ref().and_then(|set| Version::parse(&set.ver));
    if let Some(version) = version.filter(|version| *version > Version::OWN) {
        return Err(Unsupported::ClusterVersion(version));
    }
    if Command::of(r).is_some() {
        return Ok(Kind::Supported);
    }
    // These requests only read. A Lockstep member does not put them into the log.
    let has_no_effect = r.auth_status.is_some()
        || r.auth_user_get.is_some()
        || r.auth_user_list.is_some()
        || r.auth_role_get.is_some()
        || r.auth_role_list.is_some()
        || r.downgrade_version_test.is_some();
    Ok(if has_no_effect { Kind::NoEffect } else { Kind::Unknown })
}
