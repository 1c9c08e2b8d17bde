//! Keeps leases alive like etcd's Go client, which sends a keep-alive request every third of the TTL. If the stream
//! of requests fails, a new stream is opened on another endpoint. The requests end when the lease has ended, or
//! when no response has arrived for a whole TTL.

use std::time::Duration;

use lockstep_proto::etcdserverpb::lease_client::LeaseClient;
use lockstep_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use super::watch::require_leader;
use super::{Client, never, stream_error};

/// The default TTL of a session.
pub const TTL_DEFAULT_S: i64 = 60;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A lease that is kept alive as long as this session exists, for a lock or an election.
#[derive(Debug)]
pub struct Session {
    pub lease: i64,
    kept: UnboundedReceiver<LeaseKeepAliveResponse>,
    /// Ends with the earliest time at which the lease can expire.
    keeper: JoinHandle<Instant>,
}

impl Session {
    pub async fn open(client: &Client, ttl_s: i64) -> Result<Session, String> {
        Session::open_with_notice(client, ttl_s, Duration::ZERO).await
    }

    /// Opens a session that ends `notice` before its lease can, so that its holder has time to stop.
    pub async fn open_with_notice(client: &Client, ttl_s: i64, notice: Duration) -> Result<Session, String> {
        let ttl_s = if ttl_s > 0 { ttl_s } else { TTL_DEFAULT_S };
        let lease = client.lease_grant_until(never(), ttl_s).await?.id;
        let (kept, keeper) = spawn_keeper(client, lease, notice);
        Ok(Session { lease, kept, keeper })
    }

    /// Returns when the lease has ended, or may have ended.
    pub async fn expired(&mut self) {
        while self.kept.recv().await.is_some() {}
    }

    /// Waits for the end of the session, and returns how long the lease is still sure to last.
    pub async fn ending(mut self) -> Duration {
        self.expired().await;
        self.keeper.await.map_or(Duration::ZERO, |expiry| expiry.saturating_duration_since(Instant::now()))
    }
}

/// Keeps a lease alive, and sends the responses to the returned channel. The channel closes when the lease has
/// ended, or may have ended. Must be called within a Tokio runtime.
pub fn keep_alive(client: &Client, id: i64) -> UnboundedReceiver<LeaseKeepAliveResponse> {
    spawn_keeper(client, id, Duration::ZERO).0
}

