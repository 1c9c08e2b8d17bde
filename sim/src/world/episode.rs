//! Episodes: short runs of a calm cluster with the server's defaults, about one subject.
//!
//! After one to three faults nothing changes any more. So the bounds of the manual are in force for most of the run.

use std::rc::Rc;

use super::plot;
use crate::fault::Fault;
use crate::knobs::{Knobs, LEAST_PHASE_MS, MOST_LANES};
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
    /// A run draws its faults from one of these lists of kinds, or [plots](plot).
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
    ("store_commit_ms", &[0, 5_000]),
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
            "3500 kill|pause A for 300ms|3s; 0..30|0..1300 kill|isolate|pause B|C for 50ms|2s; 0..2000 -|kill",
            "3300 isolate B for 1s|3s; 0..3500 kill|pause|isolate A for 9s",
            "3500 reset|disconnect|half-open; 1000..3000 -|reset|kill",
            "3500 disconnect A->B|B->C for 50ms; 300..1200 -|kill A",
            "3500 hold B->A MsgProp for 2s; 400 move-leader B|C; 600 move-leader A",
        ],
        work: "registers lease",
        quiet_ms: 4_000,
        knobs: &[
            // The requests of other clients can hide that one is stuck.
            ("clients", &[1, 4, 4]),
            ("think_most_ms", &[50, 200, 400]),
            ("request_timeout_ms", &[300, 7_000, 7_000]),
            ("plain_member", &[0, 0, 0, 0, 1]),
        ],
    },
    Subject {
        name: "stalls",
        weight: 4,
        faults: &[
            "stall",
            "stall drop-large move-leader",
            "3500 stall B log; 0..3000 -|-|kill C",
            "slow-disk stall kill isolate",
            "3500 stall A log|store|disk for 3s; 5000..7000 move-leader A",
            "2500 move-leader 1; 2000 stall|isolate|drop-large 1",
            "3300 kill|isolate B for 9s; 0..1500 stall|drop-large A",
            "3500 slow-disk B by 700ms|3s for 2s; 0..100 kill A for 20s; 0..3000 -|isolate C for 2s",
        ],
        work: "registers lease watch",
        quiet_ms: 9_000,
        knobs: &[("priorities", &[0, 0, 1, 120])],
    },
    Subject {
        name: "relays",
        weight: 8,
        faults: &[
            "bridge one-way",
            "bridge ring half-open disconnect",
            "bridge disconnect isolate kill pause",
            "3300 one-way|half-open A->B|B->A for 2s|20s; 600..2000 kill|pause|isolate|disconnect A|C|C|4",
            "2500 move-leader 1; 1500 one-way 1->2|2->1 for 20s; 0..2000 kill|pause|isolate 2|3|3 for 100ms|2s|20s",
            "2500 move-leader 1; 1500 one-way 1->2 for 20s; 900..2000 half-open 3->2|3->2|2->3 for 300ms|300ms|20s",
            "3300 one-way A->B for 20s; 0 isolate|kill B|C for 1500ms|3s",
            "2500 move-leader 1; 1500 one-way 1->2 for 20s; 1000..2000 stall 3 log|disk",
        ],
        work: "registers lease",
        quiet_ms: 7_000,
        knobs: &[
            ("fault_most_ms", &[16_000, 60_000]),
            ("priorities", &[0, 1]),
            ("sizes_seed", &[0, 0, 0, 4, 3]),
            ("padding_bytes", &[0, 500]),
            ("clients", &[1, 4, 4, 4]),
        ],
    },
    Subject {
        name: "narrow-relays",
        weight: 1,
        faults: &["2200 move-leader 1; 300 one-way 1->2 for 20s; 0 kill 2 for 5s"],
        work: "registers",
        quiet_ms: 8_000,
        knobs: &[
            ("padding_bytes", &[65_000]),
            ("request_timeout_ms", &[2_000]),
            ("segment_bytes", &[1 << 20]),
            ("log_slack_entries", &[1_000]),
            ("think_most_ms", &[200, 400]),
            ("priorities", &[0, 1]),
        ],
    },
    Subject {
        name: "repair",
        weight: 5,
        faults: &[
            "4500 rot-store A; 0..1500 rot-store|compact|defragment A; 0..900 -|crash|rot-store A|B",
            "4000 rot-store A; 1500 -|rot-store A|B",
            "4500 compact|defragment A; 0..300 rot-store A; 0..600 -|compact|crash-torn A",
            "4500 kill|pause|isolate A|B|C for 2s|9s; 0..900 rot-store A; 0..900 -|-|crash|rot-store A|A|B",
            "4000 rot-store|rot-store|corrupt A; 0 crash A for 1ms|300ms|2s; \
             0..400 kill|pause|isolate|remove|update A|B|C",
            // The flood at 3 s leaves member 3 with a long uncommitted tail.
            "2500 move-leader 3; 499 isolate 3 for 1700ms; 1699 rot-store 3; 0 crash 3 for 1ms",
            "2500 isolate|kill B for 2s; 1900..1999 rot-store A; 0 crash A for 1ms; 0..50 -|kill C for 2s",
            "2500 learner; 2000 -|kill|isolate B for 6s; 0..500 rot-store A|A|N",
            "4500 kill B for 36s; 0 kill C for 36s; 0 rot-store A; 0..900 -|crash A for 1ms; 34000 -",
            "4500 kill B for 6s; 0 kill C for 1s|6s; 0..2000 rot-store A",
        ],
        work: "registers deletes watch",
        quiet_ms: 3_000,
        knobs: &[
            ("auto_rejoin", &[0, 0, 1]),
            ("spares", &[2]),
            ("strict_reconfig", &[0]),
            ("fault_most_ms", &[3_000]),
            ("padding_bytes", &[450, 600, 2_000]),
            ("store_cache_bytes", &[1]),
            ("log_slack_entries", &[0, 10, 10, 1_000]),
            ("flood_writes", &[0, 20, 20]),
            // A commit that meets damage ends the process.
            ("store_commit_ms", &[300, 1_900, 3_900, 3_900]),
            ("segment_bytes", &[4_096]),
            ("background_pause_us", &[0, 0, 50_000]),
            ("flaky_every", &[0, 0, 0, 1, 2]),
        ],
    },
    Subject {
        name: "rejoin",
        weight: 3,
        faults: &[
            "3500 wipe A; 0..3000 -|crash|isolate|pause|twin; 0..2000 -|wipe|rot-wal B|R",
            "3500 wipe A for 1ms; 0..30|0..1500 kill|isolate|pause A|B|R for 300ms|3s; 0..900 -|crash|twin",
            "3500 rot-wal A; 0 crash A for 1ms|500ms; 0..30 -|remove|kill|isolate|twin A|B; 0..900 -|crash",
            "2500 learner; 0..1500 -|-|promote|kill; 1000 wipe|rot-wal N|N|A",
            "500 kill|isolate B for 3s; 2900 kill|isolate C for 2s; 0..90 wipe A for 200ms",
            "0..9|900..2000 crash|isolate A for 300ms|2s; 0..2000 crash|pause B; 0..2000 crash|wipe",
            "0 one-way A->B for 4s; 0 -|one-way|one-way A->C for 4s; 0..3000 -|-|kill|pause",
            "3500 wipe A for 1ms; 1000..4000 wipe|rot-wal R",
            "3500 wipe A for 300ms; 0 kill B for 33s; 0 kill C for 33s; 0|0|30000 -",
        ],
        work: "registers",
        quiet_ms: 5_000,
        knobs: &[
            ("auto_rejoin", &[0, 1, 1]),
            ("spares", &[3]),
            ("strict_reconfig", &[0, 0, 1]),
            ("store_commit_ms", &[300]),
            ("segment_bytes", &[4_096]),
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
        faults: &["kill crash isolate restart", "kill pause slow-disk compact defragment"],
        work: "registers",
        quiet_ms: 3_000,
        knobs: &[
            ("api", &[200]),
            ("think_most_ms", &[100, 150]),
            ("delay_us", &[1_000, 5_000, 20_000]),
            ("fault_most_ms", &[3_000]),
            ("users", &[0, 0, 1]),
            ("sizes_seed", &[0, 31, 36, 71]),
            ("padding_bytes", &[0, 0, 2_000]),
            ("quota_bytes", &[0, 0, 32_000, 60_000]),
            ("gate_bytes", &[100, 3_000]),
            ("flood_writes", &[0, 12]),
            ("flood_gives_up", &[0, 4]),
            ("tenant_keys", &[15, 50]),
        ],
    },
    Subject {
        name: "space",
        weight: 2,
        faults: &["kill isolate move-leader compact defragment"],
        work: "registers deletes",
        quiet_ms: 6_000,
        knobs: &[
            // An empty store takes 24 KiB.
            ("quota_bytes", &[36_000, 45_000, 60_000]),
            ("padding_bytes", &[500, 2_000]),
            ("api", &[0, 100, 100]),
            ("tenant_keys", &[15]),
            ("quota_auto_heal", &[0, 1, 1, 1]),
            ("tight_member", &[0, 0, 1]),
            ("auto_compaction_ms", &[0, 0, 0, 1_000, 3_000]),
            ("auto_compaction_revisions", &[0, 0, 20]),
            ("corrupt_check_ms", &[0, 1_500]),
            ("store_commit_ms", &[5_000, 100]),
        ],
    },
    Subject {
        name: "archive",
        weight: 3,
        faults: &[
            "bucket",
            "bucket kill isolate pause move-leader",
            "3300 bucket A delays|lingers by 300ms|2s|6s for 3s; 0..3000 kill|isolate|pause A for 2s|6s",
            "3300 bucket A answers KMS.DisabledException for 9s; 0..4000 -|bucket A fails next list|get for 3s",
        ],
        work: "registers lease compaction",
        quiet_ms: 7_000,
        knobs: &[
            ("archive_ms", &[200, 500]),
            ("archive_snapshot_ms", &[2_000, 3_000, 30_000]),
            ("archive_retention_ms", &[0, 1, 3_000, 5_000]),
            ("archive_log_bytes", &[0, 1 << 20]),
            ("archive_harm", &[0, 0, 1]),
            ("fault_most_ms", &[8_000]),
            ("think_most_ms", &[400, 800]),
            ("sizes_seed", &[0, 0, 1]),
            ("padding_bytes", &[0, 2_000]),
            ("store_commit_ms", &[500]),
            ("segment_bytes", &[4_096]),
            ("log_slack_entries", &[0]),
            ("log_catch_up_entries", &[0]),
        ],
    },
    Subject {
        name: "archive-loss",
        weight: 2,
        faults: &[
            "bucket",
            "4000..12000 bucket A forgets|corrupts log|part|snapshot 0|0|1|3 for 3s; 0..4000 -|-|kill A for 2s",
            "4000..9000 bucket A dates ahead|behind|behind 1 for 2s|6s; 0..6000 -|-|kill A for 2s",
        ],
        work: "registers lease",
        quiet_ms: 25_000,
        knobs: &[
            ("archive_ms", &[500]),
            ("archive_snapshot_ms", &[4_000, 60_000]),
            ("archive_retention_ms", &[0, 1, 6_000]),
            ("archive_harm", &[1]),
            ("fault_most_ms", &[3_000, 8_000]),
            ("think_most_ms", &[2_000, 10_000]),
            ("delay_us", &[100, 500]),
            ("sizes_seed", &[0, 0, 8]),
        ],
    },
    Subject {
        name: "sessions",
        weight: 3,
        faults: &["kill pause isolate disconnect", "3300 isolate A for 2s; 3000..5000 isolate|stall A"],
        work: "watch lease lock election registers",
        quiet_ms: 5_000,
        knobs: &[("think_most_ms", &[100, 200]), ("call_late_most_ms", &[0, 100, 400])],
    },
    OPERATORS,
];

