//! Decides whether a member starts, waits, refuses or exits. The server, the simulator and `lockstepctl` only carry
//! that out.
//!
//! ```text
//! evidence  what is known about a directory, its flags and its peers
//! table     the state that follows from the evidence; `docs/reference/states.md` is generated from it
//! start     collects the evidence, and tells the host each next step
//! peers     what the answers of peers prove
//! force     whether `--force-new-cluster` may take effect
//! callers   whether an empty member may bootstrap, by who dials it
//! seat      whether an empty member bootstraps or joins, and whom it asks
//! ending    what a running member leaves for its next process
//! copies    which of several copies has the newest data
//! recovery  whether the quorum is lost, and who survives
//! ```
//!
//! The states *Repairing* and *Joining* have a state machine of their own: [`BootRepair`].
//!
//! [`BootRepair`]: super::repair::boot_repair::BootRepair

pub mod callers;
mod copies;
mod ending;
pub mod evidence;
pub mod force;
mod peers;
pub mod recovery;
mod seat;
mod start;
pub mod table;

pub use self::copies::{Candidate, best_copy};
pub use self::ending::{Ending, old_copy_reason, record_stop};
pub use self::peers::{LogEnd, Reply};
pub use self::seat::{Seat, may_pass_archive};
pub use self::start::{Start, Step};
