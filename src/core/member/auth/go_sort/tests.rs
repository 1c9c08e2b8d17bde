//! Items with equal keys have the same order as after Go's `sort.Sort`.

use std::cell::RefCell;

use crate::member::auth::go_sort::sort;
use lockstep_testing::soak;
use proptest::prelude::*;

/// For each length, the CRC-32 of the positions that the items had before, for each of the patterns below. These are
/// the results of Go 1.26.
const GO: [(usize, [u32; 6]); 11] = [
    (0, [0x00000000, 0x00000000, 0x00000000, 0x00000000, 0x00000000, 0x00000000]),
    (1, [0xa5f104c4, 0xa5f104c4, 0xa5f104c4, 0xa5f104c4, 0xa5f104c4, 0xa5f104c4]),
    (12, [0x5e6455f2, 0x0220a9f3, 0xf47ae0e8, 0x41127d3a, 0xefd3b568, 0x3ab7ee29]),
    (13, [0x69299a7d, 0xf58b71d2, 0x85b320ee, 0xd68cb578, 0xd66fbac1, 0xae92a714]),
    (40, [0x5be754bb, 0xad38316b, 0xeca9bc51, 0x52f74ec7, 0x7e99f05c, 0x3fb61f3d]),
    (49, [0x2ec5307d, 0xe36b9c44, 0x1efa68b4, 0xc3b53741, 0xca5c5d73, 0xfceb715c]),
    (50, [0x799c4bfc, 0xa808b436, 0x492b2e07, 0x9fd6d3d3, 0x49ffad4d, 0x1d7e53f0]),
    (51, [0xb6770cb9, 0x8dda79fa, 0x5874baf5, 0x03bdc70e, 0x8b36bbcb, 0xe976c946]),
    (200, [0x46d981ff, 0x970ad741, 0x07b3c132, 0xf4c83d83, 0x4bfb9804, 0xd38a5479]),
    (1000, [0x904d05cd, 0x46f07f98, 0x22414444, 0xbf7fdb33, 0xe05c57dc, 0xba827775]),
    (5000, [0xef90ec36, 0xee828a27, 0x97cef4d7, 0x276d5329, 0x596729cb, 0x0d71f983]),
];

/// The keys before they are sorted.
fn keys(length: usize, pattern: usize) -> Vec<usize> {
    let mut random = (length + pattern) as u32;
    let mut key = |at: usize| {
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let drawn = (random >> 16) as usize;
        match pattern {
            0 => drawn % 5,
            1 => drawn % length,
            // Sorted, and one more.
            2 if at == length - 1 => length / 6,
            2 => at / 3,
            3 => (length - at) / 2,
            4 => at.min(if at > length / 2 { length - at } else { at }),
            // Almost sorted.
            _ if drawn.is_multiple_of(20) => drawn,
            _ => at / 2,
        }
    };
    (0..length).map(&mut key).collect()
}

#[test]
fn equal_items_are_ordered_as_by_go() {
    for (length, hashes) in GO {
        for (pattern, hash) in hashes.into_iter().enumerate() {
            let mut items: Vec<(usize, usize)> = keys(length, pattern).into_iter().zip(0..).collect();
            sort(&mut items, |a, b| a.0 < b.0);
            let order: String = items.iter().map(|(_, at)| format!("{at} ")).collect();
            assert_eq!(crc32fast::hash(order.as_bytes()), hash, "{length} items, pattern {pattern}: {items:?}");
        }
    }
}

/// Decides what is less only when it is asked, so that every pivot is bad. See McIlroy, "A killer adversary for
/// quicksort".
struct Adversary {
    keys: Vec<usize>,
    decided: usize,
    candidate: usize,
    compared: usize,
}

impl Adversary {
    fn less(&mut self, a: usize, b: usize) -> bool {
        self.compared += 1;
        let open = self.keys.len();
        if self.keys[a] == open && self.keys[b] == open {
            self.keys[if a == self.candidate { a } else { b }] = self.decided;
            self.decided += 1;
        }
        if let Some(undecided) = [a, b].into_iter().find(|item| self.keys[*item] == open) {
            self.candidate = undecided;
        }
        self.keys[a] < self.keys[b]
    }
}

#[test]
fn bad_pivots_end_as_in_go() {
    for (length, compared, hash) in [(100, 941, 0x43931877), (2000, 14215, 0x7f8ee1e3)] {
        let adversary = Adversary { keys: vec![length; length], decided: 0, candidate: 0, compared: 0 };
        let adversary = RefCell::new(adversary);
        let mut items: Vec<usize> = (0..length).collect();
        sort(&mut items, |a, b| adversary.borrow_mut().less(*a, *b));
        let order: String = items.iter().map(|item| format!("{item} ")).collect();
        assert_eq!(
            (adversary.borrow().compared, crc32fast::hash(order.as_bytes())),
            (compared, hash),
            "{length} items"
        );
    }
}

proptest! {
    #![proptest_config(soak::property(256, 1))]

    #[test]
    fn the_same_items_are_there_in_order(keys in prop::collection::vec(0_u8..40, 0..300)) {
        let (mut ours, mut expected) = (keys.clone(), keys);
        sort(&mut ours, |a, b| a < b);
        expected.sort_unstable();
        prop_assert_eq!(ours, expected);
    }
}
