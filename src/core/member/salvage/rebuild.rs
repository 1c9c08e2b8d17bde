//! Chooses the sources of the salvaged state, and notes which entries none of them has.

use std::collections::BTreeMap;

use super::survey::Survey;
use super::{Damaged, Error, State, Work, exact, follow, merge};
use crate::mvcc::{Bucket, View};
use crate::wal::salvage::Log;

/// The newest state that can be reached, with or without loss. `archived_index` is the last entry that the archive
/// knows of, even if it cannot restore it.
pub fn rebuild(
    damaged: &Damaged,
    copies: Vec<State>,
    archived_index: u64,
    work: &mut Work<'_>,
) -> Result<State, Error> {
    let Damaged { log, surveys, .. } = damaged;
    let mut state = exact::newest(damaged, copies, work)?;
    let exact_index = state.replay.applier.applied();
    let newer = Survey::best_after(surveys, &state.replay.applier.view(), log);
    if let Some(survey) = newer {
        state = merge::merge(survey, state, log, work)?;
    } else if exact_index == 0 && log.entries(1, 0)?.is_empty() {
        return Err(Error::NothingLeft);
    }
    let position = match newer {
        Some(survey) => position_of(survey, exact_index, &state, log, work)?,
        None => exact_index,
    };
    let index = follow::over_gaps(&mut state, log, position, work)?;
    let known = surveys.iter().filter_map(|survey| survey.commit.index()).fold(index.max(archived_index), u64::max);
    let last = (!log.is_cut && log.last_index >= known).then_some(log.last_index);
    if last != Some(index) {
        work.report.lose_entries(index + 1, last, &state.replay.applier.view());
    }
    let is_in_state = surveys.first().and_then(|survey| survey.commit.index()).is_some_and(|own| own <= exact_index);
    if newer.is_none() && !is_in_state && !work.report.lost_entries.is_empty() {
        work.report.damaged_tables = dropped_tables(surveys.first(), &state.replay.applier.view())?;
    }
    Ok(state)
}

/// The entry after which the log continues a merged commit. An entry that is applied twice could undo later ones, so
/// a commit without an index gets the last entry that may have written its newest verified value. A loose row does not
/// count, because most rows before it may be lost.
fn position_of(survey: &Survey, exact_index: u64, state: &State, log: &Log, work: &mut Work<'_>) -> Result<u64, Error> {
    if let Some(index) = survey.commit.index() {
        return Ok(index);
    }
    let note = "Warning: the store's position in the log is lost, so only entries that seem newer than its verified \
                values are applied. The store may have a part of any entries that count as lost.";
    work.report.notes.push(note.to_owned());
    let Some(put) = &survey.last_put else { return Ok(exact_index) };
    let view = state.replay.applier.view();
    let index = follow::last_contained(put, &view, log, exact_index)?;
    if index > exact_index {
        work.report.lose_entries(exact_index + 1, Some(index), &view);
    }
    Ok(index)
}

/// The tables of a state that was built without the newest commit, except those that this commit confirms.
fn dropped_tables(newest: Option<&Survey>, view: &View) -> Result<Vec<&'static str>, Error> {
    let mut dropped = Vec::new();
    for bucket in Bucket::EVERY.into_iter().filter(|bucket| *bucket != Bucket::Meta) {
        let entries: BTreeMap<Vec<u8>, Vec<u8>> = view.bucket_scan(bucket)?.into_iter().collect();
        let table = newest.map(|survey| survey.commit.table(bucket));
        if table.is_none_or(|table| !table.holes.is_empty() || table.entries != entries) {
            dropped.push(bucket.name());
        }
    }
    Ok(dropped)
}
