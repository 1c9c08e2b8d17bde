//! TLS on both sides of the proxy.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lockstep_host::client::channel::{Dialing, Security};
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::tls::{Nameless, Server, ServerSettings, Settings, self_signed};
use lockstep_host::pflag::Flags;
use tracing::warn;

use super::flags::{duration, listener};

const DIAL_LIMIT: Duration = Duration::from_secs(5);

/// Prepares connections to the members.
pub(super) fn to_members(flags: &Flags, endpoints: &[String]) -> Result<Dialing, String> {
    let skips_verification = flags.bool("insecure-skip-tls-verify");
    let security = Security {
        cert_file: flags.text("cert"),
        key_file: flags.text("key"),
        trusted_ca_file: flags.text("cacert"),
        insecure_transport: !skips_verification,
        insecure_skip_tls_verify: skips_verification,
    };
    if skips_verification {
        warn!(
            "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd server TLS \
             certificates. This option should be enabled only for testing purposes."
        );
    }
    let mut dialing = Dialing {
        dialer: Dialer::for_client(Some(DIAL_LIMIT)),
        is_tls: false,
        keepalive_time: duration(flags, "dial-keepalive-time"),
        keepalive_timeout: duration(flags, "dial-keepalive-timeout"),
        keeps_idle_alive: flags.bool("permit-without-stream"),
        window_bytes: None,
    };
    dialing.use_security(security, endpoints)?;
    dialing.dialer.tls.iter().try_for_each(|tls| tls.stay_nameless())?;
    Ok(dialing)
}

/// The certificate for clients. `None`: the proxy speaks without TLS. `host` is that of `--listen-addr`.
pub(super) fn for_clients(flags: &Flags, host: &str) -> Result<Option<(Arc<Server>, Settings)>, String> {
    let mut common = listener(flags);
    if [&common.cert_file, &common.key_file, &common.trusted_ca_file].iter().all(|file| file.is_empty()) {
        if !flags.bool("auto-tls") {
            let of_tls = ["client-crl-file", "listen-cipher-suites", "tls-min-version", "tls-max-version"];
            let asks = |name: &&str| flags.changed(name) && !["", "[]"].contains(&&*flags.value(name).show());
            return of_tls.into_iter().find(asks).map_or(Ok(None), |name| {
                Err(format!("--{name} would have no effect: add --cert-file and --key-file, or remove --{name}"))
            });
        }
        let directory = Path::new(&flags.text("data-dir")).join("fixtures").join("proxy");
        let years = u32::try_from(flags.int("self-signed-cert-validity")).unwrap_or(u32::MAX);
        (common.cert_file, common.key_file) = self_signed::files(&directory, &[host.to_owned()], years)?;
    }
    // As on the client port of a member, the address of a client does not matter.
    let settings =
        ServerSettings { common: common.clone(), client_cert_auth: false, skip_client_san_verification: true };
    Ok(Some((Arc::new(Server::new(settings)?), common)))
}

/// The same certificate for `--metrics-addr`. As in etcd, a client there must come from an address in its certificate.
pub(super) fn for_metrics(common: &Settings) -> Result<Arc<Server>, String> {
    Server::new(ServerSettings { common: common.clone(), ..ServerSettings::default() }).map(Arc::new)
}

/// Prepares connections from the proxy to itself.
pub(super) fn to_itself(own: Option<&Settings>, url: &str) -> Result<Dialing, String> {
    let mut dialing = Dialing {
        dialer: Dialer::for_client(Some(DIAL_LIMIT)),
        is_tls: false,
        keepalive_time: Duration::ZERO,
        keepalive_timeout: Duration::ZERO,
        keeps_idle_alive: false,
        window_bytes: None,
    };
    if let Some(own) = own {
        let has_ca = !own.trusted_ca_file.is_empty();
        let security = Security {
            // Without another CA, the proxy trusts its own certificate.
            trusted_ca_file: if has_ca { own.trusted_ca_file.clone() } else { own.cert_file.clone() },
            // With trusted CAs, the proxy requires a certificate of its clients.
            cert_file: if has_ca { own.cert_file.clone() } else { String::new() },
            key_file: if has_ca { own.key_file.clone() } else { String::new() },
            ..Security::default()
        };
        dialing.use_security(security, &[url.to_owned()])?;
    }
    Ok(dialing)
}
