//! What a request costs, in bytes. A row and a request count as the bytes that take about as long.

use lockstep_proto::etcdserverpb::RangeRequest;

use super::SWEEP_KEYS;
use super::work::Scale;
use crate::member::apply::command::Command;
use crate::member::apply::touched::Touch;
use crate::mvcc::View;
use crate::mvcc::read::Detail;

pub const REQUEST: u64 = 1 << 10;
pub(super) const ROW: u64 = 256;
/// Estimates take time, too. A request that cannot be estimated quickly costs at least this much.
pub(crate) const HUGE: u64 = 16 << 20;
/// The number of a write's operations that are looked up in the index.
const ESTIMATES: u32 = 512;

/// What a write costs beside its length: the rows that it compares, puts and deletes. Most writes need no view.
pub fn of_write<V: AsRef<View>>(command: Command<'_>, view: impl Fn() -> V) -> u64 {
    let (mut sum, mut estimates) = (REQUEST, 0);
    command.touches(&mut |touch| {
        let ((key, end), needs_values) = (touch.keys(), touch.depends_on() == Detail::Row);
        if matches!(touch, Touch::Range(_)) || end.is_empty() && !needs_values || sum > HUGE {
            sum += ROW;
            return;
        }
        estimates += 1;
        sum += match touch {
            _ if estimates > ESTIMATES => HUGE,
            // The sweep of further keys holds up nobody, so it must not keep the gate closed.
            Touch::Delete(_) => ROW / 2 * view().as_ref().estimate(key, end, SWEEP_KEYS).keys,
            _ => {
                let size = view().as_ref().estimate(key, end, usize::MAX);
                ROW * size.keys.max(1) + if needs_values { size.bytes } else { 0 }
            }
        }
    });
    sum
}

/// What it costs to read the rows that a request compares and returns.
pub fn of_reads(view: &View, command: Command<'_>) -> u64 {
    let mut scale = Scale::quick();
    command.touches(&mut |touch| match (touch, touch.keys()) {
        (Touch::Range(range), _) => _ = scale.add_range(view, range, true),
        (_, (key, end)) => _ = scale.add_keys(view, key, end),
    });
    scale.cost()
}

/// Leaves out the keys after a limit, because a list in pages counts them only once.
pub fn of_ranges<'a>(view: &View, ranges: impl IntoIterator<Item = &'a RangeRequest>) -> u64 {
    let mut scale = Scale::quick();
    ranges.into_iter().for_each(|range| _ = scale.add_range(view, range, range.count_only));
    scale.cost()
}
