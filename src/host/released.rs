//! Earlier names of this crate's methods and variants. They belong to `src/released/`, but only this crate can add to
//! its types.
#![allow(non_upper_case_globals)]

use lockstep_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use tokio::net::{TcpListener, UnixListener};
use tonic::Status;

use crate::client::{Client, Log};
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
