//! The frames of the client.

use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::Service;
use crate::connection::{Connection, Known, Work};
use crate::frame::{self, *};
use crate::head::{Fields, Head};
use crate::received::{Cancelled, Inbox};
use crate::streams::{Receiving, Stream, WINDOW_BYTES};

/// The number of heads that are recognised by their blocks, and the length of the longest such block.
const KNOWN: usize = 8;
const KNOWN_BYTES: usize = 128;
/// A message is held until its stream ends if it is no longer than this.
const HELD_BYTES: usize = 512;
/// How many unary calls may wait for their messages. The service learns of others at once, and can limit them.
const MOST_EXPECTING: usize = 256;
/// A header block that is longer than this ends the connection.
const BLOCK_BYTES: usize = 64 << 10;
/// What precedes a message of gRPC: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// The priority of a stream, which is ignored.
const PRIORITY_BYTES: usize = 5;
const TOO_LARGE: http::StatusCode = http::StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;

/// A header block that goes on in a CONTINUATION frame.
pub(crate) struct Block {
    stream: u32,
    is_end: bool,
    bytes: Vec<u8>,
}

impl<I: AsyncRead + AsyncWrite + Unpin, S: Service + Unpin> Connection<I, S> {
    pub(crate) fn received(&mut self, head: &frame::Head, payload: &[u8]) -> Result<(), Fault> {
        self.control.check_first(head.kind)?;
        if self.block.is_some() && head.kind != CONTINUATION {
            return Err(Fault::Connection(Code::Protocol));
        }
        match head.kind {
            DATA => self.data(head, payload),
            HEADERS => self.headers(head, payload),
            CONTINUATION => self.continuation(head, payload),
            PRIORITY => check_priority(head.stream, payload),
            RST_STREAM => self.cancel(head, payload),
            SETTINGS => self.settings(head, payload),
            PUSH_PROMISE => Err(Fault::Connection(Code::Protocol)),
            PING => self.ping(head, payload),
            GOAWAY if head.stream != 0 => Err(Fault::Connection(Code::Protocol)),
            WINDOW_UPDATE => self.window_update(head, payload),
            // A client that leaves closes the connection itself. Frames of unknown kinds are ignored.
            _ => Ok(()),
        }
    }

    /// Fails if the client has not opened this stream yet. It may have opened any of those that are ignored.
    pub(crate) fn check_known(&self, stream: u32) -> Result<(), Fault> {
        let is_idle = stream.is_multiple_of(2) || (stream > self.streams.last && !self.control.ignores(stream));
        if is_idle { Err(Fault::Connection(Code::Protocol)) } else { Ok(()) }
    }

    fn headers(&mut self, head: &frame::Head, payload: &[u8]) -> Result<(), Fault> {
        if head.stream.is_multiple_of(2) {
            return Err(Fault::Connection(Code::Protocol));
        }
        let mut fragment = unpadded(head, payload)?;
        let mut priority = Ok(());
        if head.has(HAS_PRIORITY) {
            let (first, rest) = fragment.split_at_checked(PRIORITY_BYTES).ok_or(Fault::Connection(Code::FrameSize))?;
            (priority, fragment) = (check_priority(head.stream, first), rest);
        }
        if !head.has(END_HEADERS) {
            self.block = Some(Block { stream: head.stream, is_end: head.has(END_STREAM), bytes: fragment.to_vec() });
            return priority;
        }
        self.block(head.stream, head.has(END_STREAM), fragment)?;
        priority
    }

    fn continuation(&mut self, head: &frame::Head, payload: &[u8]) -> Result<(), Fault> {
        let mut block = self.block.take().filter(|block| block.stream == head.stream);
        let Some(begun) = &mut block else { return Err(Fault::Connection(Code::Protocol)) };
        begun.bytes.extend_from_slice(payload);
        if begun.bytes.len() > BLOCK_BYTES {
            return Err(Fault::Connection(Code::EnhanceYourCalm));
        }
        match block {
            Some(whole) if head.has(END_HEADERS) => self.block(whole.stream, whole.is_end, &whole.bytes),
            begun => {
                self.block = begun;
                Ok(())
            }
        }
    }

