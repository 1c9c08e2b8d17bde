//! Everything that a certificate says, for people who read it, and for renewals. A renewal repeats names and extensions
//! exactly as they are encoded.

use std::fmt;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::{SubjectPublicKeyInfo, X509Name};

use super::certificate::{self, Certificate, cause, malformed, significant};
use super::pem;

/// The names of the bits in the extension for key usage, in their order.
const KEY_USAGES: [&str; 9] = [
    "digital signature",
    "non-repudiation",
    "key encipherment",
    "data encipherment",
    "key agreement",
    "certificate sign",
    "CRL sign",
    "encipher only",
    "decipher only",
];

#[derive(Clone, Debug)]
pub struct Details {
    pub certificate: Certificate,
    pub subject: Name,
    pub issuer: Name,
    pub emails: Vec<String>,
    pub key: KeyKind,
    /// The public key with its algorithm, in DER.
    pub public_key: Vec<u8>,
    /// The identifier by which certificates name the key of their issuer.
    pub key_id: Option<Vec<u8>>,
    /// Whether the certificate may sign others.
    pub is_ca: bool,
    pub usages: Vec<String>,
    pub extensions: Vec<Extension>,
    /// The whole certificate.
    pub der: Vec<u8>,
}

/// The name of a subject or an issuer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// Such as `O=Example, CN=etcd CA`.
    pub text: String,
    pub der: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// With the number of bits.
    Rsa(usize),
    P256,
    P384,
    P521,
    Ed25519,
    /// With the identifier of the algorithm.
    Other(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extension {
    /// The content of the object identifier in DER, without its tag and length.
    pub id: Vec<u8>,
    pub is_critical: bool,
    pub value: Vec<u8>,
}

/// The error about a file that begins with a list in DER.
const JOINED_LISTS: &str =
    "data after the end of the list of revoked certificates: several lists in one file must be in PEM";

/// What a file contains.
#[derive(Clone, Debug)]
pub enum File {
    Certificates(Vec<Details>),
    Lists(Vec<RevocationList>),
}

/// A list of revoked certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevocationList {
    pub issuer: Name,
    /// When the list was made, in Unix time.
    pub made_s: i64,
    /// When a newer list is due, in Unix time. `None`: the list does not say it.
    pub next_s: Option<i64>,
    pub revoked: Vec<Revoked>,
}

/// An entry in a list of revoked certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revoked {
    /// In the form of [`Certificate::serial`].
    pub serial: Vec<u8>,
    /// Unix time.
    pub since_s: i64,
}

impl Details {
    /// Reads all certificates in a PEM file. There is at least one.
    pub fn read(path: &str) -> Result<Vec<Details>, String> {
        let all = pem::certificates(path)?;
        all.iter().map(|der| Details::parse(der).map_err(|error| format!("{path}: {error}"))).collect()
    }

    pub fn parse(der: &[u8]) -> Result<Details, String> {
        let parsed = certificate::parse(der)?;
        let names = parsed.subject_alternative_name().map_err(malformed)?;
        let emails = names.iter().flat_map(|extension| &extension.value.general_names).filter_map(|name| match name {
            GeneralName::RFC822Name(email) => Some((*email).to_owned()),
            _ => None,
        });
        let key_id = parsed.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        });
        let is_ca = parsed.basic_constraints().map_err(malformed)?.is_some_and(|constraints| constraints.value.ca);
        let signs = parsed.key_usage().map_err(malformed)?.is_none_or(|usage| usage.value.key_cert_sign());
        let extensions = parsed.extensions().iter().map(|extension| Extension {
            id: extension.oid.as_bytes().to_vec(),
            is_critical: extension.critical,
            value: extension.value.to_vec(),
        });
        Ok(Details {
            certificate: Certificate::of(&parsed)?,
            subject: Name::of(parsed.subject()),
            issuer: Name::of(parsed.issuer()),
            emails: emails.collect(),
            key: KeyKind::of(parsed.public_key()),
            public_key: parsed.public_key().raw.to_vec(),
            key_id,
            is_ca: is_ca && signs,
            usages: usages(&parsed)?,
            extensions: extensions.collect(),
            der: der.to_vec(),
        })
    }

    /// Whether the certificate names itself as its issuer, like that of a root CA.
    pub fn is_self_signed(&self) -> bool {
        self.subject.der == self.issuer.der
    }

    /// All names for which the certificate is valid.
    pub fn names(&self) -> Vec<String> {
        let Certificate { uris, .. } = &self.certificate;
        self.certificate.hosts().into_iter().chain(uris.iter().cloned()).chain(self.emails.iter().cloned()).collect()
    }
}

