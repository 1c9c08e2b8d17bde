//! `v3lockpb.Lock`: the client that owns the oldest key under a lock's name holds the lock. If a request has no
//! lease, the server grants a lease of 60 s, and does not keep that lease alive.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use lockstep_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server};
use tonic::{Request, Response, Status};

use super::ops::first_pair;
use super::queue::{Contender, Queues, Session, first_created, prefix_of, without_code};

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
    let lease = session.lease(request.lease).await?;
    let owner = first_created(&prefix_of(&request.name));
    let (mut contender, response) = session.enter(&request.name, lease, Bytes::new(), Some(owner)).await?;
    let oldest = first_pair(response.responses.get(1));
    if oldest.is_none_or(|kv| kv.create_revision == contender.revision) {
        return Ok(LockResponse { header: contender.header, key: contender.key.to_vec() });
    }
    match wait_for_lock(session, &mut contender).await {
        Ok(header) => {
            contender.keep();
            Ok(LockResponse { header, key: contender.key.to_vec() })
        }
        Err(why) => {
            contender.leave().await;
            Err(why)
        }
    }
}

/// Waits until the contender holds the lock. Then reads the contender's key, to confirm that it still exists, and
/// returns the header of that read.
async fn wait_for_lock(session: &Session, contender: &mut Contender) -> Result<Option<ResponseHeader>, Status> {
    contender.wait().await?;
    // The contender's lease may have expired during the wait. In that case its key is gone.
    let request = RangeRequest { key: contender.key.clone(), ..Default::default() };
    let own = session.outlast(|| session.get(request.clone())).await?;
    if own.kvs.is_empty() {
        return Err(Status::unknown("mutex: session is expired"));
    }
    Ok(own.header)
}
