//! Dice: the source of randomness for a member's election timeouts.
//!
//! The contract: the code that drives a member passes the dice in, and so controls the result of every roll. In
//! production, the results come from a seeded random stream. In the simulator, they come from the seed of the run,
//! or are replayed from the recorded choices of an earlier run.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};

use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

pub trait Dice: Send + Sync + fmt::Debug {
    /// Returns a number from 0 to `sides - 1`, for the member with the id `member`.
    fn roll(&self, member: u64, sides: u64) -> u64;
}

/// Dice with one ChaCha8 stream for each member id. A member that restarts with the same dice continues its stream.
#[derive(Debug)]
pub struct SeededDice {
    seed: u64,
    streams: Mutex<BTreeMap<u64, ChaCha8Rng>>,
}

impl SeededDice {
    pub fn new(seed: u64) -> SeededDice {
        SeededDice { seed, streams: Mutex::default() }
    }
}

impl Dice for SeededDice {
    fn roll(&self, member: u64, sides: u64) -> u64 {
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        let stream = streams.entry(member).or_insert_with(|| {
            let mut rng = ChaCha8Rng::seed_from_u64(self.seed);
            rng.set_stream(member);
            rng
        });
        stream.next_u64() % sides
    }
}
