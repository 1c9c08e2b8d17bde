//! age's X25519 and post-quantum keys, as `age-keygen` prints them. No error repeats a text that may be a private key.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};

use super::hybrid;
use crate::os::errno_text;
use crate::text::lines;

const PUBLIC: &str = "age1";
const PRIVATE: &str = "age-secret-key-1";
const HYBRID_PUBLIC: &str = "age1pq1";
const HYBRID_PRIVATE: &str = "age-secret-key-pq-1";
/// The alphabet of Bech32 (BIP 173).
const DIGITS: &[u8] = b"qpzry9x8gf2tvdw0s3jn54khce6mua7l";
const MOST_FILE_BYTES: u64 = 1 << 20;

/// A public key. Its length tells its kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Recipient(pub(super) Vec<u8>);

/// A private key.
#[derive(Clone)]
pub struct Identity(pub(super) Secret);

#[derive(Clone)]
pub(super) enum Secret {
    X25519([u8; 32]),
    Hybrid(Arc<hybrid::Secret>),
}

impl Recipient {
    pub fn parse(text: &str) -> Result<Recipient, String> {
        let text = text.trim().to_ascii_lowercase();
        if text.starts_with(PRIVATE) || text.starts_with(HYBRID_PRIVATE) {
            return Err("this is a private key; give members only the public one, which `age-keygen -y` prints".into());
        }
        if !text.starts_with(PUBLIC) {
            return Err(format!("a public key of `age-keygen` begins with {PUBLIC}; keys of SSH are not supported"));
        }
        let mistyped = "the key is mistyped, or of a plugin; only the keys of `age-keygen` are supported";
        let hybrid = || decode::<{ hybrid::PUBLIC_BYTES }>(HYBRID_PUBLIC, &text).map(Vec::from);
        decode::<32>(PUBLIC, &text).map(Vec::from).or_else(hybrid).map(Recipient).ok_or_else(|| mistyped.to_owned())
    }

    pub fn is_post_quantum(&self) -> bool {
        self.0.len() == hybrid::PUBLIC_BYTES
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
            let line = line.to_ascii_lowercase();
            let hybrid = || Some(Secret::Hybrid(hybrid::Secret::expand(&decode(HYBRID_PRIVATE, &line)?)?.into()));
            let key = decode(PRIVATE, &line).map(Secret::X25519).or_else(hybrid).map(Identity);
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
    let keys: BTreeSet<&[u8]> = recipients.iter().map(|Recipient(key)| &key[..]).collect();
    let hash = digest(&SHA256, &Vec::from_iter(keys).concat());
    hash.as_ref().first_chunk().filter(|_| !recipients.is_empty()).map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Decodes `N` bytes of Bech32 in lower case. `prefix` ends with the separator.
fn decode<const N: usize>(prefix: &str, text: &str) -> Option<[u8; N]> {
    let count = (8 * N).div_ceil(5);
    let digits = text.strip_prefix(prefix).filter(|digits| digits.len() == count + 6)?.bytes();
    let values: Vec<u32> =
        digits.map(|digit| Some(DIGITS.iter().position(|d| *d == digit)? as u32)).collect::<Option<_>>()?;
    let name = prefix[..prefix.len() - 1].bytes().map(u32::from);
    let checked = name.clone().map(|byte| byte >> 5).chain([0]).chain(name.map(|byte| byte & 31));
    let sum = checked.chain(values.iter().copied()).fold(1, |sum, value| {
        let generators = (0..).zip([0x3b6a_57b2, 0x2650_8e6d, 0x1ea1_19fa, 0x3d42_33dd, 0x2a14_62b3]);
        let used = generators.filter(|(bit, _)| sum >> (25 + bit) & 1 == 1);
        used.fold((sum & 0x1ff_ffff) << 5 ^ value, |sum, (_, generator): (u32, u32)| sum ^ generator)
    });
    let bit = |at: usize| (values[at / 5] >> (4 - at % 5) & 1) as u8;
    let key = std::array::from_fn(|byte| (0..8).fold(0, |bits, at| bits << 1 | bit(8 * byte + at)));
    (sum == 1 && (8 * N..5 * count).all(|padding| bit(padding) == 0)).then_some(key)
}
