//! Periodic jobs wake together.

#[path = "../../src/server/pool/beat.rs"]
mod beat;

use std::time::Duration;

use tokio::time::Instant;

#[test]
fn times_move_to_the_nearest_of_the_same_beats() {
    let first = beat::nearest(Instant::now() + Duration::from_secs(1));
    for (ms, beat_ms) in [(0, 0), (249, 0), (250, 500), (749, 500), (750, 1_000), (60_100, 60_000)] {
        assert_eq!(beat::nearest(first + Duration::from_millis(ms)), first + Duration::from_millis(beat_ms));
    }
}

#[tokio::test]
async fn a_job_sleeps_until_a_beat_near_its_time() {
    let wanted = Instant::now() + Duration::from_secs(4);
    let until = beat::sleep_about(Duration::from_secs(4)).deadline();
    assert_eq!(beat::nearest(until), until);
    assert!(until >= wanted - Duration::from_millis(250) && until <= Instant::now() + Duration::from_millis(4_250));
}
