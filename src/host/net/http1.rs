//! The HTTP/1 client: one connection, which carries one request at a time.
//!
//! Callers dial, and set the time limits, because these differ between peers, proxies and commands.

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::{Bytes, BytesMut};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::client::conn::TrySendError;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

use super::stream::Stream;
use crate::os::errno_text;

/// A connection whose requests have bodies of the type `B`. Dropping it closes the socket, so it must be kept until the
/// body of the last response has been read.
#[derive(Debug)]
pub struct Connection<B = Full<Bytes>> {
    sender: SendRequest<B>,
    /// The task that reads and writes the socket. It returns an error only if no request or body has received it.
    driver: JoinHandle<hyper::Result<()>>,
    /// Held while a request is queued, and while the driver runs or ends. hyper never answers a request that one thread
    /// queues just as the driver ends on another.
    queue: Arc<Mutex<()>>,
}

impl<B> Connection<B>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    pub async fn new(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> hyper::Result<Connection<B>> {
        let (sender, driver) = handshake(TokioIo::new(stream)).await?;
        let queue = Arc::new(Mutex::new(()));
        let (shared, mut driver) = (queue.clone(), Some(Box::pin(driver)));
        let driver = tokio::spawn(poll_fn(move |context| {
            let _queue = shared.lock();
            let result = ready!(driver.as_mut().expect("a finished task is not polled").as_mut().poll(context));
            // This closes the queue, and fails what is in it.
            driver = None;
            Poll::Ready(result)
        }));
        Ok(Connection { sender, driver, queue })
    }

    /// Waits until the last request has ended, and returns whether another one can be sent. Returns false if the
    /// server has closed the connection.
    pub async fn is_usable(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends a request, and waits for the status and the headers of its response. No `Host` header is added.
    pub async fn send(&mut self, request: Request<B>) -> hyper::Result<Response<Incoming>> {
        let response = {
            let _queue = self.queue.lock();
            self.sender.send_request(request)
        };
        response.await
    }

    /// Like [`Connection::send`]. The error contains the request if none of it was written, so that the server cannot
    /// have processed it.
    pub async fn try_send(&mut self, request: Request<B>) -> Result<Response<Incoming>, TrySendError<Request<B>>> {
        let response = {
            let _queue = self.queue.lock();
            self.sender.try_send_request(request)
        };
        response.await
    }
}

impl<B> Drop for Connection<B> {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Reads a body to its end, or until it has `limit` bytes.
pub async fn read_body(mut body: Incoming, limit: usize) -> hyper::Result<Bytes> {
    let mut bytes = BytesMut::new();
    while bytes.len() < limit
        && let Some(frame) = body.frame().await
    {
        let Ok(data) = frame?.into_data() else { continue };
        bytes.extend_from_slice(&data[..data.len().min(limit - bytes.len())]);
    }
    Ok(bytes.freeze())
}

/// Sends the only request of a connection, and returns the status and up to `limit` bytes of the body. The status is 0
/// if the server closes the connection without a response, or does not speak HTTP/1.
pub(super) async fn fetch(stream: Stream, request: Request<Full<Bytes>>, limit: usize) -> Result<(u16, Bytes), String> {
    let describe = |error: hyper::Error| io_text(&error).unwrap_or_else(|| error.to_string());
    let mut connection = Connection::new(stream).await.map_err(describe)?;
    let error = match connection.send(request).await {
        Ok(response) => {
            let status = response.status().as_u16();
            return Ok((status, read_body(response.into_body(), limit).await.map_err(describe)?));
        }
        Err(error) => error,
    };
    let mut text = io_text(&error);
    // The socket can fail before the request is sent, for example when a TLS 1.3 server refuses the certificate.
    if text.is_none()
        && error.is_canceled()
        && let Ok(Err(cause)) = (&mut connection.driver).await
    {
        text = io_text(&cause);
    }
    text.map_or(Ok((0, Bytes::new())), Err)
}

/// The text of the I/O error that has caused `error`, if any has.
fn io_text(error: &hyper::Error) -> Option<String> {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.find_map(|cause| cause.downcast_ref::<io::Error>()).map(|cause| errno_text(cause))
}

/// Whether a request without an `Origin` comes from a browser. A page cannot remove the first of these headers, nor add
/// the second. Node.js sends both. A browser sends the second only over TLS or to its own machine.
pub fn is_browser(headers: &http::HeaderMap) -> bool {
    headers.contains_key(http::header::ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode")
}
