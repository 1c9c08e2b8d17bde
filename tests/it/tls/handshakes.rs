//! Tests of TLS: real handshakes over loopback sockets, with certificates that the tests make.
//!
//! This file tests which connections are accepted, and what both sides are told about the others. `chains` compares
//! the rules with Go's, `files` tests the certificate files, `names` tests unusual names of hosts, `programs` uses the
//! certificates and servers of other programs, and `resumption` tests session tickets.

mod chains;
mod files;
mod names;
mod programs;
mod resumption;

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_host::net::stream::Stream;
use lockstep_host::net::tls::{
    Certificate, Client, ClientSettings, Protocol, Reload, Server, ServerSettings, Settings, TlsStream,
};
use proptest::prelude::*;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P521_SHA512, SanType, date_time_ymd,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};

use crate::util::certificates::{Authority, named, named_ca, write};
use crate::util::soak;

/// A server whose clients need a certificate, which may be used from any address.
fn server(common: Settings) -> ServerSettings {
    ServerSettings { common, client_cert_auth: true, skip_client_san_verification: true }
}

fn client(common: Settings) -> ClientSettings {
    ClientSettings { common, ..ClientSettings::default() }
}

type Met = (Result<TlsStream, String>, Result<TlsStream, String>);

/// Connects a client and a server, and sends one byte to the client. Returns what each side gets: a connection or an
/// error.
async fn meet(server: &Server, client: &Client) -> Met {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address");
    let accept = async {
        let (socket, _) = listener.accept().await.expect("a client");
        let mut stream = server.accept(Stream::Tcp(socket)).await.map_err(|error| error.to_string())?;
        stream.write_all(b"x").await.expect("the client reads");
        stream.flush().await.expect("the client reads");
        Ok(stream)
    };
    let connect = async {
        let socket = TcpStream::connect(address).await.expect("a server");
        let stream = client.connect(Stream::Tcp(socket), "localhost", Protocol::Http2).await;
        let mut stream = stream.map_err(|error| error.to_string())?;
        // With TLS 1.3, a client learns only now that the server refuses its certificate.
        stream.read_exact(&mut [0]).await.map_err(|error| error.to_string())?;
        Ok(stream)
    };
    tokio::join!(accept, connect)
}

/// Connects with these settings, and returns the errors of server and client. They are empty if both succeed.
async fn errors(server: ServerSettings, client: ClientSettings) -> (String, String) {
    let server = Server::new(server).expect("the server's files are good");
    let client = Client::new(client).expect("the client's files are good");
    let met = meet(&server, &client).await;
    (met.0.err().unwrap_or_default(), met.1.err().unwrap_or_default())
}

/// Checks that each error contains its expected part. An empty part means that there must be no error.
#[track_caller]
fn expect(case: &str, found: (String, String), expected: (&str, &str)) {
    for (side, found, expected) in [("server", found.0, expected.0), ("client", found.1, expected.1)] {
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{case}: the {side}: {found:?}");
    }
}

#[tokio::test]
async fn a_connection_knows_its_protocol_and_the_certificate_of_the_other_side() {
    let authority = Authority::new();
    let server = Server::new(server(authority.issue("server", &["localhost"]))).unwrap();
    let alice = authority.issue_with("alice", &["a.example", "10.0.0.1", "::1"], |params| {
        params.subject_alt_names.push(SanType::URI("spiffe://example/a".try_into().unwrap()));
        params.serial_number = Some(vec![0, 200, 7].into());
        params.not_after = date_time_ymd(2100, 1, 1);
    });
    let client = Client::new(client(alice)).unwrap();
    let (accepted, connected) = meet(&server, &client).await;
    let (accepted, connected) = (accepted.unwrap(), connected.unwrap());
    let certificate = accepted.peer_certificate().expect("alice's certificate");
    assert_eq!(certificate.common_name, "alice");
    assert_eq!(certificate.dns_names, ["a.example"]);
    assert_eq!(certificate.ip_addresses, ["10.0.0.1", "::1"].map(|ip| ip.parse::<IpAddr>().unwrap()));
    assert_eq!(certificate.uris, ["spiffe://example/a"]);
    assert_eq!((certificate.serial_text().as_str(), certificate.not_after_s), ("c807", 4_102_444_800));
    assert_eq!(connected.peer_certificate().expect("the server's certificate").common_name, "server");
    assert_eq!((accepted.protocol(), connected.protocol()), (Some(Protocol::Http2), Some(Protocol::Http2)));
    assert!(matches!(accepted.socket(), Stream::Tcp(_)));

    // The stream can be a variant of `Stream`.
    fn is_stream<T: AsyncRead + AsyncWrite + Unpin + Send + std::fmt::Debug + 'static>(_: T) {}
    is_stream(accepted);
}

