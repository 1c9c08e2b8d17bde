//! Minimizes a failing scenario: removes what the failure does not need, and simplifies the rest.
//!
//! A smaller scenario is accepted if it fails with the same signature. A run of a large scenario takes long, so the
//! passes that remove most per run come first. They remove everything after the failure and, all at once, the
//! exceptions: the recorded random decisions ([`crate::choices::Exception`]). Then delta debugging removes faults,
//! operations and exceptions in small groups. The last passes remove members, and simplify times, knobs and names
//! (`members`, `plainer`).
//!
//! Without its exceptions a scenario is a different run, and fails in the same way only by luck. Still, a few
//! attempts without any exception, with all operations shifted by some milliseconds, are cheaper than removing
//! thousands of exceptions one by one.
//!
//! The shrinker uses no random numbers, so a failure always shrinks to the same file if the time suffices. Every
//! pass terminates, whatever the runs return. When the caller's time budget ends, the caller reports all further
//! runs as passed, and no further change is accepted.

use std::collections::{BTreeMap, BTreeSet};

use crate::choices::{Exception, Point};
use crate::knobs::Knobs;
use crate::scenario::{Event, Expect, Scenario, What};
use crate::words::print_time;

mod members;
mod plainer;

/// The passes are repeated at most this often. Further rounds rarely find an improvement that is worth their runs.
const MOST_ROUNDS: usize = 6;
/// If a scenario has at least this many exceptions, the shrinker also tries it without any exception and with
/// shifted operations. If it has fewer, removing them one by one is cheaper.
const MANY_CHOICES: usize = 40;
/// When a scenario is tried without any exception, all its operations are shifted by each of these times in turn.
const THROWS_MS: [u64; 6] = [0, 7, 23, 41, 67, 89];
/// If a scenario has fewer lines (events and exceptions) than this, its text is remembered, so that the same
/// scenario is not run twice. For a larger scenario, printing the text would cost more than the avoided runs.
const SMALL: usize = 500;
/// The large cuts shorten the liveness phase and the final phase to this length.
const BRIEF_MS: u64 = 3_000;

/// Returns the smallest scenario found that fails with this signature, or the given one if none is smaller.
///
/// `try_run` returns the signature of a scenario's failure. It returns `None` if the scenario passes, or if the
/// caller wants no more runs. `progress` receives one line for every improvement.
pub fn shrink(
    scenario: &Scenario,
    signature: &str,
    try_run: &mut dyn FnMut(&Scenario) -> Option<String>,
    progress: &mut dyn FnMut(&str),
) -> Scenario {
    let mut best = scenario.clone();
    best.events.sort_by_key(|event| event.at_us);
    best.trace = None;
    best.expect = Expect::Fail(signature.to_owned());
    let mut hunt = Hunt { best, signature, try_run, progress, runs: 0, tried: BTreeSet::new() };
    if !hunt.attempt(hunt.best.clone()) {
        (hunt.progress)("the scenario does not fail with this signature: nothing to shrink");
        return scenario.clone();
    }
    hunt.large_cuts();
    for _ in 0..MOST_ROUNDS {
        let before = hunt.best.to_string();
        hunt.fewer();
        hunt.fewer_members();
        hunt.shorter();
        hunt.plainer();
        if hunt.best.to_string() == before {
            break;
        }
    }
    hunt.best
}

struct Hunt<'a> {
    best: Scenario,
    signature: &'a str,
    try_run: &'a mut dyn FnMut(&Scenario) -> Option<String>,
    progress: &'a mut dyn FnMut(&str),
    runs: u64,
    /// The texts of small scenarios that have been run.
    tried: BTreeSet<String>,
}

