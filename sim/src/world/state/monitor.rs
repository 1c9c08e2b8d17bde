//! The health that was last shown to the checkers, and the slow steps that are under way.

use std::collections::BTreeMap;

use crate::choices::Stage;
use crate::health::{Condition, Health};
use crate::world::events::What;

/// A member is not healthy while it waits this long, or longer, for one step of a stage.
const LONG_STEP_US: u64 = 200_000;

#[derive(Default)]
pub(in crate::world) struct Monitor {
    pub shown: Health,
    pub leaders: Vec<u64>,
    /// When either has changed.
    pub changed_us: u64,
    pub due_us: u64,
    /// Member and condition -> the time until which the member is in this condition at least.
    pub until_us: BTreeMap<(u64, Condition), u64>,
}

impl Monitor {
    /// Notes that an event of a member is scheduled for `wait_us` from now.
    pub(in crate::world) fn scheduled(&mut self, now_us: u64, wait_us: u64, member: u64, what: &What) {
        let condition = match what {
            _ if wait_us < LONG_STEP_US => return,
            What::Fsync | What::Stage(Stage::Log | Stage::Apply | Stage::Backend) => Condition::Stalled,
            What::TransferEnds(_) => Condition::Stalled,
            What::Stage(_) => Condition::Faulty,
            _ => return,
        };
        self.keep(member, condition, now_us + wait_us);
    }

    pub(in crate::world) fn keep(&mut self, member: u64, condition: Condition, until_us: u64) {
        let known_us = self.until_us.entry((member, condition)).or_default();
        *known_us = until_us.max(*known_us);
        self.due_us = 0;
    }
}
