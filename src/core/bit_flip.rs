//! Corrects a single flipped bit in a block with a checksum, by trying each bit.
//!
//! The work is quadratic in the size of the block, so only offline tools use this, and it has a budget.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// A dictionary of the store is in a page of this size.
const MOST_BLOCK_BYTES: usize = 64 << 10;
/// A failed search in a block of n bytes costs 8 n² bytes, and a successful one half of that on average. So this is
/// enough for one failure at 64 KiB, for 16 at 16 KiB, or for 256 at 4 KiB.
const BUDGET_BYTES: u64 = 32 << 30;

/// Clones share the budget and the results.
#[derive(Clone, Debug)]
pub struct Corrector(Arc<Mutex<Attempts>>);

#[derive(Debug)]
struct Attempts {
    budget_bytes: u64,
    /// The flipped bit of each invalid block. A second read gets the same result, even if the budget is used up.
    found: BTreeMap<u128, Option<usize>>,
}

impl Default for Corrector {
    fn default() -> Corrector {
        Corrector::with_budget(BUDGET_BYTES)
    }
}

impl Corrector {
    /// All attempts together compute the checksums of at most so many bytes.
    pub fn with_budget(budget_bytes: u64) -> Corrector {
        Corrector(Arc::new(Mutex::new(Attempts { budget_bytes, found: BTreeMap::new() })))
    }

    pub fn corrected_bits(&self) -> usize {
        self.0.lock().found.values().flatten().count()
    }

    /// Whether the block is valid, if need be after a correction. `id` tells it from other blocks.
    pub(crate) fn verify(&self, id: u128, block: &mut [u8], is_valid: impl Fn(&[u8]) -> bool) -> bool {
        if is_valid(block) {
            return true;
        }
        let mut attempts = self.0.lock();
        let Attempts { budget_bytes, found } = &mut *attempts;
        let bit = *found.entry(id).or_insert_with(|| search(block, budget_bytes, &is_valid));
        bit.is_some_and(|bit| flip(block, bit) && is_valid(block))
    }
}

/// Leaves the block as it was.
fn search(block: &mut [u8], budget_bytes: &mut u64, is_valid: &impl Fn(&[u8]) -> bool) -> Option<usize> {
    if block.len() > MOST_BLOCK_BYTES {
        return None;
    }
    for bit in 0..8 * block.len() {
        *budget_bytes = budget_bytes.checked_sub(block.len() as u64)?;
        flip(block, bit);
        let is_found = is_valid(block);
        flip(block, bit);
        if is_found {
            return Some(bit);
        }
    }
    None
}

/// Returns whether the block has this bit.
fn flip(block: &mut [u8], bit: usize) -> bool {
    let Some(byte) = block.get_mut(bit / 8) else { return false };
    *byte ^= 1 << (bit % 8);
    true
}
