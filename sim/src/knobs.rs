//! The knobs: all parameters that distinguish one simulated cluster from another, printed with every run.
//!
//! The knobs are drawn from the seed, or read from the head of a scenario. Drawing all of them is called swarm
//! testing: every run has its own mixture of values, so that rare combinations occur. A run is determined
//! completely by its knobs, its client operations and faults, and the choices that differ from their defaults
//! ([`crate::choices`]).

use std::collections::BTreeSet;
use std::fmt;

use lockstep_core::Mutation;

macro_rules! knobs {
    ($($(#[doc = $doc:literal])* $name:ident = $plain:expr,)*) => {
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Knobs {
            $($(#[doc = $doc])* pub $name: u64,)*
            /// The kinds of fault that may be drawn.
            pub faults: BTreeSet<String>,
            /// The kinds of work that clients do.
            pub work: BTreeSet<String>,
            /// The clients that require a leader, and move their watches by themselves, as etcd's Go client does.
            pub go_clients: Vec<u64>,
            /// `--auto-defrag`
            pub auto_defrag: bool,
            /// A deliberate bug to switch on.
            pub mutation: Option<Mutation>,
            /// Makes a seed draw the faults of an episode with this plot, which may be empty.
            pub episode: Option<String>,
            /// Makes a seed add so many replicas as early as it can.
            pub replicas: u64,
        }

        impl Knobs {
            /// The names and values of the numeric knobs, in the order of their declaration.
            pub fn numbers(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }

            /// Sets a numeric knob by its name.
            pub fn set(&mut self, name: &str, value: u64) -> Result<(), String> {
                match name {
                    $(stringify!($name) => self.$name = value,)*
                    _ if name.contains('-') => return Err(format!("there is no knob {name:?}: write _ in place of -")),
                    _ => return Err(format!("there is no knob {name:?}")),
                }
                Ok(())
            }

            fn declared() -> Knobs {
                let work = crate::workload::KINDS.iter().map(|kind| kind.name.to_owned()).collect();
                Knobs {
                    $($name: $plain,)*
                    faults: BTreeSet::new(),
                    work,
                    go_clients: Vec::new(),
                    auto_defrag: false,
                    mutation: None,
                    episode: None,
                    replicas: 0,
                }
            }
        }
    };
}

// Each knob with its plain value. `Knobs::plain` sets the number of members and the lengths of the phases.
knobs! {
    /// The number of initial members.
    members = 0,
    /// The number of additional machines with empty disks, for members that are added during the run.
    spares = 0,
    /// If this is not 0, the members start from the snapshot of another cluster, in which this many puts were done.
    restored_puts = 0,
    /// The id of the one initial member that starts empty although the others start from the snapshot; 0 if there
    /// is no such member.
    restored_without = 0,
    /// The number of clients that outlive the restore. Each holds a lease that was granted after the snapshot.
    former_clients = 0,
    /// The number of clients.
    clients = 4,
    /// The length of the safety phase, in which clients run and faults are injected. The liveness phase follows.
    safety_ms = 0,
    /// The length of the liveness phase, in which some members stay down or cut off, and the others, called the
    /// core, are healthy and must make progress.
    /// With 0, this phase is left out.
    core_ms = 0,
    /// The length of the final phase, in which all members are healthy. At its end they must have the same state.
    rest_ms = 0,

    /// `--heartbeat-interval`
    heartbeat_ms = 100,
    /// `--election-timeout`
    election_ms = 1_000,
    /// `--pre-vote`.
    /// It is 0 in a tenth of the long runs. No other setting of Raft is drawn.
    pre_vote = 1,
    /// If this is not 0, a leader without a quorum steps down. Real servers have no flag for it.
    check_quorum = 1,
    /// `--early-election`. This knob and the next two are on in a server, but off in a scenario that does not set them.
    /// Each is 1 in 85 % of the long runs.
    early_election = 0,
    /// `--propose-again`
    propose_again = 0,
    /// `--peer-relay`
    relay = 0,
    /// If this is not 0, this member has none of the three, like an earlier release.
    plain_member = 0,
    /// If this is not 0, the member on this machine announces only the entries that the previous release knows.
    /// It is drawn in a tenth of the long runs, and in a fifth of those with operators.
    previous_member = 0,
    /// `--auto-repair`. It is on in a server, but off in a scenario that does not set it.
    /// A third of the long runs have this knob or the next, and mostly faults of disks.
    auto_repair = 0,
    /// `--auto-rejoin`. Each member that rejoins takes the ID of one of the `spares`.
    auto_rejoin = 0,

    /// The time that a message takes if it is not delayed further.
    delay_us = 1_000,
    /// This many in a thousand messages are delayed further, by up to `late_most_us`.
    late_permille = 0,
    /// The longest further delay of a message.
    late_most_us = 0,
    /// The usual time of an fsync of the log.
    fsync_us = 500,
    /// This many in a thousand fsyncs of the log take longer.
    slow_fsync_permille = 0,
    /// The longest further time of such an fsync.
    slow_fsync_most_us = 0,
    /// The time from the arrival of new work at a stage of a member, such as consensus or apply, until the stage
    /// starts with this work.
    stage_us = 50,
    /// This many in a thousand steps of a stage begin later.
    late_stage_permille = 0,
    /// The longest further delay of such a step.
    late_stage_most_us = 0,
    /// The longest time that installing a received snapshot may take. The actual time is drawn for each snapshot.
    /// With 0, installing takes no time.
    /// The same holds in the rest phase.
    install_most_ms = 0,
    /// `--backend-batch-interval`; 0: as in the server.
    store_commit_ms = 300,

    /// The size of the log's segments.
    segment_bytes = 16_384,
    /// The size of the log entries that stay in memory.
    log_cache_bytes = 1 << 20,
    /// Log entries to keep although the store already contains them.
    log_slack_entries = 1_000,
    /// Further entries to keep for members that answer.
    log_catch_up_entries = 5_000,
    /// The size of redb's cache.
    store_cache_bytes = 1 << 20,
    /// How many bytes of entries may wait for the store; 0: as many as in the server.
    /// Swarms also draw 1 and 16 KiB.
    backlog_bytes = 0,
    /// The `--leader-priority` of each member as one decimal digit. The last digit is that of member 1.
    /// So `120` prefers member 2, then member 3. It is drawn in a quarter of the long runs.
    priorities = 0,

    /// The longest pause between two operations of a client.
    think_most_ms = 100,
    /// The time for which a client waits for an answer.
    request_timeout_ms = 2_000,
    /// How often a client repeats a failed request before it gives up.
    retries = 3,

    /// The amount of data that may wait to be sent on a watch stream. Beyond it, the watchers of the stream fall
    /// behind.
    watch_stream_bytes = 1 << 20,
    /// The size above which a watch response is split, if its watcher has asked for fragments.
    watch_fragment_bytes = 2 << 20,
    /// The number of rows that one step of catching up reads for watchers that are behind.
    watch_catch_up_rows = 512,
    /// The time between two progress notifications to an idle watcher.
    watch_progress_ms = 5_000,
    /// If this is not 0, a stream that has requested progress is notified of new revisions before it asks again.
    watch_early_progress = 0,
    /// The number of threads that serve the watch streams of a member, up to 4.
    watch_lanes = 1,
    /// A blocking job, or the next step of a `Lock` or `Campaign`, may run so much later.
    call_late_most_ms = 0,
    /// The time from the grant or renewal of a lease to its next checkpoint, and between two checkpoints. A lease
    /// that expires within this time gets no checkpoint.
    lease_checkpoint_ms = 300_000,

    /// The backend quota of the members; 0: unlimited.
    /// It holds until the liveness phase.
    quota_bytes = 0,
    /// If this is not 0, the leader compacts and disarms after a space alarm, and the operator does not.
    quota_auto_heal = 0,
    /// The period of the history that automatic compaction keeps; 0: there is no automatic compaction.
    auto_compaction_ms = 0,
    /// If this is not 0, automatic compaction keeps this many revisions instead, and runs every `auto_compaction_ms`.
    auto_compaction_revisions = 0,
    /// The interval of the leader's two checks for corruption, and of each member's comparison; 0: there are no checks.
    corrupt_check_ms = 0,
    /// `--data-check-interval`, unless `corrupt_check_ms` is set. A member also compares after each start and election.
    data_check_ms = 0,
    /// `--initial-election-tick-advance`. It is on in a server and in episodes, but `defaults server` leaves it off.
    tick_advance = 0,

    /// `--archive-interval`; 0: there is no archive.
    /// Half of the long runs have one.
    archive_ms = 0,
    /// `--archive-snapshot-interval`
    archive_snapshot_ms = 10_000,
    /// `--archive-retention`
    archive_retention_ms = 0,
    /// `--archive-log-bytes`
    archive_log_bytes = 1 << 20,
    /// This many in a thousand requests to the bucket fail before their effect, and as many after it.
    bucket_error_permille = 0,
    /// 1: the fault `bucket` also loses and corrupts objects, and moves wall clocks.
    archive_harm = 0,

    /// Clients make their values longer by up to this many bytes. The store packs large ones.
    /// Swarms also draw 600 to 3,000.
    padding_bytes = 0,

    /// The least size of the gates before consensus; 0: as in the server.
    gate_bytes = 0,
    /// Members with an odd id leave deletions of so many keys to a sweep; 0: as the server does.
    sweep_keys = 0,
    /// A neighbour sends so many writes at once, again and again.
    flood_writes = 0,
    /// If this is not 0, the neighbour is a tenant with this `--max-keys`.
    /// The workload `api` then always has tenants.
    tenant_keys = 0,
    /// The neighbour gives up at once on so many writes of each round.
    flood_gives_up = 0,

    /// The weight of the workload `api`. The workloads of the line `work` have about 5 each.
    api = 0,
    /// The weight of the workload `api-server`.
    api_server = 0,

    /// If this is not 0, clients create users and roles, turn authentication on, and change what they may do.
    users = 0,

    /// If this is not 0, clients also use the v2 API.
    /// The quota is then twice as large.
    v2 = 0,

    /// If this is not 0, members publish their attributes at each start, and run the guard against a wiped member.
    /// `strict_reconfig` and `lease_checkpoint_ms` imply this, and so does a `wipe`, `replica` or `contend` line.
    /// Every run from a seed has it.
    publish = 0,
    /// If this is not 0, a member checks a membership change before it proposes it, as with `--strict-reconfig-check`.
    /// Otherwise it proposes every change, even the promotion of a learner that has not caught up.
    strict_reconfig = 0,

    /// The average time between two faults; 0: there are no faults.
    fault_every_ms = 0,
    /// The longest duration of a fault.
    /// `stall`, `slow-disks` and `drop-large` can last longer.
    fault_most_ms = 5_000,

    /// This many in a thousand marks set off a fault.
    /// Fewer do if faults are more than a second apart.
    trap_permille = 0,
    /// From each of these times on, a run from a seed draws other faults; 0: never. `swarm --vary` sets them.
    fork1_us = 0,
    /// See `fork1_us`.
    fork2_us = 0,
    /// See `fork1_us`.
    fork3_us = 0,
    /// Draws which steps and buffers of the members are small; 0: all are as in the server.
    sizes_seed = 0,
    /// The longest time that the transfer of a snapshot may take. With 0, a snapshot is a message like any other.
    /// This applies in the safety phase. The sender reads its store at the end.
    transfer_most_ms = 0,
    /// The longest time until a member notices that the process of a peer has ended.
    /// This applies in the safety phase.
    hangup_most_us = 0,
    /// Draws the syncs at which a copy of a disk is audited; 0: there are no audits, not even at the end.
    /// The checker `read-index` is then off, too.
    audit_seed = 0,
    /// In the safety phase, compactions and defragmentations pause so much longer between two steps.
    background_pause_us = 0,
    /// In the safety phase, one in so many slow transfers breaks off; 0: none.
    flaky_every = 0,
    /// If this is not 0, all members but this one have four times the quota.
    tight_member = 0,
    /// The seed of what a replay draws because no line says it: election timeouts, and the messages that `loss`,
    /// `duplicate` and `reorder` affect.
    replay_seed = PLAIN_REPLAY_SEED,
    /// If this is not 0, a replay ignores its exceptions and `replay_seed`, and draws all choices from this seed.
    /// `replay --seed` sets it. The load is drawn from it, too.
    draw_seed = 0,
    /// If this is not 0, only the checkers that the run's mutation names take part. `lockstep-sim mutants` sets it:
    /// otherwise another checker could object to the same bug earlier, and the named ones would never be tested.
    named_checkers_only = 0,
    /// If this is not 0, only the checkers that judge what clients can see take part, and there are no audits.
    /// `--checkers clients` sets it. With an operator, the checker `operators` stays.
    client_checkers_only = 0,
}

/// How much goes wrong in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// The knobs are drawn, including the kinds of fault that may occur.
    #[default]
    Swarm,
    /// No faults and no jitter.
    Calm,
    /// Few and short faults, and for most knobs the values of [`Knobs::plain`]: for a quick check.
    Lite,
}

impl Profile {
    pub fn parse(name: &str) -> Option<Profile> {
        [Profile::Swarm, Profile::Calm, Profile::Lite].into_iter().find(|profile| profile.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Profile::Swarm => "swarm",
            Profile::Calm => "calm",
            Profile::Lite => "lite",
        }
    }
}

/// In a run from a seed, the liveness phase and the final phase each last at least this long, if the run is long
/// enough. After faults, even a correct cluster needs this time to reach the same state on all members.
pub(crate) const LEAST_PHASE_MS: u64 = 10_000;

pub(crate) const MOST_LANES: u64 = 4;

/// A member looks at its streams and leases this often.
pub(crate) const BEAT_US: u64 = 100_000;
/// A reader may wait so long between receiving its view and reading from it.
pub(crate) const DAWDLE_MOST_US: u64 = 200_000;
/// The sender of a snapshot considers the transfer failed if no result has arrived after this time.
pub(crate) const SNAPSHOT_PATIENCE_US: u64 = 3_000_000;

/// With this seed, members 2 to 5 of a scenario time out in the order of their ids when the first leader fails.
pub(crate) const PLAIN_REPLAY_SEED: u64 = 29_892;

impl Knobs {
    /// The number of machines: initial members and spares.
    pub fn machines(&self) -> u64 {
        self.members + self.spares
    }

    /// The seed of what the run of a scenario draws.
    pub fn scenario_seed(&self) -> u64 {
        if self.draw_seed > 0 { self.draw_seed } else { self.replay_seed }
    }

    pub(crate) fn election_ticks(&self) -> usize {
        (self.election_ms / self.heartbeat_ms) as usize
    }

    /// How late a message may be without a fault.
    pub(crate) fn latest_message_us(&self) -> u64 {
        if self.late_permille > 0 { self.late_most_us } else { 0 }
    }

    /// The time for a message and an fsync at its receiver, if nothing is late.
    pub(crate) fn hop_us(&self) -> u64 {
        self.delay_us + self.fsync_us + 2 * self.stage_us
    }

    /// The same if each is as late as it may be without a fault.
    pub(crate) fn worst_hop_us(&self) -> u64 {
        let late_us = |permille, most_us| if permille > 0 { most_us } else { 0 };
        self.hop_us()
            + self.latest_message_us()
            + late_us(self.slow_fsync_permille, self.slow_fsync_most_us)
            + late_us(self.late_stage_permille, self.late_stage_most_us)
    }

    /// Refuses what a server refuses.
    pub(crate) fn check(&self) -> Result<(), String> {
        let Knobs { election_ms, heartbeat_ms, .. } = *self;
        if election_ms < 5 * heartbeat_ms {
            return Err(format!("election_ms ({election_ms}) must be at least 5 times heartbeat_ms ({heartbeat_ms})"));
        }
        if !(1..=MOST_LANES).contains(&self.watch_lanes) {
            return Err(format!("watch_lanes ({}) must be from 1 to {MOST_LANES}", self.watch_lanes));
        }
        Ok(())
    }

    pub(crate) fn priority(&self, member: u64) -> u64 {
        10u64.checked_pow(member as u32 - 1).map_or(0, |unit| self.priorities / unit % 10)
    }

    /// The time after which a member gives a request up. Go clients give up first, unless the sizes are small.
    pub(crate) fn server_timeout_ms(&self) -> u64 {
        let is_short = self.go_clients.is_empty() || self.sizes_seed >> 4 & 1 == 1;
        if is_short { self.request_timeout_ms } else { self.request_timeout_ms.max(5_000 + 2 * self.election_ms) }
    }

    /// Switches on what a server has on by default. Sizes and intervals stay, which are scaled down for short runs.
    /// So does `tick_advance`: the times in scenarios count on a first election at 0.9 s.
    pub fn with_server_defaults(self) -> Knobs {
        Knobs {
            early_election: 1,
            propose_again: 1,
            relay: 1,
            auto_repair: 1,
            publish: 1,
            strict_reconfig: 1,
            data_check_ms: 3_600_000,
            ..self
        }
    }

    /// The numeric knobs whose values differ from those of `usual`.
    pub(crate) fn differences(&self, usual: &Knobs) -> Vec<(&'static str, u64)> {
        self.numbers().into_iter().zip(usual.numbers()).filter(|(own, usual)| own != usual).map(|it| it.0).collect()
    }

    /// Knobs without faults and with plain values. They are the defaults of a scenario.
    pub fn plain(members: u64, until_ms: u64) -> Knobs {
        let (core_ms, rest_ms) = (until_ms / 6, until_ms / 6);
        Knobs { members, safety_ms: until_ms - core_ms - rest_ms, core_ms, rest_ms, ..Knobs::declared() }
    }
}

impl fmt::Display for Knobs {
    /// Prints the knobs as lines of a scenario's head: `knob delay_us 1000`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, value) in self.numbers() {
            writeln!(out, "knob {name} {value}")?;
        }
        let list = |names: &BTreeSet<String>| names.iter().cloned().collect::<Vec<_>>().join(" ");
        writeln!(out, "faults {}", list(&self.faults))?;
        writeln!(out, "work {}", list(&self.work))
    }
}
