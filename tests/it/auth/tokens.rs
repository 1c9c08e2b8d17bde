//! Tokens and passwords of users. A real etcd accepts ours, and we accept those of etcd.

use std::path::Path;
use std::time::{Duration, Instant};

use aws_lc_rs::hmac;
use lockstep_server::auth::passwords::{self, HashError};
use lockstep_server::auth::tokens::claims::{Claims, Unverified, encode};
use lockstep_server::auth::tokens::{AssignError, Owner, Settings, Tokens};
use proptest::collection::vec;
use proptest::prelude::*;
use rcgen::{
    CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512, PKCS_ED25519,
    PKCS_RSA_SHA256, RsaKeySize,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::api::gateway::ask;
use crate::config::flags::complaint;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::process::lockstepd;
use crate::util::soak;

const HOUR: Duration = Duration::from_secs(3_600);

/// The signing methods, each with the name of its key in [`keys`].
const METHODS: [(&str, &str); 13] = [
    ("HS256", "secret"),
    ("HS384", "secret"),
    ("HS512", "secret"),
    ("RS256", "rsa"),
    ("RS384", "rsa"),
    ("RS512", "rsa"),
    ("PS256", "rsa"),
    ("PS384", "rsa"),
    ("PS512", "rsa"),
    ("ES256", "p256"),
    ("ES384", "p384"),
    ("ES512", "p521"),
    ("EdDSA", "ed25519"),
];

/// Makes a folder with keys: `NAME.key` is private, `NAME.pub` public.
fn keys() -> TempDir {
    let dir = tempfile::tempdir().expect("a folder");
    let write = |name: &str, content: &str| std::fs::write(dir.path().join(name), content).expect("a file");
    let pairs = [
        ("rsa", KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, RsaKeySize::_2048)),
        ("p256", KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)),
        ("p384", KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384)),
        ("p521", KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512)),
        ("ed25519", KeyPair::generate_for(&PKCS_ED25519)),
    ];
    for (name, pair) in pairs {
        let pair = pair.expect("a key");
        write(&format!("{name}.key"), &pair.serialize_pem());
        write(&format!("{name}.pub"), &pair.public_key_pem());
        let certificate = CertificateParams::default().self_signed(&pair).expect("a certificate");
        write(&format!("{name}.crt"), &certificate.pem());
    }
    write("secret.key", "hunter2");
    write("secret.pub", "");
    write("empty", "");
    write("text", "hello");
    dir
}

/// The tokens of a server with this `--auth-token`, in which `DIR` stands for the folder of the keys.
fn tokens(flag: &str, dir: &Path) -> Tokens {
    let flag = flag.replace("DIR", &dir.display().to_string());
    Tokens::new(Settings::read(&flag).unwrap_or_else(|refusal| panic!("{flag}: {refusal:?}")), HOUR)
}

fn owner(user: &str, revision: Option<u64>) -> Option<Owner> {
    Some(Owner { user: user.into(), revision, history: None })
}

#[test]
fn each_signing_method_is_verified_with_its_public_key() {
    let (dir, others) = (keys(), keys());
    std::fs::write(others.path().join("secret.key"), "hunter3").expect("a file");
    for (method, key) in METHODS {
        let flag = format!("jwt,sign-method={method},priv-key=DIR/{key}.key");
        let issuer = tokens(&flag, dir.path());
        assert_eq!((issuer.new_prefix(), issuer.index("a.1")), (String::new(), None));
        let token = issuer.assign("älice", "", 7, 42, None).expect("a token");
        // The second time, the signature is remembered.
        for _ in 0..2 {
            assert_eq!(issuer.owner(&token), owner("älice", Some(42)), "{method}");
        }
        assert_eq!(tokens(&flag, others.path()).owner(&token), None, "{method} with another key");
        for at in [2, token.find('.').expect("a dot") + 2, token.rfind('.').expect("a dot") + 2] {
            let mut changed = token.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).expect("ASCII");
            assert_eq!(issuer.owner(&changed), None, "{method}: {changed}");
        }
        if key == "secret" {
            continue;
        }
        for public in ["pub", "crt"] {
            let reader = tokens(&format!("jwt,sign-method={method},pub-key=DIR/{key}.{public}"), dir.path());
            assert_eq!(reader.owner(&token), owner("älice", Some(42)), "{method} with .{public}");
            assert_eq!(reader.assign("älice", "", 7, 42, None), Err(AssignError::VerifyOnly));
        }
        tokens(&format!("{flag},pub-key=DIR/{key}.pub"), dir.path());
    }
}

