//! The operations of a scenario's clients, as gRPC calls.

use std::rc::Rc;
use std::time::Duration;

use lockstep_core::member::apply::Response;
use lockstep_proto::etcdserverpb::{
    InternalRaftRequest as Write, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, RangeResponse,
};
use lockstep_sim::history::{Operation, Outcome};
use lockstep_sim::ops::{LeaseOp, OpAnswer};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::grpc::USER;
use crate::lab::{Lab, POLL};
use crate::watch;

const SENT: Outcome = Outcome::Answer { revision: 0, answer: OpAnswer::Sent };

/// Sends an operation as soon as its client is free, and records it.
pub(crate) async fn ask(lab: Rc<Lab>, client: u64, member: u64, operation: Operation) {
    let turns = lab.clients.borrow_mut().entry(client).or_default().clone();
    let _turn = turns.lock().await;
    let span = lab.record().asked(client, member, &operation);
    let outcome = reach(&lab, member, send(&lab, client, member, &operation)).await.unwrap_or_else(|status| {
        let text = status.message().to_owned();
        match status.code() {
            Code::InvalidArgument | Code::NotFound | Code::OutOfRange => Outcome::Refused { error: text },
            Code::FailedPrecondition | Code::PermissionDenied | Code::Unauthenticated => {
                Outcome::Refused { error: text }
            }
            _ => Outcome::Unknown { why: text },
        }
    });
    lab.record().answered(span, outcome);
}

/// Applies the clients' timeout, and `cut-clients`.
async fn reach<T>(lab: &Lab, member: u64, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let is_cut = || lab.member(member).client_cuts.get() > 0;
    let call = async {
        let answer = if is_cut() { std::future::pending().await } else { call.await };
        if is_cut() { Err(Status::unavailable("connection lost")) } else { answer }
    };
    let answer = timeout(Duration::from_millis(lab.knobs.request_timeout_ms), call).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")))
}

async fn send(lab: &Rc<Lab>, client: u64, member: u64, operation: &Operation) -> Result<Outcome, Status> {
    let by = (member, USER);
    match *operation {
        Operation::Get { ref key, serializable } => read(lab, member, key, "", serializable).await,
        Operation::Range { ref key, ref end, serializable } => read(lab, member, key, end, serializable).await,
        Operation::Watch(ref ask) => {
            watch::ask(lab, member, ask);
            Ok(SENT)
        }
        Operation::Lease(LeaseOp::Keep { lease, every_us }) => {
            let task = tokio::task::spawn_local(keep(lab.clone(), client, member, lease, every_us));
            lab.keepers.borrow_mut().insert(lease, task).inspect(|former| former.abort());
            Ok(SENT)
        }
        Operation::Lease(LeaseOp::Leave { lease }) => {
            lab.keepers.borrow_mut().remove(&lease).inspect(|task| task.abort());
            Ok(SENT)
        }
        Operation::Lease(LeaseOp::Left { lease }) => {
            let request = LeaseTimeToLiveRequest { id: lease, keys: false };
            let left: LeaseTimeToLiveResponse = lab.call(by, "Lease/LeaseTimeToLive", request).await?;
            Ok(Outcome::Answer { revision: 0, answer: OpAnswer::Left { ttl_s: left.ttl } })
        }
        _ => Ok(operation.outcome(&Ok(match operation.request().unwrap_or_default() {
            Write { put: Some(put), .. } => Response::Put(lab.call(by, "KV/Put", put).await?),
            Write { txn: Some(txn), .. } => Response::Txn(lab.call(by, "KV/Txn", txn).await?),
            Write { delete_range: Some(keys), .. } => {
                Response::DeleteRange(lab.call(by, "KV/DeleteRange", keys).await?)
            }
            Write { lease_grant: Some(lease), .. } => {
                Response::LeaseGrant(lab.call(by, "Lease/LeaseGrant", lease).await?)
            }
            Write { lease_revoke: Some(lease), .. } => {
                Response::LeaseRevoke(lab.call(by, "Lease/LeaseRevoke", lease).await?)
            }
            Write { compaction: Some(compaction), .. } => {
                // The checkers need each revision, so none is compacted before a witness has it.
                while lab.record().witnessed() < compaction.revision {
                    sleep(POLL).await;
                }
                Response::Compaction(lab.call((member, "root"), "KV/Compact", compaction).await?)
            }
            _ => unreachable!("{operation} is refused before the run"),
        }))),
    }
}

async fn read(lab: &Lab, member: u64, key: &str, end: &str, serializable: bool) -> Result<Outcome, Status> {
    let request = RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        serializable,
        ..Default::default()
    };
    let RangeResponse { header, kvs, .. } = lab.call((member, USER), "KV/Range", request).await?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let absent = (end.is_empty() && kvs.is_empty()).then(|| ((key.to_owned(), None), 0));
    let (found, versions) =
        kvs.iter().map(|kv| ((text(&kv.key), Some(text(&kv.value))), kv.version)).chain(absent).unzip();
    Ok(Outcome::Read { revision: header.unwrap_or_default().revision, found, versions })
}

/// Renews a lease until it is gone, at the next member whenever one does not answer.
async fn keep(lab: Rc<Lab>, client: u64, mut member: u64, lease: i64, every_us: u64) {
    loop {
        let (sent_us, pause) = (lab.record().now_us(), sleep(Duration::from_micros(every_us)));
        let call = lab.call((member, USER), "Lease/LeaseKeepAlive", LeaseKeepAliveRequest { id: lease });
        let Ok(LeaseKeepAliveResponse { ttl, .. }) = reach(&lab, member, call).await else {
            member = lab.next_voter(member);
            sleep(POLL).await;
            continue;
        };
        lab.record().renewed(member, lease, sent_us, ttl);
        if ttl <= 0 {
            return lab.record().director.works().for_each(|work| work.lost(client, lease));
        }
        pause.await;
    }
}
