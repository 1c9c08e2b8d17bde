//! The flags about discovery, by which the members of a new cluster find each other without `--initial-cluster`.

use std::time::Duration;

use lockstep_host::client::channel::Security;

use super::DEFAULT_INITIAL_CLUSTER;
use super::flags::FlagSet;

/// Where a new member finds the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// SRV records in DNS.
    Dns {
        /// Empty if only `--discovery-srv-name` is set.
        domain: String,
        /// The value of `--discovery-srv-name`.
        name: String,
    },
    /// The store of another cluster: v3 discovery.
    Service(Service),
    /// The v2 API of another cluster: v2 discovery.
    Url(UrlService),
}

/// The flags for v2 discovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UrlService {
    /// The URL of the token, below which the members register.
    pub url: String,
    /// An HTTP proxy between this server and the service. Empty: there is none.
    pub http_proxy: String,
}

/// The flags for v3 discovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    pub token: String,
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    pub security: Security,
    /// Name and password.
    pub user: Option<(String, String)>,
}

impl Discovery {
    pub fn read(flags: &FlagSet) -> Option<Discovery> {
        let text = |name| flags.text(name).to_owned();
        if has_url(flags) {
            return Some(Discovery::Url(UrlService { url: text("discovery"), http_proxy: text("discovery-proxy") }));
        }
        if has_service(flags) {
            return Some(Discovery::Service(Service::read(flags)));
        }
        let (domain, name) = (text("discovery-srv"), text("discovery-srv-name"));
        // As in etcd, `--discovery-srv-name` alone also replaces the default of `--initial-cluster`.
        let has_only_name = !name.is_empty() && !flags.is_set("initial-cluster");
        (!domain.is_empty() || has_only_name).then_some(Discovery::Dns { domain, name })
    }
}

impl Service {
    fn read(flags: &FlagSet) -> Service {
        let text = |name| flags.text(name).to_owned();
        let duration = |name| Duration::from_millis(flags.duration_ms(name));
        let (user, password) = (text("discovery-user"), text("discovery-password"));
        let user = match user.split_once(':') {
            Some((name, password_in_user)) if password.is_empty() => (name.to_owned(), password_in_user.to_owned()),
            _ => (user, password),
        };
        let skips_verification = flags.bool("discovery-insecure-skip-tls-verify");
        Service {
            token: text("discovery-token"),
            endpoints: flags.list("discovery-endpoints"),
            dial_timeout: duration("discovery-dial-timeout"),
            request_timeout: duration("discovery-request-timeout"),
            keepalive_time: duration("discovery-keepalive-time"),
            keepalive_timeout: duration("discovery-keepalive-timeout"),
            security: Security {
                cert_file: text("discovery-cert"),
                key_file: text("discovery-key"),
                trusted_ca_file: text("discovery-cacert"),
                // As in etcd, the second flag has no use without TLS, and so implies it.
                insecure_transport: flags.bool("discovery-insecure-transport") && !skips_verification,
                insecure_skip_tls_verify: skips_verification,
            },
            // As in etcd, a user without a password does not log in.
            user: Some(user).filter(|(name, password)| !name.is_empty() && !password.is_empty()),
        }
    }
}

fn has_service(flags: &FlagSet) -> bool {
    !flags.text("discovery-endpoints").is_empty()
}

pub(crate) fn has_url(flags: &FlagSet) -> bool {
    !flags.text("discovery").is_empty()
}

/// etcd 3.7 has no proxy for the v2 API, and refuses this flag before it checks all others. It does so only outside of
/// a configuration file, because its own example has `proxy`.
pub(crate) fn check_fallback(flags: &FlagSet) -> Result<(), String> {
    let has_use = has_url(flags) || flags.text("proxy") != "off";
    if flags.text("discovery-fallback") == "proxy" && flags.place("discovery-fallback").is_none() && !has_use {
        return Err("v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"".to_owned());
    }
    Ok(())
}

/// Checks that there is at most one source for the initial members, and that it is complete.
pub(crate) fn check(flags: &FlagSet) -> Result<(), String> {
    let members = flags.text("initial-cluster");
    // As in etcd, a configuration file may spell out the default.
    let is_default = members == DEFAULT_INITIAL_CLUSTER && flags.place("initial-cluster").is_some();
    let has_initial_cluster = flags.is_set("initial-cluster") && !members.is_empty() && !is_default;
    let has_dns = !flags.text("discovery-srv").is_empty();
    let sources = [has_initial_cluster, has_dns, has_service(flags), has_url(flags)];
    if sources.into_iter().filter(|is_set| *is_set).count() > 1 {
        // etcd 3.4 names the flag of v2 discovery, and etcd 3.7 that of v3 discovery.
        let service = if has_url(flags) { "discovery" } else { "discovery-endpoints" };
        return Err(format!(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"{service}\" or \
             \"discovery-srv\""
        ));
    }
    if has_service(flags) == flags.text("discovery-token").is_empty() {
        return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
    }
    if has_service(flags) && flags.list("discovery-endpoints").iter().any(|endpoint| endpoint.trim().is_empty()) {
        return Err("--discovery-endpoints must not contain empty endpoints".to_owned());
    }
    Ok(())
}
