//! Decides whether a backup or an archive is of the damaged directory's history.
//!
//! A restore can repeat IDs, indexes and terms, so their agreement proves nothing. Only the identity of the history
//! does, or the rows of the damaged store.

use super::{Damaged, Error, STORE, Scratch, State, Work};
use crate::interop::restore::NewCluster;
use crate::interop::store;
use crate::member::boot;
use crate::member::membership::history::{History, origin_of};
use crate::member::replay::Replay;
use crate::mvcc::View;

/// How a backup or an archive relates to the history of the damaged directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kinship {
    Same,
    /// The history began with a restore of this copy, whose own index is therefore one of another log.
    Origin,
    Other,
    Unknown,
}

/// Returns the copy at its position in the damaged log, and whether its identity proves the match.
pub(super) fn place(copy: State, damaged: &Damaged, work: &mut Work<'_>) -> Result<(State, bool), Error> {
    let (own, theirs) = (damaged.history, copy.replay.applier.membership().history());
    let kinship = kinship(own, theirs, &copy.replay.applier.view())?;
    let is_same = kinship == Kinship::Same;
    if kinship == Kinship::Origin {
        return Ok((restored(copy, damaged, work)?, true));
    }
    let (name, members) = (copy.sources[0], copy.replay.applier.membership());
    let mut ids = damaged.ids.iter().copied().chain(damaged.log.metadata.map(|owner| owner.member_id));
    // An archive's timeline was chosen by the log's cluster ID. All upgraded clusters inherit the same seal.
    let is_of_cluster =
        name == "archive" && damaged.log.metadata.is_some() || is_same && own.seal != History::INHERITED.seal;
    if !is_of_cluster && damaged.names_no_member() {
        return Err(Error::Unusable(format!(
            "neither the store nor the log names a member any more, so the {name} may be of another cluster: restore \
             the {name} alone"
        )));
    }
    if !is_of_cluster && !ids.any(|id| members.member(id).is_some() || members.is_removed(id)) {
        return Err(Error::Unusable(format!(
            "the {name} is of another cluster: the damaged directory knows none of its members"
        )));
    }
    if kinship == Kinship::Other {
        return Err(other_history(name, &format!("it has the history {theirs}, and the directory has {own}")));
    }
    // A single member keeps its history when it raises its revision. A copy at that entry may be from before.
    let may_lack_bump = copy.replay.applier.applied() == damaged.log.snapshot.0;
    Ok((copy, is_same && !may_lack_bump))
}

pub(super) fn other_history(name: &str, why: &str) -> Error {
    Error::Unusable(format!("the {name} is of another cluster, or from before a restore: {why}"))
}

/// Repeats the restore with which the history began. The copy's own index is one of the former log.
fn restored(copy: State, damaged: &Damaged, work: &mut Work<'_>) -> Result<State, Error> {
    // A snapshot of a later term came from a leader. The log has a gap before it then, wherever it began.
    let earliest = boot::restored_at(1);
    let start = Some(damaged.log.snapshot).filter(|(_, term)| *term == earliest.term);
    // The log does not add the initial members. With the same flags, they are those of the copy.
    let former = Vec::from_iter(copy.replay.applier.membership().members().cloned());
    let members = if damaged.members.is_empty() { &former } else { &damaged.members };
    let rows = members.iter().map(|member| (member.id, member.to_json().into())).collect();
    let mut keep = NewCluster::new(0, start.unwrap_or((earliest.index, earliest.term)), rows);
    let (Scratch { disk, folder }, view) = (work.host.scratch()?, copy.replay.applier.view());
    store::copy(&disk, STORE, &view, &mut |bytes| work.host.show("restoring", bytes, view.size_bytes()), &mut keep)?;
    Ok(State { replay: Replay::open_written(disk, STORE)?, sources: copy.sources, _folder: folder })
}

/// `own` is the history of the directory, and `theirs` that of the copy.
fn kinship(own: History, theirs: History, copy: &View) -> Result<Kinship, Error> {
    Ok(match own {
        _ if own.is_named() && own == theirs || mutation!(SalvageMixesHistories) => Kinship::Same,
        // A forced cluster may have raised its revision, which no entry describes.
        _ if own.beginning() == "restored" && own.origin == origin_of(copy)? => Kinship::Origin,
        _ if own.differs(theirs) => Kinship::Other,
        _ => Kinship::Unknown,
    })
}
