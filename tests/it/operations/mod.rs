//! Installing and running members: packages, deployments, systemd, log files and the operating manual.

pub mod deployments;
pub mod kubernetes;
pub mod other_machines;
pub mod packages;
pub mod runbook;
pub mod service;
