//! Faults that come by the state. In each run, some marks are traps: when a member hits one, a fault follows at once.
//!
//! Such a fault is recorded like any other, with its time. So a replay needs no traps, and the record shrinks as usual.

use std::collections::{BTreeMap, VecDeque};

use super::events::What;
use super::site::{Phase, Site};
use crate::marks::{JUDGED, Pairs};
use crate::random::{Purpose, Random};

/// What a trap may set off, if the run has that kind of fault.
#[rustfmt::skip]
pub(super) const TRAP_KINDS: &[&str] = &[
    // A crash.
    "crash", "kill", "crash-prefix", "crash-torn", "crash-all", "crash-in-operation", "crash-in-commit",
    "crash-before-dir-sync",
    // An election.
    "isolate", "pause", "move-leader",
    // Work that overtakes other work.
    "compact", "defragment", "slow-disk",
    // One failed request.
    "error-once", "fsync-error", "full", "disconnect", "bucket",
];
/// A mark counts as rare if a run does not hit it in this first part.
const START_US: u64 = 3_000_000;
/// Of each mark, only so many hits form pairs. So marks that are hit all the time cost nothing.
const PAIRED_HITS: u64 = 8;
/// Two hits form a pair if they are at one member, and no further apart than this.
const PAIR_US: u64 = 500_000;

#[derive(Default)]
pub(super) struct Traps {
    /// `None` in a replay.
    random: Option<Random>,
    marks: BTreeMap<&'static str, Mark>,
    /// The time, member and mark of the hits that can still begin a pair.
    recent: VecDeque<(u64, u64, &'static str)>,
    pub pairs: Pairs,
}

struct Mark {
    hits: u64,
    /// If the mark is a trap: its first hit from this time on sets off a fault.
    armed_us: Option<u64>,
}

impl Traps {
    pub(super) fn draw_from(&mut self, seed: u64) {
        self.random = Some(Random::new(!seed, Purpose::Process));
    }

    /// Takes the marks that an event of this member has hit; 0 stands for no member.
    pub(super) fn collect(&mut self, site: &mut Site, member: u64) {
        for (name, hits) in lockstep_core::marks::take() {
            let mut random = self.random.as_mut().filter(|_| site.phase == Phase::Safety && !name.starts_with(JUDGED));
            let first = || Mark { hits: 0, armed_us: random.as_mut().and_then(|random| arm(site, random)) };
            let mark = self.marks.entry(name).or_insert_with(first);
            let forms_pairs = mark.hits < PAIRED_HITS;
            mark.hits += hits;
            let Some(random) = random else { continue };
            if mark.armed_us.take_if(|from_us| *from_us <= site.now_us).is_some() {
                // Before the member's next step, around its next fsync, or around the next commit of its store.
                let step_us = 4 * (site.knobs.stage_us + site.knobs.fsync_us);
                let most_us = *random.pick(&[0, 0, step_us, site.knobs.store_commit_ms * 1_000]);
                site.script(site.now_us + 1 + random.between(0, most_us), What::Trap { member });
                mark.armed_us = random.permille(300).then_some(site.now_us + most_us);
            }
            if forms_pairs {
                self.pair(site.now_us, member, name);
            }
        }
    }

    pub(super) fn hits(&self) -> BTreeMap<&'static str, u64> {
        self.marks.iter().map(|(name, mark)| (*name, mark.hits)).collect()
    }

    fn pair(&mut self, now_us: u64, member: u64, second: &'static str) {
        self.recent.retain(|(at_us, at, name)| now_us - at_us <= PAIR_US && (*at, *name) != (member, second));
        for (_, _, first) in self.recent.iter().filter(|(_, at, _)| *at == member) {
            self.pairs.entry((first, second)).or_insert(now_us);
        }
        self.recent.push_back((now_us, member, second));
    }
}

/// Draws whether a mark is a trap, at its first hit. A rare mark may not come again, so its trap mostly springs now.
fn arm(site: &Site, random: &mut Random) -> Option<u64> {
    // A run with few faults keeps its long pauses, in which the cluster must recover.
    let permille = (site.knobs.trap_permille * 1_000).checked_div(site.knobs.fault_every_ms)?;
    let springs_now = random.permille(if site.now_us > START_US { 700 } else { 100 });
    let from_us = if springs_now { 0 } else { random.between(0, site.knobs.safety_ms * 1_000) };
    random.permille(permille.min(site.knobs.trap_permille)).then_some(from_us)
}
