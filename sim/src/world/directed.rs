//! Carries out the orders of the [`crate::director`].

use lockstep_core::member::raft::Input;
use std::rc::Rc;

use super::Simulation;
use super::events::What;
use super::site::{Failure, Site};
use crate::director::Order;
use crate::fault::Fault;
use crate::scenario;

impl Simulation {
    /// Schedules the director's next turn, unless an earlier one is scheduled.
    pub(super) fn wake_director(&mut self) {
        let due_us = self.site.director.wake_us().map(|due_us| due_us.max(self.site.now_us));
        if let Some(due_us) = due_us.filter(|due_us| self.director_turns_us.range(..=due_us).next().is_none()) {
            self.director_turns_us.insert(due_us);
            self.site.script(due_us, What::Direct);
        }
    }

    pub(super) fn direct(&mut self) -> Result<(), Failure> {
        self.director_turns_us.remove(&self.site.now_us);
        let voters = self.site.voters();
        self.site.director.orders(self.site.now_us, &voters).into_iter().try_for_each(|order| match order {
            Order::Ask { client, member, operation } => self.play(client, member, operation),
            Order::Strike(fault) => self.strike(fault),
        })
    }

    /// Injects a scripted fault. The fault budget does not limit scripted faults.
    pub(super) fn strike(&mut self, fault: Rc<dyn Fault>) -> Result<(), Failure> {
        if fault.step().is_some() {
            self.site.director.plan(self.site.now_us, scenario::What::Fault(fault));
            return self.direct();
        }
        self.strike_now(fault, false)
    }
}

/// Lets the first election timeout of member 1 pass at once. So a load measures the faults of its scenario, and
/// not the start of the cluster.
pub(super) fn hasten_first_election(site: &mut Site) {
    for _ in 0..site.machine(1).member.setup().raft.election_ticks {
        site.machine(1).member.input(Input::Tick);
    }
    site.wake(1);
}
