//! Earlier names of this crate's methods and variants. They belong to `src/released/`, but only this crate can add to
//! its types.
#![allow(non_upper_case_globals)]

use std::io;

use lockstep_core::interop::etcd::{self, Etcd};
use lockstep_core::interop::{store, wal};
use lockstep_core::mvcc::OpenError;
use lockstep_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use tokio::net::{TcpListener, UnixListener};
use tonic::Status;

use crate::client::{Client, Log};
use crate::datadir::file::{self, Snapshot};
use crate::datadir::{import, replay};
use crate::net::acceptor::Acceptor;

#[doc(hidden)]
impl Client {
    pub fn leave(&self) {
        self.switch_endpoint();
    }

    pub fn look_at(&self, status: Status) -> Status {
        self.handle_failure(status)
    }

    pub async fn put_at_last(&self, request: PutRequest) -> Result<PutResponse, String> {
        self.put_retrying(request).await
    }

    pub async fn range_at_last(&self, request: RangeRequest) -> Result<RangeResponse, String> {
        self.range_retrying(request).await
    }

    pub async fn txn_at_last(&self, request: TxnRequest) -> Result<TxnResponse, String> {
        self.txn_retrying(request).await
    }
}

#[doc(hidden)]
impl Log {
    pub const Epoch: Self = Self::Health;
    pub const Iso: Self = Self::Command;
}

#[doc(hidden)]
impl Acceptor {
    pub const Tcp: fn(TcpListener) -> Self = Self::from;
    pub const Unix: fn(UnixListener) -> Self = Self::from;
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