impl Name {
    fn of(name: &X509Name<'_>) -> Name {
        Name { text: name.to_string(), der: name.as_raw().to_vec() }
    }
}

impl KeyKind {
    pub(super) fn of(key: &SubjectPublicKeyInfo<'_>) -> KeyKind {
        if let Ok(PublicKey::RSA(key)) = key.parsed() {
            return KeyKind::Rsa(key.key_size());
        }
        // An elliptic curve is a parameter of the algorithm.
        let curve = key.algorithm.parameters.clone().and_then(|parameters| parameters.oid().ok());
        match curve.as_ref().unwrap_or(&key.algorithm.algorithm).to_id_string().as_str() {
            "1.2.840.10045.3.1.7" => KeyKind::P256,
            "1.3.132.0.34" => KeyKind::P384,
            "1.3.132.0.35" => KeyKind::P521,
            "1.3.101.112" => KeyKind::Ed25519,
            other => KeyKind::Other(other.to_owned()),
        }
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyKind::Rsa(bits) => write!(f, "RSA, {bits} bits"),
            KeyKind::P256 => f.write_str("ECDSA P-256"),
            KeyKind::P384 => f.write_str("ECDSA P-384"),
            KeyKind::P521 => f.write_str("ECDSA P-521"),
            KeyKind::Ed25519 => f.write_str("Ed25519"),
            KeyKind::Other(id) => f.write_str(id),
        }
    }
}

impl File {
    pub fn read(path: &str) -> Result<File, String> {
        match (Details::read(path), RevocationList::read(path)) {
            (Ok(certificates), _) => Ok(File::Certificates(certificates)),
            (_, Ok(lists)) => Ok(File::Lists(lists)),
            (_, Err(why)) if why.ends_with(JOINED_LISTS) => Err(why),
            (Err(why), _) => Err(why),
        }
    }
}

/// Parses a list of revoked certificates.
pub(super) fn parse_list(der: &[u8]) -> Result<CertificateRevocationList<'_>, String> {
    match CertificateRevocationList::from_der(der) {
        Ok(([], list)) => Ok(list),
        Ok(_) => Err(JOINED_LISTS.to_owned()),
        Err(error) => Err(format!("malformed list of revoked certificates: {}", cause(error.into()))),
    }
}

impl RevocationList {
    /// Reads all lists in a file, in PEM or DER. There is at least one.
    pub fn read(path: &str) -> Result<Vec<RevocationList>, String> {
        let parse = |der: &[u8]| {
            let list = parse_list(der).map_err(|error| format!("{path}: {error}"))?;
            let revoked = list.iter_revoked_certificates().map(|entry| Revoked {
                serial: significant(entry.raw_serial()).to_vec(),
                since_s: entry.revocation_date.timestamp(),
            });
            Ok(RevocationList {
                issuer: Name::of(list.issuer()),
                made_s: list.last_update().timestamp(),
                next_s: list.next_update().map(|time| time.timestamp()),
                revoked: revoked.collect(),
            })
        };
        pem::revocation_lists(path)?.iter().map(|der| parse(der.as_ref())).collect()
    }
}

impl Revoked {
    /// The serial number in hexadecimal, as [`Certificate::serial_text`] writes it.
    pub fn serial_text(&self) -> String {
        certificate::hexadecimal(&self.serial)
    }
}

fn usages(certificate: &X509Certificate<'_>) -> Result<Vec<String>, String> {
    let mut usages = Vec::new();
    if let Some(usage) = certificate.key_usage().map_err(malformed)? {
        let flags = usage.value.flags;
        let named = KEY_USAGES.iter().enumerate().filter(|(bit, _)| flags >> bit & 1 == 1);
        usages.extend(named.map(|(_, name)| (*name).to_owned()));
    }
    if let Some(purposes) = certificate.extended_key_usage().map_err(malformed)? {
        let purposes = purposes.value;
        let known = [
            (purposes.any, "any purpose"),
            (purposes.server_auth, "server auth"),
            (purposes.client_auth, "client auth"),
            (purposes.code_signing, "code signing"),
            (purposes.email_protection, "email protection"),
            (purposes.time_stamping, "time stamping"),
            (purposes.ocsp_signing, "OCSP signing"),
        ];
        usages.extend(known.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| (*name).to_owned()));
        usages.extend(purposes.other.iter().map(|id| id.to_id_string()));
    }
    Ok(usages)
}
