//! Earlier names of this crate's methods and variants. They belong to `src/released/`, but only this crate can add to
//! its types.
#![allow(non_upper_case_globals)]

use std::io;

use lockstep_core::interop::etcd::{self, Etcd};
use lockstep_core::interop::{store, wal};
use lockstep_core::mvcc::OpenError;

use crate::Failure;
use crate::offline::file::{self, Snapshot};
use crate::offline::{import, replay};
use crate::printer::Printer;

#[doc(hidden)]
impl Printer {
    pub fn backups(&self, head: &[&str], rows: Vec<Vec<String>>, json: &serde_json::Value) -> Result<(), Failure> {
        self.listing(head, rows, json)
    }
}

#[doc(hidden)]
impl Snapshot {
    /// Refuses data with authentication enabled: a caller that knows no users would serve it unprotected.
    pub fn unguarded(&self) -> Result<Etcd<&Snapshot>, file::Error> {
        let etcd = self.etcd()?;
        if etcd.auth()?.is_enabled {
            let source = io::Error::other("authentication is enabled: use Snapshot::etcd, and keep the users");
            return Err(file::Error::Open { doing: "read", path: self.path().to_owned(), source });
        }
        Ok(etcd)
    }
}

#[doc(hidden)]
impl import::Error {
    pub const Database: fn(etcd::Error) -> Self = |error| Self::Etcd(error.into());
    pub const EtcdLog: fn(wal::Error) -> Self = |error| Self::Etcd(error.into());
    pub const File: fn(file::Error) -> Self = |error| Self::Etcd(error.into());
    pub const Load: fn(store::Error) -> Self = |error| Self::Etcd(error.into());
    pub const Open: fn(OpenError) -> Self = |error| Self::Etcd(replay::Error::Open(error).into());
}

#[doc(hidden)]
impl<'a> import::Event<'a> {
    pub const Torn: fn(&'a str) -> Self = Self::Note;
}
