//! Values of flags with which the server does not start.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::config::flags::complaint;

/// What stands for `$TLS`, `$PEER_TLS` and `$PLAIN`: URLs with TLS for clients, for members, and for nobody.
const URLS: [(&str, &str); 3] = [
    ("$TLS", "--listen-client-urls=https://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0"),
    (
        "$PEER_TLS",
        "--listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=https://127.0.0.1:0 \
         --initial-advertise-peer-urls=https://127.0.0.1:1 --initial-cluster=default=https://127.0.0.1:1",
    ),
    ("$PLAIN", "--listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0"),
];
const ALWAYS: &str = "--advertise-client-urls=http://127.0.0.1:1 --heartbeat-interval=20 --election-timeout=200";

/// The beginning of `lockstepd`'s error, where it differs from etcd's.
enum Ours {
    Same,
    /// It says more than etcd's.
    Better(&'static str),
    /// etcd starts, but no client is let in, or clients are that should not be.
    Only(&'static str),
}
use Ours::{Better, Only, Same};

/// The flags, the exit code, etcd's error and ours.
type Refusal = (&'static str, i32, &'static str, Ours);

const NO_FILE: &str = "open DIR/none: no such file or directory";
const OTHER_KEY: &str = "tls: private key does not match public key";
const VALIDITY: &str = "selfSignedCertValidity is invalid,it should be greater than 0";

#[rustfmt::skip]
const REFUSALS: &[Refusal] = &[
    ("$TLS --cert-file=DIR/server.pem", 1, "KeyFile and CertFile must both be present[key: , cert: DIR/server.pem]", Same),
    ("$TLS --key-file=DIR/server-key.pem", 1, "KeyFile and CertFile must both be present[key: DIR/server-key.pem, cert: ]", Same),
    ("$TLS --cert-file=DIR/none --key-file=DIR/server-key.pem", 1, NO_FILE, Same),
    ("$TLS --cert-file=DIR/server.pem --key-file=DIR/bob-key.pem", 1, OTHER_KEY,
        Better("tls: private key does not match public key: DIR/bob-key.pem does not belong to the certificate in DIR/server.pem")),
    ("$TLS --cert-file=DIR/server.pem --key-file=DIR/encrypted.pem", 1, "tls: failed to parse private key",
        Better("DIR/encrypted.pem contains an encrypted private key: remove its passphrase with `openssl pkey -in DIR/encrypted.pem")),
    ("$TLS $CERT --trusted-ca-file=DIR/none", 1, NO_FILE, Same),
    ("$TLS $CERT --trusted-ca-file=DIR/crl", 1, "", Only("DIR/crl is in DER format: convert it with `openssl x509 -inform der")),
    ("$TLS $CERT --client-cert-auth", 1, "", Only("--client-cert-auth needs --trusted-ca-file: set it to the CA that signs the certificates of clients")),
    ("$TLS $CERT --trusted-ca-file=DIR/ca.pem --client-crl-file=DIR/none", 1, "", Only(NO_FILE)),
    ("$TLS $CERT --client-cert-file=DIR/bob.pem", 1, "ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: DIR/bob.pem]", Same),
    ("$TLS $CERT --client-key-file=DIR/bob-key.pem", 1, "ClientKeyFile and ClientCertFile must both be present or both absent: key: DIR/bob-key.pem, cert: ]", Same),
    ("$TLS $CERT --client-cert-file=DIR/none --client-key-file=DIR/none", 1, NO_FILE, Same),
    ("$TLS --auto-tls=maybe", 2, "invalid boolean value \"maybe\" for -auto-tls: parse error", Same),
    ("$TLS --auto-tls --self-signed-cert-validity=0", 1, VALIDITY, Same),
    ("$PEER_TLS", 1, "cannot listen on TLS for 127.0.0.1:", Same),
    ("$PEER_TLS --peer-cert-file=DIR/server.pem", 1, "KeyFile and CertFile must both be present[key: , cert: DIR/server.pem]", Same),
    ("$PEER_TLS --peer-cert-file=DIR/server.pem --peer-key-file=DIR/none", 1, NO_FILE, Same),
    ("$PEER_TLS $PEER_CERT --peer-trusted-ca-file=DIR/none", 1, NO_FILE, Same),
    ("$PEER_TLS $PEER_CERT --peer-client-cert-auth", 1, "", Only("--peer-client-cert-auth needs --peer-trusted-ca-file: ")),
    ("$PEER_TLS $PEER_CERT --peer-trusted-ca-file=DIR/ca.pem --peer-crl-file=DIR/none", 1, "", Only(NO_FILE)),
    ("$PEER_TLS $PEER_CERT --peer-client-cert-file=DIR/bob.pem", 1, "ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: DIR/bob.pem]", Same),
    ("$PEER_TLS $PEER_CERT --peer-client-cert-file=DIR/bob.pem --peer-client-key-file=DIR/far-key.pem", 1, OTHER_KEY,
        Better("tls: private key does not match public key: DIR/far-key.pem does not belong to the certificate in DIR/bob.pem")),
    ("$PEER_TLS $PEER_CERT --peer-trusted-ca-file=DIR/ca.pem --peer-cert-allowed-cn=a --peer-cert-allowed-hostname=b,c", 1,
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\"], hostnames=[\"b\" \"c\"])", Same),
    ("$PEER_TLS --peer-auto-tls --self-signed-cert-validity=0", 1, VALIDITY, Same),
    ("$PEER_TLS $PEER_CERT --peer-skip-client-san-verification=maybe", 2, "invalid boolean value \"maybe\" for -peer-skip-client-san-verification: parse error", Same),
    // These are checked without TLS, too.
    ("$PLAIN --peer-trusted-ca-file=DIR/none", 1, NO_FILE, Same),
    ("$PLAIN --cipher-suites=NONSENSE", 1, "unexpected TLS cipher suite \"NONSENSE\"", Same),
    ("$PLAIN --tls-min-version=TLS1.3 --cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", 1, "cipher suites cannot be configured when only TLS1.3 is enabled", Same),
    ("$PLAIN --tls-min-version=TLS1.1", 1, "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)", Same),
    ("$PLAIN --tls-max-version=1.3", 1, "unexpected TLS version \"1.3\" (must be one of: TLS1.2, TLS1.3)", Same),
    ("$TLS $CERT --cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA", 1, "http2: TLSConfig.CipherSuites is missing an HTTP/2-required AES_128_GCM_SHA256 cipher",
        Better("weak cipher suites are not supported: TLS_RSA_WITH_AES_128_CBC_SHA; choose from TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384")),
    ("$PLAIN --listen-metrics-urls=https://127.0.0.1:0", 1, "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url", Same),
];

#[test]
fn unusable_values_stop_the_start_as_in_etcd() {
    let pki = Pki::new();
    pki.0.write("encrypted.pem", "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAAA\n-----END ENCRYPTED PRIVATE KEY-----\n");
    let (ours, etcd) = (lockstepd(), Etcd::V37.program("etcd"));
    let next = AtomicUsize::new(0);
    let check = || {
        while let Some((flags, code, theirs, our_error)) = REFUSALS.get(next.fetch_add(1, Ordering::Relaxed)) {
            let text = URLS.iter().fold(flags.to_string(), |text, (name, urls)| text.replace(name, urls));
            let text = pki.text(&format!("{text} {ALWAYS}"));
            let (our_error, is_etcds) = match our_error {
                Same => (theirs, true),
                Better(error) => (error, true),
                Only(error) => (error, false),
            };
            let expected = [(Some(&ours), our_error), (etcd.as_ref().filter(|_| is_etcds), theirs)];
            for (program, error) in expected.into_iter().filter_map(|(program, error)| Some((program?, error))) {
                let found = complaint(program, &text, &[]);
                let is_right = found.0 == Some(*code) && found.1.starts_with(&pki.text(error));
                assert!(is_right, "{} {flags}: {found:?}", program.display());
            }
        }
    };
    std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(check))));
}

/// etcd reads these files only for ports with TLS.
#[test]
fn files_that_nobody_needs_may_be_missing() {
    let flags = "--listen-client-urls=http://127.0.0.1:0 --advertise-client-urls=http://127.0.0.1:1 \
                 --listen-peer-urls=http://127.0.0.1:0 --heartbeat-interval=20 --election-timeout=200 \
                 --client-cert-file=none --peer-client-cert-file=none \
                 --self-signed-cert-validity=0";
    for_each_program(&[flags], |program, flags| {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let words: Vec<&str> = flags.split_whitespace().collect();
        let mut running = process::start(process::command(program, dir.path(), &words, &[]));
        running.client_address();
    });
}
