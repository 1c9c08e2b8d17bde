//! The server's flags about TLS, beside a real etcd 3.7.5: both programs start with the same flags, let the same
//! clients in, and log the same reasons for refusing the others.
//!
//! This file tests who is let in. `refusals` tests values with which the server does not start, `ports` what a port
//! with TLS serves, `listeners` which requests each listener serves, and `cves` the vulnerabilities that etcd had.
//!
//! In the flags, `DIR` is the folder of [`Pki`], and `$client`, `$metrics` and so on are addresses with free ports.

mod cves;
mod gateway;
mod listeners;
mod ports;
mod refusals;
mod users;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, HOST};
use http_body_util::Full;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use lockstep_host::net::stream::Stream;
use lockstep_host::net::tls::{Certificate, Client, ClientSettings, Protocol, Settings};
use rcgen::{ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::util::certificates::{Authority, named, named_ca};
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::{self, Process, lockstepd};

/// The names of the ports of a [`Server`].
const PORTS: [&str; 5] = ["$client", "$http", "$metrics", "$peer", "$plain"];

/// The flags of every [`Server`]. A flag that is repeated later has its last value.
const LISTEN: &str = "--listen-client-urls=https://$client --advertise-client-urls=https://$client \
                      --listen-metrics-urls=https://$metrics --listen-peer-urls=https://$peer \
                      --initial-advertise-peer-urls=https://$peer --initial-cluster=default=https://$peer \
                      --data-dir=data --unsafe-no-fsync --bcrypt-cost=4 \
                      --heartbeat-interval=20 --election-timeout=200";
const CERT: &str = "--cert-file=DIR/server.pem --key-file=DIR/server-key.pem";
const PEER_CERT: &str = "--peer-cert-file=DIR/server.pem --peer-key-file=DIR/server-key.pem";

/// A folder with the files of a CA, of certificates that it has issued, and of some other certificates.
struct Pki(Authority);

impl Pki {
    fn new() -> Pki {
        let (ca, other) = (Authority::new(), Authority::with(|params| *params = named_ca("another CA")));
        let local = &["localhost", "127.0.0.1"];
        for (name, serial) in [("server", 1_u64), ("bob", 2), ("revoked", 7)] {
            ca.issue_with(name, local, |params| params.serial_number = Some(serial.into()));
        }
        ca.issue("far", &["10.1.2.3"]);
        ca.issue_with("expired", local, |params| params.not_after = date_time_ymd(2020, 1, 1));
        ca.issue_with("for-servers", local, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        });
        let stranger = other.issue("stranger", local);
        for (from, to) in [
            (stranger.cert_file, "stranger.pem"),
            (stranger.key_file, "stranger-key.pem"),
            (stranger.trusted_ca_file, "another-ca.pem"),
        ] {
            ca.write(to, std::fs::read(from).expect("a file of the other CA"));
        }
        ca.write("crl", ca.revoke(&[7], 2100).der());
        let pem = |name: &str| std::fs::read_to_string(ca.dir.path().join(name)).expect("a file of this CA");
        // What `openssl req -x509` makes: a certificate of a CA that nobody else has signed.
        let mut self_signed = named_ca("self-signed");
        self_signed.subject_alt_names = named("self-signed", local).subject_alt_names;
        let key = KeyPair::generate().expect("a key");
        let certificate = self_signed.self_signed(&key).expect("a certificate").pem();
        let text = format!("subject=CN = self-signed\n{certificate}{}{}", pem("ca.pem"), key.serialize_pem());
        ca.write("windows.pem", text.replace('\n', "\r\n"));
        Pki(ca)
    }

    fn path(&self, name: &str) -> String {
        self.0.dir.path().join(name).to_string_lossy().into_owned()
    }

    fn text(&self, text: &str) -> String {
        text.replace("$CERT", CERT)
            .replace("$PEER_CERT", PEER_CERT)
            .replace("DIR", &self.0.dir.path().to_string_lossy())
    }

    /// The settings of a client, by its certificate or by its peculiarity.
    fn client(&self, name: &str) -> ClientSettings {
        let files = |name: &str| Settings {
            cert_file: self.path(&format!("{name}.pem")),
            key_file: self.path(&format!("{name}-key.pem")),
            trusted_ca_file: self.path("ca.pem"),
            ..Settings::default()
        };
        let bob = files("bob");
        let common = match name {
            "nobody" | "trusts everybody" => Settings { cert_file: String::new(), key_file: String::new(), ..bob },
            "trusts another CA" => Settings { trusted_ca_file: self.path("another-ca.pem"), ..bob },
            "trusts the server" => Settings { trusted_ca_file: self.path("windows.pem"), ..bob },
            "TLS 1.2" => Settings { max_version: "TLS1.2".to_owned(), ..bob },
            "TLS 1.3" => Settings { min_version: "TLS1.3".to_owned(), ..bob },
            "ChaCha20" => Settings {
                max_version: "TLS1.2".to_owned(),
                cipher_suites: vec!["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256".to_owned()],
                ..bob
            },
            name => files(name),
        };
        let insecure_skip_tls_verify = name == "trusts everybody";
        ClientSettings { common, insecure_skip_tls_verify, ..ClientSettings::default() }
    }
}

