//! etcd's schema on top of bbolt: the buckets, their keys and values, and the invariants between them.
//!
//! ```text
//! bucket            key                           value
//! key               main, '_', sub [, 't']        a marshalled KeyValue; for a deletion ('t'), with only the key
//! meta              consistent_index, term, confState, scheduledCompactRev, finishedCompactRev, storageVersion
//! lease             big-endian id                 a marshalled Lease
//! members           id in hexadecimal             JSON
//! members_removed   id in hexadecimal             "removed"
//! cluster           clusterVersion, downgrade     text, JSON
//! alarm             a marshalled AlarmMember      empty
//! auth, authUsers, authRoles
//! ```
//!
//! Every row is validated, and errors name the bucket and the row. The schema differs between releases: 3.4 has
//! neither `term` nor `confState`, 3.6 adds `storageVersion`.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::AlarmMember;
use lockstep_proto::leasepb::Lease;
use prost::Message;

use super::ReadAt;
use super::bbolt::{self, Db};
use crate::mvcc::read::Revision;
use crate::mvcc::{Header, header, parse_row_key, row_key};

/// The bucket with the revisions of all keys.
pub const KEY: &str = "key";
const META: &str = "meta";
/// The key of the cluster version in the bucket `cluster`.
pub const CLUSTER_VERSION: &str = "clusterVersion";
/// Keys in the bucket `meta`.
pub const CONF_STATE: &[u8] = b"confState";
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
/// The valid revisions. The upper limit is out of reach for any cluster, and leaves headroom so that additions
/// cannot overflow.
pub const REVISIONS: std::ops::RangeInclusive<i64> = 1..=1 << 60;
/// The TTLs that etcd grants, in seconds.
const TTLS_S: std::ops::RangeInclusive<i64> = 1..=9_000_000_000;
/// The last byte of the row key of a deletion.
const DELETION: u8 = b't';

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Database(#[from] bbolt::Error),
    #[error("the etcd database has no bucket {0}: this is not the database of an initialised etcd member")]
    NoBucket(&'static str),
    #[error("the etcd database is damaged: bucket {bucket}, row \"{row}\": {detail}; use another copy of it")]
    Row { bucket: String, row: String, detail: String },
}

/// One row of the bucket `key`: one revision of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRow {
    pub revision: Revision,
    pub is_deletion: bool,
    /// The marshalled `KeyValue`.
    pub value: Bytes,
}

impl KeyRow {
    /// Whether the row belongs to no key. When etcd 3.6 restores a snapshot and bumps the revision, it writes such a
    /// row at the new revision. A compaction removes the row when the restored member starts for the first time.
    pub(crate) fn is_marker(&self) -> bool {
        self.value.is_empty()
    }

    /// The fields of the `KeyValue`, except the value.
    pub fn header(&self) -> Header<'_> {
        header(&self.value).expect("validated when the row was read")
    }
}

/// The row key for a revision.
pub fn key_of(revision: Revision, is_deletion: bool) -> Bytes {
    let key = row_key(revision);
    if is_deletion { [&key[..], &[DELETION]].concat().into() } else { Bytes::copy_from_slice(&key) }
}

/// The entries of the bucket `meta`. An entry is `None` if it is missing, for example because the etcd release that
/// wrote the database does not know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub consistent_index: Option<u64>,
    pub term: Option<u64>,
    pub scheduled_compaction: Option<Revision>,
    pub finished_compaction: Option<Revision>,
    /// JSON of a `raftpb.ConfState`.
    pub conf_state: Option<Bytes>,
    pub storage_version: Option<Bytes>,
}

/// The id of a cluster member, and its JSON from the bucket `members`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    pub json: Bytes,
}

/// Whether authentication is enabled, and the revision of users and roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Auth {
    pub is_enabled: bool,
    pub revision: u64,
}

/// An etcd database, with typed access to its buckets.
#[derive(Debug)]
pub struct Etcd<S> {
    db: Db<S>,
}

impl<S: ReadAt> Etcd<S> {
    pub fn new(db: Db<S>) -> Result<Etcd<S>, Error> {
        db.bucket(KEY)?.ok_or(Error::NoBucket(KEY))?;
        Etcd::of_backup(db)
    }

    /// Also accepts a database without keys. Without `--with-v3`, `etcdctl backup` writes such a database.
    pub fn of_backup(db: Db<S>) -> Result<Etcd<S>, Error> {
        db.bucket(META)?.ok_or(Error::NoBucket(META))?;
        Ok(Etcd { db })
    }

    pub fn db(&self) -> &Db<S> {
        &self.db
    }

    /// Validates the entries of `meta`, `auth`, `lease`, `members`, `members_removed` and `alarm`. So damage in
    /// these buckets is detected before a member uses the database.
    pub(crate) fn check_entries(&self) -> Result<(), Error> {
        self.progress()?;
        self.auth()?;
        self.leases()?.try_for_each(|lease| lease.map(drop))?;
        self.members()?.try_for_each(|member| member.map(drop))?;
        self.members_removed()?.try_for_each(|id| id.map(drop))?;
        self.alarms()?.try_for_each(|alarm| alarm.map(drop))
    }

