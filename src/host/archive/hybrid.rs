//! age's post-quantum recipients: the file key is sealed with HPKE (RFC 9180) and the KEM MLKEM768-X25519, or X-Wing.
//!
//! Encryption uses only AWS-LC. A private key is a seed, which its Rust API cannot expand, so decryption uses `ml-kem`.

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};
use aws_lc_rs::digest::{SHA3_256, digest};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hmac;
use aws_lc_rs::kem::{EncapsulationKey, ML_KEM_768};
use ml_kem::{Decapsulate, DecapsulationKey, MlKem768};
use shake::Shake256;
use shake::digest::ExtendableOutput;

/// A public key and a share have the part of ML-KEM first, and then a point of X25519.
pub(super) const PUBLIC_BYTES: usize = 1_184 + POINT_BYTES;
const POINT_BYTES: usize = 32;
const WRAPPED_BYTES: usize = 32;
/// HPKE's version, and the IDs of the KEM, of HKDF-SHA256 and of ChaCha20-Poly1305.
const SUITE: &[u8] = b"HPKE-v1HPKE\x64\x7a\x00\x01\x00\x03";
const INFO: &[u8] = b"age-encryption.org/mlkem768x25519";
const KEM_LABEL: &[u8] = b"\\.//^\\";

pub(super) struct Secret {
    lattice: DecapsulationKey<MlKem768>,
    curve: PrivateKey,
}

impl Secret {
    pub(super) fn expand(seed: &[u8; 32]) -> Option<Secret> {
        let mut expanded = [0; 96];
        Shake256::digest_xof(seed, &mut expanded);
        let (lattice, curve) = expanded.split_first_chunk::<64>()?;
        let curve = PrivateKey::from_private_key(&X25519, curve).ok()?;
        Some(Secret { lattice: DecapsulationKey::from_seed((*lattice).into()), curve })
    }

    /// The file key, if it was wrapped for this secret.
    pub(super) fn unwrap_key(&self, share: &[u8], wrapped: &[u8]) -> Option<Vec<u8>> {
        let (ciphertext, point) = share.split_last_chunk::<POINT_BYTES>()?;
        let mut wrapped = <[u8; WRAPPED_BYTES]>::try_from(wrapped).ok()?;
        let lattice = self.lattice.decapsulate_slice(ciphertext).ok()?;
        let (curve, own) = (agree(&self.curve, point).ok()?, self.curve.compute_public_key().ok()?);
        let (key, nonce) = schedule(&lattice, &curve, point, own.as_ref()).ok()?;
        Some(key.open_in_place(nonce, Aad::empty(), &mut wrapped).ok()?.to_vec())
    }
}

/// The share and the wrapped file key.
pub(super) fn wrap(recipient: &[u8], file_key: &[u8]) -> Result<(Vec<u8>, Vec<u8>), Unspecified> {
    let (lattice_key, curve_key) = recipient.split_last_chunk::<POINT_BYTES>().ok_or(Unspecified)?;
    let (ciphertext, lattice) = EncapsulationKey::new(&ML_KEM_768, lattice_key)?.encapsulate()?;
    let ephemeral = PrivateKey::generate(&X25519)?;
    let point = ephemeral.compute_public_key()?;
    let (key, nonce) = schedule(lattice.as_ref(), &agree(&ephemeral, curve_key)?, point.as_ref(), curve_key)?;
    let mut wrapped = file_key.to_vec();
    key.seal_in_place_append_tag(nonce, Aad::empty(), &mut wrapped)?;
    Ok(([ciphertext.as_ref(), point.as_ref()].concat(), wrapped))
}

fn agree(own: &PrivateKey, other: &[u8]) -> Result<Vec<u8>, Unspecified> {
    agreement::agree(own, UnparsedPublicKey::new(&X25519, other), Unspecified, |shared| Ok(shared.to_vec()))
}

/// Combines the two shared secrets, and runs HPKE's key schedule in base mode. Each output is one block of HKDF.
fn schedule(lattice: &[u8], curve: &[u8], point: &[u8], recipient: &[u8]) -> Result<(LessSafeKey, Nonce), Unspecified> {
    let shared = digest(&SHA3_256, &[lattice, curve, point, recipient, KEM_LABEL].concat());
    let mac = |key: &[u8], parts: &[&[u8]]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &parts.concat());
    let (psk_id, info) = (mac(&[0; 32], &[SUITE, b"psk_id_hash"]), mac(&[0; 32], &[SUITE, b"info_hash", INFO]));
    let context = [&[0][..], psk_id.as_ref(), info.as_ref()].concat();
    let secret = mac(shared.as_ref(), &[SUITE, b"secret"]);
    let expand = |label: &[u8], bytes: u8| mac(secret.as_ref(), &[&[0, bytes], SUITE, label, &context, &[1]]);
    let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, expand(b"key", 32).as_ref())?);
    Ok((key, Nonce::try_assume_unique_for_key(&expand(b"base_nonce", 12).as_ref()[..12])?))
}
