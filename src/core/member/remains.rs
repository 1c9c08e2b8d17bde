//! What the files of a member that cannot boot still show. Nothing is written.

use super::boot::STORE_PATH;
use super::membership::Membership;
use super::repair::files::Files;
use crate::bit_flip::Corrector;
use crate::mvcc::read::Error;
use crate::mvcc::salvage::{self, Commit, Found};
use crate::mvcc::{Bucket, BucketEntry, Buckets, META_TERM};
use crate::wal::salvage::Log;

/// Enough for a few flipped bits. The answer must be quick.
const CORRECTION_BYTES: u64 = 256 << 20;

/// What is unknown is zero or empty.
#[derive(Clone, Debug, Default)]
pub struct Remains {
    pub member_id: u64,
    pub cluster_id: u64,
    pub last_term: u64,
    pub last_index: u64,
    /// The index and the revision of the store's last commit. The log may lead further.
    pub applied: u64,
    pub revision: i64,
    pub membership: Membership,
    pub shows_auth_off: bool,
}

struct Tables<'a>(&'a Commit);

impl Remains {
    /// The revision takes a walk over all rows. `goes_on` gets what is known so far: after the log, and at each row.
    pub fn read(files: &Files, mut goes_on: impl FnMut(&Remains) -> bool) -> Remains {
        let corrector = || Corrector::with_budget(CORRECTION_BYTES);
        let log = Log::read(&*files.wal_disk, &files.wal_dir, &corrector(), &mut |_, _| {}).unwrap_or_default();
        let noted = files.peers().unwrap_or_default();
        let mut remains = Remains {
            member_id: log.metadata.map_or(noted.member_id, |owner| owner.member_id),
            cluster_id: log.metadata.map_or(noted.cluster_id, |owner| owner.cluster_id),
            last_term: log.term(log.last_index).unwrap_or_default(),
            last_index: log.last_index,
            ..Remains::default()
        };
        if !goes_on(&remains) {
            return remains;
        }
        let commits = salvage::commits(&*files.disk, STORE_PATH, &corrector()).unwrap_or_default();
        let Some(commit) = commits.first() else { return remains };
        let applied = commit.index().unwrap_or_default();
        let term = commit.table(Bucket::Meta).entries.get(META_TERM).and_then(|term| term[..].try_into().ok());
        let terms = [term.map(u64::from_be_bytes), log.term(log.reach(applied))];
        remains.last_term = terms.into_iter().flatten().fold(remains.last_term, u64::max);
        remains.last_index = remains.last_index.max(applied);
        remains.applied = applied;
        remains.membership = Membership::load(&Tables(commit)).unwrap_or_default();
        let users = commit.table(Bucket::AuthUsers);
        remains.shows_auth_off = applied > 0 && users.holes.is_empty() && users.entries.is_empty();
        let mut revision = commit.compacted().unwrap_or_default();
        let _ = commit.for_each_row(|found| {
            revision = revision.max(match found {
                Found::Row(revision, _) => revision.main,
                Found::Head(head) => head.revision.main,
                Found::Hole(_) => 0,
            });
            if goes_on(&remains) { Ok(()) } else { Err(()) }
        });
        Remains { revision, ..remains }
    }
}

impl Buckets for Tables<'_> {
    fn entry(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.0.table(bucket).entries.get(key).cloned())
    }

    fn entries(&self, bucket: Bucket) -> Result<Vec<BucketEntry>, Error> {
        Ok(self.0.table(bucket).entries.clone().into_iter().collect())
    }
}

/// Compares the ends of two logs of one history, each as term and index. A term of 0 is unknown.
pub fn is_newer(one: (u64, u64), other: (u64, u64)) -> bool {
    if one.0 == 0 || other.0 == 0 { one.1 > other.1 } else { one > other }
}

/// Whether a waiting member whose files end at `last` may have writes that a recovery from the `chosen` log would drop.
pub fn may_have_more(last: (u64, u64), chosen: (u64, u64)) -> bool {
    (last.1 == 0 || is_newer(last, chosen)) && !mutation!(WaitingCountsAsDead)
}
