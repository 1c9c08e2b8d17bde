//! What a member's services do around a call: they know tokens, check the request, and read the rows of its answer.
//! Each decision is made by the function of the core that the server calls.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::kv::KvError;
use lockstep_core::member::apply::outline::{ChunkSource, Outline, Rows};
use lockstep_core::member::apply::{Deferred, Response, alarm, range, txn};
use lockstep_core::member::auth::{Auth, Identity};
use lockstep_core::member::driver::ToBackend;
use lockstep_core::member::driver::admission::{self, Demand};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::work;
use lockstep_core::member::jobs::defrag::TURN_LEASE;
use lockstep_core::member::jobs::quota::Usage;
use lockstep_core::member::jobs::routine::Facts;
use lockstep_core::member::membership::Membership;
use lockstep_core::member::tenants::{Pace, Tenant, Tenants};
use lockstep_core::member::{check, portable};
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{Size, View};
use lockstep_core::ports::clock::Instant;
use lockstep_core::tunable::Tunable;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, RangeResponse, RequestHeader, ResponseHeader, TxnRequest};
use lockstep_proto::raftpb::Entry;
use prost::Message;

use super::{Process, SimMember};

/// `--max-txn-ops`, `--max-txn-compared-keys` and `--max-txn-compared-bytes`.
pub(crate) const TXN_OPS: Tunable = Tunable::new(128, 6);
pub(crate) const COMPARED_KEYS: Tunable = Tunable::new(100_000, 3);
pub(crate) const COMPARED_BYTES: Tunable = Tunable::new(64 << 20, 3_200);

/// The name and the user of each simple token, by its index.
pub(crate) type Tokens = BTreeMap<u64, (String, String)>;

/// What a member has in memory, beside its keys, when it has applied the entry `index`.
pub struct Memory {
    pub(crate) index: u64,
    pub(crate) now: Instant,
    pub(crate) auth: Arc<Auth>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) tenants: Arc<Tenants>,
    /// Whether all large deletions are certainly carried out.
    pub(crate) is_swept: bool,
    /// The same for compactions.
    pub(crate) is_compacted: bool,
    /// What the rates of its tenant make of the call that arrives.
    pub(crate) pace: Pace,
}

/// An answer whose rows are still to be read.
pub(crate) enum Unread {
    /// A read that has only its view so far.
    Whole,
    Deferred(Box<Deferred>),
    /// The rows are selected. The response says of which kind the answer is.
    Chunked(Outline, Box<Response>),
    Failed(KvError),
}

impl SimMember {
    pub(crate) fn memory(&self) -> Option<Memory> {
        let process = self.process.as_ref()?;
        Some(Memory {
            index: process.view.applied_index(),
            now: self.now,
            auth: process.auth.clone(),
            tokens: process.turns.tokens.clone(),
            tenants: process.turns.tenants.clone(),
            is_swept: process.is_swept(),
            is_compacted: process.is_swept() && !process.apply.compacts(),
            pace: Pace::default(),
        })
    }

    pub(crate) fn job_facts(&self, now: Instant) -> Option<Facts> {
        let process = self.process.as_ref()?;
        Some(Facts {
            now,
            leads: process.status().leader == self.id,
            usage: Usage::of(&process.view),
            alarms: process.alarms[..].into(),
            tenants: process.turns.tenants.clone(),
            membership: process.apply.applier().membership().clone(),
            lags: self.standing()?.lag.is_some(),
            is_disk_full: false,
            turn_ttl_s: process.keeping.keeper.granted_ttl_s(TURN_LEASE),
        })
    }

    /// Charges a request to the rates of its tenant. The wait is checked, but takes no time.
    pub(crate) fn pace(&self, request: &InternalRaftRequest) -> Option<Pace> {
        let tenant = self.process.as_ref()?.tenant_of(request)?;
        Demand::of(Command::of(request)).accesses.iter().map(|access| tenant.pace(*access, self.now)).max()
    }

    /// Checks a request, which has its header, and prepares a write for the log.
    pub(crate) fn admit(&self, request: &mut InternalRaftRequest) -> Result<(), EtcdError> {
        let process = self.process.as_ref().ok_or(EtcdError::Stopped)?;
        request.range.iter().try_for_each(check::range)?;
        request.put.iter().try_for_each(check::put)?;
        request.delete_range.iter().try_for_each(check::delete_range)?;
        request.txn.iter().try_for_each(|txn| check::txn(txn, TXN_OPS.get()))?;
        process.auth.may_propose(request.header.as_ref().map(identity).unwrap_or_default(), request)?;
        let command = Command::of(request).expect("a known request");
        let compared = Size { keys: COMPARED_KEYS.get_u64(), bytes: COMPARED_BYTES.get_u64() };
        let (view, limits) = (&process.view, work::Limits { compared, ..work::Limits::DEFAULT });
        work::of_answer(view, command, limits).map_err(|_| EtcdError::TooManyOps)?;
        if !request.txn.as_ref().is_some_and(txn::is_readonly) {
            work::check_applied(view, command, limits, 0).map_err(|_| EtcdError::TooManyOps)?;
        }
        portable::prepare(request, process).map(drop)
    }
}

impl Process {
    pub(super) fn tenant_of(&self, request: &InternalRaftRequest) -> Option<&Arc<Tenant>> {
        let by = request.header.as_ref().map(identity).unwrap_or_default();
        admission::tenant_of(&self.turns.tenants, by.user, Command::of(request), |key, writes| {
            if writes { self.auth.may_write(by, key, b"") } else { self.auth.may_read(by, key, b"") }.is_ok()
        })
    }

