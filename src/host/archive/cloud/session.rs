//! Runs the requests to one bucket: keeps the client up to date with the files of its credentials, and retries.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::select;
use http::Method;
use lockstep_core::ports::bucket::Error;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::archive::IS_CANCELLED;
use crate::archive::credentials::{Client, Dialect, Sources, Store};
use crate::archive::transport::{Failure, Refusal};

/// A request is given up after this time, plus the time for its bytes.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a patient caller repeats a request after its first failure.
const PATIENCE: Duration = Duration::from_secs(120);
/// Other callers have a loop of their own, and report a failure early.
const QUICK_ATTEMPTS: u32 = 4;
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(3);
/// A request without an answer is sent a second time after this delay, or after three times the last latency.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// How often the files of the credentials are read while requests succeed.
const REREAD: Duration = Duration::from_secs(1);
/// How often a wait checks for a cancellation. A signal handler cannot wake it.
const CANCEL_POLL: Duration = Duration::from_millis(200);
const MOST_ERROR_CHARS: usize = 800;

#[derive(Clone)]
pub(super) struct Session {
    shared: Arc<Shared>,
    is_patient: bool,
}

struct Shared {
    runtime: &'static Runtime,
    /// The bucket, for errors.
    name: String,
    /// The credentials may be limited to this prefix.
    prefix: String,
    clients: Mutex<Clients>,
    /// Until the store has answered, silence may mean a wrong endpoint.
    has_answered: AtomicBool,
    has_succeeded: AtomicBool,
    latency_ms: AtomicU64,
}

struct Clients {
    sources: Sources,
    read_at: Instant,
    current: Arc<Client>,
    others: BTreeMap<Dialect, Arc<Client>>,
    /// Why the files cannot be used since their last change.
    unusable: Option<String>,
}

impl Session {
    pub(super) fn open(mut sources: Sources, prefix: String) -> Result<Session, String> {
        static RUNTIME: OnceLock<std::io::Result<Runtime>> = OnceLock::new();
        let runtime = RUNTIME
            .get_or_init(|| Builder::new_multi_thread().worker_threads(1).thread_name("archive").enable_all().build());
        let runtime = runtime.as_ref().map_err(|error| format!("starting a thread: {error}"))?;
        let current = Arc::new(sources.client(Dialect::default())?);
        for doubt in &current.doubts {
            warn!(reason = doubt.as_str(), "a setting of the archive is doubtful");
        }
        let name = current.store.to_string();
        let clients = Clients { sources, read_at: Instant::now(), current, others: BTreeMap::new(), unusable: None };
        let (has_answered, has_succeeded, latency_ms) = Default::default();
        let shared = Shared { runtime, name, prefix, clients: clients.into(), has_answered, has_succeeded, latency_ms };
        Ok(Session { shared: Arc::new(shared), is_patient: false })
    }

    pub(super) fn patient(&self) -> Session {
        Session { shared: self.shared.clone(), is_patient: true }
    }

    pub(super) fn name(&self) -> &str {
        &self.shared.name
    }

    /// Makes attempts until one succeeds, or another one is pointless. The only error is [`Error::Failed`].
    pub(super) fn run<T>(&self, mut attempt: impl FnMut(&dyn Store) -> Result<T, Failure>) -> Result<T, Error> {
        let Shared { clients, has_answered, has_succeeded, .. } = &*self.shared;
        let (start, mut failed_at, mut pause, mut attempts) = (Instant::now(), None, FIRST_PAUSE, 0);
        loop {
            let client = clients.lock().get(REREAD);
            let failure = match self.in_any_dialect(&client, &mut attempt) {
                Ok(value) => {
                    has_answered.store(true, Relaxed);
                    has_succeeded.store(true, Relaxed);
                    return Ok(value);
                }
                Err(failure) => failure,
            };
            attempts += 1;
            has_answered.fetch_or(matches!(failure, Failure::Refused(_)), Relaxed);
            let is_outdated = !Arc::ptr_eq(&client, &clients.lock().get(Duration::ZERO));
            let has_expired = has_succeeded.load(Relaxed) && failure.is_refusal(Refusal::says_expired);
            if has_expired && !is_outdated && attempts == 1 {
                clients.lock().renew();
            }
            let has_time = match self.waits() {
                true => failed_at.get_or_insert_with(Instant::now).elapsed() < PATIENCE,
                false => attempts < QUICK_ATTEMPTS && start.elapsed() < TIMEOUT,
            };
            if !(has_time && (is_outdated || has_expired || failure.is_transient())) {
                return Err(clients.lock().explain(&failure));
            }
            // The jitter keeps parallel readers from returning all at once.
            let jittered = pause / 100 * (50 + (RandomState::new().hash_one(()) % 50) as u32);
            let slept = self.wait(jittered, async { tokio::time::sleep(jittered).await });
            slept.map_err(|failure| Error::Failed(failure.to_string()))?;
            pause = (pause * 3).min(LONGEST_PAUSE);
        }
    }

    /// Waits for a request, for `more` than the usual time.
    pub(super) fn wait<T>(&self, more: Duration, request: impl Future<Output = T>) -> Result<T, Failure> {
        let limit = TIMEOUT + more;
        let late = |_| Failure::Interrupted(format!("{} has not answered within {} s", self.name(), limit.as_secs()));
        self.shared.runtime.block_on(async {
            let mut request = pin!(timeout(limit, request));
            while !IS_CANCELLED.load(Relaxed) {
                if let Ok(answer) = timeout(CANCEL_POLL, &mut request).await {
                    return answer.map_err(late);
                }
            }
            Err(Failure::Other("interrupted by a signal".to_owned()))
        })
    }

