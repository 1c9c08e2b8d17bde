//! Tests with the certificates of the real `openssl`, and with a real etcd.

use std::process::Command;

use super::*;
use crate::util::oracle::{Etcd, missing};
use crate::util::process;

/// Runs `openssl` in a folder, with arguments that contain no spaces. `None`: it is not installed, and the test is
/// skipped.
fn openssl(dir: &Path, arguments: &str) -> Option<()> {
    let Ok(output) = Command::new("openssl").args(arguments.split_whitespace()).current_dir(dir).output() else {
        missing("openssl");
        return None;
    };
    assert!(output.status.success(), "openssl {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    Some(())
}

fn plain(dir: &Path, cert: &str, key: &str) -> ServerSettings {
    let path = |name: &str| dir.join(name).to_string_lossy().into_owned();
    let common = Settings { cert_file: path(cert), key_file: path(key), ..Settings::default() };
    ServerSettings { common, ..ServerSettings::default() }
}

/// The short way to a certificate, with each kind of key and each format that `openssl` has for it.
#[tokio::test]
async fn self_signed_certificates_of_openssl_work_with_every_kind_of_key() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let keys = [
        ("rsa", "genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048"),
        ("p256", "ecparam -name prime256v1 -genkey"),
        ("p521", "ecparam -name secp521r1 -genkey"),
        ("ed25519", "genpkey -algorithm ED25519"),
    ];
    for (kind, generate) in keys {
        if openssl(dir, &format!("{generate} -out {kind}.key")).is_none() {
            return;
        }
        openssl(
            dir,
            &format!(
                "req -x509 -key {kind}.key -subj /CN=x -days 9 -addext subjectAltName=DNS:localhost -out {kind}.crt"
            ),
        );
        openssl(dir, &format!("pkcs8 -topk8 -nocrypt -in {kind}.key -out {kind}.pkcs8"));
        let mut formats = vec!["key", "pkcs8"];
        if kind != "ed25519" {
            // PKCS#1 for RSA and SEC1 for the others. `ecparam` has also written the name of the curve before the key.
            openssl(dir, &format!("pkey -traditional -in {kind}.key -out {kind}.old"));
            formats.push("old");
        }
        let trusted_ca_file = dir.join(format!("{kind}.crt")).to_string_lossy().into_owned();
        let trusting = client(Settings { trusted_ca_file, ..Settings::default() });
        for format in formats {
            let settings = plain(dir, &format!("{kind}.crt"), &format!("{kind}.{format}"));
            expect(&format!("{kind}.{format}"), errors(settings, trusting.clone()).await, ("", ""));
            // Programs that are written in Go label their keys as they like.
            let key = pem::parse_many(std::fs::read(dir.join(format!("{kind}.{format}"))).unwrap()).unwrap().pop();
            for label in ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "ED25519 PRIVATE KEY"] {
                let mut block = pem::Pem::new(label, key.as_ref().unwrap().contents());
                block.headers_mut().add("Comment", "made by hand").unwrap();
                write(dir, "labelled.key", pem::encode(&block));
                let found = errors(plain(dir, &format!("{kind}.crt"), "labelled.key"), trusting.clone()).await;
                expect(&format!("{kind}.{format} as {label}"), found, ("", ""));
            }
        }
    }
    let text = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap();
    assert!(text("rsa.old").starts_with("-----BEGIN RSA PRIVATE KEY-----"));
    assert!(text("p256.key").starts_with("-----BEGIN EC PARAMETERS-----"));

    // Keys that cannot be used.
    openssl(dir, "pkcs8 -topk8 -passout pass:x -in rsa.key -out encrypted.pkcs8");
    openssl(dir, "pkey -traditional -aes128 -passout pass:x -in rsa.key -out encrypted.old");
    openssl(dir, "pkey -in rsa.key -outform der -out rsa.der");
    openssl(dir, "pkcs12 -export -passout pass:x -inkey rsa.key -in rsa.crt -out rsa.p12");
    openssl(dir, "genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:1024 -out small.key");
    for (key, expected) in [
        ("encrypted.pkcs8", "contains an encrypted private key: remove its passphrase with `openssl pkey -in"),
        ("encrypted.old", "contains an encrypted private key: remove its passphrase with `openssl pkey -in"),
        ("rsa.der", "is in DER format: convert it with `openssl pkey -inform der -in"),
        ("rsa.p12", "is in PKCS#12 format: convert it with `openssl pkcs12 -in"),
        ("small.key", "tls: failed to parse private key: it must be an RSA key of 2048 to 8192 bits"),
    ] {
        let error = Server::new(plain(dir, "rsa.crt", key)).unwrap_err();
        assert!(error.contains(expected), "{key}: {error}");
    }
    // The way out that these errors name.
    openssl(dir, "pkey -passin pass:x -in encrypted.old -out decrypted.key");
    openssl(dir, "pkey -inform der -in rsa.der -out converted.key");
    openssl(dir, "pkcs12 -passin pass:x -in rsa.p12 -nodes -out converted.pem");
    for (cert, key) in [("rsa.crt", "decrypted.key"), ("rsa.crt", "converted.key"), ("converted.pem", "converted.pem")]
    {
        Server::new(plain(dir, cert, key)).unwrap();
    }
}

