//! Looks up the hosts and ports of a service in DNS (SRV records), and all names of an address. The rules and error
//! texts are those of Go's resolver, which etcd uses.
//!
//! The resolver of the C library has no portable function for either. The known crates bring a cache, a pool of
//! connections and more than ten further crates, for a few rare questions.
//!
//! ```text
//! resolv_conf    the DNS servers, and the domains in which names are searched
//! message        queries and responses
//! ```

pub mod message;
pub mod resolv_conf;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::iter::repeat_n;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

pub use self::message::Record;
use self::message::{Failure, Query, UDP_BYTES_MAX};
use self::resolv_conf::ResolvConf;
use crate::os::errno_text;

/// The maximum length of a domain name, with the dot at its end.
const NAME_BYTES_MAX: usize = 254;

/// Returns the records of `_SERVICE._tcp.DOMAIN`, sorted by priority. There is at least one.
pub async fn lookup(service: &str, domain: &str) -> Result<Vec<Record>, String> {
    let name = format!("_{service}._tcp.{domain}");
    let mut why = ": no such host".to_owned();
    if is_domain_name(&name) {
        let config = ResolvConf::read();
        for full_name in config.full_names(&name) {
            match ask(&config, |id| Query::new(id, &full_name)).await {
                Ok(records) if records.iter().any(|record| !is_domain_name(&record.target)) => {
                    return Err(format!("lookup {domain}: DNS response contained records which contain invalid names"));
                }
                Ok(mut records) => {
                    records.sort();
                    return Ok(records);
                }
                Err(error) => why = error,
            }
        }
    }
    Err(format!("lookup {name}{why}"))
}

/// Returns all names that `/etc/hosts` has for an address, or else those that DNS has.
pub(crate) async fn names_of(address: IpAddr) -> Vec<String> {
    let hosts = tokio::fs::read("/etc/hosts").await.unwrap_or_default();
    let mut names = Vec::new();
    for line in String::from_utf8_lossy(&hosts).lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if words.next().and_then(|word| word.parse::<IpAddr>().ok()).is_some_and(|it| it.to_canonical() == address) {
            names.extend(words.map(str::to_owned));
        }
    }
    if names.is_empty() {
        let records = ask(&ResolvConf::read(), |id| Query::reverse(id, address)).await.unwrap_or_default();
        names.extend(records.into_iter().map(|record| record.target).filter(|name| is_domain_name(name)));
    }
    names
}

/// Whether DNS may have a host of this name. A name without letters would look like an IP address.
pub fn is_domain_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let labels = name.strip_suffix('.').unwrap_or(name);
    let is_numeric = labels.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    name == "." || (labels.len() < NAME_BYTES_MAX && !is_numeric && labels.split('.').all(is_label))
}

/// Asks one server after the other. If none has an answer, asks them again, as often as the configuration says.
async fn ask(config: &ResolvConf, query: impl FnOnce(u16) -> Query) -> Result<Vec<Record>, String> {
    let random = RandomState::new().build_hasher().finish();
    let query = query(random as u16);
    let mut servers = config.servers.clone();
    if config.rotate {
        let first = (random >> 16) as usize % servers.len();
        servers.rotate_left(first);
    }
    let mut why = String::new();
    for server in repeat_n(&servers, config.attempts).flatten() {
        why = match exchange(config, *server, &query).await {
            Ok(records) => return Ok(records),
            // The other servers know the same names.
            Err(Failure::NoSuchHost) => return Err(format!(" on {server}: no such host")),
            Err(Failure::Server(error)) => format!(" on {server}: {error}"),
        };
    }
    Err(why)
}

/// Sends the query by UDP. If the response does not fit into one packet, sends it again by TCP.
async fn exchange(config: &ResolvConf, server: SocketAddr, query: &Query) -> Result<Vec<Record>, Failure> {
    if !config.use_tcp {
        let response = exchange_by_udp(server, query, config.timeout).await.map_err(Failure::Server)?;
        if !message::is_truncated(&response) {
            return query.read(&response);
        }
    }
    let limited = timeout(config.timeout, exchange_by_tcp(server, query)).await;
    let response = limited.unwrap_or_else(|_| Err(format!("dial tcp {server}: i/o timeout")));
    query.read(&response.map_err(Failure::Server)?)
}

async fn exchange_by_udp(server: SocketAddr, query: &Query, limit: Duration) -> Result<Vec<u8>, String> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let open = async {
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(server).await?;
        Ok((socket.local_addr()?, socket))
    };
    let (local, socket) =
        open.await.map_err(|error: io::Error| format!("dial udp {server}: {}", errno_text(&error)))?;
    let exchange = async {
        socket.send(query.bytes()).await?;
        let mut packet = vec![0; usize::from(UDP_BYTES_MAX)];
        loop {
            let length = socket.recv(&mut packet).await?;
            // Anyone can send packets to this socket. So a wrong one is no reason to stop waiting.
            if query.is_answered_by(&packet[..length]) {
                packet.truncate(length);
                return Ok(packet);
            }
        }
    };
    match timeout(limit, exchange).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => {
            let error: io::Error = error;
            Err(format!("read udp {local}->{server}: read: {}", errno_text(&error)))
        }
        Err(_) => Err(format!("read udp {local}->{server}: i/o timeout")),
    }
}

/// By TCP, each message begins with its length.
async fn exchange_by_tcp(server: SocketAddr, query: &Query) -> Result<Vec<u8>, String> {
    let connected = TcpStream::connect(server).await;
    let mut stream = connected.map_err(|error| format!("dial tcp {server}: connect: {}", errno_text(&error)))?;
    let exchange = async {
        let length = query.bytes().len() as u16;
        stream.write_all(&[&length.to_be_bytes(), query.bytes()].concat()).await?;
        let mut response = vec![0; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut response).await?;
        Ok(response)
    };
    let response: io::Result<Vec<u8>> = exchange.await;
    let response = response.map_err(|error| format!("read tcp {server}: {}", errno_text(&error)))?;
    if query.is_answered_by(&response) { Ok(response) } else { Err("invalid DNS response".to_owned()) }
}
