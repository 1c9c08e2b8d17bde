//! Verifies the certificates that the other side of a TLS connection sends.
//!
//! Arbitrary bytes are parsed as a certificate, which no CA must vouch for. They never have a valid signature, and so
//! do not reach most rules. Therefore the input also describes a chain, which is signed here. A chain with a flaw must
//! be refused. One without must be accepted, unless it has arbitrary names or extensions.
#![no_main]

use std::sync::LazyLock;
use std::{env, fs, process};

use libfuzzer_sys::fuzz_target;
use lockstep_fuzz::choices::Choices;
use lockstep_host::net::tls::dry_run::{self, Role, check_syntax};
use lockstep_host::net::tls::{Certificate, Details, Settings};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, NameConstraints, SanType, date_time_ymd,
};

const HOST: &str = "member.example";
const MAX_CAS: u8 = 4;
/// The last numbers of the extensions 2.5.29.* that the verifier reads: key IDs, usages, names and policies.
const EXTENSIONS: &[u64] = &[14, 15, 17, 19, 30, 32, 33, 35, 36, 37, 54];

/// A key for each height in a chain. The leaf has height 0. The keys are fixed, so that a saved input fails again.
static KEYS: LazyLock<Vec<KeyPair>> = LazyLock::new(|| {
    const ED25519_PKCS8_HEAD: &[u8] = &[0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    (0..=MAX_CAS).map(|height| KeyPair::try_from([ED25519_PKCS8_HEAD, &[height; 32]].concat()).unwrap()).collect()
});

#[derive(Default)]
struct Chain {
    /// In DER, from the leaf to the root.
    certificates: Vec<Vec<u8>>,
    has_flaw: bool,
    has_arbitrary_parts: bool,
}

fuzz_target!(|data: &[u8]| {
    parse(data);
    let mut choices = Choices::new(data);
    let role = choices.one_of(&[Role::Client, Role::Server, Role::ServerAt(HOST)]);
    let Chain { certificates: mut sent, has_flaw, has_arbitrary_parts } = Chain::draw(&mut choices);
    sent.iter().for_each(|der| parse(der));
    let root = sent.pop().unwrap();
    if choices.one_in(2) {
        sent[1..].reverse();
    }
    match verify(&sent, &root, role) {
        Ok(()) => assert!(!has_flaw, "a chain with a flaw is accepted"),
        Err(why) => assert!(has_flaw || has_arbitrary_parts, "a valid chain is refused: {why}"),
    }
    // The fuzzer may learn the bytes of a real certificate from comparisons.
    if data != root && !sent.iter().any(|der| der == data) {
        sent[0] = data.to_vec();
        assert!(verify(&sent, &root, role).is_err(), "a certificate that nobody has signed is accepted");
    }
});

impl Chain {
    fn draw(choices: &mut Choices) -> Chain {
        let mut chain = Chain::default();
        let top = 1 + choices.below(MAX_CAS);
        for height in 0..=top {
            let mut params = valid(height);
            if choices.one_in(8) {
                chain.has_flaw = true;
                add_flaw(&mut params, height, choices);
            } else {
                while choices.one_in(4) {
                    chain.has_arbitrary_parts = true;
                    add_arbitrary_part(&mut params, choices);
                }
            }
            let above = top.min(height + 1);
            let is_forged = height < top && choices.one_in(32);
            chain.has_flaw |= is_forged;
            let issuer = Issuer::new(valid(above), &KEYS[usize::from(if is_forged { height } else { above })]);
            chain.certificates.push(params.signed_by(&KEYS[usize::from(height)], &issuer).unwrap().der().to_vec());
        }
        chain
    }
}

fn valid(height: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, format!("height {height}"));
    match height {
        0 => params.subject_alt_names.push(SanType::DnsName(HOST.try_into().unwrap())),
        _ => params.is_ca = IsCa::Ca(BasicConstraints::Constrained(height - 1)),
    }
    params
}

fn add_flaw(params: &mut CertificateParams, height: u8, choices: &mut Choices) {
    let domain = |name: &str| vec![GeneralSubtree::DnsName(name.to_owned())];
    match (choices.below(9), height) {
        (0, 2..) => params.is_ca = IsCa::Ca(BasicConstraints::Constrained(height - 2)),
        (1, 1..) => params.is_ca = if choices.one_in(2) { IsCa::NoCa } else { IsCa::ExplicitNoCa },
        (2, 1..) => params.key_usages = vec![KeyUsagePurpose::DigitalSignature],
        (3, 1..) => constraints(params).permitted_subtrees = domain("ember.example"),
        (4, 1..) => constraints(params).excluded_subtrees = domain("EXAMPLE"),
        (5, _) => params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
        (6, _) => add_extension(params, 99, true, &[5, 0]),
        (7, _) => params.not_before = date_time_ymd(4000, 1, 1),
        _ => params.not_after = date_time_ymd(2000, 1, 1),
    }
}

fn add_arbitrary_part(params: &mut CertificateParams, choices: &mut Choices) {
    let bytes: Vec<u8> = (0..choices.below(64)).map(|_| choices.byte()).collect();
    let text: String = bytes.iter().map(|byte| char::from(byte & 0x7f)).collect();
    match choices.below(8) {
        0 => params.subject_alt_names.push(SanType::DnsName(text.try_into().unwrap())),
        1 => params.subject_alt_names.push(SanType::Rfc822Name(text.try_into().unwrap())),
        2 => params.subject_alt_names.push(SanType::URI(text.try_into().unwrap())),
        3 => constraints(params).permitted_subtrees.push(GeneralSubtree::DnsName(text)),
        4 => constraints(params).excluded_subtrees.push(GeneralSubtree::Rfc822Name(text)),
        _ => add_extension(params, choices.one_of(EXTENSIONS), choices.one_in(2), &bytes),
    }
}

fn constraints(params: &mut CertificateParams) -> &mut NameConstraints {
    let none = NameConstraints { permitted_subtrees: Vec::new(), excluded_subtrees: Vec::new() };
    params.name_constraints.get_or_insert(none)
}

fn add_extension(params: &mut CertificateParams, number: u64, is_critical: bool, content: &[u8]) {
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, number], content.to_vec());
    extension.set_criticality(is_critical);
    params.custom_extensions.push(extension);
}

fn parse(der: &[u8]) {
    if let Ok(details) = Details::parse(der) {
        assert_eq!(details.der, der);
    }
    assert!(check_syntax(der).is_err() || Certificate::parse(der).is_ok());
    if let Ok(certificate) = Certificate::parse(der) {
        assert_ne!(certificate.serial.first(), Some(&0));
        assert!(!certificate.name().is_empty());
    }
}

fn verify(sent: &[Vec<u8>], root: &[u8], role: Role<'_>) -> Result<(), String> {
    let pem = |der: &[u8]| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lockstep_core::base64::encode(der))
    };
    let file = |name| format!("{}/lockstep-fuzz-{}-{name}.pem", env::temp_dir().display(), process::id());
    fs::write(file("root"), pem(root)).unwrap();
    fs::write(file("sent"), sent.iter().map(|der| pem(der)).collect::<String>()).unwrap();
    let settings = Settings { trusted_ca_file: file("root"), ..Settings::default() };
    let verdict = dry_run::verify(&file("sent"), role, &settings);
    fs::remove_file(file("root")).and(fs::remove_file(file("sent"))).unwrap();
    verdict
}
