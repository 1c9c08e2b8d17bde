//! Writes to the destination.
//!
//! Each txn compares the revisions of its keys with the newest one that the mirror has seen, so that it fails if it
//! arrives late. If others have written up to that revision, the keys that the caller wants to spare are read first. A
//! user who may only write can do neither.

use std::time::Duration;

use bytes::Bytes;
use lockstep_host::client::kv;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::response_op::Response::ResponseDeleteRange;
use lockstep_proto::etcdserverpb::{Compare, RequestOp, ResponseOp, TxnRequest, TxnResponse};
use lockstep_proto::mvccpb::KeyValue;
use tokio::time::Instant;

use super::late::is_made;
use super::side::{DENIED, History, Side};
use crate::Failure;
use crate::commands::difference::{TOO_LARGE, operation, put_of, says};

/// Older txns without an answer are forgotten. Another client may write the same value, which would look like theirs.
const UNANSWERED_MAX: usize = 16;
const UNANSWERED_LIMIT: Duration = Duration::from_secs(30 * 60);

pub(super) enum Unwritten {
    /// Another client has written this key, which was to be spared.
    Conflict(KeyValue),
    Failed(Failure),
}

impl From<Failure> for Unwritten {
    fn from(failure: Failure) -> Unwritten {
        Unwritten::Failed(failure)
    }
}

impl Side {
    /// Writes the changes in one txn. A txn that is too large is split, down to the plain put that once wrote a value.
    /// After a restore, nothing is written: the comparison that follows makes up for it.
    pub(super) fn write(&self, changes: &[KeyValue], spared: &[Bytes]) -> Result<(), Unwritten> {
        let Some(last) = changes.last() else { return Ok(()) };
        let (before, failures) = (self.revision(), self.failures.get());
        let (header, made) = match self.write_guarded(changes, spared) {
            Err(Unwritten::Failed(failure)) if says(&failure, TOO_LARGE) && changes.len() > 1 => {
                return changes.chunks(changes.len().div_ceil(2)).try_for_each(|half| self.write(half, spared));
            }
            Err(Unwritten::Failed(failure)) if says(&failure, TOO_LARGE) && last.version > 0 => {
                self.check(changes, spared)?;
                let put = || self.once(&put_of(last), async |to, put| kv(to).put(put).await);
                let Some(answer) = self.unless_restored(put)? else { return Ok(()) };
                (answer.header, Some(last))
            }
            answer => {
                let Some(answer) = answer? else { return Ok(()) };
                let is_idle = |op: &ResponseOp| matches!(&op.response, Some(ResponseDeleteRange(d)) if d.deleted == 0);
                (answer.header, changes.iter().zip(&answer.responses).rfind(|(_, op)| !is_idle(op)).map(|(kv, _)| kv))
            }
        };
        self.observe(header)?;
        let revision = self.revision();
        if self.failures.get() > failures {
            let mut unanswered = self.unanswered.borrow_mut();
            unanswered.push_front((Instant::now(), changes.to_vec()));
            unanswered.truncate(UNANSWERED_MAX);
        }
        let record = |witness: &KeyValue, mod_revision| {
            self.remember(&KeyValue { mod_revision, ..witness.clone() });
            self.ledger.borrow_mut().record(changes, mod_revision);
        };
        // Attempts without an answer may have made revisions, too.
        for mod_revision in (before + 1..=revision).take((self.failures.get() - failures) as usize) {
            if self.repeat(|| self.has(&KeyValue { mod_revision, ..last.clone() })).unwrap_or(false) {
                record(last, mod_revision);
            }
        }
        made.into_iter().for_each(|made| record(made, revision));
        Ok(())
    }

    /// The txns that may still have been on their way, if a revision since the last call is not the mirror's own.
    pub(super) fn unanswered_after_others(&self) -> Vec<Vec<KeyValue>> {
        let (first, last) = (self.looked_at.replace(self.revision()) + 1, self.revision());
        let mut unanswered = self.unanswered.borrow_mut();
        unanswered.retain(|(since, _)| since.elapsed() < UNANSWERED_LIMIT);
        let have_others_written = first <= last && !self.ledger.borrow().covers(first, last);
        unanswered.iter().filter(|_| have_others_written).map(|(_, txn)| txn.clone()).collect()
    }

    /// `None` after a restore.
    fn write_guarded(&self, changes: &[KeyValue], spared: &[Bytes]) -> Result<Option<TxnResponse>, Unwritten> {
        let op = |kv: &KeyValue| RequestOp { request: Some(operation(&kv.key, (kv.version > 0).then_some(kv))) };
        loop {
            self.check(changes, spared)?;
            let guarded = changes.iter().filter(|_| !self.is_blind.get());
            let compare = guarded.map(|change| unchanged_since(change, self.revision())).collect();
            let request = TxnRequest { compare, success: changes.iter().map(op).collect(), ..Default::default() };
            match self.unless_restored(|| self.once(&request, async |to, txn| kv(to).txn(txn).await)) {
                Err(failure) if says(&failure, DENIED) && !self.is_blind.get() => self.is_blind.set(true),
                Ok(Some(answer)) if !answer.succeeded => self.observe(answer.header)?,
                answer => return Ok(answer?),
            }
        }
    }

    /// Fails if a change would destroy what another client has written to a key in `spared`, up to the revision that
    /// this side has seen.
    fn check(&self, changes: &[KeyValue], spared: &[Bytes]) -> Result<(), Unwritten> {
        if self.is_blind.get() || self.ledger.borrow().covers(0, self.revision()) {
            return Ok(());
        }
        let changes = Vec::from_iter(changes.iter().filter(|change| spared.contains(&change.key)));
        let found = match self.read_all(&Vec::from_iter(changes.iter().map(|change| change.key.clone()))) {
            Err(failure) if says(&failure, DENIED) => {
                self.is_blind.set(true);
                return Ok(());
            }
            found => found?,
        };
        let (ledger, unanswered) = (self.ledger.borrow(), self.unanswered.borrow());
        let is_late = |kv: &KeyValue| {
            unanswered.iter().flat_map(|(_, txn)| txn).any(|it| it.key == kv.key && is_made(it, Some(kv)))
        };
        let conflict = |(change, found): (&KeyValue, Option<KeyValue>)| {
            found.filter(|kv| ledger.is_foreign(kv) && !is_made(change, Some(kv)) && !is_late(kv))
        };
        changes.into_iter().zip(found).find_map(conflict).map_or(Ok(()), |kv| Err(Unwritten::Conflict(kv)))
    }

    fn unless_restored<A>(&self, attempt: impl Fn() -> Result<Option<A>, Failure>) -> Result<Option<A>, Failure> {
        self.repeat(|| if self.history.get() == History::Restored { Ok(Some(None)) } else { Ok(attempt()?.map(Some)) })
    }
}

fn unchanged_since(change: &KeyValue, revision: i64) -> Compare {
    Compare {
        key: change.key.clone(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Less.into(),
        target_union: Some(TargetUnion::ModRevision(revision + 1)),
        ..Default::default()
    }
}
