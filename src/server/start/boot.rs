//! Boots the member from its disks. A new member first finds its cluster, and a returning one checks its peers.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures_util::future::join_all;
use lockstep_core::member::boot::{self, Booted};
use lockstep_core::member::bump;
use lockstep_core::member::life_cycle::evidence::{Entry, Force, Log};
use lockstep_core::member::life_cycle::{Seat, Start, Step, may_pass_archive};
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::guard::{ForeignCluster, Local};
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::repair::rejoin::{self, Admission};
use lockstep_core::ports::dice::SeededDice;
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal;
use lockstep_core::{ETCD_VERSION, VERSION, mvcc};
use lockstep_host::net::dialer::Dialer;
use tracing::{info, warn};

use super::disks::Disks;
use super::repair::Repairs;
use super::running::request_timeout;
use crate::cluster::guard::ask_peers;
use crate::config::Config;
use crate::discovery::{self, Error};
use crate::jobs::{corruption, versions};
use crate::node::releases;
use crate::peer;
use crate::peer::repair::{known_to, listen_to, sight};

/// The memory for recent log entries, from which followers that lag slightly are served. Others are served from the
/// files of the log.
const LOG_CACHE_BYTES: u64 = 8 << 20;
/// When this member joins a cluster: the time limit for each peer URL to return the cluster's members.
const JOIN_LIMIT: Duration = Duration::from_secs(10);

/// The booted member and, if it joins a cluster, the other members of that cluster.
pub(super) type Started = (Booted, Vec<Member>);

/// Carries out the steps of the core's [`Start`]. `None` if the member stays out, because a recovery has left it out.
pub(super) async fn boot_member(repairs: &Repairs<'_>, disks: &mut Disks) -> Result<Option<Started>, Error> {
    let (config, dialer) = (repairs.config, repairs.dialer);
    let mut start = Start::examine(repairs.setup(&config.initial_cluster), force(config));
    start.note_flags();
    let mut started = None;
    loop {
        let result = match start.step() {
            Step::Tidy => {
                disks.lock_log(config)?;
                if start.evidence().entry == Entry::Gone {
                    warn!("this member was an old copy, but starts: all its peers have returned to old copies, too");
                }
                start = change_files(start, Start::tidy).await?;
                continue;
            }
            Step::Survey { urls, pause_ms } => {
                let survey = async {
                    tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                    join_all(urls.iter().map(|url| sight(dialer, url))).await
                };
                let sightings = repairs.bidding(start.bid(), survey).await;
                start.hear_cluster(&sightings).inspect(|warning| warn!("{warning}"));
                continue;
            }
            Step::Compare { .. } => {
                repairs.compare_logs(&mut start).await?;
                continue;
            }
            Step::Repair { part, symptom, reason } => {
                drop(started.take());
                disks.lock_log(config)?;
                let repaired = repairs.repair(part, symptom, &reason, start.evidence().log != Log::Present).await;
                let ended = change_files(start, Start::end_repair).await;
                start = repaired.and(ended)?;
                continue;
            }
            Step::Join { owner } => join(repairs, disks, owner).await?,
            Step::Boot { forces } => {
                let boot_config = boot_config(repairs, forces);
                let opened = repairs.bidding(start.bid(), open(repairs, disks, &boot_config)).await?;
                opened.map(|booted| (booted, Vec::new()))
            }
            Step::Run { doubt } => {
                let advice = "to join the first, move this data directory aside, and use `lockstepctl member add`";
                doubt.inspect(|reason| warn!(%reason, advice, "this member serves as a second cluster"));
                if let Some(started) = &mut started {
                    repairs.bidding(start.bid(), check_peers(config, dialer, started)).await?;
                }
                return Ok(started);
            }
            Step::Refuse(why) => return Err(why.into()),
            Step::StayOut => return Ok(None),
        };
        match result {
            Ok((booted, remotes)) => {
                start = change_files(start, Start::booted).await?;
                look_for_original(repairs, &booted, &mut start).await;
                started = Some((booted, remotes));
            }
            Err(error) => start.failed(&error),
        }
    }
}

