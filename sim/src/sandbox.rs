//! In a build with madsim, a simulation runs inside a madsim runtime.
//!
//! The simulation is a plain loop over its own event queue, and needs no runtime. The madsim runtime is used
//! because some dependency may read the system's clock, ask for random bytes, use a `HashMap` with a random hasher,
//! or start a thread. Inside the runtime, the clock and all random bytes are derived from the seed, and new threads
//! are refused. Outside of it, dependencies get the machine's real clock, random bytes and
//! threads. So hidden nondeterminism shows as a difference between a run inside and a run outside of madsim, or
//! between runs in two processes. `lockstep-sim check` looks for such differences.
//!
//! madsim overrides functions of the C library for threads inside its runtime. So the program `lockstep-sim` itself
//! uses clocks and threads only outside of that runtime.

/// Runs `work`, which gets a function that sets the clock, in microseconds since the beginning.
#[cfg(madsim)]
pub fn inside<T>(seed: u64, work: impl FnOnce(&dyn Fn(u64)) -> T) -> T {
    let runtime = madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
    runtime.block_on(async {
        let clock = madsim::time::TimeHandle::current();
        let begin = clock.now_instant();
        work(&|time_us| {
            let due = begin + std::time::Duration::from_micros(time_us);
            clock.advance(due.saturating_duration_since(clock.now_instant()));
        })
    })
}

/// Runs `work`, whose clock nothing reads.
#[cfg(not(madsim))]
pub fn inside<T>(_seed: u64, work: impl FnOnce(&dyn Fn(u64)) -> T) -> T {
    work(&|_| {})
}
