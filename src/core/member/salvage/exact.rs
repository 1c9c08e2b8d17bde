//! Builds the newest state of which nothing is lost: a complete copy, with the entries that follow it without a gap.
//!
//! A copy must be of the [same history](super::kinship), and agree with the terms of the damaged log and the rows of
//! the damaged store.

use super::kinship::{self, other_history};
use super::{Damaged, Error, STORE, Scratch, State, Work, follow, merge};
use crate::member::replay::Replay;
use crate::mvcc::read::Read;

/// The directory's own data is preferred to a copy that leads no further.
pub(super) fn newest(damaged: &Damaged, copies: Vec<State>, work: &mut Work<'_>) -> Result<State, Error> {
    let log = &damaged.log;
    let intact = damaged.surveys.iter().find(|survey| survey.damage() == 0 && !survey.commit.is_searched);
    let mut reach = log.reach(intact.and_then(|survey| survey.commit.index()).unwrap_or(0));
    let mut best = None;
    for copy in copies {
        let (mut copy, is_identified) = kinship::place(copy, damaged, work)?;
        let (name, view) = (copy.sources[0], copy.replay.applier.view());
        let (index, term, revision) = (view.consistent_index(), view.term(), view.rev());
        drop(view);
        if log.term(index).is_some_and(|own| own != term && term != 0) {
            return Err(other_history(name, &format!("the log has another entry {index}")));
        }
        let leads_further = log.reach(index) > reach;
        if leads_further {
            follow::until_gap(&mut copy, log, work)?;
        }
        // The store confirms the copy by a row that the log has added to it, or else by the copy's newest row.
        let is_confirmed = compare(&copy, name, damaged, index)? >= copy.replay.applier.view().rev().min(revision + 1);
        if leads_further {
            work.report.unproven_copy = (!is_identified && !is_confirmed).then_some(name);
            (reach, best) = (log.reach(index), Some(copy));
        }
    }
    if let Some(best) = best {
        return Ok(best);
    }
    let Scratch { disk, folder } = work.host.scratch()?;
    let mut state = State { replay: Replay::open(disk, STORE)?, sources: Vec::new(), _folder: folder };
    if let Some(survey) = intact {
        state = merge::merge(survey, state, log, work)?;
    }
    follow::until_gap(&mut state, log, work)?;
    if intact.is_none() {
        compare(&state, "log", damaged, 0)?;
    }
    Ok(state)
}

/// Fails if the damaged store contradicts the state. Returns the highest revision that the state shares with a commit
/// at or after `index`.
fn compare(state: &State, name: &str, damaged: &Damaged, index: u64) -> Result<i64, Error> {
    let (view, mut highest) = (state.replay.applier.view(), 0);
    for survey in &damaged.surveys {
        let shared = survey.shared_with(&view)?.ok_or_else(|| other_history(name, "the store has other revisions"))?;
        if survey.commit.index() >= Some(index) {
            highest = highest.max(shared);
        }
    }
    Ok(highest)
}
