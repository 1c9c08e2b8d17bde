//! The source or the destination of a mirror: requests that outlast an outage, and the detection of a restore.
//!
//! A restored Lockstep leaps ahead, unless it was told to keep its revision. A restored etcd uses old revisions for new
//! changes, and may have passed its old revision when the mirror reconnects. So each side remembers the newest change
//! that the mirror has seen, its *witness*, and looks for it after each failure. A leap, or a history that contradicts
//! the witness, proves a restore. If the witness is compacted, or older than the revision that the mirror has reached,
//! the side is only *in doubt*.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use lockstep_host::client::{Channel, kv, maintenance};
use lockstep_proto::etcdserverpb::request_op::Request::RequestRange;
use lockstep_proto::etcdserverpb::response_op::Response::ResponseRange;
use lockstep_proto::etcdserverpb::{
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, StatusRequest, TxnRequest, TxnResponse,
};
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use super::ledger::Ledger;
use crate::client::{Client, RETRY_PAUSE, block_on, is_transient, never, stream_error};
use crate::commands::difference::{COMPACTED, FUTURE, TOO_LARGE, says};
use crate::commands::snapshot::failed;
use crate::commands::widen;
use crate::{Failure, missing};

pub(super) const DENIED: &[&str] = &["permission denied"];
/// The time limit of one attempt, unless `--command-timeout` is longer.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(10);
const LOGINS_MAX: u32 = 3;
/// A larger response with several keys is dropped unread.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Only a restore or a recovery raises the term by so much: elections would need more than a day.
const TERM_LEAP: u64 = 100_000;

/// What is known about a side's history since the last comparison began.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum History {
    Intact,
    InDoubt,
    Restored,
}

pub(super) struct Side {
    pub client: Client,
    pub name: &'static str,
    pub prefix: Bytes,
    /// A deletion has version 0, as in a watch event.
    pub witness: RefCell<Option<KeyValue>>,
    pub history: Cell<History>,
    /// The mirror relies on the history up to this revision.
    pub reached: Cell<i64>,
    /// The number of times that the connection was given up.
    pub failures: Cell<u64>,
    /// Whether requests wait for the cluster without a time limit.
    is_patient: bool,
    pub ledger: RefCell<Ledger>,
    /// Whether the user may only write.
    pub is_blind: Cell<bool>,
    /// The txns of which an attempt got no answer, and the revision up to which they were looked for.
    pub unanswered: RefCell<VecDeque<(Instant, Vec<KeyValue>)>>,
    pub looked_at: Cell<i64>,
    /// The revision at which the connection was given up, until the history has been verified.
    lost_at: Cell<Option<i64>>,
    last_header: Cell<Option<ResponseHeader>>,
    last_warning: RefCell<String>,
}

impl Side {
    pub(super) fn new(client: Client, name: &'static str, prefix: &[u8], is_patient: bool) -> Side {
        Side {
            client,
            name,
            prefix: Bytes::copy_from_slice(prefix),
            witness: RefCell::default(),
            history: Cell::new(History::Intact),
            reached: Cell::new(0),
            failures: Cell::new(0),
            is_patient,
            ledger: RefCell::default(),
            is_blind: Cell::new(false),
            unanswered: RefCell::default(),
            looked_at: Cell::new(0),
            lost_at: Cell::default(),
            last_header: Cell::default(),
            last_warning: RefCell::default(),
        }
    }

    /// A request for all mirrored keys.
    pub(super) fn all(&self) -> RangeRequest {
        let (key, range_end) = widen(&self.prefix, None, true, false);
        RangeRequest { key, range_end, ..Default::default() }
    }

    /// The header of a linearizable read. The key is within the prefix, because the user may have no other rights.
    pub(super) fn header(&self) -> Result<ResponseHeader, Failure> {
        let request = RangeRequest { key: self.all().key, count_only: true, ..Default::default() };
        Ok(self.range(request)?.header.unwrap_or_default())
    }

    pub(super) fn range(&self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        self.repeat(|| self.range_once(&request))
    }

    /// The change that gives the key `name`, below this side's prefix, a value or deletes it.
    pub(super) fn change(&self, name: &[u8], value: Option<&Bytes>) -> KeyValue {
        KeyValue {
            key: [&self.prefix[..], name].concat().into(),
            // A slice would keep its whole page in memory.
            value: value.map(|value| Bytes::copy_from_slice(value)).unwrap_or_default(),
            version: value.is_some().into(),
            ..Default::default()
        }
    }

