//! The HTTP proxy that `HTTPS_PROXY` names, and the hosts that `NO_PROXY` exempts from it.
//!
//! The rules are those of Go's package `httpproxy`, which etcd's clients use. `NO_PROXY` is a list of these, with
//! commas between them. Names and addresses may have a port.
//!
//! ```text
//! *                          all hosts
//! corp.test                  this name, and all below it
//! .corp.test, *.corp.test    only the names below it
//! 10.0.0.7, 10.0.0.0/8       an address, a network; names are not looked up for this
//! ```

use std::net::IpAddr;

use hyper_util::client::proxy::matcher::Matcher;

use super::dialer::{Address, Socket};
use super::url::split_host_port;

/// The values of both variables.
#[derive(Debug)]
pub struct HttpsProxy {
    /// Has the proxy's URL, and the exempt networks. Its rules for other entries are curl's, so it gets none of them.
    matcher: Matcher,
    exempt_hosts: Vec<String>,
}

/// An HTTP proxy that is asked with `CONNECT`.
pub(crate) struct ProxyTunnel {
    pub proxy: Address,
    /// The value of the header `Proxy-Authorization`.
    pub authorization: Option<String>,
}

impl HttpsProxy {
    /// `None` if no proxy is named.
    pub(super) fn from_environment() -> Option<HttpsProxy> {
        let url = variable("HTTPS_PROXY")?;
        let no_proxy = variable("NO_PROXY").unwrap_or_default().to_lowercase();
        let entries = no_proxy.split(',').map(|entry| entry.trim().to_owned());
        let (networks, exempt_hosts): (Vec<_>, Vec<_>) = entries.partition(|entry| entry.contains('/'));
        Some(HttpsProxy { matcher: Matcher::builder().https(url).no(networks.join(",")).build(), exempt_hosts })
    }

    /// `None` if the address is dialed directly. As in grpc-go, it does not matter whether the connection has TLS.
    pub(super) fn tunnel_to(&self, address: &Address) -> Option<ProxyTunnel> {
        let Socket::Tcp(text) = &address.socket else { return None };
        let (host, port) = split_host_port(text).ok()?;
        let host = host.to_lowercase();
        let is_local = ["", "localhost"].contains(&&*host) || ip_of(&host).is_some_and(|ip| ip.is_loopback());
        if is_local || self.exempt_hosts.iter().any(|entry| exempts(entry, &host, port)) {
            return None;
        }
        let found = self.matcher.intercept(&format!("https://{text}").parse().ok()?)?;
        let socket = Socket::Tcp(format!("{}:{}", found.uri().host()?, found.uri().port_u16().unwrap_or(443)));
        let authorization = found.basic_auth().and_then(|value| value.to_str().ok()).map(str::to_owned);
        Some(ProxyTunnel { proxy: Address { socket, is_tls: false }, authorization })
    }
}

/// An empty variable counts as unset. The name in capitals takes precedence.
fn variable(name: &str) -> Option<String> {
    [name, &name.to_lowercase()].into_iter().find_map(|name| std::env::var(name).ok().filter(|text| !text.is_empty()))
}

fn exempts(entry: &str, host: &str, port: &str) -> bool {
    let (pattern, only_port) = split_host_port(entry).unwrap_or((entry, ""));
    let is_match = match ip_of(host) {
        Some(ip) => ip_of(pattern) == Some(ip),
        None if pattern.starts_with("*.") || pattern.starts_with('.') => {
            host.ends_with(pattern.trim_start_matches('*'))
        }
        None => !pattern.is_empty() && (host == pattern || host.ends_with(&format!(".{pattern}"))),
    };
    entry == "*" || is_match && ["", port].contains(&only_port)
}

/// The zone of an IPv6 address does not count.
fn ip_of(host: &str) -> Option<IpAddr> {
    host.split('%').next()?.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}
