//! Watchers on the keys of all other workloads, and on a few keys that only this workload writes. A watcher starts
//! at the current revision, or at a past, future or compacted one. Some watchers share a stream with another
//! watcher, and some have a slow reader. A watcher that has lost its stream is resumed, usually at another member.
//! In most runs there are also purges: deletions under a slow watcher, a compaction right behind them, and a watch from
//! the compacted revision. A herd is some watchers from the past on one slow stream, which catch up together. Some of
//! them have the same keys.
//!
//! Finds events that are lost, duplicated or out of order, and revisions whose events are split between responses.
//! Such bugs may show when a stream is slow, breaks, is resumed at a member that lags, or meets a compaction. Also
//! finds progress notifications that arrive before the events that they cover.

use std::collections::{BTreeMap, BTreeSet};

use super::{Keys, Kind, Work};
use crate::history::{Operation, Outcome};
use crate::ops::{WatchOp, WatchSpec, prefix_end};
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "watch", make: |_| Box::new(Watching::new()), weight: 5 };

const KEYS: u64 = 3;
/// Each client has at most this many watchers at a time, apart from herds.
const MOST_WATCHERS: usize = 2;
/// The further watchers of a herd.
const HERD: u64 = 3;
const SINGLE: &[&str] = &["seen0", "seen1", "hot0", "cas0", "own1", "old0", "reg0", "~k/a"];
const PREFIXES: &[&str] =
    &["seen", "seen", "hot", "cas", "old", "own", "held", "lock/", "elect/", "guard/", "~k/", "~k/"];

#[derive(Debug)]
struct Watching {
    keys: Keys,
    made: u64,
    mine: BTreeMap<u64, BTreeSet<u64>>,
    broken: BTreeMap<u64, BTreeSet<u64>>,
    newest: i64,
    /// The revision in the last answer to a deletion.
    deleted: i64,
    /// How often a purge begins; drawn once.
    purge_permille: Option<u64>,
    /// The revision of the last compaction, until a watcher has begun there.
    compacted: Option<i64>,
    /// The remaining steps of the purge, which the clients take in turn.
    purging: u64,
    /// For each client, the watcher for which it requests progress next: a new one, or the neighbour of a canceled one.
    curious: BTreeMap<u64, u64>,
    /// For each client, a new watcher that it cancels next, perhaps before that is synced.
    regretted: BTreeMap<u64, u64>,
    /// For each client, the first watcher of its herd, and how many are still to come.
    herds: BTreeMap<u64, (u64, WatchSpec, u64)>,
}

impl Watching {
    fn new() -> Watching {
        Watching {
            keys: Keys::new("seen"),
            made: 0,
            mine: BTreeMap::new(),
            broken: BTreeMap::new(),
            newest: 1,
            deleted: 1,
            purge_permille: None,
            compacted: None,
            purging: 0,
            curious: BTreeMap::new(),
            regretted: BTreeMap::new(),
            herds: BTreeMap::new(),
        }
    }

    fn create(&mut self, client: u64, random: &mut Random) -> WatchOp {
        self.made += 1;
        let (key, end) = match random.below(10) {
            0..3 => ((*random.pick(SINGLE)).to_owned(), None),
            3..9 => {
                let prefix = *random.pick(PREFIXES);
                (prefix.to_owned(), Some(prefix_end(prefix)))
            }
            _ => ("!".to_owned(), Some("~".to_owned())),
        };
        let newest = self.newest.max(1);
        let from = match random.below(20) {
            0..9 => 0,
            9..13 => newest + 1,
            13..16 => (newest - random.below(40) as i64).max(1),
            16 => newest + 1 + random.below(40) as i64,
            17 => newest + 1 + random.below(400) as i64,
            _ => random.between(1, newest as u64) as i64,
        };
        let spec = WatchSpec {
            key,
            end,
            from: self.compacted.take().unwrap_or(from),
            prev_kv: random.permille(400),
            no_put: random.permille(80),
            no_delete: random.permille(120),
            notify: random.permille(400),
            fragment: random.permille(400),
        };
        let slow_us = *random.pick(&[0, 0, 0, 20_000, 100_000, 400_000]);
        let beside = self.mine.get(&client).and_then(|mine| mine.first()).copied();
        let beside = beside.filter(|_| random.permille(600));
        self.mine.entry(client).or_default().insert(self.made);
        WatchOp::Create { watcher: self.made, spec, beside, slow_us }
    }

    fn join_herd(&mut self, client: u64, random: &mut Random) -> Option<WatchOp> {
        let (first, like, left) = self.herds.remove(&client)?;
        let WatchOp::Create { watcher, spec, .. } = self.create(client, random) else { return None };
        let spec = if random.permille(500) { like.clone() } else { WatchSpec { from: like.from, ..spec } };
        self.herds.extend((left > 1).then_some((client, (first, like, left - 1))));
        Some(WatchOp::Create { watcher, spec, beside: Some(first), slow_us: 0 })
    }

