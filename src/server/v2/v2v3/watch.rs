//! Makes events from the changes of the store. As in etcd, each watcher looks at all changes of the tree.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::ops::revision_of;
use lockstep_core::member::v2::{Action, Code, Error, Event, path};
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use lockstep_proto::mvccpb::event::EventType;
use lockstep_proto::mvccpb::{self, KeyValue};

use super::layout::Layout;
use super::{V3Keys, image, index, refused};
use crate::api::watch::{Frame, WatchStream};
use crate::auth::caller::Caller;
use crate::auth::users::Proof;
use crate::connection::limits::Account;
use crate::node::v2::{Lost, Wanted};

/// The events of one watcher. Dropping this value ends the watch.
pub(crate) type EventStream = BoxStream<'static, Result<Arc<Event>, Lost>>;

impl V3Keys {
    /// Begins a watch. Returns the tree's index, and the events from the wanted index on.
    pub(crate) async fn watch(&self, wanted: Wanted, account: Option<Account>) -> Result<(u64, EventStream), Error> {
        // 0 asks for the next change. Otherwise, a revision is by one higher than its index.
        let start_revision = if wanted.since == 0 { 0 } else { (wanted.since as i64).saturating_add(1) };
        let compacted = self.node.compact_revision();
        if start_revision != 0 && start_revision < compacted {
            let (first, since) = (index(compacted), wanted.since);
            let cause = format!("the requested history has been cleared [{first}/{since}]");
            return Err(Error::new(Code::EventIndexCleared, cause, index(self.node.revision())));
        }
        let (key, range_end) = self.layout.all();
        let create = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let requests = stream::iter([Ok(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })]);
        let frames = WatchStream::open(self.node.clone(), Caller::Client, Proof::Nothing, false, requests);
        let frames = frames.map_err(refused)?.charged_to(account);
        let mut responses = frames.map(|frame| frame.map(Frame::into_message)).boxed();
        let created = match responses.next().await {
            Some(Ok(created)) if !created.canceled => created,
            Some(Ok(canceled)) => return Err(Error::new(Code::RaftInternal, canceled.cancel_reason, 0)),
            Some(Err(status)) => return Err(refused(status)),
            None => return Err(Error::new(Code::RaftInternal, EtcdError::Stopped.message(), 0)),
        };
        let layout = self.layout.clone();
        let events = responses.flat_map(move |response| {
            let events = match response {
                Ok(response) if !response.canceled => heard(&layout, &wanted, &response),
                // A compaction has overtaken the watcher, or the member stops.
                Ok(_) | Err(_) => vec![Err(Lost)],
            };
            stream::iter(events)
        });
        Ok((index(revision_of(&created.header)), events.boxed()))
    }
}

/// The events in a response that the watcher wants.
fn heard(layout: &Layout, wanted: &Wanted, response: &WatchResponse) -> Vec<Result<Arc<Event>, Lost>> {
    let revision = |change: &mvccpb::Event| change.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    let revisions = response.events.chunk_by(|a, b| revision(a) == revision(b));
    let events = revisions.flat_map(|changes| events(layout, changes));
    let wanted = events.filter(|event| match wanted.is_recursive {
        true => path::is_within(&wanted.key, &event.key) && !path::hides(&wanted.key, &event.key),
        false => wanted.key == *event.key,
    });
    wanted.map(|event| Ok(Arc::new(event))).collect()
}

/// The events of one revision.
fn events(layout: &Layout, changes: &[mvccpb::Event]) -> Vec<Event> {
    let action = changes.iter().filter_map(|change| change.kv.as_ref()).find(|kv| kv.key == layout.action());
    let action = action.and_then(|kv| Action::ALL.into_iter().find(|action| action.name().as_bytes() == kv.value));
    let nodes = changes.iter().filter_map(|change| {
        let kv = change.kv.as_ref()?;
        let (path, is_dir) = layout.node(&kv.key)?;
        let done = if change.r#type() == EventType::Delete { Action::Delete } else { Action::Set };
        Some(event(action.unwrap_or(done), path, is_dir, kv, change.prev_kv.as_ref()))
    });
    if action.is_none() {
        // A client of the v3 API has changed these keys.
        return nodes.collect();
    }
    // As in etcd, a change has one event: that of the longest key, and of the first one if several are equally long. So
    // the directories that were created with a node are left out.
    let longer = |a: Event, b: Event| if length(&b) > length(&a) { b } else { a };
    nodes.reduce(longer).into_iter().collect()
}

/// The length of the node's key in the store, but for what all of them have in common.
fn length(event: &Event) -> usize {
    event.key.len() + usize::from(event.node.is_dir)
}

fn event(action: Action, path: &[u8], is_dir: bool, kv: &KeyValue, previous: Option<&KeyValue>) -> Event {
    let previous = previous.map(|kv| image(kv, is_dir));
    Event { action, key: path.to_vec().into(), node: image(kv, is_dir), previous, is_refresh: false }
}
