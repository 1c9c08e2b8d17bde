//! Decides whether a backup or an archive is of the damaged directory's history.
//!
//! A restore can repeat IDs, indexes and terms, so their agreement proves nothing. Only the identity of the history
//! does, or the rows of the damaged store.

use lockstep_core::interop::restore::NewCluster;
use lockstep_core::interop::store;
use lockstep_core::member::boot;
use lockstep_core::member::membership::history::History;
use lockstep_core::member::salvage::{Kinship, kinship};

use super::{Damaged, Error, State, Work};
use crate::offline::directory::STORE;
use crate::offline::replay::Replay;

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
    let ((scratch, disk), view) = (work.scratch()?, copy.replay.applier.view());
    store::copy(&disk, STORE, &view, &mut |bytes| (work.show)("restoring", bytes, view.size_bytes()), &mut keep)?;
    Ok(State { replay: Replay::open_written(disk, STORE)?, sources: copy.sources, _scratch: scratch })
}
