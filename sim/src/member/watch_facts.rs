//! Describes the steps of a member's watch machines for the checkers, together with all that a machine has slept
//! through.

use std::collections::VecDeque;
use std::sync::Arc;

use lockstep_core::member::apply::Change;
use lockstep_core::member::watch::{Effect, Input, Step, Watchers};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Instant;

use crate::facts::{WatchInput, WatchStep};

pub(super) struct WatchFacts {
    lanes: Vec<Lane>,
    /// The compact revision of the newest view.
    compacted: i64,
}

#[derive(Default)]
struct Lane {
    streams: usize,
    /// All that was published after the machine's revision. Without streams, only the newest view.
    unseen: VecDeque<Unseen>,
    input: WatchInput,
}

struct Unseen {
    revision: i64,
    compacted: i64,
    changes: Arc<[Change]>,
}

impl WatchFacts {
    pub(super) fn new(lanes: usize, view: &View) -> WatchFacts {
        let mut facts = WatchFacts { lanes: (0..lanes).map(|_| Lane::default()).collect(), compacted: 0 };
        facts.published(view, &Arc::default());
        facts
    }

    pub(super) fn published(&mut self, view: &View, changes: &Arc<[Change]>) {
        self.compacted = view.compact_rev();
        for lane in &mut self.lanes {
            if lane.streams == 0 {
                lane.unseen.clear();
            }
            lane.unseen.push_back(Unseen { revision: view.rev(), compacted: self.compacted, changes: changes.clone() });
        }
    }

    pub(super) fn has_streams(&self, lane: usize) -> bool {
        self.lanes[lane].streams > 0
    }

    pub(super) fn begin(&mut self, lane: usize, step: Step<'_>) {
        let lane = &mut self.lanes[lane];
        lane.input = match step {
            Step::Quiet(revision) => lane.see(revision),
            Step::Input(Input::Published { view, changes }) => {
                lane.see(view.rev());
                WatchInput::Published { revision: view.rev(), compacted: view.compact_rev(), changes: changes.clone() }
            }
            Step::Input(&Input::Open { stream }) => {
                lane.streams += 1;
                WatchInput::Open(stream)
            }
            Step::Input(&Input::Close { stream }) => {
                lane.streams -= 1;
                WatchInput::Close(stream)
            }
            Step::Input(Input::Request { stream, request, newest }) => {
                WatchInput::Request { stream: *stream, request: request.clone(), newest: *newest }
            }
            Step::Input(&Input::Taken { stream, charge }) => WatchInput::Taken { stream, charge },
            Step::Input(Input::Tick | Input::CatchUp(_) | Input::Refuse { .. }) | Step::Early => WatchInput::Other,
        };
    }

    pub(super) fn perform(&mut self, lane: usize, now: Instant, watchers: &Watchers, effects: &[Effect]) -> WatchStep {
        let sent = effects.iter().filter_map(|effect| match effect {
            Effect::Send { stream, response } => Some((*stream, response.clone())),
            Effect::CatchUp => None,
        });
        WatchStep {
            lane,
            now,
            input: std::mem::take(&mut self.lanes[lane].input),
            sent: sent.collect(),
            totals: watchers.totals(),
            compacted: self.compacted,
            is_idle: false,
            keeps_history: watchers.keeps_history(),
        }
    }

    /// A look at the machine, ten times a second. If no task of its thread is due, it must owe nothing for the views
    /// for which it was not woken.
    pub(super) fn look(&mut self, lane: usize, now: Instant, watchers: &Watchers, is_asleep: bool) -> Vec<WatchStep> {
        let slept = is_asleep.then(|| self.lanes[lane].see(i64::MAX));
        let step = |input| WatchStep {
            input,
            is_idle: is_asleep && !watchers.is_resting(),
            ..self.perform(lane, now, watchers, &[])
        };
        slept.into_iter().chain([WatchInput::Tick]).map(step).collect()
    }
}

impl Lane {
    /// Takes what was published up to this revision, as one input.
    fn see(&mut self, revision: i64) -> WatchInput {
        let count = self.unseen.partition_point(|unseen| unseen.revision <= revision);
        let Some(last) = count.checked_sub(1).map(|last| &self.unseen[last]) else { return WatchInput::Other };
        let (revision, compacted) = (last.revision, last.compacted);
        let changes = self.unseen.drain(..count).flat_map(|unseen| unseen.changes.to_vec()).collect();
        WatchInput::Published { revision, compacted, changes }
    }
}
