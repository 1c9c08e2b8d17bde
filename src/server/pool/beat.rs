//! A common beat for periodic jobs. Waking a thread costs more than such a job, so the jobs share their wake-ups.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use crate::environment;

const BEAT: Duration = Duration::from_millis(500);

/// The beat that is nearest to this time.
pub(crate) fn nearest(time: Instant) -> Instant {
    static FIRST_BEAT: LazyLock<Instant> = LazyLock::new(Instant::now);
    // A simulation must not depend on when its program began.
    if environment::is_simulated() {
        return time;
    }
    let latest = time + BEAT / 2;
    let past_beat = latest.saturating_duration_since(*FIRST_BEAT).as_nanos() % BEAT.as_nanos();
    latest - Duration::from_nanos(past_beat as u64)
}

/// Sleeps for this time, give or take a quarter of a second. The time must be at least half a second.
pub(crate) fn sleep_about(time: Duration) -> Sleep {
    assert!(time >= BEAT, "the nearest beat could be in the past");
    sleep_until(nearest(Instant::now() + time))
}
