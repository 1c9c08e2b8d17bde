//! The source or the destination of a mirror: requests that outlast an outage, and the detection of a restore.
//!
//! A restored cluster uses old revisions for new changes, and may have passed its old revision when the mirror
//! reconnects. So each side remembers the last mirrored change, its *witness*, and looks for it in the history after
//! each failure. If it is not found, for whatever reason, the side is *in doubt* until the next comparison.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use lockstep_host::client::{Channel, kv};
use lockstep_proto::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest};
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use crate::client::{Client, RETRY_PAUSE, block_on, is_transient, never, stream_error};
use crate::commands::difference::{COMPACTED, FUTURE, TOO_LARGE, operation, put_of, says};
use crate::commands::snapshot::failed;
use crate::commands::widen;
use crate::{Failure, missing};

pub(super) const DENIED: &[&str] = &["permission denied"];
/// The time limit of one attempt, unless `--command-timeout` is longer.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(10);
const LOGINS_MAX: u32 = 3;
/// A larger response with several keys is dropped unread.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

pub(super) struct Side {
    pub client: Client,
    pub name: &'static str,
    pub prefix: Bytes,
    /// A deletion has version 0, as in a watch event.
    pub witness: RefCell<Option<KeyValue>>,
    pub is_in_doubt: Cell<bool>,
    /// The number of times that the connection was given up.
    pub failures: Cell<u64>,
    /// Whether requests wait for the cluster without a time limit.
    is_patient: bool,
    was_compared: Cell<bool>,
    is_verified: Cell<bool>,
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
            is_in_doubt: Cell::new(false),
            failures: Cell::new(0),
            is_patient,
            was_compared: Cell::new(false),
            is_verified: Cell::new(true),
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

    /// Writes the changes in one txn. A txn that is too large is split, down to the plain put that once wrote a value.
    pub(super) fn write(&self, changes: &[KeyValue]) -> Result<(), Failure> {
        let Some(last) = changes.last() else { return Ok(()) };
        let op = |kv: &KeyValue| RequestOp { request: Some(operation(&kv.key, (kv.version > 0).then_some(kv))) };
        let request = TxnRequest { success: changes.iter().map(op).collect(), ..Default::default() };
        let header = match self.repeat(|| self.once(&request, async |to, txn| kv(to).txn(txn).await)) {
            Err(failure) if says(&failure, TOO_LARGE) && changes.len() > 1 => {
                return changes.chunks(changes.len().div_ceil(2)).try_for_each(|half| self.write(half));
            }
            Err(failure) if says(&failure, TOO_LARGE) && last.version > 0 => {
                self.repeat(|| self.once(&put_of(last), async |to, put| kv(to).put(put).await))?.header
            }
            answer => answer?.header,
        };
        self.observe(header)?;
        self.witness.replace(Some(KeyValue { mod_revision: header.unwrap_or_default().revision, ..last.clone() }));
        Ok(())
    }

    /// A comparison relies on nothing that was mirrored before.
    pub(super) fn begin_comparison(&self) {
        self.witness.take();
        self.is_in_doubt.set(false);
        self.was_compared.set(true);
    }

    /// Gives up the connection. The next request prefers another member, and first looks for the witness.
    pub(super) fn disconnect(&self) {
        self.is_verified.set(false);
        self.failures.update(|count| count + 1);
        self.client.switch_endpoint();
        block_on(async { sleep(RETRY_PAUSE).await });
    }

    pub(super) fn deadline(&self) -> Instant {
        self.client.deadline().max(Instant::now() + if self.is_patient { ATTEMPT_LIMIT } else { Duration::ZERO })
    }

    fn repeat<A>(&self, attempt: impl Fn() -> Result<Option<A>, Failure>) -> Result<A, Failure> {
        let deadline = if self.is_patient { never() } else { self.client.deadline() };
        while Instant::now() < deadline {
            if !self.is_verified.get() {
                let is_intact = match self.has_witness() {
                    Ok(None) => continue,
                    Ok(Some(is_found)) => is_found,
                    Err(failure) if says(&failure, COMPACTED) || says(&failure, FUTURE) => false,
                    // A user who may only write has just the revisions of its writes to go by.
                    Err(failure) if says(&failure, DENIED) => true,
                    Err(failure) => return Err(failure),
                };
                self.is_in_doubt.update(|was| was || !is_intact);
                self.is_verified.set(true);
            }
            if let Some(answer) = attempt()? {
                return Ok(answer);
            }
        }
        Err(failed(format!("the {} does not answer: context deadline exceeded", self.name)))
    }

    /// `None` if the connection has failed again.
    fn has_witness(&self) -> Result<Option<bool>, Failure> {
        let read = |key: &Bytes, revision| {
            let answer = self.range_once(&RangeRequest { key: key.clone(), revision, ..Default::default() })?;
            Ok::<_, Failure>(answer.map(|mut answer| answer.kvs.pop()))
        };
        // This read shows the cluster's ID even if the witness has been compacted.
        if read(&self.all().key, 0)?.is_none() {
            return Ok(None);
        }
        let Some(KeyValue { key, value, mod_revision, version, .. }) = self.witness.borrow().clone() else {
            return Ok(Some(!self.was_compared.get()));
        };
        Ok(match read(&key, mod_revision)? {
            Some(None) if version == 0 => read(&key, mod_revision - 1)?.map(|before| before.is_some()),
            found => {
                found.map(|kv| version > 0 && kv.is_some_and(|kv| (kv.mod_revision, kv.value) == (mod_revision, value)))
            }
        })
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
    fn once<Q: Message + Clone, A, F: Future<Output = Result<Response<A>, Status>>>(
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
    fn observe(&self, header: Option<ResponseHeader>) -> Result<(), Failure> {
        let Some(now) = header else { return Ok(()) };
        let before = self.last_header.get().unwrap_or(now);
        self.is_in_doubt.update(|was| was || now.revision < before.revision || now.cluster_id != before.cluster_id);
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
