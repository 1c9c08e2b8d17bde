//! A digest by which checkers compare the data of members. It is fast, and the same on every machine and in every
//! run. It need not be cryptographic: two different inputs have the same digest by accident once in 2^64 cases, and
//! nobody constructs such inputs.

const SEED: u64 = 0x9e37_79b9_7f4a_7c15;
const MIX: u64 = 0xff51_afd7_ed55_8ccd;

/// The state of a digest. The input is processed in words of eight bytes, which are mixed into the state one after
/// the other.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Digest(u64);

impl Digest {
    pub(crate) fn new() -> Digest {
        Digest(SEED)
    }

    #[must_use]
    pub(crate) fn number(self, word: u64) -> Digest {
        let mixed = (self.0 ^ word).wrapping_mul(MIX);
        Digest(mixed ^ (mixed >> 32))
    }

    /// Adds the length and then the bytes, so that `ab` followed by `c` differs from `a` followed by `bc`.
    #[must_use]
    pub(crate) fn bytes(self, bytes: &[u8]) -> Digest {
        let mut digest = self.number(bytes.len() as u64);
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            digest = digest.number(u64::from_le_bytes(*word));
        }
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        digest.number(u64::from_le_bytes(last))
    }

    pub(crate) fn finish(self) -> u64 {
        self.number(SEED).0
    }
}

impl Default for Digest {
    fn default() -> Digest {
        Digest::new()
    }
}
