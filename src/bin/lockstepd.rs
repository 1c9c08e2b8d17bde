//! The server and its proxies: passes arguments and environment to the library, and sets the global allocator.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs before the allocator's constructor, which has the priority 101 and would get the first huge pages.
// SAFETY: the function makes one system call, and needs nothing of the runtime.
#[cfg(target_os = "linux")]
#[unsafe(link_section = ".init_array.00100")]
#[used]
static BEFORE_ALLOCATOR: extern "C" fn() = lockstep::refuse_huge_pages;

fn main() -> ExitCode {
    // SAFETY: there is no other thread yet.
    let args = unsafe { lockstep::begin_process() }.to_vec();
    let proxy = lockstep::proxy::main(&args);
    let run = lockstep_proxy::v2::run;
    proxy.unwrap_or_else(|| lockstep_server::start::main_of(args.into_iter(), std::env::vars_os(), run))
}
