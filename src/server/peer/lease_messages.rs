//! Questions about leases between Lockstep members. They travel like Raft's messages, also on a detour, so keep-alives
//! work whenever Raft does. A separate connection can fail unnoticed: it needs DNS, and may lead to an old address.
//!
//! Like an envelope of the relay, such a message is a `MsgUnreachable` with its kind in `reject_hint`. Only a peer that
//! has sent [`X_LEASES`] is asked.
//!
//! | field | question | answer |
//! | --- | --- | --- |
//! | `index` | a number | the same number |
//! | `log_term` | the lease | the remaining or new TTL |
//! | `commit` | | the granted TTL |

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use http::{HeaderMap, HeaderName};
use lockstep_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use lockstep_proto::raftpb::{Message, MessageType};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::lease::{self, LeaseAnswer, LeaseQuestion, SILENCE_LIMIT};
use super::stand_in;
use super::{Shared, Transport};

pub(super) const X_LEASES: HeaderName = HeaderName::from_static("x-lockstep-leases");
/// So many questions to a peer may be open. They must not fill a stream's queue.
const OPEN_QUESTIONS: usize = 512;

const RENEW: u64 = 16;
const TIME_TO_LIVE: u64 = 17;
const FOUND: u64 = 18;
const NOT_FOUND: u64 = 19;
const UNABLE: u64 = 20;

/// The questions between this member and one peer.
pub(super) struct Questions {
    are_known: AtomicBool,
    /// It begins at random, because a relay can deliver the answer to a former process.
    next_number: AtomicU64,
    open: Mutex<BTreeMap<u64, oneshot::Sender<Message>>>,
    asking: Semaphore,
    answering: Arc<Semaphore>,
}

struct CloseOnDrop<'a>(&'a Questions, u64);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.open.lock().remove(&self.1);
    }
}

impl Questions {
    pub(super) fn new() -> Questions {
        Questions {
            are_known: AtomicBool::new(false),
            next_number: AtomicU64::new(RandomState::new().hash_one(())),
            open: Mutex::default(),
            asking: Semaphore::new(OPEN_QUESTIONS),
            answering: Arc::new(Semaphore::new(2 * OPEN_QUESTIONS)),
        }
    }

    /// The peer has opened a stream with these headers.
    pub(super) fn connected(&self, headers: &HeaderMap) {
        self.are_known.store(headers.contains_key(X_LEASES), Ordering::Relaxed);
    }

    /// Questions or answers may have been lost with a stream.
    pub(super) fn disconnected(&self) {
        self.open.lock().clear();
    }
}

impl Transport {
    /// Returns `None` if the leader must be asked by HTTP: it does not know these messages, or has not answered.
    pub(crate) async fn ask_about_lease(&self, leader: u64, question: LeaseQuestion) -> Option<LeaseAnswer> {
        if let Some(answer) = stand_in::ask(leader, stand_in::Question::Lease(question), SILENCE_LIMIT) {
            return Some(Box::pin(answer).await.unwrap_or(LeaseAnswer::NotReady));
        }
        let (kind, id) = match question {
            LeaseQuestion::Renew { id } => (RENEW, id),
            // A long list of keys would delay the heartbeats.
            LeaseQuestion::TimeToLive(request) if request.keys => return None,
            LeaseQuestion::TimeToLive(request) => (TIME_TO_LIVE, request.id),
        };
        let peer = self.shared.peer(leader).filter(|peer| peer.questions.are_known.load(Ordering::Relaxed))?;
        let questions = &peer.questions;
        let _permit = questions.asking.acquire().await.ok()?;
        let number = questions.next_number.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        questions.open.lock().insert(number, sender);
        let _open = CloseOnDrop(questions, number);
        send(&self.shared, leader, number, (kind, id, 0));
        let Ok(answer) = timeout(SILENCE_LIMIT, answer).await.ok()? else { return Some(LeaseAnswer::NotReady) };
        let (ttl, granted_ttl) = (answer.log_term() as i64, answer.commit() as i64);
        Some(match answer.reject_hint() {
            FOUND if kind == RENEW => LeaseAnswer::Renewed { ttl_s: ttl },
            FOUND => LeaseAnswer::TimeToLive(LeaseTimeToLiveResponse { id, ttl, granted_ttl, ..Default::default() }),
            NOT_FOUND => LeaseAnswer::NotFound,
            _ => LeaseAnswer::NotReady,
        })
    }
}

pub(super) fn is_one(message: &Message) -> bool {
    message.r#type == Some(MessageType::MsgUnreachable as i32) && (RENEW..=UNABLE).contains(&message.reject_hint())
}

pub(super) fn is_question(message: &Message) -> bool {
    is_one(message) && message.reject_hint() < FOUND
}

/// Handles a question or an answer that has passed the transport's checks.
pub(super) fn receive(shared: &Arc<Shared>, message: Message) {
    let Some(peer) = shared.peer(message.from()) else { return };
    let (number, id) = (message.index(), message.log_term() as i64);
    let question = match message.reject_hint() {
        RENEW => LeaseQuestion::Renew { id },
        TIME_TO_LIVE => LeaseQuestion::TimeToLive(LeaseTimeToLiveRequest { id, keys: false }),
        _ => {
            if let Some(waiter) = peer.questions.open.lock().remove(&number) {
                let _ = waiter.send(message);
            }
            return;
        }
    };
    let Ok(permit) = peer.questions.answering.clone().try_acquire_owned() else { return };
    let shared = shared.clone();
    tokio::spawn(async move {
        let answer = match lease::answer(&shared, question).await {
            LeaseAnswer::Renewed { ttl_s } => (FOUND, ttl_s, 0),
            LeaseAnswer::TimeToLive(found) => (FOUND, found.ttl, found.granted_ttl),
            LeaseAnswer::NotFound => (NOT_FOUND, 0, 0),
            LeaseAnswer::NotPrimary | LeaseAnswer::NotReady => (UNABLE, 0, 0),
        };
        send(&shared, peer.id(), number, answer);
        drop(permit);
    });
}

fn send(shared: &Shared, to: u64, number: u64, (kind, log_term, commit): (u64, i64, i64)) {
    shared.send(vec![Message {
        r#type: Some(MessageType::MsgUnreachable as i32),
        from: Some(shared.identity.member_id),
        to: Some(to),
        index: Some(number),
        reject_hint: Some(kind),
        log_term: Some(log_term as u64),
        commit: Some(commit as u64),
        ..Message::default()
    }]);
}
