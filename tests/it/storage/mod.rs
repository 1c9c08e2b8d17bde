//! Log and store on real disks: durability, space and damage.

pub mod disk_contract;
pub mod durability;
pub mod offline;
pub mod packed;
pub mod space;
pub mod wal;

use std::path::Path;
use std::time::Duration;

use crate::util::cluster::Member;
use crate::util::wait::eventually;

/// Waits until the member is idle, and its store has not changed for longer than a small batch waits.
fn wait_for_last_commit(member: &Member, store: &Path) {
    let changed = || store.metadata().and_then(|store| store.modified()).expect("the store");
    eventually("the store has committed all writes", || {
        member.wait_idle();
        let before = changed();
        std::thread::sleep(Duration::from_secs(6));
        member.wait_idle();
        changed() == before
    });
}
