//! Draws the knobs of a long run from its seed.

use std::collections::BTreeSet;

use crate::fault;
use crate::knobs::{Knobs, LEAST_PHASE_MS, MOST_LANES, Profile};
use crate::random::{Purpose, Random};
use crate::scenario::MOST_MEMBERS;

// So many in a thousand runs have each of these.
const CHANGES_PERMILLE: u64 = 600;
/// Of the runs with membership changes.
const STRICT_PERMILLE: u64 = 400;
const USERS_PERMILLE: u64 = 300;
const V2_PERMILLE: u64 = 300;
/// A start from the snapshot of another cluster.
const RESTORED_PERMILLE: u64 = 250;
const STALLS_PERMILLE: u64 = 400;
const PRIORITIES_PERMILLE: u64 = 250;
const JOBS_PERMILLE: u64 = 300;
const ARCHIVE_PERMILLE: u64 = 500;
/// Unless the backlog is small.
const FLOOD_PERMILLE: u64 = 300;
/// Small steps and buffers.
const SIZES_PERMILLE: u64 = 800;
const NO_PRE_VOTE_PERMILLE: u64 = 100;
/// Drawn for each of the three mechanisms.
const FAILOVER_PERMILLE: u64 = 850;
/// One member without all three.
const PLAIN_MEMBER_PERMILLE: u64 = 200;
const PREVIOUS_MEMBER_PERMILLE: u64 = 100;
const REPAIR_PERMILLE: u64 = 400;
/// A run with repairs has some of these faults, and mostly few others.
const REPAIRED_FAULTS: [&str; 4] = ["rot-store", "rot-wal", "corrupt", "wipe"];

impl Knobs {
    /// The longest interval between commits of the store with which a small backlog is drawn.
    pub(crate) const SMALL_BACKLOG_COMMIT_MS: u64 = 300;

    /// The size of a seed's cluster, unless the user names one.
    pub(crate) fn draw_members(seed: u64) -> u64 {
        match Random::new(!seed, Purpose::Knobs).below(20) {
            0 => 1,
            1 => 2,
            2 => 4,
            3..7 => 5,
            _ => 3,
        }
    }