impl Hunt<'_> {
    /// Runs a candidate. If it fails with the same signature, it becomes the best scenario.
    fn attempt(&mut self, candidate: Scenario) -> bool {
        let is_small = candidate.events.len() + candidate.exceptions.len() < SMALL;
        if is_small && !self.tried.insert(candidate.to_string()) {
            return false;
        }
        // If the candidate has another number of machines than the best scenario, one of its lines may name a
        // machine that no longer exists. Such a candidate is invalid, and is not run.
        if candidate.knobs.machines() != self.best.knobs.machines() && Scenario::parse(&candidate.to_string()).is_err()
        {
            return false;
        }
        self.runs += 1;
        if (self.try_run)(&candidate).as_deref() != Some(self.signature) {
            return false;
        }
        self.best = candidate;
        let Scenario { events, exceptions, knobs, .. } = &self.best;
        let faults = events.iter().filter(|event| is_fault(&event.what)).count();
        let line = format!(
            "{} runs: {} members, {}, {faults} faults, {} operations, {} choices",
            self.runs,
            knobs.members,
            print_time(self.best.until_ms().saturating_mul(1_000)),
            events.len() - faults,
            exceptions.len(),
        );
        (self.progress)(&line);
        true
    }

    /// Applies a change to a copy of the best scenario. If the copy still fails in the same way, it becomes the
    /// best scenario.
    fn edit(&mut self, change: impl FnOnce(&mut Scenario)) -> bool {
        let mut candidate = self.best.clone();
        change(&mut candidate);
        self.attempt(candidate)
    }

    // Large cuts: they remove much with few runs.

    fn large_cuts(&mut self) {
        self.drop_all_choices();
        let brief = |ms: u64| ms.min(BRIEF_MS);
        if !self.is_about_time() && self.best.knobs.core_ms.max(self.best.knobs.rest_ms) > BRIEF_MS {
            self.edit(|s| (s.knobs.core_ms, s.knobs.rest_ms) = (brief(s.knobs.core_ms), brief(s.knobs.rest_ms)));
        }
        self.end_soon();
        if self.best.exceptions.is_empty() {
            return;
        }
        // Exceptions after the failure have no effect. The search keeps only as many of the first exceptions as the
        // failure needs.
        self.bisect(1_000, |s, permille| keep_first(&mut s.exceptions, permille));
    }

    fn drop_all_choices(&mut self) {
        let count = self.best.exceptions.len();
        if count == 0 || self.edit(|s| s.exceptions.clear()) || count < MANY_CHOICES {
            return;
        }
        for later_ms in THROWS_MS {
            for plain in [false, true] {
                if later_ms == 0 && !plain {
                    continue;
                }
                let thrown = self.edit(|s| {
                    s.exceptions.clear();
                    shift_operations(s, later_ms);
                    if plain {
                        plain_knobs(s);
                    }
                });
                if thrown {
                    return;
                }
            }
        }
    }

    /// Makes the safety phase as short as the failure allows, and removes all events after its new end. Only `out`
    /// faults are kept, because they belong to the liveness phase. If the failure is that something takes too long,
    /// all events of the later phases are kept, too.
    fn end_soon(&mut self) {
        let about_time = self.is_about_time();
        self.bisect(self.best.knobs.safety_ms, |s, safety_ms| {
            let was_us = s.knobs.safety_ms * 1_000;
            s.events.retain(|event| {
                event.at_us <= safety_ms * 1_000 || (event.at_us > was_us && (about_time || belongs_to_core(event)))
            });
            set_safety(s, safety_ms.max(1), about_time);
        });
    }

    /// Searches for the smallest value below `most` for which the scenario still fails after `change`. The value
    /// found may be too large by 1/64. It may be larger still if the scenario does not fail for every value from
    /// the smallest one to `most`.
    fn bisect(&mut self, most: u64, change: impl Fn(&mut Scenario, u64)) {
        let start = self.best.clone();
        let mut fails_with = |value| {
            let mut candidate = start.clone();
            change(&mut candidate, value);
            self.attempt(candidate)
        };
        let (mut too_small, mut enough) = (0, most);
        if fails_with(0) {
            return;
        }
        while enough - too_small > (enough / 64).max(1) {
            let middle = too_small + (enough - too_small) / 2;
            if fails_with(middle) {
                enough = middle;
            } else {
                too_small = middle;
            }
        }
    }

    // Passes that remove lines.

    fn fewer(&mut self) {
        self.drop_choices_by_kind();
        self.minimize(|s| count(s, true), |s, nth| remove_events(s, true, nth));
        self.drop_choices_by_kind();
        self.minimize(|s| count(s, false), |s, nth| remove_events(s, false, nth));
        self.drop_choices_by_kind();
        self.minimize(|s| s.exceptions.len(), |s, nth| drop(s.exceptions.drain(nth)));
    }

    fn drop_choices_by_kind(&mut self) {
        if self.best.exceptions.is_empty() || self.edit(|s| s.exceptions.clear()) {
            return;
        }
        let kinds: BTreeSet<String> = self.best.exceptions.iter().map(kind_of).collect();
        for kind in kinds {
            self.edit(|s| s.exceptions.retain(|e| kind_of(e) != kind));
        }
    }

    /// Greedy delta debugging: tries to remove groups of neighbouring items, from the last group to the first. Each
    /// round halves the size of the groups, down to single items.
    fn minimize(&mut self, count: impl Fn(&Scenario) -> usize, remove: impl Fn(&mut Scenario, std::ops::Range<usize>)) {
        let mut group = count(&self.best);
        while group > 0 {
            let mut end = count(&self.best);
            while end > 0 {
                let start = end.saturating_sub(group);
                self.edit(|s| remove(s, start..end));
                end = start;
            }
            group /= 2;
        }
    }

    /// Whether the failure is that something takes too long. Then the liveness phase must not become shorter: too
    /// little time would cause the same failure without the bug.
    fn is_about_time(&self) -> bool {
        ["progress", "liveness", "availability"].iter().any(|checker| self.signature.starts_with(checker))
    }
}

