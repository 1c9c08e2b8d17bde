//! `v3lockpb.Lock`: the client that owns the oldest key under a lock's name holds the lock. If a request has no
//! lease, the server grants a lease of 60 s, and does not keep that lease alive.

use lockstep_core::member::queue::{Goal, Place};
use lockstep_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server};
use tonic::{Request, Response, Status};

use super::queue::{Queues, Session, without_code};

pub(super) struct Lock {
    pub queues: Queues,
}

#[tonic::async_trait]
impl lock_server::Lock for Lock {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let session = self.queues.admit(&request).await?;
        acquire(&session, request.into_inner()).await.map(Response::new).map_err(without_code)
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        let session = self.queues.admit(&request).await?;
        let deleted = session.delete(request.into_inner().key.into()).await.map_err(without_code)?;
        Ok(Response::new(UnlockResponse { header: deleted.header }))
    }
}

async fn acquire(session: &Session, request: LockRequest) -> Result<LockResponse, Status> {
    let place = Place::of(&request.name, session.lease(request.lease).await?);
    let key = place.key.to_vec();
    let won = session.contend(place, Goal::Lock, request.lease == 0).await?;
    Ok(LockResponse { header: won.header, key })
}
