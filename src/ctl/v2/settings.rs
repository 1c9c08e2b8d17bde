//! The settings of the client: endpoints, certificates, the user and time limits. They come from the global flags and
//! from the environment.

use std::time::Duration;

use lockstep_host::golang::base64;
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::tls::{self, ClientSettings};

use super::Exit;
use super::flags::Values;
use super::http::{Connector, Endpoint};
use crate::{discovery, login, missing, say_error};

/// The maximum time for connecting, if the whole command may take longer.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";

#[derive(Debug)]
pub(super) struct Settings {
    pub endpoints: Vec<Endpoint>,
    pub connector: Connector,
    /// The value of the header `Authorization`.
    pub authorization: Option<String>,
}

impl Settings {
    pub(super) fn read(global: &Values) -> Result<Settings, Exit> {
        let endpoints = endpoints(global)?;
        match global.is("debug") {
            true => missing::disable(),
            false => missing::require(endpoints.iter().map(ToString::to_string).collect(), "--endpoints"),
        }
        let connector = connector(global, &endpoints).map_err(Exit::plain)?;
        let user = setting(global, "username");
        let authorization = match user.split_once(':') {
            _ if user.is_empty() => None,
            Some((name, password)) => Some((name.to_owned(), password.to_owned())),
            None => Some((user, login::ask("Password: ").map_err(Exit::plain)?)),
        };
        // As in etcdctl, a user without a name does not log in.
        let authorization = authorization.filter(|(name, _)| !name.is_empty());
        let authorization = authorization.map(|(name, password)| {
            let pair = format!("{name}:{password}");
            format!("Basic {}", base64(pair.as_bytes()))
        });
        Ok(Settings { endpoints, connector, authorization })
    }
}

/// The value of a global flag. If it is not set, its variable `ETCDCTL_*` is used.
pub(super) fn setting(global: &Values, name: &str) -> String {
    match global.text(name) {
        text if text.is_empty() => variable(name),
        text => text,
    }
}

fn variable(name: &str) -> String {
    let name = format!("ETCDCTL_{}", name.to_ascii_uppercase().replace('-', "_"));
    std::env::var_os(name).map(|text| text.to_string_lossy().into_owned()).unwrap_or_default()
}

/// Returns the endpoints that DNS names for `--discovery-srv`. If there are none, returns those of the flags.
pub(super) fn endpoints(global: &Values) -> Result<Vec<Endpoint>, Exit> {
    let mut found = Vec::new();
    let domain = setting(global, "discovery-srv");
    if !domain.is_empty() {
        let name = variable("discovery-srv-name");
        found = discovery::discovered(&domain, &name, accepts_insecure(global)).map_err(Exit::plain)?;
    }
    if found.is_empty() {
        let given = ["endpoints", "endpoint", "peers"].into_iter().map(|name| setting(global, name));
        let given = given.into_iter().find(|text| !text.is_empty());
        found = given.as_deref().unwrap_or(DEFAULT_ENDPOINTS).split(',').map(str::to_owned).collect();
    }
    found.iter().map(|text| Endpoint::parse(text).map_err(Exit::plain)).collect()
}

fn accepts_insecure(global: &Values) -> bool {
    global.is("insecure-discovery") || !variable("insecure-discovery").is_empty()
}

fn connector(global: &Values, endpoints: &[Endpoint]) -> Result<Connector, String> {
    let positive = |name: &str| u64::try_from(global.duration(name)).ok().map(Duration::from_nanos);
    // A negative limit has passed at once, like 0.
    let total = positive("total-timeout").unwrap_or_default();
    let header_timeout = positive("timeout").filter(|limit| !limit.is_zero());
    let domain = if accepts_insecure(global) { String::new() } else { setting(global, "discovery-srv") };
    let [cert_file, key_file, trusted_ca_file] = ["cert-file", "key-file", "ca-file"].map(|name| setting(global, name));
    let common = tls::Settings { cert_file, key_file, trusted_ca_file, ..tls::Settings::default() };
    let tls = ClientSettings { common, server_name: domain, ..ClientSettings::default() };
    let timeout = if total.is_zero() { DIAL_TIMEOUT } else { total.min(DIAL_TIMEOUT) };
    let mut connector = Connector {
        dialer: Dialer { timeout: Some(timeout), ..Dialer::default() },
        tls,
        header_timeout,
        total_timeout: total,
        report: global.is("debug").then_some(say_error),
        proxy: None,
    };
    connector.prepare(endpoints)?;
    Ok(connector)
}
