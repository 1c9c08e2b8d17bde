//! `lockstepctl pki`: its certificates serve a real member, and it works with the certificates of other tools.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use lockstep_ctl::offline::pki::authority::{self, Choice};
use lockstep_ctl::offline::pki::issue::{Kind, Request, issue};
use lockstep_ctl::offline::pki::revoke::revoke;
use lockstep_host::net::tls::Details;
use proptest::prelude::*;
use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};
use serde_json::Value;
use tempfile::TempDir;

use crate::util::certificates::Authority;
use crate::util::ctl::Ctl;
use crate::util::oracle::{Etcd, missing};
use crate::util::port::Port;
use crate::util::process::{Ended, Process, command, lockstepctl, lockstepd, run_to_end, start};
use crate::util::soak;
use crate::util::wait::eventually;

/// Runs a client, which may be etcdctl.
fn run(program: &Path, dir: &Path, words: &str) -> Ended {
    let words: Vec<&str> = words.split_whitespace().chain(["--dial-timeout=30s", "--command-timeout=30s"]).collect();
    run_to_end(command(program, dir, &words, &[]))
}

/// Runs `lockstepctl pki`. No argument contains a space.
fn pki(dir: &Path, words: &str) -> Ended {
    pki_with(dir, words, &[])
}

fn pki_with(dir: &Path, words: &str, variables: &[(&str, &str)]) -> Ended {
    variables.iter().fold(Ctl::within(dir), |ctl, (name, value)| ctl.with(name, value)).run(&format!("pki {words}"))
}

/// Like [`pki`], for a command that must succeed. Returns what it prints.
fn done(dir: &Path, words: &str) -> String {
    let ended = pki(dir, words);
    assert_eq!(ended.code, Some(0), "pki {words}: {}{}", ended.stdout, ended.stderr);
    ended.stdout
}

/// The arguments in the lines of the output that say how `program` uses the files.
fn usage(output: &str, program: &str) -> String {
    let lines = output.lines().filter_map(|line| line.strip_prefix(&format!("use: {program} ")));
    lines.collect::<Vec<_>>().join(" ")
}

