//! Lockstep admits the same certificates as Go's `crypto/x509`, and so as etcd. `tests/conformance/chains/` generates
//! the chains, and has Go's verdicts.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::LazyLock;

use lockstep_host::net::tls::dry_run::{Role, verify};
use rcgen::{GeneralSubtree, NameConstraints};
use serde::Deserialize;

use super::*;
use crate::util::oracle;
use crate::util::skip::skip;
use crate::util::soak;

/// The number of chains, valid or not, that are also used in handshakes.
const HANDSHAKES: usize = 200;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Verdict {
    trusted: String,
    chain: String,
    key: String,
    host: String,
    error: String,
    common_name: String,
    is_weak: bool,
}

fn generate(go: &Path, count: usize) -> Option<Vec<Verdict>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance/chains");
    let (seed, count) = (soak::seed(1).to_string(), count.to_string());
    let mut go = Command::new(go);
    // An older Go would download a newer one.
    go.args(["run", ".", &seed, &count]).current_dir(folder).env("GOTOOLCHAIN", "local");
    let output = go.output().expect("go");
    let error = String::from_utf8_lossy(&output.stderr);
    if error.to_lowercase().contains("requires go ") {
        skip("Go is older than tests/conformance/chains/go.mod requires");
        return None;
    }
    assert!(output.status.success(), "{error}");
    let verdicts = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    Some(verdicts.map(|line| line.expect("a verdict")).collect())
}

/// Whether a message has a word like `UnknownIssuer`.
fn has_name_of_variant(message: &str) -> bool {
    let has_hump =
        |word: &str| word.as_bytes().windows(2).any(|it| it[0].is_ascii_lowercase() && it[1].is_ascii_uppercase());
    message.split(|c: char| !c.is_alphanumeric()).any(|word| has_hump(word) && word != "keyCertSign")
}

#[tokio::test]
async fn generated_chains_are_judged_as_by_go() {
    let Some(go) = oracle::go() else { return };
    let count = soak::number("LOCKSTEP_CHAINS", soak::fixed_or(500, 4_000)) as usize;
    let authority = Authority::new();
    let good = authority.issue("good", &["localhost"]);
    let (mut accepted, mut reasons) = (0, BTreeSet::new());
    let Some(verdicts) = generate(&go, count) else { return };
    for (number, verdict) in verdicts.into_iter().enumerate() {
        let Verdict { trusted, chain, key, host, error, common_name, is_weak } = &verdict;
        let case = format!("chain {number}, host {host:?}, Go: {error:?}\ntrusted:\n{trusted}sent:\n{chain}");
        let verifying = Settings { trusted_ca_file: authority.write("trusted.pem", trusted), ..good.clone() };
        let (cert_file, key_file) = (authority.write("chain.pem", chain), authority.write("key.pem", key));
        let role = if host.is_empty() { Role::Client } else { Role::ServerAt(host) };
        let found = verify(&cert_file, role, &verifying).err().unwrap_or_default();
        assert_eq!(found.is_empty(), error.is_empty() && !is_weak, "{found}\n{case}");
        assert!(!has_name_of_variant(&found.replace(&verifying.trusted_ca_file, "")), "{found}\n{case}");
        accepted += usize::from(found.is_empty());
        reasons.insert(found.clone());
        if found.is_empty() {
            let own = lockstep_host::net::tls::Details::read(&cert_file).expect("a valid chain").swap_remove(0);
            assert_eq!(own.certificate.common_name, *common_name, "{case}");
        }
        if number >= HANDSHAKES {
            continue;
        }
        let version = if number % 2 == 0 { "TLS1.2" } else { "TLS1.3" };
        let verified = Settings { cert_file, key_file, max_version: version.to_owned(), ..good.clone() };
        let (of_server, of_client) = if host.is_empty() { (verifying, verified) } else { (verified, verifying) };
        let of_client = ClientSettings { server_name: host.clone(), ..client(of_client) };
        let is_connected = match (Server::new(server(of_server)), Client::new(of_client)) {
            (Ok(server), Ok(client)) => matches!(meet(&server, &client).await, (Ok(_), Ok(_))),
            _ => false,
        };
        assert_eq!(is_connected, found.is_empty(), "{version}: {found}\n{case}");
    }
    assert!((count / 4..count * 3 / 4).contains(&accepted), "{accepted} of {count} are valid");
    for rule in [
        "lack keyCertSign",
        "lacks the constraint CA:TRUE",
        "path length constraint",
        "of its CA does not allow",
        "lacks a policy",
        "unhandled critical extension",
        "is excluded by a constraint",
        "for this name: DNS name",
        "for this name: IP address",
        "for this name: URI",
        "for this name: email address",
        "insecure algorithm",
        "too short",
        "negative serial number",
    ] {
        assert!(reasons.iter().any(|reason| reason.contains(rule)), "no chain is refused with {rule:?}");
    }
}

