//! Encrypts with age (<https://age-encryption.org/v1>), and puts an object's label into the header.
//!
//! The first stanza is `lockstep`, and its body is the label. Other programs ignore unknown stanzas, but the header's
//! MAC covers them. The label has a checksum of the payload, so it is added last, and the header is signed again.

use std::cell::OnceCell;
use std::collections::HashSet;
use std::error::Error;
use std::io::{Read, Write};

use age::secrecy::ExposeSecret;
use age::{DecryptError, Decryptor, EncryptError, Encryptor};
use age_core::format::{FileKey, Stanza, read};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;

use super::keys::{Identity, Recipient};

pub(super) const INTRO: &[u8] = b"age-encryption.org/v1\n";
const LABEL: &str = "lockstep";
const COLUMNS: usize = 64;
const MAC_LINE: &[u8] = b"\n--- ";
/// 32 bytes in base64, and the line end.
const MAC_BYTES: usize = 44;
/// Each stanza costs a key agreement for each identity.
const MOST_STANZAS: usize = 128;
const MOST_HEADER_BYTES: usize = MOST_STANZAS * 2_048;
const INVALID: &str = "its age header is invalid";

/// A recipient that keeps the key of the header's MAC.
struct Keeping(Box<dyn age::Recipient>, OnceCell<hmac::Key>);

impl age::Recipient for Keeping {
    fn wrap_file_key(&self, key: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let mac_key = || age_core::primitives::hkdf(&[], b"header", key.expose_secret());
        self.1.get_or_init(|| hmac::Key::new(hmac::HMAC_SHA256, &mac_key()));
        // With its labels, age refuses both kinds of key together, as an archive has them while its keys are changed.
        Ok((self.0.wrap_file_key(key)?.0, HashSet::new()))
    }
}

/// `label` gets the payload.
pub(super) fn encrypt(
    plain: &[u8],
    recipients: &[Recipient],
    label: impl FnOnce(&[u8]) -> Vec<u8>,
) -> Result<Vec<u8>, Box<dyn Error>> {
    let recipients = Vec::from_iter(recipients.iter().map(|it| Keeping(it.key(), OnceCell::new())));
    let mut writer = Encryptor::with_recipients(recipients.iter().map(|it| it as _))?.wrap_output(Vec::new())?;
    writer.write_all(plain)?;
    let unlabelled = writer.finish()?;
    let (signed, payload) = split(&unlabelled)?;
    let (mut file, body) = (INTRO.to_vec(), BASE64.encode(label(payload)));
    writeln!(file, "-> {LABEL}")?;
    // A body ends with its first line that is not full, which may be empty.
    for start in (0..=body.len()).step_by(COLUMNS) {
        writeln!(file, "{}", &body[start..body.len().min(start + COLUMNS)])?;
    }
    file.extend_from_slice(&signed[INTRO.len()..]);
    let mac = hmac::sign(recipients[0].1.get().ok_or("no file key")?, &file);
    writeln!(file, " {}", BASE64.encode(mac))?;
    file.extend_from_slice(payload);
    Ok(file)
}

/// The label in the first bytes of a file.
pub(super) fn label(head: &[u8]) -> Option<Vec<u8>> {
    let (_, stanza) = read::age_stanza(head.strip_prefix(INTRO)?).ok()?;
    (stanza.tag == LABEL).then(|| stanza.body())
}

/// What the MAC covers, and the payload.
pub(super) fn split(file: &[u8]) -> Result<(&[u8], &[u8]), &'static str> {
    let end = file.windows(MAC_LINE.len()).take(MOST_HEADER_BYTES).position(|it| it == MAC_LINE).ok_or(INVALID)?;
    let (signed, payload) = (&file[..end + MAC_LINE.len() - 1], file.get(end + MAC_LINE.len() + MAC_BYTES..));
    let stanzas = signed.windows(4).filter(|it| it == b"\n-> ").count();
    payload.filter(|_| stanzas <= MOST_STANZAS).map(|payload| (signed, payload)).ok_or(INVALID)
}

/// `None` if the file is encrypted for none of these keys.
pub(super) fn decrypt(file: &[u8], identities: &[Identity]) -> Result<Option<Vec<u8>>, &'static str> {
    const CHANGED: &str = "it was changed after it was encrypted";
    let mut plain = Vec::with_capacity(file.len());
    match Decryptor::new_buffered(file).map_err(|_| INVALID)?.decrypt(identities.iter().map(|it| &*it.0 as _)) {
        Ok(mut reader) => reader.read_to_end(&mut plain).map(|_| Some(plain)).map_err(|_| CHANGED),
        Err(DecryptError::NoMatchingKeys) => Ok(None),
        Err(_) => Err(CHANGED),
    }
}
