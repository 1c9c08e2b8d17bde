//! The flags of `grpc-proxy start`, with etcd's help texts, and what they must not be.

use Kind::{Bool, Count, Count32, Duration, Int, List, Text};
use lockstep_host::net::tls::Settings;
use lockstep_host::pflag::{Flag, Flags, Kind, flag};

#[rustfmt::skip]
pub(crate) const FLAGS: &[Flag] = &[
    flag("listen-addr", Text, "127.0.0.1:23790", "listen address"),
    flag("discovery-srv", Text, "", "domain name to query for SRV records describing cluster endpoints"),
    flag("discovery-srv-name", Text, "", "service name to query when using DNS discovery"),
    flag("metrics-addr", Text, "", "listen for endpoint /metrics requests on an additional interface"),
    flag("insecure-discovery", Bool, "false", "accept insecure SRV records"),
    flag("endpoints", List, "127.0.0.1:2379", "comma separated etcd cluster endpoints"),
    flag("endpoints-auto-sync-interval", Duration, "0s", "etcd endpoints auto sync interval (disabled by default)"),
    flag("dial-keepalive-time", Duration, "0s", "keepalive time for client(grpc-proxy) connections (default 0, disable)."),
    flag("dial-keepalive-timeout", Duration, "20s", "keepalive timeout for client(grpc-proxy) connections (default 20s)."),
    flag("permit-without-stream", Bool, "false", "Enable client(grpc-proxy) to send keepalive pings even with no active RPCs."),
    flag("advertise-client-url", Text, "127.0.0.1:23790", "advertise address to register (must be reachable by client)"),
    flag("resolver-prefix", Text, "", "prefix to use for registering proxy (must be shared with other grpc-proxy members)"),
    flag("resolver-ttl", Int, "0", "specify TTL, in seconds, when registering proxy endpoints"),
    flag("namespace", Text, "", "string to prefix to all keys for namespacing requests"),
    flag("enable-pprof", Bool, "false", "Enable runtime profiling data via HTTP server. Address is at client URL + \"/debug/pprof/\""),
    flag("data-dir", Text, "default.proxy", "Data directory for persistent data"),
    flag("max-send-bytes", Int, "1572864", "message send limits in bytes (default value is 1.5 MiB)"),
    flag("max-recv-bytes", Int, "2147483647", "message receive limits in bytes (default value is math.MaxInt32)"),
    flag("grpc-keepalive-min-time", Duration, "5s", "Minimum interval duration that a client should wait before pinging proxy."),
    flag("grpc-keepalive-interval", Duration, "2h0m0s", "Frequency duration of server-to-client ping to check if a connection is alive (0 to disable)."),
    flag("grpc-keepalive-timeout", Duration, "20s", "Additional duration of wait before closing a non-responsive connection (0 to disable)."),
    flag("cert", Text, "", "identify secure connections with etcd servers using this TLS certificate file"),
    flag("key", Text, "", "identify secure connections with etcd servers using this TLS key file"),
    flag("cacert", Text, "", "verify certificates of TLS-enabled secure etcd servers using this CA bundle"),
    flag("insecure-skip-tls-verify", Bool, "false", "skip authentication of etcd server TLS certificates (CAUTION: this option should be enabled only for testing purposes)"),
    flag("cert-file", Text, "", "identify secure connections to the proxy using this TLS certificate file"),
    flag("key-file", Text, "", "identify secure connections to the proxy using this TLS key file"),
    flag("trusted-ca-file", Text, "", "verify certificates of TLS-enabled secure proxy using this CA bundle"),
    flag("listen-cipher-suites", List, "", "Comma-separated list of supported TLS cipher suites between client/proxy (empty will be auto-populated by Go)."),
    flag("auto-tls", Bool, "false", "proxy TLS using generated certificates"),
    flag("client-crl-file", Text, "", "proxy client certificate revocation list file."),
    flag("self-signed-cert-validity", Count, "1", "The validity period of the proxy certificates, unit is year"),
    flag("tls-min-version", Text, "TLS1.2", "Minimum TLS version supported by grpc proxy. Possible values: TLS1.2, TLS1.3."),
    flag("tls-max-version", Text, "", "Maximum TLS version supported by grpc proxy. Possible values: TLS1.2, TLS1.3 (empty defers to Go)."),
    flag("experimental-serializable-ordering", Bool, "false", "Ensure serializable reads have monotonically increasing store revisions across endpoints."),
    flag("experimental-leasing-prefix", Text, "", "leasing metadata prefix for disconnected linearized reads."),
    flag("experimental-enable-grpc-logging", Bool, "false", "logging all grpc requests and responses"),
    flag("debug", Bool, "false", "Enable debug-level logging for grpc-proxy."),
    flag("max-concurrent-streams", Count32, "4294967295", "Maximum concurrent streams that each client can open at a time."),
];

/// Checks combinations of flags. The errors have etcd's texts.
pub fn check(flags: &Flags) -> Result<(), String> {
    let (prefix, ttl_s, url) =
        (flags.text("resolver-prefix"), flags.int("resolver-ttl"), flags.text("advertise-client-url"));
    if !prefix.is_empty() && ttl_s < 1 {
        return Err(format!("invalid resolver-ttl {ttl_s}"));
    }
    if prefix.is_empty() && ttl_s > 0 {
        return Err(format!("invalid resolver-prefix {prefix:?}"));
    }
    if !prefix.is_empty() && url.is_empty() {
        return Err(format!("invalid advertise-client-url {url:?}"));
    }
    if flags.bool("auto-tls") && flags.int("self-signed-cert-validity") == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }
    for name in ["tls-min-version", "tls-max-version"] {
        let alone = Settings { max_version: flags.text(name), ..Settings::default() };
        alone.check_algorithms().map_err(|why| format!("{name} is invalid: {why}"))?;
    }
    let mut settings = listener(flags);
    // As in etcd, the names of the suites are looked up only if the port has TLS.
    let is_plain = ["cert-file", "key-file", "trusted-ca-file"].iter().all(|name| flags.text(name).is_empty());
    if is_plain && !flags.bool("auto-tls") && settings.min_version != "TLS1.3" {
        settings.cipher_suites.clear();
    }
    settings.check_algorithms()
}

/// The settings of the port for clients.
pub(crate) fn listener(flags: &Flags) -> Settings {
    Settings {
        cert_file: flags.text("cert-file"),
        key_file: flags.text("key-file"),
        trusted_ca_file: flags.text("trusted-ca-file"),
        crl_file: flags.text("client-crl-file"),
        min_version: flags.text("tls-min-version"),
        max_version: flags.text("tls-max-version"),
        cipher_suites: flags.list("listen-cipher-suites"),
        ..Settings::default()
    }
}

/// A duration that a flag has set. As in Go, a negative one counts as zero.
pub(crate) fn duration(flags: &Flags, name: &str) -> std::time::Duration {
    std::time::Duration::from_nanos(u64::try_from(flags.duration(name)).unwrap_or(0))
}
