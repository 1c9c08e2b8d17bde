//! A client with one watch stream. It sends requests exactly as the test builds them, and keeps responses until the
//! test reads them.
//!
//! The client takes at most two responses from the stream before the test asks for them. After that, the server can
//! send only until the HTTP/2 flow-control window is full. So a test that does not call [`Watch::next`] is a slow
//! client.

use std::time::Duration;

use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::watch_request::RequestUnion;
use lockstep::proto::etcdserverpb::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Endpoint;
use tonic::{Request, Status};

use super::wait::PATIENCE;

pub struct Watch {
    runtime: tokio::runtime::Runtime,
    requests: Option<mpsc::UnboundedSender<WatchRequest>>,
    responses: mpsc::Receiver<Result<WatchResponse, Status>>,
}

impl Watch {
    pub fn open(url: &str) -> Watch {
        Watch::open_with(url, false)
    }

    /// `wants_leader` adds the metadata `hasleader` to the request: the server then ends the stream when there is
    /// no leader.
    pub fn open_with(url: &str, wants_leader: bool) -> Watch {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let endpoint = Endpoint::from_shared(url.to_owned()).expect("a URL").tcp_nodelay(true);
        let (requests, outgoing) = mpsc::unbounded_channel();
        let (incoming, responses) = mpsc::channel(1);
        runtime.spawn(async move {
            let mut client = WatchClient::new(endpoint.connect_lazy()).max_decoding_message_size(usize::MAX);
            let mut request = Request::new(UnboundedReceiverStream::new(outgoing));
            if wants_leader {
                request.metadata_mut().insert("hasleader", "true".parse().expect("a value"));
            }
            // This call returns when the headers of the HTTP response arrive. A real etcd sends them only together
            // with its first watch response.
            let mut stream = match client.watch(request).await {
                Ok(response) => response.into_inner(),
                Err(status) => return drop(incoming.send(Err(status)).await),
            };
            while let Some(response) = stream.message().await.transpose() {
                let is_over = response.is_err();
                if incoming.send(response).await.is_err() || is_over {
                    return;
                }
            }
        });
        Watch { runtime, requests: Some(requests), responses }
    }

    pub fn ask(&self, request: RequestUnion) {
        let requests = self.requests.as_ref().expect("the requests have not been ended");
        requests.send(WatchRequest { request_union: Some(request) }).expect("the stream is open");
    }

    pub fn create(&self, request: WatchCreateRequest) {
        self.ask(RequestUnion::CreateRequest(request));
    }

    /// Closes the client's half of the stream.
    pub fn end_requests(&mut self) {
        self.requests = None;
    }

    /// Waits for a response that must arrive.
    #[track_caller]
    pub fn response(&mut self) -> WatchResponse {
        self.next(PATIENCE).expect("a response").expect("the stream is open")
    }

    /// Returns the next response, or the error that ended the stream. Returns `None` if nothing arrives within
    /// `limit`, or if the stream has already ended.
    pub fn next(&mut self, limit: Duration) -> Option<Result<WatchResponse, Status>> {
        let next = self.responses.recv();
        self.runtime.block_on(async { tokio::time::timeout(limit, next).await.unwrap_or(None) })
    }
}
