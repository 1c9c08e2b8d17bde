//! The options of every TCP connection, accepted or dialed.

use std::os::fd::AsRawFd;

use tokio::net::TcpStream;

/// The kernel probes a connection that has been silent for `TCP_KEEPIDLE` seconds, and closes it if no probe is
/// answered. So a vanished host loses its watches and waiting locks after 165 s, and a NAT keeps a quiet connection
/// open. The values are etcd's; Linux would wait for two hours.
const KEEPALIVE: [(libc::c_int, libc::c_int, libc::c_int); 4] = [
    (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, 30),
    (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, 15),
    (libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 9),
    (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
];

/// Turns on `TCP_NODELAY` and keep-alive. That fails only if the connection is closed already, which the first read
/// reports.
pub(super) fn prepare(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    for (level, name, value) in KEEPALIVE {
        let length = size_of_val(&value) as libc::socklen_t;
        // SAFETY: the descriptor is open, and setsockopt only reads `value`, which outlives the call.
        unsafe { libc::setsockopt(stream.as_raw_fd(), level, name, (&raw const value).cast(), length) };
    }
}
