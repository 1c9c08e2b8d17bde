//! The rights of a watch stream's user. Unlike in etcd, a stream ends as soon as its login ends, or its user
//! may no longer read all that it watches.

use std::collections::{BTreeMap, VecDeque};

use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};

use super::{Auth, Identity};
use crate::member::error::EtcdError;
use crate::member::watch::{Response, What};

/// The keys of a stream's watches, as far as they were checked.
#[derive(Default)]
pub struct WatchedKeys {
    /// One item for each request to create a watch that has no response yet. `None` if its keys need no check.
    requested: VecDeque<Option<Keys>>,
    /// The keys of the watches, by watch id. Empty if the stream has no user.
    watched: BTreeMap<i64, Keys>,
}

/// A watch that its user may no longer have.
pub struct Denied {
    /// A request for the same keys.
    pub request: WatchRequest,
    pub error: EtcdError,
}

struct Keys {
    key: Vec<u8>,
    range_end: Vec<u8>,
}

impl WatchedKeys {
    /// Checks a request as it was received: the range end `\0` means all keys from the first one on.
    pub fn permit(&mut self, auth: &Auth, by: Identity<'_>, request: &WatchRequest) -> Result<(), EtcdError> {
        let Some(RequestUnion::CreateRequest(create)) = &request.request_union else { return Ok(()) };
        // etcd refuses a negative revision first. A stream without a user ends when authentication is enabled.
        if create.start_revision < 0 || (by.user.is_empty() && !auth.is_enabled()) {
            self.requested.push_back(None);
            return Ok(());
        }
        let keys = Keys::of(create);
        let checked = auth.may_read(by, &keys.key, &keys.range_end);
        self.requested.push_back(checked.is_ok().then_some(keys));
        checked
    }

    /// Must be called with each response.
    pub fn follow(&mut self, response: &Response) {
        match &response.what {
            What::Created => {
                if let Some(keys) = self.requested.pop_front().flatten() {
                    self.watched.insert(response.watch_id, keys);
                }
            }
            What::Refused(_) => drop(self.requested.pop_front()),
            What::Canceled | What::Compacted(_) | What::Lost(_) => drop(self.watched.remove(&response.watch_id)),
            What::Progress | What::Events { .. } => {}
        }
    }

    /// Checks all watches again. Must be called when users or roles have changed.
    pub fn check(&self, auth: &Auth, by: Identity<'_>) -> Result<(), Denied> {
        if !auth.is_enabled() {
            return Ok(());
        }
        // A stream that was opened before authentication was enabled has no user.
        if by.is_nobody() {
            return Err(Denied { request: WatchRequest::default(), error: EtcdError::UserEmpty });
        }
        let has_ended = auth.has_ended_login(by);
        let by = Identity { revision: auth.revision(), ..by };
        let mut keys = self.watched.values().chain(self.requested.iter().flatten());
        keys.try_for_each(|keys| {
            let permitted = auth.may_read(by, &keys.key, &keys.range_end);
            permitted.map_err(|error| Denied { request: keys.request(), error })
        })?;
        let ended = Denied { request: WatchRequest::default(), error: EtcdError::InvalidAuthToken };
        if has_ended { Err(ended) } else { Ok(()) }
    }
}

impl Keys {
    fn of(create: &WatchCreateRequest) -> Keys {
        let key = if create.key.is_empty() { vec![0] } else { create.key.clone() };
        let range_end = match create.range_end.as_slice() {
            [0] if mutation!(WatchEndRewritten) => Vec::new(),
            end => end.to_vec(),
        };
        Keys { key, range_end }
    }

    /// A request to watch these keys.
    fn request(&self) -> WatchRequest {
        let (key, range_end) = (self.key.clone(), self.range_end.clone());
        let create = WatchCreateRequest { key, range_end, ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    }
}