    /// Processes a complete header block: a new request, or the trailers of one.
    fn block(&mut self, number: u32, is_end: bool, block: &[u8]) -> Result<(), Fault> {
        if number <= self.streams.last {
            return self.trailers(number, is_end, block);
        }
        let (head, call) = match self.known.iter().find(|known| *known.block == *block) {
            Some(known) => (Some(known.head.clone()), Some(known.call.clone())),
            None => self.decode(block)?,
        };
        if self.control.ignores(number) {
            return Ok(());
        }
        self.streams.last = number;
        let head = head.ok_or(Fault::Stream(number, Code::Protocol))?;
        if self.streams.open.len() >= self.options.max_streams as usize {
            return Err(Fault::Stream(number, Code::RefusedStream));
        }
        if is_end && head.length.is_some_and(|length| length > 0) {
            return Err(Fault::Stream(number, Code::Protocol));
        }
        let receiving = match call {
            Some(call) if !is_end && self.streams.expecting < MOST_EXPECTING => {
                Receiving::Message { head: head.clone(), call, held: Bytes::new() }
            }
            _ => Receiving::Ended,
        };
        let is_call = matches!(receiving, Receiving::Message { .. });
        let deadline = self.service.time_limit(&head).and_then(|limit| self.control.last_read.checked_add(limit));
        if let Some(deadline) = deadline {
            self.deadlines.add(deadline);
        }
        let stream = Stream {
            receiving,
            receive_window: i64::from(WINDOW_BYTES),
            taken: 0,
            missing: head.length,
            send_window: self.control.stream_window,
            place: None,
            sending: None,
            deadline,
        };
        self.streams.open.insert(number, stream);
        match is_call {
            true => self.streams.expecting += 1,
            false => self.begin(number, &head, is_end),
        }
        Ok(())
    }

    /// Decodes the head of a request. It is `None` if it is malformed.
    #[expect(clippy::type_complexity, reason = "both parts are used at once")]
    fn decode(&mut self, block: &[u8]) -> Result<(Option<Arc<Head>>, Option<S::Call>), Fault> {
        let (fields, has_changed) = self.read_fields(block)?;
        let head = fields.request().map(Arc::new);
        let call = head.as_ref().filter(|head| !head.is_too_large()).and_then(|head| self.service.call(head));
        if let (Some(head), Some(call)) = (&head, &call)
            && !has_changed
            && block.len() <= KNOWN_BYTES
        {
            if self.known.len() == KNOWN {
                self.known.remove(0);
            }
            self.known.push(Known { block: block.into(), head: head.clone(), call: call.clone() });
        }
        Ok((head, call))
    }

    /// Decodes a block. Also returns whether the client's table has changed with it.
    fn read_fields(&mut self, block: &[u8]) -> Result<(Fields, bool), Fault> {
        let mut fields = Fields::default();
        let decoded = self.decoder.decode(block, |field| fields.add(field));
        let has_changed = decoded.map_err(|_| Fault::Connection(Code::Compression))?;
        if has_changed {
            // The numbers of all fields have changed.
            self.known.clear();
        }
        Ok((fields, has_changed))
    }

    /// Fields after the body. They have no meaning here, but the client's table may change with them.
    fn trailers(&mut self, number: u32, is_end: bool, block: &[u8]) -> Result<(), Fault> {
        let (fields, _) = self.read_fields(block)?;
        let Some(stream) = self.streams.open.get(&number) else {
            return match self.streams.ended(number) {
                Some(true) => Ok(()),
                Some(false) => Err(Fault::Connection(Code::StreamClosed)),
                // Opening a stream with a higher ID has closed this unused one.
                None => Err(Fault::Connection(Code::Protocol)),
            };
        };
        if matches!(stream.receiving, Receiving::Ended) {
            return Err(Fault::Stream(number, Code::StreamClosed));
        }
        if !is_end || !fields.are_trailers() {
            return Err(Fault::Stream(number, Code::Protocol));
        }
        self.body(number, &[], true)
    }

    fn data(&mut self, head: &frame::Head, payload: &[u8]) -> Result<(), Fault> {
        self.check_known(head.stream)?;
        let data = unpadded(head, payload)?;
        self.receive_window -= payload.len() as i64;
        if self.receive_window < 0 {
            return Err(Fault::Connection(Code::FlowControl));
        }
        let Some(stream) = self.streams.open.get_mut(&head.stream) else {
            self.give_back(payload.len());
            return match self.streams.ended(head.stream) {
                Some(true) => Ok(()),
                _ if self.control.ignores(head.stream) => Ok(()),
                _ => Err(Fault::Stream(head.stream, Code::StreamClosed)),
            };
        };
        stream.receive_window -= payload.len() as i64;
        let is_over = stream.receive_window < 0;
        let is_ended = matches!(stream.receiving, Receiving::Ended);
        // The padding is of no use to anybody.
        stream.taken += (payload.len() - data.len()) as u32;
        self.give_back(payload.len() - data.len());
        if is_over || is_ended {
            self.give_back(data.len());
            let code = if is_ended { Code::StreamClosed } else { Code::FlowControl };
            return Err(Fault::Stream(head.stream, code));
        }
        self.body(head.stream, data, head.has(END_STREAM))
    }

