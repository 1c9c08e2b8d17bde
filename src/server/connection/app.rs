//! What the clients of a port can call. Every request of a member's client, metrics or proxy port enters here.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::response::Response;
use hyper::Request;
use lockstep_http2::Head;
use tower::{BoxError, Service};

use super::direct::{Call, Direct};
use super::kind::{Kind, check_call, unknown_service};
use super::totals::Limits;
use crate::telemetry::process;

/// The routes of a port. Services and pages have a router each, so no request reaches one as if it were for the other.
#[derive(Clone)]
pub struct App {
    routes: Arc<Routes>,
    /// A new app shares its limits with no other one.
    pub(crate) limits: Arc<Limits>,
    /// Whether requests need the address of their port, for their spans.
    pub(super) is_traced: bool,
}

struct Routes {
    direct: Option<Direct>,
    services: Router,
    pages: Router,
    pings: Pings,
}

/// On which connections of a port a client may not ping as often as it likes. In etcd, those are the connections that
/// grpc-go serves; Go's HTTP server has no such limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pings {
    Limited,
    LimitedWithoutTls,
    Unlimited,
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("App")
    }
}

impl From<Router> for App {
    fn from(routes: Router) -> App {
        App::new(None, routes)
    }
}

impl App {
    /// One router for all requests. It has to tell calls from other requests itself, and must have the services of
    /// `direct`, too.
    pub(crate) fn new(direct: Option<Direct>, routes: Router) -> App {
        App::of_routes(Routes { direct, services: routes.clone(), pages: routes, pings: Pings::Limited })
    }

    /// A port for gRPC and for pages. `services` must have the services of `direct`, too.
    pub fn of_services(direct: Option<Direct>, services: Router, pages: Router, pings: Pings) -> App {
        App::of_routes(Routes { direct, services: services.fallback(unknown_service), pages, pings })
    }

    /// A port without gRPC.
    pub fn of_pages(pages: Router) -> App {
        App::of_services(None, Router::new(), pages, Pings::Unlimited)
    }

    fn of_routes(routes: Routes) -> App {
        App { routes: Arc::new(routes), limits: Arc::default(), is_traced: process::tracer().is_some() }
    }

    pub(crate) fn traced(self, is_traced: bool) -> App {
        App { is_traced, ..self }
    }

    pub(super) fn limits_pings(&self, is_encrypted: bool) -> bool {
        self.routes.pings == Pings::Limited || (self.routes.pings == Pings::LimitedWithoutTls && !is_encrypted)
    }

    /// Whether requests with this head are calls that skip the router, and even the layers of HTTP.
    pub(crate) fn call(&self, head: &Arc<Head>) -> Option<Call> {
        let direct = self.routes.direct.as_ref()?;
        let is_call = Kind::of_head(head) == Kind::Call && check_call(&head.method, &head.headers).is_ok();
        if is_call { direct.call(head) } else { None }
    }

    /// Answers a request, once the future is polled.
    pub(super) fn answer<B>(&self, request: Request<B>) -> impl Future<Output = Response> + Send + use<B>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        self.routes.clone().answer(request)
    }
}

impl Limits {
    /// Makes the connections of `app` count against these limits.
    pub fn apply_to(self: &Arc<Limits>, app: App) -> App {
        App { limits: self.clone(), ..app }
    }
}

impl Routes {
    async fn answer<B>(self: Arc<Routes>, request: Request<B>) -> Response
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let Routes { direct, services, pages, .. } = &*self;
        let routes = match Kind::of(&request) {
            Kind::Page => pages,
            Kind::Call => {
                if let Err(refusal) = check_call(request.method(), request.headers()) {
                    return *refusal;
                }
                if let Some(direct) = direct.as_ref().filter(|_| Direct::serves(request.uri().path())) {
                    return direct.answer(request.map(Body::new)).await;
                }
                services
            }
        };
        let Ok::<_, Infallible>(response) = routes.clone().call(request).await;
        response
    }
}
