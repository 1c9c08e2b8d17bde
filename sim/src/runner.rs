//! Runs simulations, each on a thread of its own. In a build with madsim, the simulation runs inside a madsim
//! runtime.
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

use std::cell::{Cell, RefCell};
use std::panic;
use std::sync::Once;
use std::thread;

use crate::report::{Report, Run, Verdict};
use crate::world::{self, Options, Plugins, Script};

/// The usual stack size of a main thread. Other threads have a smaller stack by default, which simulations in debug
/// builds overflow.
const STACK_BYTES: usize = 8 << 20;

/// Runs `work` on a new thread. Some state is thread-local: the random keys of hash maps, the coverage marks, and
/// the enabled mutation. With a thread of its own, a run does not share this state with other runs. If `work`
/// panics, the panic continues on the calling thread.
pub fn fresh<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let builder = thread::Builder::new().name("world".to_owned()).stack_size(STACK_BYTES);
        let started = builder.spawn_scoped(scope, work).expect("the system has room for one more thread");
        started.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
    })
}

/// Runs a simulation to its end or its first failure. Must be called inside [`fresh`].
pub fn run(script: Script, options: Options) -> Report {
    measure(script, options).report
}

/// Like [`run`], with the figures.
#[cfg(madsim)]
pub(crate) fn measure(script: Script, options: Options) -> Run {
    use std::time::Duration;

    use madsim::runtime::Runtime;
    use madsim::time::{TimeHandle, sleep_until};

    use crate::world::Simulation;

    /// madsim rounds shorter sleeps up to this duration. For a shorter wait, madsim's clock is advanced instead.
    const LEAST_SLEEP: Duration = Duration::from_millis(1);

    let seed = match &script {
        Script::Seed { seed, .. } => *seed,
        Script::Scenario(_) => 0,
    };
    let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    silently(|| {
        runtime.block_on(async {
            let clock = TimeHandle::current();
            let begin = clock.now_instant();
            let mut world = Simulation::new(script, options, Plugins::default());
            while let Some(time_us) = world.next_time_us() {
                let due = begin + Duration::from_micros(time_us);
                let wait = due.saturating_duration_since(clock.now_instant());
                if wait < LEAST_SLEEP {
                    clock.advance(wait);
                } else {
                    sleep_until(due).await;
                }
                while world.next_time_us() == Some(time_us) {
                    world.step();
                }
            }
            world.into_run()
        })
    })
}

/// Like [`run`], with the figures.
#[cfg(not(madsim))]
pub(crate) fn measure(script: Script, options: Options) -> Run {
    measure_bare(script, options)
}

pub(crate) fn measure_bare(script: Script, options: Options) -> Run {
    silently(|| world::run_with(script, options, Plugins::default()))
}

thread_local! {
    static IN_A_WORLD: Cell<bool> = const { Cell::new(false) };
    static LAST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a simulation without printing its panics to the terminal. If the product panics, the run has failed, and
/// the report states where the panic occurred.
fn silently(run: impl FnOnce() -> Run) -> Run {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IN_A_WORLD.get() {
                return usual(info);
            }
            let place = info.location().map_or_else(String::new, |at| format!("{}:{}", at.file(), at.line()));
            LAST_PANIC.set(Some(place));
        }));
    });
    LAST_PANIC.set(None);
    IN_A_WORLD.set(true);
    let outcome = panic::catch_unwind(panic::AssertUnwindSafe(run));
    IN_A_WORLD.set(false);
    let place = LAST_PANIC.take();
    // The simulation catches panics of the product. A panic that arrives here is a bug of the simulator itself.
    let mut run = outcome.unwrap_or_else(|payload| {
        eprintln!("the simulator itself panicked at {}", place.clone().unwrap_or_default());
        panic::resume_unwind(payload)
    });
    if let (Verdict::Fail { checker: "panic", story, .. }, Some(place)) = (&mut run.report.verdict, place) {
        story.push_str(&format!(" (at {place})"));
    }
    run
}
