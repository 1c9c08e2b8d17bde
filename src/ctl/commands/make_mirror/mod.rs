//! `make-mirror`: copies the keys of one cluster to another, and then all further changes, until it is stopped.
//!
//! The mirror compares both sides and writes the difference. Then it follows a watch, until a compaction or a restore
//! calls for another comparison. As in etcd, leases are not copied. If it is unknown whether a write has reached the
//! destination, the write is repeated, which may add revisions.
//!
//! ```text
//! side     requests to one cluster, and whether it was restored
//! ledger   which keys at the destination are the mirror's
//! write    sends the txns
//! compare  reads both sides, and prints the difference for `--check`
//! converge writes the difference
//! follow   copies the events of the watch
//! codec    decodes them one at a time
//! late     corrects a write that arrives after its repetition
//! ```

mod codec;
mod compare;
mod converge;
mod follow;
mod late;
mod ledger;
mod side;
mod write;

use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use lockstep_host::net::dialer::without_user;
use lockstep_proto::mvccpb::KeyValue;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, interval, interval_at};

use self::compare::Kept;
use self::side::{DENIED, Side};
use self::write::Unwritten;
use super::difference::says;
use super::snapshot::failed;
use crate::client::{Client, Log, block_on, runtime};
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
    flag("prune", Kind::Bool, "false", "also delete keys that the source lacks and the mirror has not written"),
    flag("check", Kind::Bool, "false", "compare, change no key, and exit with 0 only if the copy has caught up"),
];
pub(crate) static LONG: &str =
    "The destination is one endpoint or a comma-separated list. Prints the number of copied keys and events every 30
seconds, and runs until it fails or is stopped. Then it prints the --rev to resume with.
";

const PRINT_INTERVAL: Duration = Duration::from_secs(30);

/// What to mirror, and how.
struct Plan {
    prefix: Vec<u8>,
    dest_prefix: Vec<u8>,
    /// The revision to start from; 0: copy all keys first.
    from: i64,
    ops_max: usize,
    prunes: bool,
    only_checks: bool,
}

struct Mirror {
    source: Side,
    destination: Side,
    plan: Plan,
    progress: Arc<Progress>,
    /// The first revision that has not been copied; 0 before the first comparison.
    next: i64,
    /// Whether a comparison has found that the source has probably lost its data. New keys do not disprove that.
    was_wiped: bool,
    /// No watch can begin at `next`. After a skip, the revision before it is still readable.
    is_next_compacted: bool,
}

#[derive(Default)]
struct Progress {
    copied: AtomicU64,
    /// The revision to resume from; 0 if a comparison is necessary or running.
    next: AtomicI64,
}

pub fn run(context: &mut Context) -> Result<(), Failure> {
    let [destination] = context.flags.args.as_slice() else {
        return Err(Failure::new(code::BAD_ARGS, "make-mirror takes one destination argument"));
    };
    let destination = String::from_utf8_lossy(destination).into_owned();
    let plan = Plan::read(&context.flags)?;
    let source = Client::open(context)?;
    let endpoints = destination.split(',').map(|endpoint| without_user(endpoint.trim())).collect();
    let mut settings = source.settings.for_destination(&context.flags, endpoints)?;
    if context.flags.int("max-request-bytes") <= 0 {
        settings.send_bytes_max = usize::MAX;
    }
    missing::require(settings.endpoints.clone(), "the destination");
    let destination = Client::with(&settings, settings.endpoints.clone(), Log::Command)?;
    block_on(destination.log_in()).map_err(|why| Failure::new(code::BAD_CONNECTION, why))?;
    let mut mirror = Mirror {
        source: Side::new(source, "source", &plan.prefix, !plan.only_checks),
        destination: Side::new(destination, "destination", &plan.dest_prefix, !plan.only_checks),
        // At an old revision, the source lacks keys that both sides have now.
        next: if plan.prunes { 0 } else { plan.from },
        plan,
        progress: Arc::default(),
        was_wiped: false,
        is_next_compacted: false,
    };
    if mirror.plan.only_checks {
        return mirror.connect().and_then(|()| mirror.check());
    }
    missing::announce_wait();
    // The task runs whenever the mirror waits for a cluster.
    let printing = runtime().spawn(mirror.progress.clone().print(mirror.plan.from));
    let ended = mirror.run();
    printing.abort();
    if mirror.side_in_doubt().is_some() {
        mirror.progress.resume_at(0);
    }
    mirror.progress.print_end(mirror.plan.from);
    ended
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
        let (prunes, only_checks) = (flags.bool("prune"), flags.bool("check"));
        if only_checks && (prunes || from > 0) {
            return refuse("--check only compares the newest keys: use it without --prune and --rev".into());
        }
        Ok(Plan { prefix: prefix.to_vec(), dest_prefix: dest_prefix.to_vec(), from, ops_max, prunes, only_checks })
    }
}

