//! Private keys: makes and reads them, and finds the one that belongs to a certificate.

use std::path::Path;

use lockstep_host::net::tls::details::KeyKind;
use lockstep_host::net::tls::{Details, pem};
use rcgen::{
    KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512, PKCS_ED25519, PKCS_RSA_SHA256,
    PublicKeyData, RsaKeySize,
};

use super::files::key_names;

/// A key, and the file that has it.
#[derive(Debug)]
pub(super) struct KeyFile {
    pub path: String,
    pub key: KeyPair,
    /// The index of the certificate in its file to which the key belongs.
    pub at: usize,
}

/// Makes a key of the same kind, because clients or cipher suites may depend on it. For an unknown kind, this is the
/// kind of new certificates.
pub(super) fn make(kind: &KeyKind) -> Result<KeyPair, String> {
    let made = match kind {
        KeyKind::Rsa(bits) => {
            let size = match bits {
                ..=2048 => RsaKeySize::_2048,
                2049..=3072 => RsaKeySize::_3072,
                _ => RsaKeySize::_4096,
            };
            KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, size)
        }
        KeyKind::P384 => KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384),
        KeyKind::P521 => KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512),
        KeyKind::Ed25519 => KeyPair::generate_for(&PKCS_ED25519),
        KeyKind::P256 | KeyKind::Other(_) => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
    };
    made.map_err(|error| format!("cannot make a private key: {error}"))
}

/// Finds the key of a certificate in `cert_file`, whose certificates are `all`. `named` is the file of the key, if the
/// user has named it. `None`: there is no file with one of the usual names.
pub(super) fn find(cert_file: &str, all: &[Details], named: Option<&str>) -> Result<Option<KeyFile>, String> {
    let path = match named {
        Some(path) => path.to_owned(),
        None => match key_names(cert_file).into_iter().find(|path| Path::new(path).exists()) {
            Some(path) => path,
            // The certificate and its key can be in one file.
            None if pem::private_key(cert_file).is_ok() => cert_file.to_owned(),
            None => return Ok(None),
        },
    };
    let key = KeyPair::try_from(&pem::private_key(&path)?).map_err(|_| {
        format!(
            "{path}: unknown kind of private key: it must be an RSA key of 2048 to 8192 bits, an ECDSA key on P-256, \
             P-384 or P-521, or an Ed25519 key"
        )
    })?;
    let public_key = key.subject_public_key_info();
    match all.iter().position(|details| details.public_key == public_key) {
        Some(at) => Ok(Some(KeyFile { path, key, at })),
        None => Err(format!(
            "{path} does not belong to the certificate in {cert_file}: put the right key there, or issue both again"
        )),
    }
}
