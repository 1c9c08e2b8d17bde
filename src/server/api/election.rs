//! `v3electionpb.Election`: the client that owns the oldest key under an election's name is the leader. The value
//! of this key is what the leader has proclaimed.

use bytes::Bytes;
use futures_util::StreamExt;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::ops::revision_of;
use lockstep_core::member::queue::{Goal, NOT_LEADER, Place, leave, oldest, prefix_of, proclaim};
use lockstep_core::mvcc::read::prefix_end;
use lockstep_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use lockstep_proto::mvccpb::event::EventType;
use lockstep_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse, election_server,
};
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::queue::{Answers, Queues, Session, without_code};
use super::{status, too_many_requests, unsized_answer};
use crate::auth::caller::Source;
use crate::connection::limits::WatchMemory;
use crate::environment;

/// An answer that waits for its observer, with its memory.
type Waiting = Result<(LeaderResponse, Option<WatchMemory>), Status>;

pub(super) struct Election {
    pub queues: Queues,
}

#[tonic::async_trait]
impl election_server::Election for Election {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        let session = self.queues.admit(&request).await?;
        run_for_leader(&session, request.into_inner()).await.map(Response::new).map_err(without_code)
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        let session = self.queues.admit(&request).await?;
        let request = request.into_inner();
        let leader = request.leader.ok_or_else(missing_leader)?;
        let txn = proclaim(leader.key.into(), leader.rev, leader.lease, request.value.into());
        let updated = session.txn(txn).await.map_err(without_code)?;
        if !updated.succeeded {
            return Err(Status::unknown(NOT_LEADER));
        }
        Ok(Response::new(ProclaimResponse { header: updated.header }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        let session = self.queues.admit(&request).await?;
        let _turn = unsized_answer(&self.queues.node, request.account()).await.map_err(without_code)?;
        let prefix = prefix_of(&request.get_ref().name);
        let response = session.get(oldest(&prefix)).await.map_err(without_code)?;
        match response.kvs.into_iter().next() {
            Some(kv) => Ok(Response::new(LeaderResponse { header: response.header, kv: Some(kv) })),
            None => Err(Status::unknown("election: no leader")),
        }
    }

    type ObserveStream = Answers<LeaderResponse>;

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let session = self.queues.admit(&request).await?;
        let prefix = prefix_of(&request.into_inner().name);
        // Further answers wait as the events of a watch.
        let (answers, receiver) = mpsc::channel(1);
        environment::spawn(async move {
            tokio::select! {
                biased;
                Err(why) = observe(&session, prefix, &answers) => drop(answers.send(Err(without_code(why))).await),
                () = answers.closed() => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver).map(|waiting| Ok(waiting?.0)))))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        let session = self.queues.admit(&request).await?;
        let leader = request.into_inner().leader.ok_or_else(missing_leader)?;
        let left = session.txn(leave(leader.key.into(), leader.rev)).await.map_err(without_code)?;
        Ok(Response::new(ResignResponse { header: left.header }))
    }
}

async fn run_for_leader(session: &Session, request: CampaignRequest) -> Result<CampaignResponse, Status> {
    let lease = session.lease(request.lease).await?;
    let place = Place::of(&request.name, lease);
    let key = place.key.to_vec();
    let won = session.contend(place, Goal::Lead(request.value.into()), request.lease == 0).await?;
    let leader = LeaderKey { name: request.name, key, rev: won.revision, lease };
    Ok(CampaignResponse { header: won.header, leader: Some(leader) })
}

/// Sends an answer for each new leader, and for each new value that a leader proclaims.
async fn observe(session: &Session, prefix: Bytes, answers: &mpsc::Sender<Waiting>) -> Result<(), Status> {
    let send = async |answer: LeaderResponse| {
        let memory = session.charge(answer.encoded_len())?;
        answers.send(Ok((answer, memory))).await.map_err(|_| Status::cancelled("the observer has left"))
    };
    let _counted = session.count_watch(&prefix)?;
    loop {
        let response = session.get(oldest(&prefix)).await?;
        let (header, leader) = match response.kvs.into_iter().next() {
            Some(kv) => (response.header, kv),
            None => {
                let from = revision_of(&response.header);
                let watched = session.watch(prefix.clone(), prefix_end(&prefix), from)?;
                let mut watched = std::pin::pin!(watched);
                loop {
                    let response = unless_ended(watched.next().await)?;
                    let put = response.events.into_iter().find(|event| event.r#type() == EventType::Put);
                    if let Some(kv) = put.and_then(|event| event.kv) {
                        let header =
                            response.header.map(|header| ResponseHeader { revision: kv.mod_revision, ..header });
                        break (header, kv);
                    }
                }
            }
        };
        let watched = session.watch(leader.key.clone(), Bytes::new(), revision_of(&header) + 1)?;
        let mut watched = std::pin::pin!(watched);
        send(LeaderResponse { header, kv: Some(leader) }).await?;
        'leading: loop {
            let response = unless_ended(watched.next().await)?;
            for event in response.events {
                if event.r#type() == EventType::Delete {
                    break 'leading;
                }
                send(LeaderResponse { header: response.header, kv: event.kv }).await?;
            }
        }
    }
}

fn unless_ended(response: Option<Result<WatchResponse, Status>>) -> Result<WatchResponse, Status> {
    match response.ok_or(EtcdError::Stopped)?? {
        refusal if refusal.cancel_reason == EtcdError::TooManyRequests.message() => Err(too_many_requests()),
        end if end.canceled => Err(status(EtcdError::Compacted)),
        response => Ok(response),
    }
}

fn missing_leader() -> Status {
    Status::unknown("\"leader\" field must be provided")
}
