//! `archive drill`: restores the newest state, and compares it with the running cluster.
//!
//! The cluster is asked first, for the hash of its present state. The archive must then reach that state, and the
//! restore passes through it. So writes and compactions during the drill do not matter, and an archive that has stopped
//! fails, although its last state may still be in the cluster's history.

use std::time::{Duration, Instant};

use lockstep_core::member::archive::catalog::{Contents, Plan, Target};
use lockstep_core::mvcc::HashKv;
use lockstep_host::archive::Archive;
use lockstep_host::client::{Retry, maintenance};
use lockstep_host::golang::format_duration;
use lockstep_host::text::time;
use lockstep_proto::etcdserverpb::{HashKvRequest, StatusResponse};
use serde_json::json;

use crate::client::{Client, Log, Settings, block_on, connect};
use crate::commands::snapshot::failed;
use crate::flags::{Kind, flag};
use crate::offline::archive::drill::{self, Drilled};
use crate::offline::archive::{self, verify};
use crate::offline::interrupt::Deferred;
use crate::printer::Format;
use crate::progress::{Stages, waiting};
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf, say_error};

pub(super) const COMMAND: Command = Command {
    flags: &[flag("wait", Kind::Duration, "30s", "how long the archive may take to reach the cluster's state")],
    long: "Restores the newest state in TMPDIR, compares its HashKV with the cluster at --endpoints, and removes it.
The archive is only read. With users, this needs the role root.
",
    ..leaf("drill", "<URL> [options]", "Tries a restore, and compares it with the cluster", Action::Run(run))
};

/// How often each endpoint is asked, with a pause in which the cluster can elect a leader.
const ROUNDS: u32 = 3;
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// How often a drill begins, if the leader replaces the snapshots that it needs.
const ATTEMPTS: u32 = 5;
/// The pauses between two looks at the archive grow from the first of these times to the second.
const LOOK_PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// How much of `--wait` a cluster gets to begin its timeline. More would only delay the error for a wrong URL.
const BEGIN_LIMIT: Duration = Duration::from_secs(10);
/// A member gets time to hash its store at this rate, in addition to `--command-timeout`.
const LEAST_HASHED_BYTES_PER_S: u64 = 5 << 20;

struct Drill {
    settings: Settings,
    bucket: Archive,
    timeline: Option<u64>,
    wait: Duration,
}

/// A state of the cluster that has all writes from before the drill.
struct Sample {
    endpoint: String,
    cluster_id: u64,
    hash: HashKv,
    /// Asked for a certain revision, a member may give the hash that it had before a compaction to that revision.
    may_be_older: bool,
    /// The member's applied index before and after it has computed the hash.
    index_before: u64,
    index_after: u64,
}

struct Passed {
    sample: Sample,
    timeline: u64,
    revision: i64,
    took: Duration,
}

fn run(context: &mut Context) -> Result<(), Failure> {
    let url = super::url(&context.flags, "drill")?.to_vec();
    let Ok(wait) = u64::try_from(context.flags.duration("wait")).map(Duration::from_nanos) else {
        return Err(Failure::new(code::BAD_ARGS, "--wait must not be negative"));
    };
    // cron mails all output, so an attempt that is repeated prints nothing.
    let settings = Settings { report: |_| {}, ..Settings::read(context)? };
    let (bucket, timeline) = (super::open(&context.flags, &url)?, super::timeline(&context.flags));
    let Passed { sample, timeline, revision, took } = Drill { settings, bucket, timeline, wait }.run()?;
    let (HashKv { hash, hash_revision, .. }, seconds) = (sample.hash, took.as_millis() as f64 / 1_000.0);
    if context.printer.format == Format::Simple {
        let text = format!(
            "Restored revision {revision} of timeline {timeline} in {seconds:.2} s.\n\
             Its HashKV at revision {hash_revision} is that of the cluster: {hash}.\n"
        );
        emit(text.as_bytes());
        return Ok(());
    }
    let shown = json!({
        "timeline": timeline, "revision": revision, "hash_revision": hash_revision, "hash": hash, "seconds": seconds,
    });
    let head = ["timeline", "revision", "hash revision", "hash", "seconds"];
    let row = head.map(|name| shown[name.replace(' ', "_")].to_string());
    context.printer.listing(&head, vec![row.to_vec()], &shown)
}

