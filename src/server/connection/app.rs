//! What the clients of a port can call.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::response::Response;
use hyper::Request;
use lockstep_http2::Head;
use tower::{BoxError, Service};

use crate::server::api::direct::{Call, Direct};

/// The routes of a port. The most frequent calls, those of [`Direct`], skip the router, which takes a tenth of the CPU
/// time of a short call.
#[derive(Clone)]
pub struct App(Arc<(Option<Direct>, Router)>);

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
    /// `routes` must have the services of `direct`, too.
    pub fn new(direct: Option<Direct>, routes: Router) -> App {
        App(Arc::new((direct, routes)))
    }

    /// Whether requests with this head are calls that skip the router, and even the layers of HTTP.
    pub(super) fn call(&self, head: &Arc<Head>) -> Option<Call> {
        self.0.0.as_ref()?.call(head)
    }

    /// Answers a request, once the future is polled.
    pub(super) async fn answer<B>(self, request: Request<B>) -> Response
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let (direct, routes) = &*self.0;
        match direct.as_ref().filter(|_| Direct::serves(request.uri().path())) {
            Some(direct) => direct.answer(request.map(Body::new)).await,
            None => {
                let Ok::<_, Infallible>(response) = routes.clone().call(request).await;
                response
            }
        }
    }
}
