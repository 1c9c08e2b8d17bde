//! The turns of a connection.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use http::Response;
use http_body::{Body, Frame};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::control::Control;
use crate::deadlines::Deadlines;
use crate::frame::{self, Code, Fault, HEAD_BYTES, PAYLOAD_BYTES};
use crate::head::Head;
use crate::hpack::{Decoder, Encoder};
use crate::output::Output;
use crate::received::Taken;
use crate::receiving::Block;
use crate::streams::Streams;
use crate::tasks::Tasks;
use crate::{Answer, Answering, Options, Service};

/// How much is read with one system call.
const READ_BYTES: usize = 64 << 10;
/// The number of reads after which the other tasks of the thread have their turn.
const READS: usize = 8;
/// The same for writes of a full buffer.
const WRITES: usize = 3;

thread_local! {
    /// What was read last. Nothing of it is kept there, so all connections of a thread share it.
    static READ: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into());
}

/// A connection whose client has sent the [`PREFACE`](crate::PREFACE). The future ends when the connection has ended.
///
/// Run it in `tokio::task::unconstrained`: the budget of one task is too small for all calls of a connection. After
/// some reads, it lets others have their turn by itself.
pub struct Connection<I, S: Service> {
    pub(crate) io: I,
    pub(crate) service: S,
    pub(crate) options: Options,
    pub(crate) control: Control,
    pub(crate) streams: Streams<S>,
    pub(crate) deadlines: Deadlines,
    pub(crate) tasks: Tasks<Work<S::Body>>,
    pub(crate) output: Output,
    pub(crate) encoder: Encoder,
    pub(crate) decoder: Decoder,
    /// Heads of unary calls whose blocks may come again, with what the service has made of them.
    pub(crate) known: Vec<Known<S::Call>>,
    /// The start of a frame that has not arrived completely.
    partial: BytesMut,
    /// A header block that goes on in the next frame.
    pub(crate) block: Option<Block>,
    /// What the services have taken from their bodies.
    pub(crate) taken: Arc<Taken>,
    /// How much the client may still send on all streams together, and how much of it was taken and not granted again.
    pub(crate) receive_window: i64,
    pub(crate) returned: u32,
    pub(crate) send_window: i64,
    /// Streams that wait for `send_window`, or for space in `output`: those with little to send, and the others.
    pub(crate) queues: [std::collections::VecDeque<u32>; 2],
    /// Whether the second queue goes first next time.
    pub(crate) long_first: bool,
}

/// Nothing in a connection is pinned: futures and bodies of the service are boxed, or `Unpin` themselves.
impl<I: Unpin, S: Service> Unpin for Connection<I, S> {}

pub(crate) struct Known<C> {
    pub block: Box<[u8]>,
    pub head: Arc<Head>,
    pub call: C,
}

/// What a stream waits for, with its number.
pub(crate) enum Work<B> {
    Answer(u32, Answering<Answer<B>>),
    Response(u32, Answering<Response<B>>),
    /// The next frame of a body.
    Frame(u32, Option<B>),
}

pub(crate) enum Done<B: Body> {
    Answer(Answer<B>),
    Frame(B, Option<Result<Frame<B::Data>, B::Error>>),
}

impl<B: Body + Unpin> Future for Work<B> {
    type Output = (u32, Done<B>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<(u32, Done<B>)> {
        Poll::Ready(match &mut *self {
            Work::Answer(stream, answer) => (*stream, Done::Answer(ready!(answer.as_mut().poll(cx)))),
            Work::Response(stream, response) => {
                (*stream, Done::Answer(Answer::Response(ready!(response.as_mut().poll(cx)))))
            }
            Work::Frame(stream, body) => {
                let frame = ready!(Pin::new(body.as_mut().expect("it is polled until it is done")).poll_frame(cx));
                (*stream, Done::Frame(body.take().expect("as above"), frame))
            }
        })
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin, S: Service + Unpin> Connection<I, S> {
    /// `received` has what came after the preface and was already read.
    pub fn new(io: I, received: &[u8], options: Options, service: S) -> Connection<I, S> {
        let mut connection = Connection {
            io,
            service,
            options,
            control: Control::new(&options),
            streams: Streams::default(),
            deadlines: Deadlines::default(),
            tasks: Tasks::default(),
            output: Output::default(),
            encoder: Encoder::default(),
            decoder: Decoder::default(),
            known: Vec::new(),
            partial: BytesMut::new(),
            block: None,
            taken: Arc::default(),
            receive_window: 0,
            returned: 0,
            send_window: i64::from(crate::control::FIRST_WINDOW_BYTES),
            queues: Default::default(),
            long_first: false,
        };
        connection.output.begin();
        connection.greet();
        if let Err(fault) = connection.receive(received) {
            connection.fail(fault);
        }
        connection
    }

    /// Reads what the socket has, up to a limit. Returns `false` at the end of the connection.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        READ.with_borrow_mut(|space| {
            let mut read = ReadBuf::new(space);
            ready!(Pin::new(&mut self.io).poll_read(cx, &mut read))?;
            let bytes = read.filled();
            self.control.has_read();
            if !self.control.is_closing()
                && let Err(fault) = self.receive(bytes)
            {
                self.fail(fault);
            }
            Poll::Ready(Ok(!bytes.is_empty()))
        })
    }

