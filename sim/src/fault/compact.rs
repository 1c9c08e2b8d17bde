//! `compact 2`: an operator compacts the history up to the newest revision of a member.
//!
//! # Model
//!
//! A compaction is not a fault. It is drawn like one so that a mark can set it off, while other work needs the history.

use std::fmt;

use lockstep_core::member::jobs::compaction_request;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Instant;

use super::crash::running;
use super::{Fault, Kind, Target, links};

pub(super) const KIND: Kind = Kind {
    name: "compact",
    draw: |random, sight| Some(Box::new(Compact { member: links::someone_up(random, sight)? })),
    parse: |words| Ok(Box::new(Compact { member: words.member("a member")? })),
};
const PATIENCE_MS: u64 = 2_000;

#[derive(Debug)]
struct Compact {
    member: u64,
}

impl Fault for Compact {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        vec![self.member]
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        running(world, self.member)?;
        let now_us = world.now_us();
        let machine = world.machine(self.member);
        let revision = machine.member.view().map_or(0, |view| view.rev());
        let expires = Instant(machine.clock.now(now_us).0 + PATIENCE_MS);
        machine.member.propose_and_forget(compaction_request(revision, true), expires);
        world.wake(self.member);
        Ok(())
    }
}

impl fmt::Display for Compact {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", KIND.name, self.member)
    }
}
