//! The fleet: machines with flags and volumes, on which [operators](crate::fault::operator) are the fault.
//!
//! The rest of the world has one history, and numbers for IDs. Here IDs derive from flags, as in a server, and several
//! clusters may run at the same URLs. All decisions are the core's. Disks take no time, and a message takes one round.
//!
//! ```text
//! plots    what a seed draws
//! acts     carries out what the operator does
//! host     a machine, its volume and its process
//! start    a process until its boot
//! force    a forced member and its peers
//! running  a process after its boot
//! jobs     a member compares itself with its leader
//! clients  writes, reads, a watch and leases at each machine
//! peers    streams and requests between processes
//! changes  sponsors, promotions, and the operator's changes of the membership
//! rescue   `cluster recover` and `salvage`
//! ledger   the checker: what may happen to data
//! answers  the checker: what clients may be told
//! outcome  the checker: who must serve in the end
//! ```
//!
//! The transport is a model of the server's. Pictures show only the acts. Archives, the repair of rows, and a clone
//! that runs are not simulated. Of the previous release, only its announcement is.

mod acts;
mod answers;
mod changes;
mod clients;
mod force;
mod host;
mod jobs;
mod ledger;
mod outcome;
mod peers;
pub(super) mod plots;
mod rescue;
mod running;
mod start;

use std::collections::BTreeMap;
use std::fmt::Display;

use lockstep_core::ports::clock::Instant;
use lockstep_proto::raftpb::Message;

use self::host::{Host, Process, Running};
use self::ledger::{Ledger, Saved};
use super::events::What;
use super::site::{Failure, Site};
use crate::knobs::Knobs;
use crate::member::Setup;
use crate::random::{Purpose, Random};

const ROUND_MS: u64 = 10;

pub(super) struct Fleet {
    knobs: Knobs,
    setup: Setup,
    now: Instant,
    last_act: Instant,
    /// For nonces and election timeouts. Its seed is a knob, so a record needs no choices.
    random: Random,
    hosts: BTreeMap<u64, Host>,
    /// The machine at the peer URL of each ID.
    homes: BTreeMap<u64, u64>,
    /// What arrives in the next round, with the machine that has sent it.
    messages: Vec<(u64, Box<Message>)>,
    /// The newest snapshot that was saved from each machine.
    backups: BTreeMap<u64, (Vec<u8>, Saved)>,
    retention: Option<changes::Retention>,
    /// The machines of a cluster that the last acts have rolled back as a whole.
    reverted: Vec<u64>,
    ledger: Ledger,
    /// For the trace.
    said: Vec<String>,
}

impl Fleet {
    pub(super) fn new(site: &Site) -> Fleet {
        let knobs = site.knobs.clone();
        Fleet {
            setup: site.machines[&1].member.setup().clone(),
            now: Instant(0),
            last_act: Instant(0),
            random: Random::new(knobs.scenario_seed(), Purpose::Elections),
            hosts: (1..=knobs.machines()).map(|at| (at, Host::new(at, knobs.members))).collect(),
            homes: BTreeMap::new(),
            messages: Vec::new(),
            backups: BTreeMap::new(),
            retention: None,
            reverted: Vec::new(),
            ledger: Ledger::new(knobs.previous_member),
            said: Vec::new(),
            knobs,
        }
    }

    pub(super) fn round(&mut self, site: &mut Site) -> Result<(), Failure> {
        self.now = Instant(site.now_us / 1_000);
        for (from, message) in std::mem::take(&mut self.messages) {
            site.counted.messages += 1;
            self.carry(from, message);
        }
        for at in 1..=self.knobs.machines() {
            let host = &self.hosts[&at];
            match host.process {
                _ if host.due > self.now || !host.is_enabled => {}
                Process::Down => self.start(at),
                Process::Waiting(_) => self.step_patient(at),
                Process::Running(_) => _ = self.tick(at),
            }
            self.work(at);
            self.check_log(at);
        }
        site.counted.acknowledged = self.ledger.acknowledged;
        site.after(ROUND_MS * 1_000, 0, 0, What::FleetRound);
        self.said.drain(..).for_each(|line| site.say(&line));
        self.ledger.verdict(site)
    }

    fn host(&mut self, at: u64) -> &mut Host {
        self.hosts.get_mut(&at).expect("a machine of this fleet")
    }

    fn running(&self, at: u64) -> Option<&Running> {
        if let Process::Running(running) = &self.hosts[&at].process { Some(running) } else { None }
    }

    fn running_mut(&mut self, at: u64) -> Option<&mut Running> {
        if let Process::Running(running) = &mut self.host(at).process { Some(running) } else { None }
    }

    fn after(&self, wait_ms: u64) -> Instant {
        Instant(self.now.0 + wait_ms)
    }

    fn expires(&self) -> Instant {
        self.after(self.knobs.request_timeout_ms)
    }

    fn say(&mut self, at: u64, what: impl Display) {
        self.said.push(format!("{at} {what}"));
    }
}
