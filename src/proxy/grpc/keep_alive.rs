//! Keep-alives of leases. All clients with the same rights share a few streams to a member, and clients that renew the
//! same lease at the same time share the request.
//!
//! Every response comes from a member, so a client learns at once that its lease has ended. If the member fails, the
//! requests under way go to another one. If there is none, the client's stream ends with an error.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::OptionFuture;
use lockstep_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Status, Streaming};

use super::caller::{Caller, Rights};
use super::payloads::Payloads;
use super::raw::{decode, encode};
use super::shared::{SharedTasks, may_share};
use super::upstream::Upstream;
use super::upstream::fate::{Fate, for_client};
use super::upstream::link::Link;

const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// A member renews the leases of one stream one after the other, and a follower asks the leader each time. So the
/// leases of many clients are spread over this many streams.
const KEEPERS: u64 = 8;
/// How many requests of one client may be under way.
const CLIENT_REQUESTS_MAX: usize = 1_000;
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// If no member has renewed a lease for this long, the clients are told.
const REFUSAL_LIMIT: Duration = Duration::from_secs(5);

type Answer = Result<LeaseKeepAliveResponse, Status>;

/// A request of a client: the lease, and where the answer goes.
struct Renewal {
    lease: i64,
    answers: UnboundedSender<Answer>,
}

type Keeper = UnboundedSender<Renewal>;

pub(super) struct KeepAlives {
    payloads: Payloads,
    upstream: Arc<Upstream>,
    /// By the rights of the clients, whether they need a leader, and the group of the lease.
    keepers: SharedTasks<(Rights, bool, u64), Renewal>,
}

impl KeepAlives {
    pub(super) fn new(upstream: Arc<Upstream>, payloads: Payloads) -> KeepAlives {
        KeepAlives { payloads, upstream, keepers: SharedTasks::default() }
    }

    /// Opens a client's stream.
    pub(crate) async fn admit(self: &Arc<KeepAlives>, request: Request<Streaming<Bytes>>) -> KeepAliveStream {
        let mut stream = self.open(request);
        stream.is_shared = may_share(&self.upstream, &stream.caller).await;
        stream
    }

    /// Opens a stream without a check of its token. If it has one, it shares nothing with other streams.
    pub(super) fn open(self: &Arc<KeepAlives>, request: Request<Streaming<Bytes>>) -> KeepAliveStream {
        let caller = Caller::of(&request);
        let (answers, answered) = unbounded_channel();
        KeepAliveStream {
            all: self.clone(),
            is_shared: caller.rights().are_anonymous(),
            caller,
            keepers: HashMap::new(),
            requests: Some(request.into_inner()),
            answers,
            answered,
            under_way: 0,
        }
    }

    fn keeper(&self, caller: &Caller, group: u64, is_shared: bool) -> Keeper {
        let start = |(rights, needs_leader, _): &(Rights, bool, u64)| {
            let (keeper, renewals) = unbounded_channel();
            let caller = Caller::with(rights, *needs_leader);
            let (upstream, waiting, since) = (self.upstream.clone(), HashMap::new(), Instant::now());
            tokio::spawn(Keeping { upstream, caller, waiting, link: None, since }.run(renewals));
            keeper
        };
        let key = (caller.rights(), caller.needs_leader(), group);
        if is_shared { self.keepers.get(key, start) } else { start(&key) }
    }
}

/// One client's stream.
pub(super) struct KeepAliveStream {
    all: Arc<KeepAlives>,
    caller: Caller,
    /// Whether it uses the keepers of other streams.
    is_shared: bool,
    keepers: HashMap<u64, Keeper>,
    requests: Option<Streaming<Bytes>>,
    answers: UnboundedSender<Answer>,
    answered: UnboundedReceiver<Answer>,
    under_way: usize,
}

impl KeepAliveStream {
    fn renew(&mut self, lease: i64) {
        let group = lease as u64 % KEEPERS;
        let keeper = self.keepers.entry(group).or_insert_with(|| self.all.keeper(&self.caller, group, self.is_shared));
        // A keeper runs as long as there is a handle to it.
        let _ = keeper.send(Renewal { lease, answers: self.answers.clone() });
        self.under_way += 1;
    }
}

