//! `reset for 50ms`: all connections between members end, and new ones are refused, as when a proxy restarts.
//!
//! # Model
//!
//! The messages in flight are lost. Each member notices at once, and finds every peer gone. All processes go on.

use lockstep_core::member::raft::Input;

use super::built_in::BuiltIn;
use super::{Fault, Kind, World, links};
use crate::links::Links;
use crate::network::{Effect, Impairment};
use crate::words::print_time;

pub(crate) const KIND: Kind = Kind {
    name: "reset",
    draw: |random, _| Some(fault(random.between(1_000, 400_000))),
    parse: |words| links::lasting(words).map(fault),
};

fn fault(lasts_us: u64) -> Box<dyn Fault> {
    let pairs = |ids: &[u64]| Links::between(ids, ids).pairs(ids);
    let inject = move |world: &mut World| {
        for (from, to) in pairs(&world.ids()) {
            world.network().impair(&Impairment::Link(from, to, Effect::Cut));
            let member = &mut world.machine(to).member;
            member.input(Input::Disconnected(from));
            // This sign justifies no election, so the checkers are not told of it.
            member.input(Input::Gone(from));
        }
        Ok(())
    };
    let heal = move |world: &mut World| {
        for (from, to) in pairs(&world.ids()) {
            world.network().mend(&Impairment::Link(from, to, Effect::Cut));
        }
    };
    BuiltIn::new(KIND.name, Vec::new(), format!("for {}", print_time(lasts_us)), inject).lasting(lasts_us, heal).boxed()
}
