//! Carries out the plan of `undo`.
//!
//! Each key has a txn of its own, which compares its revision with that of the plan, and several of these go in one
//! request. So a request can be repeated: what it has written the first time is found to be as it should.

use std::time::{Duration, Instant};

use bytes::Bytes;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest,
};

use super::states::{Change, is_same};
use crate::Failure;
use crate::client::Client;
use crate::progress::Stages;

/// Half of etcd's default limits. A request that a server refuses as too large is split.
const BATCH_KEYS: usize = 64;
const BATCH_BYTES: usize = 768 << 10;
/// How long a request is repeated, for example during an election.
const PATIENCE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(200);

/// Returns the keys that were left alone, and why.
pub(super) fn carry_out(
    client: &Client,
    mut changes: Vec<Change>,
    stages: &mut Stages,
) -> Result<Vec<(Bytes, &'static str)>, Failure> {
    // Keys return in the order in which they were created. Kubernetes would collect an object whose owner is missing.
    changes.sort_by_key(|change| change.old.as_ref().map_or(i64::MAX, |old| old.create_revision));
    let (mut rest, mut left) = (&changes[..], Vec::new());
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |change: &&Change| {
            bytes += 3 * change.key.len() + change.old.as_ref().map_or(0, |old| old.value.len());
            bytes <= BATCH_BYTES
        };
        let batch;
        (batch, rest) = rest.split_at(rest.iter().take(BATCH_KEYS).take_while(fits).count().max(1));
        send(client, batch, &mut left)?;
        stages.share("writing", (changes.len() - rest.len()) as u64, changes.len() as u64);
    }
    Ok(left)
}

fn send(client: &Client, batch: &[Change], left: &mut Vec<(Bytes, &'static str)>) -> Result<(), Failure> {
    let request = TxnRequest { success: batch.iter().map(guarded).collect(), ..Default::default() };
    let started = Instant::now();
    let answer = loop {
        let failure = match client.txn(request.clone()) {
            Ok(answer) => break answer,
            Err(failure) => failure,
        };
        let says =
            |texts: &[&str]| texts.iter().any(|text| failure.message.as_ref().is_some_and(|said| said.contains(text)));
        if says(&["too many operations", "too large", "larger than max", "lease not found"]) && batch.len() > 1 {
            return batch.chunks(batch.len().div_ceil(2)).try_for_each(|half| send(client, half, left));
        }
        if says(&["lease not found"]) {
            left.push((batch[0].key.clone(), "its lease has ended"));
            return Ok(());
        }
        let may_pass =
            says(&["timed out", "deadline exceeded", "leader", "too many requests", "Unavailable", "stopped"]);
        if !may_pass || started.elapsed() > PATIENCE {
            return Err(failure);
        }
        std::thread::sleep(PAUSE);
    };
    let missed = batch.iter().zip(&answer.responses).filter(|(change, response)| !is_undone(change, response));
    left.extend(missed.map(|(change, _)| (change.key.clone(), "changed after the plan was made")));
    Ok(())
}

fn guarded(Change { key, old, mod_revision }: &Change) -> RequestOp {
    let op = |request| RequestOp { request: Some(request) };
    let compare = Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(*mod_revision)),
        ..Default::default()
    };
    let write = match old {
        Some(old) => Request::RequestPut(PutRequest {
            key: key.clone(),
            value: old.value.clone(),
            lease: old.lease,
            ..Default::default()
        }),
        None => Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() }),
    };
    let read = Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
    op(Request::RequestTxn(TxnRequest { compare: vec![compare], success: vec![op(write)], failure: vec![op(read)] }))
}

fn is_undone(change: &Change, response: &ResponseOp) -> bool {
    let Some(Response::ResponseTxn(txn)) = &response.response else { return false };
    match txn.responses.first().and_then(|first| first.response.as_ref()) {
        Some(Response::ResponseRange(found)) => is_same(found.kvs.first(), change.old.as_ref()),
        _ => txn.succeeded,
    }
}
