//! Disks that hang or are slow while a test says so. A library in `LD_PRELOAD` holds the calls of one process.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster::Member;
use super::preload;

/// The file in `DISK_FAULT` has a delay in milliseconds, and a part of the paths that it applies to. With a delay of 0,
/// all calls wait until the file is gone, except reads of open files, which the page cache would answer. With
/// `DISK_UNCACHED`, there is no page cache.
const SOURCE: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
long syscall(long, ...); int usleep(unsigned); long readlink(const char *, char *, size_t);
#include <sys/syscall.h>

static void hold(int fd, const char *path, int can_be_slow) {
    char fault[512], link[64], target[512];
    int before = errno;
    for (;;) {
        int file = syscall(SYS_openat, -100, getenv("DISK_FAULT"), 0);
        if (file < 0) break;
        long length = syscall(SYS_read, file, fault, sizeof fault - 1);
        syscall(SYS_close, file);
        fault[length > 0 ? length : 0] = 0;
        if (!path || !*path) {
            snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
            length = readlink(link, target, sizeof target - 1);
            target[length > 0 ? length : 0] = 0;
            path = target;
        }
        char *part;
        long delay_ms = strtol(fault, &part, 10);
        if (!*part || !strstr(path, part + 1)) break;
        if (delay_ms == 0) { usleep(50000); continue; }
        if (can_be_slow) usleep(delay_ms * 1000);
        break;
    }
    errno = before;
}

#define HOLD(name, fd, path, can_be_slow) long name(long a, long b, long c, long d, long e) { \
    static long (*real)(long, long, long, long, long); \
    if (!real) real = dlsym(RTLD_NEXT, #name); \
    hold(fd, (const char *) path, can_be_slow); \
    return real(a, b, c, d, e); }
#define OF_FILE(name, can_be_slow) HOLD(name, a, 0, can_be_slow)
#define OF_PATH(name) HOLD(name, -1, a, 0)
OF_FILE(fsync, 1) OF_FILE(fdatasync, 1) OF_FILE(write, 1) OF_FILE(pwrite64, 0) OF_FILE(sync_file_range, 0)
OF_FILE(fallocate64, 0) OF_FILE(ftruncate64, 0) HOLD(statx, a, b, 0)
OF_PATH(open64) OF_PATH(opendir) OF_PATH(mkdir) OF_PATH(unlink) OF_PATH(statvfs64)

long pread64(long fd, long out, long count, long offset) {
    if (getenv("DISK_UNCACHED")) hold(fd, 0, 0);
    return syscall(SYS_pread64, fd, out, count, offset);
}

#define PREADV2(name) long name(long fd, long parts, long count, long offset, long flags) { \
    if (getenv("DISK_UNCACHED")) return errno = EAGAIN, -1; \
    return syscall(SYS_preadv2, fd, parts, count, offset, 0, flags); }
PREADV2(preadv2) PREADV2(preadv64v2)
"#;

/// The disks of one process.
pub struct Disks {
    library: String,
    fault: PathBuf,
}

impl Disks {
    /// Keeps its files in `dir`, which it creates.
    pub fn new(dir: &Path) -> Disks {
        fs::create_dir_all(dir).expect("a folder");
        Disks { library: preload::library(dir, SOURCE), fault: dir.join("fault") }
    }

    /// The disks of a member that has not been started yet.
    pub fn of(member: &mut Member) -> Disks {
        let disks = Disks::new(&member.data_dir.with_extension("disks"));
        disks.env().into_iter().for_each(|(name, value)| member.set_env(name, value));
        disks
    }

    /// The environment that the process needs.
    pub fn env(&self) -> [(&str, &str); 2] {
        [("LD_PRELOAD", &self.library), ("DISK_FAULT", self.fault.to_str().expect("a plain path"))]
    }

    /// Holds the calls for all paths that contain `part`.
    pub fn hang(&self, part: &str) {
        self.slow_down(part, Duration::ZERO);
    }

    /// Delays each fsync and each `write` of the paths that contain `part`.
    pub fn slow_down(&self, part: &str, delay: Duration) {
        let new = self.fault.with_extension("new");
        fs::write(&new, format!("{} {part}", delay.as_millis())).expect("a file");
        fs::rename(&new, &self.fault).expect("a new name");
    }

    pub fn repair(&self) {
        fs::remove_file(&self.fault).expect("there is a fault");
    }
}
