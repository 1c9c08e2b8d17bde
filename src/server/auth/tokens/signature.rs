//! The signing methods of JWTs, and their keys.

use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, ParsedPublicKey, RsaKeyPair, RsaParameters,
    RsaSignatureEncoding, RsaSubjectPublicKey, VerificationAlgorithm,
};
use lockstep_host::net::tls::pem;

use super::settings::Refusal;

const MISSING_KEY: &str = "auth: missing key data";
const KEY_MISMATCH: &str = "auth: public and private keys don't match";
const NOT_PEM: &str = "invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key";

const RSA: &str = "an RSA key of 2048 to 8192 bits";

/// A value of the option `sign-method`.
pub(super) struct Method {
    pub name: &'static str,
    algorithm: Algorithm,
    /// The kind of key that it needs.
    needs: &'static str,
}

enum Algorithm {
    /// Who can verify a token can also sign one.
    Secret(hmac::Algorithm),
    Pair(PairAlgorithm),
}

#[derive(Clone, Copy)]
enum PairAlgorithm {
    Rsa(&'static RsaSignatureEncoding, &'static RsaParameters),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

use Algorithm::{Pair, Secret};
use PairAlgorithm::{Ecdsa, Ed25519, Rsa};

#[rustfmt::skip]
static METHODS: &[Method] = &[
    method("HS256", Secret(hmac::HMAC_SHA256), "a secret"),
    method("HS384", Secret(hmac::HMAC_SHA384), "a secret"),
    method("HS512", Secret(hmac::HMAC_SHA512), "a secret"),
    method("RS256", Pair(Rsa(&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256)), RSA),
    method("RS384", Pair(Rsa(&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384)), RSA),
    method("RS512", Pair(Rsa(&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512)), RSA),
    method("PS256", Pair(Rsa(&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256)), RSA),
    method("PS384", Pair(Rsa(&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384)), RSA),
    method("PS512", Pair(Rsa(&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512)), RSA),
    method("ES256", Pair(Ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING)), "a key on the curve P-256"),
    method("ES384", Pair(Ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING)), "a key on the curve P-384"),
    method("ES512", Pair(Ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING)), "a key on the curve P-521"),
    method("EdDSA", Pair(Ed25519), "an Ed25519 key"),
];

const fn method(name: &'static str, algorithm: Algorithm, needs: &'static str) -> Method {
    Method { name, algorithm, needs }
}

/// A key for signing and verifying, or only for verifying.
pub(super) enum Key {
    Secret(Box<hmac::Key>),
    Pair { private: Option<PrivateKey>, public: ParsedPublicKey },
}

pub(super) enum PrivateKey {
    Rsa(RsaKeyPair, &'static RsaSignatureEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// A key file that is not empty.
pub(super) struct KeyFile<'a> {
    pub path: &'a str,
    pub content: Vec<u8>,
}

impl Method {
    pub(super) fn find(name: &str) -> Option<&'static Method> {
        METHODS.iter().find(|method| method.name == name)
    }

    pub(super) fn names() -> String {
        METHODS.iter().map(|method| method.name).collect::<Vec<_>>().join(", ")
    }

