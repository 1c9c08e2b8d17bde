//! Episodes: short runs of a calm cluster with the server's defaults, about one subject.
//!
//! After one to three faults nothing changes any more. So the bounds of the manual are in force for most of the run.

use std::rc::Rc;

use crate::fault::Fault;
use crate::knobs::{Knobs, LEAST_PHASE_MS};
use crate::random::{Purpose, Random};
use crate::scenario::parse_fault;

pub(super) const MOST_FAULTS: u64 = 3;
/// By this time the first leader has worked for an election timeout.
const SETTLED_US: u64 = 3_300_000;
/// One seed in so many is a long run. These take about half of the time.
const SEEDS_A_LONG_RUN: u64 = 10;

#[derive(Debug)]
pub(crate) struct Subject {
    pub name: &'static str,
    /// Its share of the episodes.
    weight: usize,
    /// A run draws its faults from one of these lists.
    faults: &'static [&'static str],
    work: &'static str,
    /// The time after the last fault.
    quiet_ms: u64,
    /// A run takes one of the values of each knob.
    knobs: &'static [(&'static str, &'static [u64])],
}

const COMMON_KNOBS: &[(&str, &[u64])] = &[
    ("delay_us", &[100, 1_000, 1_000, 5_000, 20_000]),
    ("fsync_us", &[200, 500, 2_000, 10_000]),
    ("hangup_most_us", &[0, 5_000, 50_000]),
    ("think_most_ms", &[200, 400]),
    ("request_timeout_ms", &[1_000, 7_000, 7_000]),
    ("fault_most_ms", &[4_000, 16_000, 60_000]),
    ("log_slack_entries", &[10, 1_000, 1_000]),
    ("log_catch_up_entries", &[0, 5_000]),
    ("store_commit_ms", &[0]),
];

pub(crate) const SUBJECTS: &[Subject] = &[
    Subject {
        name: "failover",
        weight: 8,
        faults: &[
            "kill",
            "kill crash pause isolate restart",
            "kill disconnect reset half-open move-leader",
            "kill pause isolate one-way clog loss repeat",
        ],
        work: "registers lease",
        quiet_ms: 4_000,
        knobs: &[("think_most_ms", &[50, 200, 400]), ("plain_member", &[0, 0, 0, 0, 0, 0, 0, 1])],
    },
    Subject {
        name: "stalls",
        weight: 4,
        faults: &["stall", "stall drop-large move-leader", "slow-disk stall kill isolate"],
        work: "registers lease watch",
        quiet_ms: 9_000,
        knobs: &[("priorities", &[0, 0, 1, 120])],
    },
    Subject {
        name: "relays",
        weight: 8,
        faults: &["bridge one-way", "bridge ring half-open disconnect", "bridge disconnect isolate kill pause"],
        work: "registers lease",
        quiet_ms: 7_000,
        knobs: &[("fault_most_ms", &[16_000, 60_000]), ("priorities", &[0, 0, 0, 1])],
    },
    Subject {
        name: "narrow-relays",
        weight: 1,
        faults: &["bridge", "bridge disconnect isolate"],
        work: "registers",
        quiet_ms: 4_000,
        knobs: &[
            ("padding_bytes", &[65_000]),
            ("segment_bytes", &[1 << 20]),
            ("log_slack_entries", &[1_000]),
            ("think_most_ms", &[400]),
            ("fault_most_ms", &[16_000]),
            ("priorities", &[0, 1]),
        ],
    },
    Subject {
        name: "repair",
        weight: 8,
        faults: &[
            "rot-store",
            "rot-store crash",
            "rot-store rot-wal corrupt crash isolate",
            "wipe",
            "wipe rot-wal twin crash isolate pause learner",
        ],
        work: "registers deletes ranges",
        quiet_ms: 6_000,
        knobs: &[
            ("auto_rejoin", &[0, 1, 1]),
            ("spares", &[3]),
            ("padding_bytes", &[1_000, 3_000]),
            ("trap_permille", &[0, 100]),
            ("store_commit_ms", &[0, 100, 100]),
        ],
    },
    Subject {
        name: "members",
        weight: 2,
        faults: &["add learner promote remove replace kill", "remove bridge"],
        work: "registers",
        quiet_ms: 6_000,
        knobs: &[("spares", &[2])],
    },
    Subject {
        name: "limits",
        weight: 4,
        faults: &["kill crash isolate compact defragment"],
        work: "registers deletes",
        quiet_ms: 4_000,
        knobs: &[
            ("api", &[0, 50, 100]),
            ("think_most_ms", &[100]),
            ("users", &[0, 0, 1]),
            ("sizes_seed", &[0, 21]),
            ("quota_bytes", &[0, 5_000, 15_000]),
            ("quota_auto_heal", &[0, 1]),
            ("gate_bytes", &[3_000]),
            ("flood_writes", &[0, 0, 30]),
            ("tenant_keys", &[0, 15]),
            ("auto_compaction_ms", &[0, 1_000]),
            ("store_commit_ms", &[0, 100]),
        ],
    },
    Subject {
        name: "archive",
        weight: 5,
        faults: &["bucket", "bucket kill isolate move-leader"],
        work: "registers lease compaction",
        quiet_ms: 6_000,
        knobs: &[
            ("archive_ms", &[200, 500]),
            ("archive_snapshot_ms", &[2_000, 3_000, 30_000]),
            ("archive_retention_ms", &[0, 1, 3_000]),
            ("archive_log_bytes", &[0, 1 << 20]),
            ("archive_harm", &[0, 1]),
            ("store_commit_ms", &[300]),
            ("segment_bytes", &[4_096]),
            ("log_slack_entries", &[0]),
        ],
    },
    Subject {
        name: "sessions",
        weight: 3,
        faults: &["kill pause isolate disconnect"],
        work: "watch lease lock election registers",
        quiet_ms: 5_000,
        knobs: &[("think_most_ms", &[100, 200]), ("call_late_most_ms", &[0, 100, 400])],
    },
];

