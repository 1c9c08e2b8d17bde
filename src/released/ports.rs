//! The interfaces between a member and its environment: `clock`, `dice`, `network`, `disk` and `bucket`. See also
//! [`lockstep_core::ports`].

#[doc(hidden)]
pub mod bucket {
    pub use lockstep_core::ports::bucket::{Bucket, Error, Listed, Object};
}

/// The clock of a member.
pub mod clock {
    pub use lockstep_core::ports::clock::{Clock, Instant};
}

/// Dice: the source of randomness for a member's election timeouts.
pub mod dice {
    pub use lockstep_core::ports::dice::{Dice, SeededDice};
}

/// Files, and the exact conditions under which their contents survive a crash.
pub mod disk {
    pub use lockstep_core::ports::disk::{Disk, DiskFile, Open, read_with_retry};
}

/// Messages between members.
pub mod network {
    pub use lockstep_core::ports::network::Network;
}