/// Runs `openssl`. `None`: it is not installed, and the test is skipped.
fn openssl(dir: &Path, words: &str) -> Option<String> {
    let Ok(output) = Command::new("openssl").args(words.split_whitespace()).current_dir(dir).output() else {
        missing("openssl");
        return None;
    };
    assert!(output.status.success(), "openssl {words}: {}", String::from_utf8_lossy(&output.stderr));
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn folder() -> TempDir {
    tempfile::tempdir().expect("a temporary folder")
}

/// Starts a member with the flags that `pki` has printed.
#[test]
fn a_member_and_both_clients_use_the_certificates() {
    let dir = folder();
    let dir = dir.path();
    done(dir, "ca");
    let made = done(dir, "issue server peer client");
    assert!(done(dir, "revoke").starts_with("pki/ca.crl: 0 revoked\n"));
    let (client_port, peer_port) = (Port::reserve(), Port::reserve());
    let url = format!("https://127.0.0.1:{}", client_port.number());
    let peer_url = format!("https://127.0.0.1:{}", peer_port.number());
    let flags = format!(
        "--data-dir=data --listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={peer_url} \
         --initial-advertise-peer-urls={peer_url} --initial-cluster=default={peer_url} --client-crl-file=pki/ca.crl {}",
        usage(&made, "lockstepd")
    );
    let checked = done(dir, &format!("check -- lockstepd {flags}"));
    assert_eq!(checked.lines().filter(|line| line.starts_with("ok: ")).count(), 2, "{checked}");
    let words: Vec<&str> = flags.split_whitespace().collect();
    let member: Process = start(command(&lockstepd(), dir, &words, &[]));

    let client = format!("--endpoints={url} {}", usage(&made, "lockstepctl"));
    let check = || pki(dir, &format!("check {client}"));
    eventually("the member", || check().code == Some(0));
    let ctl = lockstepctl();
    let etcdctl = Etcd::V37.program("etcdctl");
    assert_eq!(run(&ctl, dir, &format!("{client} put a 1")).stdout, "OK\n");
    for program in [Some(ctl), etcdctl.clone()].into_iter().flatten() {
        let got = run(&program, dir, &format!("{client} get a"));
        assert_eq!(got.stdout, "a\n1\n", "{}: {}", program.display(), got.stderr);
    }

    // The peer port admits a later member, whatever its name is, and no client.
    for (kind, name, code) in [("peer", "m4", 0), ("client", "peer", 1)] {
        done(dir, &format!("issue {kind} --name {name} --ca pki/ca.pem --dir later --hosts 127.0.0.1"));
        let files = format!("--cert=later/{name}.pem --key=later/{name}-key.pem --cacert=pki/ca.pem");
        assert_eq!(pki(dir, &format!("check --endpoints={peer_url} {files}")).code, Some(code), "{kind}");
    }
    assert!(!checked.contains("warning") && !member.log().contains("the peer port accepts"), "{checked}");
    assert!(pki(dir, "issue client --name local --hosts localhost").stderr.contains("takes it for a member's"));

    // The running member serves the new certificate.
    let renewed = done(dir, "renew --years 3 pki/server.pem");
    let until = renewed.split(" until ").nth(1).and_then(|rest| rest.split(' ').next()).expect("a date").to_owned();
    eventually("the renewed certificate", || check().stdout.contains(&until));

    // And it refuses the revoked one.
    assert!(done(dir, "revoke pki/client.pem").starts_with("pki/ca.crl: 1 revoked\n"));
    eventually("the list of revoked certificates", || {
        check().stdout
            == format!("error: {url}: remote error: tls: revoked certificate: issue this client another certificate\n")
    });
    done(dir, "issue client --force");
    assert_eq!(check().code, Some(0));
    let nameless = usage(&done(dir, "issue client --name gateway --no-common-name"), "lockstepctl");
    let got = run(&lockstepctl(), dir, &format!("--endpoints={url} {nameless} get a"));
    assert_eq!(got.stdout, "a\n1\n", "{}", got.stderr);
    let shown = done(dir, "show pki/gateway.pem -w json");
    assert!(shown.contains(r#""commonName":"""#), "{shown}");
    let anonymous = pki(dir, &format!("check --endpoints={url} --cacert=pki/ca.pem"));
    assert!(anonymous.stdout.ends_with(": name a certificate with --cert and --key\n"), "{}", anonymous.stdout);
}

#[test]
fn existing_files_stay_and_keys_are_secret() {
    let dir = folder();
    let dir = dir.path();
    done(dir, "ca --name mine");
    done(dir, "issue client --name root");
    let read = |name: &str| fs::read_to_string(dir.join("pki").join(name)).expect("a file");
    let mode = |name: &str| fs::metadata(dir.join("pki").join(name)).expect("a file").permissions().mode() & 0o777;
    let before = ["ca.pem", "ca-key.pem", "root.pem", "root-key.pem"].map(read);
    assert_eq!([mode("ca-key.pem"), mode("root-key.pem")], [0o600, 0o600]);
    for (words, expected) in [
        ("ca", "Error: pki/ca.pem exists: "),
        ("issue client --name root", "Error: pki/root.pem exists: "),
        ("issue", "Error: pki issue expects server, peer or client"),
        ("issue member", "Error: pki issue expects server, peer or client"),
        ("issue server peer --name x", "Error: --name needs a single certificate"),
        ("issue client --name a/b", "Error: --name \"a/b\" must have at most 64 characters, and no slash"),
        ("issue client --name x --years 0", "Error: --years must be between 1 and 1000, not 0"),
        ("issue server --dir none", "Error: there is no CA in none: make one with `lockstepctl pki ca`"),
        ("issue server --ca pki/root.pem", "Error: pki/root.pem: the certificate \"root\" is not that of a CA"),
        ("issue server --hosts https://m1:2379", "Error: --hosts \"https://m1:2379\": write \"m1\", without scheme"),
        ("issue server --hosts m1:2379", "Error: --hosts \"m1:2379\": write \"m1\", without a port"),
        ("issue server --hosts m_1,é", "Error: --hosts \"é\": this is neither a host name nor an IP address"),
        ("renew", "Error: pki renew expects certificate files"),
        ("renew pki/root-key.pem", "Error: pki/root-key.pem contains a private key and no certificate"),
        ("renew pki/root.pem --key-file pki/ca-key.pem", "Error: pki/ca-key.pem does not belong to the certificate in"),
        ("revoke pki/ca.pem", "Error: pki/ca.pem was issued by \"CN=mine\", not by \"CN=mine\""),
        ("revoke none", "Error: open none: no such file or directory"),
        ("show none", "Error: open none: no such file or directory"),
    ] {
        let ended = pki(dir, words);
        assert!(ended.code != Some(0) && ended.stderr.starts_with(expected), "pki {words}: {}", ended.stderr);
    }
    assert_eq!(["ca.pem", "ca-key.pem", "root.pem", "root-key.pem"].map(read), before);

    // A renewal changes the key, but not who may read it.
    fs::set_permissions(dir.join("pki/root-key.pem"), fs::Permissions::from_mode(0o640)).expect("own file");
    done(dir, "renew pki/root.pem");
    assert_eq!(mode("root-key.pem"), 0o640);
    assert_ne!(read("root-key.pem"), before[3]);
    let renewed_key = read("root-key.pem");
    done(dir, "renew --keep-key pki/root.pem");
    assert_eq!(read("root-key.pem"), renewed_key);
    // That of a CA stays, so that its certificates stay valid.
    done(dir, "renew pki/ca.pem");
    assert_eq!(read("ca-key.pem"), before[1]);
    assert!(done(dir, "check").lines().all(|line| line.starts_with("ok: ")));

    // The folder of a member has a copy of the CA, also of a renewed one.
    for _ in 0..2 {
        let made = done(dir, "issue server peer --ca pki/ca.pem --dir m1 --force");
        assert_eq!(made.matches("trusted-ca-file=m1/ca.pem ").count(), 2, "{made}");
        assert_eq!(read("../m1/ca.pem"), read("ca.pem"));
        done(dir, "renew pki/ca.pem");
    }
    // But another CA with its key stays.
    done(dir, "ca --dir other");
    let other = read("../other/ca.pem");
    assert!(done(dir, "issue server --ca pki/ca.pem --dir other").contains("trusted-ca-file=pki/ca.pem "));
    assert_eq!(read("../other/ca.pem"), other);
}

#[test]
fn a_ca_of_openssl_with_any_name_key_and_line_ends_works() {
    let dir = folder();
    let dir = dir.path();
    let (root, middle) = ("/DC=com/DC=example/OU=a/OU=b/CN=root", "/DC=com/DC=example/CN=middle");
    let make_root = format!(
        "req -x509 -newkey rsa:2048 -nodes -subj {root} -addext keyUsage=keyCertSign -days 900 -keyout root.key -out \
         root.crt"
    );
    if openssl(dir, &make_root).is_none() {
        return;
    }
    let extensions = "basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign\nsubjectKeyIdentifier=hash";
    fs::write(dir.join("extensions"), extensions).expect("a file");
    openssl(dir, "ecparam -name secp384r1 -genkey -out middle.key");
    openssl(dir, &format!("req -new -key middle.key -subj {middle} -out middle.csr"));
    openssl(dir, "x509 -req -in middle.csr -CA root.crt -CAkey root.key -days 90 -extfile extensions -out middle.crt");
    openssl(dir, "pkey -traditional -in root.key -out old.key");
    let read = |name: &str| fs::read_to_string(dir.join(name)).expect("a file");
    assert!(read("old.key").starts_with("-----BEGIN RSA PRIVATE KEY-----"));
    assert!(read("middle.key").starts_with("-----BEGIN EC PARAMETERS-----"));

    // The intermediate CA has the usual names of kubeadm, and both certificates in one file, saved on Windows.
    fs::rename(dir.join("middle.key"), dir.join("ca.key")).expect("the key is there");
    let both = format!("a text\n{}{}", read("root.crt"), read("middle.crt")).replace('\n', "\r\n");
    fs::write(dir.join("ca.crt"), both).expect("a file");
    let made = done(dir, "issue server --dir . --hosts m1.example.com --years 5");
    assert!(made.contains("  its CA ends at the same time: renew the CA first"), "{made}");
    let verify = "verify -x509_strict -CAfile root.crt -untrusted server.pem server.pem";
    assert_eq!(openssl(dir, verify).as_deref(), Some("server.pem: OK\n"));
    done(dir, "renew server.pem");
    openssl(dir, verify);
    // The renewed intermediate CA has the same key.
    done(dir, "renew middle.crt --key-file ca.key --ca root.crt");
    openssl(dir, "verify -CAfile root.crt -untrusted middle.crt server.pem");

    // Another folder gets everything that its machine needs.
    done(dir, "issue peer --dir m1 --ca root.crt --ca-key old.key --hosts 10.0.0.1");
    let mut names: Vec<_> =
        fs::read_dir(dir.join("m1")).expect("a folder").map(|file| file.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["ca.pem", "peer-key.pem", "peer.pem"]);
    openssl(dir, "verify -x509_strict -CAfile m1/ca.pem m1/peer.pem");
    assert!(done(dir, "check m1").lines().all(|line| line.starts_with("ok: ")));

    // A new key is of the same kind as the old one.
    openssl(dir, "req -newkey rsa:3072 -nodes -subj /CN=old -keyout old-key.pem -out old.csr");
    openssl(dir, "x509 -req -in old.csr -CA root.crt -CAkey root.key -days 30 -set_serial 7 -out old.pem");
    done(dir, "renew old.pem --ca root.crt");
    let shown: Value = serde_json::from_str(&done(dir, "show -w json old.pem server.pem")).expect("JSON");
    assert_eq!(shown[0]["key"], "RSA, 3072 bits");
    assert_eq!(shown[0]["issuer"], "DC=com, DC=example, OU=a, OU=b, CN=root");
    assert_eq!(shown[1]["names"], serde_json::json!(["m1.example.com", "localhost", "127.0.0.1", "::1"]));
    let usages = serde_json::json!(["digital signature", "server auth", "client auth"]);
    assert_eq!((&shown[1]["usages"], &shown[2]["isCA"]), (&usages, &Value::Bool(true)));
}

/// Writes a self-signed certificate that is valid until the beginning of this year.
fn self_signed(dir: &Path, name: &str, last_year: i32) {
    let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a host name");
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (date_time_ymd(2019, 1, 1), date_time_ymd(last_year, 1, 1));
    let key = KeyPair::generate().expect("a key");
    let pem = params.self_signed(&key).expect("a certificate").pem();
    fs::write(dir.join(format!("{name}.pem")), pem).expect("a file");
    fs::write(dir.join(format!("{name}-key.pem")), key.serialize_pem()).expect("a file");
}

#[test]
fn problems_are_found_with_their_way_out() {
    let dir = folder();
    let dir = dir.path();
    done(dir, "ca --name mine");
    done(dir, "ca --name other --dir other");
    done(dir, "issue server peer client --hosts m1,10.0.0.1");
    self_signed(dir, "old", 2020);
    let marked = Authority::new();
    marked
        .issue_with("marked", &["m1"], |params| params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained));
    let marked = marked.dir.path().join("marked.pem").display().to_string();
    let config = "\u{feff}name: m1\r\nlisten-client-urls: https://10.0.0.1:2379\r\nclient-transport-security:\r\n  \
                  cert-file: pki/server.pem\r\n  key-file: pki/server-key.pem\r\npeer-transport-security:\r\n  \
                  allowed-cn: x\r\n  cert-file: pki/peer.pem\r\n  key-file: pki/peer-key.pem\r\n  trusted-ca-file: \
                  pki/ca.pem\r\nlisten-peer-urls: https://10.0.0.1:2380\r\n";
    fs::write(dir.join("config.yml"), config).expect("a file");
    let misplaced = "cert-file: pki/server.pem\nkey-file: pki/server-key.pem\nlisten-client-urls: https://10.0.0.1:1\n";
    fs::write(dir.join("misplaced.yml"), misplaced).expect("a file");
    let server = "--cert-file=pki/server.pem --key-file=pki/server-key.pem --trusted-ca-file=pki/ca.pem";
    let peer = "--peer-cert-file=pki/peer.pem --peer-key-file=pki/peer-key.pem";
    let hosts = "m1, localhost, 10.0.0.1, 127.0.0.1, ::1";
    // Each row has the arguments, whether everything works, and a part of the output.
    let cases = [
        ("".to_owned(), true, "ok: pki/client.pem: \"client\", valid until "),
        (
            "old.pem".to_owned(),
            false,
            "error: old.pem: the certificate \"old\" expired on 2020-01-01T00:00:00Z: renew it",
        ),
        ("--cacert other/ca.pem pki/peer.pem".to_owned(), false, "its CA \"CN=mine\" is not in other/ca.pem: add it"),
        (marked.clone(), true, "is marked as a CA, so its key can sign certificates for every user"),
        (format!("--cacert other/ca.pem {marked}"), false, "its CA \"CN=test CA\" is not in other/ca.pem"),
        (server.to_owned(), true, "ok: client port: pki/server.pem: \"server\" for m1"),
        (
            format!("{server} --advertise-client-urls https://m1:1,https://m2:1"),
            false,
            "is valid for m1, localhost, 10.0.0.1, 127.0.0.1, ::1, but not for m2, which --advertise-client-urls has: \
             issue it again with `lockstepctl pki issue server --force --dir pki --name server --hosts \
             m1,localhost,10.0.0.1,127.0.0.1,::1,m2`",
        ),
        (
            format!("{server} --listen-client-urls https://10.0.0.1:1 --advertise-client-urls http://m1:1"),
            false,
            "--advertise-client-urls has http://m1:1, but the port accepts only TLS: write https://",
        ),
        (format!("{server} --listen-client-urls http://10.0.0.1:1"), false, "client-urls has no https URL"),
        (
            "--listen-peer-urls https://10.0.0.1:1".to_owned(),
            false,
            "needs --peer-cert-file and --peer-key-file: `lock",
        ),
        ("--listen-peer-urls https://10.0.0.1:1 --peer-auto-tls".to_owned(), true, "ok: peer port: the member makes"),
        (
            "--listen-client-urls https://10.0.0.1:1 --auto-tls --client-cert-auth --trusted-ca-file x".to_owned(),
            false,
            "--auto-tls verifies nobody, so --client-cert-auth would have no effect",
        ),
        (
            "--listen-peer-urls https://10.0.0.1:1 --peer-auto-tls --peer-crl-file x --peer-cert-allowed-cn=a".into(),
            false,
            "--peer-auto-tls verifies nobody, so --peer-crl-file would have no effect",
        ),
        ("--cert-file pki/server.pem --key-file pki/ca-key.pem".to_owned(), false, "pki/ca-key.pem does not belong to"),
        (
            "--cert-file pki/client.pem --key-file pki/client-key.pem --trusted-ca-file pki/ca.pem".to_owned(),
            false,
            "it does not allow server authentication: issue another with `lockstepctl pki issue`",
        ),
        (peer.to_owned(), false, "its CA \"CN=mine\" is not in --peer-trusted-ca-file, which is not set: add it there"),
        (
            format!("{peer} --peer-trusted-ca-file other/ca.pem"),
            false,
            "its CA \"CN=mine\" is not in other/ca.pem: add",
        ),
        ("--config-file config.yml".to_owned(), false, "neither the common name \"peer\" nor one of the names"),
        ("--config-file misplaced.yml".to_owned(), false, "--listen-client-urls has https://, which needs --cert-file"),
        ("-- lockstepd --name x --config-file=config.yml".to_owned(), false, "ok: client port: pki/server.pem: "),
        ("-- lockstepd --name x --pre-vote".to_owned(), true, "ok: this configuration does not use TLS"),
        (format!("-- {server} --name x"), false, "client-urls has no https URL"),
        (format!("-- {server} --listen-client-http-urls=https://10.0.0.1:1"), true, "ok: client port: "),
        ("-- lockstepd --peer-client-cert-auth".to_owned(), false, "--listen-peer-urls has no https URL"),
        ("-- lockstepd --peer-client-cert-auth --proxy=on".to_owned(), true, "ok: "),
    ];
    for (words, works, expected) in cases {
        let ended = pki(dir, &format!("check {words}"));
        let is_right = ended.code == Some(u8::from(!works).into()) && ended.stdout.contains(expected);
        assert!(is_right, "pki check {words}: {:?}\n{}{}", ended.code, ended.stdout, ended.stderr);
    }
    // An environment file is not a configuration file.
    fs::write(dir.join("lockstepd.conf"), "ETCD_NAME=\"m1\"\nETCD_CERT_FILE=\"pki/server.pem\"\n").expect("a file");
    let ended = pki(dir, "check --config-file lockstepd.conf");
    let expected = "Error: lockstepd.conf:1: expected lines of the form \"key: value\"\n";
    assert_eq!((ended.code == Some(0), ended.stderr.as_str()), (false, expected));
    assert!(done(dir, "show pki/server.pem").contains(&format!("  names:   {hosts}\n")));
    // The way out.
    done(dir, "renew --years 1 old.pem");
    done(dir, "check old.pem");
}

#[test]
fn a_peer_port_that_admits_clients_gets_a_warning() {
    let dir = folder();
    let dir = dir.path();
    done(dir, "ca --name same");
    done(dir, "ca --name same --dir other");
    let both = ["other/ca.pem", "pki/ca.pem"].map(|file| fs::read(dir.join(file)).expect("a CA")).concat();
    fs::write(dir.join("both.pem"), both).expect("a file");
    let server = usage(&done(dir, "issue server"), "lockstepd");
    done(dir, "issue peer --dir other");
    let peer = "--peer-cert-file=other/peer.pem --peer-key-file=other/peer-key.pem --peer-trusted-ca-file";
    for (flags, warns) in [
        (format!("{peer}=both.pem"), true),
        (format!("{peer}=both.pem --peer-cert-allowed-cn=peer"), false),
        (format!("{peer}=other/ca.pem"), false),
        ("--listen-peer-urls=http://10.0.0.1:1".to_owned(), true),
        ("--listen-peer-urls=https://10.0.0.1:1 --peer-auto-tls".to_owned(), true),
        ("--listen-peer-urls=http://localhost:1".to_owned(), false),
    ] {
        let checked = done(dir, &format!("check {server} {flags}"));
        assert_eq!(checked.contains("can read and change all data"), warns, "{flags}: {checked}");
    }
}

/// `pki check` reads what `set -a; . lockstepd.conf` leaves behind, by the rules of lockstepd.
#[test]
fn variables_are_checked_like_flags() {
    const URL: (&str, &str) = ("ETCD_LISTEN_CLIENT_URLS", "https://10.0.0.1:2379");
    const CERT: (&str, &str) = ("ETCD_CERT_FILE", "pki/server.pem");
    const KEY: (&str, &str) = ("ETCD_KEY_FILE", "pki/server-key.pem");
    const FOUND: &str = "ok: client port: pki/server.pem: \"server\" for ";
    let dir = folder();
    let dir = dir.path();
    done(dir, "ca");
    done(dir, "issue server client");
    fs::write(dir.join("plain.yml"), "name: m1\n").expect("a file");
    // Each row has the arguments, the variables, and how the output or the error begins.
    type Case = (&'static str, &'static [(&'static str, &'static str)], &'static str);
    let cases: &[Case] = &[
        ("", &[URL, CERT, KEY], FOUND),
        ("-- lockstepd --name m1", &[URL, CERT, KEY], FOUND),
        ("--cert-file pki/server.pem", &[URL, KEY], FOUND),
        ("", &[URL], "error: client port: --listen-client-urls has https://, which needs --cert-file"),
        ("", &[CERT, KEY], "error: lockstepd would not start: --cert-file would have no effect"),
        ("", &[("ETCD_CERT_FILE", ""), ("ETCD_NAME", "m1")], "ok: pki/ca.pem: "),
        ("pki/client.pem", &[URL, CERT], "ok: pki/client.pem: "),
        ("", &[URL, ("ETCD_CONFIG_FILE", "plain.yml")], "ok: this configuration does not use TLS"),
        ("--config-file plain.yml", &[CERT], "error: lockstepd would not start: ETCD_CERT_FILE would have no effect"),
        ("-- --config-file plain.yml --host-whitelist a", &[], "error: lockstepd would not start: --host-whitelist"),
        (
            "-- lockstepd --cert-file pki/server.pem",
            &[("ETCD_CERT_FILE", "")],
            "Error: --cert-file and the variable ETCD_CERT_FILE are both set, which lockstepd refuses: unset one",
        ),
        ("", &[("ETCD_AUTO_TLS", "maybe")], "Error: ETCD_AUTO_TLS: invalid argument \"maybe\""),
    ];
    for (words, variables, expected) in cases {
        let ended = pki_with(dir, &format!("check {words}"), variables);
        let output = format!("{}{}", ended.stdout, ended.stderr);
        assert!(output.starts_with(expected), "pki check {words}, with {variables:?}: {output}");
    }
}

/// cfssl prints serial numbers in decimal, `pki show` in hexadecimal.
#[test]
fn a_serial_number_revokes_the_right_certificate_or_none() {
    let dir = folder();
    let dir = dir.path();
    done(dir, "ca --name mine");
    done(dir, "issue client");
    let show = |file: &str| -> Value {
        let shown = done(dir, &format!("show -w json {file}"));
        serde_json::from_str(&shown).expect("JSON")
    };
    let serial = show("pki/client.pem")[0]["serial"].as_str().expect("a number").to_owned();
    let decimal = u128::from_str_radix(&serial, 16).expect("16 bytes").to_string();
    let made = done(dir, &format!("revoke {decimal}"));
    let expected = format!(
        "pki/ca.crl: 1 revoked\n  {decimal}: revoked 0x{serial}, the serial number of pki/client.pem\nuse: lockstepd "
    );
    assert!(made.starts_with(&expected), "{made}");

    // Nothing tells the meaning of the number if the certificate is lost.
    fs::remove_file(dir.join("pki/client.pem")).expect("the file is there");
    let ended = pki(dir, &format!("revoke {decimal}"));
    let expected = format!("Error: {decimal} has two meanings: write 0x{serial} if it is a decimal number, as cfssl");
    assert!(ended.code != Some(0) && ended.stderr.starts_with(&expected), "{}", ended.stderr);

    let longest = format!("80{}", "00".repeat(19));
    let clear = [
        ("0x10", "10"),
        ("7", "07"),
        ("1F", "1f"),
        ("0A:bc:10", "0abc10"),
        // As a hexadecimal number, this would be too long.
        ("730750818665451459101842416358141509827966271488", longest.as_str()),
    ];
    for (text, expected) in clear {
        let made = done(dir, &format!("revoke {text}"));
        assert!(made.contains(&format!("  {text}: revoked 0x{expected}, which no certificate in pki has\n")), "{made}");
    }
    for fingerprint in ["ab".repeat(32), format!("0x{}", "12".repeat(21)), "12".repeat(32)] {
        let ended = pki(dir, &format!("revoke {fingerprint}"));
        assert_eq!(ended.stderr, format!("Error: open {fingerprint}: no such file or directory\n"));
    }

    let list = &show("pki/ca.crl")[0];
    let revoked = list["revoked"].as_array().expect("a list").iter();
    let revoked: Vec<&str> = revoked.map(|entry| entry["serial"].as_str().expect("a number")).collect();
    assert_eq!(revoked, [&*serial, "10", "07", "1f", "0abc10", longest.as_str()]);
    assert_eq!(list["issuer"], "CN=mine");
    let der = fs::read(dir.join("pki/ca.crl")).expect("a file");
    fs::write(dir.join("both.crl"), [&*der, &*der].concat()).expect("a file");
    let ended = pki(dir, "show both.crl");
    assert!(ended.stderr.ends_with(": several lists in one file must be in PEM\n"), "{}", ended.stderr);
    let text = done(dir, "show pki/ca.crl");
    assert!(text.starts_with("pki/ca.crl\n  issuer:  CN=mine\n  valid:   ") && text.contains("\n  revoked: 1f, on "));
    assert_eq!(done(dir, "check pki/ca.crl"), "ok: pki/ca.crl: revoked certificates of \"CN=mine\": 6\n");
}

/// Whatever hosts are accepted are in the certificate, in this order: names, addresses, URIs.
#[test]
fn certificates_have_the_hosts_that_were_asked_for() {
    let dir = folder();
    let dir = dir.path().to_str().unwrap();
    authority::make(dir, "", 1_000, false).unwrap();
    let config = soak::property(64, 18);
    proptest!(config, |(
        names in prop::collection::vec("(\\*\\.)?[a-z0-9_-]{1,9}(\\.[a-z]{1,9}){1,3}", 0..3),
        addresses in prop::collection::vec(any::<std::net::IpAddr>(), 0..3),
        uris in prop::collection::vec("spiffe://[a-z]{1,9}/[a-z/]{0,9}", 0..2),
        years in 1..900_i64,
    )| {
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let hosts = [names, addresses, uris].concat();
        let (dir, name, is_nameless) = (dir.to_owned(), String::new(), false);
        let request = Request { dir: dir.clone(), name, is_nameless, hosts: hosts.clone(), years, is_forced: true };
        let made = issue(&Choice::default().open(&dir).unwrap(), Kind::Client, &request).unwrap();
        let read = Details::read(&made.cert_file).unwrap().remove(0);
        prop_assert_eq!(read.names(), hosts);
        let days = (read.certificate.not_after_s - read.certificate.not_before_s) / 86_400;
        prop_assert!((years * 365..=years * 366).contains(&days), "{} years have {} days", years, days);
    });
}

/// A number in decimal revokes the certificate with this number, or leads to an error that has the number.
#[test]
fn decimal_numbers_are_never_misread() {
    let dir = folder();
    let dir = dir.path().to_str().unwrap();
    authority::make(dir, "", 1, false).unwrap();
    let authority = Choice::default().open(dir).unwrap();
    let config = soak::property(64, 18);
    proptest!(config, |(number in any::<u128>(), shift in 0..128_u32)| {
        let number = (number >> shift).max(1);
        let digits = format!("{number:x}");
        let serial = format!("0x{}{digits}", if digits.len() % 2 == 1 { "0" } else { "" });
        let exact = revoke(&authority, &[format!("0x{digits}")]).unwrap().notes.remove(0);
        let revoked = format!(": revoked {serial}, ");
        prop_assert!(exact.contains(&revoked), "{exact}");
        match revoke(&authority, &[number.to_string()]) {
            Ok(written) => prop_assert!(written.notes[0].contains(&revoked), "{}", written.notes[0]),
            Err(error) => {
                prop_assert!(error.contains(&format!(" write {serial} if it is a decimal number")), "{error}");
            }
        }
    });
}
