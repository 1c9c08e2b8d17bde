//! Clients that write and watch all the time, while a test changes the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::watch_request::RequestUnion;
use lockstep::proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};
use lockstep_host::client::channel::Dialing;
use lockstep_host::client::credentials::Identity;
use lockstep_host::client::{Client, Log, Settings};
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::tls;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;

use super::wait::{PATIENCE, eventually};

/// The time between two writes of the same writer. The load must not keep the machine busy.
const PAUSE: Duration = Duration::from_millis(25);

/// The running clients. Each key is written once.
pub struct Load {
    pub runtime: Runtime,
    writes: Arc<Mutex<Writes>>,
    stop: watch::Sender<bool>,
    /// Becomes the revision of the last write when all writers have stopped.
    last_revision: watch::Sender<Option<i64>>,
    writers: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<Result<(), String>>>,
}

/// What has happened to the writes.
#[derive(Debug)]
pub struct Writes {
    /// The keys of the writes that were acknowledged. The value of each key is the key itself.
    pub acknowledged: Vec<String>,
    pub failures: Vec<String>,
    /// The longest time in which no write was acknowledged.
    pub longest_gap: Duration,
    last_at: Instant,
    last_revision: i64,
}

/// A client of these endpoints.
pub fn client(endpoints: Vec<String>, tls: Option<Arc<tls::Client>>) -> Client {
    let dialing = Dialing {
        dialer: Dialer { tls, ..Dialer::default() },
        is_tls: false,
        keepalive_time: Duration::ZERO,
        keepalive_timeout: Duration::ZERO,
        keeps_idle_alive: true,
        window_bytes: None,
    };
    let settings = Settings {
        endpoints: endpoints.clone(),
        command_timeout: Duration::from_secs(20),
        dialing,
        identity: Identity::default(),
        send_bytes_max: usize::MAX,
        receive_bytes_max: usize::MAX,
        report: |_| (),
    };
    Client::new(&settings, endpoints, Log::Command).expect("there are endpoints")
}

impl Load {
    pub fn new() -> Load {
        Load {
            runtime: tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap(),
            writes: Arc::new(Mutex::new(Writes::new())),
            stop: watch::Sender::new(false),
            last_revision: watch::Sender::new(None),
            writers: Vec::new(),
            watchers: Vec::new(),
        }
    }

    /// Writes `NAME/0`, `NAME/1` and so on. `client` returns the client for the next write.
    pub fn write(&mut self, name: &str, client: impl Fn() -> Client + Send + 'static) {
        let (name, writes, stop) = (name.to_owned(), self.writes.clone(), self.stop.subscribe());
        self.writers.push(self.runtime.spawn(async move {
            for number in 0.. {
                if *stop.borrow() {
                    return;
                }
                let key = format!("{name}/{number}");
                let request = PutRequest { key: key.clone().into(), value: key.clone().into(), ..Default::default() };
                let client = client();
                let answer = client.put_until(client.deadline(), request).await;
                writes.lock().record(key, answer.map(|answer| answer.header.unwrap_or_default().revision));
                tokio::time::sleep(PAUSE).await;
            }
        }));
    }

    /// Watches all keys on one stream, which must last until the end and must not miss a write. Returns when the watch
    /// has begun.
    pub fn watch(&mut self, client: Client) {
        let mut last_revision = self.last_revision.subscribe();
        let (begun, has_begun) = std::sync::mpsc::channel();
        self.watchers.push(self.runtime.spawn(async move {
            let create = WatchCreateRequest { key: b"\0".into(), range_end: b"\0".into(), ..Default::default() };
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let requests = tokio_stream::once(create).chain(tokio_stream::pending());
            let mut client = WatchClient::new(client.connection().await.service);
            let mut answers = client.watch(requests).await.map_err(|status| status.to_string())?.into_inner();
            let mut seen = None;
            loop {
                tokio::select! {
                    answer = answers.message() => {
                        let answer = answer.map_err(|status| status.to_string())?.ok_or("the stream has ended")?;
                        if answer.created {
                            let _ = begun.send(());
                        }
                        for event in answer.events {
                            let revision = event.kv.unwrap_or_default().mod_revision;
                            if seen.is_some_and(|seen| revision != seen + 1) {
                                return Err(format!("revision {revision} came after {seen:?}"));
                            }
                            seen = Some(revision);
                        }
                    }
                    _ = last_revision.changed() => {}
                }
                if seen.is_some() && *last_revision.borrow() == seen {
                    return Ok(());
                }
            }
        }));
        has_begun.recv_timeout(PATIENCE).expect("the watch begins");
    }

    /// Waits until this many more writes have been acknowledged.
    pub fn progress(&self, count: usize) {
        let acknowledged = || self.writes.lock().acknowledged.len();
        let wanted = acknowledged() + count;
        eventually("writes are acknowledged", || acknowledged() >= wanted);
    }

    /// Ends the writers, and then the watchers when they have received the last write.
    pub fn stop(&mut self) -> Writes {
        self.stop.send_replace(true);
        for writer in self.writers.drain(..) {
            self.runtime.block_on(writer).expect("a writer does not panic");
        }
        let writes = std::mem::replace(&mut *self.writes.lock(), Writes::new());
        self.last_revision.send_replace(Some(writes.last_revision));
        for watcher in self.watchers.drain(..) {
            let ended = self.runtime.block_on(async { tokio::time::timeout(PATIENCE, watcher).await });
            ended.expect("the watcher receives the last write").expect("it does not panic").expect("a lasting stream");
        }
        writes
    }
}

impl Writes {
    fn new() -> Writes {
        Writes {
            acknowledged: Vec::new(),
            failures: Vec::new(),
            longest_gap: Duration::ZERO,
            last_at: Instant::now(),
            last_revision: 0,
        }
    }

    fn record(&mut self, key: String, revision: Result<i64, String>) {
        match revision {
            Ok(revision) => {
                self.last_revision = self.last_revision.max(revision);
                if !self.acknowledged.is_empty() {
                    self.longest_gap = self.longest_gap.max(self.last_at.elapsed());
                }
                self.last_at = Instant::now();
                self.acknowledged.push(key);
            }
            Err(why) => self.failures.push(format!("{key}: {why}")),
        }
    }
}
