//! Tests of certificate files: forms that must work, broken ones with their errors, files that change while they are in
//! use, and self-signed certificates.

use std::os::unix::fs::PermissionsExt;

use lockstep_host::net::tls::self_signed;

use super::*;

/// Writes the text of a PEM file in another form.
type Rewrite<'a> = &'a dyn Fn(&str) -> Vec<u8>;

#[tokio::test]
async fn pem_files_work_in_every_form() {
    let authority = Authority::new();
    let good = authority.issue("good", &["localhost"]);
    let read = |path: &String| std::fs::read_to_string(path).unwrap();
    let utf16 = |text: &str, encode: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(encode).collect()
    };
    let everything = [&good.key_file, &good.cert_file, &good.trusted_ca_file].map(read).concat();
    let forms: [(&str, Rewrite<'_>); 8] = [
        ("LF", &|text| text.replace("\r\n", "\n").into()),
        ("CRLF", &|text| text.replace("\r\n", "\n").replace('\n', "\r\n").into()),
        ("byte-order mark", &|text| format!("\u{feff}{text}").into()),
        ("UTF-16, little-endian", &|text| utf16(text, u16::to_le_bytes)),
        ("UTF-16, big-endian", &|text| utf16(text, u16::to_be_bytes)),
        ("text around", &|text| format!("subject=CN = é\n -- -----\n\n{text}\n-----\nthe end").into()),
        ("indented, with trailing spaces", &|text| text.replace('\n', "  \n    ").into()),
        ("everything in one file", &|_| everything.clone().into()),
    ];
    for (form, convert) in forms {
        let file = |name: &str, path: &String| authority.write(name, convert(&read(path)));
        let files = Settings {
            cert_file: file("converted", &good.cert_file),
            key_file: file("converted-key", &good.key_file),
            trusted_ca_file: file("converted-ca", &good.trusted_ca_file),
            ..Settings::default()
        };
        expect(form, errors(server(files.clone()), client(files)).await, ("", ""));
    }
}

/// A server sends the certificates of intermediate CAs. Otherwise clients that know only the root could not verify it.
#[tokio::test]
async fn a_certificate_file_can_contain_a_chain() {
    let root = Authority::new();
    let middle = CertifiedIssuer::signed_by(
        named_ca("middle CA"),
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap(),
        &*root.ca,
    );
    let middle = middle.unwrap();
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let leaf = named("leaf", &["localhost"]).signed_by(&key, &*middle).unwrap().pem();
    let common = |chain: String| Settings {
        cert_file: root.write("chain.pem", chain),
        key_file: root.write("leaf-key.pem", key.serialize_pem()),
        trusted_ca_file: root.write("ca.pem", root.ca.pem()),
        ..Settings::default()
    };
    let chain = common(format!("{leaf}{}", middle.pem()));
    let server_settings = server(chain.clone());
    let certificates = Server::new(server_settings.clone()).unwrap().certificates();
    let names: Vec<&str> = certificates.iter().map(|loaded| loaded.certificate.common_name.as_str()).collect();
    assert_eq!(names, ["leaf", "middle CA", "test CA"]);
    expect("chain", errors(server_settings, client(chain)).await, ("", ""));
    let error = Server::new(server(common(format!("{}{leaf}", middle.pem())))).unwrap_err();
    assert!(error.ends_with("must be the first in the file, and it is number 2"), "{error}");
    let alone = common(leaf);
    let expected = ("remote error: tls: unknown certificate authority", "certificate signed by unknown authority");
    expect("without the middle", errors(server(alone.clone()), client(alone)).await, expected);
}

