//! `make-mirror`: copies the keys of one cluster to another, and then all further changes, until it is stopped.
//!
//! First, all keys are copied as of one revision, with a put for each key. Then every later revision is copied as
//! one transaction, or as several transactions if it has more operations than `--max-txn-ops`. As in etcd, leases
//! are not copied: at the destination, a key stays until its deletion is copied. If either cluster is unavailable,
//! the mirror waits for that cluster. If it is unknown whether a write has reached the destination, the write is
//! repeated. This changes no values there, but may add revisions. The mirror reads on from the source only when the
//! destination has stored everything that was read before.

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use lockstep_host::client::credentials::needs_login;
use lockstep_proto::etcdserverpb::watch_client::WatchClient;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
    WatchResponse, request_op,
};
use lockstep_proto::mvccpb::event::EventType;
use lockstep_proto::mvccpb::{Event, KeyValue};
use prost::Message;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, interval_at, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status};

use super::widen;
use crate::client::{Client, Log, RETRY_PAUSE, block_on, is_transient, stream_error};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::interrupt::die_of;
use crate::progress::REFRESH;
use crate::{Context, Failure, code, emit_live, missing, say_error};

pub static FLAGS: &[Flag] = &[
    flag("prefix", Kind::Text, "", "mirror only the keys with this prefix"),
    flag("dest-prefix", Kind::Text, "", "prefix of the mirrored keys at the destination, instead of --prefix"),
    flag("no-dest-prefix", Kind::Bool, "false", "remove the prefix at the destination"),
    flag("rev", Kind::Int, "0", "resume from this revision, instead of copying all keys first"),
    flag("max-txn-ops", Kind::Count, "128", "maximum number of operations in a transaction at the destination"),
    flag("dest-cert", Kind::Text, "", "this client's TLS certificate for the destination"),
    flag("dest-key", Kind::Text, "", "the key of this client's TLS certificate for the destination"),
    flag("dest-cacert", Kind::Text, "", "CA bundle to verify the destination's certificates"),
    flag("dest-insecure-transport", Kind::Bool, "true", "connect without TLS to a destination without a scheme"),
    flag("dest-user", Kind::Text, "", "username[:password] to log in with at the destination"),
    flag(
        "dest-password",
        Kind::Text,
        "",
        "password to log in with at the destination (--dest-user is only the name then)",
    ),
];
pub static LONG: &str =
    "The destination is one endpoint or a comma-separated list. Prints the number of copied keys and events every 30
seconds, and runs until it fails or is stopped. Then it prints the --rev to resume with.
";

/// Limits of one read from the source: the number of keys, and the approximate size of the response in bytes.
const PAGE_KEYS_MAX: i64 = 1_000;
const PAGE_BYTES: i64 = 4 << 20;
/// The number of concurrent puts during the initial copy.
const CONCURRENT_PUTS: usize = 16;
const PRINT_INTERVAL: Duration = Duration::from_secs(30);
const START_AGAIN: &str = "mirror it again without --rev, to an empty destination or prefix";

pub fn run(context: &mut Context) -> Result<(), Failure> {
    let [destination] = context.flags.args.as_slice() else {
        return Err(Failure::new(code::BAD_ARGS, "make-mirror takes one destination argument"));
    };
    let destination = String::from_utf8_lossy(destination).into_owned();
    let plan = Plan::read(&context.flags)?;
    let from = plan.from.max(0);
    let source = Client::open(context)?;
    let endpoints = destination.split(',').map(|endpoint| endpoint.trim().to_string()).collect();
    let settings = source.settings.for_destination(&context.flags, endpoints)?;
    missing::require(settings.endpoints.clone(), "the destination");
    let destination = Client::with(&settings, settings.endpoints.clone(), Log::Command)?;
    block_on(destination.log_in()).map_err(|why| Failure::new(code::BAD_CONNECTION, why))?;
    missing::announce_wait();
    let progress = Progress::default();
    let mirror = Mirror {
        source,
        destination,
        plan,
        progress: progress.clone(),
        has_begun: false,
        witness: None,
        witness_until: i64::MAX,
    };
    block_on(async {
        let printing = tokio::spawn(print_progress(progress.clone()));
        let listen = |kind| signal(kind).expect("a signal can be listened to");
        let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt()), listen(SignalKind::terminate()));
        let end = tokio::select! {
            why = mirror.run() => Err(why),
            _ = interrupt.recv() => Ok(libc::SIGINT),
            _ = terminate.recv() => Ok(libc::SIGTERM),
        };
        printing.abort();
        if std::io::stdout().is_terminal() {
            emit_live(b"\n");
        }
        let next = progress.next.load(Ordering::Relaxed);
        if next > from {
            say_error(&format!("mirrored up to revision {}: --rev={next} resumes from there", next - 1));
        }
        end.map(die_of)
    })
}