    /// Reads the revision with an empty txn, which needs no permission. That is serializable, so it may lag.
    pub(super) fn refresh(&self) -> Result<(), Failure> {
        let header = self.txn(&TxnRequest::default())?.header;
        self.observe(header.filter(|header| header.revision > self.revision()))
    }

    /// Lets the mirror overwrite all that has been written so far.
    pub(super) fn take_over(&self, had_others: bool) -> Result<(), Failure> {
        self.refresh()?;
        self.ledger.replace(Ledger::new(self.revision(), had_others));
        Ok(())
    }

    /// The newest state of each key.
    pub(super) fn read_all(&self, keys: &[Bytes]) -> Result<Vec<Option<KeyValue>>, Failure> {
        // An empty txn is serializable.
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let get = |key| RequestOp { request: Some(RequestRange(RangeRequest { key, ..Default::default() })) };
        let answer =
            match self.txn(&TxnRequest { success: keys.iter().cloned().map(get).collect(), ..Default::default() }) {
                Err(failure) if says(&failure, TOO_LARGE) && keys.len() > 1 => {
                    let (first, second) = keys.split_at(keys.len() / 2);
                    return Ok([self.read_all(first)?, self.read_all(second)?].concat());
                }
                answer => answer?,
            };
        self.observe(answer.header)?;
        let found =
            |op: ResponseOp| if let Some(ResponseRange(mut range)) = op.response { range.kvs.pop() } else { None };
        Ok(answer.responses.into_iter().map(found).collect())
    }

    /// Keeps the newest change as the witness.
    pub(super) fn remember(&self, change: &KeyValue) {
        if change.mod_revision > self.witnessed() {
            self.witness.replace(Some(change.clone()));
        }
    }

    /// The revision of the witness, or of an empty store.
    pub(super) fn witnessed(&self) -> i64 {
        self.witness.borrow().as_ref().map_or(1, |kv| kv.mod_revision)
    }

    pub(super) fn is_intact(&self) -> bool {
        self.history.get() == History::Intact
    }

    /// Gives up the connection. The next request prefers another member, and first looks for the witness.
    pub(super) fn disconnect(&self) {
        self.lost_at.update(|at| at.or(self.last_header.get().map(|header| header.revision)));
        self.failures.update(|count| count + 1);
        self.client.switch_endpoint();
        block_on(async { sleep(RETRY_PAUSE).await });
    }

    pub(super) fn deadline(&self) -> Instant {
        self.client.deadline().max(Instant::now() + if self.is_patient { ATTEMPT_LIMIT } else { Duration::ZERO })
    }

    pub(super) fn revision(&self) -> i64 {
        self.last_header.get().unwrap_or_default().revision
    }

    fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Failure> {
        self.repeat(|| self.once(request, async |to, txn| kv(to).txn(txn).await))
    }

    pub(super) fn repeat<A>(&self, attempt: impl Fn() -> Result<Option<A>, Failure>) -> Result<A, Failure> {
        let deadline = if self.is_patient { never() } else { self.client.deadline() };
        while Instant::now() < deadline {
            if let Some(lost_at) = self.lost_at.get() {
                let history = match self.verify(lost_at) {
                    Ok(None) => continue,
                    Ok(Some(history)) => history,
                    Err(failure) if says(&failure, FUTURE) => History::Restored,
                    // A user who may only write has just the revisions of its writes to go by.
                    Err(failure) if says(&failure, DENIED) => History::Intact,
                    Err(failure) => return Err(failure),
                };
                self.history.update(|was| was.max(history));
                self.lost_at.take();
            }
            if let Some(answer) = attempt()? {
                return Ok(answer);
            }
        }
        Err(failed(format!("the {} does not answer: context deadline exceeded", self.name)))
    }

