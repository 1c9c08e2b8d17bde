//! Helpers that several test modules share.
#![allow(dead_code)]

pub mod certificates;
pub mod client;
pub mod collector;
pub mod ctl;
pub mod differences;
pub mod disks;
pub mod generator;
pub mod http2;
pub mod load;
pub mod metrics;
pub mod model;
pub mod oracle;
pub mod parallel;
pub mod preload;
pub mod process;
pub mod release;
pub mod s3;
pub mod start;
pub mod target;
pub mod volume;
pub mod watch;
pub mod yaml;

pub use lockstep_testing::{skip, small_disk, soak};
