//! Watches that behave like those of etcd's Go client. All watches of a client share one stream, and are created one
//! after the other. When the connection fails, they are created again on another endpoint, and each continues after
//! the last revision that it has received.
//!
//! An error that ends a watch is delivered once, in the last [`Watched`] of that watch. Each event is delivered
//! once, even if connections fail.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::future::OptionFuture;
use lockstep_proto::etcdserverpb::watch_client::WatchClient;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use lockstep_proto::mvccpb::Event;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::time::sleep;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use super::credentials::needs_login;
use super::retry::NO_LEADER;
use super::{Client, stream_error};

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A response to a watch, or the error that has ended the watch.
#[derive(Clone, Debug, Default)]
pub struct Watched {
    pub header: ResponseHeader,
    pub events: Vec<Event>,
    pub compact_revision: i64,
    pub canceled: bool,
    /// The reason that the server has given for the cancellation.
    pub cancel_reason: String,
    /// The error that has ended the watch. The header is empty, except if a compaction has ended the watch.
    pub error: Option<String>,
}

impl Watched {
    pub fn is_progress_notify(&self) -> bool {
        self.events.is_empty() && !self.canceled && self.compact_revision == 0 && self.header.revision != 0
    }
}

/// All watches of a client. The watches end when the last clone of this handle is dropped.
#[derive(Clone, Debug)]
pub struct Watches(UnboundedSender<Command>);

#[derive(Debug)]
enum Command {
    Watch(Watch),
    Progress,
}

#[derive(Debug)]
struct Watch {
    /// The start revision in this request is kept up to date, so that the request can resume the watch.
    request: WatchCreateRequest,
    out: UnboundedSender<Watched>,
}

impl Watches {
    /// Must be called within a Tokio runtime.
    pub fn of(client: &Client) -> Watches {
        let (sender, commands) = mpsc::unbounded_channel();
        tokio::spawn(Multiplexer::new(client.clone()).run(commands));
        Watches(sender)
    }

    pub fn watch(&self, request: WatchCreateRequest) -> UnboundedReceiver<Watched> {
        let (out, watched) = mpsc::unbounded_channel();
        let _ = self.0.send(Command::Watch(Watch { request, out }));
        watched
    }

    /// Requests a progress notification for all watches.
    pub fn request_progress(&self) {
        let _ = self.0.send(Command::Progress);
    }
}

/// The shared stream, and the watches on it.
struct Multiplexer {
    client: Client,
    stream: Option<Stream>,
    /// Watches that are not created yet, in order. The create request of the first watch has been sent.
    waiting: VecDeque<Watch>,
    live: BTreeMap<i64, Watch>,
    pause: Duration,
    /// How often a member has had no leader since the last response.
    refusals: usize,
}

struct Stream {
    up: UnboundedSender<WatchRequest>,
    down: UnboundedReceiver<Result<WatchResponse, Status>>,
}

impl Multiplexer {
    fn new(client: Client) -> Multiplexer {
        let (waiting, live) = Default::default();
        Multiplexer { client, stream: None, waiting, live, pause: PAUSE_MIN, refusals: 0 }
    }