    /// Processes bytes of the client, which may end within a frame.
    fn receive(&mut self, mut bytes: &[u8]) -> Result<(), Fault> {
        while !self.partial.is_empty() {
            // The head first, because it has the length of the frame.
            let whole = match self.partial.first_chunk() {
                Some(head) => HEAD_BYTES + length(head)?,
                None => HEAD_BYTES,
            };
            let missing = whole - self.partial.len();
            let (next, rest) = bytes.split_at(missing.min(bytes.len()));
            self.partial.extend_from_slice(next);
            bytes = rest;
            if next.len() < missing {
                return Ok(());
            }
            if let Some(head) = self.partial.first_chunk()
                && self.partial.len() == HEAD_BYTES + length(head)?
            {
                let frame = std::mem::take(&mut self.partial);
                self.frame(&frame)?;
            }
        }
        while let Some(head) = bytes.first_chunk() {
            let Some((frame, rest)) = bytes.split_at_checked(HEAD_BYTES + length(head)?) else { break };
            self.frame(frame)?;
            bytes = rest;
        }
        self.partial.extend_from_slice(bytes);
        Ok(())
    }

    /// Processes a complete frame. A fault of a stream ends only this stream.
    fn frame(&mut self, frame: &[u8]) -> Result<(), Fault> {
        if self.control.is_closing() {
            return Ok(());
        }
        let (head, payload) = frame.split_first_chunk().expect("a complete frame");
        match self.received(&frame::Head::read(head), payload) {
            Err(Fault::Stream(stream, code)) => {
                let is_wasted = self.streams.is_unprocessed(stream);
                self.reset(stream, code);
                self.count_reset(is_wasted);
                Ok(())
            }
            result => result,
        }
    }

    /// Lets the calls go on, and writes what they have answered. Returns whether there is more to write at once.
    fn poll_answers(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        self.tasks.begin_round();
        self.streams.last_processed = self.streams.last;
        for _ in 0..WRITES {
            while let Poll::Ready((stream, done)) = self.tasks.poll_next(cx) {
                match done {
                    Done::Answer(answer) => self.answer(stream, answer),
                    Done::Frame(body, frame) => self.produced(stream, body, frame),
                }
            }
            self.grant_taken();
            let written = self.output.poll_write(cx, Pin::new(&mut self.io))?;
            // Streams that have waited for space go on, and may begin new work.
            if written.is_pending() || !self.resume() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Lets the requests under way end, and accepts no others.
    pub fn shut_down(&mut self) {
        self.output.begin();
        self.leave();
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin, S: Service + Unpin> Future for Connection<I, S> {
    type Output = io::Result<()>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        this.output.begin();
        for _ in 0..READS {
            let was_clogged = this.output.is_clogged();
            let read = if was_clogged { Poll::Pending } else { this.poll_read(cx)? };
            if read == Poll::Ready(false) {
                return Poll::Ready(Ok(()));
            }
            this.poll_alarm(cx)?;
            this.poll_deadlines(cx);
            if this.poll_answers(cx)? {
                break;
            }
            if this.has_ended() {
                this.close_when_written(cx)?;
            }
            if read.is_pending() && was_clogged == this.output.is_clogged() {
                this.taken.watch(cx);
                this.tasks.shrink();
                return Poll::Pending;
            }
        }
        // Unlike a plain wake-up, this lets the runtime look at the other sockets first.
        let _ = std::pin::pin!(tokio::task::yield_now()).poll(cx);
        Poll::Pending
    }
}

impl<I, S: Service> Drop for Connection<I, S> {
    fn drop(&mut self) {
        self.cancel_all();
    }
}

/// The length of a frame's payload.
fn length(head: &[u8; HEAD_BYTES]) -> Result<usize, Fault> {
    let length = frame::Head::read(head).length;
    if length > PAYLOAD_BYTES { Err(Fault::Connection(Code::FrameSize)) } else { Ok(length) }
}
