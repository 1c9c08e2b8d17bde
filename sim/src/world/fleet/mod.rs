//! The fleet: the [operator](crate::fault::operator) of a run, and the rules that reach across its histories.
//!
//! Its machines are those of all runs, but their [IDs derive from flags](super::state::naming), and several clusters
//! may run at the same URLs. Within each history, the usual checkers judge the usual clients.
//!
//! ```text
//! incidents      what a seed draws
//! acts           carries out what the operator does
//! volumes        the parts of these acts that end no process
//! changes        the operator's changes of the membership
//! rescue         `cluster recover` and `salvage`
//! host           the volumes of a machine, and what is known about its process
//! origin         what a history has begun with
//! histories      which of the usual checkers see a process
//! jobs           a member compares itself with its leader
//! force          a forced member and its rivals
//! local_clients  a client that stays at each machine
//! deeds          shows the ledger what processes do
//! ledger         the checker `operators`: what may happen to data
//! outcome        the same checker: who must serve in the end
//! ```
//!
//! A clone that runs is not simulated. Of the previous release, only its announcement is.

mod acts;
mod changes;
pub(super) mod deeds;
mod force;
mod histories;
mod host;
pub(super) mod incidents;
mod jobs;
mod ledger;
mod local_clients;
mod origin;
mod outcome;
mod rescue;
mod volumes;

use std::collections::BTreeMap;
use std::fmt::Display;

use lockstep_core::member::membership::Member;
use lockstep_core::ports::clock::Instant;

use self::host::Host;
use self::ledger::{Ledger, Saved, Truth};
use self::origin::HistoryOrigin;
use super::Simulation;
use super::site::Site;
use super::state::peering::Running;

pub(super) struct Fleet {
    hosts: BTreeMap<u64, Host>,
    ledger: Ledger,
    /// Of each of the site's histories.
    origins: Vec<HistoryOrigin>,
    operator: Operator,
}

#[derive(Default)]
struct Operator {
    last_act: Instant,
    /// The end of the last fault of another kind, which may be in the future.
    calm_since: Instant,
    /// The newest snapshot that was saved from each machine.
    backups: BTreeMap<u64, (Vec<u8>, Saved)>,
    retention: Option<Retention>,
    /// The machines of a cluster that the last acts have rolled back as a whole.
    reverted: Vec<u64>,
}

/// A `member retain` that has passed its check.
struct Retention {
    /// The machine that gets its requests.
    by: u64,
    surplus: Vec<Member>,
}

/// The fleet with its machines, for the duration of one event.
pub(super) struct Scene<'a> {
    site: &'a mut Site,
    now: Instant,
    hosts: &'a mut BTreeMap<u64, Host>,
    ledger: &'a mut Ledger,
    origins: &'a mut Vec<HistoryOrigin>,
    operator: &'a mut Operator,
}

impl Fleet {
    pub(super) fn new(site: &Site) -> Fleet {
        let hosts = site.machines.iter().map(|(at, machine)| (*at, Host::new(machine.member.disk().clone()))).collect();
        Fleet { hosts, ledger: Ledger::default(), origins: Vec::new(), operator: Operator::default() }
    }

    pub(super) fn at<'a>(&'a mut self, site: &'a mut Site) -> Scene<'a> {
        let Fleet { hosts, ledger, origins, operator } = self;
        Scene { now: Instant(site.now_us / 1_000), site, hosts, ledger, origins, operator }
    }
}

impl Simulation {
    fn scene(&mut self) -> Scene<'_> {
        self.fleet.as_mut().expect("this run has an operator").at(&mut self.site)
    }
}

impl Scene<'_> {
    fn host(&mut self, at: u64) -> &mut Host {
        self.hosts.get_mut(&at).expect("a machine of this fleet")
    }

    fn running(&self, at: u64) -> Option<Running<'_>> {
        self.site.running(at)
    }

    fn reach(&self, from: u64, to: u64) -> Option<Running<'_>> {
        self.site.reach(from, to)
    }

    /// For how long this machine has neither booted, nor could its links have changed.
    fn steady_ms(&self, at: u64) -> u64 {
        self.now.saturating_since(self.hosts[&at].steady_since.max(self.operator.calm_since))
    }

    fn say(&mut self, at: u64, what: impl Display) {
        self.site.say(&format!("{at} {what}"));
    }

    /// Shows the ledger what a machine does with its volume.
    fn judge(&mut self, at: u64, deed: impl FnOnce(&mut Ledger, &mut Truth)) {
        (self.ledger.at, self.ledger.now) = (at, self.now);
        let truth = &mut self.hosts.get_mut(&at).expect("a machine of this fleet").volume.truth;
        deed(self.ledger, truth);
        match truth.judged_as {
            Some(judged_as) => self.site.judged_as.insert(at, judged_as),
            None => self.site.judged_as.remove(&at),
        };
    }
}
