//! Binds the sockets of clients, with Go's error texts.

use std::io;
use std::net::ToSocketAddrs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use lockstep_host::net::acceptor::Acceptor;
use lockstep_host::net::tls;
use lockstep_host::net::url::Url;
use lockstep_host::os::errno_text;
use tokio::net::{TcpListener, TcpSocket, UnixListener};
use tokio::sync::watch;

use super::diversion::Reason;
use super::early::Early;
pub use super::serve::{ServeOptions, serve};

/// The number of connections that may wait for `accept`. The kernel limits this number to `net.core.somaxconn`.
const BACKLOG: u32 = 4096;

/// Options of listening sockets. `--socket-reuse-address` needs no field: like Go, this server sets SO_REUSEADDR on
/// every listener anyway.
#[derive(Clone, Copy, Debug, Default)]
pub struct SocketOptions {
    pub reuse_port: bool,
}

/// A bound socket.
#[derive(Debug)]
pub struct Listener {
    pub(super) socket: Acceptor,
    address: String,
    file: Option<SocketFile>,
    pub(super) early: Option<Early>,
    pub(super) diverted: watch::Receiver<Reason>,
    pub(super) askers: Weak<()>,
}

/// The file of a Unix socket. Dropping this value removes the file.
#[derive(Debug)]
pub struct SocketFile(PathBuf);

impl Listener {
    /// Binds the address of a URL. Call this function in a tokio runtime. If a process has ended and left its
    /// socket file behind, the file is replaced.
    pub fn bind(url: &Url, options: SocketOptions) -> Result<Listener, String> {
        if url.is_unix() { bind_unix(url) } else { bind_tcp(url, options) }
    }

    /// Binds the addresses of all URLs. If one fails, the others are closed again. `tls` is for the `https` URLs. As in
    /// etcd, an `http` and an `https` URL may have the same address. Then the port accepts both kinds of clients.
    pub fn bind_all(
        urls: &[Url],
        options: SocketOptions,
        tls: Option<&Arc<tls::Server>>,
    ) -> Result<Vec<Listener>, String> {
        let tcp = || urls.iter().filter(|url| !url.is_unix());
        let mut listeners = Vec::new();
        for url in urls {
            let is_twin = |other: &Url| other.is_tls() != url.is_tls() && other.host_port() == url.host_port();
            let is_shared = !url.is_unix() && tcp().any(is_twin);
            if is_shared && !url.is_tls() {
                // The listener of the `https` URL accepts these clients, too.
                continue;
            }
            let mut listener = Listener::bind(url, options)?;
            if url.is_tls() {
                let tls = tls.ok_or_else(|| format!("there is no certificate for {url}"))?;
                listener.socket.encrypt(tls.clone());
            }
            if is_shared {
                listener.socket.accept_plain_too();
            }
            listeners.push(listener);
        }
        Ok(listeners)
    }

    /// Whether every connection is encrypted.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.socket.is_encrypted()
    }

    /// Answers connections that are opened before the member serves clients.
    pub(crate) fn answering(self, early: &Early) -> Listener {
        Listener { early: Some(early.clone()), ..self }
    }

    /// Sends applications to other members while `diverted` has a reason.
    pub(crate) fn diverting(self, diverted: watch::Receiver<Reason>) -> Listener {
        Listener { diverted, ..self }
    }

    /// Each connection holds a clone of `askers` for as long as its client may send requests.
    pub(crate) fn counting(self, askers: &Arc<()>) -> Listener {
        Listener { askers: Arc::downgrade(askers), ..self }
    }

    fn new(socket: Acceptor, address: String, file: Option<SocketFile>) -> Listener {
        Listener { socket, address, file, early: None, diverted: watch::channel(None).1, askers: Weak::new() }
    }

    /// The address of the socket: host and port, or the path of the socket file. If the URL has port 0, the address
    /// has the port that the kernel chose.
    pub fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn socket(&self) -> &Acceptor {
        &self.socket
    }

    /// Returns the socket, for those who serve another protocol than HTTP. Keep the [`SocketFile`] as long as the
    /// socket, because dropping it removes the file.
    pub fn into_socket(self) -> (Acceptor, Option<SocketFile>) {
        (self.socket, self.file)
    }

    /// Describes the port in the log, once it serves clients. `traffic` is `grpc+http`, or one of the two.
    pub(crate) fn announcement(&self, traffic: &'static str) -> Announcement {
        let (is_plain, has_tls) = (!self.is_encrypted(), self.socket.has_tls());
        Announcement { address: self.address.clone(), traffic, is_plain, has_tls }
    }
}

