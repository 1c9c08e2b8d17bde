//! The rules by which a member refuses flags that ask for protection, but would have no effect. etcd starts with such
//! flags, and admits everybody. `pki check` and `import --check` apply the same rules in advance.
//!
//! Flags are identified by their names without dashes. A flag "asks" if its value is neither empty nor its default.

use crate::net::url::Url;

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

/// The URLs on which a member listens.
#[derive(Clone, Copy, Debug)]
pub struct ListenUrls<'a> {
    /// `--listen-client-urls` and `--listen-client-http-urls`.
    pub clients: &'a [Url],
    pub peers: &'a [Url],
    pub metrics: &'a [Url],
}

/// Checks that each port can do what its flags ask for.
pub fn check(asks: impl Fn(&str) -> bool, urls: ListenUrls<'_>) -> Result<(), String> {
    let first_of = |lists: &[&[&'static str]]| lists.concat().into_iter().find(|name| asks(name));
    for (prefix, restricting) in [
        ("", first_of(&[&OF_CLIENTS, &["trusted-ca-file"]])),
        ("peer-", first_of(&[&OF_PEERS, &["peer-trusted-ca-file"]])),
    ] {
        // Given files take precedence over an automatic certificate.
        let of_port = |name: &str| asks(&format!("{prefix}{name}"));
        let is_automatic = of_port("auto-tls") && !of_port("cert-file") && !of_port("key-file");
        if let Some(name) = restricting.filter(|_| is_automatic) {
            return Err(format!(
                "--{prefix}auto-tls verifies nobody, so --{name} would have no effect: use --{prefix}cert-file and \
                 --{prefix}key-file instead, or remove --{name}"
            ));
        }
    }
    let has_tls = |urls: &[Url]| urls.iter().any(Url::is_tls);
    let dropped = |name: &str, port: &str| {
        Err(format!(
            "--{name} would have no effect, because --listen-{port}-urls has no https URL: add one, or remove --{name}"
        ))
    };
    // A proxy uses the flags of both ports for its own connections to members.
    let is_proxy = asks("proxy");
    // These may also be meant for the metrics alone.
    let files: &[_] =
        if is_proxy || has_tls(urls.metrics) { &[] } else { &["trusted-ca-file", "cert-file", "auto-tls"] };
    if let Some(name) = first_of(&[&OF_CLIENTS, files]).filter(|_| !has_tls(urls.clients)) {
        return dropped(name, "client");
    }
    // In a move to TLS, the client port has both schemes, and the peer port follows in a second round.
    let is_moving = has_tls(urls.clients) && !urls.clients.iter().all(Url::is_tls);
    match first_of(&[&OF_PEERS]).filter(|_| !is_proxy && !has_tls(urls.peers) && !is_moving) {
        Some(name) => dropped(name, "peer"),
        None => Ok(()),
    }
}

/// Checks that the configuration file `path` asks for each protection that the flags and variables ask for, since it
/// replaces them. `replaced` returns the flag or variable that asks, as the user has written it.
pub fn check_file(
    path: &str,
    file_asks: impl Fn(&str) -> bool,
    replaced: impl Fn(&str) -> Option<String>,
) -> Result<(), String> {
    match [&OF_CLIENTS[..], &OF_PEERS, &OTHERS].concat().into_iter().filter(|name| !file_asks(name)).find_map(replaced)
    {
        Some(setting) => Err(format!(
            "{setting} would have no effect, because {path} replaces flags and variables: move this setting into that \
             file, or remove it"
        )),
        None => Ok(()),
    }
}
