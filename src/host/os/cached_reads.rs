//! Reads that do not wait for a disk, for threads that serve many clients.
//!
//! Inside [`only`], a read of a real file fails unless the kernel's page cache has the data (`RWF_NOWAIT`). Where the
//! kernel or the file system cannot tell, the read waits as usual.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::unix::fs::FileExt;

use rustix::io::Errno;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Waiting,
    Cached,
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Waiting) };
}

/// Restores the mode, also after a panic.
struct Left(Mode);

impl Drop for Left {
    fn drop(&mut self) {
        MODE.set(self.0);
    }
}

/// Runs `read`, which must change nothing. Returns `None` if it has needed the disk.
pub fn only<T>(read: impl FnOnce() -> T) -> Option<T> {
    let _left = Left(MODE.replace(Mode::Cached));
    Some(read()).filter(|_| MODE.get() != Mode::Missed)
}

pub(super) fn read_exact_at(file: &File, out: &mut [u8], offset: u64) -> io::Result<()> {
    if MODE.get() == Mode::Waiting {
        return file.read_exact_at(out, offset);
    }
    match read_cached(file, &mut [IoSliceMut::new(out)], offset) {
        Ok(count) if count == out.len() => Ok(()),
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM) => file.read_exact_at(out, offset),
        // An error is reported by the read that waits.
        _ => {
            MODE.set(Mode::Missed);
            Err(io::ErrorKind::WouldBlock.into())
        }
    }
}

#[cfg(target_os = "linux")]
fn read_cached(file: &File, out: &mut [IoSliceMut<'_>], offset: u64) -> Result<usize, Errno> {
    rustix::io::preadv2(file, out, offset, rustix::io::ReadWriteFlags::NOWAIT)
}

#[cfg(not(target_os = "linux"))]
fn read_cached(_: &File, _: &mut [IoSliceMut<'_>], _: u64) -> Result<usize, Errno> {
    Err(Errno::NOSYS)
}