    /// Reads the key for this method. The public key may be missing if there is a private one, and the other way round.
    pub(super) fn key(&self, private: Option<KeyFile<'_>>, public: Option<KeyFile<'_>>) -> Result<Key, Refusal> {
        let Method { name, algorithm, needs } = self;
        let algorithm = match algorithm {
            Secret(algorithm) => {
                let Some(file) = private else {
                    let reason = format!("{name} needs the option priv-key=FILE with a file that contains the secret");
                    return Err(Refusal::new(MISSING_KEY, reason));
                };
                return Ok(Key::Secret(Box::new(hmac::Key::new(*algorithm, &file.content))));
            }
            Pair(algorithm) => *algorithm,
        };
        let not_pem = |reason: String| Refusal::new(NOT_PEM, reason);
        let rejected = |path: &str, part: &str| {
            let reason = format!("{path} has no key for {name}, which needs {needs}");
            Refusal::new(&format!("key is not a valid {} {part} key", algorithm.family()), reason)
        };
        let private = match private {
            Some(KeyFile { path, .. }) => {
                let der = pem::private_key(path).map_err(not_pem)?;
                let key = PrivateKey::parse(algorithm, der.secret_der()).ok_or_else(|| rejected(path, "private"))?;
                Some((path, key))
            }
            None => None,
        };
        let (path, der) = match (&public, &private) {
            (Some(KeyFile { path, .. }), _) => (*path, pem::public_key(path).map_err(not_pem)?),
            (None, Some((path, key))) => (*path, key.public().to_vec()),
            (None, None) => {
                let reason = format!("{name} needs the option priv-key=FILE, or pub-key=FILE to only verify tokens");
                return Err(Refusal::new(MISSING_KEY, reason));
            }
        };
        let public = algorithm.public(&der).ok_or_else(|| rejected(path, "public"))?;
        let key = Key::Pair { private: private.map(|(_, key)| key), public };
        let probe = b"Do the two keys belong together?";
        if let Some(signature) = key.sign(probe)
            && !signature.is_ok_and(|signature| key.verifies(probe, &signature))
        {
            return Err(Refusal::new(KEY_MISMATCH, "the files of priv-key and pub-key belong to different keys"));
        }
        Ok(key)
    }
}

impl PairAlgorithm {
    /// Parses a public key for this algorithm.
    fn public(self, der: &[u8]) -> Option<ParsedPublicKey> {
        let verification: &'static dyn VerificationAlgorithm = match self {
            Rsa(_, parameters) => {
                // The library accepts a shorter key, but then none of its signatures.
                let key = RsaSubjectPublicKey::from_der(der).ok()?;
                let bits = RsaParameters::public_modulus_len(key.as_ref()).ok()?;
                if bits < parameters.min_modulus_len() {
                    return None;
                }
                parameters
            }
            Ecdsa(algorithm) => algorithm.verification_algorithm(),
            Ed25519 => &signature::ED25519,
        };
        ParsedPublicKey::new(verification, der).ok()
    }

    /// The name of the algorithm in etcd's error texts.
    fn family(self) -> &'static str {
        match self {
            Rsa(..) => "RSA",
            Ecdsa(_) => "ECDSA",
            Ed25519 => "Ed25519",
        }
    }
}

impl PrivateKey {
    /// Parses a key in PKCS#8, or in the older format of its algorithm.
    fn parse(algorithm: PairAlgorithm, der: &[u8]) -> Option<PrivateKey> {
        match algorithm {
            Rsa(encoding, _) => {
                let pair = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).ok()?;
                Some(PrivateKey::Rsa(pair, encoding))
            }
            Ecdsa(algorithm) => EcdsaKeyPair::from_private_key_der(algorithm, der).ok().map(PrivateKey::Ecdsa),
            Ed25519 => Ed25519KeyPair::from_pkcs8(der).ok().map(PrivateKey::Ed25519),
        }
    }

    fn public(&self) -> &[u8] {
        match self {
            PrivateKey::Rsa(pair, _) => pair.public_key().as_ref(),
            PrivateKey::Ecdsa(pair) => pair.public_key().as_ref(),
            PrivateKey::Ed25519(pair) => pair.public_key().as_ref(),
        }
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Unspecified> {
        match self {
            PrivateKey::Rsa(pair, encoding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &SystemRandom::new(), message, &mut signature)?;
                Ok(signature)
            }
            PrivateKey::Ecdsa(pair) => Ok(pair.sign(&SystemRandom::new(), message)?.as_ref().to_vec()),
            PrivateKey::Ed25519(pair) => Ok(pair.try_sign(message)?.as_ref().to_vec()),
        }
    }
}

impl Key {
    /// Returns `None` if this is only a public key.
    pub(super) fn sign(&self, message: &[u8]) -> Option<Result<Vec<u8>, Unspecified>> {
        match self {
            Key::Secret(key) => Some(Ok(hmac::sign(key, message).as_ref().to_vec())),
            Key::Pair { private, .. } => private.as_ref().map(|key| key.sign(message)),
        }
    }

    pub(super) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Key::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Key::Pair { public, .. } => public.verify_sig(message, signature).is_ok(),
        }
    }
}
