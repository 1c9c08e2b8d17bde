//! When a recorded proposal passed each of the member's threads. The threads report batches of entries and replies;
//! this module finds the recorded proposals in them by their request ids.
//!
//! ```text
//! put
//! ├─ log         from the proposal until a majority of the members has it durably
//! │  ├─ fsync    until it is durable on this member; missing if a majority of others was faster
//! │  └─ quorum   from then on
//! └─ apply       the batch of entries with which it was applied
//! ```

use std::collections::BTreeMap;
use std::time::Instant;

use lockstep_core::member::apply::Reply;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::ids;
use lockstep_proto::raftpb::Entry;
use parking_lot::Mutex;

use super::Span;
use super::messages::Attribute;

/// The recorded proposals that wait for an answer, by request id.
#[derive(Default)]
pub(crate) struct Passages(Mutex<BTreeMap<u64, Passage>>);

/// `None`: the proposal has not got so far.
#[derive(Clone, Copy, Default)]
struct Passage {
    /// Beginning and end.
    fsync: Option<(Instant, Instant)>,
    committed: Option<Instant>,
    /// Beginning and end.
    applied: Option<(Instant, Instant)>,
}

impl Passages {
    /// The request ids of the recorded proposals in these entries.
    pub(crate) fn recorded(&self, entries: &[Entry]) -> Vec<u64> {
        let waiting = self.0.lock();
        if waiting.is_empty() {
            return Vec::new();
        }
        entries.iter().filter_map(request_id).filter(|id| waiting.contains_key(id)).collect()
    }

    /// An fsync that ends now has made these proposals durable on this member.
    pub(crate) fn synced(&self, ids: &[u64], began: Instant) {
        if !ids.is_empty() {
            let fsync = Some((began, Instant::now()));
            self.update(ids.iter().copied(), |passage| passage.fsync = fsync);
        }
    }

    pub(crate) fn committed(&self, entries: &[Entry]) {
        let now = Some(Instant::now());
        self.update(entries.iter().filter_map(request_id), |passage| passage.committed = now);
    }

    /// A batch of entries with these replies has been applied.
    pub(crate) fn applied(&self, replies: &[Reply], began: Instant) {
        let applied = Some((began, Instant::now()));
        self.update(replies.iter().map(|reply| reply.id), |passage| passage.applied = applied);
    }

    fn update(&self, ids: impl Iterator<Item = u64>, update: impl Fn(&mut Passage)) {
        let mut waiting = self.0.lock();
        // Without waiting proposals, the entries need not be decoded.
        if waiting.is_empty() {
            return;
        }
        for id in ids {
            if let Some(passage) = waiting.get_mut(&id) {
                update(passage);
            }
        }
    }
}

/// A recorded proposal that waits for its answer.
pub(crate) struct Proposal {
    span: Span,
    id: u64,
    sent: Instant,
}

impl Proposal {
    /// Must be called before the member's threads receive the proposal.
    pub(crate) fn send(mut span: Span, id: u64) -> Proposal {
        span.event("Send raft proposal", Vec::new());
        span.here.trace.tracer.passages.0.lock().insert(id, Passage::default());
        Proposal { span, id, sent: Instant::now() }
    }

    /// Records the answer. `lost` is the error of a proposal whose result is unknown.
    pub(crate) fn end(mut self, lost: Option<&EtcdError>) {
        match lost {
            None => self.span.event("Receive raft result", Vec::new()),
            Some(error) => {
                self.span.event("exception", vec![Attribute::new("exception.message", error.to_string().as_str())])
            }
        }
    }
}

impl Drop for Proposal {
    /// Adds the parts of the span. A client may have cancelled the request, or it may have timed out. Then the spans
    /// show where it got stuck: the span of that part lasts until now.
    fn drop(&mut self) {
        let now = Instant::now();
        let put = &self.span.here;
        let passage = put.trace.tracer.passages.0.lock().remove(&self.id).unwrap_or_default();
        let committed = passage.committed.unwrap_or(now);
        let log = put.add("log", self.sent, committed);
        if let Some((began, ended)) = passage.fsync.filter(|(_, ended)| *ended <= committed) {
            log.add("fsync", began, ended);
            log.add("quorum", ended, committed);
        } else if passage.committed.is_some() {
            log.add("quorum", self.sent, committed);
        }
        if let Some((began, ended)) = passage.applied {
            put.add("apply", began, ended);
        }
    }
}

fn request_id(entry: &Entry) -> Option<u64> {
    ids::of_request(entry.data())
}
