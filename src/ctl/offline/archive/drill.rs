//! Rebuilds the store of a plan, and computes on the way the hash that a running member has given.

use std::path::Path;

use lockstep_core::member::archive::catalog::Plan;
use lockstep_core::member::archive::replay::{self, Machine, portion};
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{HashKv, Pass};
use lockstep_core::ports::bucket::Bucket;
use lockstep_proto::raftpb::Entry;

use super::draft::with_temporary_draft;
use super::{Error, Event, Following, Rebuilding};
use crate::offline;

#[derive(Debug)]
pub(crate) struct Drilled {
    /// The revision at the end of the plan.
    pub revision: i64,
    /// `None` if the store never had the member's revision together with its compaction.
    pub hash: Option<u32>,
}

/// A store that stops for the hash. A hash depends on the last compaction, so the revision alone does not say when.
struct Hashing<'a> {
    store: Following<'a>,
    wanted: HashKv,
    found: Option<u32>,
}

impl Hashing<'_> {
    fn hash_if_due(&mut self) -> Result<(), Error> {
        let (view, HashKv { hash_revision, compact_revision, .. }) = (self.store.0.applier.view(), self.wanted);
        if self.found.is_some() || view.rev() < hash_revision || view.compact_rev().max(0) != compact_revision.max(0) {
            return Ok(());
        }
        let mut found = view.hash_kv(hash_revision);
        if found.as_ref().is_ok_and(|found| found.hash != self.wanted.hash) && view.has_two_hashes(hash_revision) {
            found = view.hash_before(&Pass { revision: hash_revision, former: Some(compact_revision) });
        }
        self.found = Some(found.map_err(offline::replay::Error::from)?.hash);
        Ok(())
    }
}

impl Machine for Hashing<'_> {
    type Error = Error;

    fn revision(&self) -> i64 {
        self.store.revision()
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        let mut entries = entries.into_iter();
        while entries.len() > 0 {
            let before_hash = self.found.is_none().then(|| self.wanted.hash_revision - self.revision());
            self.store.apply(portion(&mut entries, before_hash))?;
            self.hash_if_due()?;
        }
        Ok(())
    }
}

/// Works in temporary files in `above`. No snapshot of the plan may be newer than the state of `wanted`.
pub(crate) fn rebuild(
    bucket: &dyn Bucket,
    plan: &Plan,
    wanted: HashKv,
    above: &Path,
    say: &mut dyn FnMut(Event<'_>),
) -> Result<Drilled, Error> {
    with_temporary_draft(above, |disk| {
        let Rebuilding { base, mut replay, .. } = Rebuilding::load(bucket, plan, (disk, above), say)?;
        let mut hashing = Hashing { store: Following(&mut replay), wanted, found: None };
        hashing.hash_if_due()?;
        let (from, last) = (base.snapshot.moment.index, plan.last_index);
        let mut report = |index: u64| say(Event::Applying { entries: index.min(last) - from, of: last - from });
        replay::apply(bucket, plan, base, &mut hashing, &mut report)?;
        Ok(Drilled { revision: hashing.revision(), hash: hashing.found })
    })
}
