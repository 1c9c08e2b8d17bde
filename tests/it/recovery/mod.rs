//! Snapshots, backups and the archive, and the commands that repair a cluster.

pub mod after_loss;
pub mod archive;
pub mod backups;
pub mod doctor;
pub mod drill;
pub mod last_copy;
pub mod newest_data;
pub mod one_command;
pub mod recover;
pub mod repair;
pub mod replace;
pub mod revisions;
pub mod salvage;
pub mod snapshot;
pub mod two_sites;
pub mod undo;
pub mod upkeep;
