//! Chooses the cases and seeds of a run.
//!
//! By default a test runs a fixed set of cases with fixed seeds, so the same tree always gives the same verdict. With
//! `LOCKSTEP_SOAK=1` it runs all of its cases, with a fresh seed. A failed test prints that seed, and `LOCKSTEP_SEED`
//! replays it.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::LazyLock;

use proptest::test_runner::{Config, RngSeed};

pub fn is_soak() -> bool {
    number("LOCKSTEP_SOAK", 0) != 0
}

/// `fixed` in the fixed set, and `all` in a soak run.
pub fn fixed_or<T>(fixed: T, all: T) -> T {
    if is_soak() { all } else { fixed }
}

/// The cases `fixed`, followed by `more` in a soak run.
pub fn cases<T>(fixed: impl IntoIterator<Item = T>, more: impl IntoIterator<Item = T>) -> Vec<T> {
    fixed.into_iter().chain(more.into_iter().filter(|_| is_soak())).collect()
}

/// The seed of a test: `LOCKSTEP_SEED` if that is set, a fresh one of 32 bits in a soak run, and otherwise `fixed`.
pub fn seed(fixed: u64) -> u64 {
    static FRESH: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0) >> 32);
    let seed = number("LOCKSTEP_SEED", fixed_or(fixed, *FRESH));
    // The harness shows this only if the test fails.
    println!("replay with LOCKSTEP_SOAK={} LOCKSTEP_SEED={seed}", u8::from(is_soak()));
    seed
}

/// Consecutive seeds: `0..fixed_count`, or `soak_count` fresh ones in a soak run.
pub fn seeds(fixed_count: u64, soak_count: u64) -> Range<u64> {
    let first = seed(0);
    first..first + fixed_or(fixed_count, soak_count)
}

/// Every `step`-th case. The seed decides which is the first, so soak runs reach the others.
pub fn sample<T>(cases: impl IntoIterator<Item = T>, step: usize) -> impl Iterator<Item = T> {
    let step = step.max(1);
    cases.into_iter().skip(seed(0) as usize % step).step_by(step)
}

/// The configuration of a property test with this number of cases. `fixed_seed` is the argument of [`seed`].
pub fn property(cases: u32, fixed_seed: u64) -> Config {
    Config { cases, failure_persistence: None, rng_seed: RngSeed::Fixed(seed(fixed_seed)), ..Config::default() }
}

/// A number from the environment.
pub fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|e| panic!("{name}={text} is not a number: {e}")),
        Err(_) => default,
    }
}