fn force(config: &Config) -> Force {
    match config.force_new_cluster {
        _ if config.is_recovery => Force::Ordered,
        true => Force::Flag,
        false => Force::Off,
    }
}

async fn change_files(mut start: Start, change: fn(&mut Start) -> std::io::Result<()>) -> Result<Start, String> {
    let changed = tokio::task::spawn_blocking(move || change(&mut start).map(|()| start)).await;
    changed.map_err(|error| error.to_string())?.map_err(|error| {
        format!("tidying up after a repair: {error}; check the disk and the permissions of the data directory")
    })
}

async fn look_for_original(Repairs { files, dialer, .. }: &Repairs<'_>, booted: &Booted, start: &mut Start) {
    let membership = booted.applier.membership();
    let Some(original) = start.original(booted.member_id, membership) else { return };
    // A copy that was forced into a cluster of its own has noted that before its store has it.
    let history = files.history().unwrap_or(membership.history());
    if let Some(known) = known_to(dialer, original, history).await {
        start.hear_original(original, &known, membership);
    }
}

/// Boots a member that has no entries. `owner` is that of its empty log, if it has one.
async fn join(
    repairs: &Repairs<'_>,
    disks: &mut Disks,
    owner: Option<u64>,
) -> Result<Result<Started, boot::Error>, Error> {
    let seat = find_seat(repairs, owner).await?;
    ask_peers(repairs.dialer, seat.local, seat.to_ask(owner, None), ForeignCluster::Refuse).await?;
    let booted = match open(repairs, disks, &seat.configure(boot_config(repairs, false))).await? {
        Ok(booted) => booted,
        Err(error) => return Ok(Err(error)),
    };
    let asked = seat.to_ask(owner, Some(&booted.consensus.status()));
    ask_peers(repairs.dialer, seat.local, asked, ForeignCluster::Refuse).await?;
    Ok(Ok((booted, seat.remotes.clone())))
}

/// It has no IDs and no initial members.
fn boot_config(Repairs { config, files, .. }: &Repairs<'_>, forces: bool) -> boot::Config {
    boot::Config {
        member_id: 0,
        cluster_id: 0,
        initial_members: Vec::new(),
        joins: false,
        force_new_cluster: forces,
        wal_dir: files.wal_dir.clone(),
        wal: wal::Options { sync: !config.unsafe_no_fsync, ..Default::default() },
        store: mvcc::Options::default(),
        raft: boot::RaftConfig {
            election_ticks: (config.election_ms / config.heartbeat_ms) as usize,
            heartbeat_ticks: 1,
            pre_vote: config.pre_vote,
            check_quorum: true,
            log_cache_bytes: LOG_CACHE_BYTES,
            log_slack_entries: config.snapshot_count.clamp(1, 100_000),
            log_catch_up_entries: config.snapshot_catchup_entries.min(100_000),
            dice: Arc::new(SeededDice::new(random_seed())),
        },
    }
}

async fn open(
    Repairs { config, files: Files { disk, wal_disk, .. }, .. }: &Repairs<'_>,
    disks: &mut Disks,
    boot_config: &boot::Config,
) -> Result<Result<Booted, boot::Error>, Error> {
    disks.lock_log(config)?;
    let path = format!("{}/{}", disk_root(config), boot::STORE_PATH);
    let started = Instant::now();
    let mut booted = match boot_blocking(disk, wal_disk, boot_config).await? {
        Ok(booted) => booted,
        Err(error) => return Ok(Err(error)),
    };
    if config.bump_amount > 0 && boot_config.force_new_cluster {
        let amount = config.bump_amount as i64;
        let raised = tokio::task::spawn_blocking(move || bump::raise_revision(booted, amount)).await;
        let revision = raised.map_err(|e| e.to_string())?.map_err(|e| format!("raising the revision: {e}"))?;
        warn!("bump-amount" = amount, revision, "raised the revision, and marked all older ones as compacted");
        booted = boot_blocking(disk, wal_disk, boot_config).await?.map_err(|e| e.to_string())?;
    }
    info!(path = %path, took = ?started.elapsed(), "opened backend db");
    if let Some(repaired) = &booted.repaired {
        warn!(repaired = %repaired, "repaired the write-ahead log");
    }
    let status = booted.consensus.status();
    info!(
        "local-member-id" = %hex(booted.member_id),
        "cluster-id" = %hex(booted.cluster_id),
        "is-new" = booted.is_new,
        "boot-epoch" = booted.epoch,
        "raft-term" = status.term,
        "commit-index" = status.commit,
        "lockstep-version" = VERSION,
        "etcd-version" = ETCD_VERSION,
        "starting local member"
    );
    Ok(Ok(booted))
}