/// A client without ALPN gets a connection without a protocol; one that knows neither HTTP/1 nor HTTP/2 gets none.
#[tokio::test]
async fn alpn_is_optional() {
    let authority = Authority::new();
    let settings = ServerSettings {
        common: Settings { trusted_ca_file: String::new(), ..authority.issue("server", &["localhost"]) },
        ..ServerSettings::default()
    };
    let server = Server::new(settings).unwrap();
    type Agreed = Result<Option<Protocol>, &'static str>;
    let cases: [(&[&str], Agreed); 4] = [
        (&[], Ok(None)),
        (&["http/1.1"], Ok(Some(Protocol::Http1))),
        (&["http/1.1", "h2"], Ok(Some(Protocol::Http2))),
        (&["grpc-exp"], Err("tls: client requested unsupported application protocols")),
    ];
    for (offered, expected) in cases {
        let mut config = rustls_client(&authority, rustls::ALL_VERSIONS);
        config.alpn_protocols = offered.iter().map(|id| id.as_bytes().to_vec()).collect();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let connect = connector.connect("localhost".try_into().unwrap(), socket);
        let accept = server.accept(Stream::Tcp(listener.accept().await.unwrap().0));
        let (accepted, _connected) = tokio::join!(accept, connect);
        match (accepted, expected) {
            (Ok(stream), expected) => assert_eq!(Ok(stream.protocol()), expected, "{offered:?}"),
            (Err(error), expected) => {
                assert!(error.to_string().starts_with(expected.expect_err("an error")), "{offered:?}: {error}");
            }
        }
    }
}