impl Mirror {
    /// Returns only with an error that a retry would not fix.
    fn run(&mut self) -> Result<(), Failure> {
        self.connect()?;
        let (from, newest) = (self.plan.from, self.source.header()?.revision);
        let mut has_compared = from == 0 || self.plan.prunes;
        self.destination.take_over(!has_compared)?;
        if has_compared {
            self.converge()?;
        } else {
            self.resume()?;
        }
        if !has_compared && newest < from - 1 {
            say_error(&format!(
                "Warning: the source is only at revision {newest}, and its changes before --rev={from} will be \
                 skipped. If it was restored, mirror it again without --rev."
            ));
        }
        loop {
            let why = self.follow()?;
            // Scripts rely on etcdctl's error for a `--rev` whose deletions cannot be copied.
            if !has_compared && self.next == from && self.side_in_doubt().is_none() {
                say_error("Without --rev, or with --prune, the mirror compares both sides and continues.");
                return Err(failed("etcdserver: mvcc: required revision has been compacted"));
            }
            say_error(&format!("{why}; comparing both sides"));
            self.converge()?;
            has_compared = true;
        }
    }

    /// Refuses to prune the source's own keys, or to find them equal to themselves.
    fn connect(&self) -> Result<(), Failure> {
        self.probe_destination()?;
        let Mirror { source, destination, plan, .. } = self;
        if !(plan.prunes || plan.only_checks)
            || !(source.prefix.starts_with(&destination.prefix) || destination.prefix.starts_with(&source.prefix))
            || source.header()?.cluster_id != destination.header()?.cluster_id
        {
            return Ok(());
        }
        // Clusters that were bootstrapped with the same flags have the same ID, but share no new lease.
        let lease = destination.client.lease_grant(60).map_err(failed)?.id;
        let found = source.client.lease_time_to_live(lease, false);
        let _ = destination.client.lease_revoke(lease);
        if found.map_err(failed)?.ttl < 0 {
            return Ok(());
        }
        let text = "source and destination are one cluster: --prune and --check need prefixes that do not overlap";
        Err(Failure::new(code::BAD_ARGS, text))
    }

    fn probe_destination(&self) -> Result<(), Failure> {
        match self.destination.header() {
            Err(why) if says(&why, &["user name is empty"]) => {
                Err(failed("etcdserver: user name is empty: the destination needs --dest-user"))
            }
            Err(why) if !says(&why, DENIED) => Err(why),
            Err(_) if self.plan.prunes || self.plan.only_checks => {
                Err(failed("etcdserver: permission denied: --prune and --check have to read the destination"))
            }
            _ => Ok(()),
        }
    }

    fn side_in_doubt(&self) -> Option<&Side> {
        [&self.source, &self.destination].into_iter().find(|side| !side.is_intact())
    }

    /// Writes changes of the source, which overwrite whatever the destination has.
    fn flush(&self, changes: &mut Vec<KeyValue>) -> Result<(), Failure> {
        self.flush_sparing(changes, &mut Vec::new(), &mut Kept::default())
    }

    /// Empties both lists. A key in `spared` that another client has written stays, and is added to `foreign`.
    fn flush_sparing(
        &self,
        changes: &mut Vec<KeyValue>,
        spared: &mut Vec<Bytes>,
        foreign: &mut Kept,
    ) -> Result<(), Failure> {
        while let Err(unwritten) = self.destination.write(changes, spared) {
            match unwritten {
                Unwritten::Failed(failure) => return Err(failure),
                Unwritten::Conflict(kv) => {
                    changes.retain(|change| change.key != kv.key);
                    foreign.add(&kv);
                }
            }
        }
        self.progress.count(changes.len());
        changes.clear();
        spared.clear();
        Ok(())
    }

    fn publish(&self) {
        self.source.reached.set(self.next - 1);
        self.progress.resume_at(if self.side_in_doubt().is_some() { 0 } else { self.next });
    }
}

impl Progress {
    fn count(&self, keys: usize) {
        self.copied.fetch_add(keys as u64, Ordering::Relaxed);
    }

    fn resume_at(&self, revision: i64) {
        self.next.store(revision, Ordering::Relaxed);
    }

    /// Prints the number of copied keys and events every 30 seconds, until a signal ends the process. On a terminal,
    /// the current line is also updated in between, unless the bar of a comparison has it.
    async fn print(self: Arc<Self>, from: i64) {
        let listen = |kind| signal(kind).expect("a signal can be listened to");
        let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt()), listen(SignalKind::terminate()));
        let is_live = std::io::stdout().is_terminal();
        let mut line = interval_at(Instant::now() + PRINT_INTERVAL, PRINT_INTERVAL);
        let mut redraw = interval(REFRESH);
        let caught = loop {
            let is_line = tokio::select! {
                _ = line.tick() => true,
                _ = redraw.tick(), if is_live => false,
                _ = interrupt.recv() => break libc::SIGINT,
                _ = terminate.recv() => break libc::SIGTERM,
            };
            if is_line || self.next.load(Ordering::Relaxed) > 0 {
                let (begin, end) = (if is_live { "\r\x1b[K" } else { "" }, if is_line { "\n" } else { "" });
                emit_live(format!("{begin}{}{end}", self.copied.load(Ordering::Relaxed)).as_bytes());
            }
        };
        self.print_end(from);
        die_of(caught);
        // Process 1 survives its own signal.
        std::process::exit(code::OK.into());
    }

    fn print_end(&self, from: i64) {
        if std::io::stdout().is_terminal() {
            emit_live(b"\n");
        }
        let next = self.next.load(Ordering::Relaxed);
        if next != 0 && next != from {
            say_error(&format!("mirrored up to revision {}: --rev={next} resumes from there", next - 1));
        }
    }
}
