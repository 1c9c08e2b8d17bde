//! Writes and signs certificates and lists of revoked certificates.
//!
//! rcgen makes the keys and signatures, but it does not write the certificates: of a name with several values of one
//! kind, such as `DC=example, DC=com`, it keeps only the last. Here, existing names and extensions are copied as they
//! are encoded. So every CA can issue certificates, and a renewed certificate says what the old one said.

use std::net::IpAddr;

use der::asn1::{Any, BitString, Ia5String, OctetString, Uint, Utf8StringRef};
use der::oid::db::{rfc4519, rfc5280, rfc5912, rfc8410};
use der::oid::{AssociatedOid, ObjectIdentifier};
use der::{DateTime, Decode, Encode, Sequence};
use lockstep_host::net::tls::details::{Extension, Revoked};
use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{
    KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512, PKCS_ED25519, PKCS_RSA_SHA256,
    SigningKey,
};
use sha2::{Digest, Sha256};
use x509_cert::Version;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, CrlNumber, ExtendedKeyUsage, KeyUsage, KeyUsages, SubjectAltName,
    SubjectKeyIdentifier,
};
use x509_cert::name::{RdnSequence, RelativeDistinguishedName};
use x509_cert::spki::AlgorithmIdentifierOwned as Algorithm;
use x509_cert::time::{Time, Validity};

pub(super) const SERVER_AUTH: ObjectIdentifier = rfc5280::ID_KP_SERVER_AUTH;
pub(super) const CLIENT_AUTH: ObjectIdentifier = rfc5280::ID_KP_CLIENT_AUTH;
pub(super) const CA_USAGE: &[KeyUsages] = &[KeyUsages::DigitalSignature, KeyUsages::KeyCertSign, KeyUsages::CRLSign];
pub(super) const TLS_USAGE: &[KeyUsages] = &[KeyUsages::DigitalSignature];

/// Who signs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Issuer<'a> {
    /// As it is encoded in the issuer's certificate.
    pub name: &'a [u8],
    pub key_id: Option<&'a [u8]>,
    pub key: &'a KeyPair,
}

/// What a new certificate says, except for its issuer.
#[derive(Debug)]
pub(super) struct Content<'a> {
    pub serial: &'a [u8],
    /// Unix time.
    pub not_before_s: i64,
    /// Unix time.
    pub not_after_s: i64,
    pub subject: &'a [u8],
    pub public_key: &'a [u8],
    pub key_id: &'a [u8],
    /// Without those that identify keys.
    pub extensions: &'a [Extension],
}

/// A name for which a certificate is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Host {
    Address(IpAddr),
    Name(String),
    Uri(String),
}

/// The library's own type would encode names and keys anew.
#[derive(Sequence)]
struct Certificate {
    #[asn1(context_specific = "0")]
    version: Version,
    serial: Uint,
    algorithm: Algorithm,
    issuer: Any,
    validity: Validity,
    subject: Any,
    public_key: Any,
    #[asn1(context_specific = "3")]
    extensions: Vec<Encoded>,
}

#[derive(Sequence)]
struct RevocationList {
    version: Version,
    algorithm: Algorithm,
    issuer: Any,
    now: Time,
    next: Time,
    /// RFC 5280 forbids an empty sequence here.
    revoked: Option<Vec<Revocation>>,
    #[asn1(context_specific = "0")]
    extensions: Vec<Encoded>,
}

/// An extension. The library's own type refuses identifiers with large numbers.
#[derive(Sequence)]
struct Encoded {
    id: Any,
    #[asn1(default = "Default::default")]
    is_critical: bool,
    value: OctetString,
}

#[derive(Sequence)]
struct Revocation {
    serial: Uint,
    since: Time,
}

/// Returns a certificate in DER.
pub(super) fn certificate(content: &Content<'_>, issuer: Issuer<'_>) -> Result<Vec<u8>, String> {
    signed(issuer.key, |algorithm| {
        let own_id = extension(&SubjectKeyIdentifier(OctetString::new(content.key_id)?), false);
        Ok(Certificate {
            version: Version::V3,
            serial: Uint::new(&[&[0], content.serial].concat())?,
            algorithm,
            issuer: Any::from_der(issuer.name)?,
            validity: Validity::new(time(content.not_before_s)?, time(content.not_after_s)?),
            subject: Any::from_der(content.subject)?,
            public_key: Any::from_der(content.public_key)?,
            extensions: with_issuer(&[content.extensions, &[own_id]].concat(), issuer)?,
        })
    })
}

/// Returns a list of revoked certificates in DER. `now_s` is also its number, so each list has a higher one.
pub(super) fn revocation_list(
    revoked: &[Revoked],
    now_s: i64,
    next_s: i64,
    issuer: Issuer<'_>,
) -> Result<Vec<u8>, String> {
    let entry = |it: &Revoked| {
        Ok(Revocation { serial: Uint::new(&[&[0], &it.serial[..]].concat())?, since: time(it.since_s)? })
    };
    signed(issuer.key, |algorithm| {
        Ok(RevocationList {
            version: Version::V2,
            algorithm,
            issuer: Any::from_der(issuer.name)?,
            now: time(now_s)?,
            next: time(next_s)?,
            revoked: (!revoked.is_empty())
                .then(|| revoked.iter().map(entry).collect::<der::Result<_>>())
                .transpose()?,
            extensions: with_issuer(&[extension(&CrlNumber(Uint::new(&now_s.to_be_bytes())?), false)], issuer)?,
        })
    })
}

