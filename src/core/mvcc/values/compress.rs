//! Compresses each row alone, so that a read needs no other row. What rows have in common is in a dictionary.
//!
//! Dictionaries are trained on samples of what is written: soon after a start, then at growing intervals. A new one is
//! used only if it is clearly better on samples that it has not seen, so a steady load needs few. The first one need
//! only not be worse than none: rows without a dictionary bring their own tables, and take a fifth longer to read.

use zstd::zstd_safe::{CCtx, CDict, compress_bound};

use super::dictionary::{Dictionaries, NO_DICTIONARY, UNCOMPRESSED};
use crate::tunable::Tunable;

/// The fastest level with entropy coding, which halves IDs and hashes.
const LEVEL: i32 = 1;
const DICTIONARY_BYTES: usize = 32 << 10;
const FIRST_INTERVAL_BYTES: Tunable = Tunable::new(32 << 10, 8 << 10);
/// A training takes about as long as compressing 20 MiB.
const LONGEST_INTERVAL_BYTES: usize = 512 << 20;
const LEAST_SAMPLES: usize = 16;
const MOST_SAMPLES: usize = 96;
const SAMPLE_BYTES: usize = 8 << 10;
/// One sample of so many is kept out of the training, to judge it.
const JUDGING: usize = 4;
/// Resources are told apart by a hash with this many values.
const RESOURCES: usize = 64;
const MOST_SKIPPED: u8 = 127;
/// For a longer row, decompression would be most of a read, unless the row shrinks to an eighth.
const LONG_BYTES: usize = 256 << 10;

pub(super) struct Compressor {
    context: CCtx<'static>,
    dictionary: Option<(u32, CDict<'static>)>,
    backoffs: [Backoff; RESOURCES],
    samples: Vec<Vec<u8>>,
    interval_bytes: usize,
    /// The size of the rows since the last training.
    seen_bytes: usize,
}

/// Encrypted or compressed values do not shrink. After each such value, twice as many of its resource are not tried.
#[derive(Clone, Copy, Default)]
struct Backoff {
    length: u8,
    left: u8,
}

impl Compressor {
    /// Continues with the newest dictionary.
    pub(super) fn new(dictionaries: &Dictionaries) -> Compressor {
        let newest = dictionaries.known.last_key_value();
        Compressor {
            context: CCtx::create(),
            dictionary: newest.and_then(|(number, newest)| Some((*number, CDict::try_create(&newest.bytes, LEVEL)?))),
            backoffs: [Backoff::default(); RESOURCES],
            samples: Vec::new(),
            interval_bytes: FIRST_INTERVAL_BYTES.get(),
            seen_bytes: 0,
        }
    }

    pub(super) fn dictionary(&self) -> u32 {
        self.dictionary.as_ref().map_or(NO_DICTIONARY, |(number, _)| *number)
    }

    /// Returns the number of the dictionary, and the bytes to store: the row itself, unless an eighth of it is saved.
    pub(super) fn pack<'a>(&mut self, key: &[u8], row: &'a [u8], buffer: &'a mut Vec<u8>) -> (u32, &'a [u8]) {
        let backoff = &mut self.backoffs[resource(key)];
        if backoff.left > 0 {
            backoff.left -= 1;
            return (UNCOMPRESSED, row);
        }
        let dictionary = self.dictionary.as_ref().map(|(_, dictionary)| dictionary);
        let packed_bytes = compress(&mut self.context, dictionary, row, buffer);
        if packed_bytes > row.len() / 8 * 7 {
            *backoff = Backoff { left: backoff.length, length: (2 * backoff.length + 1).min(MOST_SKIPPED) };
            return (UNCOMPRESSED, row);
        }
        backoff.length = 0;
        if row.len() > LONG_BYTES && packed_bytes > row.len() / 8 {
            (UNCOMPRESSED, row)
        } else {
            (self.dictionary(), buffer)
        }
    }

    /// Takes samples evenly over an interval, and trains at its end.
    pub(super) fn learn(&mut self, row: &[u8], dictionaries: &mut Dictionaries) {
        self.seen_bytes += row.len();
        if self.samples.len() * (self.interval_bytes / MOST_SAMPLES) < self.seen_bytes {
            self.samples.push(row[..row.len().min(SAMPLE_BYTES)].to_vec());
        }
        if self.seen_bytes < self.interval_bytes || self.samples.len() < LEAST_SAMPLES {
            return;
        }
        (self.seen_bytes, self.interval_bytes) = (0, (16 * self.interval_bytes).min(LONGEST_INTERVAL_BYTES));
        if let Some(better) = self.train(dictionaries) {
            sometimes!("dictionary trained");
            (self.dictionary, self.backoffs) = (Some(better), [Backoff::default(); RESOURCES]);
        }
    }

    fn train(&mut self, dictionaries: &mut Dictionaries) -> Option<(u32, CDict<'static>)> {
        let samples = std::mem::take(&mut self.samples);
        let training: Vec<&Vec<u8>> = samples.chunks(JUDGING).flat_map(|some| &some[1..]).collect();
        let bytes = zstd::dict::from_samples(&training, DICTIONARY_BYTES).ok()?;
        let (new, mut buffer) = (CDict::try_create(&bytes, LEVEL)?, Vec::new());
        let mut size = |with| -> usize {
            samples.iter().step_by(JUDGING).map(|row| compress(&mut self.context, with, row, &mut buffer)).sum()
        };
        let (new_bytes, old_bytes) = (size(Some(&new)), size(self.dictionary.as_ref().map(|(_, old)| old)));
        let is_better = if self.dictionary.is_some() { 10 * new_bytes < 9 * old_bytes } else { new_bytes < old_bytes };
        if is_better { Some((dictionaries.add(&bytes)?, new)) } else { None }
    }
}

/// Returns the length of the result in `out`, or that of the row if zstd fails.
fn compress(context: &mut CCtx<'_>, dictionary: Option<&CDict<'_>>, row: &[u8], out: &mut Vec<u8>) -> usize {
    out.clear();
    out.reserve(compress_bound(row.len()));
    let compressed = match dictionary {
        Some(dictionary) => context.compress_using_cdict(out, row, dictionary),
        None => context.compress(out, row, LEVEL),
    };
    compressed.unwrap_or(row.len())
}

/// Hashes the first directories of a key, such as `/registry/secrets`.
fn resource(key: &[u8]) -> usize {
    let slashes = key.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(at, _)| at);
    crc32fast::hash(&key[..slashes.take(3).last().unwrap_or(0)]) as usize % RESOURCES
}
