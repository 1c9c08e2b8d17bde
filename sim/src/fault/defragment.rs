//! `defragment 2`: an operator asks a member to defragment its store.
//!
//! # Model
//!
//! A defragmentation is not a fault. It is drawn like one because a crash, a full disk or a failing fsync has other
//! effects during a defragmentation than at other times. The store is copied in steps, and commits continue between
//! these steps. If a member is asked again during a defragmentation, both requests are answered when the
//! defragmentation ends.

use super::built_in::BuiltIn;
use super::crash::running;
use super::{Fault, Kind, World, links};

pub(crate) const KIND: Kind = Kind {
    name: "defragment",
    draw: |random, sight| links::someone_up(random, sight).map(fault),
    parse: |words| words.member("a member").map(fault),
};

fn fault(member: u64) -> Box<dyn Fault> {
    let inject = move |world: &mut World| {
        running(world, member)?;
        world.machine(member).member.defragment();
        Ok(())
    };
    BuiltIn::new(KIND.name, vec![member], member.to_string(), inject).boxed()
}
