//! Imitates other machines, by replacing functions of the C library in one process.

use std::path::Path;
use std::process::Command;

/// A machine with 128 cores.
pub const MANY_CORES: &str = "
#include <string.h>
int sched_getaffinity(int pid, size_t bytes, void *set) { memset(set, 0, bytes); memset(set, 255, 16); return 0; }";

/// NFS emulates `flock` on a file by a lock of its bytes, which needs the file to be open in the matching mode.
pub const NFS: &str = "
#include <errno.h>
#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
int flock(int fd, int how) {
    struct stat about;
    int mode = fcntl(fd, F_GETFL) & O_ACCMODE;
    int is_wrong = (how & LOCK_EX && mode == O_RDONLY) || (how & LOCK_SH && mode == O_WRONLY);
    if (is_wrong && !fstat(fd, &about) && S_ISREG(about.st_mode)) { errno = EBADF; return -1; }
    return syscall(SYS_flock, fd, how);
}";

/// Compiles `source` in `dir`, and returns the value for `LD_PRELOAD`.
pub fn library(dir: &Path, source: &str) -> String {
    let (text, library) = (dir.join("preload.c"), dir.join("preload.so"));
    std::fs::write(&text, source).expect("a file");
    let made = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &text]).output();
    let made = made.expect("the C compiler that has built the project");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    library.to_str().expect("a plain path").to_owned()
}
