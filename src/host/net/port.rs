//! Free ports for members on this machine.

use std::io;
use std::net::SocketAddr;

use tokio::net::TcpSocket;

/// Binds a free port of 127.0.0.1, but does not listen. A member can bind it, too, and the kernel gives it to nobody
/// else, even while that member is down.
pub fn reserve() -> io::Result<(SocketAddr, TcpSocket)> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, 1], 0).into())?;
    socket.set_reuseaddr(true)?;
    Ok((socket.local_addr()?, socket))
}