impl Stream for KeepAliveStream {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            if let Poll::Ready(Some(answer)) = this.answered.poll_recv(cx) {
                this.under_way -= 1;
                let answer = answer.map(|answer| encode(&answer));
                answer.iter().for_each(|message| this.all.payloads.returned(PATH, message));
                return Poll::Ready(Some(answer));
            }
            let Some(requests) = this.requests.as_mut().filter(|_| this.under_way < CLIENT_REQUESTS_MAX) else {
                return if this.under_way == 0 { Poll::Ready(None) } else { Poll::Pending };
            };
            match Pin::new(requests).poll_next(cx) {
                Poll::Ready(Some(message)) => {
                    let message = message?;
                    this.all.payloads.received(PATH, &message);
                    let request: LeaseKeepAliveRequest = decode(message)?;
                    this.renew(request.id);
                }
                Poll::Ready(None) => this.requests = None,
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

/// The leases that are renewed on one stream to a member.
struct Keeping {
    upstream: Arc<Upstream>,
    caller: Caller,
    /// The clients that wait for the renewal of each lease.
    waiting: HashMap<i64, Vec<UnboundedSender<Answer>>>,
    link: Option<Link>,
    /// The time of the last answer, or of the first request after a break.
    since: Instant,
}

impl Keeping {
    async fn run(mut self, mut renewals: UnboundedReceiver<Renewal>) {
        loop {
            let answer: OptionFuture<_> = self.link.as_mut().map(|link| link.down.recv()).into();
            let ended = tokio::select! {
                renewal = renewals.recv() => match renewal {
                    Some(renewal) => {
                        self.begin(renewal);
                        continue;
                    }
                    None => return,
                },
                Some(answer) = answer => match answer.unwrap_or_else(|| Err(Status::unavailable("the stream ended"))) {
                    Ok(message) => {
                        self.answered(message);
                        continue;
                    }
                    Err(status) => status,
                },
            };
            self.link = None;
            if Fate::of(&ended) == Fate::Answered {
                if ended.code() != Code::Unavailable {
                    // One of the leases is the reason. The others must not suffer from it.
                    self.renew_one_by_one().await;
                } else if self.since.elapsed() >= REFUSAL_LIMIT {
                    self.refuse(&ended);
                }
            }
            if !self.waiting.is_empty() {
                sleep(RETRY_PAUSE).await;
                let leases: Vec<i64> = self.waiting.keys().copied().collect();
                leases.into_iter().for_each(|lease| self.request(lease));
            }
        }
    }

    fn begin(&mut self, renewal: Renewal) {
        if self.waiting.is_empty() {
            self.since = Instant::now();
        }
        let waiting = self.waiting.entry(renewal.lease).or_default();
        waiting.push(renewal.answers);
        if waiting.len() == 1 {
            self.request(renewal.lease);
        }
    }

    fn request(&mut self, lease: i64) {
        let link = self.link.get_or_insert_with(|| self.upstream.link(&self.caller, PATH));
        // If the stream has ended, the request is made again on the next one.
        let _ = link.up.send(encode(&LeaseKeepAliveRequest { id: lease }));
    }

    fn answered(&mut self, message: Bytes) {
        self.since = Instant::now();
        let Ok::<LeaseKeepAliveResponse, _>(answer) = decode(message) else { return };
        for client in self.waiting.remove(&answer.id).unwrap_or_default() {
            let _ = client.send(Ok(answer));
        }
    }

    /// Renews each lease on a stream of its own, so that each client gets the answer to its own request.
    async fn renew_one_by_one(&mut self) {
        let mut waiting: VecDeque<_> = std::mem::take(&mut self.waiting).into_iter().collect();
        while let Some((lease, clients)) = waiting.pop_front() {
            let mut link = self.upstream.link(&self.caller, PATH);
            let _ = link.up.send(encode(&LeaseKeepAliveRequest { id: lease }));
            let answer = link.down.recv().await.unwrap_or_else(|| Err(Status::unavailable("the stream ended")));
            if answer.as_ref().is_err_and(|status| Fate::of(status) != Fate::Answered) {
                // The member has failed meanwhile. The next one gets the request.
                self.waiting.insert(lease, clients);
                continue;
            }
            let answer: Answer = answer.map_err(for_client).and_then(decode);
            clients.iter().for_each(|client| drop(client.send(answer.clone())));
        }
    }

    fn refuse(&mut self, status: &Status) {
        for client in std::mem::take(&mut self.waiting).into_values().flatten() {
            let _ = client.send(Err(for_client(status.clone())));
        }
    }
}
