//! Where the keys are: in the replicated tree, or with `--experimental-enable-v2v3` in the v3 store.

use std::sync::Arc;

use futures_util::StreamExt;
use lockstep_core::member::fair::Flow;
use lockstep_core::member::v2::{Answer, Error, Event, Found};
use lockstep_proto::etcdserverpb::V2Request;

use super::Api;
use super::v2v3::EventStream;
use crate::api::Permit;
use crate::connection::limits::Account;
use crate::node::v2::Wanted;

/// The start of a watch.
pub(super) struct Watching {
    /// The tree's index.
    pub index: u64,
    /// An event of the past, after which the watch has no others.
    pub event: Option<Arc<Event>>,
    pub events: EventStream,
}

impl Api {
    /// Reads a node. What lies below it may be missing, unless `is_recursive` is set or it is printed without that. The
    /// permit is for the memory of the answer.
    pub(super) async fn read(
        &self,
        path: Vec<u8>,
        is_recursive: bool,
        is_newest: bool,
    ) -> Result<(Found, Permit), Error> {
        if let Some(keys) = &self.v3_keys {
            return keys.read(&path, is_recursive, is_newest).await;
        }
        Ok((self.node.v2_get(path, is_newest).await?, Permit::default()))
    }

    /// Writes to the v3 store take their turns there.
    pub(super) async fn write_in_turn(
        &self,
        request: V2Request,
        account: Option<Account>,
    ) -> Result<Arc<Event>, Error> {
        if let Some(keys) = &self.v3_keys {
            return keys.write(request).await;
        }
        match self.node.v2_propose_in_turn(request, account.as_ref().map_or(Flow::MEMBER, Account::flow)).await? {
            Answer::Changed(event) => Ok(event),
            other => unreachable!("the tree was asked for a change and says {other:?}"),
        }
    }

    pub(super) async fn write(&self, request: V2Request) -> Result<Arc<Event>, Error> {
        self.write_in_turn(request, None).await
    }

    pub(super) async fn watch(&self, wanted: Wanted, account: Option<Account>) -> Result<Watching, Error> {
        if let Some(keys) = &self.v3_keys {
            let (index, events) = keys.watch(wanted, account).await?;
            return Ok(Watching { index, event: None, events });
        }
        let (index, event, events) = self.node.v2_watch(wanted, account).await?;
        Ok(Watching { index, event, events: events.boxed() })
    }
}