/// A client that uses rustls without the settings of Lockstep.
fn rustls_client(
    authority: &Authority,
    versions: &[&'static rustls::SupportedProtocolVersion],
) -> rustls::ClientConfig {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.ca.der().clone()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_protocol_versions(versions);
    config.unwrap().with_root_certificates(roots).with_no_client_auth()
}

#[tokio::test]
async fn certificates_of_strangers_are_refused() {
    const UNKNOWN: &str = "tls: failed to verify certificate: x509: certificate signed by unknown authority";
    const DATES: &str = "x509: certificate has expired or is not yet valid: current time";
    let (ours, other) = (Authority::new(), Authority::new());
    let different = Authority::with(|params| *params = named_ca("another CA"));
    let host = &["localhost"];
    let good = || ours.issue("good", host);
    let trusting = |authority: &Authority, settings: Settings| Settings {
        trusted_ca_file: authority.dir.path().join("ca.pem").to_string_lossy().into_owned(),
        ..settings
    };
    let expired = |params: &mut CertificateParams| params.not_after = date_time_ymd(2020, 1, 1);
    let early = |params: &mut CertificateParams| params.not_before = date_time_ymd(3000, 1, 1);
    let purpose = |purpose| move |params: &mut CertificateParams| params.extended_key_usages = vec![purpose];
    let no_certificate = Settings { cert_file: String::new(), key_file: String::new(), ..good() };

    // The settings of server and client, and the error on each side.
    let cases = [
        ("good", good(), good(), ("", "")),
        (
            "no certificate",
            good(),
            no_certificate,
            ("tls: client didn't provide a certificate", "remote error: tls: certificate required"),
        ),
        (
            "client of another CA",
            good(),
            trusting(&ours, different.issue("stranger", host)),
            (UNKNOWN, "remote error: tls: unknown certificate authority"),
        ),
        (
            "server of another CA",
            good(),
            trusting(&different, good()),
            ("remote error: tls: unknown certificate authority", UNKNOWN),
        ),
        (
            "server of another CA with the same name",
            good(),
            trusting(&other, good()),
            ("remote error: tls: ", "the trusted CA has the right name, but another key"),
        ),
        (
            "expired server",
            ours.issue_with("expired", host, expired),
            good(),
            ("remote error: tls: expired certificate", "is after 2020-01-01T00:00:00Z"),
        ),
        (
            "expired client",
            good(),
            ours.issue_with("late", host, expired),
            (DATES, "remote error: tls: expired certificate"),
        ),
        (
            "early server",
            ours.issue_with("early", host, early),
            good(),
            ("remote error: tls: expired certificate", "is before 3000-01-01T00:00:00Z"),
        ),
        (
            "another host",
            ours.issue("elsewhere", &["a.example", "10.0.0.1"]),
            good(),
            ("remote error: tls: bad certificate", "x509: certificate is valid for a.example, not localhost"),
        ),
        (
            "no host",
            ours.issue("localhost", &[]),
            good(),
            (
                "remote error: tls: bad certificate",
                "certificate is not valid for any names, but wanted to match localhost",
            ),
        ),
        (
            "client with a certificate for servers",
            good(),
            ours.issue_with("for-servers", host, purpose(ExtendedKeyUsagePurpose::ServerAuth)),
            ("it does not allow client authentication", "remote error: tls: unsupported certificate"),
        ),
        (
            "server with a certificate for clients",
            ours.issue_with("for-clients", host, purpose(ExtendedKeyUsagePurpose::ClientAuth)),
            good(),
            ("remote error: tls: unsupported certificate", "it does not allow server authentication"),
        ),
        (
            "server with a certificate that is marked as a CA",
            ours.issue_with("ca-2", host, |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)),
            good(),
            ("", ""),
        ),
    ];
    for (case, server_files, client_files, expected) in cases {
        expect(case, errors(server(server_files), client(client_files)).await, expected);
    }
}

#[tokio::test]
async fn an_expired_ca_is_not_trusted() {
    let expired = Authority::with(|params| params.not_after = date_time_ymd(2020, 1, 1));
    let valid = Authority::with(|params| *params = named_ca("valid CA"));
    let both = format!("{}{}", expired.ca.pem(), valid.ca.pem());
    let trusted_ca_file = valid.write("both.pem", both);
    let with_both = |settings| Settings { trusted_ca_file: trusted_ca_file.clone(), ..settings };
    let good = || with_both(valid.issue("good", &["localhost"]));
    let bad = || with_both(expired.issue("bad", &["localhost"]));
    expect("valid", errors(server(good()), client(good())).await, ("", ""));
    let why = "the certificate of its CA is not valid now";
    let alert = "remote error: tls: expired certificate";
    expect("client", errors(server(good()), client(bad())).await, (why, alert));
    expect("server", errors(server(bad()), client(good())).await, (alert, why));
}

