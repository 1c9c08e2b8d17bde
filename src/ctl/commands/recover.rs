//! `cluster recover`: after a lost quorum, makes a cluster of the survivor or the archive with the newest log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockstep_core::member::archive::catalog::{self, Contents, Target};
use lockstep_host::archive::Archive;
use lockstep_host::text::time;
use serde::Deserialize;
use tokio::time::timeout;

use super::archive::{self, IDENTITY, INSTANCE};
use super::confirm::{DRY_RUN, YES, confirm};
use super::snapshot::{self, failed};
use crate::client::{Settings, block_on};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::archive::restore::{self, Raise};
use crate::offline::archive::{contents, plan};
use crate::offline::interrupt::Deferred;
use crate::progress::Stages;
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, leaf};

pub(crate) const COMMAND: Command = Command {
    flags: FLAGS,
    long: "Asks the members at --endpoints and all that they know. The survivor with the newest log restarts as a
cluster of its own, with a higher revision, and the other members are told to stop. If the archive's log is newer, it
is restored to --data-dir instead, for which the flags are those of `archive restore`.
",
    ..leaf("recover", "[--archive-url {URL}] [options]", "Makes a new cluster after a lost quorum", Action::Run(run))
};

const FLAGS: &[Flag] = &[
    flag("archive-url", Kind::Text, "", "the cluster's archive, if it has one"),
    IDENTITY,
    INSTANCE,
    snapshot::DATA_DIR,
    snapshot::WAL_DIR,
    snapshot::INITIAL_CLUSTER,
    snapshot::TOKEN,
    snapshot::PEER_URLS,
    snapshot::NAME,
    DRY_RUN,
    YES,
];
const PAGE: &str = "/lockstep/recovery";
const PAGE_LIMIT: Duration = Duration::from_secs(3);
/// A member with a large store needs time for its two starts.
const RESTART_LIMIT: Duration = Duration::from_secs(300);

/// The page of a member.
#[derive(Deserialize)]
struct Survivor {
    cluster_id: String,
    member_id: String,
    has_leader: bool,
    last_term: u64,
    last_index: u64,
    revision: i64,
    idle_ms: u64,
    members: Vec<Member>,
    #[serde(skip)]
    url: String,
}

#[derive(Deserialize)]
struct Member {
    id: String,
    name: String,
    is_learner: bool,
    client_urls: Vec<String>,
}

/// The newest timeline of the survivors' cluster.
struct Archived {
    bucket: Archive,
    all: Vec<Contents>,
    number: u64,
    /// The term and index of its last entry.
    last: (u64, u64),
    revision: i64,
    unix_ms: u64,
}

impl Survivor {
    fn last(&self) -> (u64, u64) {
        (self.last_term, self.last_index)
    }

    fn name(&self) -> &str {
        self.members.iter().find(|member| member.id == self.member_id).map_or(&self.member_id, |member| &member.name)
    }
}

