//! The revision to which a new history skips.

use lockstep_core::member::skip::{EPOCH_MS, unused_revision};

#[test]
fn revision_follows_a_usable_clock() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let cases = [
        (7, EPOCH_MS + YEAR_MS, 3_153_600_000_000),
        (3_153_600_000_007, EPOCH_MS + YEAR_MS + 1, 3_153_600_000_100),
        (7, EPOCH_MS + 31 * YEAR_MS, 97_761_600_000_000),
        (3_153_600_000_007, EPOCH_MS + 1, 3_163_600_000_007),
        (7, 0, 10_000_000_007),
        (7, EPOCH_MS + 32 * YEAR_MS, 10_000_000_007),
        (7, u64::MAX, 10_000_000_007),
    ];
    for (seen, unix_ms, expected) in cases {
        assert_eq!(unused_revision(seen, unix_ms), expected, "{seen} at {unix_ms}");
    }
}
