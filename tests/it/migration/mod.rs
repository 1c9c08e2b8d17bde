//! From etcd to Lockstep and back: files, data directories and mixed clusters.

pub mod defaults;
pub mod export;
pub mod import;
pub mod in_place;
pub mod interop;
pub mod mixed;
pub mod rollback;
