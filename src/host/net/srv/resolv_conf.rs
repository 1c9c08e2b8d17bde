//! `/etc/resolv.conf`: which DNS servers to ask, how, and in which domains to search. It is read as Go's resolver does.

use std::fs;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use super::{NAME_BYTES_MAX, is_domain_name};

const PATH: &str = "/etc/resolv.conf";
const HOST_NAME_PATH: &str = "/proc/sys/kernel/hostname";
const PORT: u16 = 53;
const SERVERS_MAX: usize = 3;
const DOTS_MAX: usize = 15;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvConf {
    /// At least one.
    pub servers: Vec<SocketAddr>,
    /// The domains to which names are relative. Each ends with a dot.
    pub search: Vec<String>,
    /// A name with this many dots or more is first taken for a complete one.
    pub dots: usize,
    /// The time limit for one response.
    pub timeout: Duration,
    /// How often each server is asked.
    pub attempts: usize,
    /// Whether a random server is asked first.
    pub rotate: bool,
    pub use_tcp: bool,
}

impl ResolvConf {
    /// Reads the system's configuration. If there is no file, DNS must run on this host.
    pub fn read() -> ResolvConf {
        let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        ResolvConf::parse(&read(PATH), read(HOST_NAME_PATH).trim())
    }

    /// Without a `search` line, names are searched in the domain of this host. As in Go, unknown lines are ignored.
    pub fn parse(text: &str, host_name: &str) -> ResolvConf {
        let mut config = ResolvConf {
            servers: Vec::new(),
            search: Vec::new(),
            dots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            rotate: false,
            use_tcp: false,
        };
        for line in text.lines().filter(|line| !line.starts_with(['#', ';'])) {
            let mut words = line.split_ascii_whitespace();
            match words.next() {
                Some("nameserver") if config.servers.len() < SERVERS_MAX => {
                    config.servers.extend(words.next().and_then(server));
                }
                Some("domain") => config.search = words.take(1).filter_map(domain).collect(),
                Some("search") => config.search = words.filter_map(domain).collect(),
                Some("options") => words.for_each(|option| config.set(option)),
                _ => {}
            }
        }
        if config.servers.is_empty() {
            config.servers = ["127.0.0.1", "::1"].into_iter().filter_map(server).collect();
        }
        if config.search.is_empty() {
            config.search = host_name.split_once('.').and_then(|(_, rest)| domain(rest)).into_iter().collect();
        }
        config
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        let number = value.parse::<u32>().unwrap_or(0);
        match name {
            "ndots" => self.dots = (number as usize).min(DOTS_MAX),
            "timeout" => self.timeout = Duration::from_secs(number.max(1).into()),
            "attempts" => self.attempts = number.max(1) as usize,
            "rotate" => self.rotate = true,
            "use-vc" | "usevc" | "tcp" => self.use_tcp = true,
            _ => {}
        }
    }

    /// The complete names that a name may stand for, in the order in which they are tried. Each ends with a dot.
    pub fn full_names(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let is_complete = name.bytes().filter(|byte| *byte == b'.').count() >= self.dots;
        names.insert(if is_complete { 0 } else { names.len() }, format!("{name}."));
        names.retain(|name| name.len() <= NAME_BYTES_MAX && is_domain_name(name));
        names
    }
}

/// Only addresses are allowed, because a name would have to be looked up first.
fn server(text: &str) -> Option<SocketAddr> {
    text.split('%').next()?.parse::<IpAddr>().ok()?;
    // This converts the network interface in an address such as `fe80::1%eth0`, and sends no query.
    (text, PORT).to_socket_addrs().ok()?.next()
}

/// `None` for the root, in which every complete name is.
fn domain(text: &str) -> Option<String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    (!name.is_empty()).then(|| format!("{name}."))
}