impl Subject {
    /// `None` if this seed is a long run.
    pub(crate) fn of(seed: u64) -> Option<&'static Subject> {
        let tickets = Vec::from_iter(SUBJECTS.iter().flat_map(|subject| std::iter::repeat_n(subject, subject.weight)));
        (seed % SEEDS_A_LONG_RUN != 1).then(|| *Random::new(!seed, Purpose::Schedule).pick(&tickets))
    }

    pub(crate) fn draw_members(seed: u64) -> u64 {
        *Random::new(!seed, Purpose::Knobs).pick(&[3, 3, 3, 3, 3, 4, 5, 5])
    }

    pub(crate) fn draw(&self, seed: u64, members: u64) -> Knobs {
        let mut random = Random::new(seed, Purpose::Knobs);
        let names = |list: &str| list.split(' ').map(str::to_owned).collect();
        let mut knobs = Knobs {
            safety_ms: fault_times_us(seed).last().map_or(0, |at_us| at_us / 1_000) + self.quiet_ms,
            core_ms: 0,
            rest_ms: LEAST_PHASE_MS,
            fault_every_ms: 1_000,
            faults: names(random.pick::<&str>(self.faults)),
            work: names(self.work),
            ..Knobs::plain(members, 0).with_server_defaults()
        };
        for (name, values) in COMMON_KNOBS.iter().chain(self.knobs) {
            knobs.set(name, *random.pick(values)).expect("the table names knobs");
        }
        knobs.set_episode();
        knobs
    }
}

/// A further fault comes within the first round trips after the one before, during the recovery, or after it.
pub(super) fn fault_times_us(seed: u64) -> Vec<u64> {
    let mut random = Random::new(!seed, Purpose::Clock);
    let mut times_us = vec![SETTLED_US + random.below(500_000)];
    for _ in 1..*random.pick(&[1, 2, 2, MOST_FAULTS, MOST_FAULTS]) {
        let most_us = *random.pick(&[20_000, 400_000, 2_000_000, 2_000_000, 6_000_000]);
        times_us.push(times_us[times_us.len() - 1] + random.between(1, most_us));
    }
    times_us
}

/// The bandwidth of all links: 8 Mbit/s, 100 Mbit/s or 1 Gbit/s. Large values get the narrow links.
pub(super) fn links(seed: u64, knobs: &Knobs) -> Option<Rc<dyn Fault>> {
    let drawn = *Random::new(!seed, Purpose::Network).pick(&[1_000_000, 12_500_000, 125_000_000]);
    let bytes_per_s = if knobs.padding_bytes > 10_000 { 1_000_000 } else { drawn };
    let line = format!("bandwidth *->* {bytes_per_s} bytes/s for {}ms", knobs.safety_ms);
    (knobs.members > 1).then(|| parse_fault(&line, knobs.machines()).expect("a valid line"))
}
