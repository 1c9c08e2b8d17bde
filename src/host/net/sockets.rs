//! The first steps of a dial: looks a name up, and races its addresses (RFC 8305).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::stream::Stream;
use super::{hosts_file, tcp};
use crate::os::errno_text;

/// The next address is tried when an attempt has failed, or has taken this long, as in Go.
const HEAD_START: Duration = Duration::from_millis(300);

async fn connect(address: SocketAddr, from: Option<IpAddr>) -> io::Result<TcpStream> {
    let Some(from) = from else { return TcpStream::connect(address).await };
    let socket = if from.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind((from, 0).into())?;
    socket.connect(address).await
}

/// Connects within the time limit. `target` is for the text of the error.
async fn attempt<T>(
    target: String,
    limit: Option<Duration>,
    connect: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    match timeout(limit.unwrap_or(Duration::MAX), connect).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(why)) => Err(io::Error::new(why.kind(), format!("{target}: connect: {}", errno_text(&why)))),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("{target}: i/o timeout"))),
    }
}

pub(super) async fn dial_unix(path: &str, limit: Option<Duration>) -> io::Result<Stream> {
    attempt(format!("unix {path}"), limit, UnixStream::connect(path)).await.map(Stream::Unix)
}

/// Connects to the address that answers first. `limit` applies to each.
pub(super) async fn race(
    addresses: Vec<SocketAddr>,
    limit: Option<Duration>,
    from: Option<IpAddr>,
) -> io::Result<Stream> {
    let dial = async |address| (address, attempt(format!("tcp {address}"), limit, connect(address, from)).await);
    let (mut untried, mut running, mut errors) = (addresses.into_iter(), FuturesUnordered::new(), Vec::new());
    loop {
        running.extend(untried.next().map(dial));
        let ended = tokio::select! {
            biased;
            ended = running.next() => ended,
            () = sleep(HEAD_START), if untried.len() > 0 => continue,
        };
        match ended {
            Some((_, Ok(stream))) => {
                tcp::prepare(&stream);
                return Ok(Stream::Tcp(stream));
            }
            Some((address, Err(error))) => errors.push((address, error)),
            None => return Err(summary(errors)),
        }
    }
}

/// Names each different cause. An address of a family that this machine lacks explains nothing beside another one.
fn summary(mut errors: Vec<(SocketAddr, io::Error)>) -> io::Error {
    use io::ErrorKind::{AddrNotAvailable, NetworkUnreachable};
    let is_unroutable = |error: &io::Error| matches!(error.kind(), AddrNotAvailable | NetworkUnreachable);
    errors.sort_by_key(|(address, error)| (is_unroutable(error), address.is_ipv6()));
    errors.dedup_by(|(_, later), (_, earlier)| later.kind() == earlier.kind() || is_unroutable(later));
    let texts = Vec::from_iter(errors.iter().map(|(_, error)| error.to_string()));
    io::Error::new(errors[0].1.kind(), texts.join("; dial "))
}

/// The addresses to try, at least one. They are in the resolver's order, but the families take turns.
pub(super) async fn resolve(text: &str, limit: Duration, from: Option<IpAddr>) -> Result<Vec<SocketAddr>, String> {
    if text.is_empty() {
        return Err("tcp: missing address".into());
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        return Err(format!("tcp: address {text}: missing port in address"));
    };
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(host) => host,
        None if host.contains(':') => return Err(format!("tcp: address {text}: too many colons in address")),
        None => host,
    };
    let port = match port.parse::<u32>().map(u16::try_from) {
        Ok(Ok(port)) => port,
        Ok(Err(_)) => return Err(format!("tcp: address {port}: invalid port")),
        Err(_) => return Err(format!("tcp: lookup tcp/{port}: unknown port")),
    };
    // As in Go's dialer, an empty host means the local host.
    let host = if host.is_empty() { "127.0.0.1" } else { host };
    // A URL escapes the `%` before the zone of an IPv6 address.
    let host = &*host.replacen("%25", "%", 1);
    let found = match timeout(limit, lookup(host, port)).await {
        Ok(found) => found.map_err(|error| format!("tcp: {}", lookup_failure(host, &error)))?,
        Err(_) => return Err(format!("tcp: lookup {host}: i/o timeout")),
    };
    let usable = found.into_iter().filter(|address| from.is_none_or(|from| from.is_ipv4() == address.is_ipv4()));
    let mut counts = [0, 0];
    let mut ranked = Vec::from_iter(usable.map(|address| {
        let count = &mut counts[usize::from(address.is_ipv4())];
        *count += 1;
        (*count, address)
    }));
    ranked.sort_by_key(|(rank, _)| *rank);
    match from {
        _ if !ranked.is_empty() => Ok(ranked.into_iter().map(|(_, address)| address).collect()),
        Some(from) => Err(format!("tcp {from}->{host}: no suitable address found")),
        None => Err(format!("tcp: lookup {host}: no such host")),
    }
}

async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let host = host.to_owned();
    spawn_blocking(move || hosts_file::lookup(&host, port)).await?
}

/// The standard library passes on only the text of `getaddrinfo`'s error.
pub(super) fn lookup_failure(host: &str, error: &io::Error) -> String {
    let text = errno_text(error);
    let why = text.strip_prefix("failed to lookup address information: ").unwrap_or(&text);
    let is_unknown = ["Name or service not known", "No address associated with hostname"].contains(&why);
    format!("lookup {host}: {}", if is_unknown { "no such host" } else { why })
}