    pub fn draw(seed: u64, members: u64, until_ms: u64, profile: Profile) -> Knobs {
        let mut random = Random::new(seed, Purpose::Knobs);
        let r = &mut random;
        let phase_ms = if until_ms > 2 * LEAST_PHASE_MS { (until_ms / 6).max(LEAST_PHASE_MS) } else { until_ms / 3 };
        let plain = Knobs {
            safety_ms: until_ms - 2 * phase_ms,
            core_ms: phase_ms,
            rest_ms: phase_ms,
            publish: 1,
            early_election: 1,
            propose_again: 1,
            relay: 1,
            ..Knobs::plain(members, until_ms)
        };
        let mut drawn = Knobs {
            clients: r.between(3, 8),
            delay_us: *r.pick(&[50, 200, 1_000, 5_000]),
            late_permille: *r.pick(&[0, 5, 50, 200]),
            late_most_us: *r.pick(&[1_000, 20_000, 500_000]),
            fsync_us: *r.pick(&[50, 500, 2_000, 8_000]),
            slow_fsync_permille: *r.pick(&[0, 20, 100]),
            slow_fsync_most_us: *r.pick(&[5_000, 50_000]),
            stage_us: *r.pick(&[5, 50, 500]),
            late_stage_permille: *r.pick(&[0, 20, 100]),
            late_stage_most_us: *r.pick(&[500, 5_000, 50_000]),
            store_commit_ms: *r.pick(&[100, 300, 1_000, 5_000]),
            segment_bytes: *r.pick(&[4_096, 16_384, 65_536]),
            log_cache_bytes: *r.pick(&[1, 4_096, 1 << 20]),
            log_slack_entries: *r.pick(&[0, 1, 10, 100, 10_000]),
            store_cache_bytes: *r.pick(&[1 << 18, 1 << 20]),
            think_most_ms: *r.pick(&[50, 100, 200]),
            request_timeout_ms: *r.pick(&[500, 1_000, 2_000, 5_000]),
            retries: *r.pick(&[0, 1, 3]),
            fault_every_ms: *r.pick(&[500, 1_000, 2_000]),
            fault_most_ms: *r.pick(&[1_000, 3_000, 6_000]),
            faults: some_of(r, fault::drawable_kinds().map(|kind| kind.name).filter(|name| is_drawn_alone(name))),
            work: some_of(r, crate::workload::KINDS.iter().map(|kind| kind.name))
                .into_iter()
                .chain(["registers".to_owned()])
                .collect(),
            watch_stream_bytes: *r.pick(&[256, 2_048, 1 << 20]),
            watch_fragment_bytes: *r.pick(&[100, 300, 2 << 20]),
            watch_catch_up_rows: *r.pick(&[1, 8, 512]),
            watch_progress_ms: *r.pick(&[500, 2_000, 10_000]),
            lease_checkpoint_ms: *r.pick(&[300, 1_000, 300_000]),
            log_catch_up_entries: *r.pick(&[0, 20, 5_000]),
            quota_bytes: *r.pick(&[0, 0, 20_000, 40_000, 80_000]),
            install_most_ms: *r.pick(&[0, 1_000, 4_000]),
            ..plain.clone()
        };
        if r.permille(RESTORED_PERMILLE) {
            // One initial member may start empty, but only if the others, which have the restored data, are a majority.
            drawn.restored_without = if members >= 3 && r.permille(500) { r.between(1, members) } else { 0 };
            drawn.restored_puts = r.between(1, 60);
        }
        // All membership changes are enabled together, because most depend on others: a promotion needs a learner.
        if r.permille(CHANGES_PERMILLE) {
            let changes = fault::drawable_kinds().map(|kind| kind.name).filter(|name| fault::change::is_one(name));
            drawn.faults.extend(changes.filter(|name| *name != fault::change::REPLICA.name).map(str::to_owned));
            drawn.spares = r.between(2, 4);
        }
        (drawn.users, drawn.v2) = (r.permille(USERS_PERMILLE).into(), r.permille(V2_PERMILLE).into());
        drawn.former_clients = if drawn.restored_puts > 0 { r.between(5, 40) } else { 0 };
        if r.permille(JOBS_PERMILLE) {
            (drawn.quota_auto_heal, drawn.auto_compaction_ms) = (1, *r.pick(&[0, 1_000, 5_000]));
            (drawn.auto_compaction_revisions, drawn.corrupt_check_ms) = (*r.pick(&[0, 30]), *r.pick(&[300, 2_000]));
        }
        drawn.strict_reconfig = u64::from(drawn.spares > 0 && r.permille(STRICT_PERMILLE));
        let faults_without_stalls = drawn.faults.clone();
        if r.permille(STALLS_PERMILLE) {
            drawn.faults.extend(some_of(r, fault::STALLS.iter().copied()));
        }
        if r.permille(PRIORITIES_PERMILLE) {
            drawn.priorities = (0..MOST_MEMBERS).fold(0, |digits, _| 10 * digits + r.pick(&[0, 0, 1, 2]));
        }
        // In the server, the size of a batch forces a commit long before the backlog is full. With a small limit only
        // the timer does, so it must be short.
        if drawn.store_commit_ms <= Knobs::SMALL_BACKLOG_COMMIT_MS {
            drawn.backlog_bytes = *r.pick(&[0, 1_024, 16_384]);
        }
        (drawn.archive_snapshot_ms, drawn.archive_retention_ms) = *r.pick(&[(2_000, 1), (3_000, 6_000), (15_000, 0)]);
        drawn.archive_log_bytes = *r.pick(&[0, 32 << 10, 1 << 20]);
        if r.permille(ARCHIVE_PERMILLE) {
            drawn.archive_ms = *r.pick(&[200, 500]);
            drawn.faults.insert(fault::bucket::KIND.name.to_owned());
        }
        // Large values would fill a small quota or backlog at once.
        if drawn.quota_bytes == 0 && drawn.backlog_bytes == 0 {
            drawn.padding_bytes = *r.pick(&[0, 600, 1_000, 3_000]);
        }
        drawn.sweep_keys = *r.pick(&[0, 1, 3]);
        if r.permille(FLOOD_PERMILLE) && drawn.backlog_bytes == 0 {
            drawn.gate_bytes = *r.pick(&[3_000, 10_000]);
            (drawn.flood_writes, drawn.tenant_keys) = *r.pick(&[(10, 0), (20, 15), (30, 50)]);
        }
        drawn.trap_permille = *r.pick(&[30, 60, 120]);
        drawn.sizes_seed = if r.permille(SIZES_PERMILLE) { r.between(1, 1_000_000) } else { 0 };
        drawn.transfer_most_ms = *r.pick(&[0, 50, 500, 2_000]);
        drawn.hangup_most_us = *r.pick(&[0, 5_000, 500_000]);
        drawn.watch_early_progress = r.below(2);
        drawn.call_late_most_ms = *r.pick(&[0, 100, 400]);
        drawn.bucket_error_permille = *r.pick(&[0, 0, 10, 40]);
        if r.permille(NO_PRE_VOTE_PERMILLE) {
            drawn.pre_vote = 0;
            drawn.faults.insert(fault::wipe::KIND.name.to_owned());
        }
        (drawn.api, drawn.api_server) = (*r.pick(&[0, 12, 12, 25, 25, 50]), *r.pick(&[0, 4, 10]));
        drawn.flood_gives_up = if drawn.flood_writes > 0 { *r.pick(&[0, 2, 5]) } else { 0 };
        // A large deletion of a server fills the streams of its watchers.
        if drawn.sweep_keys == 1 && r.permille(600) {
            drawn.watch_stream_bytes = 256;
        }
        drawn.audit_seed = r.between(1, 1_000_000);
        drawn.background_pause_us = *r.pick(&[0, 20_000, 80_000]);
        drawn.flaky_every = *r.pick(&[0, 0, 3, 7]);
        drawn.tight_member = if r.permille(400) { r.between(1, members) } else { 0 };
        drawn.quota_auto_heal |= u64::from(drawn.quota_bytes > 0 && r.permille(300));
        drawn.archive_harm = u64::from(drawn.archive_ms > 0 && r.permille(400));
        for knob in [&mut drawn.early_election, &mut drawn.propose_again, &mut drawn.relay] {
            *knob = u64::from(r.permille(FAILOVER_PERMILLE));
        }
        drawn.plain_member = if r.permille(PLAIN_MEMBER_PERMILLE) { r.between(1, members) } else { 0 };
        drawn.faults.extend(r.permille(500).then(|| fault::reset::KIND.name.to_owned()));
        drawn.watch_lanes = *r.pick(&[1, 2, 2, MOST_LANES]);
        drawn.previous_member = if r.permille(PREVIOUS_MEMBER_PERMILLE) { r.between(1, members) } else { 0 };
        match profile {
            Profile::Swarm => drawn.with_repairs(&mut Random::new(seed.rotate_left(32), Purpose::Knobs)),
            Profile::Calm => Knobs { clients: drawn.clients, ..plain },
            Profile::Lite => Knobs {
                spares: drawn.spares,
                fault_every_ms: 4_000,
                fault_most_ms: 1_500,
                faults: faults_without_stalls,
                ..plain
            },
        }
    }