/// `openssl req -x509` and etcd's `--auto-tls` make certificates of servers that claim to be CAs.
#[tokio::test]
async fn a_self_signed_certificate_is_accepted_if_it_is_itself_trusted() {
    let dir = tempfile::tempdir().unwrap();
    let make = |name: &str, change: &dyn Fn(&mut CertificateParams)| {
        let mut params = named("self-signed", &["localhost"]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512).unwrap();
        let cert_file = write(dir.path(), &format!("{name}.pem"), params.self_signed(&key).unwrap().pem());
        let key_file = write(dir.path(), &format!("{name}-key.pem"), key.serialize_pem());
        Settings { cert_file, key_file, ..Settings::default() }
    };
    let good = make("good", &|_| ());
    let trusting =
        |settings: &Settings| client(Settings { trusted_ca_file: settings.cert_file.clone(), ..Settings::default() });
    let plain = |common: &Settings| ServerSettings { common: common.clone(), ..ServerSettings::default() };
    expect("itself", errors(plain(&good), trusting(&good)).await, ("", ""));

    // The same name is not enough: it must be the same certificate.
    let imitation = make("imitation", &|_| ());
    let found = errors(plain(&imitation), trusting(&good)).await;
    expect("imitation", found, ("remote error: tls: ", "has the right name, but another key"));
    let expired = make("expired", &|params| params.not_after = date_time_ymd(2020, 1, 1));
    let found = errors(plain(&expired), trusting(&expired)).await;
    expect("expired", found, ("remote error: tls: expired certificate", "is after 2020-01-01T00:00:00Z"));
    let elsewhere =
        make("elsewhere", &|params| params.subject_alt_names = named("x", &["a.example"]).subject_alt_names);
    let found = errors(plain(&elsewhere), trusting(&elsewhere)).await;
    expect("elsewhere", found, ("remote error: tls: bad certificate", "valid for a.example, not localhost"));
    let for_clients =
        make("for-clients", &|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]);
    let found = errors(plain(&for_clients), trusting(&for_clients)).await;
    expect("purpose", found, ("remote error: tls: unsupported certificate", "incompatible key usage"));

    // The same rule holds for certificates of clients.
    let trusted = Settings { trusted_ca_file: good.cert_file.clone(), ..good.clone() };
    expect("as client", errors(server(trusted.clone()), client(trusted.clone())).await, ("", ""));
    let found =
        errors(server(trusted), client(Settings { trusted_ca_file: good.cert_file.clone(), ..imitation })).await;
    expect("imitated client", found, ("has the right name, but another key", "remote error: tls: error decrypting"));
}

