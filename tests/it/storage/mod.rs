//! Log and store on real disks: durability, space and damage.

pub mod disk_contract;
pub mod durability;
pub mod offline;
pub mod packed;
pub mod space;
pub mod wal;
