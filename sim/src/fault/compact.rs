//! `compact 2`: an operator compacts the history up to the newest revision of a member.
//!
//! # Model
//!
//! A compaction is not a fault. It is drawn like one so that a mark can set it off, while other work needs the history.

use lockstep_core::member::jobs::compaction_request;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Instant;

use super::built_in::BuiltIn;
use super::crash::running;
use super::{Fault, Kind, World, links};

pub(super) const KIND: Kind = Kind {
    name: "compact",
    draw: |random, sight| links::someone_up(random, sight).map(fault),
    parse: |words| words.member("a member").map(fault),
};
const PATIENCE_MS: u64 = 2_000;

fn fault(member: u64) -> Box<dyn Fault> {
    let inject = move |world: &mut World| {
        running(world, member)?;
        let now_us = world.now_us();
        let machine = world.machine(member);
        let revision = machine.member.view().map_or(0, |view| view.rev());
        let expires = Instant(machine.clock.now(now_us).0 + PATIENCE_MS);
        machine.member.propose_and_forget(compaction_request(revision, true), expires);
        world.wake(member);
        Ok(())
    };
    BuiltIn::new(KIND.name, vec![member], member.to_string(), inject).boxed()
}
