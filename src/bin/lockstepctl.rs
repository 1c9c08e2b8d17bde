//! The client: passes the command line to the library, and exits with the exit code that the library returns.

use std::process::ExitCode;

use lockstep::ctl;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // SAFETY: there is no other thread yet.
    let mut args = unsafe { lockstep::begin_process() }.iter().cloned();
    let program = ctl::program_name(args.next());
    ExitCode::from(ctl::run(&program, args))
}
