//! The options of every TCP connection, accepted or dialed.

use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::TcpStream;

/// The kernel probes a connection that has been silent for this long, and closes it if no probe is answered. So a
/// vanished host loses its watches and waiting locks after 165 s, and a NAT keeps a quiet connection open. The three
/// values are etcd's; Linux would wait for two hours.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 9;

/// Lets the kernel hold only little that is not sent yet. On a slow link, an event would otherwise wait behind
/// megabytes of a list. What is sent and not acknowledged does not count, so the throughput stays.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(super) fn limit_unsent(stream: &TcpStream) {
    #[cfg(target_os = "linux")]
    {
        use std::os::fd::AsRawFd;
        let bytes: libc::c_int = 256 << 10;
        let (value, length) = ((&raw const bytes).cast(), size_of_val(&bytes) as libc::socklen_t);
        // SAFETY: the socket is open, and the call only reads `bytes`.
        unsafe { libc::setsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, value, length) };
    }
}

/// The number of written bytes that the other side has not acknowledged yet; `None` if the kernel does not tell.
pub(super) fn unacknowledged(stream: &TcpStream) -> Option<usize> {
    use std::os::fd::AsRawFd;
    let mut bytes: libc::c_int = 0;
    // SAFETY: the socket is open, and the call only writes `bytes`.
    let result = unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    usize::try_from(bytes).ok().filter(|_| result == 0)
}

/// Turns on `TCP_NODELAY` and keep-alive. That fails only if the connection is closed already, which the first read
/// reports.
pub(super) fn prepare(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE);
    let _ = sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES);
    let _ = sockopt::set_socket_keepalive(stream, true);
}
