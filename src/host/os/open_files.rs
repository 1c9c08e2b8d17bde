//! The limit of open files (`RLIMIT_NOFILE`), and its division among connections.
//!
//! A member that cannot open the next file of its log has to stop. So some descriptors are reserved for the
//! member's own files, and connections share the rest. Clients and peers have separate limits, so that clients
//! cannot use up the descriptors that peers need. The threads that serve clients take descriptors, too, so a low limit
//! on a machine with many cores means fewer threads.

use std::io;

use rustix::process::{self, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for the member itself: log, store, connections to its peers, and [`RESERVED_THREADS`]. etcd
/// reserves the same number.
const RESERVED: u64 = 150;
/// The number of threads that serve clients whose descriptors are part of [`RESERVED`].
const RESERVED_THREADS: u64 = 8;
/// The descriptors of a thread's runtime: its epoll instance twice, its waker, and the pipe for signals.
const PER_THREAD: u64 = 4;
/// An upper bound for two limits: that on connections from peers, and that on connections to the metrics listeners.
/// A peer needs fewer than ten connections.
const MOST_FOR_PEERS: u64 = 1_024;

/// The type of `RLIMIT_NOFILE` and its like, which depends on the C library.
#[cfg(any(target_env = "gnu", target_env = "uclibc"))]
type Resource = libc::__rlimit_resource_t;
#[cfg(not(any(target_env = "gnu", target_env = "uclibc")))]
type Resource = libc::c_int;

/// How many connections of each kind may be open at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connections {
    pub clients: usize,
    pub peers: usize,
    pub metrics: usize,
}

/// Raises the soft limit of open files to the hard limit, as Go programs do, and divides it among connections.
pub fn connections() -> Result<Connections, String> {
    let limit = raise();
    if limit <= RESERVED {
        return Err(format!(
            "file descriptor limit[{limit}] of etcd process is too low, and should be set higher than {RESERVED} to \
             ensure internal usage"
        ));
    }
    let left = limit - RESERVED - PER_THREAD * threads_within(limit).saturating_sub(RESERVED_THREADS);
    let peers = (left / 4).clamp(1, MOST_FOR_PEERS);
    let metrics = (left / 16).clamp(1, MOST_FOR_PEERS);
    // This limit becomes the number of permits of a semaphore, and a semaphore has a maximum number of permits. The
    // upper bound here is below that maximum, and no process has so many connections.
    let clients = left.saturating_sub(peers + metrics).clamp(1, u64::from(u32::MAX >> 1));
    Ok(Connections { clients: clients as usize, peers: peers as usize, metrics: metrics as usize })
}

/// The number of threads that serve clients: one for each core, as far as the limit of open files allows.
pub fn threads() -> usize {
    threads_within(raise()) as usize
}

/// Threads take at most an eighth of the descriptors that are not reserved.
fn threads_within(limit: u64) -> u64 {
    let cores = std::thread::available_parallelism().map_or(2, |cores| cores.get() as u64);
    cores.min(RESERVED_THREADS + limit.saturating_sub(RESERVED) / 8 / PER_THREAD)
}

/// The soft limit of this process for a resource, or `u64::MAX` if there is none.
pub fn limit(of: Resource) -> io::Result<u64> {
    use process::Resource::*;
    #[cfg(not(target_os = "linux"))]
    let all = [As, Core, Cpu, Data, Fsize, Memlock, Nofile, Nproc, Stack];
    #[cfg(target_os = "linux")]
    let all = [
        As, Core, Cpu, Data, Fsize, Locks, Memlock, Msgqueue, Nice, Nofile, Nproc, Rss, Rtprio, Rttime, Sigpending,
        Stack,
    ];
    let resource = all.into_iter().find(|resource| *resource as Resource == of).ok_or(rustix::io::Errno::INVAL)?;
    Ok(getrlimit(resource).current.unwrap_or(u64::MAX))
}

/// Raises the soft limit of open files if it can, and returns it.
fn raise() -> u64 {
    let Rlimit { current, maximum } = getrlimit(process::Resource::Nofile);
    // macOS has no hard limit, and refuses a soft one above `kern.maxfilesperproc`, which is at least this.
    let fallback = cfg!(target_os = "macos").then_some(Some(10_240)).filter(|wanted| *wanted > current);
    let is_granted = |wanted: &Option<u64>| {
        *wanted == current || setrlimit(process::Resource::Nofile, Rlimit { current: *wanted, maximum }).is_ok()
    };
    [maximum].into_iter().chain(fallback).find(is_granted).unwrap_or(current).unwrap_or(u64::MAX)
}
