//! Checks that a member serves a client beside the load of others.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::util::cluster::Member;
use crate::util::process::is_idle;

const MAX_DELAY: Duration = Duration::from_secs(5);

/// Runs `request`, and fails if the member works or sleeps for [`MAX_DELAY`] before it answers. Time in which the
/// member waits for a processor or a disk does not count.
#[track_caller]
pub(super) fn check_served<T>(member: &Member, load: &str, request: impl FnOnce() -> T) -> T {
    let (pid, began, cpu_before) = (member.pid().expect("it runs"), Instant::now(), cpu_time(member));
    let (in_flight, ended) = mpsc::channel();
    let sampler = std::thread::spawn(move || idle_time(pid, &ended));
    let answer = request();
    let (took, work) = (began.elapsed(), cpu_time(member) - cpu_before);
    drop(in_flight);
    let idle = sampler.join().expect("no panic");
    assert!(took.min(work + idle) < MAX_DELAY, "{load}: a request has waited for {work:?} of work, {idle:?} of sleep");
    answer
}

/// Samples how long the process sleeps, until the channel is closed.
fn idle_time(pid: u32, ended: &Receiver<()>) -> Duration {
    const INTERVAL: Duration = Duration::from_millis(50);
    let mut idle = Duration::ZERO;
    while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        if is_idle(pid) {
            idle += INTERVAL;
        }
    }
    idle
}

fn cpu_time(member: &Member) -> Duration {
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", member.pid().expect("it runs"))).expect("a process");
    let user_and_system = stat.rsplit_once(") ").expect("a name").1.split(' ').skip(11).take(2);
    user_and_system.map(|ticks| TICK * ticks.parse().expect("a number")).sum()
}