/// A running server with free ports.
struct Server {
    running: Process,
    dir: TempDir,
    ports: Vec<Port>,
}

impl Server {
    /// Starts a program with [`LISTEN`] and these flags, and waits until it serves clients with TLS.
    fn start(program: &Path, pki: &Pki, flags: &str) -> Server {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let ports: Vec<Port> = PORTS.iter().map(|_| Port::reserve()).collect();
        let mut text = pki.text(&format!("{LISTEN} {flags}"));
        for (name, port) in PORTS.iter().zip(&ports) {
            text = text.replace(name, &port.address());
        }
        let words: Vec<&str> = text.split_whitespace().collect();
        let mut running = process::start(process::command(program, dir.path(), &words, &[]));
        running.line("serving client traffic securely");
        Server { running, dir, ports }
    }

    /// The address of a port in [`PORTS`], without the dollar.
    fn address(&self, name: &str) -> String {
        let at = PORTS.iter().position(|port| port[1..] == *name).expect("the name of a port");
        self.ports[at].address()
    }

    /// Requests a page that every port has. Returns whether the client is let in.
    async fn lets_in(&self, port: &str, client: ClientSettings) -> bool {
        let client = Client::new(client).expect("the client's files are good");
        let socket = TcpStream::connect(self.address(port)).await.expect("the port is open");
        let path = if port == "peer" { "/version" } else { "/health" };
        match client.connect(Stream::Tcp(socket), "127.0.0.1", Protocol::Http1).await {
            Ok(stream) => ask(stream, false, ("GET", path, "", b"")).await.is_ok_and(|(status, _)| status == 200),
            Err(_) => false,
        }
    }

    /// Checks that the server lets a client in, or refuses it and logs this reason. An empty reason: it lets it in.
    fn check(&mut self, port: &str, client: &str, pki: &Pki, reason: &str) {
        let is_in = runtime().block_on(self.lets_in(port, pki.client(client)));
        assert_eq!(is_in, reason.is_empty(), "{client:?} at the port {port:?}:\n{}", self.running.seen.join("\n"));
        if !is_in {
            let endpoint = if port == "peer" { "peer" } else { "client" };
            let line = self.running.line(&format!("rejected connection on {endpoint} endpoint"));
            let error = line["error"].as_str().expect("an error");
            assert!(error.contains(reason), "{client:?} at the port {port:?}: {error}");
        }
    }
}

