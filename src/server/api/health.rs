//! `grpc.health.v1.Health`. As in etcd, the only known service is `""`, the server as a whole. Its status is
//! `SERVING`, except during a defragmentation with the gate `StopGRPCServiceOnDefrag`.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::{self, Stream, StreamExt};
use lockstep_proto::health::health_check_response::ServingStatus;
use lockstep_proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse, health_server,
};
use tonic::{Request, Response, Status};

use crate::node::Node;

pub(super) struct Health {
    pub node: Arc<Node>,
}

#[tonic::async_trait]
impl health_server::Health for Health {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        self.node.admit(&request).await?;
        if !request.into_inner().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(status(self.node.lifecycle.is_serving())))
    }

    async fn list(&self, request: Request<HealthListRequest>) -> Result<Response<HealthListResponse>, Status> {
        self.node.admit(&request).await?;
        let all = status(self.node.lifecycle.is_serving());
        Ok(Response::new(HealthListResponse { statuses: [(String::new(), all)].into() }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// Sends the status now, and whenever it changes. An unknown service stays unknown.
    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        self.node.admit(&request).await?;
        if !request.into_inner().service.is_empty() {
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown as i32 };
            return Ok(Response::new(Box::pin(stream::iter([Ok(unknown)]).chain(stream::pending()))));
        }
        let mut serving = self.node.lifecycle.watch_serving();
        serving.mark_changed();
        let statuses = stream::unfold(serving, async |mut serving| {
            serving.changed().await.ok()?;
            let now = status(*serving.borrow_and_update());
            Some((Ok(now), serving))
        });
        Ok(Response::new(Box::pin(statuses)))
    }
}

fn status(is_serving: bool) -> HealthCheckResponse {
    let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status as i32 }
}
