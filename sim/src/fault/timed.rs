//! A fault of one member that lasts for a while and is undone at its end. Its scenario line consists of the kind,
//! the member, the text that its [`Effect`] prints, and the duration, like `for 2s`.

use std::fmt;

use lockstep_core::member::boot::STORE_PATH;

use super::links::exists;
use super::{Fault, Target};
use crate::words::print_time;

/// The kinds that make data wrong or unreadable.
const HARMS: [&str; 6] = ["rot-wal", "rot-store", "corrupt", "misdirect", "read-error", "error-once"];

/// The effect of a fault on its member, and how the effect is undone.
pub(super) trait Effect: fmt::Display + fmt::Debug + 'static {
    /// Whether the member's disk counts as faulty while the fault lasts. If so, the member may stop, or refuse to
    /// start.
    const DAMAGES_DISK: bool = true;

    fn kind(&self) -> &'static str;

    /// The only file that the effect touches, if it names one.
    fn path(&self) -> Option<&str> {
        None
    }

    /// Begins the effect. `Err` says why this is not possible; [`Effect::undo`] is then not called.
    fn begin(&self, world: &mut dyn Target, member: u64) -> Result<(), String>;

    fn undo(&self, world: &mut dyn Target, member: u64);
}

#[derive(Debug)]
pub(super) struct Timed<E> {
    member: u64,
    effect: E,
    for_us: u64,
}

impl<E: Effect> Timed<E> {
    pub(super) fn boxed(member: u64, effect: E, for_us: u64) -> Box<dyn Fault> {
        Box::new(Timed { member, effect, for_us })
    }
}

impl<E: Effect> fmt::Display for Timed<E> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} {} for {}", self.effect.kind(), self.member, self.effect, print_time(self.for_us))
    }
}

impl<E: Effect> Fault for Timed<E> {
    fn kind(&self) -> &'static str {
        self.effect.kind()
    }

    fn members(&self) -> Vec<u64> {
        vec![self.member]
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(self.for_us)
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        exists(world, self.member)?;
        self.effect.begin(world, self.member)?;
        let machine = world.machine(self.member);
        machine.damaged += u64::from(E::DAMAGES_DISK);
        if HARMS.contains(&self.kind()) {
            machine.harm.store |= self.effect.path().is_none_or(|path| !path.ends_with(".seg"));
            machine.harm.log |= self.effect.path() != Some(STORE_PATH);
        }
        Ok(())
    }

    fn heal(&self, world: &mut dyn Target) {
        self.effect.undo(world, self.member);
        world.machine(self.member).damaged -= u64::from(E::DAMAGES_DISK);
    }
}
