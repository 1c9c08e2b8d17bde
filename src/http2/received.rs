//! The body of a request, which arrives while the service reads it.
//!
//! What the service has taken is granted to the client again (flow control). So a service that does not read holds up
//! its client, and not the memory of this server.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

/// The client has cancelled the request, or its connection has ended.
#[derive(Clone, Copy, Debug)]
pub struct Cancelled;

impl fmt::Display for Cancelled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the client has cancelled the request")
    }
}

impl std::error::Error for Cancelled {}

/// The body of a request.
pub struct Received(Arc<Inbox>);

/// The end of a [`Received`] at the connection.
pub(crate) struct Inbox {
    stream: u32,
    state: Mutex<State>,
    taken: Arc<Taken>,
}

#[derive(Default)]
struct State {
    /// What has arrived. Small frames are joined here: some clients send each message in one of its own.
    data: BytesMut,
    end: Option<Result<(), Cancelled>>,
    reader: Option<Waker>,
    /// The service has dropped the body.
    is_unwanted: bool,
}

/// How much the services of a connection have taken from their bodies, by stream.
#[derive(Default)]
pub(crate) struct Taken(Mutex<(Vec<Part>, Option<Waker>)>);

/// A stream, and a number of bytes.
type Part = (u32, usize);

impl Inbox {
    pub(crate) fn open(stream: u32, taken: &Arc<Taken>) -> (Arc<Inbox>, Received) {
        let inbox = Arc::new(Inbox { stream, state: Mutex::default(), taken: taken.clone() });
        (inbox.clone(), Received(inbox))
    }

    pub(crate) fn push(&self, data: &[u8]) {
        let mut state = self.state.lock();
        if state.is_unwanted {
            return self.taken.add(self.stream, data.len());
        }
        state.data.extend_from_slice(data);
        state.reader.take().into_iter().for_each(Waker::wake);
    }

    pub(crate) fn end(&self, how: Result<(), Cancelled>) {
        let mut state = self.state.lock();
        state.end.get_or_insert(how);
        state.reader.take().into_iter().for_each(Waker::wake);
    }
}

impl Taken {
    fn add(&self, stream: u32, bytes: usize) {
        if bytes > 0 {
            let mut state = self.0.lock();
            state.0.push((stream, bytes));
            state.1.take().into_iter().for_each(Waker::wake);
        }
    }

    pub(crate) fn all(&self) -> Vec<Part> {
        std::mem::take(&mut self.0.lock().0)
    }

    /// Wakes `cx` when more is taken.
    pub(crate) fn watch(&self, cx: &mut Context<'_>) {
        let mut state = self.0.lock();
        if !state.0.is_empty() {
            cx.waker().wake_by_ref();
        } else if !state.1.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            state.1 = Some(cx.waker().clone());
        }
    }
}

impl Body for Received {
    type Data = Bytes;
    type Error = Cancelled;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Cancelled>>> {
        let inbox = &self.0;
        let mut state = inbox.state.lock();
        if !state.data.is_empty() {
            let data = std::mem::take(&mut state.data).freeze();
            drop(state);
            inbox.taken.add(inbox.stream, data.len());
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        match state.end {
            Some(Ok(())) => Poll::Ready(None),
            Some(Err(cancelled)) => Poll::Ready(Some(Err(cancelled))),
            None => {
                state.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        let state = self.0.state.lock();
        state.data.is_empty() && matches!(state.end, Some(Ok(())))
    }

    fn size_hint(&self) -> SizeHint {
        let state = self.0.state.lock();
        match state.end {
            Some(Ok(())) => SizeHint::with_exact(state.data.len() as u64),
            _ => SizeHint::default(),
        }
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        let unread = {
            let mut state = self.0.state.lock();
            state.is_unwanted = true;
            std::mem::take(&mut state.data).len()
        };
        self.0.taken.add(self.0.stream, unread);
    }
}
