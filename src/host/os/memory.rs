//! The memory of this process, and the limit that a container or a unit sets for it. Linux has both in files that need
//! no disk. Elsewhere they are unknown.

use std::fs;
use std::path::Path;

/// Version 1 of control groups writes a number near 2^63 for "no limit".
const NO_LIMIT_BYTES: u64 = 1 << 60;

/// The memory that the kernel cannot take back: all but the pages of files.
pub fn heap_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"))?;
    kib.trim().parse::<u64>().ok()?.checked_mul(1 << 10)
}

/// The lowest limit of this process's control group and of those above it. `memory.high` only throttles it.
pub fn limit_bytes() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let files = groups.lines().filter_map(|line| match line.splitn(3, ':').collect::<Vec<_>>()[..] {
        [_, "", group] => Some(("/sys/fs/cgroup", group, &["memory.max", "memory.high"][..])),
        [_, controllers, group] if controllers.split(',').any(|controller| controller == "memory") => {
            Some(("/sys/fs/cgroup/memory", group, &["memory.limit_in_bytes"][..]))
        }
        _ => None,
    });
    // A container may see its own group as the root, although the path names it as the host does.
    let files = files.flat_map(|(root, group, names)| names.iter().map(move |file| (root, group, file)));
    let limits = files.flat_map(|(root, group, file)| {
        let read = move |group: &Path| fs::read_to_string(format!("{root}{}/{file}", group.display())).ok();
        Path::new(group).ancestors().filter_map(read)
    });
    limits.filter_map(|text| text.trim().parse().ok()).filter(|bytes| *bytes < NO_LIMIT_BYTES).min()
}
