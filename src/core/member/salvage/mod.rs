//! Makes the newest possible state from a damaged data directory, and says what is lost. `lockstepctl salvage` and the
//! simulator call [`Damaged::read`], [`rebuild()`] and [`settle`] in this order.
//!
//! ```text
//! damaged  what is readable
//! survey   what is left of the store, and whether another copy agrees with it
//! rebuild  which sources are used, and which entries are lost
//! kinship  whether a backup or the archive is of the same history
//! exact    the newest state without loss: an intact commit, a backup, the archive or an empty store, and the log
//! merge    a damaged store that is newer than that, with the rows that the exact state and the log have for it
//! usable   replaces the leases, users and roles that such a store has lost
//! follow   applies the log, also behind its gaps
//! finish   whether the result is safe to use
//! report   what is lost, and what is doubtful
//! ```
//!
//! Each of these states is a store in a temporary folder.

mod damaged;
mod exact;
mod finish;
mod follow;
mod kinship;
mod merge;
mod rebuild;
mod report;
mod survey;
mod usable;

use std::any::Any;
use std::sync::Arc;

pub use self::damaged::Damaged;
pub use self::finish::{Accepted, amend, settle};
pub use self::rebuild::rebuild;
pub use self::report::Report;
pub use self::usable::{Decisions, LEASE_TTL_S, reconcile};
use super::replay::{self, Replay};
use crate::interop::store;
use crate::mvcc::{self, read};
use crate::ports::disk::Disk;
use crate::wal;

/// The path of the store in a temporary folder.
pub const STORE: &str = "snap/db";

/// What a salvage needs of the program that runs it.
pub trait Host {
    /// A new temporary folder, with the directory of [`STORE`].
    fn scratch(&mut self) -> Result<Scratch, HostError>;
    /// Gets the name of a stage, how much of it is done, and its size.
    fn show(&mut self, doing: &str, done: u64, of: u64);
    /// Fails if the work is to end, as after a signal.
    fn check(&self) -> Result<(), HostError>;
}

pub type HostError = Box<dyn std::error::Error + Send + Sync>;

pub struct Scratch {
    pub disk: Arc<dyn Disk>,
    /// Dropping it removes the folder.
    pub folder: Box<dyn Any>,
}

/// A store in a temporary folder.
pub struct State {
    pub replay: Replay,
    /// What it was made of: `store`, `log`, `backup`, `archive`.
    pub sources: Vec<&'static str>,
    pub _folder: Box<dyn Any>,
}

/// What all steps share.
pub struct Work<'a> {
    pub host: &'a mut dyn Host,
    pub report: &'a mut Report,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The files are too damaged, or do not belong together.
    #[error("{0}")]
    Unusable(String),
    #[error("neither keys nor entries of the log are readable")]
    NothingLeft,
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Open(#[from] mvcc::OpenError),
    #[error(transparent)]
    Read(#[from] read::Error),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error(transparent)]
    Log(#[from] wal::Error),
    #[error(transparent)]
    Replay(#[from] replay::Error),
}

impl Work<'_> {
    fn at(&mut self, doing: &str, done: u64, of: u64) -> Result<(), Error> {
        self.host.show(doing, done, of);
        self.check()
    }

    fn check(&self) -> Result<(), Error> {
        Ok(self.host.check()?)
    }
}
