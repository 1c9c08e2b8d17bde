//! Flags, variables and the configuration file.

pub mod file;
pub mod flags;
pub mod odd_settings;
pub mod own;
