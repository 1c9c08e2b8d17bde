//! Keeps the memory of this process from being swapped out, for `--memory-mlock`.

use rustix::mm::{MapFlags, MlockAllFlags, ProtFlags, mlockall, mmap_anonymous, munlockall, munmap};
use rustix::process::{Resource, getrlimit};

/// Locks all memory that the process uses now or later. Pages that it has reserved and not used yet take no memory.
///
/// With a limit of locked memory, the process would end as soon as an allocation exceeds it. So this function fails
/// unless there is no limit for this process.
pub fn lock() -> Result<(), String> {
    let failed = |why: String| {
        format!(
            "--memory-mlock cannot lock the store in memory: {why}; remove the limit (LimitMEMLOCK=infinity in a \
             systemd unit, `ulimit -l unlimited` in a shell), or omit the flag"
        )
    };
    let limit = getrlimit(Resource::Memlock).current.unwrap_or(u64::MAX);
    if let Err(error) = mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT) {
        return Err(failed(format!("{error} (the limit is {limit} bytes)")));
    }
    if limit == u64::MAX || may_exceed(limit) {
        return Ok(());
    }
    let _ = munlockall();
    Err(failed(format!("the limit of locked memory is {limit} bytes")))
}

/// Whether the kernel lets this process lock more than `limit`, because it is privileged. The only reliable way to
/// know is to reserve that much, while all new memory is locked.
fn may_exceed(limit: u64) -> bool {
    let length = usize::try_from(limit).unwrap_or(usize::MAX).saturating_add(1 << 16);
    let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
    // SAFETY: this creates a new mapping, which nothing refers to, and removes it again.
    unsafe {
        let reserved = mmap_anonymous(std::ptr::null_mut(), length, ProtFlags::empty(), flags);
        reserved.and_then(|reserved| munmap(reserved, length)).is_ok()
    }
}