fn run(context: &mut Context) -> Result<(), Failure> {
    if !context.flags.args.is_empty() {
        return Err(Failure::new(
            code::BAD_ARGS,
            "cluster recover takes no arguments: name the survivors in --endpoints",
        ));
    }
    let (settings, flags) = (Settings::read(context)?, &context.flags);
    let survivors = survivors(&settings)?;
    let best = survivors.iter().max_by_key(|survivor| survivor.last()).ok_or_else(|| {
        let text = "no member of Lockstep answers. Start those that still have their data; if there are none, use \
                    `archive restore` or `snapshot restore`";
        Failure::new(code::BAD_CONNECTION, text)
    })?;
    let answers = |member: &&Member| survivors.iter().any(|survivor| survivor.member_id == member.id);
    let voters: Vec<&Member> = best.members.iter().filter(|member| !member.is_learner).collect();
    let reached = voters.iter().filter(|member| answers(member)).count();
    if let Some(led) = survivors.iter().find(|survivor| survivor.has_leader) {
        return Err(failed(format!(
            "{} has a leader, so the quorum is not lost; for a dead member, use `member replace`. If members \
             have died in the last seconds, try again",
            led.name()
        )));
    }
    if 2 * reached > voters.len() {
        let count = voters.len();
        return Err(failed(format!(
            "{reached} of {count} voters answer, which is a quorum; repair the links between them"
        )));
    }
    let archived = archived(flags, &best.cluster_id)?;
    let silent: Vec<&str> = best.members.iter().filter(|member| !answers(member)).map(|member| &*member.name).collect();
    let mut text = String::new();
    for one in &survivors {
        text += &format!(
            "{}: log up to entry {} of term {}, revision {}\n",
            one.name(),
            one.last_index,
            one.last_term,
            one.revision
        );
    }
    text.extend(silent.iter().map(|name| format!("{name}: does not answer\n")));
    if let Some(Archived { last: (term, index), revision, unix_ms, .. }) = &archived {
        text += &format!(
            "archive: log up to entry {index} of term {term}, revision {revision}, of {}\n",
            time::show(*unix_ms)
        );
    }
    let better = archived.as_ref().filter(|archived| archived.last > best.last());
    text += &format!("{} has the newest log. ", better.map_or(best.name(), |_| "The archive"));
    text += match &archived {
        Some(_) => "Writes are lost if only silent members have them, and they were not archived yet.\n",
        None => "Writes are lost if only silent members have them. An archive may have them: --archive-url.\n",
    };
    emit(text.as_bytes());
    if better.is_some() && !flags.changed("data-dir") && !flags.bool("dry-run") {
        let text = "to restore the archive, run this on the machine of the first new member, with --data-dir, --name, \
                    --initial-cluster and --initial-advertise-peer-urls; without --archive-url, the survivor is used";
        return Err(Failure::new(code::BAD_ARGS, text));
    }
    let question =
        format!("If {} still run, there will be two clusters. Are they stopped for good?", silent.join(", "));
    if !confirm(flags, &question)? {
        return Ok(());
    }
    match better {
        Some(archived) => from_archive(flags, archived)?,
        None => from_survivor(&settings, best, archived.as_ref().map_or(0, |archived| archived.revision))?,
    }
    // A member of the same cluster learns of its removal at its next message, too.
    for other in survivors.iter().filter(|other| better.is_some() || other.member_id != best.member_id) {
        let told =
            order(&settings, other, "leave").is_ok() || ask(&settings, std::slice::from_ref(&other.url)).is_empty();
        let state = if told { "stops" } else { "could not be told to stop: stop it yourself" };
        emit(format!("{} {state}.\n", other.name()).as_bytes());
    }
    emit(b"Move the old data directories of the other members aside, and add them with `member add`.\n");
    Ok(())
}

/// The members that answer, each once.
fn survivors(settings: &Settings) -> Result<Vec<Survivor>, Failure> {
    let mut found = ask(settings, &settings.endpoints);
    let is_silent = |member: &&Member| found.iter().all(|survivor| survivor.member_id != member.id);
    let others =
        found.iter().flat_map(|survivor| &survivor.members).filter(is_silent).flat_map(|member| &member.client_urls);
    let others = Vec::from_iter(others.cloned().collect::<BTreeSet<String>>());
    let cluster_id = found.first().map(|first| first.cluster_id.clone());
    if let Some(foreign) = found.iter().find(|survivor| Some(&survivor.cluster_id) != cluster_id.as_ref()) {
        return Err(failed(format!("{} and {} are members of different clusters", found[0].url, foreign.url)));
    }
    found.extend(ask(settings, &others).into_iter().filter(|other| Some(&other.cluster_id) == cluster_id.as_ref()));
    let by_name: BTreeMap<_, _> =
        found.into_iter().rev().map(|one| ((one.name().to_owned(), one.member_id.clone()), one)).collect();
    Ok(by_name.into_values().collect())
}

fn ask(settings: &Settings, urls: &[String]) -> Vec<Survivor> {
    let page = async |url: &String| match timeout(PAGE_LIMIT, settings.page(url, "GET", PAGE)).await {
        Ok(Ok((200, body))) => {
            serde_json::from_str(&body).ok().map(|survivor| Survivor { url: url.clone(), ..survivor })
        }
        _ => None,
    };
    block_on(async { join_all(urls.iter().map(&page)).await }).into_iter().flatten().collect()
}