#[test]
fn errors_name_the_file_the_problem_and_the_way_out() {
    const PKCS12: &[u8] = &[0x30, 0x82, 4, 0, 2, 1, 3, 0x30, 0x82];
    let authority = Authority::new();
    let good = authority.issue("good", &["localhost"]);
    let other = authority.issue("other", &["localhost"]);
    let pem = std::fs::read_to_string(&good.cert_file).unwrap();
    let der = authority.ca.der().to_vec();
    let request = named("request", &[]).serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
    let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let old_encrypted = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nMAAA\n\
                         -----END RSA PRIVATE KEY-----\n";
    let nonsense = "-----BEGIN PRIVATE KEY-----\nMAAA\n-----END PRIVATE KEY-----\n";
    let empty_sequence = "-----BEGIN CERTIFICATE-----\nMAAA\n-----END CERTIFICATE-----\n";
    let file = |name: &str, content: &[u8]| authority.write(name, content);
    let certificate = |path: String| Settings { cert_file: path, ..good.clone() };
    let key = |path: String| Settings { key_file: path, ..good.clone() };
    let ca = |path: String| Settings { trusted_ca_file: path, ..good.clone() };
    let crl = |path: String| Settings { crl_file: path, ..good.clone() };
    // DIR stands for the folder of the files.
    let cases = [
        (certificate("DIR/none".to_owned()), "open DIR/none: no such file or directory"),
        (key("DIR/none".to_owned()), "open DIR/none: no such file or directory"),
        (ca("DIR/none".to_owned()), "open DIR/none: no such file or directory"),
        (crl("DIR/none".to_owned()), "open DIR/none: no such file or directory"),
        (certificate(file("empty", b"")), "DIR/empty is empty"),
        (certificate(file("text", b"hello")), "DIR/text contains no certificate: it has no line `-----BEGIN …-----`"),
        (certificate(file("list", b"-----BEGIN X-----\n-----END X-----")), "DIR/list contains no certificate, only: X"),
        (
            certificate(good.key_file.clone()),
            "DIR/good-key.pem contains a private key and no certificate: are the files of certificate and key swapped?",
        ),
        (
            key(good.cert_file.clone()),
            "DIR/good.pem contains a certificate and no private key: are the files of certificate and key swapped?",
        ),
        (
            certificate(file("csr", request.as_bytes())),
            "DIR/csr contains a certificate request: it becomes a certificate",
        ),
        (
            certificate(file("der", &der)),
            "DIR/der is in DER format: convert it with `openssl x509 -inform der -in DIR/der -out NEW`",
        ),
        (ca(file("p12", PKCS12)), "DIR/p12 is in PKCS#12 format: convert it with `openssl pkcs12 -in DIR/p12 -nodes"),
        (
            certificate(file("half", &pem.as_bytes()[..200])),
            "DIR/half is incomplete: a line `-----END …-----` is missing",
        ),
        (certificate(file("damaged", pem.replace('M', "!").as_bytes())), "DIR/damaged has a damaged PEM block: "),
        (certificate(file("sequence", empty_sequence.as_bytes())), "DIR/sequence: malformed certificate: "),
        (ca(file("sequence", empty_sequence.as_bytes())), "DIR/sequence contains no certificate that can be used:"),
        (key(file("encrypted", encrypted.as_bytes())), "DIR/encrypted contains an encrypted private key: remove its "),
        (
            key(file("old", old_encrypted.as_bytes())),
            "DIR/old contains an encrypted private key: remove its passphrase",
        ),
        (
            key(file("nonsense", nonsense.as_bytes())),
            "DIR/nonsense: tls: failed to parse private key: it must be an RSA",
        ),
        (
            key(other.key_file.clone()),
            "tls: private key does not match public key: DIR/other-key.pem does not belong to the certificate in \
             DIR/good.pem",
        ),
        (key(String::new()), "KeyFile and CertFile must both be present[key: , cert: DIR/good.pem]"),
        (crl(good.cert_file.clone()), "DIR/good.pem contains no list of revoked certificates, only: CERTIFICATE"),
        (crl(file("crl", &der)), "DIR/crl: malformed list of revoked certificates: "),
    ];
    let dir = authority.dir.path().to_string_lossy().into_owned();
    let text = |text: &String| text.replace("DIR", &dir);
    for (settings, expected) in cases {
        let settings = Settings {
            cert_file: text(&settings.cert_file),
            key_file: text(&settings.key_file),
            trusted_ca_file: text(&settings.trusted_ca_file),
            crl_file: text(&settings.crl_file),
            ..settings
        };
        let expected = expected.replace("DIR", &dir);
        let of_server = Server::new(server(settings.clone())).unwrap_err();
        let of_client = Client::new(client(settings)).unwrap_err();
        assert!(of_server.starts_with(&expected), "{of_server}\ninstead of\n{expected}");
        assert_eq!(of_server, of_client);
    }
}

/// Certificates with a wrong date do not prevent a start, because the clock may be wrong, too.
#[test]
fn wrong_dates_are_warnings() {
    let authority = Authority::new();
    let expired = authority.issue_with("old", &["localhost"], |params| params.not_after = date_time_ymd(2020, 2, 3));
    let early = authority.issue_with("new", &["localhost"], |params| params.not_before = date_time_ymd(3000, 1, 1));
    for (settings, expected) in [
        (expired, "old.pem: the certificate \"old\" expired on 2020-02-03T00:00:00Z: replace it"),
        (early, "new.pem: the certificate \"new\" is not valid before 3000-01-01T00:00:00Z: check the clock"),
    ] {
        let warnings = Server::new(server(settings.clone())).unwrap().warnings();
        assert!(warnings.len() == 1 && warnings[0].ends_with(expected), "{warnings:?}");
        assert_eq!(Client::new(client(settings)).unwrap().warnings(), warnings);
    }
    assert!(Server::new(server(authority.issue("good", &["localhost"]))).unwrap().warnings().is_empty());
}