#[test]
fn etcd_and_lockstep_accept_each_others_tokens_and_hashes() {
    let dir = keys();
    for method in ["RS256", "PS512", "ES512", "EdDSA", "HS384"] {
        let (_, key) = METHODS.iter().find(|(name, _)| *name == method).expect("a method");
        let path = dir.path().display();
        let options = format!("jwt,sign-method={method},priv-key={path}/{key}.key,ttl=1h");
        let flag = format!("--auth-token={options}");
        let Some(etcd) = Cluster::start_with(Kind::Etcd(Etcd::V37), 1, &[&flag]) else { return };
        let url = etcd.members[0].client_url();
        let post = |path: &str, token: &str, body: Value| {
            let header = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
            let answer = ask(&url, "POST", path, &header, body.to_string().as_bytes());
            (answer.status, serde_json::from_str::<Value>(&answer.body).expect("JSON"))
        };
        let ours = passwords::hash("sésame", 4).expect("a hash");
        for (path, body) in [
            ("/v3/auth/role/add", json!({ "name": "root" })),
            ("/v3/auth/user/add", json!({ "name": "root", "password": "old" })),
            ("/v3/auth/user/grant", json!({ "user": "root", "role": "root" })),
            ("/v3/auth/user/changepw", json!({ "name": "root", "hashedPassword": ours })),
            ("/v3/auth/enable", json!({})),
        ] {
            let (status, answer) = post(path, "", body);
            assert_eq!(status, 200, "{path}: {answer}");
        }
        // etcd compares the password with our hash.
        let (status, answer) = post("/v3/auth/authenticate", "", json!({ "name": "root", "password": "sésame" }));
        assert_eq!(status, 200, "{method}: {answer}");
        let tokens = tokens(&options, dir.path());
        let found = tokens.owner(answer["token"].as_str().expect("a token")).expect("an owner");
        assert_eq!(&*found.user, "root");

        let token = tokens.assign("root", "", 0, found.revision.expect("a revision"), None).expect("a token");
        let read = json!({ "key": "YQ==" });
        assert_eq!(post("/v3/kv/range", &token, read.clone()).0, 200, "{method}");
        assert_ne!(post("/v3/kv/range", &format!("{token}A"), read).0, 200, "{method}");
    }
}

#[test]
fn unusable_keys_are_refused_with_etcds_texts() {
    let dir = keys();
    let path = dir.path().display().to_string();
    std::fs::copy(dir.path().join("p384.pub"), dir.path().join("other.pub")).expect("a copy");
    let mismatch = "auth: public and private keys don't match";
    let not_pem = "invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key";
    for (options, is_etcds, error) in [
        ("sign-method=RS256", true, "auth: missing key data"),
        ("sign-method=HS256,pub-key=DIR/rsa.pub", true, "auth: missing key data"),
        ("sign-method=EdDSA,priv-key=DIR/empty", true, "auth: missing key data"),
        ("sign-method=RS256,priv-key=DIR/none", true, "auth: invalid auth options"),
        ("sign-method=RS256,priv-key=DIR/text", true, not_pem),
        ("sign-method=ES256,pub-key=DIR/text", true, not_pem),
        ("sign-method=RS256,priv-key=DIR/p256.key", true, "key is not a valid RSA private key"),
        ("sign-method=RS256,pub-key=DIR/p256.pub", true, "key is not a valid RSA public key"),
        ("sign-method=ES256,priv-key=DIR/rsa.key", true, "key is not a valid ECDSA private key"),
        ("sign-method=ES256,pub-key=DIR/rsa.pub", true, "key is not a valid ECDSA public key"),
        ("sign-method=EdDSA,priv-key=DIR/rsa.key", true, "key is not a valid Ed25519 private key"),
        ("sign-method=EdDSA,pub-key=DIR/rsa.pub", true, "key is not a valid Ed25519 public key"),
        ("sign-method=ES384,priv-key=DIR/p384.key,pub-key=DIR/p384.crt", false, ""),
        // With such a key, all logins at an etcd fail.
        ("sign-method=ES256,priv-key=DIR/p384.key", false, "key is not a valid ECDSA private key"),
    ] {
        let options = options.replace("DIR", &path);
        let settings = Settings::read(&format!("jwt,{options}"));
        let Err(refusal) = settings else {
            assert_eq!(error, "", "{options}");
            continue;
        };
        assert_eq!(refusal.error, error, "{options}: {}", refusal.reason);
        assert!(!refusal.reason.is_empty());
        if let Some(etcd) = Etcd::V37.program("etcd").filter(|_| is_etcds) {
            let theirs = complaint(&etcd, &format!("$FREE --auth-token=jwt,{options}"), &[]);
            assert_eq!(theirs, (Some(1), error.to_owned()), "{options}");
        }
    }
    let others = keys();
    let mixed = format!("jwt,sign-method=RS256,priv-key={path}/rsa.key,pub-key={}/rsa.pub", others.path().display());
    for program in Etcd::V37.program("etcd").iter().chain([&lockstepd()]) {
        assert_eq!(complaint(program, &format!("$FREE --auth-token={mixed}"), &[]), (Some(1), mismatch.to_owned()));
    }
}

