//! Carries out the plan of `undo`.
//!
//! Each key has a txn of its own, which compares its revision with that of the plan, and several of these go in one
//! request. So a request can be repeated: what it has written the first time is found to be as it should. A request
//! that is refused is split, down to the plain put that once wrote the value.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use lockstep_proto::mvccpb::KeyValue;

use super::plan::{CHANGED, LEASE_ENDED, Plan};
use super::requests::patiently;
use super::states::{Change, State, is_same};
use crate::Failure;
use crate::client::Client;
use crate::commands::difference::{TOO_LARGE, operation, put_of, says};
use crate::commands::snapshot::failed;
use crate::progress::Stages;

const OVER_QUOTA: &str = "space exceeded: tenant";
const NO_LEASE: &str = "lease not found";
const OVERWRITTEN: &str = "another client's write was overwritten";
/// Failures that concern some keys only. Others end the undo, which can be resumed.
const OF_A_KEY: &[&str] = &[OVER_QUOTA, NO_LEASE, OVERWRITTEN, "permission denied"];

/// Records the changes that fail.
pub(super) fn carry_out(client: &Client, plan: &mut Plan<'_>, stages: &mut Stages) -> Result<(), Failure> {
    let (mut open, mut left) = (plan.written(), Vec::new());
    loop {
        let mut rest = &open[..];
        while !rest.is_empty() {
            send(client, &plan.next_batch(&mut rest)?, &mut left)?;
            stages.share("writing", (open.len() - rest.len()) as u64, open.len() as u64);
        }
        // Later keys may have freed a tenant's quota for earlier ones.
        if left.iter().filter(|(_, why)| why.contains(OVER_QUOTA)).count() == open.len() {
            left.into_iter().for_each(|(position, why)| plan.fail(position, why));
            return Ok(());
        }
        open = left.extract_if(.., |(_, why)| why.contains(OVER_QUOTA)).map(|(position, _)| position).collect();
    }
}

fn send(client: &Client, batch: &[(usize, Change)], left: &mut Vec<(usize, String)>) -> Result<(), Failure> {
    let written = match batch {
        [(_, change)] => write_alone(client, change).map(|is_written| vec![is_written]),
        _ => write_together(client, batch),
    };
    match written {
        Ok(written) => {
            let missed =
                Vec::from_iter(batch.iter().zip(written).filter_map(|(it, is_written)| (!is_written).then_some(it)));
            let keys: Vec<Bytes> = missed.iter().map(|(_, change)| change.key.clone()).collect();
            for ((position, change), now) in missed.into_iter().zip(State::Cluster(client, 0).get(&keys)?) {
                if !is_same(now.as_ref(), change.old.as_ref()) {
                    left.push((*position, CHANGED.to_owned()));
                }
            }
        }
        Err(failure) if !says(&failure, TOO_LARGE) && !says(&failure, OF_A_KEY) => return Err(failure),
        Err(failure) if batch.len() == 1 => left.push((batch[0].0, reason(failure))),
        Err(_) => batch.chunks(batch.len().div_ceil(2)).try_for_each(|half| send(client, half, left))?,
    }
    Ok(())
}

fn reason(failure: Failure) -> String {
    let whose = if says(&failure, &["trying to send"]) { "this command" } else { "the server" };
    match failure {
        _ if says(&failure, &[NO_LEASE]) => LEASE_ENDED.to_owned(),
        _ if says(&failure, TOO_LARGE) => format!("it is too large for --max-request-bytes of {whose}"),
        _ => failure.message.unwrap_or_default(),
    }
}

/// For each key, whether it still had the revision of the plan.
fn write_together(client: &Client, batch: &[(usize, Change)]) -> Result<Vec<bool>, Failure> {
    let nested = |(_, change): &(usize, Change)| RequestOp {
        request: Some(Request::RequestTxn(guarded(change, write_of(change)))),
    };
    let answer =
        patiently(|| client.txn(TxnRequest { success: batch.iter().map(nested).collect(), ..Default::default() }))?;
    Ok(answer
        .responses
        .iter()
        .map(|one| matches!(&one.response, Some(Response::ResponseTxn(txn)) if txn.succeeded))
        .collect())
}

