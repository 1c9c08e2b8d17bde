//! Carries out the orders of the [`crate::director`].

use lockstep_core::member::raft::Input;

use super::{Failure, What, World};
use crate::director::Order;

impl World {
    /// Schedules the director's next turn, unless an earlier one is scheduled.
    pub(super) fn wake_director(&mut self) {
        let due_us = self.director.wake_us().map(|due_us| due_us.max(self.now_us));
        if let Some(due_us) = due_us.filter(|due_us| self.director_turns_us.range(..=due_us).next().is_none()) {
            self.director_turns_us.insert(due_us);
            self.script(due_us, What::Direct);
        }
    }

    pub(super) fn direct(&mut self) -> Result<(), Failure> {
        self.director_turns_us.remove(&self.now_us);
        let voters = self.voters();
        self.director.orders(self.now_us, &voters).into_iter().try_for_each(|order| match order {
            Order::Ask { client, member, operation } => self.play(client, member, operation),
            Order::Strike(fault) => self.strike(fault),
        })
    }

    /// Lets the first election timeout of member 1 pass at once. So a load measures the faults of its scenario, and
    /// not the start of the cluster.
    pub(super) fn hasten_first_election(&mut self) {
        for _ in 0..self.knobs.election_ticks() {
            self.machine(1).member.input(Input::Tick);
        }
        self.wake(1);
    }
}
