//! Checks that a member serves a client beside the load of others.

use std::time::{Duration, Instant};

use crate::util::cluster::Member;

const MOST_WORK: Duration = Duration::from_secs(5);

/// Runs `request`, and fails if the member makes it wait behind [`MOST_WORK`]. Time in which the member had no
/// processor does not count. The caller keeps up its load meanwhile, so a request that waits for the load's end hangs.
#[track_caller]
pub(super) fn check_served<T>(member: &Member, load: &str, request: impl FnOnce() -> T) -> T {
    let (began, cpu_before) = (Instant::now(), cpu_time(member));
    let answer = request();
    let work = began.elapsed().min(cpu_time(member) - cpu_before);
    assert!(work < MOST_WORK, "{load}: a request has waited behind {work:?} of work");
    answer
}

fn cpu_time(member: &Member) -> Duration {
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", member.pid().expect("it runs"))).expect("a process");
    let user_and_system = stat.rsplit_once(") ").expect("a name").1.split(' ').skip(11).take(2);
    user_and_system.map(|ticks| TICK * ticks.parse().expect("a number")).sum()
}