/// What the log says about a port that serves clients, in the words of etcd.
#[derive(Debug)]
pub(crate) struct Announcement {
    address: String,
    traffic: &'static str,
    /// Whether it accepts connections without TLS.
    is_plain: bool,
    has_tls: bool,
}

impl Announcement {
    pub(crate) fn log(&self) {
        let Announcement { address, traffic, .. } = self;
        if self.is_plain {
            tracing::info!(traffic, address, "serving client traffic insecurely; this is strongly discouraged!");
        }
        if self.has_tls {
            tracing::info!(traffic, address, "serving client traffic securely");
        }
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Another process may already have removed the file.
        let _ = std::fs::remove_file(&self.0);
    }
}

fn bind_tcp(url: &Url, options: SocketOptions) -> Result<Listener, String> {
    let (host, port) = url.host_port();
    let port: u16 = match port {
        "" => 0,
        port => port.parse().map_err(|_| format!("listen tcp: address {port}: invalid port"))?,
    };
    let wanted = resolve(host, port).map_err(|e| format!("listen tcp: lookup {host}: {}", errno_text(&e)))?;
    let socket = match wanted.ip() {
        // As in Go, `0.0.0.0` means all IPv4 and IPv6 addresses. On a host without IPv6, it means all IPv4
        // addresses.
        IpAddr::V4(ip) if ip.is_unspecified() => {
            let both = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port);
            listen_tcp(both, options).or_else(|e| match e.raw_os_error() {
                Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL) => listen_tcp(wanted, options),
                _ => Err(e),
            })
        }
        _ => listen_tcp(wanted, options),
    };
    let socket = socket.map_err(|e| format!("listen tcp {wanted}: bind: {}", errno_text(&e)))?;
    let address = socket.local_addr().map_or_else(|_| wanted.to_string(), |addr| addr.to_string());
    Ok(Listener::new(Acceptor::exclusive(socket), address, None))
}

fn listen_tcp(addr: SocketAddr, options: SocketOptions) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv6() { TcpSocket::new_v6()? } else { TcpSocket::new_v4()? };
    // Go sets SO_REUSEADDR on every listener, with or without `--socket-reuse-address`. Without this option, a
    // restart would have to wait until old connections have left the state TIME_WAIT.
    socket.set_reuseaddr(true)?;
    if options.reuse_port {
        socket.set_reuseport(true)?;
    }
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Resolves a host name to its first IPv4 address. If it has none, returns its first address. Go does the same for
/// listeners.
fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    if host.is_empty() {
        return Ok(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port));
    }
    let addrs: Vec<SocketAddr> = (host.replacen("%25", "%", 1), port).to_socket_addrs()?.collect();
    let first = addrs.iter().find(|a| a.is_ipv4()).or(addrs.first());
    first.copied().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such host"))
}

fn bind_unix(url: &Url) -> Result<Listener, String> {
    let path = PathBuf::from(url.socket_path());
    let named = |what: &str| format!("listen unix {}: {what}", path.display());
    match std::fs::symlink_metadata(&path) {
        Ok(meta) if !meta.file_type().is_socket() => {
            return Err(named("bind: a file that is no socket is in the way; remove it or choose another path"));
        }
        Ok(_) if std::os::unix::net::UnixStream::connect(&path).is_ok() => {
            return Err(named("bind: address already in use"));
        }
        Ok(_) => std::fs::remove_file(&path).map_err(|e| named(&format!("remove: {}", errno_text(&e))))?,
        Err(_) => {}
    }
    let socket = UnixListener::bind(&path).map_err(|e| named(&format!("bind: {}", errno_text(&e))))?;
    let address = path.display().to_string();
    Ok(Listener::new(socket.into(), address, Some(SocketFile(path))))
}
