//! Applies the rules on [protection without effect](protection) to the server's flags.

use lockstep_host::net::tls::protection::{self, ListenUrls};

use super::flags::{FlagSet, env_name};
use super::{Config, defs, value};

/// Checks that each port can do what its flags ask for.
pub(super) fn check(flags: &FlagSet, config: &Config) -> Result<(), String> {
    let clients = [&config.listen_client_urls[..], &config.listen_client_http_urls].concat();
    let urls = ListenUrls { clients: &clients, peers: &config.listen_peer_urls, metrics: &config.listen_metrics_urls };
    protection::check(|name| asks(name, flags.text(name)), urls)
}

/// Checks that a configuration file asks for each protection that the command line and the variables ask for.
pub(super) fn check_file(path: &str, file: &FlagSet, line: &FlagSet, env: &[(String, String)]) -> Result<(), String> {
    let replaced = |name: &str| {
        if asks(name, line.text(name)) {
            return Some(format!("--{name}"));
        }
        Some(env_name(name)).filter(|variable| env.iter().any(|(key, value)| key == variable && asks(name, value)))
    };
    protection::check_file(path, |name| asks(name, file.text(name)), replaced)
}

/// Whether this value of a flag asks for more than its default.
fn asks(name: &str, text: &str) -> bool {
    !text.is_empty() && defs::find(name).is_some_and(|def| !value::same(def.kind, def.default, text))
}
