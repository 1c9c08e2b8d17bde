//! Public keys, and the signatures of certificates and handshakes. The crypto library verifies them. rustls would first
//! have webpki read the whole certificate, which refuses many that etcd accepts.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};
use x509_parser::asn1_rs::Oid;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use super::certificate;
use super::chain::der;
use super::details::KeyKind;
use super::errors::refusal;

const RSA_BITS: std::ops::RangeInclusive<usize> = 2_048..=8_192;
const ELLIPTIC_CURVE: &str = "1.2.840.10045.2.1";
/// A curve that Go has, and the crypto library lacks.
const P224: &str = "1.3.132.0.33";

/// The algorithms of signatures in certificates. In the names of TLS 1.2, that of a curve has no meaning.
const SCHEMES: [(&str, SignatureScheme); 10] = [
    ("1.2.840.10045.4.3.2", SignatureScheme::ECDSA_NISTP256_SHA256),
    ("1.2.840.10045.4.3.3", SignatureScheme::ECDSA_NISTP384_SHA384),
    ("1.2.840.10045.4.3.4", SignatureScheme::ECDSA_NISTP521_SHA512),
    ("1.2.840.113549.1.1.11", SignatureScheme::RSA_PKCS1_SHA256),
    ("1.2.840.113549.1.1.12", SignatureScheme::RSA_PKCS1_SHA384),
    ("1.2.840.113549.1.1.13", SignatureScheme::RSA_PKCS1_SHA512),
    ("1.3.101.112", SignatureScheme::ED25519),
    ("2.16.840.1.101.3.4.3.17", SignatureScheme::ML_DSA_44),
    ("2.16.840.1.101.3.4.3.18", SignatureScheme::ML_DSA_65),
    ("2.16.840.1.101.3.4.3.19", SignatureScheme::ML_DSA_87),
];
const RSA_PSS: &str = "1.2.840.113549.1.1.10";
/// The hash functions of RSA-PSS, each with the length of its salt.
const PSS_SCHEMES: [(&str, u32, SignatureScheme); 3] = [
    ("2.16.840.1.101.3.4.2.1", 32, SignatureScheme::RSA_PSS_SHA256),
    ("2.16.840.1.101.3.4.2.2", 48, SignatureScheme::RSA_PSS_SHA384),
    ("2.16.840.1.101.3.4.2.3", 64, SignatureScheme::RSA_PSS_SHA512),
];
const INSECURE: [(&str, &str); 4] = [
    ("1.2.840.113549.1.1.4", "MD5-RSA"),
    ("1.2.840.113549.1.1.5", "SHA1-RSA"),
    ("1.3.14.3.2.29", "SHA1-RSA"),
    ("1.2.840.10045.4.1", "ECDSA-SHA1"),
];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Key {
    kind: KeyKind,
    /// The content of the identifier of its algorithm, in DER.
    algorithm: Vec<u8>,
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Tls12,
    Tls13,
}

impl Key {
    pub(super) fn of(key: &SubjectPublicKeyInfo<'_>) -> Result<Key, String> {
        const UNCOMPRESSED: u8 = 4;
        let algorithm = der::content(key.raw, der::SEQUENCE).and_then(|key| der::content(key, der::SEQUENCE));
        let algorithm = algorithm.ok_or("x509: malformed public key algorithm identifier")?.to_vec();
        let (kind, bytes) = (KeyKind::of(key), key.subject_public_key.data.to_vec());
        if key.algorithm.algorithm.to_id_string() == ELLIPTIC_CURVE {
            if matches!(&kind, KeyKind::Other(curve) if curve != P224) {
                return Err("x509: unsupported elliptic curve: use P-256, P-384 or P-521, by its name".to_owned());
            }
            if bytes.first() != Some(&UNCOMPRESSED) {
                return Err("its public key is a compressed point".to_owned());
            }
        }
        Ok(Key { kind, algorithm, bytes })
    }

