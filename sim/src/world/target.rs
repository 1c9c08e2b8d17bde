//! What faults and plug-ins can do to the world.

use super::{World, drill, process, stalls, transport};
use crate::disk::Loss;
use crate::fault::Target;
use crate::fault::bucket::Trouble;
use crate::fault::change::Change;
use crate::fault::operator::Act;
use crate::knobs::Knobs;
use crate::machine::{Files, Machine};
use crate::network::Network;

impl World {
    pub fn has_failed(&self) -> bool {
        self.site.has_failed()
    }

    pub fn now_us(&self) -> u64 {
        self.site.now_us
    }

    pub fn ids(&self) -> Vec<u64> {
        self.site.ids()
    }

    pub fn knobs(&self) -> &Knobs {
        &self.site.knobs
    }

    pub fn network(&mut self) -> &mut Network {
        &mut self.site.network
    }

    pub fn machine(&mut self, id: u64) -> &mut Machine {
        self.site.machine(id)
    }

    /// Whether this member runs, and serves clients.
    pub fn is_up(&self, id: u64) -> bool {
        self.site.is_up(id)
    }

    /// Adds a line to the trace.
    pub fn say(&mut self, what: &str) {
        self.site.say(what);
    }

    /// Whether this machine is used by a member that was neither removed nor lost. The member may be down.
    pub fn takes_part(&self, id: u64) -> bool {
        self.site.takes_part(id)
    }

    /// Runs the drill with a copy of this member's disk. Returns an error if the member's current state does not
    /// allow a drill. If the drill itself goes wrong, the simulated run fails.
    pub fn force_new_cluster(&mut self, id: u64) -> Result<(), String> {
        drill::force_new_cluster(&mut self.site, id)
    }

    /// Plans a power cut: `operations` more disk operations that change data succeed, and the power fails during the
    /// one after them. If there are too few operations, the power fails after 300 ms.
    pub fn crash_after(&mut self, id: u64, operations: u64, loss: Loss, down_us: u64) {
        process::crash_after(&mut self.site, id, operations, loss, down_us);
    }

    /// Sets what the next power cut loses, and how long the machine is down afterwards. The caller must also tell
    /// the machine's disk at which operation the power fails.
    pub fn plan_power_cut(&mut self, id: u64, loss: Loss, down_us: u64) {
        process::plan_power_cut(&mut self.site, id, loss, down_us);
    }

    pub fn start_after(&mut self, id: u64, wait_us: u64) {
        self.site.start_after(id, wait_us);
    }

    /// All members that believe they are the leader, ordered by term; the newest term is last.
    pub fn leaders(&self) -> Vec<u64> {
        self.site.leaders()
    }

    /// Delivers messages that the network no longer holds back.
    pub fn release_held(&mut self) {
        transport::release_held(&mut self.site);
    }
}

impl Target for World {
    fn knobs(&self) -> &Knobs {
        &self.site.knobs
    }

    fn now_us(&self) -> u64 {
        self.site.now_us
    }

    fn ids(&self) -> Vec<u64> {
        World::ids(self)
    }

    fn leaders(&self) -> Vec<u64> {
        World::leaders(self)
    }

    fn is_up(&self, id: u64) -> bool {
        World::is_up(self, id) || self.site.machines.get(&id).is_some_and(|machine| machine.patient.is_some())
    }

    fn takes_part(&self, id: u64) -> bool {
        World::takes_part(self, id)
    }

    fn machine(&mut self, id: u64) -> &mut Machine {
        World::machine(self, id)
    }

    fn wake(&mut self, id: u64) {
        self.site.wake(id);
    }

    fn crash(&mut self, id: u64, loss: Loss, down_us: u64) {
        World::crash(self, id, loss, down_us);
    }

    fn crash_after(&mut self, id: u64, operations: u64, loss: Loss, down_us: u64) {
        World::crash_after(self, id, operations, loss, down_us);
    }

    fn plan_power_cut(&mut self, id: u64, loss: Loss, down_us: u64) {
        World::plan_power_cut(self, id, loss, down_us);
    }

    fn stop(&mut self, id: u64, down_us: u64) {
        World::stop(self, id, down_us);
    }

    fn wipe(&mut self, id: u64, down_us: u64) {
        World::wipe(self, id, down_us);
    }

    fn start_twin(&mut self, member: u64, sponsor: u64) {
        World::start_twin(self, member, sponsor);
    }

    fn leave_damage(&mut self, id: u64, path: &str, flips: &[(u64, u8)]) -> bool {
        World::leave_damage(self, id, path, flips)
    }

    fn lose(&mut self, id: u64) {
        World::lose(self, id);
    }

    fn put_out(&mut self, id: u64, dead: bool) {
        World::put_out(self, id, dead);
    }

    fn put_in(&mut self, id: u64) {
        World::put_in(self, id);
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
        World::network(self)
    }

    fn release_held(&mut self) {
        World::release_held(self);
    }

    fn drop_client_connections(&mut self, id: u64) {
        self.clients.drop_client_connections(&mut self.site, id);
    }

    fn bucket_troubles(&mut self) -> &mut Vec<(u64, Trouble)> {
        &mut self.archives.troubles
    }

    fn change_membership(&mut self, by: u64, change: Change) {
        World::change_membership(self, by, change);
    }

    fn operate(&mut self, act: &Act) -> Result<(), String> {
        self.fleet.as_mut().ok_or("an operator's line needs a time, and machines by number")?.operate(act)
    }

    fn force_new_cluster(&mut self, id: u64) -> Result<(), String> {
        World::force_new_cluster(self, id)
    }
}
