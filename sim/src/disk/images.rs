//! Copies of a disk as a power cut inside one of its syncs would leave it.
//!
//! A missing or misplaced sync shows only if the power fails within a few operations, and if the right writes survive.
//! Drawn crashes seldom do both. So a disk samples its syncs, and prefers the rare sequences among them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::{Loss, MemDisk, State, chance};
use crate::random::{Purpose, Random};

/// The n-th sync of a sequence is taken with a probability of `1 / (FIRST_ODDS + n * ODDS_STEP)`.
const FIRST_ODDS: u64 = 40;
const ODDS_STEP: u64 = 5;

#[derive(Clone, Debug)]
pub(super) struct Sampler {
    random: Random,
    /// The kind of file that was synced last.
    last: u64,
    /// How often the sync of one kind has followed that of another.
    sequences: BTreeMap<(u64, u64), u64>,
    image: Option<(String, MemDisk)>,
}

impl MemDisk {
    /// Begins to sample syncs, unless the disk does so already.
    pub(crate) fn sample_syncs(&self, seed: u64) {
        let random = Random::new(seed, Purpose::Disk);
        self.state().sampler.get_or_insert(Sampler { random, last: 0, sequences: BTreeMap::new(), image: None });
    }

    /// The newest copy, and the path that was being synced.
    pub(crate) fn take_image(&self) -> Option<(String, MemDisk)> {
        self.state().sampler.as_mut()?.image.take()
    }
}

impl State {
    pub(super) fn before_sync(&mut self, path: &str) {
        let Some(mut sampler) = self.sampler.take() else { return };
        // Files of one kind differ only in their numbers.
        let kind = path.bytes().filter(|byte| !byte.is_ascii_hexdigit()).map(u64::from).sum();
        let count = sampler.sequences.entry((std::mem::replace(&mut sampler.last, kind), kind)).or_default();
        *count += 1;
        if sampler.random.below(FIRST_ODDS + *count * ODDS_STEP) == 0 {
            let mut image = self.clone();
            if sampler.random.permille(700) {
                image.lose_little(&mut sampler.random);
            }
            image.crash(Loss::Sectors, &mut chance(sampler.random.core()));
            sampler.image = Some((path.to_owned(), MemDisk { state: Arc::new(Mutex::new(image)) }));
        }
        self.sampler = Some(sampler);
    }

    /// Each file loses at most one run of sectors. After a larger loss, recovery mostly discards the whole commit.
    fn lose_little(&mut self, random: &mut Random) {
        const COARSE_TEAR: usize = 2;
        self.each_file(|file| {
            if !file.pending.is_empty() {
                let kept = (0..random.below(file.pending.len() as u64)).map(|_| usize::MAX);
                let mut answers = [COARSE_TEAR].into_iter().chain(kept).chain([0]);
                file.crash(Loss::Sectors, &mut |_| answers.next().unwrap_or(usize::MAX));
            }
        });
    }
}