    /// Checks that signatures of this key can be verified. The error continues a sentence about its certificate.
    pub(super) fn check(&self, algorithms: &WebPkiSupportedAlgorithms) -> Result<(), String> {
        let is_known = algorithms.all.iter().any(|known| known.public_key_alg_id().as_ref() == self.algorithm);
        if is_known && !matches!(self.kind, KeyKind::Rsa(bits) if !RSA_BITS.contains(&bits)) {
            return Ok(());
        }
        Err(format!(
            "has a key that is too short or not supported ({}): use RSA with 2048 to 8192 bits, ECDSA on P-256, P-384 \
             or P-521, or Ed25519",
            self.kind
        ))
    }

    /// Verifies a signature in a certificate or in a handshake of TLS 1.2.
    pub(super) fn verify(
        &self,
        algorithms: &WebPkiSupportedAlgorithms,
        scheme: SignatureScheme,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), CertificateError> {
        let of_scheme = algorithms.mapping.iter().filter(|(known, _)| *known == scheme).flat_map(|(_, all)| *all);
        let mut of_key = of_scheme.filter(|algorithm| algorithm.public_key_alg_id().as_ref() == self.algorithm);
        let algorithm = of_key.next().ok_or(CertificateError::BadSignature)?;
        algorithm.verify_signature(&self.bytes, message, signature).map_err(|_| CertificateError::BadSignature)
    }
}

/// Verifies that the other side of a handshake has the key of its certificate.
pub(super) fn verify_handshake(
    algorithms: &WebPkiSupportedAlgorithms,
    version: Version,
    certificate: &[u8],
    message: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<(), Error> {
    if !algorithms.supported_schemes().contains(&signed.scheme) {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    }
    let certificate = certificate::parse(certificate).map_err(refusal)?;
    let key = Key::of(certificate.public_key()).map_err(refusal)?;
    key.check(algorithms).map_err(|why| refusal(format!("the certificate {why}")))?;
    let verified = match version {
        Version::Tls12 => key.verify(algorithms, signed.scheme, message, signed.signature()).map_err(Error::from),
        Version::Tls13 => {
            let key = certificate.public_key().raw.into();
            rustls::crypto::verify_tls13_signature_with_raw_key(message, &key, signed, algorithms).map(drop)
        }
    };
    // The error of the library would be explained as one about the signature of a CA.
    verified.map_err(|_| refusal("the handshake is not signed with the key of the certificate".to_owned()).into())
}

/// The algorithm of a certificate's signature. Like Go, this ignores parameters that an algorithm does not need.
pub(super) fn scheme_of(algorithm: &AlgorithmIdentifier<'_>) -> Result<SignatureScheme, String> {
    const CANNOT: &str = "x509: cannot verify signature";
    let id = algorithm.algorithm.to_id_string();
    if id == RSA_PSS {
        let why = "RSA-PSS needs SHA-256, SHA-384 or SHA-512, also for the mask, and a salt as long as the hash";
        return pss_scheme_of(algorithm).ok_or_else(|| format!("{CANNOT}: {why}"));
    }
    if let Some((_, name)) = INSECURE.iter().find(|(known, _)| *known == id) {
        return Err(format!("{CANNOT}: insecure algorithm {name}"));
    }
    match SCHEMES.iter().find(|(known, _)| *known == id) {
        Some((_, SignatureScheme::ED25519)) if algorithm.parameters.is_some() => {
            Err(format!("{CANNOT}: Ed25519 must have no parameters"))
        }
        Some((_, scheme)) => Ok(*scheme),
        None => Err(format!("{CANNOT}: algorithm unimplemented: {id}")),
    }
}

fn pss_scheme_of(algorithm: &AlgorithmIdentifier<'_>) -> Option<SignatureScheme> {
    const MGF1: &str = "1.2.840.113549.1.1.8";
    let parameters = RsaSsaPssParams::try_from(algorithm.parameters.as_ref()?).ok()?;
    let (hash, mask): (&Oid<'_>, _) = (parameters.hash_algorithm_oid(), parameters.mask_gen_algorithm().ok()?);
    if mask.mgf.to_id_string() != MGF1 || mask.hash != *hash || parameters.trailer_field() != 1 {
        return None;
    }
    let found = (hash.to_id_string(), parameters.salt_length());
    PSS_SCHEMES.iter().find(|(id, salt_bytes, _)| found.0 == *id && found.1 == *salt_bytes).map(|(.., scheme)| *scheme)
}
