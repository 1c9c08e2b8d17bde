//! Observes the beginning of an HTTP/2 connection: whether the server speaks HTTP/2, and if not, why.
//!
//! tonic reports a connection as open before the server has answered. The server may still refuse it, for example
//! because the client has no certificate.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::net::stream::Stream;
use crate::os::errno_text;

/// The bytes before the content of a frame: its length in three bytes, its type, its flags and its stream.
const HEAD_BYTES: usize = 9;
/// The type of the frame with which every HTTP/2 server begins.
const SETTINGS: u8 = 4;
/// The maximum length of a frame from a server that knows no settings of the client yet.
const FRAME_BYTES_MAX: u32 = 16_384;

/// The type of a TLS record that reports an error, and the first byte of its version.
const TLS_ALERT: [u8; 2] = [21, 3];

/// What is known about the first frame from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FirstFrame {
    Unknown,
    /// The server speaks HTTP/2.
    Settings,
    Missing(Missing),
}

/// Why a connection does not begin with the frame of an HTTP/2 server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Missing {
    /// The text of Go's gRPC.
    pub why: String,
    /// Whether the server has sent what servers with TLS send to a client without TLS.
    pub wants_tls: bool,
}

/// A connection that reports the first frame that it receives.
pub(super) struct ObservedStream {
    stream: Stream,
    /// The first bytes from the server, until there are [`HEAD_BYTES`] of them.
    head: Vec<u8>,
    first_frame: watch::Sender<FirstFrame>,
}

impl ObservedStream {
    pub(super) fn new(stream: Stream) -> (ObservedStream, watch::Receiver<FirstFrame>) {
        let (first_frame, receiver) = watch::channel(FirstFrame::Unknown);
        (ObservedStream { stream, head: Vec::new(), first_frame }, receiver)
    }

    fn is_known(&self) -> bool {
        *self.first_frame.borrow() != FirstFrame::Unknown
    }

    /// Takes the bytes of one read. No bytes mean the end of the connection.
    fn observe(&mut self, read: &[u8]) {
        if self.is_known() {
            return;
        }
        let is_over = read.is_empty();
        self.head.extend(read.iter().take(HEAD_BYTES - self.head.len()));
        let wants_tls = wants_tls(&self.head, read);
        let missing = |text: &str| FirstFrame::Missing(Missing { why: text.to_owned(), wants_tls });
        let found = match *self.head {
            [a, b, c, _, _, _, _, _, _] if u32::from_be_bytes([0, a, b, c]) > FRAME_BYTES_MAX => {
                missing("http2: frame too large")
            }
            [_, _, _, SETTINGS, _, _, _, _, _] => FirstFrame::Settings,
            [_, _, _, _, _, _, _, _, _] => missing("initial http2 frame from server is not a settings frame"),
            [] if is_over => missing("EOF"),
            _ if is_over => missing("unexpected EOF"),
            _ => return,
        };
        self.first_frame.send_replace(found);
    }

    fn fail(&mut self, error: &io::Error) {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            self.observe(&[]);
        } else if !self.is_known() {
            let missing = Missing { why: errno_text(error), wants_tls: wants_tls(&self.head, &[]) };
            self.first_frame.send_replace(FirstFrame::Missing(missing));
        }
    }

    /// Hides the error of a write until the first frame is known, because reading finds its reason. With TLS 1.3, a
    /// server refuses the client's certificate when the client already sends data, and then closes the connection. So
    /// the write fails, and the refusal is what can still be read.
    fn written<T>(&self, polled: Poll<io::Result<T>>, pretended: T) -> Poll<io::Result<T>> {
        match polled {
            Poll::Ready(Err(_)) if !self.is_known() => Poll::Ready(Ok(pretended)),
            polled => polled,
        }
    }
}

/// Whether a reply is an alert of TLS, or a response in HTTP/1 whose text names HTTPS, as lockstepd and Go's HTTP
/// servers send it. `head` is the beginning of the reply, and `read` its latest part.
fn wants_tls(head: &[u8], read: &[u8]) -> bool {
    let names_https = || read.windows(5).any(|text| text == b"HTTPS");
    head.starts_with(&TLS_ALERT) || (head.starts_with(b"HTTP/1.") && names_https())
}

impl AsyncRead for ObservedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        match &polled {
            Poll::Ready(Ok(())) => self.observe(&buf.filled()[before..]),
            Poll::Ready(Err(error)) => self.fail(error),
            Poll::Pending => {}
        }
        polled
    }
}

impl AsyncWrite for ObservedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.written(polled, buf.len())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.written(polled, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