#[tokio::test]
async fn names_can_be_restricted() {
    let authority = Authority::new();
    let issue = |name: &str| {
        authority.issue_with(name, &["localhost", "*.b.example", "10.0.0.1"], |params| {
            params.subject_alt_names.push(SanType::URI("spiffe://example/etcd".try_into().unwrap()));
        })
    };
    // Allowed common names, allowed hosts, and whether this certificate is accepted.
    let cases: [(&[&str], &[&str], bool); 16] = [
        (&[], &[], true),
        (&["carol", "alice"], &[], true),
        (&["carol"], &[], false),
        (&["Alice"], &[], false),
        (&[""], &[], false),
        (&[], &["other.example", "a.b.example"], true),
        (&[], &["b.example"], false),
        (&[], &["A.b.example."], true),
        (&[], &["*.b.example"], true),
        (&[], &["*.example", "a b"], false),
        (&[], &["10.0.0.1"], true),
        (&[], &["[10.0.0.1]"], true),
        (&[], &["::ffff:10.0.0.1"], true),
        (&[], &["10.0.0.2"], false),
        (&[], &["spiffe://example/etcd"], true),
        (&[], &["spiffe://example/etcd/2"], false),
    ];
    for (common_names, hosts, is_allowed) in cases {
        let texts = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>();
        let restricted = Settings {
            allowed_common_names: texts(common_names),
            allowed_hostnames: texts(hosts),
            ..issue("restricted")
        };
        let case = format!("{common_names:?} {hosts:?}");
        let why = "client certificate authentication failed: neither the common name \"alice\"";
        let alert = "remote error: tls: unknown certificate";
        let expected = if is_allowed { ("", "") } else { (why, alert) };
        expect(&case, errors(server(restricted.clone()), client(issue("alice"))).await, expected);
        // Between members, both sides check the names.
        expect(&case, errors(server(issue("alice")), client(restricted)).await, (expected.1, expected.0));
    }
    let both = Settings {
        allowed_common_names: vec!["a".to_owned(), "b".to_owned()],
        allowed_hostnames: vec!["c".to_owned()],
        ..issue("both")
    };
    let error = Server::new(server(both)).unwrap_err();
    assert_eq!(error, r#"AllowedCNs and AllowedHostnames are mutually exclusive (cns=["a" "b"], hostnames=["c"])"#);
    let malformed = Settings { allowed_hostnames: vec!["a b".to_owned()], ..issue("malformed") };
    assert!(Server::new(server(malformed)).unwrap().warnings()[0].contains("\"a b\""));
}

/// The server refuses a certificate before it has read the rest of the client's message. The client must still learn
/// the reason, whatever the length of its message.
#[tokio::test]
async fn refused_clients_learn_why() {
    let (authority, other) = (Authority::new(), Authority::with(|params| *params = named_ca("other CA")));
    let good = authority.issue("good", &["localhost"]);
    let stranger = other.issue("stranger", &["localhost"]);
    let mut chain = std::fs::read_to_string(&stranger.cert_file).unwrap();
    for _ in 0..24 {
        chain.push_str(&other.ca.pem());
        let long = Settings {
            cert_file: other.write("long.pem", &chain),
            trusted_ca_file: good.trusted_ca_file.clone(),
            ..stranger.clone()
        };
        let found = errors(server(good.clone()), client(long)).await;
        let expected = ("certificate signed by unknown authority", "remote error: tls: unknown certificate authority");
        expect(&format!("{} bytes", chain.len()), found, expected);
    }
}

/// etcd's rule for members. All clients of this test have the address 127.0.0.1.
#[tokio::test]
async fn the_address_of_a_client_must_be_in_its_certificate() {
    let authority = Authority::new();
    // A number as a DNS name is resolved without asking anybody.
    let elsewhere = SanType::DnsName("10.0.0.1".try_into().unwrap());
    let cases: [(&str, &[&str], &[&SanType], &str); 7] = [
        ("none", &[], &[], ""),
        ("address", &["127.0.0.1"], &[], ""),
        ("name", &["localhost"], &[], ""),
        ("one-of-several", &["10.0.0.2", "localhost"], &[&elsewhere], ""),
        ("other-address", &["10.0.0.2"], &[], "x509: certificate is valid for 10.0.0.2, not 127.0.0.1"),
        ("other-name", &[], &[&elsewhere], r#"tls: "127.0.0.1" does not match any of DNSNames ["10.0.0.1"]"#),
        ("wildcard", &["*.a.example"], &[], r#"tls: "127.0.0.1" does not match any of DNSNames ["*.a.example"]"#),
    ];
    for (name, hosts, more, expected) in cases {
        let files = authority.issue_with(name, hosts, |params| {
            params.subject_alt_names.extend(more.iter().map(|name| (*name).clone()));
        });
        for is_skipped in [false, true] {
            let common = authority.issue("server", &["localhost"]);
            let settings = ServerSettings { skip_client_san_verification: is_skipped, ..server(common) };
            let (found, _) = errors(settings, client(files.clone())).await;
            assert_eq!(found, if is_skipped { "" } else { expected }, "{name}");
        }
    }
}

/// In etcd, one of two kinds of listeners ignored the list of revoked certificates. Here every server has the check in
/// its handshake, so no kind of listener can leave it out.
#[tokio::test]
async fn cve_2026_59818_revoked_certificates_are_refused_by_every_listener() {
    let (authority, other) = (Authority::new(), Authority::with(|params| *params = named_ca("other CA")));
    let issue = |name: &str, serial: u64| {
        authority.issue_with(name, &["localhost"], |params| params.serial_number = Some(serial.into()))
    };
    let list = authority.revoke(&[7, 300], 2100);
    let lists = [
        ("PEM", list.pem().unwrap().into_bytes()),
        ("DER, as for etcd", list.der().to_vec()),
        ("two lists", [authority.revoke(&[1], 2100).pem().unwrap(), list.pem().unwrap()].concat().into_bytes()),
        // A list that should have been replaced still holds, and so does one of another CA.
        ("expired", authority.revoke(&[7, 300], 2021).der().to_vec()),
        ("of another CA", other.revoke(&[7, 300], 2100).der().to_vec()),
    ];
    let revoked = ("certificate revoked: the CRL file has its serial number", "remote error: tls: revoked certificate");
    for (case, list) in lists {
        let crl_file = authority.write("crl", list);
        for max_version in ["TLS1.2", "TLS1.3"] {
            let restricted = |serial: u64| Settings {
                crl_file: crl_file.clone(),
                max_version: max_version.to_owned(),
                ..issue("restricted", serial)
            };
            let case = format!("{case}, {max_version}");
            expect(&case, errors(server(restricted(2)), client(issue("good", 8))).await, ("", ""));
            expect(&case, errors(server(restricted(2)), client(issue("bad", 7))).await, revoked);
            expect(&case, errors(server(restricted(2)), client(issue("bad", 300))).await, revoked);
            // A member does not connect to a revoked server either.
            expect(&case, errors(server(issue("bad", 7)), client(restricted(2))).await, (revoked.1, revoked.0));
        }
        let server = Server::new(server(Settings { crl_file, ..issue("server", 2) })).unwrap();
        assert_eq!(server.warnings().iter().any(|warning| warning.contains("2021-01-01")), case == "expired");
    }
}

/// Neither a silent client nor a silent server can keep the other side waiting.
#[tokio::test]
async fn cve_2026_73500_handshakes_have_a_deadline() {
    let authority = Authority::new();
    let handshake_timeout = Duration::from_millis(200);
    let common = Settings { handshake_timeout, ..authority.issue("both", &["localhost"]) };
    assert_eq!(Settings::default().handshake_timeout, Duration::from_secs(10));
    let server = Server::new(server(common.clone())).unwrap();
    let client = Client::new(client(common)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // The second client begins a handshake and does not continue it: a record of 512 bytes, of which one arrives.
    for beginning in [&b""[..], &[22, 3, 1, 2, 0, 1]] {
        let mut silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        silent.write_all(beginning).await.unwrap();
        let started = Instant::now();
        let error = server.accept(Stream::Tcp(listener.accept().await.unwrap().0)).await.unwrap_err();
        assert_eq!((error.kind(), error.to_string().as_str()), LATE);
        assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
        // The server has closed the connection.
        let read = silent.read(&mut [0]).await;
        assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    }
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let error = client.connect(Stream::Tcp(socket), "localhost", Protocol::Http1).await.unwrap_err();
    assert_eq!((error.kind(), error.to_string().as_str()), LATE);
}

const LATE: (ErrorKind, &str) = (ErrorKind::TimedOut, "tls: the handshake took longer than 200ms");

#[tokio::test]
async fn a_side_without_tls_is_recognized() {
    let authority = Authority::new();
    let common = authority.issue("both", &["localhost"]);
    let server = Server::new(server(common.clone())).unwrap();
    let client = Client::new(client(common)).unwrap();
    let no_tls = "tls: first record does not look like a TLS handshake: the other side does not use TLS";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    for request in ["GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
        let mut plain = TcpStream::connect(address).await.unwrap();
        let ask = async {
            plain.write_all(request.as_bytes()).await.unwrap();
            let mut answer = String::new();
            plain.read_to_string(&mut answer).await.unwrap();
            drop(plain);
            answer
        };
        let (socket, _) = listener.accept().await.unwrap();
        let (accepted, answer) = tokio::join!(server.accept(Stream::Tcp(socket)), ask);
        assert_eq!(accepted.unwrap_err().to_string(), no_tls);
        assert!(answer.starts_with("HTTP/1.0 400 Bad Request\r\n"), "{answer}");
        assert!(answer.ends_with("\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"), "{answer}");
    }

    let answer_plainly = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        let _ = socket.read(&mut [0; 4096]).await.unwrap();
        socket.write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n").await.unwrap();
    };
    let socket = TcpStream::connect(address).await.unwrap();
    let (_, connected) =
        tokio::join!(answer_plainly, client.connect(Stream::Tcp(socket), "localhost", Protocol::Http1));
    assert_eq!(connected.unwrap_err().to_string(), no_tls);

    // A health check of a load balancer: etcd logs this error only at the level "debug".
    drop(TcpStream::connect(address).await.unwrap());
    let error = server.accept(Stream::Tcp(listener.accept().await.unwrap().0)).await.unwrap_err();
    assert_eq!((error.kind(), error.to_string().as_str()), (ErrorKind::UnexpectedEof, "EOF"));
}

#[tokio::test]
async fn versions_and_cipher_suites_can_be_chosen() {
    const AES: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    const CHACHA: &str = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
    const WEAK: &str = "TLS_RSA_WITH_AES_128_CBC_SHA";
    let authority = Authority::new();
    let choose = |min: &str, max: &str, suites: &[&str]| Settings {
        min_version: min.to_owned(),
        max_version: max.to_owned(),
        cipher_suites: suites.iter().map(|suite| suite.to_string()).collect(),
        ..authority.issue("both", &["localhost"])
    };
    let no_version =
        ("tls: client offered only unsupported versions", "remote error: tls: protocol version not supported");
    let no_suite = ("tls: no cipher suite supported by both client and server", "remote error: tls: handshake failure");
    for (server_choice, client_choice, expected) in [
        (choose("", "TLS1.2", &[]), choose("TLS1.2", "", &[]), ("", "")),
        (choose("TLS1.3", "", &[]), choose("", "TLS1.3", &[]), ("", "")),
        (choose("TLS1.3", "", &[]), choose("", "TLS1.2", &[]), no_version),
        (choose("", "TLS1.2", &[]), choose("TLS1.3", "", &[]), no_version),
        (choose("", "TLS1.2", &[AES]), choose("", "", &[AES, CHACHA]), ("", "")),
        (choose("", "TLS1.2", &[AES, WEAK]), choose("", "", &[CHACHA]), no_suite),
        // As in Go, the list does not concern TLS 1.3.
        (choose("", "", &[AES]), choose("", "", &[CHACHA]), ("", "")),
    ] {
        let case = format!("{server_choice:?} {client_choice:?}");
        expect(&case, errors(server(server_choice), client(client_choice)).await, expected);
    }
    let warnings = Server::new(server(choose("", "", &[AES, WEAK]))).unwrap().warnings();
    assert_eq!(warnings, [format!("weak cipher suites are not supported and will not be used: {WEAK}")]);
    for (settings, expected) in [
        (choose("TLS1.1", "", &[]), r#"unexpected TLS version "TLS1.1" (must be one of: TLS1.2, TLS1.3)"#),
        (choose("TLS1.3", "TLS1.2", &[]), "min version (TLS1.3) is greater than max version (TLS1.2)"),
        (choose("TLS1.3", "", &[AES]), "cipher suites cannot be configured when only TLS1.3 is enabled"),
        (choose("", "", &["NONSENSE"]), r#"unexpected TLS cipher suite "NONSENSE""#),
        (
            choose("", "", &[WEAK]),
            "weak cipher suites are not supported: TLS_RSA_WITH_AES_128_CBC_SHA; choose from TLS_",
        ),
    ] {
        let error = Server::new(server(settings)).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[tokio::test]
async fn clients_can_expect_another_name_or_none() {
    let authority = Authority::new();
    let stranger = Authority::new();
    let server = || server(authority.issue("server", &["etcd.example", "::1"]));
    let files = || authority.issue("client", &[]);
    let named = |name: &str| ClientSettings { server_name: name.to_owned(), ..client(files()) };
    expect("name", errors(server(), named("etcd.example")).await, ("", ""));
    expect("address", errors(server(), named("[::1]")).await, ("", ""));
    let other = ("remote error: tls: bad certificate", "is valid for etcd.example, not other.example");
    expect("other name", errors(server(), named("other.example")).await, other);
    let (socket, _other_end) = UnixStream::pair().unwrap();
    let malformed = Client::new(named("a b")).unwrap();
    let error = malformed.connect(Stream::Unix(socket), "localhost", Protocol::Http2).await.unwrap_err();
    assert_eq!(error.to_string(), r#"tls: "a b" is neither a host name nor an IP address"#);

    let mut insecure = client(Settings { trusted_ca_file: stranger.issue("x", &[]).trusted_ca_file, ..files() });
    insecure.insecure_skip_tls_verify = true;
    expect("insecure", errors(server(), insecure.clone()).await, ("", ""));
    insecure.common.allowed_common_names = vec!["server".to_owned()];
    let warnings = Client::new(insecure).unwrap().warnings();
    assert!(warnings[0].starts_with("the list of allowed common names has no effect"), "{warnings:?}");
}

#[tokio::test]
async fn unix_sockets_can_be_encrypted() {
    let authority = Authority::new();
    let common = authority.issue("both", &["localhost"]);
    // A Unix socket has no address that could be compared with the certificate.
    let server = Server::new(ServerSettings { skip_client_san_verification: false, ..server(common.clone()) }).unwrap();
    let client = Client::new(client(common)).unwrap();
    let (near, far) = UnixStream::pair().unwrap();
    let (accepted, connected) = tokio::join!(
        server.accept(Stream::Unix(near)),
        client.connect(Stream::Unix(far), "localhost", Protocol::Http1)
    );
    let (mut accepted, mut connected) = (accepted.unwrap(), connected.unwrap());
    let text = vec![7; 100_000];
    let send = async {
        connected.write_all(&text).await.unwrap();
        connected.shutdown().await.unwrap();
    };
    let mut received = Vec::new();
    let (_, read) = tokio::join!(send, accepted.read_to_end(&mut received));
    assert_eq!((read.unwrap(), received), (text.len(), text));
}

#[tokio::test]
async fn restrictions_need_a_trusted_ca() {
    let authority = Authority::new();
    let common = Settings { trusted_ca_file: String::new(), ..authority.issue("server", &["localhost"]) };
    let error = Server::new(server(common.clone())).unwrap_err();
    assert!(error.starts_with("clients need a certificate, but there is no file of trusted CAs"), "{error}");
    let common = Settings { crl_file: authority.write("crl", authority.revoke(&[1], 2100).der()), ..common };
    let error = Server::new(ServerSettings { common, ..ServerSettings::default() }).unwrap_err();
    assert!(error.starts_with("the list of revoked certificates would have no effect"), "{error}");
    // As in etcd, a trusted CA means that clients need a certificate.
    let common = authority.issue("server", &["localhost"]);
    let anonymous = Settings { cert_file: String::new(), key_file: String::new(), ..common.clone() };
    let found = errors(ServerSettings { common, ..ServerSettings::default() }, client(anonymous)).await;
    expect("anonymous", found, ("tls: client didn't provide a certificate", "tls: certificate required"));
    let error = Server::new(ServerSettings::default()).unwrap_err();
    assert_eq!(error, "cannot listen on TLS: KeyFile and CertFile are not presented");
}

proptest! {
    #![proptest_config(soak::property(2_000, 18))]

    /// The other side's certificate is read before it is verified.
    #[test]
    fn damaged_certificates_do_no_harm(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4)
    ) {
        static GOOD: std::sync::LazyLock<Vec<u8>> = std::sync::LazyLock::new(|| {
            let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
            let mut params = named("alice", &["a.example", "10.0.0.1"]);
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            params.self_signed(&key).unwrap().der().to_vec()
        });
        let mut der = GOOD.clone();
        prop_assert_eq!(Certificate::parse(&der).unwrap().common_name, "alice");
        prop_assert!(Certificate::parse(&der[..der.len() - 1]).is_err());
        for (at, byte) in changes {
            let at = at.index(der.len());
            der[at] = byte;
        }
        if let Ok(certificate) = Certificate::parse(&der) {
            let has = |name: &String| der.windows(name.len().max(1)).any(|part| part == name.as_bytes());
            prop_assert!(certificate.dns_names.iter().all(|name| name.is_empty() || has(name)));
            prop_assert_ne!(certificate.serial.first(), Some(&0));
        }
    }
}
