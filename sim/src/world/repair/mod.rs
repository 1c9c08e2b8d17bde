//! Members that repair themselves, in runs with the knobs `auto_repair` and `auto_rejoin`. This module carries out
//! the actions of the core's state machines.
//!
//! ```text
//! intake     a member that cannot boot becomes a patient
//! patient    it fetches a store, puts its files aside, or looks for its place
//! helper     a running member gives rows or its store, or judges an applicant
//! running    a running member fetches rows, notes its peers, and has itself promoted
//! ```
//!
//! The simulator does not undo flipped bits in these runs. It restarts the affected member so that it notices them.
//! Crashes, pauses and cut links reach a member during its repair. A third of the repair steps that change a disk are
//! hit by a power cut, and transfers are interrupted or corrupted. The checker `healing` verifies the outcome, and
//! deliberate bugs test it.
//!
//! The episodes `repair` and `rejoin` follow plots (`sim/src/world/plot.rs`), which aim damage at leaves in use,
//! deposed leaders, learners, and members whose peers are stale, silent, or absent for more than 30 s. A peer must
//! supply each readable row. The pauses, the peers' refusals and repeated losses of one member are tested in
//! `tests/core/alone/`.
//!
//! Without an operator, a new ID is that of a spare, so a learner that is damaged again before its promotion stays a
//! learner. Only `tests/it/recovery/repair/` tests tickets.

mod helper;
mod intake;
mod patient;
mod running;

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::life_cycle::force::PartnerWatch;
use lockstep_core::member::membership::history::History;
use lockstep_core::member::membership::reconfigure;
use lockstep_core::member::repair::files::Peers;
use lockstep_core::member::repair::helper::{Declined, Helper, later};
use lockstep_core::member::repair::rejoin::Applicant;
use lockstep_core::member::repair::rounds::Rounds;
use lockstep_core::mvcc::read::Revision;

use super::events::{RepairStep, What};
use super::site::Site;

/// The interval at which a request looks whether it can go on.
const POLL_US: u64 = 50_000;
/// The server's time limit for opening a connection.
const DIAL_LIMIT_MS: u64 = 2_000;

#[derive(Default)]
pub(super) struct Repairs {
    /// Counts the processes of patients.
    lives: u64,
    /// Counts the answers with rows or a store.
    answers: u64,
    /// Members that a sponsor has told to put their files aside.
    dismissed: BTreeSet<u64>,
    /// By the sponsor, and the id of its read or its change.
    hearings: BTreeMap<(u64, u64), Hearing>,
    /// The spare whose ID was last proposed for an applicant.
    proposed: BTreeMap<u64, u64>,
    /// Rejoined learners that are to become voters.
    aspirants: BTreeSet<u64>,
    /// Of each member's newest process.
    keepers: BTreeMap<u64, Keeper>,
    helpers: BTreeMap<u64, Helper>,
}

struct Hearing {
    /// The machine at the applicant's peer URL.
    member: u64,
    applicant: Applicant,
    /// That of the sponsor.
    boot: u64,
    /// `None` while the sponsor waits for its read.
    change: Option<reconfigure::Change>,
}

#[derive(Default)]
struct Keeper {
    rounds: Rounds,
    noted: Option<(History, Peers)>,
    partner: PartnerWatch,
    /// Whether it is a learner that has rejoined. As in a server, a process finds that out once, which is costly.
    aspires: Option<bool>,
    /// The peers that have answered in this round with an intact store; `None` if rows would suffice.
    intact: Option<Vec<u64>>,
    /// The peers that were connected at the last round, and those that may still supply a `wanted` row.
    connected: Vec<u64>,
    unasked: Vec<u64>,
    wanted: Vec<Revision>,
    /// How long the member has led with known damage; `None` if another fault may have hindered its handover.
    led_ms: Option<u64>,
}

impl Repairs {
    /// A member has answered a read or a proposal, which may be that of a sponsor.
    pub(super) fn request_ended(&self, site: &mut Site, sponsor: u64, request: u64, is_ok: bool) {
        if self.hearings.contains_key(&(sponsor, request)) {
            site.after(1, 0, 0, What::Repair(RepairStep::Heard { sponsor, request, is_ok }));
        }
    }
}

impl Site {
    /// The machine that takes a request which `by` has sent to `url` at `sent_us`. `None` while the request waits for a
    /// link, or for a paused process.
    fn taker(&self, by: u64, url: &str, sent_us: u64, limit_ms: u64) -> Option<Result<u64, Declined>> {
        let Some(peer) = self.process_at(url) else { return Some(Err(later("connection refused"))) };
        let limit_ms = match self.are_linked(by, peer) {
            true if self.machines[&peer].paused_until_us <= self.now_us => return Some(Ok(peer)),
            true => limit_ms,
            false => limit_ms.min(DIAL_LIMIT_MS),
        };
        (self.now_us >= sent_us + limit_ms * 1_000).then(|| Err(later("timed out")))
    }
}
