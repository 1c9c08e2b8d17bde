//! The archive: snapshots and the committed log in a [`Bucket`](crate::ports::bucket::Bucket), from which any moment
//! can be restored. `docs/internals/archive.md` has the format, and the reasons why writers cannot damage it.
//!
//! ```text
//! archiver   decides what a member does next: survey, append, take a snapshot, prune
//! jobs       these steps themselves; they block, and run beside the member's stages
//! retention  what has expired, and its removal
//! catalog    what an archive contains, and which snapshot and entries make a given moment
//! replay     reads these, and checks that they form one chain
//! format     names, headers and bodies of objects
//! ```

mod archiver;
pub mod catalog;
pub mod format;
mod jobs;
pub mod replay;
pub mod retention;

pub use self::archiver::{Archiver, Facts, News, Settings, State};
pub use self::jobs::{Done, Job, Lane, Log, LogError};