fn spawn_keeper(
    client: &Client,
    id: i64,
    notice: Duration,
) -> (UnboundedReceiver<LeaseKeepAliveResponse>, JoinHandle<Instant>) {
    let (answers, kept) = mpsc::unbounded_channel();
    let client = client.clone();
    let keeper = tokio::spawn(async move {
        let first_limit =
            client.settings.dialing.dialer.timeout.map_or(Duration::from_secs(5), |t| t + Duration::from_secs(1));
        let now = Instant::now();
        let mut keeper = Keeper { client, id, answers, notice, deadline: now + first_limit, expiry: now };
        loop {
            let sent = Instant::now();
            let over = timeout_at(keeper.deadline, keeper.opened()).await;
            let stream = match over {
                Err(_) => return keeper.expiry,
                Ok(Ok(stream)) => stream,
                Ok(Err(status)) => {
                    let _ = keeper.client.log_in_again(keeper.client.handle_failure(status)).await;
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            match keeper.keep(stream, sent).await {
                Some(status) => drop(keeper.client.log_in_again(keeper.client.handle_failure(status)).await),
                None => return keeper.expiry,
            }
            sleep(RETRY_PAUSE).await;
        }
    });
    (kept, keeper)
}

/// Renews a lease once. The error is the text to print.
pub async fn keep_alive_once(client: &Client, id: i64, deadline: Instant) -> Result<LeaseKeepAliveResponse, String> {
    loop {
        let attempt = async {
            let (up, mut stream) = open(client, id).await?;
            let answer = stream.message().await?.ok_or_else(|| Status::unavailable("the stream ended"));
            drop(up);
            answer
        };
        let Ok(answer) = timeout_at(deadline, attempt).await else { return Err("context deadline exceeded".into()) };
        match answer.map_err(|status| client.handle_failure(status)) {
            Ok(answer) if answer.ttl <= 0 => return Err("etcdserver: requested lease not found".into()),
            Ok(answer) => return Ok(answer),
            Err(status) if matches!(status.code(), Code::Unavailable | Code::Internal) => sleep(RETRY_PAUSE).await,
            Err(status) => client.log_in_again(status).await.map_err(|status| stream_error(&status))?,
        }
    }
}

type Opened = (UnboundedSender<LeaseKeepAliveRequest>, Streaming<LeaseKeepAliveResponse>);

/// Opens a stream of keep-alive requests, and sends the first request.
async fn open(client: &Client, id: i64) -> Result<Opened, Status> {
    let (up, requests) = mpsc::unbounded_channel();
    let _ = up.send(LeaseKeepAliveRequest { id });
    let mut request = Request::new(UnboundedReceiverStream::new(requests));
    require_leader(&mut request);
    let stream = LeaseClient::new(client.connection().await.service).lease_keep_alive(request).await?.into_inner();
    Ok((up, stream))
}

struct Keeper {
    client: Client,
    id: i64,
    answers: UnboundedSender<LeaseKeepAliveResponse>,
    /// The part of the TTL that is left to the lease's holder. The keeper works as if the TTL were that much shorter.
    notice: Duration,
    /// If no response arrives before this time, the keeper gives up. Before the first response, this limit depends
    /// on the dial timeout. After a response, it is `notice` before `expiry`.
    deadline: Instant,
    /// The earliest time at which the lease can expire.
    expiry: Instant,
}

impl Keeper {
    async fn opened(&self) -> Result<Opened, Status> {
        open(&self.client, self.id).await
    }

    /// Keeps the lease alive until the stream fails, and returns the status of the stream. Returns `None` if the
    /// lease has ended or may have ended, or if nobody receives the responses any more. The first request was not
    /// `sent` earlier.
    async fn keep(&mut self, (up, mut stream): Opened, sent: Instant) -> Option<Status> {
        // The times of the last request and of the next one.
        let (mut sent, mut next) = (sent, never());
        // The pings of HTTP/2 notice a frozen member later than a short lease expires.
        let (mut patience, mut overdue) = (Duration::ZERO, never());
        loop {
            tokio::select! {
                answer = stream.message() => {
                    let answer = match answer {
                        Ok(Some(answer)) => answer,
                        Ok(None) => return Some(Status::unavailable("the stream ended")),
                        Err(status) => return Some(status),
                    };
                    if answer.ttl <= 0 {
                        self.expiry = sent;
                        return None;
                    }
                    self.client.note_answer();
                    let ttl = Duration::from_secs(answer.ttl as u64);
                    self.expiry = sent.checked_add(ttl).unwrap_or_else(never);
                    let ttl = ttl.saturating_sub(self.notice);
                    next = sent.checked_add(ttl / 3).unwrap_or_else(never);
                    (patience, overdue) = (ttl / 4, never());
                    self.deadline = sent.checked_add(ttl).unwrap_or_else(never);
                    if self.answers.send(answer).is_err() {
                        return None;
                    }
                }
                () = sleep_until(next) => {
                    (sent, next) = (Instant::now(), never());
                    let _ = up.send(LeaseKeepAliveRequest { id: self.id });
                    overdue = sent.checked_add(patience).unwrap_or_else(never);
                }
                () = sleep_until(overdue), if self.client.endpoints.len() > 1 => {
                    self.client.switch_endpoint();
                    return Some(Status::deadline_exceeded("the member does not answer"));
                }
                () = sleep_until(self.deadline) => return None,
                () = self.answers.closed() => return None,
            }
        }
    }
}