fn order(settings: &Settings, survivor: &Survivor, order: &str) -> Result<(), String> {
    let path = format!("{PAGE}?cluster={}&{order}", survivor.cluster_id);
    match block_on(async { timeout(PAGE_LIMIT, settings.page(&survivor.url, "POST", &path)).await }) {
        Ok(Ok((200, _))) => Ok(()),
        Ok(Ok((403, _))) => {
            Err("that needs the user root, who cannot log in without a quorum, except by a certificate".into())
        }
        Ok(Ok((_, body))) => Err(body.trim().to_owned()),
        Ok(Err(error)) => Err(error),
        Err(_) => Err("no answer".to_owned()),
    }
}

fn archived(flags: &Flags, cluster_id: &str) -> Result<Option<Archived>, Failure> {
    if !flags.changed("archive-url") {
        return Ok(None);
    }
    let bucket = archive::open(flags, flags.bytes("archive-url"))?;
    let all = contents(&bucket, None).map_err(failed)?;
    let ours = all.iter().filter(|one| format!("{:x}", one.timeline.cluster_id) == cluster_id);
    let newest = ours
        .filter_map(|one| Some((one.timeline.number, one.stretches.last()?.clone())))
        .max_by_key(|(_, last)| last.to.unix_ms);
    let (number, last) = newest.ok_or_else(|| failed(format!("the archive has nothing of cluster {cluster_id}")))?;
    let term = catalog::tail(&bucket, number, Some(last.last_index)).map_err(failed)?.end;
    // After a gap, the term of the last restorable entry is not known.
    let term = if term.index <= last.last_index { term.term } else { 0 };
    Ok(Some(Archived {
        bucket,
        all,
        number,
        last: (term, last.last_index),
        revision: last.to.revision,
        unix_ms: last.to.unix_ms,
    }))
}

fn from_survivor(settings: &Settings, best: &Survivor, archived_revision: i64) -> Result<(), Failure> {
    let amount = catalog::unseen_revision(best.revision.max(archived_revision), best.idle_ms) - best.revision;
    let name = best.name();
    order(settings, best, &format!("bump={amount}")).map_err(|why| {
        failed(format!(
            "{name} refuses: {why}. Stop all members, and start it once with --force-new-cluster \
             --force-new-cluster-bump-amount={amount}"
        ))
    })?;
    let (started, mut stages) = (Instant::now(), Stages::default());
    while started.elapsed() < RESTART_LIMIT {
        let recovered = ask(settings, std::slice::from_ref(&best.url)).pop();
        if let Some(now) = recovered.filter(|now| now.has_leader && now.members.len() == 1) {
            drop(stages);
            emit(
                format!(
                    "{name} is a cluster of its own, at revision {}; all older ones are compacted.\n",
                    now.revision
                )
                .as_bytes(),
            );
            return Ok(());
        }
        stages.count(&format!("s: waiting for {name} to restart"), started.elapsed().as_secs());
        std::thread::sleep(Duration::from_millis(100));
    }
    Err(failed(format!("{name} has not come back within {} s: see its log", RESTART_LIMIT.as_secs())))
}

fn from_archive(flags: &Flags, Archived { bucket, all, number, .. }: &Archived) -> Result<(), Failure> {
    let _signals = Deferred::begin();
    let (request, mut stages) = (snapshot::member_request(flags, b""), Stages::default());
    restore::check(&request).map_err(failed)?;
    let plan = plan(bucket, all, Some(*number), Target::Newest).map_err(failed)?;
    let raise = Raise::above(all, &plan, time::unix_ms());
    let restored =
        restore::to_directory(bucket, &plan, raise, &request, &mut |event| archive::show(&mut stages, event));
    drop(stages);
    let (revision, dir) = (restored.map_err(failed)?.new_revision, request.data_dir.display());
    emit(
        format!("Restored the archive to {dir}, at revision {revision}. Start a member on this directory.\n")
            .as_bytes(),
    );
    Ok(())
}