/// A name that consists of a common name, or has no parts.
pub(super) fn name(common_name: Option<&str>) -> Result<Vec<u8>, String> {
    let part = |text| {
        let value = AttributeTypeAndValue { oid: rfc4519::CN, value: Utf8StringRef::new(text)?.into() };
        RelativeDistinguishedName::try_from(vec![value])
    };
    let parts = common_name.into_iter().map(part).collect::<der::Result<Vec<_>>>();
    parts.and_then(|parts| RdnSequence::from(parts).to_der()).map_err(failed)
}

/// The identifier of a new key.
pub(super) fn key_id(public_key: &[u8]) -> Vec<u8> {
    Sha256::digest(public_key)[..20].to_vec()
}

/// Whether an extension identifies the certificate's key or that of its issuer.
pub(super) fn identifies_key(extension: &Extension) -> bool {
    [SubjectKeyIdentifier::OID, AuthorityKeyIdentifier::OID].iter().any(|id| extension.id == id.as_bytes())
}

/// Whether the certificate may sign others.
pub(super) fn constraints(ca: bool) -> Extension {
    extension(&BasicConstraints { ca, path_len_constraint: None }, true)
}

pub(super) fn usage(usages: &[KeyUsages]) -> Extension {
    extension(&usages.iter().fold(KeyUsage(Default::default()), |all, one| KeyUsage(all.0 | *one)), true)
}

pub(super) fn purposes(purposes: &[ObjectIdentifier]) -> Extension {
    extension(&ExtendedKeyUsage(purposes.to_vec()), false)
}

pub(super) fn names(hosts: &[Host]) -> Result<Extension, String> {
    let names = hosts.iter().map(|host| match host {
        Host::Name(name) => Ia5String::new(name).map(GeneralName::DnsName),
        Host::Uri(uri) => Ia5String::new(uri).map(GeneralName::UniformResourceIdentifier),
        Host::Address(address) => Ok(GeneralName::from(*address)),
    });
    Ok(extension(&SubjectAltName(names.collect::<Result<_, _>>().map_err(failed)?), false))
}

/// Encodes blocks of the same kind, such as `CERTIFICATE`, as text.
pub(super) fn to_pem<'a>(label: &str, blocks: impl IntoIterator<Item = &'a [u8]>) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    blocks.into_iter().map(|der| pem::encode_config(&Pem::new(label, der), config)).collect()
}

/// Signs what `content` returns for the algorithm of the signature.
fn signed<T: Encode>(key: &KeyPair, content: impl FnOnce(Algorithm) -> der::Result<T>) -> Result<Vec<u8>, String> {
    let known = [
        // The standard requires this parameter for RSA, and forbids it for the others.
        (&PKCS_RSA_SHA256, rfc5912::SHA_256_WITH_RSA_ENCRYPTION, Some(Any::null())),
        (&PKCS_ECDSA_P256_SHA256, rfc5912::ECDSA_WITH_SHA_256, None),
        (&PKCS_ECDSA_P384_SHA384, rfc5912::ECDSA_WITH_SHA_384, None),
        (&PKCS_ECDSA_P521_SHA512, rfc5912::ECDSA_WITH_SHA_512, None),
        (&PKCS_ED25519, rfc8410::ID_ED_25519, None),
    ];
    let found = known.into_iter().find(|(algorithm, ..)| key.is_compatible(algorithm));
    let (_, oid, parameters) = found.ok_or("cannot sign with this kind of key: use an RSA, ECDSA or Ed25519 key")?;
    let algorithm = Algorithm { oid, parameters };
    let content = content(algorithm.clone()).and_then(|content| content.to_der()).map_err(failed)?;
    let signature = key.sign(&content).map_err(|error| format!("cannot sign with the key of the CA: {error}"))?;
    let whole = || {
        let signature = Any::encode_from(&BitString::from_bytes(&signature)?)?;
        [Any::from_der(&content)?, Any::encode_from(&algorithm)?, signature].to_der()
    };
    whole().map_err(failed)
}

fn extension<T: AssociatedOid + Encode>(value: &T, is_critical: bool) -> Extension {
    Extension { id: T::OID.as_bytes().to_vec(), is_critical, value: value.to_der().expect("a short value") }
}

/// These extensions, and the one that identifies the issuer's key.
fn with_issuer(extensions: &[Extension], issuer: Issuer<'_>) -> der::Result<Vec<Encoded>> {
    let id = issuer.key_id.map(OctetString::new).transpose()?;
    let id = id.map(|id| extension(&AuthorityKeyIdentifier { key_identifier: Some(id), ..Default::default() }, false));
    let convert = |Extension { id, is_critical, value }: &Extension| {
        let id = Any::new(der::Tag::ObjectIdentifier, &id[..])?;
        Ok(Encoded { id, is_critical: *is_critical, value: OctetString::new(&value[..])? })
    };
    extensions.iter().chain(&id).map(convert).collect()
}

fn time(unix_s: i64) -> der::Result<Time> {
    DateTime::from_unix_duration(std::time::Duration::from_secs(unix_s.max(0) as u64)).map(Time::from)
}

fn failed(error: der::Error) -> String {
    format!("cannot encode the certificate: {error}")
}