/// Runs of the [fleet](super::fleet), which draws incidents of its own. They take the seeds that end in 0.
pub(crate) const OPERATORS: Subject = Subject {
    name: "operators",
    weight: 0,
    faults: &["operator"],
    work: "registers deletes bank compaction watch lease lock election",
    quiet_ms: 0,
    knobs: &[
        ("clients", &[2, 3]),
        ("think_most_ms", &[300, 800]),
        ("users", &[0, 0, 1]),
        ("api_server", &[0, 10]),
        ("data_check_ms", &[3_000, 3_600_000]),
        ("archive_ms", &[0, 0, 500]),
        ("archive_snapshot_ms", &[5_000, 30_000]),
        ("auto_rejoin", &[0, 1, 1, 1]),
        ("auto_repair", &[0, 1, 1, 1]),
        ("strict_reconfig", &[0, 1]),
        ("spares", &[4]),
        ("request_timeout_ms", &[2_000]),
        ("segment_bytes", &[4_096, 16_384]),
        ("previous_member", &[0, 0, 0, 0, 0, 0, 0, 0, 1, 3]),
    ],
};

impl Subject {
    /// `None` if this seed is a long run.
    pub(crate) fn of(seed: u64) -> Option<&'static Subject> {
        if seed.is_multiple_of(SEEDS_A_LONG_RUN) {
            return Some(&OPERATORS);
        }
        let tickets = Vec::from_iter(SUBJECTS.iter().flat_map(|subject| std::iter::repeat_n(subject, subject.weight)));
        (seed % SEEDS_A_LONG_RUN != 1).then(|| *Random::new(!seed, Purpose::Schedule).pick(&tickets))
    }

    pub(crate) fn draw_members(seed: u64) -> u64 {
        *Random::new(!seed, Purpose::Knobs).pick(&[3, 3, 3, 3, 3, 4, 5, 5])
    }

    pub(crate) fn draw(&self, seed: u64, members: u64) -> Knobs {
        let mut random = Random::new(seed, Purpose::Knobs);
        let names = |list: &str| list.split(' ').map(str::to_owned).collect();
        let faults = *random.pick(self.faults);
        let (plot, kinds) =
            if faults.contains(';') { (plot::draw(faults, &mut random), "crash") } else { (String::new(), faults) };
        let mut knobs = Knobs {
            safety_ms: fault_times_us(seed, &plot).last().map_or(0, |at_us| at_us / 1_000) + self.quiet_ms,
            core_ms: 0,
            rest_ms: LEAST_PHASE_MS,
            fault_every_ms: 1_000,
            faults: names(kinds),
            work: names(self.work),
            tick_advance: 1,
            ..Knobs::plain(members, 0).with_server_defaults()
        };
        for (name, values) in COMMON_KNOBS.iter().chain(self.knobs) {
            knobs.set(name, *random.pick(values)).expect("the table names knobs");
        }
        knobs.watch_lanes = *random.pick(&[1, 2, MOST_LANES]);
        knobs.episode = Some(plot);
        knobs
    }
}

/// A further fault comes within the first round trips after the one before, during the recovery, or after it.
pub(super) fn fault_times_us(seed: u64, plot: &str) -> Vec<u64> {
    if !plot.is_empty() {
        return plot::steps(plot).map(|(at_us, _)| at_us).collect();
    }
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
