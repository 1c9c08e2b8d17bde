//! What a request costs, in bytes. A row and a request count as the bytes that take about as long.

use lockstep_proto::etcdserverpb::RangeRequest;

use super::SWEEP_KEYS;
use crate::member::apply::command::Command;
use crate::member::apply::range;
use crate::member::apply::touched::Touch;
use crate::mvcc::{Size, View};

pub const REQUEST: u64 = 1 << 10;
/// A row whose size is no longer known.
pub(crate) const DELETED: u64 = 16 << 10;
const ROW: u64 = 256;
/// Estimates take time, too. So further ranges of a request above this cost are not looked at.
const HUGE: u64 = 16 << 20;

/// What a write costs beside its length: the rows that it compares, puts and deletes. Only ranges need a view.
pub fn of_write<V: AsRef<View>>(command: Command<'_>, view: impl Fn() -> V) -> u64 {
    let mut sum = REQUEST;
    command.touches(&mut |touch| {
        sum += match (touch, touch.keys()) {
            (Touch::Range(_), _) | (_, (_, [])) => ROW,
            _ if sum > HUGE => ROW,
            // The sweep of further keys holds up nobody, so it must not keep the gate closed.
            (Touch::Delete(_), (key, end)) => ROW / 2 * view().as_ref().estimate(key, end, SWEEP_KEYS).keys,
            (_, (key, end)) => ROW * view().as_ref().estimate(key, end, usize::MAX).keys,
        }
    });
    sum
}

/// What it costs to read the rows that a request compares and returns.
pub fn of_reads(view: &View, command: Command<'_>) -> u64 {
    let mut sum = REQUEST;
    command.touches(&mut |touch| {
        sum += match (touch, touch.keys()) {
            _ if sum > HUGE => ROW,
            (Touch::Range(range), _) => of_range(view, range),
            (_, (key, end)) => of_rows(view.estimate(key, end, usize::MAX)),
        }
    });
    sum
}

pub fn of_ranges<'a>(view: &View, ranges: impl IntoIterator<Item = &'a RangeRequest>) -> u64 {
    ranges.into_iter().fold(REQUEST, |sum, range| sum + if sum > HUGE { ROW } else { of_range(view, range) })
}

fn of_range(view: &View, request: &RangeRequest) -> u64 {
    let size = view.estimate(&request.key, &request.range_end, range::rows_wanted(request));
    match request {
        RangeRequest { count_only: true, .. } => size.keys,
        RangeRequest { keys_only: true, .. } if !range::is_sorted_by_value(request) => ROW * size.keys,
        _ => of_rows(size),
    }
}

fn of_rows(size: Size) -> u64 {
    ROW * size.keys + size.bytes
}
