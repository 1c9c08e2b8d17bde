//! age's file format (<https://age-encryption.org/v1>), on the primitives of AWS-LC.
//!
//! The first stanza is `lockstep`, and its body is the object's label. Other programs ignore unknown stanzas, but the
//! header's MAC covers them.

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::{hkdf, hmac, rand};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;

use super::hybrid;
use super::keys::{Identity, Recipient, Secret};

pub(super) const INTRO: &[u8] = b"age-encryption.org/v1\n";
const LABEL: &str = "lockstep";
const COLUMNS: usize = 64;
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
/// Each stanza costs a key agreement for each identity.
const MOST_STANZAS: usize = 128;

/// A file whose header has been parsed.
pub(super) struct File<'a> {
    stanzas: Vec<Stanza<'a>>,
    /// What the MAC covers.
    signed: &'a [u8],
    mac: Vec<u8>,
    pub(super) payload: &'a [u8],
}

struct Stanza<'a> {
    arguments: &'a [u8],
    body: Vec<u8>,
}

/// `label` gets the payload.
pub(super) fn encrypt(
    plain: &[u8],
    recipients: &[Recipient],
    label: impl FnOnce(&[u8]) -> Vec<u8>,
) -> Result<Vec<u8>, Unspecified> {
    let (mut file_key, mut salt) = ([0; 16], [0; 16]);
    rand::fill(&mut file_key)?;
    rand::fill(&mut salt)?;
    let key = cipher(&derive(&file_key, &salt, b"payload")?)?;
    let count = plain.len().div_ceil(CHUNK_BYTES).max(1);
    let mut payload = Vec::with_capacity(salt.len() + plain.len() + count * TAG_BYTES);
    payload.extend_from_slice(&salt);
    for number in 0..count {
        let start = payload.len();
        payload.extend_from_slice(&plain[number * CHUNK_BYTES..plain.len().min((number + 1) * CHUNK_BYTES)]);
        let nonce = chunk_nonce(number, number + 1 == count);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut payload[start..])?;
        payload.extend_from_slice(tag.as_ref());
    }
    let mut file = INTRO.to_vec();
    write_stanza(&mut file, LABEL, &label(&payload));
    for Recipient(recipient) in recipients {
        if recipient.len() == hybrid::PUBLIC_BYTES {
            let (share, wrapped) = hybrid::wrap(recipient, &file_key)?;
            write_stanza(&mut file, &format!("mlkem768x25519 {}", BASE64.encode(share)), &wrapped);
            continue;
        }
        let ephemeral = PrivateKey::generate(&X25519)?;
        let share = ephemeral.compute_public_key()?;
        let mut wrapped = file_key.to_vec();
        let wrapping = wrapping_key(&ephemeral, recipient, &[share.as_ref(), recipient].concat())?;
        wrapping.seal_in_place_append_tag(chunk_nonce(0, false), Aad::empty(), &mut wrapped)?;
        write_stanza(&mut file, &format!("X25519 {}", BASE64.encode(share.as_ref())), &wrapped);
    }
    file.extend_from_slice(b"---");
    let mac = hmac::sign(&mac_key(&file_key)?, &file);
    file.extend_from_slice(format!(" {}\n", BASE64.encode(mac.as_ref())).as_bytes());
    file.extend_from_slice(&payload);
    Ok(file)
}

/// The label in the first bytes of a file.
pub(super) fn label(head: &[u8]) -> Option<Vec<u8>> {
    let stanza = read_stanza(&mut head.strip_prefix(INTRO)?)?;
    (stanza.arguments == LABEL.as_bytes()).then_some(stanza.body)
}

impl<'a> File<'a> {
    pub(super) fn parse(file: &'a [u8]) -> Result<File<'a>, &'static str> {
        const INVALID: &str = "its age header is invalid";
        let (mut rest, mut stanzas) = (file.strip_prefix(INTRO).ok_or(INVALID)?, Vec::new());
        while !rest.starts_with(b"--- ") && stanzas.len() < MOST_STANZAS {
            stanzas.push(read_stanza(&mut rest).ok_or(INVALID)?);
        }
        let signed = file.get(..file.len() - rest.len() + 3).ok_or(INVALID)?;
        let mac = read_line(&mut rest).and_then(|line| BASE64.decode(line.strip_prefix(b"--- ")?).ok());
        Ok(File { stanzas, signed, mac: mac.ok_or(INVALID)?, payload: rest })
    }

