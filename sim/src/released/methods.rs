//! Earlier methods and variants of types that still exist.

use crate::check::expected_log::{Mirror, Terms};
use crate::check::voters::Newest;
use crate::disk::{Loss, MemDisk};
use crate::history::Operation;
use crate::links::Links;
use crate::member::Event;
use crate::network::Network;
use crate::world::World;

#[doc(hidden)]
impl Event {
    #[allow(non_upper_case_globals)]
    pub const LeaseNews: Self = Self::LeaseChanged;
}

#[doc(hidden)]
impl Links {
    pub fn strike(&self, world: &mut World, each: impl Fn(&mut Network, u64, u64)) -> Result<(), String> {
        if self.pairs(&world.ids()).is_empty() {
            return Err(format!("no link of this cluster is one of {self}"));
        }
        self.end(world, each);
        Ok(())
    }

    pub fn end(&self, world: &mut World, each: impl Fn(&mut Network, u64, u64)) {
        for (from, to) in self.pairs(&world.ids()) {
            each(world.network(), from, to);
        }
    }
}

#[doc(hidden)]
impl MemDisk {
    pub fn defuse(&self) {
        self.crash_after(u64::MAX);
    }

    pub fn mend(&self, path: &str, offset: u64, bit: u8) -> bool {
        self.repair(path, offset, bit)
    }
}

#[doc(hidden)]
impl Mirror {
    pub fn told(&self) -> &Terms {
        self.written()
    }
}

#[doc(hidden)]
impl Newest {
    pub fn founded_by(members: u64) -> Newest {
        Newest::initial(members)
    }
}

#[doc(hidden)]
impl Operation {
    pub fn is_aside(&self) -> bool {
        self.is_session()
    }
}

#[doc(hidden)]
impl World {
    pub fn light_fuse(&mut self, id: u64, loss: Loss, down_us: u64) {
        self.plan_power_cut(id, loss, down_us);
    }
}

/// Fails if the world has no such member.
pub fn present(world: &World, member: u64) -> Result<(), String> {
    crate::fault::links::exists(world, member)
}
