//! What faults and plug-ins can do to the world.

use super::{Simulation, drill, process, stalls, transport};
use crate::disk::Loss;
use crate::fault::Target;
use crate::fault::bucket::Trouble;
use crate::fault::change::Change;
use crate::fault::operator::Act;
use crate::knobs::Knobs;
use crate::machine::{Files, Machine};
use crate::network::Network;

impl Target for Simulation {
    fn knobs(&self) -> &Knobs {
        &self.site.knobs
    }

    fn now_us(&self) -> u64 {
        self.site.now_us
    }

    fn ids(&self) -> Vec<u64> {
        self.site.ids()
    }

    fn leaders(&self) -> Vec<u64> {
        self.site.leaders()
    }

    fn is_up(&self, id: u64) -> bool {
        self.site.is_up(id) || self.site.machines.get(&id).is_some_and(|machine| machine.patient.is_some())
    }

    fn takes_part(&self, id: u64) -> bool {
        self.site.takes_part(id)
    }

    fn machine(&mut self, id: u64) -> &mut Machine {
        self.site.machine(id)
    }

    fn wake(&mut self, id: u64) {
        self.site.wake(id);
    }

    fn crash(&mut self, id: u64, loss: Loss, down_us: u64) {
        Simulation::crash(self, id, loss, down_us);
    }

    fn crash_after(&mut self, id: u64, operations: u64, loss: Loss, down_us: u64) {
        process::crash_after(&mut self.site, id, operations, loss, down_us);
    }

    fn plan_power_cut(&mut self, id: u64, loss: Loss, down_us: u64) {
        process::plan_power_cut(&mut self.site, id, loss, down_us);
    }

    fn stop(&mut self, id: u64, down_us: u64) {
        Simulation::stop(self, id, down_us);
    }

    fn wipe(&mut self, id: u64, down_us: u64) {
        Simulation::wipe(self, id, down_us);
    }

    fn start_twin(&mut self, member: u64, sponsor: u64) {
        Simulation::start_twin(self, member, sponsor);
    }

    fn leave_damage(&mut self, id: u64, path: &str, flips: &[(u64, u8)]) -> bool {
        Simulation::leave_damage(self, id, path, flips)
    }

    fn lose(&mut self, id: u64) {
        Simulation::lose(self, id);
    }

    fn put_out(&mut self, id: u64, dead: bool) {
        Simulation::put_out(self, id, dead);
    }

    fn put_in(&mut self, id: u64) {
        Simulation::put_in(self, id);
    }

    fn stall(&mut self, id: u64, files: Files) {
        stalls::stall(&mut self.site, id, files);
    }

    fn end_stall(&mut self, id: u64, files: Files) {
        stalls::end_stall(&mut self.site, id, files);
    }

    fn slow_disks(&mut self, by_us: u64) {
        stalls::slow_disks(&mut self.site, by_us);
    }

    fn end_slow_disks(&mut self, by_us: u64) {
        stalls::end_slow_disks(&mut self.site, by_us);
    }

    fn network(&mut self) -> &mut Network {
        &mut self.site.network
    }

    fn release_held(&mut self) {
        transport::release_held(&mut self.site);
    }

    fn drop_client_connections(&mut self, id: u64) {
        self.clients.drop_client_connections(&mut self.site, id);
    }

    fn bucket_troubles(&mut self) -> &mut Vec<(u64, Trouble)> {
        &mut self.archives.troubles
    }

    fn change_membership(&mut self, by: u64, change: Change) {
        Simulation::change_membership(self, by, change);
    }

    fn operate(&mut self, act: &Act) -> Result<(), String> {
        Simulation::operate(self, act)
    }

    fn force_new_cluster(&mut self, id: u64) -> Result<(), String> {
        drill::force_new_cluster(&mut self.site, id)
    }
}
