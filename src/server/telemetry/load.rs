//! The heaviest users, addresses and prefixes of the last five minutes.
//!
//! Threads count into tables of their own, which are added up twice a minute. A full table forgets all but its heaviest
//! rows, by each measure. So memory is bounded, and a figure can only be too low.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use lockstep_core::mvcc::folders;
pub(crate) use lockstep_host::report::Load;
use lockstep_host::report::MEASURES;
use parking_lot::Mutex;

use super::Who;

pub(crate) const PERIOD: Duration = Duration::from_secs(30);
const PERIODS: usize = 10;
/// Further threads share tables.
const SHARDS: usize = 16;
const MOST_ROWS: usize = 2_048;
/// For each measure, so many rows stay in a full table, and so many are reported.
const KEPT_ROWS: usize = 128;
const REPORTED_ROWS: usize = 20;
const NAME_BYTES: usize = 256;

pub(crate) type Rows = Vec<(Box<[u8]>, Load)>;

#[derive(Default)]
struct Table(HashMap<Box<[u8]>, Load>);

/// Users, addresses and prefixes. The alignment keeps the shards in different cache lines.
#[derive(Default)]
#[repr(align(128))]
struct Tables([Table; 3]);

/// The load of one member.
#[derive(Default)]
pub(crate) struct LoadTables {
    current: [Mutex<Tables>; SHARDS],
    /// When each period began. The last one has not ended.
    past: Mutex<VecDeque<(Instant, Tables)>>,
}

impl LoadTables {
    /// `key` is the first one of the request, if it has any.
    pub(crate) fn count(&self, who: Who<'_>, key: Option<&[u8]>, load: Load) {
        self.current[shard()].lock().count(who, key, load);
    }

    /// Must be called at the start, and after each [`PERIOD`].
    pub(crate) fn begin_period(&self) {
        let mut past = self.past.lock();
        if let Some((_, ended)) = past.back_mut() {
            ended.take_from(&self.current);
            ended.0.iter_mut().for_each(|table| table.keep(KEPT_ROWS));
        }
        if past.len() == PERIODS {
            past.pop_front();
        }
        past.push_back((Instant::now(), Tables::default()));
    }

    /// The milliseconds that are covered, and the users, addresses and prefixes, each ordered by time. `present` adds
    /// what callers hold now.
    pub(crate) fn heaviest(&self, present: impl FnOnce(&mut dyn FnMut(Who<'_>, Load))) -> (u64, [Rows; 3]) {
        let mut sum = Tables::default();
        present(&mut |who, load| sum.count(who, None, load));
        let mut past = self.past.lock();
        past.back_mut().into_iter().for_each(|(_, newest)| newest.take_from(&self.current));
        past.iter().for_each(|(_, tables)| sum.add(tables));
        let covered_ms = past.front().map_or(0, |(began, _)| began.elapsed().as_millis() as u64);
        (covered_ms, sum.0.map(Table::report))
    }
}

impl Tables {
    fn count(&mut self, who: Who<'_>, key: Option<&[u8]>, load: Load) {
        let [users, addresses, prefixes] = &mut self.0;
        for (table, name) in [(users, who.user), (addresses, who.address)] {
            if !name.is_empty() {
                table.add(&name.as_bytes()[..name.len().min(NAME_BYTES)], load);
            }
        }
        if let Some(key) = key {
            prefixes.add(folders::group(key), load);
        }
    }

    fn take_from(&mut self, shards: &[Mutex<Tables>]) {
        for shard in shards {
            let taken = std::mem::take(&mut *shard.lock());
            self.add(&taken);
        }
    }

    fn add(&mut self, more: &Tables) {
        for (table, more) in self.0.iter_mut().zip(&more.0) {
            more.0.iter().for_each(|(name, load)| table.add(name, *load));
        }
    }
}

impl Table {
    fn add(&mut self, name: &[u8], more: Load) {
        let Some(load) = self.0.get_mut(name) else {
            if self.0.len() >= MOST_ROWS {
                self.keep(KEPT_ROWS);
            }
            self.0.insert(name.into(), more);
            return;
        };
        load.add(more);
    }

    /// Keeps the `most` heaviest rows by one measure, as many of the others by the next, and so on.
    fn keep(&mut self, most: usize) {
        let mut rows: Vec<_> = self.0.drain().collect();
        for measure in 0..MEASURES {
            if let Some(rest) = rows.get_mut(measure * most..).filter(|rest| rest.len() > most) {
                rest.select_nth_unstable_by_key(most, |(_, load)| Reverse(load.measures()[measure]));
            }
        }
        self.0.extend(rows.into_iter().take(MEASURES * most));
    }

    fn report(mut self) -> Rows {
        self.keep(REPORTED_ROWS);
        let mut rows: Vec<_> = self.0.into_iter().collect();
        rows.sort_by_key(|(_, load)| Reverse(load.measures()));
        rows
    }
}

/// The calling thread's shard, in the tables of any member. The statics only number the threads of the process.
fn shard() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS;
    }
    SHARD.with(|shard| *shard)
}
