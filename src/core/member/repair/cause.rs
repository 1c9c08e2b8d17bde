//! Why a member has failed.
//!
//! The released errors of the store and of the stages have only a text. So the source of such an error includes a
//! constant phrase, and [`Cause::of`] turns it back into a type. Repairs and their hosts decide by that type.

use super::Part;
use crate::mvcc::{BUG, IS_DAMAGED};

pub(crate) const OLD_COPY: &str = "was the data directory truncated, lost or restored from an old copy?";
pub(crate) const AFTER_RESTORE: &str = "after a restore, stop all members of the former cluster instead";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An assertion has failed.
    Bug,
    /// A block of the store is corrupt or unreadable.
    DamagedStore,
    /// A restored member has met the cluster from before the restore.
    FormerCluster,
    /// The log lacks entries that the member has acknowledged.
    OldCopy,
    Other,
}

impl Cause {
    pub fn of(reason: &str) -> Cause {
        let by_precedence = [
            (BUG, Cause::Bug),
            (IS_DAMAGED, Cause::DamagedStore),
            (AFTER_RESTORE, Cause::FormerCluster),
            (OLD_COPY, Cause::OldCopy),
        ];
        by_precedence.into_iter().find(|(phrase, _)| reason.contains(phrase)).map_or(Cause::Other, |(_, cause)| cause)
    }

    /// What a repair would replace.
    pub fn part(self) -> Option<Part> {
        match self {
            Cause::DamagedStore => Some(Part::Store),
            Cause::OldCopy => Some(Part::Log),
            Cause::Bug | Cause::FormerCluster | Cause::Other => None,
        }
    }
}
