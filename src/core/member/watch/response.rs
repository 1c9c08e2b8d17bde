//! Responses on a watch stream: plain data, with events that are shared between all watchers that receive them.
//!
//! If ten thousand watchers receive a change, its events are composed once, and marshalled at most once. The header
//! of a response has only a revision here; the server adds the ids and the term.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use lockstep_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use lockstep_proto::mvccpb::Event;
use prost::Message;

use super::unread::Unread;
use crate::member::error::EtcdError;

/// One response on a stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Response {
    pub watch_id: i64,
    /// The revision in the header.
    pub revision: i64,
    pub what: What,
    /// The number of bytes by which this response counts towards the limits of unsent data. Once the response no
    /// longer waits to be sent, the caller returns this number with [`Input::Taken`](super::Input::Taken).
    pub charge: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub enum What {
    Created,
    /// No watcher was created. As in etcd, the response is marked as created and as canceled, and has the watch id
    /// -1.
    Refused(EtcdError),
    /// The client has canceled the watcher.
    Canceled,
    /// The watcher was canceled, because it needs changes from before this revision, and these are compacted.
    Compacted(i64),
    /// The watcher was canceled, because its next events cannot be read from the store. The text is for operators.
    Lost(String),
    /// A progress notification: everything up to the header's revision has been sent.
    Progress,
    Events {
        events: Arc<Events>,
        /// Whether more fragments of the same response follow.
        more: bool,
    },
}

/// The events of a response, in order. They are immutable and shared between watchers.
#[derive(Debug, Default)]
pub struct Events {
    /// A response in which only the events are set.
    message: WatchResponse,
    encoded_len: usize,
    encoded: OnceLock<Bytes>,
    /// If set, `message` is empty. Only a [`Subscriber`](super::Subscriber) that was asked to makes such events.
    unread: Option<Box<Unread>>,
}

/// For a server, which also gets events that are not in memory.
pub trait MaybeUnread {
    fn unread(&self) -> Option<&Unread>;
    fn count(&self) -> usize;
}

impl MaybeUnread for Events {
    fn unread(&self) -> Option<&Unread> {
        self.unread.as_deref()
    }

    fn count(&self) -> usize {
        self.unread().map_or(self.list().len(), |unread| unread.count)
    }
}

impl Events {
    pub fn new(mut events: Vec<Event>) -> Events {
        events.shrink_to_fit();
        let message = WatchResponse { events, ..Default::default() };
        Events { encoded_len: message.encoded_len(), message, ..Events::default() }
    }

    pub(super) fn of(unread: Unread) -> Events {
        Events { encoded_len: unread.bytes, unread: Some(Box::new(unread)), ..Events::default() }
    }

    pub fn list(&self) -> &[Event] {
        &self.message.events
    }

    /// A `WatchResponse` with these events, and with no other field set.
    pub fn message(&self) -> &WatchResponse {
        &self.message
    }

    /// The length of [`Events::message()`] when it is marshalled.
    pub fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// The memory of these events while they wait. For a small event, that is many times its length.
    pub(super) fn memory_bytes(&self) -> usize {
        // Each row is an allocation, and has a counter of references.
        const ROWS_BYTES: usize = 96;
        let unread = self.unread.as_ref().map_or(0, |_| size_of::<Unread>());
        let count = self.unread.as_ref().map_or(self.list().len(), |unread| unread.kept_count());
        size_of::<Events>() + unread + self.encoded_len + count * (size_of::<Event>() + ROWS_BYTES)
    }

    /// [`Events::message()`], marshalled once and then shared. The complete `WatchResponse` is the marshalled
    /// [`Response::without_events`], followed by these bytes.
    pub fn encoded(&self) -> &Bytes {
        self.encoded.get_or_init(|| self.message.encode_to_vec().into())
    }
}

impl PartialEq for Events {
    fn eq(&self, other: &Events) -> bool {
        self.message == other.message
    }
}

impl Response {
    /// Returns the complete message for the client. The header's revision is replaced by the revision of this
    /// response.
    pub fn to_message(&self, header: ResponseHeader) -> WatchResponse {
        let mut message = self.without_events(header);
        if let What::Events { events, .. } = &self.what {
            message.events = events.list().to_vec();
        }
        message
    }

    /// Returns the same message as [`Response::to_message`], but without the events.
    pub fn without_events(&self, header: ResponseHeader) -> WatchResponse {
        let header = Some(ResponseHeader { revision: self.revision, ..header });
        let mut message = WatchResponse { header, watch_id: self.watch_id, ..Default::default() };
        match &self.what {
            What::Created => message.created = true,
            What::Refused(error) => {
                (message.created, message.canceled) = (true, true);
                message.cancel_reason = reason(*error);
            }
            What::Canceled => message.canceled = true,
            What::Compacted(revision) => (message.canceled, message.compact_revision) = (true, *revision),
            What::Lost(reason) => {
                message.canceled = true;
                message.cancel_reason = reason.clone();
                // etcd's Go client silently drops a cancellation that reports no compaction, so this one reports a
                // compaction. That is also right for the client: it has lost a part of the history, and has to read
                // the keys again and watch from there.
                message.compact_revision = self.revision.max(1);
            }
            What::Progress => {}
            What::Events { more, .. } => message.fragment = *more,
        }
        message
    }
}

/// Why a watch was refused. etcd writes the errors of its authentication in the way in which a gRPC client prints them.
fn reason(error: EtcdError) -> String {
    use EtcdError::{AuthOldRevision, InvalidAuthToken, PermissionDenied, UserEmpty};
    match error {
        AuthOldRevision | InvalidAuthToken | PermissionDenied | UserEmpty => {
            format!("rpc error: code = {:?} desc = {error}", error.code())
        }
        _ => error.to_string(),
    }
}