    async fn run(mut self, mut commands: UnboundedReceiver<Command>) {
        loop {
            let next: OptionFuture<_> = self.stream.as_mut().map(|stream| stream.down.recv()).into();
            tokio::select! {
                command = commands.recv() => match command {
                    Some(Command::Watch(watch)) => {
                        self.waiting.push_back(watch);
                        if self.waiting.len() == 1 {
                            self.create_next();
                        }
                    }
                    Some(Command::Progress) => self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})),
                    None => return,
                },
                Some(answer) = next => match answer {
                    Some(Ok(refused)) if refused.created && needs_login(&refused.cancel_reason) => {
                        self.broken(Status::unauthenticated(refused.cancel_reason)).await;
                    }
                    Some(Ok(response)) => self.take(response),
                    Some(Err(status)) => self.broken(status).await,
                    None => self.broken(Status::unavailable("the stream ended")).await,
                },
            }
        }
    }

    fn take(&mut self, response: WatchResponse) {
        (self.pause, self.refusals) = (PAUSE_MIN, 0);
        self.client.note_answer();
        let id = response.watch_id;
        let watched = Watched {
            header: response.header.unwrap_or_default(),
            events: response.events,
            compact_revision: response.compact_revision,
            canceled: response.canceled,
            cancel_reason: response.cancel_reason.clone(),
            error: None,
        };
        if response.created {
            let Some(mut watch) = self.waiting.pop_front() else { return };
            if id == -1 || (response.canceled && !response.cancel_reason.is_empty()) {
                let error = Some(response.cancel_reason);
                let _ = watch.out.send(Watched { canceled: true, error, ..Default::default() });
            } else {
                if watch.request.start_revision == 0 {
                    watch.request.start_revision = watched.header.revision + 1;
                }
                self.live.insert(id, watch);
            }
            self.create_next();
        } else if response.canceled {
            let Some(watch) = self.live.remove(&id) else { return };
            // As in Go's client, a cancellation that is not due to a compaction ends the watch without a message.
            if response.compact_revision != 0 {
                let error = Some("etcdserver: mvcc: required revision has been compacted".into());
                let _ = watch.out.send(Watched { error, ..watched });
            }
        } else if id == -1 {
            // A progress notification for all watches does not say which events each watch has received, so it does
            // not change the revision from which a watch resumes.
            self.live.values().for_each(|watch| drop(watch.out.send(watched.clone())));
        } else {
            self.deliver(id, watched);
        }
    }

    fn deliver(&mut self, id: i64, watched: Watched) {
        let Some(watch) = self.live.get_mut(&id) else { return };
        let last = watched.events.last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
        let next = last.unwrap_or(watched.header.revision) + 1;
        watch.request.start_revision = next.max(watch.request.start_revision);
        if watch.out.send(watched).is_err() {
            self.live.remove(&id);
            self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id }));
        }
    }

    /// The stream has failed. If a retry may help, creates all watches again on another endpoint; otherwise ends
    /// them with this error.
    async fn broken(&mut self, status: Status) {
        self.stream = None;
        let waiting = std::mem::take(&mut self.waiting);
        self.waiting = std::mem::take(&mut self.live).into_values().chain(waiting).collect();
        self.waiting.retain(|watch| !watch.out.is_closed());
        let status = self.client.handle_failure(status);
        self.refusals += usize::from(status.message() == NO_LEADER);
        let has_no_leader = self.refusals >= self.client.endpoints.len();
        let is_final = |status: &Status| !matches!(status.code(), Code::Unavailable | Code::Internal) || has_no_leader;
        if let Some(status) = self.client.log_in_again(status).await.err().filter(is_final) {
            self.refusals = 0;
            for watch in self.waiting.drain(..) {
                let error = Some(stream_error(&status));
                let _ = watch.out.send(Watched { canceled: true, error, ..Default::default() });
            }
            return;
        }
        sleep(self.pause).await;
        self.pause = (self.pause * 5 / 4 + PAUSE_MIN).min(PAUSE_MAX);
        self.create_next();
    }

    fn create_next(&mut self) {
        if let Some(watch) = self.waiting.front() {
            let request = watch.request.clone();
            self.send(RequestUnion::CreateRequest(request));
        }
    }

    fn send(&mut self, request: RequestUnion) {
        let stream = self.stream.get_or_insert_with(|| Stream::open(self.client.clone()));
        let _ = stream.up.send(WatchRequest { request_union: Some(request) });
    }
}

impl Stream {
    /// Starts a task that opens the stream and reads from it. The task ends when the stream ends, or when the
    /// returned `Stream` is dropped.
    fn open(client: Client) -> Stream {
        let (up, requests) = mpsc::unbounded_channel();
        let (answers, down) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let channel = tokio::select! {
                channel = client.connection() => channel,
                () = answers.closed() => return,
            };
            let mut request = Request::new(UnboundedReceiverStream::new(requests));
            require_leader(&mut request);
            let mut watch = WatchClient::new(channel.service).max_decoding_message_size(channel.receive_bytes_max);
            let opened = tokio::select! {
                opened = watch.watch(request) => opened,
                () = answers.closed() => return,
            };
            let mut stream = match opened {
                Ok(response) => response.into_inner(),
                Err(status) => return drop(answers.send(Err(status))),
            };
            loop {
                let answer = tokio::select! {
                    answer = stream.message() => answer,
                    () = answers.closed() => return,
                };
                let is_last = !matches!(answer, Ok(Some(_)));
                if let Some(answer) = answer.transpose() {
                    let _ = answers.send(answer);
                }
                if is_last {
                    return;
                }
            }
        });
        Stream { up, down }
    }
}

/// Sets a header that makes a member refuse the request at once if it knows no leader, instead of letting the client
/// wait.
pub(crate) fn require_leader<T>(request: &mut Request<T>) {
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
}
