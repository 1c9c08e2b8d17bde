//! The gRPC services of the proxy: decides which part of the proxy answers a call.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::response::Response as HttpResponse;
use axum::routing::post;
use bytes::Bytes;
use futures_util::StreamExt;
use lockstep_proto::schema::METHODS;
use lockstep_server::api;
use lockstep_server::connection::kind::unknown_service;
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tower::service_fn;

use super::caller::Caller;
use super::cluster::Cluster;
use super::forward::{Forward, Responses};
use super::keep_alive::KeepAlives;
use super::kv::Kv;
use super::payloads::Payloads;
use super::raw::Raw;
use super::watch::{WatchCodec, Watches};

const KV: &str = "/etcdserverpb.KV/";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const AUTH_ENABLE: &str = "/etcdserverpb.Auth/AuthEnable";
pub(super) const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

pub(super) struct Services {
    pub kv: Kv,
    pub watches: Watches,
    pub keep_alives: Arc<KeepAlives>,
    pub cluster: Cluster,
    pub forward: Forward,
    pub payloads: Payloads,
    /// The length of the longest request.
    pub max_request: usize,
}

impl Services {
    pub(super) fn router(self: Arc<Services>) -> Router {
        let mut router = Router::new();
        for method in METHODS {
            let (services, path) = (self.clone(), method.path);
            let answer = match (path, method.server_streams) {
                (WATCH, _) => post(async move |request| services.watch(request).await),
                (KEEP_ALIVE, _) => post(async move |request| services.keep_alive(request).await),
                (_, true) => post(async move |request| services.stream(path, request).await),
                (_, false) => post(async move |request| services.unary(path, request).await),
            };
            router = router.route(path, answer);
        }
        // As at a member, unknown methods of these services reach the layers, which name them in the error.
        let services: BTreeSet<_> = METHODS.iter().filter_map(|method| Some(method.path.rsplit_once('/')?.0)).collect();
        for service in services {
            router = router.route(&format!("{service}/{{method}}"), post(unknown_service));
        }
        api::layered(router, self.max_request)
    }

    async fn call(&self, path: &'static str, caller: &Caller, message: Bytes) -> Result<Bytes, Status> {
        match path.strip_prefix(KV) {
            Some(method) => self.kv.answer(method, caller, message).await,
            None if path == MEMBER_LIST => self.cluster.members(caller, message).await,
            None => {
                let answer = self.forward.call(path, caller, message).await;
                if path == AUTH_ENABLE {
                    self.kv.users_enabled();
                }
                answer
            }
        }
    }

    async fn unary(self: Arc<Services>, path: &'static str, request: HttpRequest) -> HttpResponse {
        let mut grpc = self.grpc(Raw);
        let answer = service_fn(move |request: Request<Bytes>| {
            let services = self.clone();
            async move {
                let caller = Caller::of(&request);
                let payloads = services.payloads;
                payloads.received(path, request.get_ref());
                let answer = services.call(path, &caller, request.into_inner()).await;
                match &answer {
                    Ok(message) => payloads.returned(path, message),
                    Err(status) => payloads.failed(path, status),
                }
                answer.map(Response::new)
            }
        });
        grpc.unary(answer, request).await.map(Body::new)
    }

    async fn stream(self: Arc<Services>, path: &'static str, request: HttpRequest) -> HttpResponse {
        let mut grpc = self.grpc(Raw);
        let answer = service_fn(move |request: Request<Bytes>| {
            let services = self.clone();
            async move {
                let caller = Caller::of(&request);
                let payloads = services.payloads;
                payloads.received(path, request.get_ref());
                let responses = services.forward.stream(path, &caller, request.into_inner()).await?;
                let logged = responses.inspect(move |response| match response {
                    Ok(message) => payloads.returned(path, message),
                    Err(status) => payloads.failed(path, status),
                });
                Ok::<Response<Responses>, Status>(Response::new(Box::pin(logged)))
            }
        });
        grpc.server_streaming(answer, request).await.map(Body::new)
    }

    async fn watch(self: Arc<Services>, request: HttpRequest) -> HttpResponse {
        let mut grpc = self.grpc(WatchCodec);
        let answer = service_fn(move |request: Request<Streaming<Bytes>>| {
            let services = self.clone();
            async move { Ok::<_, Status>(Response::new(services.watches.admit(request).await)) }
        });
        grpc.streaming(answer, request).await.map(Body::new)
    }

    async fn keep_alive(self: Arc<Services>, request: HttpRequest) -> HttpResponse {
        let mut grpc = self.grpc(Raw);
        let answer = service_fn(move |request: Request<Streaming<Bytes>>| {
            let services = self.clone();
            async move { Ok::<_, Status>(Response::new(services.keep_alives.admit(request).await)) }
        });
        grpc.streaming(answer, request).await.map(Body::new)
    }

    fn grpc<C: tonic::codec::Codec>(&self, codec: C) -> Grpc<C> {
        Grpc::new(codec).max_decoding_message_size(self.max_request).max_encoding_message_size(usize::MAX)
    }
}