fn is_fault(what: &What) -> bool {
    matches!(what, What::Fault(_))
}

fn count(scenario: &Scenario, faults: bool) -> usize {
    scenario.events.iter().filter(|event| is_fault(&event.what) == faults).count()
}

/// Removes the faults or, if `faults` is false, the operations at the positions `which`. Positions are counted
/// among the faults only, or among the operations only.
fn remove_events(scenario: &mut Scenario, faults: bool, which: std::ops::Range<usize>) {
    let mut nth = 0;
    scenario.events.retain(|event| {
        if is_fault(&event.what) != faults {
            return true;
        }
        nth += 1;
        !which.contains(&(nth - 1))
    });
}

/// Whether this event is an `out` fault. Such a fault takes effect at the beginning of the liveness phase, and must
/// move with that phase.
fn belongs_to_core(event: &Event) -> bool {
    matches!(&event.what, What::Fault(fault) if fault.kind() == "out")
}

/// Changes the length of the safety phase, so that the later phases begin at another time. With `all`, all events
/// of the later phases are moved with them, otherwise only the `out` faults.
fn set_safety(scenario: &mut Scenario, safety_ms: u64, all: bool) {
    let was_us = scenario.knobs.safety_ms * 1_000;
    scenario.knobs.safety_ms = safety_ms;
    for event in &mut scenario.events {
        if event.at_us > was_us && (all || belongs_to_core(event)) {
            event.at_us = event.at_us - was_us + safety_ms * 1_000;
        }
    }
    scenario.events.sort_by_key(|event| event.at_us);
}

fn shift_operations(scenario: &mut Scenario, later_ms: u64) {
    for event in &mut scenario.events {
        if !is_fault(&event.what) {
            event.at_us += later_ms * 1_000;
        }
    }
    scenario.events.sort_by_key(|event| event.at_us);
}

/// Resets the knobs to the defaults of a scenario. The numbers of machines and clients and the lengths of the
/// phases remain. So do the selection of checkers, and the server's default features: without one, the same signature
/// may have another cause.
fn plain_knobs(scenario: &mut Scenario) {
    let Knobs { members, spares, clients, safety_ms, core_ms, rest_ms, .. } = scenario.knobs;
    let mut plain = Knobs::plain(members, scenario.until_ms());
    plain.client_checkers_only = scenario.knobs.client_checkers_only;
    let Knobs { ref go_clients, auto_defrag, mutation, .. } = scenario.knobs;
    (plain.go_clients, plain.auto_defrag, plain.mutation) = (go_clients.clone(), auto_defrag, mutation);
    let Knobs { early_election, propose_again, relay, auto_repair, publish, strict_reconfig, .. } = scenario.knobs;
    let plain = Knobs { early_election, propose_again, relay, auto_repair, publish, strict_reconfig, ..plain };
    scenario.knobs = Knobs { spares, clients, safety_ms, core_ms, rest_ms, ..plain };
}

/// The words of an exception's line without its numbers: `message late`, `fsync late`.
fn kind_of(exception: &Exception) -> String {
    let line = exception.to_string();
    let words: Vec<&str> =
        line.split_ascii_whitespace().filter(|w| w.bytes().all(|b| b.is_ascii_lowercase())).collect();
    words.join(" ")
}

/// Splits a point into its series, such as all messages from 1 to 2, and its number in the series. Within a series,
/// numbers grow with time.
fn place_in_series(point: Point) -> (Point, u64) {
    let mut series = point;
    let place = match &mut series {
        Point::Message { number, .. }
        | Point::Twice { number, .. }
        | Point::Lost { number, .. }
        | Point::Fsync { number, .. }
        | Point::Stage { number, .. }
        | Point::Install { number, .. }
        | Point::Leave { number, .. }
        | Point::LeaveWatch { number, .. }
        | Point::Hear { number, .. }
        | Point::Forward { number }
        | Point::Call { number }
        | Point::Bucket { number, .. }
        | Point::Look { number }
        | Point::Election { number, .. } => std::mem::take(number),
        Point::FirstTick { boot, .. } => std::mem::take(boot),
        Point::Kept { crash, nth, .. } => {
            *nth = 0;
            std::mem::take(crash)
        }
    };
    (series, place)
}

/// Keeps the first part of every series of exceptions: the exceptions whose number in the series is at most
/// `permille` thousandths of the last one's number.
fn keep_first(exceptions: &mut Vec<Exception>, permille: u64) {
    let mut last: BTreeMap<Point, u64> = BTreeMap::new();
    for exception in &*exceptions {
        let (series, place) = place_in_series(exception.point);
        let last = last.entry(series).or_default();
        *last = place.max(*last);
    }
    exceptions.retain(|exception| {
        let (series, place) = place_in_series(exception.point);
        u128::from(place) * 1_000 <= u128::from(last[&series]) * u128::from(permille)
    });
}
