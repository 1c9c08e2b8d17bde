//! Keeps leases alive like etcd's Go client, which sends a keep-alive request every third of the TTL. If the stream
//! of requests fails, a new stream is opened on another endpoint. The requests end when the lease has ended, or
//! when no response has arrived for a whole TTL.

use std::time::Duration;

use lockstep_proto::etcdserverpb::lease_client::LeaseClient;
use lockstep_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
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
}

impl Session {
    pub async fn open(client: &Client, ttl_s: i64) -> Result<Session, String> {
        let ttl_s = if ttl_s > 0 { ttl_s } else { TTL_DEFAULT_S };
        let lease = client.lease_grant_until(never(), ttl_s).await?.id;
        Ok(Session { lease, kept: keep_alive(client, lease) })
    }

    /// Returns when the lease has ended, or may have ended.
    pub async fn expired(&mut self) {
        while self.kept.recv().await.is_some() {}
    }
}

/// Keeps a lease alive, and sends the responses to the returned channel. The channel closes when the lease has
/// ended, or may have ended. Must be called within a Tokio runtime.
pub fn keep_alive(client: &Client, id: i64) -> UnboundedReceiver<LeaseKeepAliveResponse> {
    let (answers, kept) = mpsc::unbounded_channel();
    let client = client.clone();
    tokio::spawn(async move {
        let first_limit =
            client.settings.dialing.dialer.timeout.map_or(Duration::from_secs(5), |t| t + Duration::from_secs(1));
        let mut keeper = Keeper { client, id, answers, deadline: Instant::now() + first_limit };
        loop {
            let sent = Instant::now();
            let over = timeout_at(keeper.deadline, keeper.opened()).await;
            let stream = match over {
                Err(_) => return,
                Ok(Ok(stream)) => stream,
                Ok(Err(status)) => {
                    let _ = keeper.client.log_in_again(keeper.client.handle_failure(status)).await;
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            match keeper.keep(stream, sent).await {
                Some(status) => drop(keeper.client.log_in_again(keeper.client.handle_failure(status)).await),
                None => return,
            }
            sleep(RETRY_PAUSE).await;
        }
    });
    kept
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
    /// If no response arrives before this time, the keeper gives up. Before the first response, this limit depends
    /// on the dial timeout. After a response, it is the earliest time at which the lease may expire.
    deadline: Instant,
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
                        return None;
                    }
                    self.client.note_answer();
                    let ttl = Duration::from_secs(answer.ttl as u64);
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