/// Whether the key still had the revision of the plan.
pub(super) fn write_alone(client: &Client, change: &Change) -> Result<bool, Failure> {
    let write = |client: &Client| match client.txn(guarded(change, write_of(change))) {
        Err(failure) if says(&failure, TOO_LARGE) => write_unguarded(client, change),
        answer => Ok(answer?.succeeded),
    };
    match patiently(|| write(client)) {
        // Members can have different limits, and their request IDs different lengths.
        Err(failure) if says(&failure, TOO_LARGE) && client.settings.endpoints.len() > 1 => {
            let mut answers = client.settings.endpoints.iter().map(|url| write(&client.at(url)));
            let is_final = |answer: &Result<bool, Failure>| answer.as_ref().err().is_none_or(|why| says(why, OF_A_KEY));
            answers.find(is_final).unwrap_or(Err(failure))
        }
        written => written,
    }
}

/// For a value so close to the server's limit that no compare fits into its request. The key is read before and after
/// instead, and a write of another client in between is put back.
fn write_unguarded(client: &Client, change: &Change) -> Result<bool, Failure> {
    let key = &change.key;
    let read = |revision| {
        patiently(|| Ok(client.range(RangeRequest { key: key.clone(), revision, ..Default::default() })?.kvs.pop()))
    };
    let is_as_planned = |kv: &Option<KeyValue>| kv.as_ref().map_or(0, |kv| kv.mod_revision) == change.mod_revision;
    if !is_as_planned(&read(0)?) {
        return Ok(false);
    }
    let revision = match &change.old {
        Some(old) => put(client, old)?,
        None => match client.delete_range(DeleteRangeRequest { key: key.clone(), ..Default::default() })? {
            answer if answer.deleted == 0 => return Ok(false),
            answer => answer.header.unwrap_or_default().revision,
        },
    };
    let replaced = read(revision - 1)?;
    if is_as_planned(&replaced) {
        return Ok(true);
    }
    let (mod_revision, lease) = change.old.as_ref().map_or((0, 0), |old| (revision, old.lease));
    let back = Change { key: key.clone(), old: replaced, mod_revision, lease, ..Change::default() };
    match patiently(|| client.txn(guarded(&back, write_of(&back)))) {
        Ok(answer) if answer.succeeded => Ok(false),
        _ => Err(failed(format!("{OVERWRITTEN}; revision {} has it", revision - 1))),
    }
}

/// Returns the revision that wrote the value. A lease that does not fit into the request is attached afterwards.
fn put(client: &Client, old: &KeyValue) -> Result<i64, Failure> {
    let send = |lease| Ok(client.put(PutRequest { lease, ..put_of(old) })?.header.unwrap_or_default().revision);
    match send(old.lease) {
        Err(failure) if says(&failure, TOO_LARGE) && old.lease != 0 => {
            let written = Change { key: old.key.clone(), mod_revision: send(0)?, ..Change::default() };
            let attach = Request::RequestPut(PutRequest { value: Bytes::new(), ignore_value: true, ..put_of(old) });
            let attached = patiently(|| client.txn(guarded(&written, attach.clone())));
            if attached.as_ref().is_err_and(|failure| says(failure, &[NO_LEASE])) {
                patiently(|| client.txn(guarded(&written, write_of(&written))))?;
            }
            attached.map(|_| written.mod_revision)
        }
        sent => sent,
    }
}

fn guarded(change: &Change, write: Request) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: change.key.clone(),
        target_union: Some(TargetUnion::ModRevision(change.mod_revision)),
        ..Default::default()
    };
    TxnRequest { compare: vec![compare], success: vec![RequestOp { request: Some(write) }], failure: Vec::new() }
}

fn write_of(change: &Change) -> Request {
    operation(&change.key, change.old.as_ref())
}
