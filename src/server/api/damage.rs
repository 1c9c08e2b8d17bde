//! What clients are told about a damaged store.
//!
//! The store's errors are for operators, and name the keys of any user. So a status gets a fixed text, and carries the
//! details as its source, which is never sent. Only [`revealed`] puts them into the text, for a caller that may read
//! all keys. Code that forgets it tells too little, and never too much.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use lockstep_core::member::repair::with_doctor;
use tonic::Status;

use crate::auth::caller::Caller;
use crate::node::Node;

pub(super) const UNREADABLE: &str =
    "the store cannot be read: data is damaged on this member, whose log has the details; other members have it";

/// It prints nothing of its text, because a printed status includes its source.
#[derive(thiserror::Error)]
#[error("details for operators")]
struct ForOperators(String);

impl fmt::Debug for ForOperators {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

pub(super) fn concealed(for_clients: &'static str, for_operators: String) -> Status {
    let mut status = Status::data_loss(for_clients);
    status.set_source(Arc::new(ForOperators(for_operators)));
    status
}

/// Gives the details to `root`, and to everybody while authentication is disabled.
pub(super) fn revealed(node: &Node, caller: &Caller, status: Status) -> Status {
    if status.source().is_some() && node.require_root(caller).is_ok() { for_root(status) } else { status }
}

/// Like [`revealed`], in a call that admits only `root`.
pub(super) fn for_root(status: Status) -> Status {
    match status.source().and_then(|source| source.downcast_ref()) {
        Some(ForOperators(text)) => Status::data_loss(with_doctor(text)),
        None => status,
    }
}
