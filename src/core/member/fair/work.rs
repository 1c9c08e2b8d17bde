//! The rows that a request reads and writes, and the limits on them.
//!
//! The length of a request says little about its work. So the work is measured in the key index, at the revision that
//! is read. The limits are checked before a proposal, and never change what an entry does.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::{RangeRequest, RequestOp};

use super::cost::{HUGE, REQUEST, ROW};
use crate::member::apply::command::Command;
use crate::member::apply::touched::Touch;
use crate::member::apply::{Deferred, range};
use crate::member::error::EtcdError;
use crate::member::intervals::Intervals;
use crate::mvcc::read::Detail;
use crate::mvcc::{Reach, Size, Span, View};

/// The size of the kept values that a member has under way, and of uncommitted rows at which further ones wait.
pub const REWRITTEN_BYTES: u64 = 32 << 20;
/// So many steps in the index take less than a millisecond.
const QUICK_STEPS: u64 = 100_000;
/// In a sort by value, so many bytes count as one key of a range.
const SORTED_KEY_BYTES: u64 = 1 << 10;
/// The cost of a step in the index.
const STEP: u64 = 8;
/// The memory of a row in a decoded answer, beside its key and value.
const ROW_MEMORY_BYTES: u64 = 96;

/// One member's limits on the txns of its own clients. 0 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The stored rows that one entry may depend on. All later entries wait while these are read.
    pub compared: Size,
    /// The ranges of a txn may pass so many keys, and each key of the store twice.
    pub range_keys: u64,
}

/// A request is above a limit. The names are those in the manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{}: it exceeds the limit \"{name}\" of {most}; split it, narrow its ranges, or raise {flag}",
    EtcdError::TooManyOps
)]
pub struct Excess {
    pub name: &'static str,
    flag: &'static str,
    most: u64,
}

/// Adds up reads, and gives up when that takes too long.
pub(crate) struct Scale {
    size: Size,
    rows_cost: u64,
    /// The values that are read to sort by them, however few are returned.
    sorted_bytes: u64,
    steps: u64,
    most_steps: u64,
}

/// For each key that a request puts, the size of its puts up to and including that key.
struct Puts<'a>(BTreeMap<&'a [u8], Size>);

/// Checks the rows that a write compares or keeps. Each counts once, however many operations name it.
pub fn check_applied(
    view: &View,
    command: Command<'_>,
    limits: Limits,
    max_request_bytes: usize,
) -> Result<(), Excess> {
    let (mut scale, mut sum, mut seen) = (Scale::unlimited(), Size::default(), Intervals::default());
    // Values come first, so that a row counts with its bytes if any operation needs them.
    for detail in [Detail::Row, Detail::Head] {
        if mutation!(ComparedRowCountsTwice) {
            seen = Intervals::default();
        }
        command.touches(&mut |touch| {
            if touch.depends_on() != detail {
                return;
            }
            let (key, end) = touch.keys();
            for span in seen.fill(Span::new(key, end)) {
                let size = scale.add_keys(view, &span.begin, span.range_end());
                sum += if detail == Detail::Row { size } else { Size { bytes: 0, ..size } };
            }
        });
    }
    let most_bytes = or_unlimited(limits.compared.bytes).max((max_request_bytes as u64).saturating_mul(2));
    within("compared or kept rows", "--max-txn-compared-keys", sum.keys, or_unlimited(limits.compared.keys))?;
    within("compared or kept bytes", "--max-txn-compared-bytes", sum.bytes, most_bytes)
}

/// The size of the stored values that puts with `ignore_value` write again. `size_of` returns the size of a key.
pub fn rewritten_bytes(command: Command<'_>, size_of: &dyn Fn(&[u8]) -> Size) -> u64 {
    let mut of_op = |op| match op {
        Command::Put(put) if put.ignore_value => size_of(&put.key),
        _ => Size::default(),
    };
    of_larger_branch(command, &mut of_op).bytes
}

