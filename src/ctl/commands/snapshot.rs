//! `snapshot save | restore | status`: snapshots of a member in etcd's file format.
//!
//! A saved file gets its name only when it is complete, durable and verified (`ctl/output.rs`). The lines on
//! standard error have the format of etcdctl's log lines.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Instant;

use lockstep_core::interop::etcd::REVISIONS;
use lockstep_core::interop::sha256::Sha256;
use lockstep_core::interop::snapshot::{self, DIGEST_BYTES, Sum};
use lockstep_core::member::summary::Summary;
use lockstep_host::golang::{format_duration, human_bytes, log_string, now_iso8601};
use lockstep_proto::etcdserverpb::SnapshotResponse;
use tokio::time::timeout_at;
use tonic::Streaming;

use super::archive::if_needed::{ACCEPT_LOSS, why_not_new};
use super::freshness::{self, Freshness};
use super::offline::wait_for;
use crate::client::{Client, Settings, block_on, connect, never, stream_error};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::file::Snapshot;
use crate::offline::inspect::is_store;
use crate::offline::maintain::status_of_file;
use crate::offline::restore::{Skipped, summarized};
use crate::offline::{Event, Request};
use crate::output::Output;
use crate::progress::Flow;
use crate::{Context, Failure, code, emit, missing, say_error};

pub(crate) static STATUS_LONG: &str = "With --write-out=simple it is a line of comma-separated items:
hash, revision, total keys, total size.
";
pub(crate) static SAVE_FLAGS: &[Flag] =
    &[flag("skip-member-check", Kind::Bool, "false", "save even if the member is cut off or has a CORRUPT alarm")];
pub(crate) static RESTORE_FLAGS: &[Flag] = &[
    DATA_DIR,
    WAL_DIR,
    INITIAL_CLUSTER,
    TOKEN,
    PEER_URLS,
    NAME,
    flag("skip-hash-check", Kind::Bool, "false", "do not require a digest (for a copy of a data directory's database)"),
    SOURCE_WAL_DIR,
    SKIP_LOG,
    SKIP_MEMBER_CHECK,
    KEEP_REVISION,
    BUMP_REVISION,
    MARK_COMPACTED,
    MAP_SIZE,
    flag("if-new-cluster", Kind::Bool, "false", "restore only the last member, and only if all --endpoints are empty"),
    flag("wait", Kind::Duration, "20s", "with --if-new-cluster, how long to wait for the other members"),
    ACCEPT_LOSS,
];
pub(crate) const ANY_DIGEST: Flag =
    flag("skip-hash-check", Kind::Bool, "false", "read a snapshot file even if its digest is wrong");
pub(super) const SOURCE_WAL_DIR: Flag =
    flag("source-wal-dir", Kind::Text, "", "the --wal-dir of the member whose directory or store is restored");
pub(super) const SKIP_LOG: Flag =
    flag("skip-log", Kind::Bool, "false", "restore member/snap/db without the writes that only its log has");
pub(super) const SKIP_MEMBER_CHECK: Flag =
    flag("skip-member-check", Kind::Bool, "false", "restore a member whose data was found to differ from the others'");
pub(super) const DATA_DIR: Flag =
    flag("data-dir", Kind::Text, "", "the directory to restore to ({name}.etcd by default)");
pub(super) const WAL_DIR: Flag =
    flag("wal-dir", Kind::Text, "", "the directory of the log (within the data directory by default)");
pub(super) const INITIAL_CLUSTER: Flag =
    flag("initial-cluster", Kind::Text, "default=http://localhost:2380", "the members of the new cluster");
pub(super) const TOKEN: Flag =
    flag("initial-cluster-token", Kind::Text, "etcd-cluster", "the token of the new cluster");
pub(super) const PEER_URLS: Flag =
    flag("initial-advertise-peer-urls", Kind::Text, "http://localhost:2380", "this member's peer URLs");
