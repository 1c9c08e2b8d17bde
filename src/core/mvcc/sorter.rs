//! Sorts the rows of a store by key, to build the index at a start. Inserting them in the order of their revisions
//! would miss the processor's cache several times for each row.
//!
//! Rows are sorted in runs that fit into the cache, and the runs are merged. A run leaves out what each key shares with
//! the one before, and is freed while it is read. So sorting needs little memory beyond that of the index.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Range;

use bytes::{Buf, Bytes};
use prost::encoding::{decode_varint, encode_varint};

use super::read::Revision;
use super::row::Header;
use crate::tunable::Tunable;

const RUN_ROWS: Tunable = Tunable::new(32 << 10, 32);
const RUN_KEY_BYTES: usize = 8 << 20;
const PIECE_BYTES: Tunable = Tunable::new(64 << 10, 128);
/// Keys are compared by this many bytes at a time.
const DIGIT_BYTES: usize = 7;

/// Main and sub revision, whether it is a tombstone, creation revision, version, lease, and the row's length.
type Numbers = [i64; 7];

#[derive(Default)]
pub(super) struct Sorter {
    runs: Vec<VecDeque<Bytes>>,
    /// The rows of the next run, with the position of each key in `keys`.
    rows: Vec<(Range<usize>, Numbers)>,
    keys: Vec<u8>,
}

impl Sorter {
    /// Rows must arrive in the order of their revisions.
    pub(super) fn push(&mut self, revision: Revision, row: &Header<'_>, row_bytes: usize) {
        let Header { tombstone, create_revision, version, lease, .. } = *row;
        let numbers =
            [revision.main, revision.sub, tombstone.into(), create_revision, version, lease, row_bytes as i64];
        self.rows.push((self.keys.len()..self.keys.len() + row.key.len(), numbers));
        self.keys.extend_from_slice(row.key);
        if self.rows.len() == RUN_ROWS.get() || self.keys.len() >= RUN_KEY_BYTES {
            self.end_run();
        }
    }

    /// Calls `f` with all rows and their lengths, by key and then by revision.
    pub(super) fn finish(mut self, mut f: impl FnMut(Revision, Header<'_>, usize)) {
        self.end_run();
        (self.rows, self.keys) = Default::default();
        let mut fronts = BinaryHeap::new();
        for (number, run) in self.runs.iter_mut().enumerate() {
            let mut key = Vec::new();
            fronts.extend(next_key(run, &mut key).map(|()| Reverse((key, number))));
        }
        while let Some(mut front) = fronts.peek_mut() {
            let Reverse((key, number)) = &mut *front;
            let run = &mut self.runs[*number];
            let [main, sub, tombstone, create_revision, version, lease, row_bytes] =
                [(); 7].map(|()| varint(&mut run[0]) as i64);
            let row = Header { key, create_revision, mod_revision: main, version, lease, tombstone: tombstone != 0 };
            f(Revision { main, sub }, row, row_bytes as usize);
            if next_key(run, key).is_none() {
                PeekMut::pop(front);
            }
        }
    }

    fn end_run(&mut self) {
        let (mut run, mut piece, mut previous) = (VecDeque::new(), Vec::new(), &[][..]);
        for (nth, (_, row)) in self.order().into_iter().enumerate() {
            let key = self.key(row);
            let shared = shared_len(previous, key);
            encode_varint(shared as u64, &mut piece);
            encode_varint((key.len() - shared) as u64, &mut piece);
            piece.extend_from_slice(&key[shared..]);
            self.rows[row].1.iter().for_each(|number| encode_varint(*number as u64, &mut piece));
            previous = key;
            if piece.len() >= PIECE_BYTES.get() || nth + 1 == self.rows.len() {
                run.push_back(Bytes::copy_from_slice(&piece));
                piece.clear();
            }
        }
        self.runs.push(run);
        self.rows.clear();
        self.keys.clear();
    }

    /// Sorts the numbers of the rows by the first digit of their keys, those with equal digits by the next, and so on.
    /// The last byte of a digit says how many bytes the key has left, up to eight.
    fn order(&self) -> Vec<(u64, usize)> {
        let mut order: Vec<_> = (0..self.rows.len()).map(|row| (0, row)).collect();
        let mut groups = vec![(0..order.len(), 0)];
        while let Some((Range { mut start, end }, depth)) = groups.pop() {
            let group = &mut order[start..end];
            for (digit, row) in group.iter_mut() {
                let key = self.key(*row);
                *digit = head(key, depth) & !0xff | (key.len() - depth).min(DIGIT_BYTES + 1) as u64;
            }
            group.sort_by_key(|(digit, _)| *digit);
            for equal in group.chunk_by(|one, other| one.0 == other.0) {
                if equal.len() > 1 && equal[0].0 & 0xff > DIGIT_BYTES as u64 {
                    groups.push((start..start + equal.len(), depth + DIGIT_BYTES));
                }
                start += equal.len();
            }
        }
        order
    }

    fn key(&self, row: usize) -> &[u8] {
        &self.keys[self.rows[row].0.clone()]
    }
}

/// Replaces `key` by the next one of its run, if there is one. Its numbers follow in the run.
fn next_key(run: &mut VecDeque<Bytes>, key: &mut Vec<u8>) -> Option<()> {
    run.pop_front_if(|piece| piece.is_empty());
    let piece = run.front_mut()?;
    let (shared, own) = (varint(piece) as usize, varint(piece) as usize);
    key.truncate(shared);
    key.extend_from_slice(&piece[..own]);
    piece.advance(own);
    Some(())
}

pub(crate) fn shared_len(a: &[u8], b: &[u8]) -> usize {
    let words = a.chunks_exact(8).zip(b.chunks_exact(8)).take_while(|(a, b)| a == b).count();
    8 * words + a[8 * words..].iter().zip(&b[8 * words..]).take_while(|(a, b)| a == b).count()
}

/// The eight bytes of a key after its first `skip` bytes, as a number. If there are fewer, zeros are appended.
pub(super) fn head(key: &[u8], skip: usize) -> u64 {
    let rest = &key[skip..];
    let bytes = rest.first_chunk().copied();
    u64::from_be_bytes(bytes.unwrap_or_else(|| std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0))))
}

fn varint(piece: &mut Bytes) -> u64 {
    decode_varint(piece).expect("the sorter has written it")
}
