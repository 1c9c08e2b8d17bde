//! The deadlines of calls, which clients set with `grpc-timeout`.
//!
//! A client normally cancels a late call itself. One that is frozen or cut off does not, and its `Lock` would stay in
//! the queue. Nearly every call has a deadline, and nearly none reaches it. So a connection has one timer, for the
//! earliest deadline, and looks at its open streams when that has passed.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::Service;
use crate::connection::Connection;
use crate::frame::Code;

static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
const MOST_DIGITS: usize = 8;
/// The minimum time between two looks at all streams of a connection.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// A value of `grpc-timeout` that is not a number of up to eight digits with a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MalformedTimeout(pub HeaderValue);

#[derive(Default)]
pub(crate) struct Deadlines {
    /// No stream is ended before this time.
    next: Option<Instant>,
    last_look: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

/// The time limit that the headers of a call set.
pub fn grpc_timeout(headers: &HeaderMap) -> Result<Option<Duration>, MalformedTimeout> {
    let Some(value) = headers.get(&GRPC_TIMEOUT) else { return Ok(None) };
    duration(value.as_bytes()).map(Some).ok_or_else(|| MalformedTimeout(value.clone()))
}

fn duration(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last().filter(|(_, digits)| (1..=MOST_DIGITS).contains(&digits.len()))?;
    let append = |number: u64, digit: &u8| digit.is_ascii_digit().then(|| number * 10 + u64::from(digit - b'0'));
    let number = digits.iter().try_fold(0, append)?;
    Some(match unit {
        b'H' => Duration::from_secs(number * 3_600),
        b'M' => Duration::from_secs(number * 60),
        b'S' => Duration::from_secs(number),
        b'm' => Duration::from_millis(number),
        b'u' => Duration::from_micros(number),
        b'n' => Duration::from_nanos(number),
        _ => return None,
    })
}

impl Deadlines {
    pub(crate) fn add(&mut self, deadline: Instant) {
        if self.next.is_some_and(|next| next <= deadline) {
            return;
        }
        let next = self.last_look.map_or(deadline, |last| deadline.max(last + LOOK_INTERVAL));
        self.next = Some(next);
        match &mut self.timer {
            Some(timer) => timer.as_mut().reset(next),
            None => self.timer = Some(Box::pin(sleep_until(next))),
        }
    }

    fn is_due(&mut self, cx: &mut Context<'_>) -> bool {
        self.next.is_some() && self.timer.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready())
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin, S: Service + Unpin> Connection<I, S> {
    /// Ends the calls whose deadlines have passed.
    pub(crate) fn poll_deadlines(&mut self, cx: &mut Context<'_>) {
        while self.deadlines.is_due(cx) {
            let now = Instant::now();
            (self.deadlines.next, self.deadlines.last_look) = (None, Some(now));
            let all = self.streams.open.iter().filter_map(|(number, stream)| Some((stream.deadline?, *number)));
            let late: Vec<_> = all.clone().filter(|(deadline, _)| *deadline <= now).collect();
            if let Some((next, _)) = all.filter(|(deadline, _)| *deadline > now).min() {
                self.deadlines.add(next);
            }
            late.into_iter().for_each(|(_, number)| self.expire(number));
        }
    }

    fn expire(&mut self, number: u32) {
        // An answer that has begun may stand within a message, where no status can follow.
        if self.streams.open.get(&number).is_some_and(|stream| stream.sending.is_some()) {
            return self.reset(number, Code::Cancel);
        }
        let (mut head, ()) = Response::new(()).into_parts();
        head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        head.headers.insert("grpc-status", HeaderValue::from_static("4"));
        head.headers.insert("grpc-message", HeaderValue::from_static("context deadline exceeded"));
        self.head(number, &head, true);
    }
}
