//! What a fault acts on.

use super::bucket::Trouble;
use super::change::Change;
use super::operator::Act;
use crate::disk::Loss;
use crate::knobs::Knobs;
use crate::machine::{Files, Machine};
use crate::network::Network;

/// The cluster as a fault sees it: without clients, checkers or the queue of events.
pub type World = dyn Target;

/// The methods of a [`World`].
pub trait Target {
    fn now_us(&self) -> u64;
    fn knobs(&self) -> &Knobs;
    fn ids(&self) -> Vec<u64>;
    /// All members that believe they lead, ordered by term.
    fn leaders(&self) -> Vec<u64>;
    /// Whether this member runs, or repairs itself before its boot.
    fn is_up(&self, id: u64) -> bool;
    /// Whether this machine is used by a member that was neither removed nor lost. The member may be down.
    fn takes_part(&self, id: u64) -> bool;

    // Machines and their processes.
    fn machine(&mut self, id: u64) -> &mut Machine;
    fn wake(&mut self, id: u64);
    fn crash(&mut self, id: u64, loss: Loss, down_us: u64);
    /// Plans a power cut: `operations` more disk operations that change data succeed, and the power fails during the
    /// one after them. If there are too few operations, the power fails after 300 ms.
    fn crash_after(&mut self, id: u64, operations: u64, loss: Loss, down_us: u64);
    /// Sets what the next power cut loses, and how long the machine is down afterwards. The caller must also tell
    /// the machine's disk at which operation the power fails.
    fn plan_power_cut(&mut self, id: u64, loss: Loss, down_us: u64);
    fn stop(&mut self, id: u64, down_us: u64);
    fn wipe(&mut self, id: u64, down_us: u64);
    fn start_twin(&mut self, member: u64, sponsor: u64);
    fn leave_damage(&mut self, id: u64, path: &str, flips: &[(u64, u8)]) -> bool;
    fn lose(&mut self, id: u64);
    fn put_out(&mut self, id: u64, dead: bool);
    fn put_in(&mut self, id: u64);

    // Disks that hang.
    fn stall(&mut self, id: u64, files: Files);
    fn end_stall(&mut self, id: u64, files: Files);
    fn slow_disks(&mut self, by_us: u64);
    fn end_slow_disks(&mut self, by_us: u64);

    // Connections.
    fn network(&mut self) -> &mut Network;
    /// Delivers messages that the network no longer holds back.
    fn release_held(&mut self);
    fn drop_client_connections(&mut self, id: u64);
    fn bucket_troubles(&mut self) -> &mut Vec<(u64, Trouble)>;

    // The operator.
    fn change_membership(&mut self, by: u64, change: Change);
    fn operate(&mut self, act: &Act) -> Result<(), String>;
    /// Runs the drill with a copy of this member's disk. Returns an error if the member's current state does not
    /// allow a drill. If the drill itself goes wrong, the simulated run fails.
    fn force_new_cluster(&mut self, id: u64) -> Result<(), String>;
}
