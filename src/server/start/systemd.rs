//! Reports the state of this process to systemd, by the protocol of `sd_notify(3)`. `systemctl start` of a unit with
//! `Type=notify` returns at `READY=1`, and `systemctl status` shows the status text.
//!
//! systemd sets `NOTIFY_SOCKET` for such units only. Without this variable, nothing is sent.

use std::ffi::OsString;
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockstep_host::os::errno_text;
use rustix::time::{ClockId, clock_gettime};
use tracing::{debug, error, info};

use crate::node::Node;

/// The status text while there is no leader.
pub(crate) const WAITING: &str = "waiting for quorum";
/// How long a message may wait while systemd's queue is full.
const SEND_LIMIT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Systemd {
    /// The path of the socket. An abstract name begins with `@`.
    socket: Option<Arc<OsString>>,
    is_ready: Arc<AtomicBool>,
    /// Messages to systemd and SIGHUP belong to the program that embeds this member.
    pub(super) is_embedded: bool,
}

impl Systemd {
    pub fn from_env() -> Systemd {
        let socket = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty());
        Systemd { socket: socket.map(Arc::new), is_ready: Arc::default(), is_embedded: false }
    }

    pub(super) fn embedded() -> Systemd {
        Systemd { socket: None, is_ready: Arc::default(), is_embedded: true }
    }

    /// Whether systemd, or a program that acts like it, has started this process and waits for its messages.
    pub(crate) fn is_listening(&self) -> bool {
        self.socket.is_some()
    }

    /// Reports that the start is complete.
    pub fn ready(&self, status: &str) {
        if !self.is_listening() {
            return;
        }
        self.is_ready.store(true, Ordering::Relaxed);
        info!("notifying init daemon");
        match self.send(&format!("READY=1\nSTATUS={status}"), SEND_LIMIT) {
            Ok(()) => info!("successfully notified init daemon"),
            Err(error) => error!(error, "failed to notify systemd for readiness"),
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Relaxed)
    }

    /// Like [`Systemd::progress`], but the status stays.
    pub(super) fn extend(&self, time: Duration) {
        self.report(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros()));
    }

    pub fn status(&self, status: &str) {
        self.report(&format!("STATUS={status}"));
    }

    /// Shows the status, and asks for at least this much more time for the start.
    pub(super) fn progress(&self, status: &str, time: Duration) {
        self.report(&format!("STATUS={status}\nEXTEND_TIMEOUT_USEC={}", time.as_micros()));
    }

    pub fn stopping(&self) {
        self.report("STOPPING=1\nSTATUS=stopping");
    }

    /// Reports that the process reloads its files, after SIGHUP. `systemctl reload` of a unit with
    /// `Type=notify-reload` waits for this message, and then for [`Systemd::reloaded`].
    pub(crate) fn reloading(&self) {
        let now = clock_gettime(ClockId::Monotonic);
        self.report(&format!("RELOADING=1\nMONOTONIC_USEC={}", now.tv_sec * 1_000_000 + now.tv_nsec / 1_000));
    }

    /// Ends [`Systemd::reloading`]. The message also means that the start is complete, so it is left out before that.
    pub(crate) fn reloaded(&self) {
        if self.is_ready() {
            self.report("READY=1");
        }
    }

    /// Shows the role of the member as its status, until the member stops.
    pub(crate) async fn show_role(self, node: Arc<Node>) {
        let (mut leader, mut membership) = (node.watch_leader(), node.watch_membership());
        let mut shown = "";
        while self.is_listening() {
            let _ = membership.borrow_and_update();
            let role = match *leader.borrow_and_update() {
                0 => WAITING,
                id if id == node.member_id => "serving clients as leader",
                _ if node.is_replica() => "serving clients as replica",
                _ if node.is_learner() => "serving clients as learner",
                _ => "serving clients as follower",
            };
            if role != shown {
                self.status(role);
                shown = role;
            }
            tokio::select! {
                changed = leader.changed() => if changed.is_err() { return },
                changed = membership.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Sends a message whose loss does little harm. So this does not wait for systemd.
    fn report(&self, message: &str) {
        if let Err(error) = self.send(message, Duration::ZERO) {
            debug!(error, message, "failed to notify systemd");
        }
    }

    /// The error text is that of Go's dialer.
    fn send(&self, message: &str, limit: Duration) -> Result<(), String> {
        let Some(socket) = &self.socket else { return Ok(()) };
        let sent = || -> io::Result<()> {
            let address = match socket.as_bytes().strip_prefix(b"@") {
                #[cfg(target_os = "linux")]
                Some(name) => SocketAddr::from_abstract_name(name)?,
                _ => SocketAddr::from_pathname(&**socket)?,
            };
            let sender = UnixDatagram::unbound()?;
            if limit.is_zero() {
                sender.set_nonblocking(true)?;
            } else {
                sender.set_write_timeout(Some(limit))?;
            }
            sender.send_to_addr(message.as_bytes(), &address).map(drop)
        };
        sent().map_err(|error| format!("dial unixgram {}: connect: {}", socket.to_string_lossy(), errno_text(&error)))
    }
}
