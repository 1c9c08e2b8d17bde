//! Calls the gRPC services within the process. Calls go through the router that also serves gRPC clients, and their
//! messages are passed as bytes.
//!
//! A request through the gateway therefore meets the same checks, limits and counters as a request from a gRPC
//! client, and no service needs code of its own here.

use axum::Router;
use axum::body::Body;
use axum::http::{self, HeaderValue, header};
use http_body_util::BodyExt;
use lockstep_proto::schema::Method;
use prost::bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status, Streaming};
use tower::ServiceExt;

use crate::wire::raw::Raw;

/// The length of the header of a gRPC message: 1 byte that says whether the message is compressed, and 4 bytes for
/// the message's length.
const HEAD_BYTES: usize = 5;

/// The answer of a unary method. So far, only the header of its message has been read.
pub(crate) struct Unread {
    body: Body,
    read: BytesMut,
    pub length: u64,
}

/// Calls a unary method.
pub(crate) async fn call_once(
    services: Router,
    method: &'static Method,
    metadata: MetadataMap,
    extensions: Extensions,
    message: Bytes,
) -> Result<Unread, Status> {
    let mut framed = BytesMut::with_capacity(HEAD_BYTES + message.len());
    framed.put_u8(0);
    framed.put_u32(u32::try_from(message.len()).map_err(|_| Status::resource_exhausted("the request is too large"))?);
    framed.put(message);
    let mut request = http::Request::new(Body::from(framed.freeze()));
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = http::Uri::from_static(method.path);
    *request.headers_mut() = metadata.into_headers();
    *request.extensions_mut() = extensions;
    request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
    let Ok(response) = services.oneshot(request).await;
    if let Some(status) = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok) {
        return Err(status);
    }
    let mut unread = Unread { body: response.into_body(), read: BytesMut::new(), length: 0 };
    while unread.read.len() < HEAD_BYTES {
        let more = unread.frame().await?.ok_or_else(|| Status::internal("the answer has no message"))?;
        unread.read.extend_from_slice(&more);
    }
    // Skips the compression flag. It is not set, because our own services compress an answer only if the request was
    // compressed.
    unread.read.advance(1);
    unread.length = unread.read.get_u32().into();
    Ok(unread)
}

impl Unread {
    /// The next bytes of the message.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if !self.read.is_empty() {
            return Ok(Some(self.read.split().freeze()));
        }
        self.frame().await
    }

    /// The complete message.
    pub(crate) async fn whole(mut self) -> Result<Bytes, Status> {
        let mut message = BytesMut::new();
        while let Some(more) = self.next().await? {
            message.extend_from_slice(&more);
        }
        Ok(message.freeze())
    }

    async fn frame(&mut self) -> Result<Option<Bytes>, Status> {
        while let Some(frame) = self.body.frame().await {
            let frame = frame.map_err(|e| Status::unknown(e.to_string()))?;
            match frame.into_data() {
                Ok(data) if data.is_empty() => {}
                Ok(data) => return Ok(Some(data)),
                Err(frame) => {
                    let status = frame.trailers_ref().and_then(Status::from_header_map);
                    if let Some(status) = status.filter(|status| status.code() != Code::Ok) {
                        return Err(status);
                    }
                }
            }
        }
        Ok(None)
    }
}

/// Calls a streaming method and returns the stream of answers.
pub(crate) async fn call(
    services: Router,
    method: &'static Method,
    metadata: MetadataMap,
    extensions: Extensions,
    messages: impl Stream<Item = Bytes> + Send + 'static,
) -> Result<Streaming<Bytes>, Status> {
    let mut client = Grpc::new(services).max_decoding_message_size(usize::MAX).max_encoding_message_size(usize::MAX);
    // A router is always ready.
    client.ready().await.map_err(|e| Status::internal(format!("{e:?}")))?;
    let request = Request::from_parts(metadata, extensions, messages);
    Ok(client.streaming(request, PathAndQuery::from_static(method.path), Raw).await?.into_inner())
}