    /// Every ninth seed has replicas, unless the user names their number. So each subject meets them.
    pub(crate) fn draw_replicas(seed: u64) -> u64 {
        if seed.is_multiple_of(9) { Random::new(seed.rotate_left(16), Purpose::Knobs).between(1, 2) } else { 0 }
    }

    /// The incidents of the fleet add their own replicas.
    pub(crate) fn add_replicas(&mut self, count: u64) {
        if count == 0 || self.faults.contains(fault::operator::KIND.name) {
            return;
        }
        self.spares = (self.spares + count).min(MOST_MEMBERS);
        if self.episode.is_some() {
            // The strict checks refuse each addition in the first five seconds, when the faults have begun.
            self.strict_reconfig = 0;
        }
        self.replicas = count;
    }

    fn with_repairs(mut self, random: &mut Random) -> Knobs {
        if self.members < 3 || !random.permille(REPAIR_PERMILLE) {
            return self;
        }
        (self.auto_repair, self.auto_rejoin) = *random.pick(&[(1, 0), (1, 1), (1, 1), (1, 1), (1, 1), (0, 1)]);
        if random.permille(700) {
            self.faults.retain(|_| random.permille(200));
            self.faults.insert("crash".to_owned());
        }
        // Only a packed value is read from the disk soon after it was written.
        if self.quota_bytes == 0 && self.backlog_bytes == 0 {
            self.padding_bytes = self.padding_bytes.max(1_000);
        }
        self.faults.extend(some_of(random, REPAIRED_FAULTS.into_iter()));
        if self.auto_rejoin > 0 {
            self.spares += 4;
            self.faults.extend(random.permille(500).then(|| fault::twin::KIND.name.to_owned()));
            // A member is known by the URL in its flags.
            self.faults.remove(fault::change::UPDATE.name);
        }
        self
    }
}

/// Whether a run enables this kind of fault independently of all others.
fn is_drawn_alone(name: &str) -> bool {
    !fault::change::is_one(name)
        && !fault::STALLS.contains(&name)
        && ![fault::bucket::KIND.name, fault::reset::KIND.name, fault::twin::KIND.name].contains(&name)
}

/// Draws a subset of the names that is never empty. It contains each name with a probability of one half.
fn some_of(random: &mut Random, names: impl Iterator<Item = &'static str>) -> BTreeSet<String> {
    let names: Vec<&str> = names.collect();
    let mut chosen: BTreeSet<String> =
        names.iter().filter(|_| random.permille(500)).map(|name| (*name).to_owned()).collect();
    if chosen.is_empty() {
        chosen.insert((*random.pick(&names)).to_owned());
    }
    chosen
}