/// What to mirror, and how.
struct Plan {
    prefix: Vec<u8>,
    dest_prefix: Vec<u8>,
    /// The revision to start from; 0: copy all keys first.
    from: i64,
    ops_max: usize,
}

impl Plan {
    fn read(flags: &Flags) -> Result<Plan, Failure> {
        let refuse = |text: String| Err(Failure::new(code::BAD_ARGS, text));
        let (prefix, dest_prefix) = (flags.bytes("prefix"), flags.bytes("dest-prefix"));
        let stripped = flags.bool("no-dest-prefix");
        if stripped && !dest_prefix.is_empty() {
            return refuse("`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one".into());
        }
        let dest_prefix = if !stripped && dest_prefix.is_empty() { prefix } else { dest_prefix };
        let ops_max = match flags.int("max-txn-ops") {
            most @ 1.. => most as usize,
            _ => return refuse("--max-txn-ops has to be at least 1".into()),
        };
        // The history begins at revision 1. So `--rev=1` asks for everything, and all keys are copied first.
        let from = if flags.int("rev") > 1 { flags.int("rev") } else { 0 };
        Ok(Plan { prefix: prefix.to_vec(), dest_prefix: dest_prefix.to_vec(), from, ops_max })
    }

    fn renamed(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(self.prefix.as_slice()).unwrap_or(key);
        [self.dest_prefix.as_slice(), rest].concat().into()
    }

    fn put(&self, kv: KeyValue) -> PutRequest {
        PutRequest { key: self.renamed(&kv.key), value: kv.value, ..Default::default() }
    }

    fn range(&self) -> (Bytes, Bytes) {
        widen(&self.prefix, None, true, false)
    }

    /// The key for requests that only ask for the current revision. It is the prefix itself, because the user may
    /// have read permission for this prefix only.
    fn prefix_key(&self) -> Bytes {
        if self.prefix.is_empty() { "foo".into() } else { self.prefix.clone().into() }
    }

    fn operation(&self, event: &Event) -> Option<RequestOp> {
        let kv = event.kv.clone()?;
        let request = match event.r#type() {
            EventType::Put => request_op::Request::RequestPut(self.put(kv)),
            EventType::Delete => request_op::Request::RequestDeleteRange(DeleteRangeRequest {
                key: self.renamed(&kv.key),
                ..Default::default()
            }),
        };
        Some(RequestOp { request: Some(request) })
    }
}

/// The progress of a running mirror.
#[derive(Clone, Default)]
struct Progress {
    copied: Arc<AtomicU64>,
    /// The revision to resume from; 0 if there is none yet.
    next: Arc<AtomicI64>,
}

/// Prints the number of copied keys and events every 30 seconds. On a terminal, the current line is also updated in
/// between.
async fn print_progress(progress: Progress) {
    let is_live = std::io::stdout().is_terminal();
    let mut line = interval_at(Instant::now() + PRINT_INTERVAL, PRINT_INTERVAL);
    let mut redraw = interval(REFRESH);
    loop {
        let is_line = tokio::select! {
            _ = line.tick() => true,
            _ = redraw.tick(), if is_live => false,
        };
        let copied = progress.copied.load(Ordering::Relaxed);
        let (begin, end) = (if is_live { "\r" } else { "" }, if is_line { "\n" } else { "" });
        emit_live(format!("{begin}{copied}{end}").as_bytes());
    }
}

