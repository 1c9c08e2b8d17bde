//! The limit of open files (`RLIMIT_NOFILE`), and its division among connections.
//!
//! A member that cannot open the next file of its log has to stop. So some descriptors are reserved for the
//! member's own files, and connections share the rest. Clients and peers have separate limits, so that clients
//! cannot use up the descriptors that peers need. The threads that serve clients take descriptors, too, so a low limit
//! on a machine with many cores means fewer threads.

use std::io;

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
    let limit = raise().map_err(|e| format!("cannot read the limit of open files: {e}"))?;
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
    threads_within(raise().unwrap_or(RESERVED)) as usize
}

/// Threads take at most an eighth of the descriptors that are not reserved.
fn threads_within(limit: u64) -> u64 {
    let cores = std::thread::available_parallelism().map_or(2, |cores| cores.get() as u64);
    cores.min(RESERVED_THREADS + limit.saturating_sub(RESERVED) / 8 / PER_THREAD)
}

/// The soft limit of this process for a resource.
pub fn limit(of: Resource) -> io::Result<u64> {
    Ok(get(of)?.rlim_cur)
}

fn raise() -> io::Result<u64> {
    let limit = get(libc::RLIMIT_NOFILE)?;
    let most = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
    // SAFETY: setrlimit only reads `most`, which outlives the call.
    let raised = limit.rlim_cur < most.rlim_cur && unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &most) } == 0;
    Ok(if raised { most.rlim_cur } else { limit.rlim_cur })
}

fn get(of: Resource) -> io::Result<libc::rlimit> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: getrlimit only writes into `limit`, which outlives the call.
    match unsafe { libc::getrlimit(of, &mut limit) } {
        0 => Ok(limit),
        _ => Err(io::Error::last_os_error()),
    }
}
