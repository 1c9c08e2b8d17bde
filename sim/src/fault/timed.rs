//! A fault of one member that lasts for a while and is undone at its end.

use lockstep_core::member::boot::STORE_PATH;

use super::built_in::BuiltIn;
use super::links::exists;
use super::{Fault, World};
use crate::clock::Clock;
use crate::disk::MemDisk;
use crate::words::print_time;

/// The kinds that make data wrong or unreadable.
const HARMS: [&str; 6] = ["rot-wal", "rot-store", "corrupt", "misdirect", "read-error", "error-once"];

/// The parts of the scenario line, in their order: `full`, `2`, `after 4096`, `for 2s`.
pub(super) struct Timed {
    pub kind: &'static str,
    pub member: u64,
    pub words: String,
    pub for_us: u64,
}

impl Timed {
    /// An error of `begin` says why the fault is not possible; `undo` is then not called.
    pub(super) fn boxed(
        self,
        begin: impl Fn(&mut World) -> Result<(), String> + 'static,
        undo: impl Fn(&mut World) + 'static,
    ) -> Box<dyn Fault> {
        let Timed { kind, member, words, for_us } = self;
        let words = format!("{member} {words} for {}", print_time(for_us));
        let inject = move |world: &mut World| exists(world, member).and_then(|()| begin(world));
        BuiltIn::new(kind, vec![member], words, inject).lasting(for_us, undo).boxed()
    }

    /// The member's disk counts as faulty while this fault lasts, so the member may stop, or refuse to start. `path`
    /// is the only file that the fault touches, if it names one.
    pub(super) fn damaging(
        self,
        path: Option<&str>,
        begin: impl Fn(&MemDisk) -> Result<(), String> + 'static,
        undo: impl Fn(&mut World) + 'static,
    ) -> Box<dyn Fault> {
        let (member, harms) = (self.member, HARMS.contains(&self.kind));
        let harms_store = harms && path.is_none_or(|path| !path.ends_with(".seg"));
        let harms_log = harms && path != Some(STORE_PATH);
        let begin = move |world: &mut World| {
            let machine = world.machine(member);
            begin(machine.member.disk())?;
            machine.damaged += 1;
            machine.harm.store |= harms_store;
            machine.harm.log |= harms_log;
            Ok(())
        };
        self.boxed(begin, move |world| {
            undo(world);
            world.machine(member).damaged -= 1;
        })
    }

    /// Changes the member's clock by `amount`, and at the end by its opposite.
    pub(super) fn of_clock(self, change: fn(&mut Clock, u64, i64), amount: i64) -> Box<dyn Fault> {
        let member = self.member;
        let change = move |world: &mut World, amount| {
            let now_us = world.now_us();
            change(&mut world.machine(member).clock, now_us, amount);
        };
        let begin = move |world: &mut World| {
            change(world, amount);
            Ok(())
        };
        self.boxed(begin, move |world| change(world, -amount))
    }
}