    fn purge(&mut self, fresh: &mut dyn FnMut() -> String) -> Operation {
        self.purging -= 1;
        match self.purging {
            0 => Operation::Compact { revision: *self.compacted.insert(self.deleted) },
            // The put of this key is older, so the compaction removes it in an earlier step.
            1 => Operation::Delete { key: self.keys.name(1) },
            left if left % 2 == 0 => Operation::Put { key: self.keys.name(0), value: fresh() },
            _ => Operation::Delete { key: self.keys.name(0) },
        }
    }

    fn cancel(&mut self, client: u64, watcher: u64) -> Operation {
        let other = self.mine.entry(client).or_default().iter().find(|other| **other != watcher);
        self.curious.extend(other.map(|other| (client, *other)));
        Operation::Watch(WatchOp::Cancel { watcher })
    }

    fn forget(&mut self, client: u64, watcher: u64) {
        for known in [&mut self.mine, &mut self.broken] {
            known.entry(client).or_default().remove(&watcher);
        }
    }
}

impl Work for Watching {
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        if self.purging > 0 {
            return self.purge(fresh);
        }
        if let Some(create) = self.join_herd(client, random) {
            return Operation::Watch(create);
        }
        if let Some(watcher) = self.regretted.remove(&client) {
            return self.cancel(client, watcher);
        }
        if let Some(watcher) = self.curious.remove(&client) {
            return Operation::Watch(WatchOp::Progress { watcher });
        }
        let mine: Vec<u64> = self.mine.entry(client).or_default().iter().copied().collect();
        if let Some(watcher) = self.broken.entry(client).or_default().first().copied()
            && random.permille(800)
        {
            return Operation::Watch(WatchOp::Resume { watcher });
        }
        if mine.len() < MOST_WATCHERS && random.permille(400) {
            let mut create = self.create(client, random);
            let permille = *self.purge_permille.get_or_insert_with(|| *random.pick(&[0, 100, 400]));
            if let WatchOp::Create { spec, slow_us, .. } = &mut create
                && random.permille(permille)
            {
                (spec.key, spec.end, spec.from) = ("seen".to_owned(), Some(prefix_end("seen")), 0);
                (spec.no_put, *slow_us, self.purging) = (random.permille(700), 800_000, random.between(5, 14));
            } else if let WatchOp::Create { spec, slow_us, beside, .. } = &mut create
                && random.permille(150)
            {
                (spec.from, *slow_us, *beside) = ((self.newest - random.below(80) as i64).max(1), 400_000, None);
                self.herds.insert(client, (self.made, spec.clone(), HERD));
            }
            self.curious.extend(random.permille(400).then_some((client, self.made)));
            if !mine.is_empty() && self.purging == 0 && random.permille(400) {
                self.regretted.insert(client, self.made);
            }
            return Operation::Watch(create);
        }
        if !mine.is_empty() && random.permille(350) {
            let watcher = *random.pick(&mine);
            return Operation::Watch(match random.below(10) {
                0..3 => WatchOp::Resume { watcher },
                3..5 => return self.cancel(client, watcher),
                _ => WatchOp::Progress { watcher },
            });
        }
        let key = self.keys.name(random.below(KEYS));
        match random.below(10) {
            0..6 => Operation::Put { key, value: fresh() },
            6..9 => Operation::Delete { key },
            _ => Operation::Get { key, serializable: false },
        }
    }

    fn learn(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        self.keys.learn(operation, outcome);
        if let Outcome::Done { revision, .. } | Outcome::Read { revision, .. } = outcome {
            self.newest = self.newest.max(*revision);
        }
        if let (Operation::Delete { .. }, Outcome::Done { revision, .. }) = (operation, outcome) {
            self.deleted = *revision;
        }
        let Operation::Watch(ask) = operation else { return };
        let is_refused = matches!(outcome, Outcome::Refused { .. });
        match ask {
            WatchOp::Create { watcher, .. } if is_refused => self.forget(client, *watcher),
            WatchOp::Cancel { watcher } if !is_refused => self.forget(client, *watcher),
            WatchOp::Resume { watcher } if !is_refused => {
                self.broken.entry(client).or_default().remove(watcher);
            }
            _ => {}
        }
    }

    fn denied(&mut self, client: u64, watcher: u64) {
        self.forget(client, watcher);
    }

    fn broke(&mut self, client: u64, watcher: u64) {
        if self.mine.get(&client).is_some_and(|mine| mine.contains(&watcher)) {
            self.broken.entry(client).or_default().insert(watcher);
        }
    }
}