/// For a new cluster, the IDs and the initial members come from the flags or from discovery. If this member joins a
/// cluster, they come from the running members. `owner` is that of an empty log.
async fn find_seat(repairs: &Repairs<'_>, owner: Option<u64>) -> Result<Seat, Error> {
    let dialer = repairs.dialer;
    let config = &discovery::find_members(repairs.config, dialer).await?;
    if config.replica && repairs.files.peers().is_none() && config.peers_to_ask().is_ok_and(|urls| urls.is_empty()) {
        return Err("--replica joins a running cluster: name its members in --initial-cluster".to_owned().into());
    }
    if config.auto_rejoin
        && let Some(Admission { member_id, cluster_id, members }) = repairs.find_place(config, owner).await?
    {
        return enter(repairs, Local { member_id, cluster_id }, members).await;
    }
    if !config.joins {
        let (seat, others) = initial_seat(repairs, config).await?;
        if !config.auto_rejoin
            && let Err(reason) = repairs.check_archive().await
            && !may_pass_archive(&listen(dialer, &others).await)
        {
            return Err(reason.into());
        }
        return Ok(seat);
    }
    let urls = config.peers_to_ask()?;
    let existing = peer::get_cluster_from_peers(dialer, &urls, JOIN_LIMIT).await.map_err(|error| {
        tracing::debug!(%error, "no peer URL returned the members of the cluster");
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
            .to_owned()
    })?;
    let (asked, of) = (config.clone(), existing.clone());
    let joined = tokio::task::spawn_blocking(move || asked.join(&of)).await;
    let local = Local { member_id: joined.map_err(|e| e.to_string())??, cluster_id: existing.cluster_id };
    enter(repairs, local, existing.members).await
}

/// The seat among these members, unless they run a release that this one cannot join.
async fn enter(
    Repairs { config, dialer, .. }: &Repairs<'_>,
    local: Local,
    members: Vec<Member>,
) -> Result<Seat, Error> {
    let seat = Seat::listed(local, members);
    let Some(doubt) = versions::check_versions(peer::Peers::of(dialer, local.cluster_id), &seat.remotes).await? else {
        return Ok(seat);
    };
    // etcd takes silence for a mismatch. But nobody watches a member that rejoins, and its guard checks the release of
    // the first peer that answers. A restored cluster has no version before its first quorum.
    if config.auto_rejoin
        || listen(dialer, &seat.remotes).await.iter().any(|it| rejoin::awaits_quorum(local.cluster_id, it))
    {
        return Ok(seat);
    }
    Err(doubt.into())
}

async fn listen(dialer: &Dialer, members: &[Member]) -> Vec<rejoin::Heard> {
    join_all(members.iter().map(|member| listen_to(dialer, &member.peer_urls))).await
}

