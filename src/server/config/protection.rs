//! Refuses flags that ask for protection, but would have no effect. etcd starts with them, and admits everybody.

use lockstep_host::net::url::Url;

use super::flags::{FlagSet, env_name};
use super::{Config, defs, value};

/// The flags that restrict who may connect to the client port, and to the peer port. A trusted CA does so, too.
const OF_CLIENTS: [&str; 4] =
    ["client-cert-auth", "client-crl-file", "client-cert-allowed-cn", "client-cert-allowed-hostname"];
const OF_PEERS: [&str; 4] =
    ["peer-client-cert-auth", "peer-crl-file", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"];
/// The other flags that restrict access or encrypt.
const OTHERS: [&str; 11] = [
    "trusted-ca-file",
    "peer-trusted-ca-file",
    "cert-file",
    "peer-cert-file",
    "auto-tls",
    "peer-auto-tls",
    "cipher-suites",
    "tls-min-version",
    "host-whitelist",
    "enable-grpc-gateway",
    "enable-status-page",
];

/// Checks that each port can do what its flags ask for.
pub(super) fn check(flags: &FlagSet, config: &Config) -> Result<(), String> {
    let first_of = |lists: &[&[&'static str]]| lists.concat().into_iter().find(|name| asks(name, flags.text(name)));
    for (tls, prefix, restricting) in [
        (&config.client_tls, "", first_of(&[&OF_CLIENTS, &["trusted-ca-file"]])),
        (&config.peer_tls, "peer-", first_of(&[&OF_PEERS, &["peer-trusted-ca-file"]])),
    ] {
        if let Some(name) = restricting.filter(|_| tls.makes_certificate()) {
            return Err(format!(
                "--{prefix}auto-tls verifies nobody, so --{name} would have no effect: use --{prefix}cert-file and \
                 --{prefix}key-file instead, or remove --{name}"
            ));
        }
    }
    let clients = [&config.listen_client_urls[..], &config.listen_client_http_urls].concat();
    let has_tls = |urls: &[Url]| urls.iter().any(Url::is_tls);
    let dropped = |name: &str, port: &str| {
        Err(format!(
            "--{name} would have no effect, because --listen-{port}-urls has no https URL: add one, or remove --{name}"
        ))
    };
    // A proxy uses the flags of both ports for its own connections to members.
    if flags.text("proxy") != "off" {
        return first_of(&[&OF_CLIENTS]).filter(|_| !has_tls(&clients)).map_or(Ok(()), |name| dropped(name, "client"));
    }
    // These may be meant for the metrics alone.
    let files: &[_] =
        if has_tls(&config.listen_metrics_urls) { &[] } else { &["trusted-ca-file", "cert-file", "auto-tls"] };
    if let Some(name) = first_of(&[&OF_CLIENTS, files]).filter(|_| !has_tls(&clients)) {
        return dropped(name, "client");
    }
    // In a move to TLS, the client port has both schemes, and the peer port follows in a second round.
    let is_moving = has_tls(&clients) && !clients.iter().all(Url::is_tls);
    match first_of(&[&OF_PEERS]).filter(|_| !has_tls(&config.listen_peer_urls) && !is_moving) {
        Some(name) => dropped(name, "peer"),
        None => Ok(()),
    }
}

/// A configuration file replaces etcd's flags and variables. Checks that it asks for each protection that they ask for.
pub(super) fn check_file(path: &str, file: &FlagSet, line: &FlagSet, env: &[(String, String)]) -> Result<(), String> {
    for name in [&OF_CLIENTS[..], &OF_PEERS, &OTHERS].concat().into_iter().filter(|it| !asks(it, file.text(it))) {
        let variable = env_name(name);
        let setting = match env.iter().any(|(key, value)| *key == variable && asks(name, value)) {
            _ if asks(name, line.text(name)) => format!("--{name}"),
            true => variable,
            false => continue,
        };
        return Err(format!(
            "{setting} would have no effect, because {path} replaces flags and variables: move this setting into that \
             file, or remove it"
        ));
    }
    Ok(())
}

/// Whether this value of a flag asks for more than its default.
fn asks(name: &str, text: &str) -> bool {
    !text.is_empty() && defs::find(name).is_some_and(|def| !value::same(def.kind, def.default, text))
}
