//! age's X25519 and post-quantum keys, as `age-keygen` prints them. No error repeats a text that may be a private key.

#![expect(deprecated, reason = "`age-keygen` makes X25519 keys by default, and existing archives have them")]

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use age::{pq, x25519};
use aws_lc_rs::agreement::{PrivateKey, UnparsedPublicKey, X25519, agree};
use aws_lc_rs::digest::{SHA256, digest};
use bech32::primitives::decode::UncheckedHrpstring;

use crate::os::errno_text;
use crate::text::lines;

const PUBLIC: &str = "age1";
const PRIVATE: &str = "age-secret-key-";
const MOST_FILE_BYTES: u64 = 1 << 20;

/// A valid public key, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Recipient(String);

/// A private key.
#[derive(Clone)]
pub struct Identity(pub(super) Arc<dyn age::Identity + Send + Sync>);

impl Recipient {
    pub fn parse(text: &str) -> Result<Recipient, String> {
        let text = text.trim().to_ascii_lowercase();
        if text.starts_with(PRIVATE) {
            return Err("this is a private key; give members only the public one, which `age-keygen -y` prints".into());
        }
        if !text.starts_with(PUBLIC) {
            return Err(format!("a public key of `age-keygen` begins with {PUBLIC}; keys of SSH are not supported"));
        }
        let mistyped = "the key is mistyped, or of a plugin; only the keys of `age-keygen` are supported";
        let recipient = Recipient(text);
        // age panics at a point of low order, which no private key has.
        let has_order = |point| {
            let agreed = |own| agree(&own, UnparsedPublicKey::new(&X25519, point), (), |_| Ok(())).is_ok();
            PrivateKey::generate(&X25519).is_ok_and(agreed)
        };
        let is_classic = recipient.0.parse::<x25519::Recipient>().is_ok() && has_order(recipient.bytes());
        if is_classic || recipient.is_post_quantum() { Ok(recipient) } else { Err(mistyped.to_owned()) }
    }

    pub fn is_post_quantum(&self) -> bool {
        self.0.parse::<pq::Recipient>().is_ok()
    }

    pub(super) fn key(&self) -> Box<dyn age::Recipient> {
        match self.0.parse::<x25519::Recipient>() {
            Ok(key) => Box::new(key),
            Err(_) => Box::new(self.0.parse::<pq::Recipient>().expect("a valid key")),
        }
    }

    fn bytes(&self) -> Vec<u8> {
        UncheckedHrpstring::new(&self.0).expect("a valid key").remove_checksum::<bech32::Bech32>().byte_iter().collect()
    }
}

impl Identity {
    /// Reads a file of `age-keygen`.
    pub fn read(path: &Path) -> Result<Vec<Identity>, String> {
        let named = |why: String| format!("{}: {why}", path.display());
        let file = File::open(path).map_err(|error| named(errno_text(&error)))?;
        let text =
            lines::read_all(BufReader::new(file.take(MOST_FILE_BYTES))).map_err(|error| named(error.to_string()))?;
        Identity::parse(&text).map_err(named)
    }

    pub fn parse(text: &str) -> Result<Vec<Identity>, String> {
        if text.starts_with("age-encryption.org/") || text.contains("BEGIN AGE ENCRYPTED FILE") {
            return Err("the file is encrypted; decrypt it with `age -d` first".to_owned());
        }
        let lines =
            (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let key = |(number, line): (u64, &str)| {
            let line = line.to_ascii_uppercase();
            let classic = line.parse::<x25519::Identity>().map(|key| Identity(Arc::new(key)));
            let key = classic.or_else(|_| line.parse::<pq::Identity>().map(|key| Identity(Arc::new(key)))).ok();
            key.ok_or_else(|| format!("line {number} is not a private key of `age-keygen` (AGE-SECRET-KEY-1…)"))
        };
        let keys: Vec<Identity> = lines.map(key).collect::<Result<_, _>>()?;
        if keys.is_empty() { Err("the file has no private key (AGE-SECRET-KEY-1…)".to_owned()) } else { Ok(keys) }
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Identity(..)")
    }
}

/// The first 8 bytes of the SHA-256 of the distinct keys in ascending order, or 0 without keys.
pub(super) fn id(recipients: &[Recipient]) -> u64 {
    let keys: BTreeSet<Vec<u8>> = recipients.iter().map(Recipient::bytes).collect();
    let hash = digest(&SHA256, &Vec::from_iter(keys).concat());
    hash.as_ref().first_chunk().filter(|_| !recipients.is_empty()).map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
