//! Decides for which resource a dictionary is trained next, and collects its samples.
//!
//! A training takes about as long as compressing 30 MiB. So a resource is sampled once when it becomes busy, and then
//! at long intervals. One resource is sampled at a time, and each pause between two is twice as long as the one
//! before. That bounds the memory and the time, however many resources there are.

use crate::tunable::Tunable;

/// Resources are told apart by a hash with this many values.
pub(super) const RESOURCES: usize = 256;
/// A resource is busy once so many of its bytes were written.
const BUSY_BYTES: Tunable = Tunable::new(32 << 10, 1 << 10);
/// The second training of a resource comes after so many of its bytes, and each further one after eight times as many.
const SECOND_INTERVAL_BYTES: Tunable = Tunable::new(64 << 20, 256 << 10);
/// The first round of a resource takes each of its rows, and later rounds take one of so many.
const LATER_STRIDE: usize = 16;
const FIRST_PAUSE_BYTES: Tunable = Tunable::new(128 << 10, 32 << 10);
const LONGEST_PAUSE_BYTES: usize = 512 << 20;
/// A round ends early after so many rows of any resource, for each row that it wants.
const MAX_OTHER_ROWS: usize = 64;
const MIN_SAMPLES: usize = 16;
const SAMPLES: Tunable = Tunable::new(96, MIN_SAMPLES);
const SAMPLE_BYTES: usize = 8 << 10;

pub(super) struct Sampler {
    resources: Vec<Schedule>,
    round: Option<Round>,
    /// The size of all rows since the last round.
    seen_bytes: usize,
    pause_bytes: usize,
}

#[derive(Clone, Copy)]
struct Schedule {
    /// So many more bytes of the resource are written before it is sampled.
    due_in_bytes: usize,
    was_sampled: bool,
}

/// The sampling of one resource.
struct Round {
    resource: usize,
    stride: usize,
    /// The number of rows so far: of the resource, and of all.
    own_rows: usize,
    all_rows: usize,
    samples: Vec<Vec<u8>>,
}

impl Sampler {
    pub(super) fn new() -> Sampler {
        let schedule = Schedule { due_in_bytes: BUSY_BYTES.get(), was_sampled: false };
        Sampler { resources: vec![schedule; RESOURCES], round: None, seen_bytes: 0, pause_bytes: 0 }
    }

    /// Counts a new row. At the end of a round, returns its resource and its samples.
    pub(super) fn add(&mut self, resource: usize, row: &[u8]) -> Option<(usize, Vec<Vec<u8>>)> {
        let schedule = &mut self.resources[resource];
        schedule.due_in_bytes = schedule.due_in_bytes.saturating_sub(row.len());
        self.seen_bytes += row.len();
        if self.round.is_none() && schedule.due_in_bytes == 0 && self.seen_bytes >= self.pause_bytes {
            let stride = if schedule.was_sampled { LATER_STRIDE } else { 1 };
            self.round = Some(Round { resource, stride, own_rows: 0, all_rows: 0, samples: Vec::new() });
        }
        let Round { resource, samples, .. } = self.round.take_if(|round| round.add(resource, row))?;
        self.seen_bytes = 0;
        let schedule = &mut self.resources[resource];
        if samples.len() < MIN_SAMPLES {
            schedule.due_in_bytes = BUSY_BYTES.get();
            return None;
        }
        let due_in_bytes = SECOND_INTERVAL_BYTES.get() * if schedule.was_sampled { 8 } else { 1 };
        *schedule = Schedule { due_in_bytes, was_sampled: true };
        self.pause_bytes = (2 * self.pause_bytes).clamp(FIRST_PAUSE_BYTES.get(), LONGEST_PAUSE_BYTES);
        Some((resource, samples))
    }
}

impl Round {
    /// Returns whether the round is over.
    fn add(&mut self, resource: usize, row: &[u8]) -> bool {
        if resource == self.resource {
            if self.own_rows.is_multiple_of(self.stride) {
                self.samples.push(row[..row.len().min(SAMPLE_BYTES)].to_vec());
            }
            self.own_rows += 1;
        }
        self.all_rows += 1;
        self.samples.len() >= SAMPLES.get() || self.all_rows >= SAMPLES.get() * self.stride * MAX_OTHER_ROWS
    }
}

/// Hashes the first directories of a key, such as `/registry/secrets`.
pub(super) fn resource_of(key: &[u8]) -> usize {
    let slashes = key.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(at, _)| at);
    crc32fast::hash(&key[..slashes.take(3).last().unwrap_or(0)]) as usize % RESOURCES
}