    /// All rows of the bucket `key`, in the order of their revisions.
    pub fn key_rows(&self) -> Result<impl Iterator<Item = Result<KeyRow, Error>> + '_, Error> {
        let mut previous = None;
        self.rows(KEY, move |key, value| {
            let row = key_row(key, value)?;
            // A put and a deletion of the same revision have different row keys, but only one of them may exist.
            if previous == Some(row.revision) {
                return Err("its revision exists twice".to_string());
            }
            previous = Some(row.revision);
            Ok(row)
        })
    }

    pub fn leases(&self) -> Result<impl Iterator<Item = Result<Lease, Error>> + '_, Error> {
        self.rows("lease", |key, value| {
            let id = number(key)?;
            let lease = Lease::decode(value).map_err(|e| format!("not a lease: {e}"))?;
            if lease.id as u64 != id || id == 0 {
                return Err(format!("its value is lease {:x}", lease.id));
            }
            let Lease { ttl, remaining_ttl, .. } = lease;
            match TTLS_S.contains(&ttl) && (0..=ttl).contains(&remaining_ttl) {
                true => Ok(lease),
                false => Err(format!("invalid remaining TTL of {remaining_ttl} s of {ttl} s")),
            }
        })
    }

    pub fn members(&self) -> Result<impl Iterator<Item = Result<Member, Error>> + '_, Error> {
        self.rows("members", |key, json| Ok(Member { id: member_id(key)?, json }))
    }

    /// The ids of removed members. No member with such an id can ever join again.
    pub fn members_removed(&self) -> Result<impl Iterator<Item = Result<u64, Error>> + '_, Error> {
        self.rows("members_removed", |key, _| member_id(key))
    }

    pub fn alarms(&self) -> Result<impl Iterator<Item = Result<AlarmMember, Error>> + '_, Error> {
        self.rows("alarm", |key, _| AlarmMember::decode(key).map_err(|e| format!("not an alarm: {e}")))
    }

    pub fn cluster_version(&self) -> Result<Option<Bytes>, Error> {
        self.get("cluster", CLUSTER_VERSION, Ok)
    }

    pub fn auth(&self) -> Result<Auth, Error> {
        let is_enabled = self.get("auth", "authEnabled", |value| match value[..] {
            [flag @ (0 | 1)] => Ok(flag == 1),
            _ => Err("neither 0 nor 1".to_string()),
        })?;
        let revision = self.get("auth", "authRevision", number)?;
        Ok(Auth { is_enabled: is_enabled.unwrap_or_default(), revision: revision.unwrap_or_default() })
    }

    pub fn progress(&self) -> Result<Progress, Error> {
        let revision = |value: Bytes| parse_row_key(&value).ok_or_else(|| "not a revision".to_string());
        Ok(Progress {
            consistent_index: self.get("meta", "consistent_index", number)?,
            term: self.get("meta", "term", number)?,
            scheduled_compaction: self.get("meta", "scheduledCompactRev", revision)?,
            finished_compaction: self.get("meta", "finishedCompactRev", revision)?,
            conf_state: self.get("meta", "confState", Ok)?,
            storage_version: self.get("meta", "storageVersion", Ok)?,
        })
    }

    /// Reads the rows of a bucket. A missing bucket is treated like an empty one.
    fn rows<T>(
        &self,
        bucket: &'static str,
        mut read: impl FnMut(Bytes, Bytes) -> Result<T, String>,
    ) -> Result<impl Iterator<Item = Result<T, Error>>, Error> {
        let rows = self.db.bucket(bucket)?.map(|bucket| bucket.rows());
        Ok(rows.into_iter().flatten().map(move |row| {
            let (key, value) = row?;
            read(key.clone(), value).map_err(|detail| wrong(bucket, &key, detail))
        }))
    }

    fn get<T>(
        &self,
        bucket: &str,
        key: &str,
        read: impl FnOnce(Bytes) -> Result<T, String>,
    ) -> Result<Option<T>, Error> {
        let Some(found) = self.db.bucket(bucket)? else { return Ok(None) };
        let value = found.get(key.as_bytes())?;
        value.map(|value| read(value).map_err(|detail| wrong(bucket, key.as_bytes(), detail))).transpose()
    }
}

fn key_row(key: Bytes, value: Bytes) -> Result<KeyRow, String> {
    let (place, is_deletion) = match key.split_last() {
        Some((&DELETION, place)) if key.len() == size_of_val(&row_key(Revision::default())) + 1 => (place, true),
        _ => (&key[..], false),
    };
    let revision = parse_row_key(place).ok_or("its key is not a revision")?;
    if !REVISIONS.contains(&revision.main) {
        return Err(format!("revision {} is out of range", revision.main));
    }
    if value.is_empty() && !is_deletion {
        return Ok(KeyRow { revision, is_deletion, value });
    }
    let Some(head) = header(&value) else { return Err("its value is not a KeyValue".to_string()) };
    if head.tombstone != is_deletion {
        return Err("its key and its value disagree on whether it is a deletion".to_string());
    }
    if head.key.is_empty() || (!is_deletion && head.mod_revision != revision.main) {
        return Err(format!("its value belongs to revision {}", head.mod_revision));
    }
    let possible = 1..=revision.main;
    let is_possible = possible.contains(&head.create_revision) && possible.contains(&head.version);
    if !(is_deletion || is_possible) {
        let (created, version) = (head.create_revision, head.version);
        return Err(format!(
            "its value has version {version} of a key created at revision {created}, which is impossible"
        ));
    }
    Ok(KeyRow { revision, is_deletion, value })
}

fn number(bytes: Bytes) -> Result<u64, String> {
    let bytes = <[u8; 8]>::try_from(&bytes[..]).map_err(|_| format!("a number has 8 bytes, not {}", bytes.len()))?;
    Ok(u64::from_be_bytes(bytes))
}

fn member_id(key: Bytes) -> Result<u64, String> {
    let text = std::str::from_utf8(&key).ok();
    text.and_then(|text| u64::from_str_radix(text, 16).ok()).ok_or_else(|| "not a member id".to_string())
}

fn wrong(bucket: &str, row: &[u8], detail: String) -> Error {
    Error::Row { bucket: bucket.to_string(), row: row.escape_ascii().to_string(), detail }
}
