//! The relay before a member's peer port: an HTTP proxy that understands etcd's rafthttp.
//!
//! Raft's messages, in streams and in POSTs, go through the [`crate::wire`]. Every other request, such as a forwarded
//! keep-alive, waits while its link is cut, as it would in TCP, and so does its response.

use std::cell::RefCell;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use http::{Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use lockstep_core::member::relay::{Content, Envelope};
use lockstep_host::net::peer_codec::{self, Decoder, Encoder, MessageDecoder, MsgAppV2Decoder};
use lockstep_host::net::stream::Stream;
use lockstep_host::net::tls::{Protocol, Server};
use lockstep_proto::raftpb::Message;
use lockstep_sim::health::LinkState;
use prost::Message as _;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::sleep;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::caller::Caller;
use crate::lab::{Lab, POLL};
use crate::member::Upstream;
use crate::wire::{Deliver, Link};

/// Of a message or a snapshot.
const MOST_BYTES: usize = 512 << 20;

type Error = Box<dyn std::error::Error + Send + Sync>;
type Body = UnsyncBoxBody<Bytes, Infallible>;

pub(crate) async fn serve(lab: Rc<Lab>, member: u64) {
    loop {
        match lab.member(member).relay.accept().await {
            Ok((socket, _)) => drop(spawn_local(connection(lab.clone(), member, socket))),
            Err(_) => sleep(POLL).await,
        }
    }
}

async fn connection(lab: Rc<Lab>, to: u64, socket: TcpStream) -> Result<(), Error> {
    socket.set_nodelay(true)?;
    let caller = Caller::of(&socket)?;
    let stream = match &lab.tls {
        // This saves handshakes. Only a caller behind a cut must not notice the end of the process.
        Some(_) if lab.member(to).process.borrow().is_none() && !has_cut(&lab, to) => return Ok(()),
        Some(tls) => handshake(tls.server.clone(), socket).await?,
        None => Stream::Tcp(socket),
    };
    let service = hyper::service::service_fn(|request| answer(lab.clone(), to, &caller, request));
    Ok(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await?)
}

/// Uses another thread. Each peer dials a member that refuses streams 20 times a second, and on a busy machine these
/// handshakes would delay all links by more than an election timeout.
async fn handshake(server: Arc<Server>, socket: TcpStream) -> Result<Stream, Error> {
    // The handshake must end with this task, before the runtime's timers do.
    let (_waits, is_dropped) = oneshot::channel::<()>();
    let accepting = async move {
        tokio::select! {
            biased;
            _ = is_dropped => None,
            accepted = server.accept(Stream::Tcp(socket)) => Some(accepted),
        }
    };
    let accepted = spawn_blocking(|| Handle::current().block_on(accepting)).await?;
    Ok(Stream::Tls(Box::new(accepted.ok_or("the run has ended")??)))
}

fn has_cut(lab: &Lab, member: u64) -> bool {
    let mut links = (1..=lab.knobs.machines()).flat_map(|other| [(other, member), (member, other)]);
    links.any(|link| lab.wire.state(link) == LinkState::Cut)
}

/// An error closes the connection.
async fn answer(lab: Rc<Lab>, to: u64, caller: &Caller, request: Request<Incoming>) -> Result<Response<Body>, Error> {
    let urls = request.headers().get("x-peerurls");
    let named = lab.members.iter().find(|member| urls.is_some_and(|urls| *urls == member.relay_url));
    let path = request.uri().path().to_owned();
    let matters = || path.starts_with("/raft") && path != "/raft/probing" || has_cut(&lab, to);
    let from = match named {
        Some(member) => member.number,
        None if matters() => caller.member(&lab).await.unwrap_or(to),
        None => to,
    };
    let (head, body) = request.into_parts();
    let body = Limited::new(body, MOST_BYTES).collect().await?.to_bytes();
    let request = Request::from_parts(head, Full::new(body.clone()));

    if path.starts_with("/raft/stream/") {
        // The member that answers is the one that sends messages.
        until_open(&lab, (to, from)).await;
        let mut upstream = upstream(&lab, to).await?;
        let response = upstream.send_request(request).await?;
        if response.status() != StatusCode::OK {
            return finish(&lab, to, upstream, response).await;
        }
        let ((head, body), (sender, pieces)) = (response.into_parts(), unbounded_channel());
        spawn_local(pump(lab, (to, from), path.contains("/msgapp"), body, sender));
        let frames = UnboundedReceiverStream::new(pieces).map(|piece| Ok(Frame::data(piece)));
        return Ok(Response::from_parts(head, StreamBody::new(frames).boxed_unsync()));
    }
    let message = match path.as_str() {
        "/raft" => peer_codec::decode_message(body, MOST_BYTES).ok(),
        "/raft/snapshot" => snapshot(body),
        _ => None,
    };
    if let Some(message) = message {
        return post(lab, (from, to), message, request).await;
    }
    until_open(&lab, (from, to)).await;
    let response = forward(&lab, to, request).await?;
    until_open(&lab, (to, from)).await;
    Ok(response)
}

/// The message before a snapshot, with the size of all of it.
fn snapshot(body: Bytes) -> Option<Message> {
    let mut message = MessageDecoder::new(MOST_BYTES).decode(&mut BytesMut::from(&body[..])).ok()??;
    message.snapshot.as_mut()?.data = Some(body);
    Some(message)
}

/// Passes on a request with one message. The sender gets the response to its first arrival.
async fn post(
    lab: Rc<Lab>,
    link: Link,
    message: Message,
    request: Request<Full<Bytes>>,
) -> Result<Response<Body>, Error> {
    let ((sender, mut responses), weak) = (unbounded_channel(), Rc::downgrade(&lab));
    let is_snapshot = request.uri().path() != "/raft";
    let deliver = move || {
        let (Some(lab), sender, request) = (weak.upgrade(), sender.clone(), request.clone()) else { return false };
        let runs = lab.member(link.1).process.borrow().is_some();
        spawn_local(async move { sender.send(forward(&lab, link.1, request).await).is_ok() });
        runs
    };
    let is_noticed = send(&lab, link, message, Rc::new(deliver));
    match responses.recv().await {
        Some(response) => response,
        None if is_noticed || is_snapshot => Err("the link is cut".into()),
        None => Ok(Response::builder().status(StatusCode::NO_CONTENT).body(Body::default())?),
    }
}

/// Reads the messages of a stream, and writes those that arrive into another one.
async fn pump(
    lab: Rc<Lab>,
    link: Link,
    has_appends: bool,
    mut body: Incoming,
    out: UnboundedSender<Bytes>,
) -> Result<(), Error> {
    let (mut decoder, encoder) = match has_appends {
        true => (Decoder::MsgAppV2(MsgAppV2Decoder::new(0, 0, MOST_BYTES)), Encoder::MsgAppV2(Default::default())),
        false => (Decoder::Message(MessageDecoder::new(MOST_BYTES)), Encoder::Message),
    };
    let (encoder, sender) = (RefCell::new(encoder), out.clone());
    let write = Rc::new(move |message: &Message| {
        let mut bytes = BytesMut::new();
        encoder.borrow_mut().encode(message, &mut bytes);
        sender.send(bytes.freeze()).is_ok()
    });
    let (mut buffer, mut ids) = (BytesMut::new(), (None, None));
    loop {
        let frame = tokio::select! {
            frame = body.frame() => frame.ok_or("the stream has ended")??,
            () = out.closed() => return Ok(()),
        };
        buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
        while let Some(message) = decoder.decode(&mut buffer)? {
            if peer_codec::is_link_heartbeat(&message) {
                if lab.wire.network.borrow().is_open(link.0, link.1) {
                    write(&message);
                }
                continue;
            }
            // Only the first append of a stream is sure to name its ends.
            ids = if message.from() == 0 { ids } else { (message.from, message.to) };
            let (whole, write) = (Message { from: ids.0, to: ids.1, ..message.clone() }, write.clone());
            send(&lab, link, message, Rc::new(move || write(&whole)));
        }
    }
}

/// Returns whether the sender notices that the message is lost.
fn send(lab: &Lab, link: Link, message: Message, deliver: Deliver) -> bool {
    let message = Message { from: Some(link.0), to: Some(link.1), ..message };
    if let Some(carried) = carried(lab, &message) {
        lab.record().sent_by_detour(&carried);
    }
    lab.news.notify_one();
    lab.wire.send(&mut lab.record(), &lab.knobs, &message, deliver)
}

/// The message in an envelope that leaves its origin, with the numbers of its two ends.
fn carried(lab: &Lab, hop: &Message) -> Option<Message> {
    let Envelope { origin, destination, content: Content::Message { bytes, .. } } = Envelope::read(hop)? else {
        return None;
    };
    let number = |id| lab.members.iter().find(|member| member.id.get() == id).map(|member| member.number);
    let from = number(origin).filter(|from| *from == hop.from())?;
    Some(Message { from: Some(from), to: Some(number(destination)?), ..Message::decode(bytes).ok()? })
}

async fn until_open(lab: &Lab, link: Link) {
    while lab.wire.state(link) == LinkState::Cut {
        sleep(POLL).await;
    }
}

async fn forward(lab: &Lab, to: u64, request: Request<Full<Bytes>>) -> Result<Response<Body>, Error> {
    let mut upstream = upstream(lab, to).await?;
    let response = upstream.send_request(request).await?;
    finish(lab, to, upstream, response).await
}

/// Prefers an idle connection. A member that joins gets all messages by POST, and a TLS handshake for each of them
/// would delay all links.
async fn upstream(lab: &Lab, to: u64) -> Result<Upstream, Error> {
    let next_idle = || lab.member(to).idle_upstreams.borrow_mut().pop();
    while let Some(mut idle) = next_idle() {
        if idle.ready().await.is_ok() {
            return Ok(idle);
        }
    }
    let stream = lab.dialing.dialer.dial(&lab.dialing.address(&lab.member(to).peer_url), Protocol::Http1).await?;
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    spawn_local(connection);
    Ok(sender)
}

/// Reads the whole response, and keeps its connection for the next request.
async fn finish(lab: &Lab, to: u64, upstream: Upstream, response: Response<Incoming>) -> Result<Response<Body>, Error> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, MOST_BYTES).collect().await?.to_bytes();
    lab.member(to).idle_upstreams.borrow_mut().push(upstream);
    Ok(Response::from_parts(head, Full::new(body).boxed_unsync()))
}
