//! Ports that no other test uses, also while no server listens on them.
//!
//! The reservation is an abstract Unix socket with the port's number in its name. Like the port, it holds for all
//! processes and users of a network namespace, and ends with its process.

use std::io;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::net::TcpSocket;

/// Below the kernel's ephemeral ports, which clients get.
const NUMBERS: Range<u16> = 12_000..30_000;

/// A TCP port of 127.0.0.1. It is reserved until this value is dropped.
pub struct Port {
    number: u16,
    _reservation: UnixDatagram,
}

impl Port {
    pub fn reserve() -> Port {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let first = std::process::id() as usize * 97;
        let next = || NUMBERS.start + ((first + NEXT.fetch_add(1, Ordering::Relaxed)) % NUMBERS.len()) as u16;
        NUMBERS.into_iter().find_map(|_| Port::bind(next()).ok()).expect("a free port")
    }

    pub fn number(&self) -> u16 {
        self.number
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number)
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// The probe does not listen: a child that another thread is just starting would keep the port in use.
    fn bind(number: u16) -> io::Result<Port> {
        let reservation = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("lockstep-port-{number}"))?)?;
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(([127, 0, 0, 1], number).into())?;
        Ok(Port { number, _reservation: reservation })
    }
}
