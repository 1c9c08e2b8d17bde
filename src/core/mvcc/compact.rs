//! Compaction: readers see its effect at once, and the space is freed later, in small steps.
//!
//! [`Store::compact`] sets and records the compaction revision. From then on, reads below that revision fail. Each
//! call of [`Store::compact_step`] then does a limited amount of work: it removes superseded revisions from a part
//! of the key index, and adds their rows to a list. The backend deletes these rows when it commits the batch that
//! is sealed next.
//!
//! The store records the compaction revision, so a compaction that a crash has interrupted is repeated after the
//! restart. It begins again with the first key, because the key index is rebuilt from all rows that are still
//! stored.

use super::backend::{META_FINISHED_COMPACT, META_SCHEDULED_COMPACT};
use super::overlay::Bucket;
use super::read::{Error, Revision};
use super::row::row_key;
use super::store::Store;

/// The result of a compaction step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactProgress {
    /// No compaction is running.
    Idle,
    /// The compaction needs more steps. If the last published view is older than the compaction revision, this step
    /// has done nothing, because readers of that view still need the revisions that the compaction will remove.
    More,
    /// The compaction at this revision is finished. The store records this in the batch that is sealed next.
    Done(i64),
}

/// The compaction that is running, and the one after it.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// The running pass over the key index, and the key at which the next step continues.
    pass: Option<(Pass, Box<[u8]>)>,
    /// The next pass. If several compactions are requested during the running one, only the last of them gets a pass,
    /// because it includes the others.
    next: Option<Pass>,
}

/// The work of one compaction: to remove what is superseded at `revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pass {
    pub revision: i64,
    /// The compaction revision before this compaction. `None` if a restart has interrupted the compaction.
    pub former: Option<i64>,
}

impl Compaction {
    pub(super) fn resume(finished: i64, scheduled: i64) -> Compaction {
        let pass = (scheduled > finished).then(|| (Pass { revision: scheduled, former: None }, Box::default()));
        sometimes!(pass.is_some(), "compaction resumed after a restart");
        Compaction { pass, next: None }
    }

    fn order(&mut self, pass: Pass) {
        match self.pass {
            Some(_) => {
                sometimes!("compaction ordered while another was under way");
                self.next = Some(pass);
            }
            None => self.pass = Some((pass, Box::default())),
        }
    }
}

impl Store {
    /// Compacts the history up to `rev`, but keeps the value that each key has at that revision. The space is freed
    /// later, by [`Store::compact_step`].
    pub fn compact(&mut self, rev: i64) -> Result<(), Error> {
        if rev <= self.compact_revision() {
            sometimes!("compaction refused because of a later one");
            return Err(Error::Compacted);
        }
        if rev > self.revision() {
            return Err(Error::FutureRev);
        }
        let former = Some(self.compact_revision());
        self.set_compact_revision(rev);
        self.bucket_put(Bucket::Meta, META_SCHEDULED_COMPACT, &row_key(Revision { main: rev, sub: 0 }));
        self.compaction.order(Pass { revision: rev, former });
        Ok(())
    }

    /// The pass that the next call of [`Store::compact_step`] begins; `None` if that call does not begin one. Until
    /// then, the last published view has all revisions that the pass will remove.
    pub fn pass_to_begin(&self) -> Option<Pass> {
        let (pass, _) = self.compaction.pass.as_ref().filter(|(_, from)| from.is_empty())?;
        (self.view().stamp().rev >= pass.revision).then_some(*pass)
    }

    /// Does a part of the running compaction. A step ends when it has removed `budget_revisions` rows, or has
    /// visited about eight times as many keys.
    pub fn compact_step(&mut self, budget_revisions: usize) -> CompactProgress {
        let Some((pass, from)) = self.compaction.pass.take() else {
            return CompactProgress::Idle;
        };
        let rev = pass.revision;
        if self.view().stamp().rev < rev {
            sometimes!("compaction waited for the next view");
            self.compaction.pass = Some((pass, from));
            return CompactProgress::More;
        }
        let step = self.index.prune(rev, &from, budget_revisions);
        if !step.dropped.is_empty() {
            self.drop_rows(&step.dropped);
        }
        if let Some(next) = step.next {
            sometimes!("compaction went on in another step");
            self.compaction.pass = Some((pass, next));
            return CompactProgress::More;
        }
        self.bucket_put(Bucket::Meta, META_FINISHED_COMPACT, &row_key(Revision { main: rev, sub: 0 }));
        self.compaction.pass = self.compaction.next.take().map(|next| (next, Box::default()));
        CompactProgress::Done(rev)
    }
}
