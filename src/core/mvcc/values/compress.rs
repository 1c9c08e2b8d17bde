//! Compresses each row alone, so that a read needs no other row. What rows have in common is in a dictionary.
//!
//! A row is read far more often than it is written, so the settings favour decompression: long matches, and literals
//! that are not coded. A row that this does not shrink enough to pay for its decompression stays as it is.
//!
//! A *resource* is all keys with the same first directories, such as `/registry/pods`. Each busy one gets a dictionary
//! of its own, if that is clearly better on samples that it has not seen. The others use the newest dictionary.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use zstd::zstd_safe::{CCtx, CParameter, compress_bound};

use super::dictionary::{Dictionaries, NO_DICTIONARY, UNCOMPRESSED};
use super::sampling::{RESOURCES, Sampler, resource_of};

/// Any zstd reads these frames. At the fastest level, a target length leaves the literals uncoded. The stub has the
/// number of the dictionary.
const SETTINGS: [CParameter; 4] = [
    CParameter::CompressionLevel(1),
    CParameter::MinMatch(7),
    CParameter::TargetLength(1),
    CParameter::DictIdFlag(false),
];
const DICTIONARY_BYTES: usize = 32 << 10;
/// None is trained while a store has so many. Each takes up to 300 KiB of memory.
const MAX_DICTIONARIES: usize = 24;
/// One sample of so many is kept out of the training, to judge it.
const JUDGING: usize = 4;
const MAX_SKIPPED: u8 = 127;
/// A longer row gains little from a dictionary, and its decompression would be most of a read.
const LONG_BYTES: usize = 64 << 10;

pub(super) struct Compressor {
    /// By the number of the dictionary that each has loaded.
    contexts: BTreeMap<u32, CCtx<'static>>,
    resources: Vec<Resource>,
    newest: u32,
    sampler: Sampler,
}

#[derive(Clone, Copy, Default)]
struct Resource {
    dictionary: Option<u32>,
    /// Encrypted or compressed values do not shrink. After each such value, twice as many are not tried.
    backoff: u8,
    skips_left: u8,
}

impl Compressor {
    pub(super) fn new(dictionaries: &Dictionaries) -> Compressor {
        Compressor {
            contexts: BTreeMap::new(),
            resources: vec![Resource::default(); RESOURCES],
            newest: dictionaries.known.last_key_value().map_or(NO_DICTIONARY, |(number, _)| *number),
            sampler: Sampler::new(),
        }
    }

    /// Continues with the dictionary of a row that is packed already, unless its resource has a newer one.
    pub(super) fn resume(&mut self, key: &[u8], dictionary: u32) {
        let own = &mut self.resources[resource_of(key)].dictionary;
        *own = (*own).max(Some(dictionary).filter(|number| *number > NO_DICTIONARY));
    }

    /// Whether further rows may get this dictionary.
    pub(super) fn uses(&self, dictionary: u32) -> bool {
        dictionary == self.newest || self.resources.iter().any(|resource| resource.dictionary == Some(dictionary))
    }

    /// Returns the number of the dictionary, and the bytes to store.
    pub(super) fn pack<'a>(
        &mut self,
        (key, row): (&[u8], &'a [u8]),
        dictionaries: &mut Dictionaries,
        buffer: &'a mut Vec<u8>,
    ) -> (u32, &'a [u8]) {
        let nth = resource_of(key);
        let is_long = row.len() > LONG_BYTES;
        if !is_long
            && dictionaries.known.len() < MAX_DICTIONARIES
            && let Some((sampled, samples)) = self.sampler.add(nth, row)
        {
            self.train(sampled, &samples, dictionaries);
        }
        if let skips_left @ 1.. = &mut self.resources[nth].skips_left {
            *skips_left -= 1;
            return (UNCOMPRESSED, row);
        }
        let number = self.dictionary_of(nth);
        let packed_bytes = self.context(number, dictionaries).map_or(row.len(), |it| compress(it, row, buffer));
        let resource = &mut self.resources[nth];
        if packed_bytes > row.len() / if is_long { 16 } else { 2 } {
            resource.skips_left = resource.backoff;
            resource.backoff = (2 * resource.backoff + 1).min(MAX_SKIPPED);
            return (UNCOMPRESSED, row);
        }
        resource.backoff = 0;
        (number, buffer)
    }

    fn dictionary_of(&self, resource: usize) -> u32 {
        self.resources[resource].dictionary.unwrap_or(self.newest)
    }

    fn context(&mut self, number: u32, dictionaries: &Dictionaries) -> Option<&mut CCtx<'static>> {
        let bytes = || dictionaries.known.get(&number).map_or(&[][..], |dictionary| &dictionary.bytes);
        Some(match self.contexts.entry(number) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(context_with(bytes())?),
        })
    }

    /// Gives a resource a new dictionary, if that halves its rows and saves a tenth against the one that it has.
    fn train(&mut self, resource: usize, samples: &[Vec<u8>], dictionaries: &mut Dictionaries) -> Option<()> {
        let judged = || samples.iter().step_by(JUDGING);
        let size = |context: &mut CCtx<'_>| judged().map(|row| compress(context, row, &mut Vec::new())).sum::<usize>();
        let old = self.dictionary_of(resource);
        let old_bytes = size(self.context(old, dictionaries)?);
        // It keeps what has been judged, also when another resource gets a newer dictionary.
        self.resources[resource].dictionary = Some(old).filter(|old| *old != NO_DICTIONARY);

        let training: Vec<&Vec<u8>> = samples.chunks(JUDGING).flat_map(|some| &some[1..]).collect();
        let bytes = zstd::dict::from_samples(&training, DICTIONARY_BYTES).ok()?;
        let mut context = context_with(&bytes)?;
        let new_bytes = size(&mut context);
        if 10 * new_bytes >= 9 * old_bytes || 2 * new_bytes > judged().map(Vec::len).sum() {
            return None;
        }
        sometimes!("dictionary trained");
        self.newest = dictionaries.add(&bytes)?;
        self.resources[resource].dictionary = Some(self.newest);
        self.resources.iter_mut().for_each(|resource| resource.skips_left = 0);
        let contexts = std::mem::take(&mut self.contexts).into_iter().chain([(self.newest, context)]);
        self.contexts = contexts.filter(|(number, _)| self.uses(*number)).collect();
        Some(())
    }
}

/// An empty dictionary stands for none.
fn context_with(dictionary: &[u8]) -> Option<CCtx<'static>> {
    let mut context = CCtx::try_create()?;
    SETTINGS.into_iter().try_for_each(|setting| context.set_parameter(setting).map(drop)).ok()?;
    context.load_dictionary(dictionary).ok()?;
    Some(context)
}

/// Returns the length of the result in `out`, or that of the row if zstd fails.
fn compress(context: &mut CCtx<'_>, row: &[u8], out: &mut Vec<u8>) -> usize {
    out.clear();
    out.reserve(compress_bound(row.len()));
    context.compress2(out, row).unwrap_or(row.len())
}
