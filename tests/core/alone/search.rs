//! Draws runs from seeds, and shrinks the first one that fails.
//!
//! Each step has a seed of its own and fits any state. So a run stays valid when steps are removed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use lockstep_core::Mutation;
use lockstep_core::{marks, tunable};
use lockstep_sim::random::{Purpose, Random};
use lockstep_testing::skip::lacks_deliberate_bugs;
use lockstep_testing::soak;

const SEEDS_VARIABLE: &str = "LOCKSTEP_ALONE_SEEDS";
/// Each deep state must occur in this share of the fixed seeds.
const LEAST_PERCENT: u64 = 3;

/// A name, a weight, and the step.
pub type Operation<C> = (&'static str, u64, fn(&mut C, &mut Random));

/// A component with its model. It panics where they differ.
pub trait Component: Sized + 'static {
    const NAME: &str;
    const FIXED_SEEDS: u64;
    /// Seeds that have found a bug. A change of the operations gives them other runs.
    const REGRESSIONS: &[u64] = &[];
    const MOST_STEPS: u64;
    const OPERATIONS: &[Operation<Self>];
    /// Marks of the core, and arguments of [`reached`].
    const DEEP_STATES: &[&str];
    const MUTANTS: &[Mutation] = &[];

    fn new(random: &mut Random) -> Self;
    fn finish(&mut self, random: &mut Random);
}

#[derive(Clone, Copy)]
struct Step {
    operation: usize,
    seed: u64,
}

thread_local! {
    pub static TRACE: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
    /// The place of the last panic.
    static PLACE: Cell<Option<String>> = const { Cell::new(None) };
}

/// Adds a line to what a failed run prints.
macro_rules! note {
    ($($text:tt)+) => {
        $crate::search::TRACE.with_borrow_mut(|trace| trace.push(format!($($text)+)))
    };
}

pub fn reached(state: &'static str) {
    note!("  {state}");
    marks::hit(state);
}

pub fn equals_its_model<C: Component>() {
    let given = given_seeds();
    let seeds = given.clone().unwrap_or_else(|| soak::seeds(C::FIXED_SEEDS, 30 * C::FIXED_SEEDS));
    let mut runs_with = BTreeMap::<&str, u64>::new();
    for seed in C::REGRESSIONS.iter().copied().filter(|_| given.is_none()).chain(seeds.clone()) {
        if let Some(place) = failure::<C>(seed, &draw::<C>(seed)) {
            panic!(
                "seed {seed} fails; shrunk:\n{}\nreplay with {SEEDS_VARIABLE}={seed} cargo test --workspace --test \
                 alone {}::equals",
                shrink::<C>(seed, &place),
                C::NAME
            );
        }
        marks::take().into_keys().for_each(|state| *runs_with.entry(state).or_default() += 1);
    }
    let runs = seeds.end - seeds.start;
    println!("{}: of {runs} runs, so many have reached {runs_with:#?}", C::NAME);
    let is_rare = |state: &&&str| 100 * runs_with.get(**state).unwrap_or(&0) < LEAST_PERCENT * runs;
    let rare = Vec::from_iter(C::DEEP_STATES.iter().filter(is_rare));
    assert!(given.is_some() || rare.is_empty(), "too few runs reach {rare:?}");
}

pub fn finds_its_mutants<C: Component>() {
    if lacks_deliberate_bugs() {
        return;
    }
    let survives = |mutant: &&Mutation| {
        Mutation::set(Some(**mutant));
        let found = (0..2 * C::FIXED_SEEDS).find_map(|seed| Some((seed, failure::<C>(seed, &draw::<C>(seed))?)));
        Mutation::set(None);
        println!("{}: {found:?}", mutant.name());
        found.is_none_or(|(seed, _)| failure::<C>(seed, &draw::<C>(seed)).is_some())
    };
    let survivors = Vec::from_iter(C::MUTANTS.iter().filter(survives));
    assert!(survivors.is_empty(), "not found: {survivors:?}");
}

/// One seed, or `FIRST..LAST` with both ends included.
fn given_seeds() -> Option<Range<u64>> {
    let text = std::env::var(SEEDS_VARIABLE).ok()?;
    let (first, last) = text.split_once("..").unwrap_or((&text, &text));
    match (first.parse::<u64>(), last.parse::<u64>()) {
        (Ok(first), Ok(last)) if first <= last => Some(first..last + 1),
        _ => panic!("{SEEDS_VARIABLE}={text} is neither a seed nor a range such as 1..500"),
    }
}

/// Each run leaves some operations out and prefers others, but always has the first.
fn draw<C: Component>(seed: u64) -> Vec<Step> {
    let (mut random, mut lots) = (Random::new(seed, Purpose::Schedule), Vec::new());
    for (operation, (_, weight, _)) in C::OPERATIONS.iter().enumerate() {
        let factor = if operation == 0 { 1 } else { *random.pick(&[0, 1, 1, 2]) };
        lots.extend((0..weight * factor).map(|_| operation));
    }
    let steps = 0..random.between(C::MOST_STEPS / 4, C::MOST_STEPS);
    steps.map(|_| Step { operation: *random.pick(&lots), seed: random.below(u64::MAX) }).collect()
}

/// Runs the steps, and returns the place of the assertion that has failed.
fn failure<C: Component>(seed: u64, steps: &[Step]) -> Option<String> {
    trace_panics();
    let mut random = Random::new(seed, Purpose::Knobs);
    tunable::draw(random.below(u64::MAX));
    marks::count(true);
    TRACE.take();
    IS_RUNNING.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(|| {
        let mut component = C::new(&mut random);
        for step in steps {
            let (name, _, run) = C::OPERATIONS[step.operation];
            note!("{name}");
            run(&mut component, &mut Random::new(step.seed, Purpose::Workload));
        }
        note!("finish");
        component.finish(&mut random);
    }));
    IS_RUNNING.set(false);
    result.err().map(|_| PLACE.take().unwrap_or_default())
}

/// Removes steps while the same assertion fails. Returns the trace of the rest.
fn shrink<C: Component>(seed: u64, place: &str) -> String {
    let mut steps = draw::<C>(seed);
    for size in [8, 2, 1] {
        for at in (0..steps.len()).step_by(size).rev() {
            let fewer = [&steps[..at], steps.get(at + size..).unwrap_or_default()].concat();
            if failure::<C>(seed, &fewer).as_deref() == Some(place) {
                steps = fewer;
            }
        }
    }
    failure::<C>(seed, &steps);
    TRACE.take().join("\n")
}

/// Sends the panics within a run to its trace. Shrinking would print hundreds.
fn trace_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_RUNNING.get() {
                return usual(panic);
            }
            PLACE.set(panic.location().map(ToString::to_string));
            note!("{:.1000}", panic.to_string());
        }));
    });
}