/// The seat that the flags describe, and the other initial members.
async fn initial_seat(repairs: &Repairs<'_>, config: &Config) -> Result<(Seat, Vec<Member>), String> {
    let asked = config.clone();
    let bootstrap = tokio::task::spawn_blocking(move || asked.bootstrap()).await.map_err(|e| e.to_string())??;
    let local = Local { member_id: bootstrap.local_id, cluster_id: bootstrap.cluster_id };
    let members = bootstrap.members.into_iter();
    let members = Vec::from_iter(members.map(|m| Member {
        id: m.id,
        name: m.name,
        peer_urls: m.peer_urls,
        ..Default::default()
    }));
    let others = Vec::from_iter(members.iter().filter(|member| member.id != local.member_id).cloned());
    if let Some(seat) = Seat::resumed(&repairs.files, local, &members) {
        return Ok((seat, others));
    }
    // Asks the peers that already run whether they know this member as started. Perhaps none of them runs yet. So
    // the guard asks again later, and holds raft messages back until then.
    let foreign = ForeignCluster::Tolerate { token: &config.initial_cluster_token };
    let dialer = peer::with_default_limit(repairs.dialer);
    // New members that asked without answering would wait for each other.
    let asking = async {
        let (asked, heard) =
            tokio::join!(ask_peers(&dialer, local, &members, foreign), listen(repairs.dialer, &others));
        asked.map(|()| heard)
    };
    let heard = repairs.hear_callers(local, &members, asking).await?;
    Ok((Seat::initial(local, members, &heard), others))
}

/// Compares a booted member with its peers, before it takes part in the cluster.
async fn check_peers(config: &Config, dialer: &Dialer, (booted, remotes): &mut Started) -> Result<(), String> {
    let peers = peer::Peers {
        dialer: &if remotes.is_empty() { peer::with_default_limit(dialer) } else { dialer.clone() },
        cluster_id: booted.cluster_id,
        history: booted.applier.membership().history(),
        kept: None,
    };
    releases::refuse_older(peers, booted, remotes).await?;
    if !booted.is_new {
        check_releases(peers, booted).await?;
        let (auth, membership) = (booted.applier.auth(), booted.applier.membership());
        releases::check_permissions(peers, booted.member_id, auth, membership).await?;
    }
    releases::follow_etcds(peers, booted, remotes).await;
    if config.initial_corrupt_check {
        check_initially(config, peers, booted).await?;
    }
    Ok(())
}

/// Checks that the other members run releases that this one can work with. Members that do not answer are skipped.
/// The check is needed because this member's data may have been imported from an etcd member whose cluster is still
/// running. It is repeated at every boot until this member has announced to the cluster which entries it can apply.
async fn check_releases(peers: peer::Peers<'_>, booted: &Booted) -> Result<(), String> {
    let membership = booted.applier.membership();
    if membership.has_announced(booted.member_id) {
        return Ok(());
    }
    let others = membership.members().filter(|m| m.id != booted.member_id);
    versions::check_releases(peers, others.cloned()).await
}

/// `--initial-corrupt-check`: compares this member's data with that of its peers before this member takes part in
/// the cluster.
async fn check_initially(config: &Config, peers: peer::Peers<'_>, booted: &Booted) -> Result<(), String> {
    let (view, membership) = (booted.applier.view(), booted.applier.membership());
    corruption::check_initially(view, membership, booted.member_id, peers, request_timeout(config)).await
}

/// Boots the member on a thread of the blocking pool.
async fn boot_blocking(
    disk: &Arc<dyn Disk>,
    wal_disk: &Arc<dyn Disk>,
    config: &boot::Config,
) -> Result<Result<Booted, boot::Error>, String> {
    let (disk, wal_disk, config) = (disk.clone(), wal_disk.clone(), config.clone());
    let unix_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    tokio::task::spawn_blocking(move || boot::boot_at(disk, wal_disk, &config, unix_s))
        .await
        .map_err(|e| format!("booting the member: {e}"))
}

/// A number that derives from the random source of the operating system, and is different with each call.
pub(super) fn random_seed() -> u64 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    RandomState::new().build_hasher().finish()
}

pub(super) fn disk_root(config: &Config) -> String {
    config.data_dir.display().to_string()
}

pub(super) fn hex(id: u64) -> String {
    format!("{id:x}")
}
