//! Helpers that the tests in `tests/core/` and in `tests/it/` share.

pub mod port;
pub mod skip;
pub mod small_disk;
pub mod soak;
pub mod wait;
