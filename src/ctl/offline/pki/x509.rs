//! Writes and signs certificates and lists of revoked certificates.
//!
//! rcgen makes the keys and signatures, but it does not write the certificates: of a name with several values of one
//! kind, such as `DC=example, DC=com`, it keeps only the last. Here, existing names and extensions are copied as they
//! are encoded. So every CA can issue certificates, and a renewed certificate says what the old one said.

use std::net::IpAddr;

use lockstep_core::calendar;
use lockstep_host::net::tls::details::{Extension, Revoked};
use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{
    KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512, PKCS_ED25519, PKCS_RSA_SHA256,
    SigningKey,
};
use sha2::{Digest, Sha256};
use yasna::models::{ObjectIdentifier, TaggedDerValue};
use yasna::tags::{TAG_GENERALIZEDTIME, TAG_OID, TAG_UTCTIME};
use yasna::{DERWriter, DERWriterSeq, Tag, construct_der};

/// The last numbers of the identifiers of extensions, which all begin with 2.5.29.
const SUBJECT_KEY_ID: u8 = 14;
const KEY_USAGE: u8 = 15;
const SUBJECT_ALTERNATIVE_NAME: u8 = 17;
const BASIC_CONSTRAINTS: u8 = 19;
const CRL_NUMBER: u8 = 20;
const AUTHORITY_KEY_ID: u8 = 35;
const EXTENDED_KEY_USAGE: u8 = 37;

/// The purposes of a certificate: the last numbers of their identifiers, which begin with 1.3.6.1.5.5.7.3.
pub(super) const SERVER_AUTH: u64 = 1;
pub(super) const CLIENT_AUTH: u64 = 2;

/// The bits of the key usage, and their number.
pub(super) const CA_USAGE: (u8, usize) = (0b1000_0110, 7);
pub(super) const TLS_USAGE: (u8, usize) = (0b1000_0000, 1);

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

/// Returns a certificate in DER.
pub(super) fn certificate(content: &Content<'_>, issuer: Issuer<'_>) -> Result<Vec<u8>, String> {
    signed(issuer.key, |writer, algorithm| {
        // The number of version 3.
        writer.next().write_tagged(Tag::context(0), |writer| writer.write_u8(2));
        writer.next().write_bigint_bytes(content.serial, true);
        writer.next().write_der(algorithm);
        writer.next().write_der(issuer.name);
        writer.next().write_sequence(|writer| {
            write_time(writer.next(), content.not_before_s);
            write_time(writer.next(), content.not_after_s);
        });
        writer.next().write_der(content.subject);
        writer.next().write_der(content.public_key);
        writer.next().write_tagged(Tag::context(3), |writer| {
            writer.write_sequence(|writer| {
                content.extensions.iter().for_each(|extension| write_extension(writer.next(), extension));
                let own = extension(SUBJECT_KEY_ID, false, |writer| writer.write_bytes(content.key_id));
                write_extension(writer.next(), &own);
                issuer.key_id.into_iter().for_each(|id| write_extension(writer.next(), &authority_key_id(id)));
            });
        });
    })
}

/// Returns a list of revoked certificates in DER. `now_s` is also its number, so each list has a higher one.
pub(super) fn revocation_list(
    revoked: &[Revoked],
    now_s: i64,
    next_s: i64,
    issuer: Issuer<'_>,
) -> Result<Vec<u8>, String> {
    signed(issuer.key, |writer, algorithm| {
        // The number of version 2.
        writer.next().write_u8(1);
        writer.next().write_der(algorithm);
        writer.next().write_der(issuer.name);
        write_time(writer.next(), now_s);
        write_time(writer.next(), next_s);
        // RFC 5280 forbids an empty sequence here.
        if !revoked.is_empty() {
            writer.next().write_sequence(|writer| {
                for entry in revoked {
                    writer.next().write_sequence(|writer| {
                        writer.next().write_bigint_bytes(&entry.serial, true);
                        write_time(writer.next(), entry.since_s);
                    });
                }
            });
        }
        writer.next().write_tagged(Tag::context(0), |writer| {
            writer.write_sequence(|writer| {
                issuer.key_id.into_iter().for_each(|id| write_extension(writer.next(), &authority_key_id(id)));
                write_extension(writer.next(), &extension(CRL_NUMBER, false, |writer| writer.write_i64(now_s)));
            });
        });
    })
}

/// A name without any parts.
pub(super) fn no_name() -> Vec<u8> {
    construct_der(|writer| writer.write_sequence(|_| ()))
}

/// A name that consists of a common name.
pub(super) fn common_name(text: &str) -> Vec<u8> {
    construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_set(|writer| {
                writer.next().write_sequence(|writer| {
                    writer.next().write_oid(&ObjectIdentifier::from_slice(&[2, 5, 4, 3]));
                    writer.next().write_utf8_string(text);
                });
            });
        });
    })
}

/// The identifier of a new key.
pub(super) fn key_id(public_key: &[u8]) -> Vec<u8> {
    Sha256::digest(public_key)[..20].to_vec()
}

/// Whether an extension identifies the certificate's key or that of its issuer.
pub(super) fn identifies_key(extension: &Extension) -> bool {
    [SUBJECT_KEY_ID, AUTHORITY_KEY_ID].iter().any(|number| extension.id == [0x55, 0x1d, *number])
}