impl Drill {
    fn run(&self) -> Result<Passed, Failure> {
        for _ in 0..ATTEMPTS {
            if let Some(passed) = self.attempt()? {
                return Ok(passed);
            }
        }
        Err(failed(format!(
            "the leader has replaced the archive's snapshots during each of {ATTEMPTS} attempts; \
             --archive-retention must be longer than a restore takes"
        )))
    }

    /// `None` if the archive has no snapshot from before the sample, or not any more.
    fn attempt(&self) -> Result<Option<Passed>, Failure> {
        let sample = self.ask(Sample::take)?;
        let (mut plan, started) = self.wait_for(&sample)?;
        let revision = sample.hash.hash_revision;
        plan.snapshots.retain(|one| one.moment.index <= sample.index_before || one.moment.revision < revision);
        if sample.may_be_older {
            plan.snapshots.truncate(plan.snapshots.partition_point(|one| one.moment.revision < revision).max(1));
        }
        let Some(&snapshot) = plan.snapshots.last() else { return Ok(None) };
        let drilled = {
            let (_signals, mut stages, above) = (Deferred::begin(), Stages::default(), std::env::temp_dir());
            drill::rebuild(&self.bucket, &plan, sample.hash, &above, &mut |event| super::show(&mut stages, event))
        };
        let timeline = plan.timeline.number;
        match drilled {
            Ok(Drilled { revision, hash }) if hash == Some(sample.hash.hash) => {
                Ok(Some(Passed { sample, timeline, revision, took: started.elapsed() }))
            }
            Ok(Drilled { hash, .. }) => Err(failed(format!(
                "the archive and the cluster differ: at revision {revision}, {} has the HashKV {}, and timeline \
                 {timeline} has {}. `endpoint hashkv --cluster` shows whether the members agree",
                sample.endpoint,
                sample.hash.hash,
                hash.map_or("no such state".to_owned(), |hash| hash.to_string()),
            ))),
            Err(_) if verify::has_expired(&self.bucket, timeline, snapshot) == Ok(true) => Ok(None),
            Err(error) => Err(failed(format!("timeline {timeline} was not restored: {error}"))),
        }
    }

    /// Waits until the archive has the sample. Returns the plan for the newest state, and when its making began.
    fn wait_for(&self, sample: &Sample) -> Result<(Plan, Instant), Failure> {
        let (since, mut stages) = (Instant::now(), Stages::default());
        loop {
            let started = Instant::now();
            let all = archive::contents(&self.bucket, self.timeline);
            let is_absent = match &all {
                Ok(all) => self.timeline_of(all, sample.cluster_id).is_err(),
                Err(error) => matches!(error, archive::Error::Refused(_)),
            };
            if is_absent && self.timeline.is_none() && started - since < self.wait.min(BEGIN_LIMIT) {
                self.pause(since, &mut stages);
                continue;
            }
            let all = all.map_err(failed)?;
            let own = self.timeline_of(&all, sample.cluster_id)?;
            let number = own.timeline.number;
            let why = match archive::plan(&self.bucket, &all, Some(number), Target::Newest) {
                Err(error) => error.to_string(),
                Ok(plan) if plan.last_index < sample.index_after => format!(
                    "timeline {number} ends with entry {} and revision {}, of {}. See the leader's log, and whether \
                     each member has this --archive-url; a long --archive-interval needs a longer --wait",
                    plan.last_index,
                    own.newest.revision,
                    time::show(own.newest.unix_ms)
                ),
                Ok(plan) if plan.last_index > self.ask(confirmed_status)?.raft_applied_index => format!(
                    "timeline {number} has entries that the cluster lacks: the cluster was rolled back, or a copy of \
                     it writes to this archive"
                ),
                Ok(plan) => {
                    stages.clear();
                    let of_restore = archive::plan(&self.bucket, &all, self.timeline, Target::Newest);
                    if !of_restore.is_ok_and(|other| other.timeline == plan.timeline) {
                        say_error(&format!(
                            "Warning: the archive has other histories, too. A restore needs --timeline {number}."
                        ));
                    }
                    return Ok((plan, started));
                }
            };
            if started - since >= self.wait {
                return Err(failed(format!(
                    "the archive has not reached the cluster's state (entry {}, revision {}) within {}: {why}",
                    sample.index_after,
                    sample.hash.hash_revision,
                    format_duration(self.wait.as_nanos() as i64)
                )));
            }
            self.pause(since, &mut stages);
        }
    }