    /// `None` if the file is encrypted for none of these keys.
    pub(super) fn decrypt(&self, identities: &[Identity]) -> Result<Option<Vec<u8>>, &'static str> {
        let pairs = identities.iter().flat_map(|identity| self.stanzas.iter().map(move |stanza| (identity, stanza)));
        let Some(file_key) = pairs.into_iter().find_map(|(identity, stanza)| unwrap_key(identity, stanza)) else {
            return Ok(None);
        };
        self.open(&file_key).map(Some).map_err(|_| "it was changed after it was encrypted")
    }

    fn open(&self, file_key: &[u8]) -> Result<Vec<u8>, Unspecified> {
        hmac::verify(&mac_key(file_key)?, self.signed, &self.mac)?;
        let (salt, sealed) = self.payload.split_first_chunk::<16>().ok_or(Unspecified)?;
        let key = cipher(&derive(file_key, salt, b"payload")?)?;
        let count = sealed.len().div_ceil(CHUNK_BYTES + TAG_BYTES);
        let mut plain = Vec::with_capacity(sealed.len());
        for (number, chunk) in sealed.chunks(CHUNK_BYTES + TAG_BYTES).enumerate() {
            let start = plain.len();
            plain.extend_from_slice(chunk);
            let length =
                key.open_in_place(chunk_nonce(number, number + 1 == count), Aad::empty(), &mut plain[start..])?.len();
            plain.truncate(start + length);
        }
        if count == 0 { Err(Unspecified) } else { Ok(plain) }
    }
}

fn unwrap_key(Identity(secret): &Identity, stanza: &Stanza<'_>) -> Option<Vec<u8>> {
    let share_after = |kind: &[u8]| BASE64.decode(stanza.arguments.strip_prefix(kind)?).ok();
    let (secret, share) = match secret {
        Secret::Hybrid(secret) => return secret.unwrap_key(&share_after(b"mlkem768x25519 ")?, &stanza.body),
        Secret::X25519(secret) => (secret, share_after(b"X25519 ")?),
    };
    let secret = PrivateKey::from_private_key(&X25519, secret).ok()?;
    let wrapping =
        wrapping_key(&secret, &share, &[&share, secret.compute_public_key().ok()?.as_ref()].concat()).ok()?;
    let mut wrapped = stanza.body.clone();
    let file_key = wrapping.open_in_place(chunk_nonce(0, false), Aad::empty(), &mut wrapped).ok()?;
    (file_key.len() == 16).then(|| file_key.to_vec())
}

/// The agreement fails for a public key of low order, as the format requires.
fn wrapping_key(own: &PrivateKey, other: &[u8], salt: &[u8]) -> Result<LessSafeKey, Unspecified> {
    let wrap = |shared: &[u8]| cipher(&derive(shared, salt, b"age-encryption.org/v1/X25519")?);
    agreement::agree(own, UnparsedPublicKey::new(&X25519, other), Unspecified, wrap)
}

fn derive(secret: &[u8], salt: &[u8], info: &[u8]) -> Result<[u8; 32], Unspecified> {
    let mut key = [0; 32];
    hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret).expand(&[info], hkdf::HKDF_SHA256)?.fill(&mut key)?;
    Ok(key)
}

fn cipher(key: &[u8; 32]) -> Result<LessSafeKey, Unspecified> {
    UnboundKey::new(&CHACHA20_POLY1305, key).map(LessSafeKey::new)
}

fn mac_key(file_key: &[u8]) -> Result<hmac::Key, Unspecified> {
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &derive(file_key, &[], b"header")?))
}

fn chunk_nonce(number: usize, is_last: bool) -> Nonce {
    let mut nonce = [0; 12];
    nonce[3..11].copy_from_slice(&(number as u64).to_be_bytes());
    nonce[11] = is_last.into();
    Nonce::assume_unique_for_key(nonce)
}

/// A body ends with its first line that is not full, which may be empty.
fn write_stanza(out: &mut Vec<u8>, arguments: &str, body: &[u8]) {
    out.extend_from_slice(format!("-> {arguments}\n").as_bytes());
    let text = BASE64.encode(body);
    for start in (0..=text.len()).step_by(COLUMNS) {
        out.extend_from_slice(&text.as_bytes()[start..text.len().min(start + COLUMNS)]);
        out.push(b'\n');
    }
}

fn read_stanza<'a>(rest: &mut &'a [u8]) -> Option<Stanza<'a>> {
    let (arguments, mut body) = (read_line(rest)?.strip_prefix(b"-> ")?, Vec::new());
    loop {
        let line = read_line(rest).filter(|line| line.len() <= COLUMNS)?;
        BASE64.decode_vec(line, &mut body).ok()?;
        if line.len() < COLUMNS {
            return Some(Stanza { arguments, body });
        }
    }
}

fn read_line<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (line, after) = rest.split_at(rest.iter().position(|byte| *byte == b'\n')?);
    *rest = &after[1..];
    Some(line)
}