/// Whether the certificate may sign others.
pub(super) fn constraints(is_ca: bool) -> Extension {
    extension(BASIC_CONSTRAINTS, true, |writer| {
        writer.write_sequence(|writer| {
            if is_ca {
                writer.next().write_bool(true);
            }
        });
    })
}

pub(super) fn usage((bits, count): (u8, usize)) -> Extension {
    extension(KEY_USAGE, true, |writer| writer.write_bitvec_bytes(&[bits], count))
}

pub(super) fn purposes(purposes: &[u64]) -> Extension {
    extension(EXTENDED_KEY_USAGE, false, |writer| {
        writer.write_sequence(|writer| {
            for purpose in purposes {
                let id = ObjectIdentifier::from_slice(&[1, 3, 6, 1, 5, 5, 7, 3, *purpose]);
                writer.next().write_oid(&id);
            }
        });
    })
}

pub(super) fn names(hosts: &[Host]) -> Extension {
    extension(SUBJECT_ALTERNATIVE_NAME, false, |writer| {
        writer.write_sequence(|writer| {
            for host in hosts {
                let (tag, bytes) = match host {
                    Host::Name(name) => (2, name.as_bytes().to_vec()),
                    Host::Uri(uri) => (6, uri.as_bytes().to_vec()),
                    Host::Address(IpAddr::V4(address)) => (7, address.octets().to_vec()),
                    Host::Address(IpAddr::V6(address)) => (7, address.octets().to_vec()),
                };
                writer.next().write_tagged_implicit(Tag::context(tag), |writer| writer.write_bytes(&bytes));
            }
        });
    })
}

/// Encodes blocks of the same kind, such as `CERTIFICATE`, as text.
pub(super) fn to_pem<'a>(label: &str, blocks: impl IntoIterator<Item = &'a [u8]>) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    blocks.into_iter().map(|der| pem::encode_config(&Pem::new(label, der), config)).collect()
}

/// Signs the sequence that `write` writes. Its second argument is the algorithm of the signature.
fn signed(key: &KeyPair, write: impl FnOnce(&mut DERWriterSeq<'_>, &[u8])) -> Result<Vec<u8>, String> {
    let algorithm = algorithm(key)?;
    let content = construct_der(|writer| writer.write_sequence(|writer| write(writer, &algorithm)));
    let signature = key.sign(&content).map_err(|error| format!("cannot sign with the key of the CA: {error}"))?;
    Ok(construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_der(&content);
            writer.next().write_der(&algorithm);
            writer.next().write_bitvec_bytes(&signature, signature.len() * 8);
        });
    }))
}

/// The identifier of the algorithm with which a key signs.
fn algorithm(key: &KeyPair) -> Result<Vec<u8>, String> {
    let known: [(_, &[u64]); 5] = [
        (&PKCS_RSA_SHA256, &[1, 2, 840, 113_549, 1, 1, 11]),
        (&PKCS_ECDSA_P256_SHA256, &[1, 2, 840, 10_045, 4, 3, 2]),
        (&PKCS_ECDSA_P384_SHA384, &[1, 2, 840, 10_045, 4, 3, 3]),
        (&PKCS_ECDSA_P521_SHA512, &[1, 2, 840, 10_045, 4, 3, 4]),
        (&PKCS_ED25519, &[1, 3, 101, 112]),
    ];
    let found = known.iter().find(|(algorithm, _)| key.is_compatible(algorithm));
    let (algorithm, id) = found.ok_or("cannot sign with this kind of key: use an RSA, ECDSA or Ed25519 key")?;
    Ok(construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_oid(&ObjectIdentifier::from_slice(id));
            // The standard requires this for RSA, and forbids it for the others.
            if **algorithm == PKCS_RSA_SHA256 {
                writer.next().write_null();
            }
        });
    }))
}

fn authority_key_id(id: &[u8]) -> Extension {
    extension(AUTHORITY_KEY_ID, false, |writer| {
        writer.write_sequence(|writer| {
            writer.next().write_tagged_implicit(Tag::context(0), |writer| writer.write_bytes(id));
        });
    })
}

fn extension(number: u8, is_critical: bool, write: impl FnOnce(DERWriter<'_>)) -> Extension {
    Extension { id: vec![0x55, 0x1d, number], is_critical, value: construct_der(write) }
}

fn write_extension(writer: DERWriter<'_>, extension: &Extension) {
    writer.write_sequence(|writer| {
        let id = TaggedDerValue::from_tag_and_bytes(TAG_OID, extension.id.clone());
        writer.next().write_tagged_der(&id);
        if extension.is_critical {
            writer.next().write_bool(true);
        }
        writer.next().write_bytes(&extension.value);
    });
}

/// Writes a date as RFC 5280 requires: until 2049, years have two digits.
fn write_time(writer: DERWriter<'_>, unix_s: i64) {
    let time = calendar::of_unix(unix_s);
    let digits = time.strftime("%Y%m%d%H%M%SZ").to_string();
    let (tag, digits) = match time.year() {
        1950..=2049 => (TAG_UTCTIME, &digits[2..]),
        _ => (TAG_GENERALIZEDTIME, &digits[..]),
    };
    writer.write_tagged_der(&TaggedDerValue::from_tag_and_bytes(tag, digits.into()));
}