struct Mirror {
    source: Client,
    destination: Client,
    plan: Plan,
    progress: Progress,
    /// Whether the source was seen at the revision to resume from. `--rev` may name a future one.
    has_begun: bool,
    /// The newest put that was copied. A source with the same history still has it.
    witness: Option<KeyValue>,
    /// The revision at which the key of that put was deleted.
    witness_until: i64,
}

impl Mirror {
    /// Copies keys and changes. Returns only when an error occurs that a retry would not fix, and returns this error.
    async fn run(mut self) -> Failure {
        // Connects to the destination first. Otherwise each of the concurrent puts would open a connection.
        let mut reported = String::new();
        while let Err(why) = self.destination.probe(self.destination.deadline()).await {
            if why.ends_with("user name is empty") {
                return Failure::new(code::ERROR, format!("{why}: the destination needs --dest-user"));
            }
            if why != reported {
                missing::warn(&format!("waiting for the destination: {why}"));
                reported = why;
            }
            sleep(RETRY_PAUSE).await;
        }
        let next = match self.plan.from {
            0 => match self.copy_all().await {
                Ok(revision) => revision + 1,
                Err(why) => return Failure::new(code::ERROR, why),
            },
            from => from,
        };
        self.progress.next.store(next, Ordering::Relaxed);
        loop {
            let status = match self.follow().await {
                Ok(status) => self.source.handle_failure(status),
                Err(why) => return Failure::new(code::ERROR, why),
            };
            if let Err(status) = self.source.log_in_again(status).await {
                if !is_transient(&status) && status.code() != Code::Internal {
                    return Failure::new(code::ERROR, stream_error(&status));
                }
                say_error(&format!("lost the watch of the source ({}); restarting it", stream_error(&status)));
                self.source.switch_endpoint();
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Copies all keys as of the newest revision, and returns this revision.
    async fn copy_all(&mut self) -> Result<i64, String> {
        let revision = self.source_revision().await?;
        let (mut key, range_end) = self.plan.range();
        let mut limit = 64;
        loop {
            let request = RangeRequest { key, range_end: range_end.clone(), limit, revision, ..Default::default() };
            let page = self.source.range_retrying(request).await?;
            limit = (limit * PAGE_BYTES / page.encoded_len().max(1) as i64).clamp(1, PAGE_KEYS_MAX);
            let Some(last) = page.kvs.last() else { return Ok(revision) };
            key = [&last.key, &b"\0"[..]].concat().into();
            self.witness = page.kvs.iter().chain(&self.witness).max_by_key(|kv| kv.mod_revision).cloned();
            let puts = page.kvs.into_iter().map(|kv| async {
                self.destination.put_retrying(self.plan.put(kv)).await?;
                self.progress.copied.fetch_add(1, Ordering::Relaxed);
                Ok::<_, String>(())
            });
            stream::iter(puts).buffered(CONCURRENT_PUTS).try_collect::<Vec<()>>().await?;
            if !page.more {
                return Ok(revision);
            }
        }
    }

    /// Copies all changes, beginning with the revision to resume from, until the watch fails. Returns the status
    /// with which the watch has failed; `Err` if the mirror cannot continue.
    async fn follow(&mut self) -> Result<Status, String> {
        let (requests, queue) = mpsc::unbounded_channel();
        let (key, range_end) = self.plan.range();
        let create = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: self.progress.next.load(Ordering::Relaxed),
            // Progress notifications advance the revision to resume from while the keys do not change. Otherwise
            // this revision could be compacted, and the mirror could not resume.
            progress_notify: true,
            ..Default::default()
        };
        let _ = requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let channel = self.source.connection().await;
        // The responses are read directly from the stream, so that its flow control slows the source down if the
        // destination is slower.
        let mut client = WatchClient::new(channel.service).max_decoding_message_size(channel.receive_bytes_max);
        let mut answers = match client.watch(UnboundedReceiverStream::new(queue)).await {
            Ok(response) => response.into_inner(),
            Err(status) => return Ok(status),
        };
        loop {
            match answers.message().await {
                Ok(Some(answer)) if needs_login(&answer.cancel_reason) => {
                    return Ok(Status::unauthenticated(answer.cancel_reason));
                }
                Ok(Some(answer)) => self.take(answer).await?,
                Ok(None) => return Ok(Status::unavailable("the watch ended")),
                Err(status) => return Ok(status),
            }
        }
    }

    async fn take(&mut self, answer: WatchResponse) -> Result<(), String> {
        if answer.compact_revision != 0 {
            return Err("etcdserver: mvcc: required revision has been compacted".into());
        }
        if answer.canceled {
            return Err(answer.cancel_reason);
        }
        if answer.created {
            self.check_history(answer.header.unwrap_or_default().revision).await?;
        } else if answer.events.is_empty() {
            self.reached(answer.header.unwrap_or_default().revision);
        }
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        for events in answer.events.chunk_by(|a, b| revision(a) == revision(b)) {
            for events in events.chunks(self.plan.ops_max) {
                let ops = events.iter().filter_map(|event| self.plan.operation(event)).collect();
                self.destination.txn_retrying(TxnRequest { success: ops, ..Default::default() }).await?;
                self.progress.copied.fetch_add(events.len() as u64, Ordering::Relaxed);
            }
            self.reached(revision(&events[0]));
            for kv in events.iter().flat_map(|event| &event.kv) {
                // A deletion has version 0. It is no witness, because another history may lack the key, too.
                if kv.version > 0 {
                    self.witness = Some(kv.clone());
                    self.witness_until = i64::MAX;
                } else if self.witness.as_ref().is_some_and(|witness| witness.key == kv.key) {
                    self.witness_until = kv.mod_revision;
                }
            }
        }
        Ok(())
    }

    /// Fails if the source has lost what was copied. A restored cluster uses the same revisions for other changes,
    /// which the watch would skip. `shown` is the revision at which the watch was created.
    async fn check_history(&mut self, shown: i64) -> Result<(), String> {
        let next = self.progress.next.load(Ordering::Relaxed);
        let copied = next - 1;
        // The member that serves the watch may only be behind the others.
        let newest = if shown < copied { self.source_revision().await? } else { shown };
        self.has_begun |= newest >= copied || next != self.plan.from;
        if !self.has_begun {
            say_error(&format!(
                "Warning: the source is only at revision {newest}, and its changes before --rev={next} will be \
                 skipped. If it was restored, {START_AGAIN}."
            ));
        } else if newest < copied || !self.has_witness(copied.min(self.witness_until - 1)).await {
            self.progress.next.store(0, Ordering::Relaxed);
            return Err(format!(
                "the source was restored or replaced: it is at revision {newest}, and lacks changes that were mirrored \
                 up to revision {copied}; {START_AGAIN}"
            ));
        }
        Ok(())
    }

    /// A read that fails, as after a compaction, proves nothing.
    async fn has_witness(&self, revision: i64) -> bool {
        let Some(witness) = &self.witness else { return true };
        let request = RangeRequest { key: witness.key.clone(), revision, ..Default::default() };
        let Ok(found) = self.source.range_retrying(request).await else { return true };
        found.kvs.first() == Some(witness)
    }

    async fn source_revision(&self) -> Result<i64, String> {
        let newest = RangeRequest { key: self.plan.prefix_key(), limit: 1, count_only: true, ..Default::default() };
        Ok(self.source.range_retrying(newest).await?.header.unwrap_or_default().revision)
    }

    fn reached(&self, revision: i64) {
        self.progress.next.fetch_max(revision + 1, Ordering::Relaxed);
    }
}
