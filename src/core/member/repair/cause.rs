//! Why a member has stopped itself.
//!
//! The text of [`Output::Fatal`] is for people. One failure can stop several stages and tasks, in any order. So a stage
//! leaves its [`Cause`] in the member's [`Diagnosis`], and repairs decide by the first.

use std::sync::{Arc, OnceLock};

use super::Part;
use super::files::Damage;
use crate::member::driver::Output;
use crate::member::membership::guard::took_part;
use crate::member::membership::history::History;
use crate::member::raft::Status;
use crate::mvcc::BadReads;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A block of the store is corrupt or unreadable.
    DamagedStore,
    /// A restored member has met the cluster from before the restore.
    FormerCluster,
    /// The log lacks entries that the member has acknowledged. A leader tells its term, and the last such entry.
    OldCopy(Option<(u64, u64)>),
    /// The leader lacks entries that this member has committed.
    Diverged,
}

/// The cause of the first stop that has one. All stages of a member share it.
#[derive(Clone, Debug, Default)]
pub struct Diagnosis(Arc<OnceLock<Cause>>);

impl Cause {
    /// That of a member which the guard stops. If it has voted with other empty members, its next guard would be open.
    pub fn of_exclusion(status: &Status, history: History) -> Option<Cause> {
        (took_part(status) && !history.is_pending()).then_some(Cause::OldCopy(None))
    }

    /// The marker for the next process.
    pub fn damage(self, reason: &str) -> Option<Damage> {
        match self {
            Cause::DamagedStore => Some(Damage::of(Part::Store, reason)),
            Cause::OldCopy(lacks) => Some(Damage::old_copy(reason, lacks)),
            Cause::FormerCluster | Cause::Diverged => None,
        }
    }
}

impl Diagnosis {
    /// Read this after an [`Output::Fatal`].
    pub fn cause(&self) -> Option<Cause> {
        self.0.get().copied()
    }

    pub(crate) fn fatal(&self, cause: Option<Cause>, reason: String) -> Output {
        if let Some(cause) = cause {
            let _ = self.0.set(cause);
        }
        Output::Fatal(reason)
    }

    /// A step that uses the store has failed. It has read `before` at its beginning.
    pub(crate) fn store_fatal(&self, before: BadReads, reason: String) -> Output {
        self.fatal((BadReads::so_far() != before).then_some(Cause::DamagedStore), reason)
    }
}
