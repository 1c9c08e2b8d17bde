//! Selects the parts of a snapshot that a new cluster keeps: keys, those of the v2 API too, leases, users and alarms.
//!
//! Members, the cluster version and the position in the log belong to the old cluster. They are not kept, because
//! the new cluster has its own.
//!
//! The new cluster skips the revisions that the old one can have used, unless the operator keeps the revision. Before
//! that, a bump adds a given number, and compacts all revisions below the result.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::etcd::REVISIONS;
use super::store::{Keep, Loaded, member_entry, progress};
use crate::mvcc::read::{Error, Revision};
use crate::mvcc::{Bucket, Buckets, parse_row_key, row_key};

const SCHEDULED: &[u8] = b"scheduledCompactRev";
const FINISHED: &[u8] = b"finishedCompactRev";
/// In the bucket `cluster`, where etcd and earlier releases ignore it.
pub(crate) const PLAN_KEY: &[u8] = b"lockstepSkip";

/// What a history that has not served yet does about its revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Plan {
    /// The operator has chosen the revision.
    Keep,
    /// The histories are the same up to the revision `after`, and a former one is known to have reached `seen`.
    Skip { after: i64, seen: i64 },
}

impl Plan {
    pub fn load(store: &impl Buckets) -> Result<Option<Plan>, Error> {
        Ok(store.entry(Bucket::Cluster, PLAN_KEY)?.and_then(|row| serde_json::from_slice(&row).ok()))
    }

    pub(crate) fn to_row(self) -> Vec<u8> {
        serde_json::to_vec(&self).expect("numbers")
    }
}

/// Selects what a new cluster takes over from a snapshot, and adds the new cluster's own entries. It is passed to
/// [`load`](super::store::load) or [`copy`](super::store::copy).
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// The number that is added to the revision; 0 keeps the revision.
    bump_revision: i64,
    /// The new cluster's log starts after this index and term.
    start: (u64, u64),
    /// The ids of the initial members, and the JSON of each for the store.
    members: Vec<(u64, Bytes)>,
    compacted: i64,
    plan: Option<Plan>,
}

impl NewCluster {
    pub fn new(bump_revision: i64, start: (u64, u64), members: Vec<(u64, Bytes)>) -> NewCluster {
        NewCluster { bump_revision, start, members, compacted: 0, plan: None }
    }

    /// Without a plan, the first boot makes one. An `after` of 0 stands for the revision of the snapshot.
    pub fn with_plan(self, plan: Plan) -> NewCluster {
        NewCluster { plan: Some(plan), ..self }
    }

    /// The revision of the loaded snapshot, and the revision after the bump.
    pub fn revisions(&self, loaded: &Loaded) -> (i64, i64) {
        let latest = loaded.revision.max(self.compacted);
        (latest, latest.saturating_add(self.bump_revision))
    }
}

impl Keep for NewCluster {
    fn entry(&mut self, bucket: Bucket, key: &[u8], value: Bytes) -> Result<Option<Bytes>, String> {
        let is_kept = match bucket {
            Bucket::Members | Bucket::MembersRemoved | Bucket::Cluster => false,
            Bucket::Meta if key == SCHEDULED || key == FINISHED => {
                let revision = parse_row_key(&value).filter(|revision| revision.main <= *REVISIONS.end());
                let revision = revision.ok_or("not a revision")?;
                self.compacted = self.compacted.max(revision.main);
                true
            }
            // What the store records about the v2 API, and the tenants.
            Bucket::Meta => key.starts_with(super::store::OWN_META),
            Bucket::Alarm | Bucket::Auth | Bucket::AuthRoles | Bucket::AuthUsers | Bucket::Lease | Bucket::V2 => true,
        };
        Ok(is_kept.then_some(value))
    }

    /// Returns the entries of the new cluster. To bump the revision, one of them schedules a compaction at the new
    /// revision, beyond the newest row. A store that is opened with a scheduled compaction has at least the
    /// revision of that compaction.
    fn extra_entries(&mut self, loaded: &Loaded) -> Vec<(Bucket, Bytes, Bytes)> {
        let mut entries = Vec::from(progress(self.start));
        entries.extend(self.members.iter().map(|(id, json)| member_entry(*id, json.clone())));
        let plan = self.plan.map(|plan| match plan {
            Plan::Skip { after: 0, seen } => Plan::Skip { after: self.revisions(loaded).0.max(1), seen },
            plan => plan,
        });
        entries.extend(plan.map(|plan| (Bucket::Cluster, Bytes::from_static(PLAN_KEY), plan.to_row().into())));
        if self.bump_revision > 0 {
            let main = self.revisions(loaded).1;
            let place = row_key(Revision { main, sub: 0 });
            entries.push((Bucket::Meta, Bytes::from_static(SCHEDULED), Bytes::copy_from_slice(&place)));
        }
        entries
    }
}