/// `openssl x509 -req` without an extension makes certificates of the old version 1.
#[tokio::test]
async fn certificates_of_version_1_are_accepted() {
    let authority = Authority::new();
    let dir = authority.dir.path();
    let good = authority.issue("server", &["localhost"]);
    if openssl(dir, "req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt").is_none() {
        return;
    }
    openssl(dir, "req -newkey rsa:2048 -nodes -subj /CN=root -keyout root.key -out root.csr");
    openssl(dir, "x509 -req -in root.csr -CA ca.crt -CAkey ca.key -set_serial 1 -out root.crt");
    let path = |name: &str| dir.join(name).to_string_lossy().into_owned();
    let old = Settings { cert_file: path("root.crt"), key_file: path("root.key"), ..good.clone() };
    let common = Settings { trusted_ca_file: path("ca.crt"), ..good };
    assert_eq!(Client::new(client(old.clone())).unwrap().warnings(), [""; 0]);
    expect("version 1", errors(server(common.clone()), client(old.clone())).await, ("", ""));
    // Newer releases of openssl add extensions by themselves.
    let is_old = lockstep_host::net::tls::Details::read(&old.cert_file).unwrap()[0].certificate.version == 1;
    let warnings = Server::new(server(Settings { trusted_ca_file: old.cert_file, ..common })).unwrap().warnings();
    assert_eq!(warnings.iter().any(|it| it.contains("can sign certificates with any name")), is_old, "{warnings:?}");
}

/// Old CAs sign with algorithms or keys that are not secure any more.
#[tokio::test]
async fn weak_signatures_are_refused_with_a_clear_error() {
    let authority = Authority::new();
    let dir = authority.dir.path();
    let good = authority.issue("server", &["localhost"]);
    std::fs::write(dir.join("names"), "subjectAltName=DNS:localhost").unwrap();
    for (bits, digest, expected) in [
        (2048, "sha256", ""),
        (2048, "sha1", "x509: cannot verify signature: insecure algorithm SHA1-RSA: issue the certificate \"x\" again"),
        (1024, "sha256", "\"ca\" has a key that is too short or not supported (RSA, 1024 bits)"),
    ] {
        if openssl(dir, &format!("req -x509 -newkey rsa:{bits} -nodes -subj /CN=ca -keyout ca.key -out ca.crt"))
            .is_none()
        {
            return;
        }
        openssl(dir, "req -newkey rsa:2048 -nodes -subj /CN=x -keyout x.key -out x.csr");
        let sign = "x509 -req -in x.csr -CA ca.crt -CAkey ca.key -set_serial 1 -extfile names -out x.crt";
        openssl(dir, &format!("{sign} -{digest}"));
        let path = |name: &str| dir.join(name).to_string_lossy().into_owned();
        let weak = Settings { cert_file: path("x.crt"), key_file: path("x.key"), ..good.clone() };
        let trusting = Settings { trusted_ca_file: path("ca.crt"), ..good.clone() };
        let alert = if expected.is_empty() { "" } else { "remote error: tls: unknown certificate" };
        expect(digest, errors(server(trusting), client(weak)).await, (expected, alert));
    }
}

/// A real etcd with `--auto-tls`, whose key is on the curve P-521.
#[tokio::test]
async fn clients_can_connect_to_a_real_etcd_with_auto_tls() {
    let Some(etcd) = Etcd::V37.program("etcd") else { return };
    let dir = tempfile::tempdir().unwrap();
    let arguments = [
        "--auto-tls",
        "--data-dir=data",
        "--listen-client-urls=https://127.0.0.1:0",
        "--advertise-client-urls=https://127.0.0.1:1",
        "--listen-peer-urls=http://127.0.0.1:0",
    ];
    let mut running = process::start(process::command(&etcd, dir.path(), &arguments, &[]));
    let line = running.line("serving client traffic securely");
    let address = line["address"].as_str().expect("an address").to_owned();

    let files = dir.path().join("data/fixtures/client");
    let trusted_ca_file = files.join("cert.pem").to_string_lossy().into_owned();
    let trusting = client(Settings { trusted_ca_file, ..Settings::default() });
    let insecure = ClientSettings { insecure_skip_tls_verify: true, ..ClientSettings::default() };
    for (settings, protocol) in [(trusting, Protocol::Http2), (insecure, Protocol::Http1)] {
        let client = Client::new(settings).unwrap();
        let socket = TcpStream::connect(&address).await.unwrap();
        let mut stream = client.connect(Stream::Tcp(socket), "127.0.0.1", protocol).await.unwrap();
        assert_eq!(stream.peer_certificate().unwrap().ip_addresses, ["127.0.0.1".parse::<IpAddr>().unwrap()]);
        if protocol == Protocol::Http2 {
            assert_eq!(stream.protocol(), Some(Protocol::Http2));
            continue;
        }
        stream.write_all(b"GET /version HTTP/1.0\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains("\"etcdserver\":\"3.7.5\""), "{answer}");
    }
    // Lockstep can take the files over.
    Server::new(plain(&files, "cert.pem", "key.pem")).unwrap();
}
