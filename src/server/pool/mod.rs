//! The threads that serve clients, and the threads for their blocking work.

pub(crate) mod beat;
pub(crate) mod blocking;
pub(crate) mod heap;
mod spread;
pub(crate) mod turns;
pub mod workers;