#[tokio::test]
async fn files_are_reloaded_for_new_handshakes() {
    let (old, new) = (Authority::new(), Authority::with(|params| *params = named_ca("new CA")));
    let files = old.issue("member", &["localhost"]);
    let crl_file = old.write("crl", old.revoke(&[1], 2100).der());
    let server = Server::new(server(Settings { crl_file: crl_file.clone(), ..files.clone() })).unwrap();
    let client = Client::new(client(files.clone())).unwrap();
    assert!(!server.files_have_changed() && !client.files_have_changed());
    let (accepted, connected) = meet(&server, &client).await;
    let (mut accepted, mut connected) = (accepted.unwrap(), connected.unwrap());

    // A broken file: the old certificate stays in use, and the error is reported once.
    let good_key = std::fs::read(&files.key_file).unwrap();
    std::fs::write(&files.key_file, "oops").unwrap();
    assert!(server.files_have_changed());
    assert!(server.reload().unwrap_err().contains("member-key.pem contains no private key"));
    assert!(!server.files_have_changed());
    let (refused, _) = meet(&server, &client).await;
    assert_eq!(refused.unwrap().peer_certificate().unwrap().common_name, "member");
    std::fs::write(&files.key_file, good_key).unwrap();
    assert!(server.files_have_changed());
    server.reload().unwrap();

    // A new CA: first both sides trust both CAs, then each gets its new certificate.
    let both = format!("{}{}", old.ca.pem(), new.ca.pem());
    std::fs::write(&files.trusted_ca_file, both).unwrap();
    server.reload().unwrap();
    client.reload().unwrap();
    let issued = new.issue_with("renewed", &["localhost"], |params| params.serial_number = Some(5_u64.into()));
    // A file that is replaced counts as changed, too.
    std::fs::rename(&issued.cert_file, &files.cert_file).unwrap();
    std::fs::rename(&issued.key_file, &files.key_file).unwrap();
    assert!(client.files_have_changed());
    client.reload().unwrap();
    let (renewed, _) = meet(&server, &client).await;
    assert_eq!(renewed.unwrap().peer_certificate().unwrap().common_name, "renewed");
    server.reload().unwrap();
    assert_eq!(server.certificates()[0].certificate.common_name, "renewed");
    assert_eq!(server.certificates()[0].file, files.cert_file);

    // A new list of revoked certificates.
    std::fs::write(&crl_file, new.revoke(&[5], 2100).der()).unwrap();
    server.reload().unwrap();
    let (revoked, _) = meet(&server, &client).await;
    assert!(revoked.unwrap_err().contains("certificate revoked"));
    std::fs::remove_file(&crl_file).unwrap();
    assert!(server.files_have_changed());
    assert!(server.reload().unwrap_err().contains("no such file"));
    let (revoked, _) = meet(&server, &client).await;
    assert!(revoked.unwrap_err().contains("certificate revoked"));

    // The first connection is still open.
    accepted.write_all(b"still here").await.unwrap();
    accepted.flush().await.unwrap();
    let mut text = [0; 10];
    connected.read_exact(&mut text).await.unwrap();
    assert_eq!(&text, b"still here");
}

#[tokio::test]
async fn self_signed_certificates_are_made_once_and_renewed_when_expired() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("fixtures/client");
    let hosts = ["0.0.0.0".to_owned(), "etcd.example".to_owned()];
    let make = || self_signed::files(&folder, &hosts, 2).unwrap();
    let (cert_file, key_file) = make();
    assert_eq!(cert_file, folder.join("cert.pem").to_string_lossy());
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&folder), mode(Path::new(&key_file))), (0o700, 0o600));
    let common = Settings { cert_file: cert_file.clone(), key_file: key_file.clone(), ..Settings::default() };
    let plain = ServerSettings { common, ..ServerSettings::default() };
    let loaded = Server::new(plain.clone()).unwrap().certificates();
    let certificate = &loaded[0].certificate;
    assert_eq!(certificate.dns_names, ["etcd.example", "localhost"]);
    let days = (certificate.not_after_s - certificate.not_before_s) / 86_400;
    assert_eq!((loaded.len(), days), (1, 730));

    // Clients accept it if they trust it, or if they trust everybody.
    let trusting = client(Settings { trusted_ca_file: cert_file.clone(), ..Settings::default() });
    expect("trusted", errors(plain.clone(), trusting).await, ("", ""));
    let insecure = ClientSettings { insecure_skip_tls_verify: true, ..ClientSettings::default() };
    expect("insecure", errors(plain, insecure).await, ("", ""));

    let read = || std::fs::read(&cert_file).unwrap();
    let first = read();
    make();
    assert_eq!(read(), first);
    std::fs::remove_file(&key_file).unwrap();
    make();
    let second = read();
    assert_ne!(second, first);
    // An expired certificate of the same kind.
    let key = KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512).unwrap();
    let mut expired = named("expired", &["localhost"]);
    expired.not_after = date_time_ymd(2020, 1, 1);
    std::fs::write(&cert_file, expired.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(&key_file, key.serialize_pem()).unwrap();
    make();
    assert!(Server::new(server_of(&cert_file, &key_file)).unwrap().warnings().is_empty());
    let error = self_signed::files(&folder, &hosts, 0).unwrap_err();
    assert_eq!(error, "selfSignedCertValidity is invalid,it should be greater than 0");
    self_signed::files(&dir.path().join("long"), &[], u32::MAX).unwrap();
}

fn server_of(cert_file: &str, key_file: &str) -> ServerSettings {
    let common = Settings { cert_file: cert_file.to_owned(), key_file: key_file.to_owned(), ..Settings::default() };
    ServerSettings { common, ..ServerSettings::default() }
}