/// Whether the store keeps up, so that large values may be written again. Consensus cannot hold their entries back,
/// because these are short.
pub fn may_rewrite(view: &View) -> bool {
    view.uncommitted_bytes() <= REWRITTEN_BYTES
}

/// An upper bound for the rows that are read for the answer, if the request is carried out on `view`.
pub fn of_answer(view: &View, command: Command<'_>, limits: Limits) -> Result<Size, Excess> {
    let (mut scale, puts) = (Scale::thorough(view, limits), Puts::of(command));
    let size = of_larger_branch(command, &mut |op| match op {
        Command::Range(read) => {
            let stored = scale.add_range(view, read, true);
            let own = puts.within(&read.key, &read.range_end);
            scale.steps += own.keys;
            if read.count_only { stored } else { stored + own }
        }
        write => scale.add_previous(view, write),
    });
    scale.size().map(|_| size)
}

/// An upper bound for the bytes that the answer returns, which can be far fewer than those of [`of_answer`]. This reads
/// the heads of rows, so the request must be within the limits.
pub fn returned_bytes(view: &View, command: Command<'_>) -> u64 {
    let (mut scale, puts) = (Scale::unlimited(), Puts::of(command));
    let mut of_op = |op| match op {
        Command::Range(read) if !read.count_only => {
            Size { keys: 0, bytes: returned_by_range(view, read) } + puts.within(&read.key, &read.range_end)
        }
        write => scale.add_previous(view, write),
    };
    of_larger_branch(command, &mut of_op).bytes
}

/// The rows that are read for an answer, now that the state is known.
pub fn of_deferred(answer: &Deferred, limits: Limits) -> Result<Size, Excess> {
    let Some((view, _)) = answer.each_read().next() else { return Ok(Size::default()) };
    answer.weigh(Scale::thorough(view, limits)).size()
}

/// Like [`returned_bytes`], now that the state is known.
pub fn returned_by_deferred(answer: &Deferred) -> u64 {
    answer.each_read().map(|(view, read)| returned_by_range(view, read)).sum()
}

/// The memory of these rows in a decoded answer.
pub fn memory_bytes(rows: Size) -> u64 {
    rows.bytes + rows.keys * ROW_MEMORY_BYTES
}

fn returned_by_range(view: &View, read: &RangeRequest) -> u64 {
    if !read.count_only && (read.keys_only || read.limit > 0 || range::has_revision_filter(read)) {
        // The read itself reports an error.
        return range::most_bytes(view, read).unwrap_or(0);
    }
    Scale::unlimited().add_range(view, read, false).bytes
}

fn of_larger_branch<'a>(command: Command<'a>, of_op: &mut impl FnMut(Command<'a>) -> Size) -> Size {
    let Command::Txn(txn) = command else { return of_op(command) };
    let mut of_branch = |ops: &'a [RequestOp]| -> Size {
        ops.iter().flat_map(|op| &op.request).map(|op| of_larger_branch(Command::of_op(op), of_op)).sum()
    };
    let (success, failure) = (of_branch(&txn.success), of_branch(&txn.failure));
    Size { keys: success.keys.max(failure.keys), bytes: success.bytes.max(failure.bytes) }
}

fn within(name: &'static str, flag: &'static str, amount: u64, most: u64) -> Result<(), Excess> {
    if amount <= most { Ok(()) } else { Err(Excess { name, flag, most }) }
}

fn or_unlimited(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}

impl Limits {
    pub const DEFAULT: Limits = Limits { compared: Size { keys: 100_000, bytes: 64 << 20 }, range_keys: 8_000_000 };
}

impl Scale {
    /// For a thread that serves other clients, too.
    pub(crate) fn quick() -> Scale {
        Scale { size: Size::default(), rows_cost: 0, sorted_bytes: 0, steps: 0, most_steps: QUICK_STEPS }
    }

