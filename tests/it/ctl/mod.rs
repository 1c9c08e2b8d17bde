//! `lockstepctl` as a replacement for etcdctl. Commands that etcdctl lacks are tested with their features.

pub mod conformance;
pub mod faithful;
pub mod help;
pub mod mirror;
pub mod missing;
pub mod objects;
pub mod reference;
pub mod retries;
pub mod routes;
pub mod tls;
pub mod v2;
