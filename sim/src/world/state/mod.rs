//! The parts of the [site](super::site) that have a subject of their own. They hold data, and know no actor.

pub(super) mod cluster;
pub(super) mod history;
pub(super) mod monitor;
pub(super) mod naming;
pub(super) mod peering;
pub(super) mod stalls;
pub(super) mod wiped;
