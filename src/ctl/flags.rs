//! The flags of `lockstepctl`.

pub(crate) use lockstep_host::pflag::flag_short;
pub use lockstep_host::pflag::{Flag, Flags, Kind, flag, to_bytes};
