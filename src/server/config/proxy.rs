//! The flags of the proxy for the v2 API, which etcd had until release 3.5.

use std::time::Duration;

use lockstep_host::net::url::Url;

use super::discovery;
use super::flags::FlagSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// This server is a member.
    Off,
    /// A proxy that passes on only GET requests.
    Readonly,
    On,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyFlags {
    pub mode: Mode,
    /// Whether this server becomes a proxy if there is no place for it in the cluster of `--discovery`.
    pub replaces_member: bool,
    pub failure_wait: Duration,
    pub refresh_interval: Duration,
    /// `None` is no limit, also in the next two fields.
    pub dial_timeout: Option<Duration>,
    pub write_timeout: Option<Duration>,
    pub read_timeout: Option<Duration>,
}

impl ProxyFlags {
    pub(crate) fn read(flags: &FlagSet) -> ProxyFlags {
        let time = |name| Duration::from_millis(flags.u64(name));
        let limit = |name| Some(time(name)).filter(|limit| !limit.is_zero());
        // In etcd 3.4 and 3.5, which have v2 discovery, `proxy` is the default.
        let falls_back = !flags.is_set("discovery-fallback") || flags.text("discovery-fallback") == "proxy";
        ProxyFlags {
            mode: match flags.text("proxy") {
                "on" => Mode::On,
                "readonly" => Mode::Readonly,
                _ => Mode::Off,
            },
            replaces_member: discovery::has_url(flags) && falls_back,
            failure_wait: time("proxy-failure-wait"),
            refresh_interval: time("proxy-refresh-interval"),
            dial_timeout: limit("proxy-dial-timeout"),
            write_timeout: limit("proxy-write-timeout"),
            read_timeout: limit("proxy-read-timeout"),
        }
    }

    /// Whether this server is a proxy or may become one. Then `--advertise-client-urls` can be left out.
    pub(crate) fn may_start(&self) -> bool {
        self.mode != Mode::Off || self.replaces_member
    }
}

/// The URLs that a server advertises without `--advertise-client-urls`: those on which it listens, unless they mean all
/// addresses. etcd would always advertise the default, `localhost`, at which other machines reach themselves.
pub(crate) fn advertised(listened: Vec<Url>, default: Vec<Url>) -> Vec<Url> {
    let is_open = |url: &Url| ["0.0.0.0", "::"].contains(&url.host_port().0);
    if listened.iter().any(is_open) { default } else { listened }
}