/// An operator admits a single client by trusting its certificate. That client must not be able to make itself root.
#[tokio::test]
async fn a_trusted_certificate_signs_only_if_it_is_a_ca() {
    let authority = Authority::new();
    let good = authority.issue("server", &["localhost"]);
    for claim in [IsCa::ExplicitNoCa, IsCa::NoCa] {
        let app = Authority::with(|params| {
            *params = named("app", &["app.example"]);
            params.is_ca = claim;
        });
        let root = app.issue("root", &[]);
        let trusting = || server(Settings { trusted_ca_file: root.trusted_ca_file.clone(), ..good.clone() });
        let key_file = app.write("app-key.pem", app.ca.key().serialize_pem());
        let itself = Settings { cert_file: root.trusted_ca_file.clone(), key_file, ..good.clone() };
        expect("itself", errors(trusting(), client(itself)).await, ("", ""));
        let signed = Settings { trusted_ca_file: good.trusted_ca_file.clone(), ..root.clone() };
        let why = r#"the certificate "app" has signed the certificate "root", but it lacks the constraint CA:TRUE"#;
        expect("signed", errors(trusting(), client(signed)).await, (why, "remote error: tls: unknown certificate"));
    }
}

/// Certificates that all sign each other have more chains than can be tried.
#[tokio::test]
async fn the_search_for_a_chain_is_bounded() {
    let authority = Authority::new();
    let key = KeyPair::generate().unwrap().serialize_pem();
    let key = || KeyPair::from_pem(&key).unwrap();
    let cas = (0..30).map(|i| {
        let mut params = named_ca("loop");
        params.subject_alt_names = named("loop", &[&format!("{i}.example")]).subject_alt_names;
        CertifiedIssuer::self_signed(params, key()).unwrap()
    });
    let cas: Vec<_> = cas.collect();
    let leaf = named("leaf", &[]).signed_by(&key(), &*cas[0]).unwrap().pem();
    let chain = authority.write("loop.pem", cas.iter().fold(leaf, |all, ca| all + &ca.pem()));
    let error = verify(&chain, Role::Client, &authority.issue("server", &[])).unwrap_err();
    assert!(error.contains("signature check attempts limit reached"), "{error}");
}

/// A root and a leaf in PEM, and the intermediate CA between them, which has names and constraints of all kinds.
static CONSTRAINED: LazyLock<(String, String, Vec<u8>)> = LazyLock::new(|| {
    let key = || KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let root = CertifiedIssuer::self_signed(named_ca("root"), key()).unwrap();
    let mut params = named_ca("middle");
    params.subject_alt_names = named("", &["a.example", "10.0.0.1"]).subject_alt_names;
    params.subject_alt_names.push(SanType::URI("spiffe://a.example/b".try_into().unwrap()));
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("example".into()), GeneralSubtree::Rfc822Name("a@b".into())],
        excluded_subtrees: vec![GeneralSubtree::IpAddress("10.0.0.0/8".parse().unwrap())],
    });
    let middle = CertifiedIssuer::signed_by(params, key(), &*root).unwrap();
    let leaf = named("leaf", &["b.example"]).signed_by(&key(), &*middle).unwrap();
    (root.pem(), leaf.pem(), middle.der().to_vec())
});

proptest! {
    #![proptest_config(soak::property(1_000, 39))]

    /// All extensions of a certificate are read before its signature is verified.
    #[test]
    fn a_chain_with_a_damaged_ca_is_refused(at: prop::sample::Index, bits in 0..=u8::MAX) {
        let (root, leaf, middle) = &*CONSTRAINED;
        let mut der = middle.clone();
        *at.get_mut(&mut der) ^= bits;
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings { trusted_ca_file: write(dir.path(), "root.pem", root), ..Settings::default() };
        let chain = format!("{leaf}{}", pem::encode(&pem::Pem::new("CERTIFICATE", der)));
        let found = verify(&write(dir.path(), "chain.pem", chain), Role::Client, &settings);
        prop_assert_eq!(found.is_ok(), bits == 0, "{:?}", found);
    }
}