    /// Processes the next part of a request's body.
    fn body(&mut self, number: u32, data: &[u8], is_end: bool) -> Result<(), Fault> {
        let Some(stream) = self.streams.open.get_mut(&number) else { return Ok(()) };
        if let Some(missing) = &mut stream.missing {
            let left = missing.checked_sub(data.len() as u64).filter(|left| !is_end || *left == 0);
            let Some(left) = left else {
                self.give_back(data.len());
                return Err(Fault::Stream(number, Code::Protocol));
            };
            *missing = left;
        }
        match &mut stream.receiving {
            Receiving::Message { call, held, .. } => {
                let is_first = held.is_empty() && is_one_message(data);
                if is_end && (is_first || (data.is_empty() && !held.is_empty())) {
                    let message = if is_first { Bytes::copy_from_slice(data) } else { std::mem::take(held) };
                    let length = message.len();
                    let answering = self.service.answer(call, message.slice(PREFIX_BYTES..));
                    stream.receiving = Receiving::Ended;
                    self.streams.expecting -= 1;
                    stream.place = Some(self.tasks.insert(Work::Answer(number, answering)));
                    self.give_back(length);
                } else if is_first && data.len() <= HELD_BYTES {
                    *held = Bytes::copy_from_slice(data);
                } else {
                    // A long message, or one with a fault: a request like any other.
                    let Receiving::Message { head, held, .. } =
                        std::mem::replace(&mut stream.receiving, Receiving::Ended)
                    else {
                        return Ok(());
                    };
                    self.streams.expecting -= 1;
                    self.begin(number, &head, false);
                    self.push(number, &held, false);
                    self.push(number, data, is_end);
                }
            }
            Receiving::Body(_) => self.push(number, data, is_end),
            Receiving::Ended => {}
        }
        Ok(())
    }

    fn push(&mut self, number: u32, data: &[u8], is_end: bool) {
        let Some(stream) = self.streams.open.get_mut(&number) else { return };
        if let Receiving::Body(inbox) = &stream.receiving {
            if !data.is_empty() {
                inbox.push(data);
            }
            if is_end {
                inbox.end(Ok(()));
                stream.receiving = Receiving::Ended;
            }
        }
    }

    /// Passes a request to the service, with a body that may still arrive.
    fn begin(&mut self, number: u32, head: &Head, is_end: bool) {
        let (inbox, body) = Inbox::open(number, &self.taken);
        if is_end {
            inbox.end(Ok(()));
        }
        let answering = (!head.is_too_large()).then(|| self.service.respond(head.request(body)));
        let Some(stream) = self.streams.open.get_mut(&number) else { return };
        if !is_end {
            stream.receiving = Receiving::Body(inbox);
        }
        match answering {
            Some(answering) => stream.place = Some(self.tasks.insert(Work::Response(number, answering))),
            None => {
                let mut response = Response::new(());
                *response.status_mut() = TOO_LARGE;
                self.head(number, &response.into_parts().0, true);
            }
        }
    }

    fn cancel(&mut self, head: &frame::Head, payload: &[u8]) -> Result<(), Fault> {
        frame::number(payload)?;
        self.check_known(head.stream)?;
        let is_wasted = self.streams.is_unprocessed(head.stream);
        self.end(head.stream, false);
        self.count_reset(is_wasted);
        Ok(())
    }

    /// Ends a stream, and drops what is under way for it.
    pub(crate) fn end(&mut self, number: u32, is_early: bool) {
        let Some(stream) = self.streams.open.remove(&number) else { return };
        self.streams.remember(number, is_early);
        if let Some(place) = stream.place {
            self.tasks.remove(place);
        }
        match stream.receiving {
            Receiving::Body(inbox) => inbox.end(Err(Cancelled)),
            Receiving::Message { held, .. } => {
                self.streams.expecting -= 1;
                self.give_back(held.len());
            }
            Receiving::Ended => {}
        }
    }
}

/// Whether these bytes are exactly one message of gRPC, which is not compressed.
fn is_one_message(data: &[u8]) -> bool {
    let Some(([0, length @ ..], message)) = data.split_first_chunk::<PREFIX_BYTES>() else { return false };
    u32::from_be_bytes(*length) as usize == message.len()
}

/// Checks the priority of a stream (RFC 7540, section 5.3.1).
fn check_priority(stream: u32, payload: &[u8]) -> Result<(), Fault> {
    if stream == 0 {
        return Err(Fault::Connection(Code::Protocol));
    }
    let parent = payload.first_chunk().filter(|_| payload.len() == PRIORITY_BYTES);
    let parent = parent.ok_or(Fault::Stream(stream, Code::FrameSize))?;
    let depends_on_itself = u32::from_be_bytes(*parent) & 0x7fff_ffff == stream;
    if depends_on_itself { Err(Fault::Stream(stream, Code::Protocol)) } else { Ok(()) }
}