/// Writes a token by hand, with a valid signature.
fn forge(header: &str, claims: &str) -> String {
    let signed = format!("{}.{}", encode(header), encode(claims));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"hunter2"), signed.as_bytes());
    format!("{signed}.{}", encode(signature))
}

#[test]
fn signed_tokens_also_need_valid_claims() {
    let dir = keys();
    let tokens = tokens("jwt,sign-method=HS256,priv-key=DIR/secret.key", dir.path());
    let header = r#"{"alg":"HS256","typ":"JWT"}"#;
    for (claims, revision) in [
        (r#"{"username":"u","revision":3}"#, Some(3)),
        (r#"{"username":"u","revision":3.9,"exp":0,"more":[]}"#, Some(3)),
        (r#"{"username":"u","revision":3,"exp":99999999999}"#, Some(3)),
        (r#"{"username":"u","revision":3,"exp":1}"#, None),
        (r#"{"username":"u","revision":3,"exp":0.5}"#, None),
        (r#"{"username":"u","revision":3,"exp":"99999999999"}"#, None),
        (r#"{"username":"u","revision":3,"nbf":1}"#, Some(3)),
        (r#"{"username":"u","revision":3,"nbf":99999999999}"#, None),
        (r#"{"username":"u","revision":"3"}"#, None),
        (r#"{"username":7,"revision":3}"#, None),
        (r#"{"username":"u"}"#, None),
        (r#"{"revision":3}"#, None),
        ("[]", None),
        ("", None),
    ] {
        let found = tokens.owner(&forge(header, claims));
        assert_eq!(found, revision.and_then(|revision| owner("u", Some(revision))), "{claims}");
    }
    let claims = r#"{"username":"u","revision":3}"#;
    for header in [r#"{"alg":"none"}"#, r#"{"alg":"HS512"}"#, r#"{"alg":["HS256"]}"#, "{}", "", "x"] {
        assert_eq!(tokens.owner(&forge(header, claims)), None, "{header}");
    }
    let token = forge(header, claims);
    let unsigned = &token[..=token.rfind('.').expect("a dot")];
    for token in [unsigned, &unsigned[..unsigned.len() - 1], &format!("{token}."), &format!("{token}="), ""] {
        assert_eq!(tokens.owner(token), None, "{token}");
    }
}

#[test]
fn expired_jwts_are_refused() {
    let dir = keys();
    let tokens = tokens("jwt,sign-method=EdDSA,priv-key=DIR/ed25519.key,ttl=-1s", dir.path());
    let token = tokens.assign("u", "", 0, 1, None).expect("a token");
    assert_eq!(tokens.owner(&token), None);
}

#[test]
fn simple_tokens_belong_to_their_users() {
    let tokens = Tokens::new(Settings::Simple, HOUR);
    let prefix = tokens.new_prefix();
    assert!(prefix.len() == 16 && prefix.bytes().all(|letter| letter.is_ascii_alphabetic()), "{prefix}");
    assert_ne!(prefix, tokens.new_prefix());
    let alice = tokens.assign("alice", &prefix, 7, 1, None).expect("a token");
    assert_eq!(alice, format!("{prefix}.7"));
    let bob = tokens.assign("bob", "abc", 8, 1, None).expect("a token");
    let carol = tokens.assign("carol", "def", 9, 1, None).expect("a token");

    assert_eq!(tokens.owner(&alice), owner("alice", None));
    assert_eq!(tokens.owner(&bob), owner("bob", None));
    let (longer, padded) = (format!("{alice}0"), format!("{prefix}.07"));
    for wrong in ["", ".", "abc", "abc.", "abc.7", "ABC.8", "ab.8", "abc.+8", "abc.8.", "abc.8.8", &longer, &padded] {
        assert_eq!(tokens.owner(wrong), None, "{wrong}");
    }
    for (token, index) in [("abc.8", Some(8)), ("x.0", Some(0)), ("x.08", None), ("x", None), ("x.-1", None)] {
        assert_eq!(tokens.index(token), index, "{token}");
    }
    assert!(!format!("{tokens:?}").contains("abc"), "{tokens:?}");

    tokens.forget("alice");
    assert_eq!((tokens.owner(&alice), tokens.owner(&bob)), (None, owner("bob", None)));
    tokens.clear();
    assert_eq!((tokens.owner(&bob), tokens.owner(&carol)), (None, None));
}

#[test]
fn unused_simple_tokens_expire_and_free_their_memory() {
    let ttl = Duration::from_millis(500);
    let tokens = Tokens::new(Settings::Simple, ttl);
    // Never later than the last use of the token.
    let mut last = Instant::now();
    for index in 0..20 {
        tokens.assign("u", "abc", index, 1, None).expect("a token");
    }
    // One of them remains in use.
    let start = Instant::now();
    while start.elapsed() < ttl * 3 / 2 {
        std::thread::sleep(Duration::from_millis(20));
        let before = Instant::now();
        if tokens.owner("abc.7").is_none() {
            assert!(last.elapsed() >= ttl, "the token expired while it was in use");
            return;
        }
        last = before;
    }
    assert_eq!(tokens.owner("abc.8"), None);
    for _ in 0..20 {
        tokens.owner("abc.8");
    }
    assert!(format!("{tokens:?}").contains("tokens: 1 ") || last.elapsed() >= ttl, "{tokens:?}");
}

#[test]
fn a_user_with_very_many_logins_only_loses_own_tokens() {
    const MAX_TOKENS: u64 = 100_000;
    let tokens = Tokens::new(Settings::Simple, HOUR);
    for (index, user) in (0..=MAX_TOKENS).map(|index| (index, if index == 0 { "rare" } else { "busy" })) {
        tokens.assign(user, "abc", index, 1, None).expect("a token");
    }
    assert_eq!(tokens.owner("abc.0"), owner("rare", None));
    assert_eq!((tokens.owner("abc.1"), tokens.owner("abc.2")), (None, owner("busy", None)));
    assert_eq!(tokens.owner(&format!("abc.{MAX_TOKENS}")), owner("busy", None));
}

#[test]
fn without_a_kind_of_tokens_nobody_gets_one() {
    let tokens = Tokens::new(Settings::parse("").expect("a valid flag"), HOUR);
    assert_eq!(tokens.assign("u", "abc", 1, 1, None), Err(AssignError::Off));
    assert_eq!((tokens.owner("abc.1"), tokens.index("abc.1")), (None, None));
}

#[test]
fn secrets_are_not_in_debug_output() {
    let dir = keys();
    for (method, key) in METHODS {
        let path = dir.path().join(format!("{key}.key"));
        let settings = Settings::parse(&format!("jwt,sign-method={method},priv-key={}", path.display()));
        let text = format!("{:?}", settings.expect("a valid flag"));
        assert_eq!(text, format!("Jwt(Keys {{ method: \"{method}\", ttl_s: 300, .. }})"));
    }
}

#[test]
fn hashes_are_those_of_gos_bcrypt() {
    // From the tests of Go's bcrypt.
    let theirs = b"$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
    assert!(passwords::is_correct(theirs, "allmine"));
    assert!(!passwords::is_correct(theirs, "allmine "));
    assert!(!passwords::is_correct(b"", ""));
    assert!(!passwords::is_correct(&theirs[..59], "allmine"));

    let longest = "ä".repeat(36);
    for password in ["", "x", &longest] {
        let hash = passwords::hash(password, 4).expect("a hash");
        let hash = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, hash).expect("base64");
        assert!(hash.starts_with(b"$2a$04$") && hash.len() == 60, "{}", String::from_utf8_lossy(&hash));
        assert!(passwords::is_correct(&hash, password));
        assert!(!passwords::is_correct(&hash, "y"));
    }
    let error = passwords::hash(&format!("{longest}x"), 4).expect_err("too long");
    assert!(matches!(error, HashError::TooLong));
    assert_eq!(error.to_string(), "bcrypt: password length exceeds 72 bytes");
}

proptest! {
    #![proptest_config(soak::property(500, 19))]

    #[test]
    fn claims_are_read_as_they_were_written(
        username in any::<String>(),
        revision in 0u64..1 << 53,
        time in 1i64..1 << 53,
    ) {
        let begins_s = Some(time / 2).filter(|t| *t > 0);
        let claims = Claims { username, revision, expires_s: Some(time), begins_s, history: None };
        let text = format!("{}.", claims.unsigned("ES256"));
        let token = Unverified::parse(&text).expect("a token");
        prop_assert_eq!(&token.method, "ES256");
        prop_assert_eq!(Claims::parse(&token.claims), Some(claims));
    }

    /// Arbitrary input is refused, without a panic.
    #[test]
    fn arbitrary_tokens_are_refused(text in "[a-zA-Z0-9._=\\-]{0,60}", bytes in vec(any::<u8>(), 0..80)) {
        let tokens = Tokens::new(Settings::Simple, HOUR);
        prop_assert_eq!(tokens.owner(&text), None);
        prop_assert_eq!(tokens.owner(&String::from_utf8_lossy(&bytes)), None);
        prop_assert!(Unverified::parse(&text).is_none());
        prop_assert!(Claims::parse(&bytes).is_none());
        prop_assert!(!passwords::is_correct(&bytes, &text));
    }
}
