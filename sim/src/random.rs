//! All randomness of a run. It comes from one 64-bit seed, with one ChaCha8 stream per purpose.
//!
//! Because the streams are separate, an additional draw for the network does not change the numbers that are drawn
//! for the disks. So after a change of the code, the run of a seed remains similar. All values are integers,
//! because the results of floating-point operations may differ between build profiles.

use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

/// The purpose of a random stream. The number of a purpose selects the ChaCha8 stream, and so determines the run of
/// every seed: never change or reuse a number.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Knobs = 1,
    Network = 2,
    Disk = 3,
    Process = 4,
    Clock = 5,
    Workload = 6,
    Schedule = 7,
    Elections = 8,
}

#[derive(Clone, Debug)]
pub struct Random(ChaCha8Rng);

impl Random {
    pub fn new(seed: u64, purpose: Purpose) -> Random {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(purpose as u64);
        Random(rng)
    }

    /// Draws a number in `0..bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the range is empty");
        self.0.next_u64() % bound
    }

    /// Draws a number in `least..=most`.
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most - least + 1)
    }

    pub fn permille(&mut self, probability: u64) -> bool {
        self.below(1_000) < probability
    }

    /// Draws a delay below `most_us` with this probability, and otherwise returns 0.
    pub(crate) fn delay_us(&mut self, permille: u64, most_us: u64) -> u64 {
        if self.permille(permille) { self.below(most_us.max(1)) } else { 0 }
    }

    pub fn pick<'a, T>(&mut self, among: &'a [T]) -> &'a T {
        &among[self.below(among.len() as u64) as usize]
    }

    /// Like [`Random::pick`], but draws nothing from an empty list.
    pub(crate) fn try_pick<'a, T>(&mut self, among: &'a [T]) -> Option<&'a T> {
        (!among.is_empty()).then(|| self.pick(among))
    }

    pub fn core(&mut self) -> &mut dyn RngCore {
        &mut self.0
    }
}
