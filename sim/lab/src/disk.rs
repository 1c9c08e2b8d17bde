//! Disks that are slow or hang, for any server and without privileges.
//!
//! A seccomp filter makes each `fsync` and `fdatasync` of a member wait for an answer of this program, see
//! seccomp_unotify(2). That needs Linux 5.5. Unlike a preloaded library, it also works for Go, which makes its own
//! system calls.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slowness {
    pub log: bool,
    pub store: bool,
    pub by: Duration,
}

#[derive(Clone, Default)]
pub(crate) struct Disk(Arc<Mutex<Vec<Slowness>>>);

/// The fsyncs of the calling thread, and of the processes that it starts.
pub(crate) struct Syncs(Disk, OwnedFd);

impl Disk {
    pub(crate) fn slow_down(&self, slowness: Slowness) {
        self.0.lock().push(slowness);
    }

    pub(crate) fn speed_up(&self, slowness: Slowness) {
        self.0.lock().extract_if(.., |known| *known == slowness).next();
    }

    pub(crate) fn is_slow(&self) -> bool {
        !self.0.lock().is_empty()
    }
}

#[cfg(not(target_os = "linux"))]
impl Syncs {
    pub(crate) fn intercept(_: Disk) -> io::Result<Syncs> {
        Err(io::Error::other("faults of disks need Linux"))
    }

    pub(crate) fn serve(self, _: impl Fn() -> bool) {}
}

#[cfg(target_os = "linux")]
impl Syncs {
    pub(crate) fn intercept(disk: Disk) -> io::Result<Syncs> {
        use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET};
        let step = |code: u32, jt, k| libc::sock_filter { code: code as u16, jt, jf: 0, k };
        let mut filter = [
            step(BPF_LD | BPF_ABS, 0, std::mem::offset_of!(libc::seccomp_data, nr) as u32),
            step(BPF_JMP | BPF_JEQ, 2, libc::SYS_fsync as u32),
            step(BPF_JMP | BPF_JEQ, 1, libc::SYS_fdatasync as u32),
            step(BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
            step(BPF_RET, 0, libc::SECCOMP_RET_USER_NOTIF),
        ];
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        // SAFETY: `program` and its filter outlive the call. Both calls affect only this thread and its children.
        let listener = unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1usize, 0usize, 0usize, 0usize);
            libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER,
                libc::SECCOMP_FILTER_FLAG_NEW_LISTENER,
                &program,
            )
        };
        if listener < 0 {
            let error = io::Error::last_os_error();
            return Err(io::Error::other(format!("faults of disks need seccomp's notifications (Linux 5.5): {error}")));
        }
        // SAFETY: the descriptor is new, and nothing else owns it.
        Ok(Syncs(disk, unsafe { std::os::fd::FromRawFd::from_raw_fd(listener as i32) }))
    }

    pub(crate) fn serve(self, goes_on: impl Fn() -> bool) {
        let (Disk(faults), fd) = (&self.0, std::os::fd::AsRawFd::as_raw_fd(&self.1));
        let mut waiting = Vec::new();
        while goes_on() {
            let mut ready = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
            let timeout_ms = if waiting.is_empty() { 100 } else { 2 };
            // SAFETY: the kernel wants this struct of integers zeroed, and writes only to `ready` and to it.
            let call = unsafe {
                let mut call: libc::seccomp_notif = std::mem::zeroed();
                let is_ready = libc::poll(&mut ready, 1, timeout_ms) > 0;
                (is_ready && libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &mut call) == 0).then_some(call)
            };
            if let Some(call) = call {
                let file =
                    std::fs::read_link(format!("/proc/{}/fd/{}", call.pid, call.data.args[0])).unwrap_or_default();
                waiting.push((call.id, file.to_string_lossy().contains("/member/wal"), std::time::Instant::now()));
            }
            let due = waiting.extract_if(.., |(_, is_log, since)| {
                let holds =
                    |fault: &Slowness| since.elapsed() < fault.by && if *is_log { fault.log } else { fault.store };
                !faults.lock().iter().any(holds)
            });
            for (id, ..) in due {
                let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
                let mut answer = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
                // SAFETY: `answer` is what this request takes. It fails if a signal has interrupted the call, which
                // then comes again.
                unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_SEND, &mut answer) };
            }
        }
    }
}
