//! Tells damage in etcd's files from other errors, such as a missing right or a wrong path.

use std::fmt::Display;

use lockstep_core::interop::{bbolt, etcd, snapshot, store, wal};
use lockstep_core::member::repair::with_doctor;

pub trait Damage: Display {
    fn is_damage(&self) -> bool;

    /// The text for the operator. If it is about damage, it ends by naming `doctor`.
    fn advised(&self) -> String {
        if self.is_damage() { with_doctor(self) } else { self.to_string() }
    }
}

impl Damage for snapshot::Error {
    fn is_damage(&self) -> bool {
        !matches!(self, Self::Io(_))
    }
}

impl Damage for bbolt::Error {
    fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::NotBbolt(_))
    }
}

impl Damage for etcd::Error {
    fn is_damage(&self) -> bool {
        matches!(self, Self::Row { .. }) || matches!(self, Self::Database(error) if error.is_damage())
    }
}

impl Damage for store::Error {
    fn is_damage(&self) -> bool {
        matches!(self, Self::Etcd(error) if error.is_damage())
    }
}

impl Damage for wal::Error {
    fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::FileMissing { .. } | Self::NoEntry { .. })
    }
}
