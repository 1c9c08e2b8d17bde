//! No view of the store without a check of rights.
//!
//! Even a read whose result is thrown away tells a client something, by the time that it takes. So each way to a view
//! needs a [`Clearance`], and a service gets one only from [`Node::clear`].
//!
//! If this member would deny a write, the write waits for a read round and is checked again, so that a permission that
//! was just granted takes effect. Apply checks each entry once more, including the keys attached to its leases.

use std::sync::Arc;

use lockstep_core::member::auth::{Auth, Identity};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::watch::{Events, Unread};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Error, Read};

use super::{Consistency, Node};
use crate::auth::caller::Caller;

/// Proves that the rights of a request were checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clearance(());

/// A view that was chosen before the check, so that the check uses rights at least as new as the data.
pub(crate) struct Sealed(Arc<View>);

impl Clearance {
    /// For the member's own work. `tests/tidy.rs` keeps this out of the services.
    pub(crate) const MEMBER: Clearance = Clearance(());
}

impl Sealed {
    pub(crate) fn open(self, _: Clearance) -> Arc<View> {
        self.0
    }
}

impl Node {
    /// Like [`Node::permit`], for a request that goes on to read.
    pub(crate) fn clear(
        &self,
        caller: &Caller,
        rule: impl FnOnce(&Auth, Identity<'_>) -> Result<(), EtcdError>,
    ) -> Result<Clearance, EtcdError> {
        self.permit(caller, rule).map(Clearance)
    }

    /// The newest view of this member, which may be behind the rest of the cluster.
    pub(crate) fn newest(&self, _: Clearance) -> Arc<View> {
        self.views.newest()
    }

    /// A view that is as recent as `consistency` requires.
    pub(crate) async fn sealed_view(&self, consistency: Consistency) -> Result<Sealed, EtcdError> {
        Ok(Sealed(match consistency {
            Consistency::Serializable => self.views.newest(),
            Consistency::Linearizable => self.confirm().await?.view,
        }))
    }

    /// [`Unread::read`]. Like all events of a watcher, these have passed the check of its stream's rights.
    pub(crate) fn read_events(&self, unread: &Unread) -> Result<Events, Error> {
        unread.read(|| self.views.newest())
    }

    /// [`Unread::encode`], likewise.
    pub(crate) fn encode_events(
        &self,
        unread: &Unread,
        from: i64,
        to: &mut Vec<u8>,
        until_bytes: usize,
    ) -> Result<Option<i64>, Error> {
        unread.encode(from, || self.views.newest(), to, until_bytes)
    }

    /// The revision of the newest compaction. It belongs to no key, so it needs no right.
    pub(crate) fn compact_revision(&self) -> i64 {
        self.views.peek(View::compact_rev)
    }

    /// The revision of the newest view. Each answer's header shows it.
    pub(crate) fn revision(&self) -> i64 {
        self.views.peek(View::rev)
    }
}
