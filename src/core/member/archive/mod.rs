//! The archive: snapshots and the committed log in a [`Bucket`](crate::ports::bucket::Bucket), from which any moment
//! can be restored. `docs/internals/archive.md` has an overview, and the reasons why writers cannot damage it.
//!
//! ```text
//! archiver   decides what a member does for the log, and what it reports
//! interface  its settings, inputs and reports
//! service    the loop around it, which server and simulator run
//! upkeep     decides when a leader takes a snapshot, reads a chain back, and prunes
//! turns      when a task may run again
//! jobs       the steps themselves; they block, and run beside the member's stages
//! survey     the step that finds the member's history in the bucket
//! upload     the step that stores a snapshot
//! read_back  the step that verifies a piece of a chain
//! retention  what has expired, and its removal
//! catalog    what an archive contains, and which snapshot and entries make a given moment
//! times      which entry was the last at a given time, if the archive can tell
//! replay     reads these, and checks that they form one chain
//! format     names, headers and bodies of objects
//! ```

mod archiver;
pub mod catalog;
pub mod format;
mod interface;
mod jobs;
mod read_back;
pub mod replay;
pub mod retention;
pub mod service;
mod survey;
pub mod times;
mod turns;
mod upkeep;
mod upload;

pub use self::archiver::Archiver;
pub use self::interface::{Checks, Facts, News, Settings, State, heartbeat_request};
pub use self::jobs::{Done, Job, Lane, Log, LogError};
