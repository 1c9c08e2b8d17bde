//! Runs simulations, each on a thread of its own, and in the [sandbox](crate::sandbox).

use std::cell::{Cell, RefCell};
use std::panic;
use std::sync::Once;
use std::thread;

use crate::report::{Report, Run, Verdict};
use crate::sandbox;
use crate::world::{self, Options, Plugins, Script, Simulation};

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
pub(crate) fn measure(script: Script, options: Options) -> Run {
    let seed = match &script {
        Script::Seed { seed, .. } => *seed,
        Script::Scenario(_) => 0,
    };
    silently(|| {
        sandbox::inside(seed, |set_clock| {
            let mut world = Simulation::new(script, options, Plugins::default());
            while let Some(time_us) = world.next_time_us() {
                set_clock(time_us);
                world.step();
            }
            world.into_run()
        })
    })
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
