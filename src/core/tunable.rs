//! Sizes of steps and buffers that a simulated run may shrink.
//!
//! A simulated store has a few hundred rows. With the sizes of a server, no buffer would fill, and no work would take a
//! second step. So each run draws which of these sizes are small. No result may depend on such a size.

use std::cell::Cell;

/// A size that is constant in a server.
#[derive(Clone, Copy, Debug)]
pub struct Tunable {
    usual: usize,
    small: usize,
}

thread_local! {
    static SEED: Cell<u64> = const { Cell::new(0) };
}

/// Draws all sizes on this thread from this seed. With 0, each has its usual value.
pub fn draw(seed: u64) {
    SEED.set(seed);
}

impl Tunable {
    pub const fn new(usual: usize, small: usize) -> Tunable {
        assert!(3 * small <= usual);
        Tunable { usual, small }
    }

    #[inline]
    pub fn get(self) -> usize {
        match SEED.get() {
            0 => self.usual,
            seed => self.drawn(seed),
        }
    }

    #[inline]
    pub fn get_u64(self) -> u64 {
        self.get() as u64
    }

    /// Sizes with equal numbers are drawn alike.
    #[cold]
    fn drawn(self, seed: u64) -> usize {
        let mix = |hash: u64, word: u64| (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        match [seed, self.usual as u64, self.small as u64, 0].into_iter().fold(0, mix) >> 62 {
            0 => self.usual,
            1 => 3 * self.small,
            _ => self.small,
        }
    }
}
