//! Resource usage of a process: CPU seconds with nanosecond resolution, and memory from `/proc`. Also the rate at
//! which a disk can sync.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Returns the CPU seconds (user and system, including finished threads) that a process has used; `None` if the
/// process has exited.
pub fn cpu_seconds(pid: u32) -> Option<f64> {
    let mut clock: libc::clockid_t = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the two calls write only to `clock` and `time`, which outlive the calls.
    let read = unsafe {
        libc::clock_getcpuclockid(pid as libc::pid_t, &mut clock) == 0 && libc::clock_gettime(clock, &mut time) == 0
    };
    read.then(|| time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

pub fn own_cpu_seconds() -> f64 {
    cpu_seconds(std::process::id()).unwrap_or(0.0)
}

/// The time of a CPU clock for `work`, and for what follows it, such as a commit or a collection of garbage.
pub fn cost_of(clock: impl Fn() -> f64, work: impl FnOnce() -> Result<(), String>) -> Result<f64, String> {
    let before = at_rest(&clock);
    work()?;
    Ok(at_rest(&clock) - before)
}

/// The time of a clock when it has almost stopped.
pub fn at_rest(clock: impl Fn() -> f64) -> f64 {
    for _ in 0..200 {
        let before = clock();
        std::thread::sleep(Duration::from_millis(25));
        if clock() - before < 0.001 {
            return before;
        }
    }
    clock()
}

/// The CPU time of the children that have ended.
pub fn children_seconds() -> f64 {
    // SAFETY: all zeros are a valid `rusage`, and the call writes only to it.
    let used = unsafe {
        let mut used = std::mem::zeroed::<libc::rusage>();
        libc::getrusage(libc::RUSAGE_CHILDREN, &mut used);
        used
    };
    [used.ru_utime, used.ru_stime].iter().map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6).sum()
}

/// The time of all processors since boot, in clock ticks.
#[derive(Clone, Copy)]
pub struct Processors {
    all: u64,
    idle: u64,
    /// The time in which a virtual machine had work, and its host ran something else.
    stolen: u64,
}

impl Processors {
    pub fn now() -> Processors {
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        // The fourth and fifth numbers are idle time, and the eighth is stolen. Later ones are parts of the first two.
        let ticks: Vec<u64> = stat.split_whitespace().skip(1).take(8).filter_map(|word| word.parse().ok()).collect();
        Processors {
            all: ticks.iter().sum(),
            idle: ticks.iter().skip(3).take(2).sum(),
            stolen: ticks.get(7).copied().unwrap_or(0),
        }
    }

    /// The idle part of the time since `earlier`, from 0 to 1.
    pub fn idle_since(self, earlier: Processors) -> f64 {
        self.idle.saturating_sub(earlier.idle) as f64 / self.all.saturating_sub(earlier.all).max(1) as f64
    }

    /// The stolen part of the time since `earlier`, from 0 to 1.
    pub fn stolen_since(self, earlier: Processors) -> f64 {
        self.stolen.saturating_sub(earlier.stolen) as f64 / self.all.saturating_sub(earlier.all).max(1) as f64
    }
}

/// Returns the current and the peak resident memory of a process, in MiB.
pub fn memory_mib(pid: u32) -> Option<(f64, f64)> {
    Some((field(pid, "status", "VmRSS:")? as f64 / 1024.0, field(pid, "status", "VmHWM:")? as f64 / 1024.0))
}

/// Returns the resident memory of a process that no file backs, in MiB. The kernel cannot reclaim it without swap.
pub fn heap_mib(pid: u32) -> Option<f64> {
    Some(field(pid, "status", "RssAnon:")? as f64 / 1024.0)
}

/// Returns how many bytes a process has read with system calls, also from the page cache and from sockets.
pub fn read_bytes(pid: u32) -> Option<u64> {
    field(pid, "io", "rchar:")
}

/// Returns how many bytes of files a process has made dirty. The kernel counts whole folios of the page cache.
pub fn written_bytes(pid: u32) -> Option<u64> {
    field(pid, "io", "write_bytes:")
}

fn field(pid: u32, file: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// Returns how many bytes have been written to the block device that has `path`, with the file system's journal.
pub fn device_bytes(path: &Path) -> Option<u64> {
    let device = std::fs::metadata(path).ok()?.dev();
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", libc::major(device), libc::minor(device)));
    // The seventh number counts written sectors.
    Some(512 * stat.ok()?.split_whitespace().nth(6)?.parse::<u64>().ok()?)
}

/// Returns the space that is available on the file system that has `path`.
pub fn free_bytes(path: &Path) -> Option<u64> {
    let file = File::open(path).ok()?;
    // SAFETY: all zeros are a valid `statvfs`, and `fstatvfs` writes only to it.
    unsafe {
        let mut about: libc::statvfs = std::mem::zeroed();
        (libc::fstatvfs(file.as_raw_fd(), &mut about) == 0).then(|| about.f_bavail * about.f_frsize)
    }
}

/// What a thread has used since it began.
#[derive(Clone, Default)]
pub struct Thread {
    pub name: String,
    pub cpu_ns: u64,
    /// Voluntary context switches.
    pub wake_ups: u64,
    preemptions: u64,
}

/// Returns the living threads of a process, by their path.
pub fn threads(pid: u32) -> BTreeMap<PathBuf, Thread> {
    let read = |path: PathBuf| {
        let status = std::fs::read_to_string(path.join("status")).ok()?;
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        // A kernel without scheduler statistics lacks this file.
        let schedstat = std::fs::read_to_string(path.join("schedstat")).unwrap_or_default();
        let thread = Thread {
            name: field("Name:")?.to_owned(),
            cpu_ns: schedstat.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0),
            wake_ups: field("voluntary_ctxt_switches:")?.parse().ok()?,
            preemptions: field("nonvoluntary_ctxt_switches:")?.parse().ok()?,
        };
        Some((path, thread))
    };
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    tasks.filter_map(|task| read(task.path())).collect()
}

/// Returns how often each living thread of a process has gone to sleep or was preempted, by the thread's path.
pub fn context_switches(pid: u32) -> BTreeMap<PathBuf, u64> {
    threads(pid).into_iter().map(|(path, thread)| (path, thread.wake_ups + thread.preemptions)).collect()
}

/// Measures how many times per second `fdatasync` can run on a file in `dir` that grows by 300 bytes before each
/// call.
pub fn fdatasync_rate(dir: &Path, how_long: Duration) -> std::io::Result<f64> {
    let path = dir.join("fdatasync.probe");
    let file = File::create(&path)?;
    let (mut count, start) = (0u64, Instant::now());
    while start.elapsed() < how_long {
        file.write_all_at(&[7; 300], count * 300)?;
        file.sync_data()?;
        count += 1;
    }
    let rate = count as f64 / start.elapsed().as_secs_f64();
    std::fs::remove_file(path)?;
    Ok(rate)
}

/// Waits until `fdatasync` in `dir` has been quick for some seconds, or gives up after half a minute. A virtual disk
/// can stall for hundreds of milliseconds, up to four seconds after gigabytes were written or deleted. That would count
/// in the p99 of the next measurement.
pub fn await_calm_disk(dir: &Path) -> Result<(), String> {
    const CALM: Duration = Duration::from_secs(5);
    const STALL: Duration = Duration::from_millis(20);
    let path = dir.join("calm.probe");
    let probe = || {
        let (file, began, mut stalled) = (File::create(&path)?, Instant::now(), Instant::now());
        while stalled.elapsed() < CALM && began.elapsed() < 6 * CALM {
            let asked = Instant::now();
            file.write_all_at(&[7; 300], 0)?;
            file.sync_data()?;
            if asked.elapsed() > STALL {
                stalled = Instant::now();
            }
            std::thread::sleep(STALL);
        }
        if stalled.elapsed() < CALM {
            eprintln!("the disk of {} keeps stalling, which counts in the next latencies", dir.display());
        }
        std::fs::remove_file(&path)
    };
    probe().map_err(|why: std::io::Error| format!("{}: {why}", path.display()))
}

/// Replaces the previous progress line by `line`. Does nothing when stderr is not a terminal.
pub fn progress(line: &str) {
    use std::io::IsTerminal;
    let mut out = std::io::stderr();
    if out.is_terminal() {
        let _ = write!(out, "\r\x1b[2K{line}");
        let _ = out.flush();
    }
}