    fn pause(&self, since: Instant, stages: &mut Stages) {
        stages.share("waiting for the archive", since.elapsed().as_secs(), self.wait.as_secs());
        std::thread::sleep((since.elapsed() / 2).clamp(LOOK_PAUSES.0, LOOK_PAUSES.1));
    }

    fn timeline_of<'a>(&self, all: &'a [Contents], cluster_id: u64) -> Result<&'a Contents, Failure> {
        let is_meant = |one: &&Contents| self.timeline.is_none_or(|named| named == one.timeline.number);
        let own = all.iter().filter(is_meant).filter(|one| one.timeline.cluster_id == cluster_id);
        own.max_by_key(|one| one.newest.unix_ms).ok_or_else(|| {
            let what = self.timeline.map_or("the archive".to_owned(), |named| format!("timeline {named}"));
            failed(format!(
                "{what} has nothing of cluster {cluster_id:x}, which answers at --endpoints. The archive has:{}",
                archive::describe(all)
            ))
        })
    }

    /// The answer of the first member that gives one.
    fn ask<T>(&self, question: fn(&Client, &str) -> Result<T, String>) -> Result<T, Failure> {
        let at = |endpoint: &String| {
            let client = Client::new(&self.settings, vec![endpoint.clone()], Log::Command)?;
            block_on(waiting("connecting", async {
                connect(&self.settings, endpoint).await?;
                client.log_in().await
            }))?;
            question(&client, endpoint)
        };
        let mut errors = String::new();
        for round in 0..ROUNDS {
            std::thread::sleep(ROUND_PAUSE * round);
            errors.clear();
            for endpoint in &self.settings.endpoints {
                match at(endpoint) {
                    Ok(answer) => return Ok(answer),
                    Err(why) => errors += &format!("\n  {endpoint}: {why}"),
                }
            }
        }
        Err(failed(format!(
            "nothing was compared: a drill needs a cluster with a quorum at --endpoints, and with users the role \
             root{errors}"
        )))
    }
}

impl Sample {
    fn take(client: &Client, endpoint: &str) -> Result<Sample, String> {
        let before = confirmed_status(client, endpoint)?;
        let hash_at = |revision| {
            let more = Duration::from_secs(before.db_size.max(0) as u64 / LEAST_HASHED_BYTES_PER_S);
            let send = async |channel, request| maintenance(channel).hash_kv(request).await;
            let call = client.call(client.deadline() + more, Retry::Yes, HashKvRequest { revision }, send);
            block_on(waiting("hashing the cluster's store", call))
        };
        let mut answer = hash_at(0)?;
        let header = answer.header.unwrap_or_default();
        // etcd 3.5 does not say what it has hashed. After a compaction to revision 0, the answer is that one's hash.
        let may_be_older = answer.hash_revision != header.revision;
        if may_be_older {
            answer = hash_at(header.revision)?;
        }
        let (hash, compact_revision) = (answer.hash, answer.compact_revision);
        Ok(Sample {
            endpoint: endpoint.to_owned(),
            cluster_id: header.cluster_id,
            hash: HashKv { hash, compact_revision, hash_revision: header.revision },
            may_be_older,
            index_before: before.raft_applied_index,
            index_after: client.status(endpoint)?.raft_applied_index,
        })
    }
}

/// The status after a linearizable read. A member that is cut off could be as stale as the archive.
fn confirmed_status(client: &Client, endpoint: &str) -> Result<StatusResponse, String> {
    block_on(waiting("waiting for a quorum", client.probe(client.deadline())))?;
    client.status(endpoint)
}