    /// Sends a request with a body of `bytes`. If the answer is late, a second copy races with the first one, so that
    /// a dead connection does not stop the log.
    pub(super) fn send<T, F>(&self, bytes: u64, request: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        if self.waits() {
            return Ok(self.wait(transfer(bytes), request())??);
        }
        let latency_ms = &self.shared.latency_ms;
        let delay = Duration::from_millis(3 * latency_ms.load(Relaxed)).max(HEDGE_DELAY + transfer(bytes) / 16);
        let timed = async || {
            let start = Instant::now();
            let answer = request().await;
            latency_ms.store(start.elapsed().as_millis() as u64, Relaxed);
            answer
        };
        let race = async {
            let mut first = pin!(timed());
            if let Ok(answer) = timeout(delay, &mut first).await {
                return answer;
            }
            match select(first, pin!(timed())).await.factor_first() {
                // One copy may have been refused because the other one is about to succeed.
                (Err(error), other) => timeout(delay, other).await.unwrap_or(Err(error)),
                (answer, _) => answer,
            }
        };
        // The two copies share the link.
        Ok(self.wait(2 * transfer(bytes), race)??)
    }

    fn waits(&self) -> bool {
        self.is_patient && self.shared.has_answered.load(Relaxed)
    }

    /// Makes one attempt, and a second one if another dialect may help. A dialect that has helped stays in use.
    fn in_any_dialect<T>(
        &self,
        client: &Client,
        attempt: &mut impl FnMut(&dyn Store) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        attempt(&*client.store).or_else(|failure| {
            let Some(other) = self.other_dialect(client, &failure) else { return Err(failure) };
            let value = attempt(&*other.store).map_err(|_| failure)?;
            self.shared.clients.lock().adopt(other);
            Ok(value)
        })
    }

    fn other_dialect(&self, client: &Client, failure: &Failure) -> Option<Arc<Client>> {
        let may_be_checksum = |refusal: &Refusal| {
            refusal.method == Method::PUT
                && !refusal.says_expired()
                && (matches!(refusal.status.as_u16(), 400 | 501) || refusal.code == "SignatureDoesNotMatch")
        };
        let mut dialect = client.dialect;
        if client.choices.omits_checksum && !failure.is_transient() && failure.is_refusal(may_be_checksum) {
            dialect.omits_checksum ^= true;
            return self.shared.clients.lock().in_dialect(dialect);
        }
        if !client.choices.keeps_host || self.shared.has_succeeded.load(Relaxed) {
            return None;
        }
        dialect.keeps_host = true;
        let other = self.shared.clients.lock().in_dialect(dialect)?;
        // Only a bucket answers a listing. Any other request could reach a bucket that is named like the prefix.
        let is_bucket =
            self.send(0, || other.store.list_paginated(Some(&self.shared.prefix), Default::default())).is_ok();
        is_bucket.then_some(other)
    }
}

impl Clients {
    /// The client for the files as they were at most `age` ago.
    fn get(&mut self, age: Duration) -> Arc<Client> {
        if self.read_at.elapsed() >= age {
            self.read_at = Instant::now();
            if self.sources.reread() {
                self.renew();
                match &self.unusable {
                    Some(error) => warn!(error, "the archive keeps its former credentials"),
                    None => info!("read the changed credentials of the archive"),
                }
            }
        }
        self.current.clone()
    }

    /// Makes a new client, which has no cached tokens. The former one stays if a file is half written.
    fn renew(&mut self) {
        self.others.clear();
        self.unusable = self.build(self.current.dialect).map(|client| self.current = client).err();
    }

    fn in_dialect(&mut self, dialect: Dialect) -> Option<Arc<Client>> {
        let client = self.others.get(&dialect).cloned().or_else(|| self.build(dialect).ok())?;
        self.others.insert(dialect, client.clone());
        Some(client)
    }

    /// Ignores a client whose credentials have been replaced meanwhile.
    fn adopt(&mut self, client: Arc<Client>) {
        if self.others.values().any(|other| Arc::ptr_eq(other, &client)) {
            self.current = client;
        }
    }

    fn build(&mut self, dialect: Dialect) -> Result<Arc<Client>, String> {
        let client = self.sources.client(dialect)?;
        // A file that is empty for a moment must not send the data to the default endpoint.
        if client.endpoint != self.current.endpoint {
            return Err("another endpoint or account needs a restart".to_owned());
        }
        Ok(Arc::new(client))
    }

    /// One line with the failure, and the settings that may have caused it.
    fn explain(&self, failure: &Failure) -> Error {
        let unusable = self.unusable.iter().map(|why| format!("the changed credentials are not used: {why}"));
        let first: String = self.sources.redact(&failure.to_string()).chars().take(MOST_ERROR_CHARS).collect();
        let parts: Vec<String> = [first].into_iter().chain(unusable).chain(self.current.doubts.clone()).collect();
        Error::Failed(parts.join("; ").replace(char::is_control, " "))
    }
}

/// The time for these bytes on the slowest link that is supported, 64 KiB/s.
pub(super) fn transfer(bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000) >> 16)
}
