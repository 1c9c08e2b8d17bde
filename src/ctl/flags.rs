//! The flags of `lockstepctl`.

pub use lockstep_host::pflag::{Flag, Flags, Kind, flag, flag_short, to_bytes};