pub(super) const NAME: Flag = flag("name", Kind::Text, "default", "this member's name");
pub(super) const KEEP_REVISION: Flag =
    flag("keep-revision", Kind::Bool, "false", "skip no revisions: for drills, or with a bump for 32-bit clients");
pub(super) const BUMP_REVISION: Flag =
    flag("bump-revision", Kind::Count, "0", "raise the revision by at least this number");
pub(super) const MARK_COMPACTED: Flag = flag(
    "mark-compacted",
    Kind::Bool,
    "false",
    "mark all older revisions as compacted (required with --bump-revision)",
);
pub(super) const MAP_SIZE: Flag =
    flag("initial-memory-map-size", Kind::Count, "10737418240", "accepted for etcd's scripts, no effect");

pub fn save(context: &mut Context) -> Result<(), Failure> {
    let [path] = context.flags.args.as_slice() else {
        return Err(Failure::new(code::BAD_ARGS, "snapshot save expects one argument <filename>"));
    };
    let path = path_of(path);
    let client = Client::open(context)?;
    let [endpoint] = client.settings.endpoints.as_slice() else {
        let all = client.settings.endpoints.join(" ");
        return Err(interrupted(format!("snapshot must be requested to one selected node, not multiple [{all}]")));
    };
    let output = Output::create(&path).map_err(interrupted)?;
    // On a terminal, no JSON may precede the line about a missing server.
    if let Some(part) = output.part().filter(|_| !missing::is_enabled()) {
        let shown = log_string(part.to_string_lossy().as_bytes());
        log("snapshot/v3_snapshot.go:83", "created temporary db file", &format!(r#","path":{shown}"#));
    }
    let started = Instant::now();
    let endpoint = log_string(endpoint.as_bytes());
    let mut freshness = Freshness::Current;
    let taken = block_on(async {
        if !context.flags.bool("skip-member-check") {
            freshness = examine(&client).await?;
        }
        // As in etcdctl, the download has a time limit only if the user has set `--command-timeout`. Connecting to
        // the member always has a time limit.
        let limit = if context.flags.changed("command-timeout") { client.deadline() } else { never() };
        let stream = client.snapshot_until(client.deadline()).await?;
        log_client("v3/maintenance.go:236", "opened snapshot stream; downloading");
        log("snapshot/v3_snapshot.go:96", "fetching snapshot", &format!(r#","endpoint":{endpoint}"#));
        let taken = timeout_at(limit, take(&output, stream)).await;
        taken.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()))
    });
    let Download { bytes, version } = taken.map_err(interrupted)?;
    log_client("v3/maintenance.go:302", "completed snapshot read; closing");
    let took = format_duration(started.elapsed().as_nanos() as i64);
    let size = human_bytes(bytes);
    let more = format!(r#","endpoint":{endpoint},"size":"{size}","took":"{took}","etcd-version":"{version}""#);
    log("snapshot/v3_snapshot.go:111", "fetched snapshot", &more);
    let say = output.info_printer();
    output.finish().map_err(interrupted)?;
    let shown = log_string(path.to_string_lossy().as_bytes());
    log("snapshot/v3_snapshot.go:121", "saved", &format!(r#","path":{shown}"#));
    say(&format!("Snapshot saved at {}", path.display()));
    if !version.is_empty() {
        say(&format!("Server version {version}"));
    }
    if freshness == Freshness::Unknown {
        say_error("Warning: the member has no leader. The snapshot lacks any writes that only silent members have.");
    }
    Ok(())
}

async fn examine(client: &Client) -> Result<Freshness, String> {
    // The request for a snapshot waits for a member that is starting, and otherwise fails with etcdctl's words.
    if connect(&client.settings, &client.settings.endpoints[0]).await.is_err() {
        client.snapshot_until(client.deadline()).await?;
    }
    freshness::examine(client).await.map_err(|why| format!("{why}, or give --skip-member-check"))
}

/// Saves a snapshot of the client's only endpoint, without log lines.
pub(crate) fn download(client: &Client, path: &Path) -> Result<(), String> {
    let output = Output::create(path)?;
    block_on(async {
        let stream = client.snapshot_until(client.deadline()).await?;
        take(&output, stream).await
    })?;
    output.finish()
}

pub fn status(context: &mut Context) -> Result<(), Failure> {
    warn_moved(context, "status");
    let [path] = context.flags.args.as_slice() else {
        return Err(Failure::new(code::BAD_ARGS, "snapshot status requires exactly one argument"));
    };
    context.printer.choose(&context.flags.text("write-out"), context.flags.bool("hex"))?;
    let path = path_of(path);
    wait_for(&context.flags, &path)?;
    let status = read_verified(&context.flags, &path, || status_of_file(&path).map_err(failed))?;
    context.printer.snapshot_status(&status)
}

/// Runs `read` on the file at `path`. Fails if the file's digest is wrong, or if the file changes meanwhile.
pub(super) fn read_verified<T>(
    flags: &Flags,
    path: &Path,
    read: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    // `read` explains a file that does not open.
    let file = Snapshot::open(path, "open").ok();
    let result = read()?;
    if let Some(file) = file {
        if !flags.bool("skip-hash-check") && !is_store(path) {
            check_digest_of(&file)?;
        }
        file.check_unchanged().map_err(failed)?;
    }
    Ok(result)
}

/// Passes a copy of a database, which has no digest.
pub(super) fn check_digest_of(file: &Snapshot) -> Result<(), Failure> {
    if file.is_bare() || file.verify(false).is_ok() {
        return Ok(());
    }
    Err(failed(format!(
        "{} is damaged: its SHA-256 digest is wrong or incomplete, so `snapshot restore` refuses it. Use another copy, \
         or save a new snapshot. --skip-hash-check reads it anyway",
        file.path().display()
    )))
}

pub fn restore(context: &mut Context) -> Result<(), Failure> {
    warn_moved(context, "restore");
    let is_conditional = context.flags.bool("if-new-cluster");
    if is_conditional && context.program == "etcdutl" {
        return Err(Failure::new(code::BAD_ARGS, "--if-new-cluster needs --endpoints: run it as lockstepctl"));
    }
    let settings = is_conditional.then(|| Settings::read(context)).transpose()?;
    let flags = &context.flags;
    let [path] = flags.args.as_slice() else {
        return Err(Failure::new(code::BAD_ARGS, "snapshot restore requires exactly one argument"));
    };
    let request = request(flags, path)?;
    if let Some(why) = settings.map(|settings| why_not_new(flags, &settings, &request)).transpose()?.flatten() {
        emit(format!("Nothing to restore: {why}.\n").as_bytes());
        return Ok(());
    }
    wait_for(flags, &request.snapshot)?;
    let mut progress = RestoreProgress::default();
    let summary =
        summarized(&request, skipped(flags), &mut |event| progress.report(&request, event)).map_err(failed)?;
    log_summary(&summary);
    Ok(())
}

/// Ends each command that makes a new cluster. Scripts read the standard output of these, and etcdutl's is empty.
pub(super) fn show_summary(summary: &Summary) {
    say_error(&summary.to_string());
}

/// Like [`show_summary`], after log lines. A program that reads those expects JSON.
pub(super) fn log_summary(summary: &Summary) {
    if std::io::stderr().is_terminal() {
        return show_summary(summary);
    }
    let text = log_string(summary.to_string().replace('\n', " ").as_bytes());
    log("commands/snapshot.rs", "made a new cluster", &format!(r#","summary":{text}"#));
}

fn request(flags: &Flags, path: &[u8]) -> Result<Request, Failure> {
    let (skip_hash_check, bump_revision) = (flags.bool("skip-hash-check"), bump(flags)?);
    Ok(Request {
        skip_hash_check,
        bump_revision,
        keep_revision: flags.bool("keep-revision"),
        snapshot_wal_dir: source_wal_dir(flags),
        ..member_request(flags, path)
    })
}

pub(super) fn source_wal_dir(flags: &Flags) -> Option<PathBuf> {
    Some(flags.bytes("source-wal-dir")).filter(|dir| !dir.is_empty()).map(path_of)
}

pub(super) fn skipped(flags: &Flags) -> Skipped {
    Skipped { log: flags.bool("skip-log"), member_check: flags.bool("skip-member-check") }
}

/// Reads only the flags that describe the new member.
pub(super) fn member_request(flags: &Flags, path: &[u8]) -> Request {
    let name = flags.text("name");
    Request {
        snapshot: path_of(path),
        snapshot_wal_dir: None,
        data_dir: match flags.bytes("data-dir") {
            b"" => format!("{name}.etcd").into(),
            dir => path_of(dir),
        },
        wal_dir: Some(flags.bytes("wal-dir")).filter(|dir| !dir.is_empty()).map(path_of),
        initial_cluster: flags.text("initial-cluster"),
        initial_cluster_token: flags.text("initial-cluster-token"),
        initial_advertise_peer_urls: flags.text("initial-advertise-peer-urls"),
        name,
        skip_hash_check: false,
        bump_revision: 0,
        keep_revision: false,
    }
}

/// The value of `--bump-revision`, which is valid only together with `--mark-compacted`.
pub fn bump(flags: &Flags) -> Result<i64, Failure> {
    let bump = flags.int("bump-revision");
    if !(0..=*REVISIONS.end()).contains(&bump) {
        let text = format!("--bump-revision must be from 0 to {}, not {bump}", REVISIONS.end());
        return Err(Failure::new(code::BAD_ARGS, text));
    }
    if (bump > 0) != flags.bool("mark-compacted") {
        return Err(Failure::new(code::BAD_ARGS, "--mark-compacted required if --revision-bump > 0"));
    }
    Ok(bump)
}

/// Shows the progress of a restore.
#[derive(Default)]
pub(crate) struct RestoreProgress {
    loading: Option<Flow>,
}

impl RestoreProgress {
    pub(crate) fn report(&mut self, request: &Request, event: Event<'_>) {
        self.loading = match (event, self.loading.take()) {
            (Event::Loading { bytes, of }, loading) => {
                let mut loading = loading.unwrap_or_else(|| Flow::new(of));
                loading.at(bytes);
                Some(loading)
            }
            (event, loading) => {
                loading.into_iter().for_each(Flow::finish);
                log_restore(request, event);
                None
            }
        };
    }
}

/// Prints the log lines of etcdctl 3.4's restore, in JSON.
fn log_restore(request: &Request, event: Event<'_>) {
    let quoted = |path: &Path| log_string(path.to_string_lossy().as_bytes());
    let paths = || {
        let (path, wal) = (quoted(&request.snapshot), quoted(&request.wal_path()));
        let (data, snap) = (quoted(&request.data_dir), quoted(&request.snap_dir()));
        format!(r#","path":{path},"wal-dir":{wal},"data-dir":{data},"snap-dir":{snap}"#)
    };
    match event {
        Event::Started => log("snapshot/v3_snapshot.go:296", "restoring snapshot", &paths()),
        Event::Loading { .. } | Event::Loaded { .. } => {}
        Event::Note(note) => say_error(note),
        Event::Bumped { from, by } => {
            let to = from + by;
            let more = format!(r#","latest-revision":{from},"bump-amount":{by},"new-latest-revision":{to}"#);
            log("snapshot/v3_snapshot.go:397", "bumping latest revision", &more);
            let more = format!(r#","revision":{to}"#);
            log("snapshot/v3_snapshot.go:414", "marking revision compacted", &more);
        }
        Event::Added { cluster_id, member } => {
            let urls: Vec<String> = member.peer_urls.iter().map(|url| log_string(url.as_bytes())).collect();
            let (id, urls) = (member.id, urls.join(","));
            let more = format!(r#","cluster-id":"{cluster_id:x}","local-member-id":"0","added-peer-id":"{id:x}","#,)
                + &format!(r#""added-peer-peer-urls":[{urls}]"#);
            log("membership/cluster.go:392", "added member", &more);
        }
        Event::Finished => log("snapshot/v3_snapshot.go:309", "restored snapshot", &paths()),
    }
}

pub fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(code::ERROR, error.to_string())
}

pub(crate) fn path_of(bytes: &[u8]) -> PathBuf {
    use std::os::unix::ffi::OsStrExt;
    std::ffi::OsStr::from_bytes(bytes).into()
}

fn interrupted(error: impl std::fmt::Display) -> Failure {
    Failure::new(code::INTERRUPTED, error.to_string())
}

/// Prints the deprecation warning of etcdctl 3.5, if this program was called as `etcdctl`.
fn warn_moved(context: &Context, command: &str) {
    if context.program == "etcdctl" {
        say_error(&format!("Deprecated: Use `etcdutl snapshot {command}` instead.\n"));
    }
}

/// Prints a log line in the format of etcdctl's own logger.
pub fn log(caller: &str, message: &str, more: &str) {
    let ts = now_iso8601();
    say_error(&format!(r#"{{"level":"info","ts":"{ts}","caller":"{caller}","msg":"{message}"{more}}}"#));
}

/// Prints a log line in the format of the logger in etcd's Go client.
fn log_client(caller: &str, message: &str) {
    let ts = now_iso8601();
    say_error(&format!(r#"{{"level":"info","ts":"{ts}","logger":"client","caller":"{caller}","msg":"{message}"}}"#));
}

/// A finished download.
struct Download {
    bytes: u64,
    /// The version of the store, as reported by the server; empty for releases before 3.6.
    version: String,
}

/// Writes the received chunks. At the end, compares the digest of the received data with the digest that ends the
/// snapshot.
async fn take(output: &Output, mut stream: Streaming<SnapshotResponse>) -> Result<Download, String> {
    let chunks = output.chunks()?;
    let (mut arriving, mut version) = (Arriving::default(), String::new());
    let mut shown: Option<Flow> = None;
    while let Some(chunk) = stream.message().await.map_err(|status| stream_error(&status))? {
        if !chunk.version.is_empty() {
            version = chunk.version;
        }
        arriving.add(&chunk.blob);
        if !chunks.push(chunk.blob).await {
            break;
        }
        shown.get_or_insert_with(|| Flow::new(arriving.bytes + chunk.remaining_bytes)).at(arriving.bytes);
    }
    if let Some(shown) = shown {
        shown.finish();
    }
    chunks.end().await.map_err(|error| output.io_error("write", &error))?;
    Ok(Download { bytes: arriving.verify()?, version })
}

/// Verifies the digest of a snapshot while its chunks arrive.
#[derive(Default)]
pub(crate) struct Arriving {
    pub bytes: u64,
    digest: Sha256,
    /// The last bytes that were received. When the download is complete, they are the digest.
    end: Vec<u8>,
}

impl Arriving {
    pub(crate) fn add(&mut self, chunk: &[u8]) {
        self.bytes += chunk.len() as u64;
        self.end.extend_from_slice(chunk);
        let before = self.end.len().saturating_sub(DIGEST_BYTES);
        self.digest.update(&self.end[..before]);
        self.end.drain(..before);
    }

    /// Compares the digest of the received data with the digest that ends the snapshot. Returns the number of all
    /// bytes.
    pub(crate) fn verify(self) -> Result<u64, String> {
        if !snapshot::database_bytes(self.bytes).1 {
            return Err(format!("sha256 checksum not found [bytes: {}]", self.bytes));
        }
        let found = Sum(self.digest.finish());
        match <[u8; DIGEST_BYTES]>::try_from(&self.end[..]).map(Sum) {
            Ok(expected) if expected == found => Ok(self.bytes),
            Ok(expected) => Err(snapshot::Error::Mismatch { expected, found }.to_string()),
            Err(_) => Err(snapshot::Error::Missing.to_string()),
        }
    }
}