/// Sends a request with the host `bad.example`. Returns the status and the type of the response.
async fn ask(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    is_http2: bool,
    (method, path, kind, body): (&str, &str, &str, &'static [u8]),
) -> hyper::Result<(u16, String)> {
    let request = Request::builder().method(method).header(CONTENT_TYPE, kind);
    let request = match is_http2 {
        true => request.uri(format!("https://bad.example{path}")),
        false => request.uri(path).header(HOST, "bad.example"),
    };
    let request = request.body(Full::new(Bytes::from_static(body))).expect("a request");
    let io = TokioIo::new(stream);
    let response = if is_http2 {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;
        tokio::spawn(connection);
        sender.send_request(request).await?
    } else {
        let (mut sender, connection) = http1::handshake(io).await?;
        tokio::spawn(connection);
        sender.send_request(request).await?
    };
    let kind = response.headers().get(CONTENT_TYPE).map(|kind| kind.to_str().expect("a text").to_owned());
    Ok((response.status().as_u16(), kind.unwrap_or_default()))
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// `lockstepd`, and the real etcd if it is installed.
fn programs() -> Vec<PathBuf> {
    [Some(lockstepd()), Etcd::V37.program("etcd")].into_iter().flatten().collect()
}

/// Checks each case with each program, all at the same time.
fn for_each_program<T: Sync>(cases: &[T], check: impl Fn(&Path, &T) + Sync) {
    let (programs, check) = (programs(), &check);
    std::thread::scope(|scope| {
        for (program, case) in programs.iter().flat_map(|program| cases.iter().map(move |case| (program, case))) {
            scope.spawn(move || check(program, case));
        }
    });
}

const NO_CERTIFICATE: &str = "tls: client didn't provide a certificate";
const UNKNOWN: &str = "tls: failed to verify certificate: x509: certificate signed by unknown authority";
const DATES: &str = "x509: certificate has expired or is not yet valid";
const PURPOSE: &str = "x509: certificate specifies an incompatible key usage";
const OTHER_ADDRESS: &str = "x509: certificate is valid for 10.1.2.3, not 127.0.0.1";
const NOT_ALLOWED: &str = "client certificate authentication failed";
const VERSION: &str = "tls: client offered only unsupported versions";
const SUITE: &str = "tls: no cipher suite supported by both client and server";

/// The clients of one port, each with the reason for which it is refused, or "" if it is let in.
type Visits = (&'static str, &'static [(&'static str, &'static str)]);

#[rustfmt::skip]
const CASES: &[(&str, &[Visits])] = &[
    // The peer port has a certificate for another host.
    ("--cert-file=DIR/windows.pem --key-file=DIR/windows.pem \
      --peer-cert-file=DIR/far.pem --peer-key-file=DIR/far-key.pem", &[
        ("client", &[("trusts the server", ""), ("trusts another CA", "remote error: tls: ")]),
        ("metrics", &[("trusts the server", "")]),
        ("peer", &[("nobody", "remote error: tls: bad certificate")]),
    ]),
    ("$CERT $PEER_CERT", &[
        ("client", &[("nobody", ""), ("stranger", ""), ("trusts another CA", "tls: unknown certificate authority")]),
        ("metrics", &[("nobody", ""), ("far", "")]),
        ("peer", &[("nobody", "")]),
    ]),
    ("$CERT --client-cert-auth --trusted-ca-file=DIR/ca.pem \
      $PEER_CERT --peer-client-cert-auth --peer-trusted-ca-file=DIR/ca.pem", &[
        ("client", &[
            ("bob", ""), ("far", ""), ("nobody", NO_CERTIFICATE), ("stranger", UNKNOWN), ("expired", DATES),
            ("for-servers", PURPOSE),
        ]),
        ("metrics", &[("bob", ""), ("far", OTHER_ADDRESS), ("nobody", NO_CERTIFICATE)]),
        ("peer", &[("bob", ""), ("far", OTHER_ADDRESS), ("nobody", NO_CERTIFICATE), ("stranger", UNKNOWN)]),
    ]),
    // A trusted CA is enough to require certificates.
    ("$CERT --trusted-ca-file=DIR/ca.pem --client-cert-allowed-hostname=etcd.example,localhost \
      $PEER_CERT --peer-trusted-ca-file=DIR/ca.pem --peer-cert-allowed-cn=alice,bob", &[
        ("client", &[("bob", ""), ("far", NOT_ALLOWED), ("nobody", NO_CERTIFICATE)]),
        ("metrics", &[("far", NOT_ALLOWED)]),
        ("peer", &[("bob", ""), ("far", NOT_ALLOWED), ("server", NOT_ALLOWED)]),
    ]),
    ("$CERT --tls-min-version=TLS1.3 \
      $PEER_CERT --peer-trusted-ca-file=DIR/ca.pem --peer-skip-client-san-verification", &[
        ("client", &[("TLS 1.3", ""), ("TLS 1.2", VERSION)]),
        ("peer", &[("TLS 1.3", ""), ("TLS 1.2", VERSION), ("far", "")]),
    ]),
    ("$CERT --tls-max-version=TLS1.2 --cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 \
      $PEER_CERT --peer-trusted-ca-file=DIR/ca.pem --peer-cert-allowed-hostname=localhost", &[
        ("client", &[("TLS 1.2", ""), ("TLS 1.3", VERSION), ("ChaCha20", SUITE)]),
        ("peer", &[("TLS 1.2", ""), ("far", NOT_ALLOWED), ("ChaCha20", SUITE)]),
    ]),
];

#[test]
fn the_same_clients_are_let_in_as_by_etcd() {
    let pki = Pki::new();
    for_each_program(CASES, |program, (flags, visits)| {
        let mut server = Server::start(program, &pki, flags);
        for (port, clients) in *visits {
            clients.iter().for_each(|(client, reason)| server.check(port, client, &pki, reason));
        }
    });
}

/// With automatic certificates, the flags for trusted CAs have no effect.
#[test]
fn automatic_certificates_are_for_everybody_and_for_the_given_time() {
    let pki = Pki::new();
    let flags = "--auto-tls --peer-auto-tls --self-signed-cert-validity=3";
    for_each_program(&[flags], |program, flags| {
        let mut server = Server::start(program, &pki, flags);
        for port in ["client", "metrics", "peer"] {
            server.check(port, "trusts everybody", &pki, "");
        }
        for port in ["client", "peer"] {
            let file = server.dir.path().join("data/fixtures").join(port).join("cert.pem");
            let der = CertificateDer::from_pem_file(file).expect("a certificate");
            let certificate = Certificate::parse(&der).expect("a good certificate");
            let days = (certificate.not_after_s - certificate.not_before_s) / 86_400;
            assert_eq!(days, 3 * 365);
            assert_eq!(certificate.hosts(), ["127.0.0.1"]);
        }
    });
}

/// The certificates of these members are for servers only. So the members need others to connect to each other.
#[test]
fn members_present_their_client_certificates() {
    let pki = Pki::new();
    let programs = programs();
    let [first, last] = [&programs[0], &programs[programs.len() - 1]];
    let peers = [Port::reserve(), Port::reserve()].map(|port| (port.address(), port));
    let cluster = format!("--initial-cluster=m0=https://{},m1=https://{}", peers[0].0, peers[1].0);
    let flags = [0, 1].map(|at| {
        let peer = &peers[at].0;
        format!(
            "$CERT --name=m{at} {cluster} --listen-peer-urls=https://{peer} \
             --initial-advertise-peer-urls=https://{peer} --heartbeat-interval=100 --election-timeout=5000 \
             --peer-cert-file=DIR/for-servers.pem --peer-key-file=DIR/for-servers-key.pem \
             --peer-client-cert-file=DIR/bob.pem --peer-client-key-file=DIR/bob-key.pem \
             --peer-trusted-ca-file=DIR/ca.pem --peer-client-cert-auth --peer-cert-allowed-cn=bob,for-servers"
        )
    });
    std::thread::scope(|scope| {
        let pki = &pki;
        let members = [(first, &flags[0]), (last, &flags[1])];
        let members = members.map(|(program, flags)| scope.spawn(move || Server::start(program, pki, flags)));
        // A member serves clients only after both have agreed on its attributes.
        let mut members = members.map(|member| member.join().expect("the members find each other"));
        members.iter_mut().for_each(|member| member.check("client", "nobody", pki, ""));
    });
}