    /// A sweep always has its next step in the queue of apply, unless the installation of a snapshot holds it back.
    pub(super) fn is_swept(&self) -> bool {
        self.to_apply.due == 0 && !self.to_backend.iter().any(|message| matches!(message, ToBackend::Install(_)))
    }

    /// The deliberate bug `ranges-only-at-proposer`. It is here because only the services know which clients wait.
    pub(super) fn drop_needless_ranges(&self, entry: &mut Entry) {
        fn strip(txn: &mut TxnRequest) {
            for branch in [&mut txn.success, &mut txn.failure] {
                branch.retain_mut(|operation| {
                    if let Some(Request::RequestTxn(nested)) = &mut operation.request {
                        strip(nested);
                    }
                    !matches!(operation.request, Some(Request::RequestRange(_)))
                });
            }
        }
        if let Ok(mut request) = InternalRaftRequest::decode(entry.data())
            && request.header.as_ref().is_some_and(|header| !self.requests.contains(&header.id))
            && let Some(txn) = &mut request.txn
        {
            strip(txn);
            entry.data = Some(request.encode_to_vec().into());
        }
    }
}

impl portable::Proposer for Process {
    fn alarm_refusal(&self, command: Command<'_>) -> Option<EtcdError> {
        alarm::refusal(&self.alarms, command)
    }

    fn members(&self) -> Arc<Membership> {
        self.apply.applier().membership().clone()
    }

    fn has_users(&self) -> bool {
        self.auth.is_enabled()
    }

    fn after_skipped(&self, rev: i64) -> i64 {
        self.view.after_skipped(rev)
    }
}

impl Unread {
    /// Selects the rows for a get or a read-only txn.
    pub(crate) fn select(command: Command<'_>, view: &Arc<View>) -> Result<Unread, KvError> {
        let request = match command {
            Command::Txn(request) => return Unread::outline(&txn::txn_deferred(view, request)?.0),
            Command::Range(request) => request,
            _ => unreachable!("{command:?} is no read"),
        };
        let range::Selection { revisions, more, count, rev } = range::select(view, request)?;
        let header = Some(ResponseHeader { revision: rev, ..Default::default() });
        let tail = RangeResponse { header, more, count, kvs: Vec::new() };
        let outline = Outline::of_range(view, Rows::of_range(request.clone(), revisions), &tail)?;
        Ok(Unread::Chunked(outline, Box::new(Response::Range(tail))))
    }

    pub(crate) fn outline(deferred: &Deferred) -> Result<Unread, KvError> {
        Ok(Unread::Chunked(Outline::of_deferred(deferred, |header| header)?, Box::new(deferred.without_rows().clone())))
    }

    /// A server holds no view for long, so chunks after the first come from `later`, if there is one. The client of an
    /// answer that a compaction has broken off asks again.
    pub(crate) fn read(self, command: Command<'_>, view: &View, later: Option<&View>) -> Result<Response, KvError> {
        let (mut outline, kind) = match (self, command) {
            (Unread::Whole, Command::Range(request)) => {
                let found = range::short(view, request, usize::MAX)?.expect("there is no limit");
                let bytes = found.kvs.iter().map(|kv| (kv.key.len() + kv.value.len()) as u64).sum();
                let most = work::of_answer(view, command, work::Limits::DEFAULT).expect("a simulated store is small");
                assert!(most.keys >= found.kvs.len() as u64 && most.bytes >= bytes, "an answer exceeds its estimate");
                return Ok(Response::Range(found));
            }
            (Unread::Whole, Command::Txn(request)) => return txn::txn_readonly(view, request).map(Response::Txn),
            (Unread::Whole, _) => unreachable!("{command:?} is no read"),
            (Unread::Deferred(deferred), _) => return Ok(deferred.read()?),
            (Unread::Failed(error), _) => return Err(error),
            (Unread::Chunked(outline, kind), _) => (outline, kind),
        };
        let mut body = Vec::new();
        loop {
            let renewed = later.filter(|_| !body.is_empty());
            let view = renewed.unwrap_or(view);
            let mut chunk = Vec::new();
            let gathered = outline.next_rows().and_then(|rows| Some(rows.gather(view, rows.wanted_bytes()?, drop)));
            let is_last = match gathered.unwrap_or(Ok(())).and_then(|()| outline.fill(view, &mut chunk)) {
                Err(_) if renewed.is_some_and(|view| view.compact_rev() > 0) => return Err(KvError::Overtaken),
                filled => filled?,
            };
            body.append(&mut chunk);
            if is_last {
                break;
            }
        }
        assert_eq!(body.len() as u64, outline.encoded_bytes(), "an answer has the length that it announces");
        let body = Bytes::from(body);
        let decoded = match *kind {
            Response::Range(_) => Message::decode(body).map(Response::Range),
            Response::Put(_) => Message::decode(body).map(Response::Put),
            Response::DeleteRange(_) => Message::decode(body).map(Response::DeleteRange),
            _ => Message::decode(body).map(Response::Txn),
        };
        Ok(decoded.expect("the chunks of an answer are a message"))
    }
}

pub(crate) fn identity(header: &RequestHeader) -> Identity<'_> {
    Identity { user: &header.username, revision: header.auth_revision }
}