    fn unlimited() -> Scale {
        Scale { most_steps: u64::MAX, ..Scale::quick() }
    }

    fn thorough(view: &View, limits: Limits) -> Scale {
        let most_steps = or_unlimited(limits.range_keys).saturating_add(2 * view.key_count() as u64);
        Scale { most_steps, ..Scale::quick() }
    }

    /// `counts` says whether the read passes the keys after its limit.
    pub(crate) fn add_range(&mut self, view: &View, request: &RangeRequest, counts: bool) -> Size {
        let most_keys = if request.count_only { 0 } else { range::rows_wanted(request) as u64 };
        let size = self.add(view, (&request.key, &request.range_end), request.revision, most_keys, counts);
        if range::is_sorted_by_value(request) {
            self.sorted_bytes += size.bytes;
        } else if request.keys_only {
            // Long keys cost something, but the index does not know their size apart from that of the values.
            self.rows_cost -= size.bytes - size.bytes / 16;
        }
        size
    }

    pub(super) fn add_keys(&mut self, view: &View, key: &[u8], end: &[u8]) -> Size {
        self.add(view, (key, end), 0, u64::MAX, false)
    }

    pub(crate) fn cost(&self) -> u64 {
        REQUEST + self.rows_cost + STEP * self.steps + if self.steps > self.most_steps { HUGE } else { 0 }
    }

    pub(crate) fn size(&self) -> Result<Size, Excess> {
        let keys = self.steps.max(self.size.keys).max(self.sorted_bytes / SORTED_KEY_BYTES);
        within("keys in ranges", "--max-txn-range-keys", keys, self.most_steps).map(|()| self.size)
    }

    fn add_previous(&mut self, view: &View, write: Command<'_>) -> Size {
        match write {
            Command::Put(put) if put.prev_kv => self.add_keys(view, &put.key, b""),
            Command::DeleteRange(delete) if delete.prev_kv => self.add_keys(view, &delete.key, &delete.range_end),
            _ => Size::default(),
        }
    }

    fn add(&mut self, view: &View, (key, end): (&[u8], &[u8]), rev: i64, most_keys: u64, counts: bool) -> Size {
        let Some(most_steps) = self.most_steps.checked_sub(self.steps) else { return Size::default() };
        let extent = view.extent(key, end, rev, Reach { most_keys, counts, most_steps });
        self.size += extent.size;
        self.steps += extent.steps;
        self.rows_cost += ROW * extent.size.keys + extent.size.bytes;
        extent.size
    }
}

impl<'a> Puts<'a> {
    /// Leaves out a put that is alone in its branch, as in the txns of Kubernetes: no read sees it.
    fn of(command: Command<'a>) -> Puts<'a> {
        let mut puts = BTreeMap::<&[u8], Size>::new();
        let mut add = |touch| {
            if let Touch::<'a>::Put(put) = touch {
                *puts.entry(&put.key).or_default() += Size { keys: 1, bytes: (put.key.len() + put.value.len()) as u64 };
            }
        };
        if let Command::Txn(txn) = command {
            for branch in [&txn.success, &txn.failure] {
                let ops = branch.iter().flat_map(|op| &op.request).map(Command::of_op);
                ops.filter(|op| branch.len() > 1 || matches!(op, Command::Txn(_))).for_each(|op| op.touches(&mut add));
            }
        }
        let mut sum = Size::default();
        for size in puts.values_mut() {
            sum += *size;
            *size = sum;
        }
        Puts(puts)
    }

    fn within(&self, key: &Bytes, end: &[u8]) -> Size {
        let up_to = |end| self.0.range::<[u8], _>((Bound::Unbounded, end)).next_back().map(|(_, sum)| *sum);
        let end = match end {
            [] => Bound::Included(&**key),
            [0] => Bound::Unbounded,
            end => Bound::Excluded(end),
        };
        up_to(end).unwrap_or_default() - up_to(Bound::Excluded(key)).unwrap_or_default()
    }
}
