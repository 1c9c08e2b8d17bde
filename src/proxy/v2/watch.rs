//! Watches that outlast their member. When a member fails, another one continues with the next event, so the client
//! misses none and sees none twice.
//!
//! A member serves a stream of events only from now on. So after a failure, the proxy asks for one event after the
//! other (`waitIndex`).

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use lockstep_host::golang::parse_bool;
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::forward::Asked;
use super::member::{Answer, Failure};
use super::members::Members;

/// How long a watch may be without a member before its client is told.
const RESUME_LIMIT: Duration = Duration::from_secs(30);
const RESUME_PAUSE: Duration = Duration::from_millis(200);
/// After its event, the rest of a response should arrive in this time. The connection can then be used again.
const END_LIMIT: Duration = Duration::from_secs(1);

pub(super) struct Watch {
    members: Arc<Members>,
    asked: Asked,
    /// Whether the client wants all events, and not only the next one.
    is_stream: bool,
    /// The index from which on the client needs events.
    since: u64,
    answer: Option<Answer>,
    /// The part of an event that has arrived.
    received: BytesMut,
    /// Whether the present response has brought an event.
    has_event: bool,
    is_over: bool,
}

/// What the proxy needs to know of an event.
#[derive(Deserialize)]
struct Event {
    node: Node,
}

#[derive(Deserialize)]
struct Node {
    #[serde(rename = "modifiedIndex")]
    modified_index: u64,
}

/// Whether the answer to this request comes only with the next event.
pub(super) fn is_watch(asked: &Asked) -> bool {
    asked.method == Method::GET && asked.target.path().starts_with("/v2/keys") && flag(&asked.target, "wait")
}

fn flag(target: &Uri, name: &str) -> bool {
    value(target, name).is_some_and(|value| parse_bool(value.as_bytes()).unwrap_or_default())
}

fn value<'a>(target: &'a Uri, name: &str) -> Option<&'a str> {
    let mut pairs = target.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
}

/// The request for the next event from `since` on.
fn next_event(target: &Uri, since: u64) -> Option<Uri> {
    let query = target.query().unwrap_or_default().split('&');
    let is_kept = |pair: &&str| !["waitIndex", "stream"].contains(&pair.split('=').next().unwrap_or_default());
    let query: Vec<&str> = query.filter(is_kept).collect();
    format!("{}?{}&waitIndex={since}", target.path(), query.join("&")).parse().ok()
}

impl Watch {
    /// `answer` is the body of the first member's response, and `headers` are its headers.
    pub(super) fn new(members: Arc<Members>, asked: Asked, headers: &HeaderMap, answer: Answer) -> Watch {
        let wanted = value(&asked.target, "waitIndex").and_then(|index| index.parse().ok()).filter(|index| *index > 0);
        let index = headers.get("x-etcd-index").and_then(|index| index.to_str().ok()?.parse::<u64>().ok());
        Watch {
            members,
            is_stream: flag(&asked.target, "stream"),
            since: wanted.unwrap_or(index.unwrap_or_default() + 1),
            asked,
            answer: Some(answer),
            received: BytesMut::new(),
            has_event: false,
            is_over: false,
        }
    }

    pub(super) fn into_body(self) -> Body {
        Body::from_stream(stream::unfold(self, |mut watch| async move {
            let event = watch.next().await?;
            watch.is_over |= event.is_err();
            Some((event, watch))
        }))
    }

    async fn next(&mut self) -> Option<Result<Bytes, String>> {
        while !self.is_over {
            if let Some(event) = self.take_event() {
                if !self.is_stream {
                    self.is_over = true;
                    self.finish();
                }
                return Some(Ok(event));
            }
            let chunk = match &mut self.answer {
                Some(answer) => answer.chunk().await,
                None => match self.resume().await {
                    Ok(answer) => {
                        self.answer = Some(answer);
                        continue;
                    }
                    Err(error) => return Some(Err(error)),
                },
            };
            match chunk {
                Some(Ok(chunk)) => self.received.extend_from_slice(&chunk),
                // The member has failed or stopped, or has sent the only event of this response.
                ended => {
                    if let Some(Err(error)) = ended {
                        debug!(error, "a watch continues at another member");
                    }
                    self.received.clear();
                    self.answer = None;
                    if !std::mem::take(&mut self.has_event) {
                        // A member that stops may answer at once, without an event.
                        sleep(RESUME_PAUSE).await;
                    }
                }
            }
        }
        None
    }

    /// Returns the next event that has arrived completely. Each is a line.
    fn take_event(&mut self) -> Option<Bytes> {
        let end = self.received.iter().position(|byte| *byte == b'\n')?;
        let event = self.received.split_to(end + 1).freeze();
        if let Ok(Event { node }) = serde_json::from_slice(&event) {
            (self.since, self.has_event) = (node.modified_index + 1, true);
        }
        Some(event)
    }

    /// Reads the end of the response, after which the connection can be used again.
    fn finish(&mut self) {
        if let Some(mut answer) = self.answer.take() {
            tokio::spawn(async move { drop(timeout(END_LIMIT, answer.chunk()).await) });
        }
    }

    /// Finds a member that continues the watch.
    async fn resume(&self) -> Result<Answer, String> {
        let target = next_event(&self.asked.target, self.since).ok_or("the watch cannot be continued")?;
        let asked = Asked { target, ..self.asked.clone() };
        let began = Instant::now();
        while began.elapsed() < RESUME_LIMIT {
            for member in self.members.in_order() {
                match member.send(asked.request()).await {
                    Ok(response) if response.status() == StatusCode::OK => return Ok(response.into_body()),
                    Ok(response) if response.status().is_client_error() => {
                        return Err(format!("{} does not continue the watch: {}", member.url, response.status()));
                    }
                    Ok(_) => {}
                    Err(Failure::Unsent(error) | Failure::Lost(error)) => member.fail(&error),
                }
            }
            sleep(RESUME_PAUSE).await;
        }
        Err("no member continues the watch".to_owned())
    }
}