    /// `None` if the connection has failed again.
    fn verify(&self, lost_at: i64) -> Result<Option<History>, Failure> {
        let witness = self.witness.borrow().clone();
        let key = witness.as_ref().map_or(self.all().key, |kv| kv.key.clone());
        let Some(newest) = self.read(&key, 0)? else { return Ok(None) };
        // A log entry makes at most one revision, so only a restore adds twice as many as the log has.
        match self.once(&StatusRequest {}, async |to, status| maintenance(to).status(status).await) {
            Ok(None) => return Ok(None),
            Ok(Some(status)) if (1..(self.revision() - lost_at) / 2).contains(&(status.raft_index as i64)) => {
                return Ok(Some(History::Restored));
            }
            // Not every user may ask for the status.
            _ => {}
        }
        let is_found = match (witness, newest) {
            (None, _) => Some(true),
            (Some(witness), Some(kv)) if kv.mod_revision <= witness.mod_revision => Some(is_same(&witness, &kv)),
            (Some(witness), _) => match self.has(&witness) {
                Err(failure) if says(&failure, COMPACTED) => return Ok(Some(History::InDoubt)),
                answer => answer?,
            },
        };
        let at_best = if self.witnessed() < self.reached.get() { History::InDoubt } else { History::Intact };
        Ok(is_found.map(|is_found| if is_found { at_best } else { History::Restored }))
    }

    /// Whether the history has this change. `None` if the connection has failed.
    pub(super) fn has(&self, change: &KeyValue) -> Result<Option<bool>, Failure> {
        Ok(match self.read(&change.key, change.mod_revision)? {
            Some(None) if change.version == 0 => {
                self.read(&change.key, change.mod_revision - 1)?.map(|kv| kv.is_some())
            }
            found => found.map(|kv| kv.is_some_and(|kv| is_same(change, &kv))),
        })
    }

    fn read(&self, key: &Bytes, revision: i64) -> Result<Option<Option<KeyValue>>, Failure> {
        let answer = self.range_once(&RangeRequest { key: key.clone(), revision, ..Default::default() })?;
        Ok(answer.map(|mut answer| answer.kvs.pop()))
    }

    fn range_once(&self, request: &RangeRequest) -> Result<Option<RangeResponse>, Failure> {
        let answer = self.once(request, async |mut channel: Channel, request: RangeRequest| {
            if request.limit > 1 {
                channel.receive_bytes_max = channel.receive_bytes_max.min(RESPONSE_BYTES_MAX);
            }
            kv(channel).range(request).await
        })?;
        self.observe(answer.as_ref().and_then(|answer| answer.header))?;
        Ok(answer)
    }

    /// `None` if the request may pass later. The client's own retries would hide that it has reconnected.
    pub(super) fn once<Q: Message + Clone, A, F: Future<Output = Result<Response<A>, Status>>>(
        &self,
        request: &Q,
        send: impl Fn(Channel, Q) -> F,
    ) -> Result<Option<A>, Failure> {
        let answer = block_on(async {
            let mut logins = 0..LOGINS_MAX;
            loop {
                match self.client.attempt_on(self.deadline(), request.clone(), &send, &mut None).await {
                    Err(status) if logins.next().is_some() => self.client.log_in_again(status).await?,
                    answer => return answer,
                }
            }
        });
        let warned = self.last_warning.take();
        match answer {
            Err(status) if is_transient(&status) => {
                let warning = format!("waiting for the {}: {}", self.name, stream_error(&status));
                if warning != warned {
                    missing::warn(&warning);
                }
                self.last_warning.replace(warning);
                self.disconnect();
                Ok(None)
            }
            answer => answer.map(Some).map_err(|status| failed(stream_error(&status))),
        }
    }

    /// All requests are linearizable, so only a restore lowers the revision.
    pub(super) fn observe(&self, header: Option<ResponseHeader>) -> Result<(), Failure> {
        let Some(now) = header else { return Ok(()) };
        let before = self.last_header.get().unwrap_or(now);
        let has_leapt = before.raft_term > 0 && now.raft_term.saturating_sub(before.raft_term) > TERM_LEAP;
        if has_leapt || now.revision < before.revision || now.cluster_id != before.cluster_id {
            self.history.set(History::Restored);
        }
        if now.cluster_id == before.cluster_id {
            self.last_header.set(header);
            return Ok(());
        }
        Err(failed(format!(
            "the {} was restored or replaced: its cluster ID has changed from {:x} to {:x}. If it is the right \
             cluster, start the mirror again without --rev",
            self.name, before.cluster_id, now.cluster_id
        )))
    }
}

/// Of its own puts, the mirror knows neither the version nor the create revision.
fn is_same(change: &KeyValue, found: &KeyValue) -> bool {
    let is_own_put = change.version > 0 && change.create_revision == 0;
    change == found || is_own_put && (change.mod_revision, &change.value) == (found.mod_revision, &found.value)
}
