//! Reads `/etc/hosts`, for the two lookups in which the C library finds less there than Go's resolver. Both block.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// All names of an address. The C library tells only the first.
pub(super) fn names_of(address: IpAddr) -> Vec<String> {
    entries().into_iter().filter(|(listed, _)| *listed == address).map(|(_, name)| name).collect()
}

/// The addresses of a host. If its name ends with a dot, as the targets of SRV records do, the C library does not find
/// it in the file. Asking without the dot would be wrong, because the search domains would apply.
pub(super) fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut listed = Vec::new();
    if let Some(bare) = host.strip_suffix('.') {
        let own = entries().into_iter().filter(|(_, name)| name.eq_ignore_ascii_case(bare));
        listed.extend(own.map(|(address, _)| SocketAddr::new(address, port)));
    }
    if listed.is_empty() { Ok((host, port).to_socket_addrs()?.collect()) } else { Ok(listed) }
}

fn entries() -> Vec<(IpAddr, String)> {
    let text = std::fs::read("/etc/hosts").unwrap_or_default();
    let mut entries = Vec::new();
    for line in String::from_utf8_lossy(&text).lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if let Some(address) = words.next().and_then(|word| word.parse::<IpAddr>().ok()) {
            entries.extend(words.map(|name| (address.to_canonical(), name.to_owned())));
        }
    }
    entries
}
