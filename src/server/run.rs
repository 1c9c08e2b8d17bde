//! One server process from start to exit: bind the sockets, lock the data directory, boot the member, serve, shut
//! down.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use tracing::{info, warn};

use super::api::direct::Direct;
use super::api::{self, Services};
use super::certificates::Certificates;
use super::clients::{self, Clients};
use super::config::Config;
use super::connection::app::App;
use super::connection::listen::{self, Listener, ServeOptions, SocketOptions};
use super::discovery::{self, Error};
use super::disks::{self, Disks};
use super::http;
use super::jobs::backups::Backups;
use super::jobs::cluster_version;
use super::jobs::compactor;
use super::jobs::corruption;
use super::jobs::first_election;
use super::jobs::quota;
use super::jobs::v2_expiry;
use super::jobs::versions;
use super::log::{self, FATAL};
use super::member_snapshots::Snapshots;
use super::metrics::METRICS;
use super::node::{self, Node};
use super::peer;
use super::peer::RemoteMember;
use super::peer_handler::{ForeignCluster, PeerHandler, REMOVED, ask_peers, follow_membership};
use super::reconfigure::Reconfigure;
use super::releases;
use super::signals::{Signals, end_by_signal, end_process};
use super::slow;
use super::status::{self, Status};
use super::systemd::{self, Systemd};
use super::threads::leases::Leases;
use super::threads::member::{self, Inbox, Mailbox, MemberParts, MemberThreads, Pace, RealClock};
use super::threads::watching;
use super::threads::workers::Workers;
use super::tokens::Tokens;
use super::traces;
use super::users::{self, Users};
use super::v2v3::V3Keys;
use crate::member::apply::{Effect, Portions};
use crate::member::boot::{self, Booted};
use crate::member::lease::min_ttl_s;
use crate::member::membership::Member;
use crate::member::membership::version::Version;
use crate::member::nonce::Nonce;
use crate::member::raft::Input;
use crate::member::watch::Options as WatchOptions;
use crate::net::dialer::Dialer;
use crate::net::url::{Url, strings};
use crate::os::memory_lock;
use crate::os::open_files::{self, Connections};
use crate::ports::dice::SeededDice;
use crate::ports::disk::Disk;
use crate::ports::network::Network;
use crate::{ETCD_VERSION, VERSION, mvcc, wal};

/// Time limit for stopping the member's threads at shutdown.
const STOP_LIMIT: Duration = Duration::from_millis(1_800);
/// A leader whose disk has been full for this long transfers its leadership. The disk is also checked at this
/// interval.
const STEP_ASIDE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a shutdown waits for the clients' streams to end. Watches would go on.
const STREAMS_LIMIT: Duration = Duration::from_millis(100);
/// How long a shutdown waits for the answers of requests that are under way. A slow disk may need this time, and a
/// cluster without a quorum answers nothing.
const ANSWERS_LIMIT: Duration = Duration::from_secs(2);
/// How long a shutdown waits for clients to read their last answers.
const CLOSING_LIMIT: Duration = Duration::from_millis(200);
/// Time limit for the leadership transfer at shutdown.
const TRANSFER_LIMIT: Duration = Duration::from_millis(1_000);
/// The memory for recent log entries, from which followers that lag slightly are served. Others are served from the
/// files of the log.
const LOG_CACHE_BYTES: u64 = 8 << 20;
/// Delay between the removal of this member and its exit, as in etcd.
const LEAVE_DELAY: Duration = Duration::from_secs(1);
/// When this member joins a cluster: the time limit for each peer URL to return the cluster's members.
const JOIN_LIMIT: Duration = Duration::from_secs(10);
/// A member that returns to its cluster reports to systemd that it is ready when it serves clients, or after this
/// time.
const RETURN_LIMIT: Duration = Duration::from_secs(30);
/// The request timeout is this time plus two election timeouts, as in etcd.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A stream that requires a leader ends after this number of election timeouts without a leader.
const LEADERLESS_ELECTIONS: u64 = 3;

/// Runs a server until a signal or its removal from the cluster ends it. The error says why it could not start or
/// continue.
pub fn run(config: Config) -> Result<(), Error> {
    if config.memory_mlock {
        memory_lock::lock()?;
    }
    slow::set_limits(config.slow);
    let connections = open_files::connections()?;
    let (mailbox, inbox) = member::mailbox();
    let clock = RealClock::start();
    let workers =
        Workers::start(open_files::threads()).map_err(|e| format!("starting the threads that serve clients: {e}"))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| format!("starting the thread that serves peers: {e}"))?;
    let stopped = runtime.block_on(serve(config, Shell { workers, connections, mailbox, inbox, clock }));
    // This call does not wait for the remaining tasks, so connections that are still open do not delay the exit.
    runtime.shutdown_background();
    match stopped? {
        Stopped::Signal(signal) => end_by_signal(signal),
        // As in etcd, a removed member exits with status 0, because restarting it would be pointless.
        Stopped::Removed => {}
    }
    Ok(())
}

/// Resources that exist before the member boots.
struct Shell {
    workers: Workers,
    connections: Connections,
    mailbox: Mailbox,
    inbox: Inbox,
    clock: RealClock,
}

/// Why the server stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stopped {
    Signal(i32),
    /// This member was removed from the cluster.
    Removed,
}

/// Serves until the server stops, and returns why.
async fn serve(config: Config, shell: Shell) -> Result<Stopped, Error> {
    let (workers, connections) = (shell.workers.clone(), shell.connections);
    let systemd = Systemd::from_env();
    systemd.status("starting");
    let traces = config.traces.as_ref().map(traces::start).transpose()?;
    let sockets = SocketOptions::from(&config);
    let certificates = Certificates::load(&config, connections, &systemd)?;
    let dialer = certificates.dialer(local_address(&config));
    info!("listen-peer-urls" = ?log::json(&strings(&config.listen_peer_urls)), "configuring peer listeners");
    let peer_listeners = Listener::bind_all(&config.listen_peer_urls, sockets, certificates.peers.as_ref())?;
    info!("listen-client-urls" = ?log::json(&strings(&config.listen_client_urls)), "configuring client listeners");
    let client_listeners = Listener::bind_all(&config.listen_client_urls, sockets, certificates.clients.as_ref())?;
    let http_listeners = Listener::bind_all(&config.listen_client_http_urls, sockets, certificates.clients.as_ref())?;
    let metrics_listeners = Listener::bind_all(&config.listen_metrics_urls, sockets, certificates.metrics.as_ref())?;

    let mut disks = disks::open(&config)?;
    let snapshots = Arc::new(Snapshots::new(disks.data.clone(), mvcc::Options::default()));
    let (booted, remotes) = boot_member(&config, &dialer, &mut disks).await?;
    let peers = peer::Peers { dialer: &dialer, cluster_id: booted.cluster_id };
    if !booted.is_new {
        check_peers(peers, &booted).await?;
        let (auth, membership) = (booted.applier.auth(), booted.applier.membership());
        releases::check_permissions(peers, booted.member_id, auth, membership).await?;
    }
    if config.initial_corrupt_check {
        check_initially(&config, peers, &booted).await?;
    }
    let member = Running::start(&config, dialer, booted, remotes, snapshots, shell);
    let mut signals = Signals::listen()?;

    let peer_stop = member.node.watch_stopping();
    for listener in peer_listeners {
        info!(address = %listener.address(), "serving peer traffic");
        let (transport, mut stop) = (member.transport.clone(), peer_stop.clone());
        let (listener, file) = listener.into_socket();
        tokio::spawn(async move {
            transport.serve(listener, async move { drop(stop.wait_for(|s| *s).await) }).await;
            drop(file);
        });
    }
    let node = &member.node;
    // Metrics are served from here on, so that a member that still waits for its cluster can be monitored.
    for listener in &metrics_listeners {
        info!(address = %listener.address(), "serving metrics");
    }
    let metrics = App::of_pages(metrics_routes(&config, &member).fallback(http::fallback));
    let options = ServeOptions::new(&config, connections.metrics);
    let metrics = listen::serve(metrics_listeners, metrics, options, workers.clone(), peer_stop.clone());
    tokio::spawn(metrics);
    tokio::spawn(certificates.keep_current(peer_stop.clone(), systemd.clone()));
    tokio::spawn(follow_membership(node.clone(), member.transport.clone()));
    tokio::spawn(versions::log_cluster_version(node.clone()));
    tokio::spawn(cluster_version::decide(node.clone()));
    tokio::spawn(cluster_version::refuse_older_peers(node.clone(), member.transport.clone()));
    if let Some(interval) = config.downgrade_check {
        tokio::spawn(cluster_version::end_downgrades(node.clone(), interval));
    }
    if config.auto_promote_learners {
        let reconfigure = member.reconfigure.clone();
        tokio::spawn(async move { reconfigure.promote_learners().await });
    }
    tokio::spawn(quota::look_after(node.clone(), config.quota_auto_heal));
    tokio::spawn(v2_expiry::run(node.clone()));
    tokio::spawn(releases::look_after(node.clone()));
    tokio::spawn(step_aside(node.clone(), member.transport.clone()));
    let ticks = (config.election_ms / config.heartbeat_ms, config.initial_election_tick_advance);
    let tick = Duration::from_millis(config.heartbeat_ms);
    tokio::spawn(first_election::advance(node.clone(), member.transport.clone(), tick, ticks.0, ticks.1));
    if config.bootstrap_defrag_bytes > 0 {
        let (node, store, threshold) = (node.clone(), config.db_path(), config.bootstrap_defrag_bytes);
        tokio::spawn(async move { node.defragment_at_start(store, threshold).await });
    }
    if let Some(interval) = config.compact_hash_check {
        tokio::spawn(corruption::check_compactions(node.clone(), interval));
    }
    if let Some(retention) = config.auto_compaction {
        tokio::spawn(compactor::run(node.clone(), retention));
    }
    if let Some(backups) = &member.backups {
        tokio::spawn(backups.clone().run());
    }
    if config.corrupt_check_ms > 0 {
        tokio::spawn(corruption::check_every(node.clone(), Duration::from_millis(config.corrupt_check_ms)));
    }

    // As in etcd, clients are served only after this member has published its attributes through raft, which takes
    // a quorum. Until then, the client port answers health checks and the like, see `Early`.
    let client_urls = strings(&config.advertise_client_urls);
    let ports = [client_listeners, http_listeners];
    let clients = Clients::start(&config, node, client_routes(&config, &member), ports, connections.clients, workers);

    let leaver = node.clone();
    let removed = async move {
        leaver.removed().await;
        // The client that requested the removal gets its response in this time.
        tokio::time::sleep(LEAVE_DELAY).await;
    };
    tokio::pin!(removed);
    let membership = node.membership();
    let asked_before = membership.asked(node.member_id);
    // A new cluster gets its quorum only when the next member is started, so the start of this one is complete. A
    // member that has published its URLs before returns to a cluster. `systemctl restart` then waits until it serves
    // clients, so that a restart of one member after the other keeps the quorum.
    let returns = membership.member(node.member_id).is_some_and(|member| !member.client_urls.is_empty());
    let mut is_ready = false;
    let ready_anyway = tokio::time::sleep(if returns { RETURN_LIMIT } else { Duration::ZERO });
    tokio::pin!(ready_anyway);
    let mut published = Box::pin(versions::publish(node, &config.name, &client_urls));
    systemd.status(systemd::WAITING);
    let first = loop {
        tokio::select! {
            biased;
            _ = &mut removed => break Some(Stopped::Removed),
            signal = signals.next() => break Some(Stopped::Signal(signal)),
            _ = &mut ready_anyway, if !is_ready => {
                systemd.ready(systemd::WAITING);
                is_ready = true;
            }
            _ = &mut published => break None,
        }
    };
    drop(published);
    if first.is_none()
        && let Err(error) =
            releases::check_permissions(node.peers(), node.member_id, &node.auth(), &node.membership()).await
    {
        // A member that joins a cluster learns only now whether authentication is enabled there.
        node.stop();
        member.stop().await;
        return Err(error.into());
    }
    let stopped = match first {
        Some(stopped) => stopped,
        None => {
            member.peers.mark_known();
            let (name, urls) = (config.name.clone(), client_urls.clone());
            tokio::spawn(versions::publish_when_asked(node.clone(), name, urls, asked_before));
            info!("ready to serve client requests");
            clients.begin();
            if !is_ready {
                systemd.ready("serving clients");
            }
            let role = tokio::spawn(systemd.clone().show_role(node.clone()));
            let stopped = tokio::select! {
                _ = &mut removed => Stopped::Removed,
                signal = signals.next() => Stopped::Signal(signal),
            };
            role.abort();
            stopped
        }
    };
    log_stop(stopped);
    systemd.stopping();
    signals.exit_on_second();
    if first.is_none() {
        member.transfer_leadership().await;
    }
    let mut stopping = std::pin::pin!(clients.stop());
    let answered = async {
        tokio::time::sleep(STREAMS_LIMIT).await;
        let _ = tokio::time::timeout(ANSWERS_LIMIT, node.answered()).await;
    };
    let has_stopped = tokio::select! {
        () = &mut stopping => true,
        () = answered => false,
    };
    node.stop();
    if !has_stopped {
        let _ = tokio::time::timeout(CLOSING_LIMIT, stopping).await;
    }
    member.stop().await;
    if let Some(traces) = traces {
        traces.finish().await;
    }
    info!(name = %config.name, "data-dir" = %config.data_dir.display(), "closed etcd server");
    Ok(stopped)
}

/// With the gate `SetMemberLocalAddr`: the address from which this member connects to others.
fn local_address(config: &Config) -> Option<IpAddr> {
    if !config.feature_gates.is_on("SetMemberLocalAddr") {
        return None;
    }
    let urls = strings(&config.initial_advertise_peer_urls);
    info!(
        "advertise-peer-urls" = ?log::json(&urls),
        "searching for a suitable member local address in AdvertisePeerURLs"
    );
    let found = config.initial_advertise_peer_urls.iter().find_map(Url::public_ip);
    match found {
        Some(address) => info!("LocalAddr" = %address, "setting member local address"),
        None => warn!(
            "advertise-peer-urls" = ?log::json(&urls),
            "unable to set a member local address due to lack of suitable local addresses"
        ),
    }
    found
}

/// The gRPC services, and the other pages for clients.
fn client_routes(config: &Config, member: &Running) -> ((Router, Option<Direct>), Router) {
    let node = &member.node;
    let Services { router: services, direct, kv } =
        api::services(node.clone(), member.reconfigure.clone(), config.max_txn_ops as usize);
    let mut guarded = http::log_level::router().merge(http::backups::router(member.backups.clone()));
    if config.enable_pprof || config.log.level == log::LogLevel::Debug {
        guarded = guarded.merge(http::debug::pprof());
    }
    let guarded = guarded.layer(axum::middleware::from_fn_with_state(node.clone(), users::root_only));
    let mut pages = metrics_routes(config, member).merge(http::debug::vars(node.clone())).merge(guarded);
    if config.enable_status_page {
        let (name, backups) = (config.name.clone(), member.backups.clone());
        let status = Arc::new(Status::new(node.clone(), member.transport.clone(), name, backups));
        tokio::spawn(status.clone().run());
        pages = pages.merge(status::router(status));
    }
    if config.enable_grpc_gateway {
        // If the gateway calls a service that does not exist, it gets gRPC's error for that.
        let called = services.clone().fallback(http::unknown_service);
        pages = pages.merge(http::gateway::router(called, api::max_message_bytes(node)));
    }
    if config.enable_v2 {
        let stats = Arc::new(http::v2::stats::Stats::new(config.name.clone(), member.transport.clone()));
        tokio::spawn(stats.clone().run(node.clone()));
        let prefix = config.v2v3_prefix.as_deref();
        let v3_keys = prefix.map(|prefix| V3Keys::new(node.clone(), kv, prefix));
        pages = pages.merge(http::v2::router(node.clone(), member.reconfigure.clone(), stats, v3_keys));
    } else if config.v2v3_prefix.is_some() {
        warn!("--experimental-enable-v2v3 has no effect without --enable-v2");
    }
    pages = http::guarded(pages, clients::access(config));
    if config.enable_grpc_gateway {
        pages = pages.layer(axum::middleware::from_fn_with_state(node.clone(), http::access::refuse_named));
    }
    ((services, direct), pages)
}

/// Routes that the client port and `--listen-metrics-urls` share.
fn metrics_routes(config: &Config, member: &Running) -> Router {
    let Running { node, transport, .. } = member;
    METRICS.features(&config.feature_gates);
    if config.extensive_metrics {
        METRICS.enable_extensive();
    }
    http::router(node.clone(), node.request_timeout).merge(http::metrics::router(node.clone(), transport.clone()))
}

/// Boots the member. If it joins a cluster, also returns the other members of that cluster.
async fn boot_member(
    config: &Config,
    dialer: &Dialer,
    disks: &mut Disks,
) -> Result<(Booted, Vec<RemoteMember>), Error> {
    let (disk, wal_disk) = (disks.data.clone(), disks.wal.clone());
    let wal_dir = match &config.wal_dir {
        Some(dir) => {
            let name = dir.file_name().ok_or_else(|| "--wal-dir names no directory".to_owned())?;
            name.to_string_lossy().into_owned()
        }
        None => boot::WAL_DIR.to_owned(),
    };
    let is_new = !wal::Wal::exists(&*wal_disk, &wal_dir).map_err(|e| e.to_string())?;
    let mut boot_config = boot::Config {
        member_id: 0,
        cluster_id: 0,
        initial_members: Vec::new(),
        joins: false,
        force_new_cluster: config.force_new_cluster,
        wal_dir,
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
    };
    let mut remotes = Vec::new();
    if is_new {
        remotes = identify_cluster(config, dialer, &mut boot_config).await?;
    }
    disks.lock_log(config)?;
    let path = format!("{}/{}", disk_root(config), boot::STORE_PATH);
    let started = Instant::now();
    let mut booted = boot_blocking(&disk, &wal_disk, &boot_config).await?;
    if matches!(booted, Err(boot::Error::NotBootstrapped)) {
        // An earlier boot created the log, but crashed before it wrote the first entries.
        remotes = identify_cluster(config, dialer, &mut boot_config).await?;
        booted = boot_blocking(&disk, &wal_disk, &boot_config).await?;
    }
    let booted = booted.map_err(|e| e.to_string())?;
    info!(path = %path, took = ?started.elapsed(), "opened backend db");
    if let Some(repaired) = &booted.repaired {
        warn!(repaired = %repaired, "repaired the torn tail of the write-ahead log");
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
    Ok((booted, remotes))
}

/// Sets the ids of this member and of the cluster in `boot_config`. For a new cluster, the ids and the initial
/// members come from the flags or from discovery, and the returned list is empty. If this member joins a cluster, the
/// ids come from the running members, and the other members are returned.
async fn identify_cluster(
    config: &Config,
    dialer: &Dialer,
    boot_config: &mut boot::Config,
) -> Result<Vec<RemoteMember>, Error> {
    let config = &discovery::find_members(config, dialer).await?;
    if !config.joins {
        identify_initial_members(config, dialer, boot_config).await?;
        return Ok(Vec::new());
    }
    let urls = config.peers_to_ask()?;
    let existing = peer::get_cluster_from_peers(dialer, &urls, JOIN_LIMIT).await.map_err(|error| {
        tracing::debug!(%error, "no peer URL returned the members of the cluster");
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
            .to_owned()
    })?;
    let (asked, of) = (config.clone(), existing.clone());
    let joined = tokio::task::spawn_blocking(move || asked.join(&of)).await;
    boot_config.member_id = joined.map_err(|e| e.to_string())??;
    boot_config.cluster_id = existing.cluster_id;
    boot_config.joins = true;
    let others: Vec<RemoteMember> = existing.members.into_iter().filter(|m| m.id != boot_config.member_id).collect();
    versions::check_versions(peer::Peers { dialer, cluster_id: boot_config.cluster_id }, &others).await?;
    // Asks the other members whether this member has ever run. If so, its votes and acknowledgements were lost with
    // its data, and it must not join.
    let known = others.iter().map(|m| Member { id: m.id, peer_urls: m.peer_urls.clone(), ..Default::default() });
    let known: Vec<Member> = known.collect();
    ask_peers(dialer, boot_config.member_id, boot_config.cluster_id, known.iter(), ForeignCluster::Refuse).await?;
    Ok(others)
}

/// Determines the initial members from the flags.
async fn identify_initial_members(
    config: &Config,
    dialer: &Dialer,
    boot_config: &mut boot::Config,
) -> Result<(), String> {
    let asked = config.clone();
    let bootstrap = tokio::task::spawn_blocking(move || asked.bootstrap()).await.map_err(|e| e.to_string())??;
    let initial_members = bootstrap.members.iter().map(|m| Member {
        id: m.id,
        name: m.name.clone(),
        peer_urls: m.peer_urls.clone(),
        ..Default::default()
    });
    boot_config.member_id = bootstrap.local_id;
    boot_config.cluster_id = bootstrap.cluster_id;
    boot_config.initial_members = initial_members.collect();
    // Asks the peers that already run whether they know this member as started. Perhaps none of them runs yet. So
    // `PeerHandler` asks again later, and drops all raft messages until then.
    let foreign = ForeignCluster::Tolerate { token: &config.initial_cluster_token };
    ask_peers(dialer, boot_config.member_id, boot_config.cluster_id, boot_config.initial_members.iter(), foreign)
        .await?;
    Ok(())
}

/// Checks that the other members run releases that this one can work with. Members that do not answer are skipped.
/// The check is needed because this member's data may have been imported from an etcd member whose cluster is still
/// running. It is repeated at every boot until this member has announced to the cluster which entries it can apply.
async fn check_peers(peers: peer::Peers<'_>, booted: &Booted) -> Result<(), String> {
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

fn request_timeout(config: &Config) -> Duration {
    REQUEST_TIMEOUT + Duration::from_millis(2 * config.election_ms)
}

/// Boots the member on a thread of the blocking pool.
async fn boot_blocking(
    disk: &Arc<dyn Disk>,
    wal_disk: &Arc<dyn Disk>,
    config: &boot::Config,
) -> Result<Result<Booted, boot::Error>, String> {
    let (disk, wal_disk, config) = (disk.clone(), wal_disk.clone(), config.clone());
    tokio::task::spawn_blocking(move || boot::boot(disk, wal_disk, &config))
        .await
        .map_err(|e| format!("booting the member: {e}"))
}

fn watch_setup(config: &Config, booted: &Booted) -> watching::Setup {
    watching::Setup {
        options: WatchOptions {
            progress_interval_ms: config.watch_progress_interval_ms,
            fragment_bytes: (config.max_request_bytes as usize).saturating_add(api::GRPC_OVERHEAD_BYTES),
            ..WatchOptions::default()
        },
        // The seed for the jitter of progress notifications. It differs between members, and between two boots of the
        // same member.
        seed: booted.member_id ^ booted.epoch,
        leaderless_ms: LEADERLESS_ELECTIONS * config.election_ms,
    }
}

/// The member's threads, and the handles that reach them.
struct Running {
    node: Arc<Node>,
    transport: peer::Transport,
    peers: Arc<PeerHandler>,
    reconfigure: Arc<Reconfigure>,
    backups: Option<Arc<Backups>>,
    threads: MemberThreads,
}

impl Running {
    fn start(
        config: &Config,
        dialer: Dialer,
        mut booted: Booted,
        remotes: Vec<RemoteMember>,
        snapshots: Arc<Snapshots>,
        shell: Shell,
    ) -> Running {
        let Shell { workers, connections, mailbox, inbox, clock } = shell;
        let nonce = Nonce(random_seed());
        booted.consensus.set_nonce(nonce);
        quota::log_quota(config.quota_backend_bytes);
        booted.applier.set_quota(quota::quota(config.quota_backend_bytes));
        booted.applier.set_max_learners(Some(config.max_learners));
        booted
            .applier
            .set_min_lease_ttl(min_ttl_s(config.election_ms / config.heartbeat_ms.max(1), config.heartbeat_ms));
        booted.applier.set_portions(Portions {
            compact_revisions: config.work.compaction_revisions,
            batch_operations: config.work.batch_operations,
        });
        let first = booted.applier.start();
        let view =
            first.iter().find_map(|e| if let Effect::Publish { view, .. } = e { Some(view.clone()) } else { None });
        let (watching, watch_inboxes) = workers.open_watching(watch_setup(config, &booted), clock);
        let node = Arc::new(Node::new(node::Parts {
            member_id: booted.member_id,
            cluster_id: booted.cluster_id,
            first_request_id: nonce.first_request_id(booted.member_id, booted.epoch),
            max_request_bytes: config.max_request_bytes as usize,
            request_timeout: request_timeout(config),
            leaderless: Duration::from_millis(LEADERLESS_ELECTIONS * config.election_ms),
            dialer: dialer.clone(),
            mailbox: mailbox.clone(),
            leases: Leases::new(config.election_ms, config.heartbeat_ms),
            quota: config.quota_backend_bytes,
            clock,
            registries: workers.open_registries(&mailbox, clock),
            watching,
            view: view.expect("a member begins by publishing a view"),
            membership: booted.applier.membership().clone(),
            status: booted.consensus.status(),
            stops_on_defrag: config.stops_on_defrag,
            users: Users::new(
                booted.applier.auth().clone(),
                Tokens::new(config.auth_token.clone(), config.auth_token_ttl),
                config.bcrypt_cost,
            ),
        }));
        workers.serve_watching(&node, watch_inboxes);
        // A new cluster starts at term 1 without a vote; a higher term or a vote shows that this member has taken
        // part. If there are `remotes`, this member is joining a cluster, and has already asked them whether it has
        // ever run.
        let status = booted.consensus.status();
        let took_part = status.term > 1 || status.vote != 0 || !remotes.is_empty();
        let data_dir = disk_root(config);
        let fatal = |message: &'static str| -> member::Fatal {
            let data_dir = data_dir.clone();
            Arc::new(move |reason| {
                tracing::error!(target: FATAL, { "data-dir" = data_dir, reason }, "{message}");
                end_process(1);
            })
        };
        let excluded = fatal("fatal: shutting down, this member must not take part in the cluster");
        let handler = Arc::new(PeerHandler::new(mailbox, snapshots.clone(), took_part, excluded));
        handler.set_node(node.clone());
        let transport = peer::Transport::new(
            peer::Config {
                member_id: booted.member_id,
                cluster_id: booted.cluster_id,
                server_version: ETCD_VERSION.to_owned(),
                min_cluster_version: Version::OLDEST_PEER.to_string(),
                peer_urls: strings(&config.initial_advertise_peer_urls),
                max_message_bytes: peer::DEFAULT_MAX_MESSAGE_BYTES,
                max_connections: connections.peers,
                dialer,
                timeouts: config.peer_timeouts,
            },
            handler.clone(),
        );
        for remote in remotes {
            transport.add_remote(remote.id, remote.peer_urls);
        }
        let reconfigure = Arc::new(Reconfigure {
            node: node.clone(),
            transport: transport.clone(),
            strict: config.strict_reconfig_check,
            max_learners: config.max_learners,
            tick: Duration::from_millis(config.heartbeat_ms),
        });
        handler.set_reconfigure(reconfigure.clone());
        let network: Arc<dyn Network> = Arc::new(transport.clone());
        let pace = Pace {
            tick: Duration::from_millis(config.heartbeat_ms),
            commit: config.work.batch_interval,
            compact: config.work.compaction_pause,
        };
        let parts = MemberParts::new(booted, first);
        let threads = MemberThreads::start(
            parts,
            inbox,
            node.clone(),
            network,
            snapshots,
            clock,
            pace,
            fatal("fatal: shutting down to protect acknowledged data"),
        );
        let backups = config.backups.clone().map(|schedule| Arc::new(Backups::new(node.clone(), schedule)));
        Running { node, transport, peers: handler, reconfigure, backups, threads }
    }

    /// Transfers leadership to the voter that has been connected the longest, so that clients need not wait for an
    /// election.
    async fn transfer_leadership(&self) {
        let local = self.node.member_id;
        if self.node.status().leader != local {
            return;
        }
        let Some(to) = transferee(&self.node, &self.transport) else {
            info!("local-member-id" = %hex(local), "skipped leadership transfer: no other voting member is connected");
            return;
        };
        info!("local-member-id" = %hex(local), "transferee-member-id" = %hex(to), "leadership transfer starting");
        self.node.mailbox.consensus(Input::Transfer(to));
        let mut leader = self.node.watch_leader();
        let moved = tokio::time::timeout(TRANSFER_LIMIT, leader.wait_for(|id| *id != local && *id != 0)).await;
        match moved {
            Ok(_) => info!("local-member-id" = %hex(local), "leadership transfer finished"),
            Err(_) => warn!("local-member-id" = %hex(local), "leadership transfer took too long; stopping without it"),
        }
    }

    async fn stop(self) {
        self.node.stop();
        let threads = self.threads;
        let threads = tokio::task::spawn_blocking(move || threads.stop());
        if tokio::time::timeout(STOP_LIMIT, threads).await.is_err() {
            warn!("the member's threads did not stop in time; acknowledged data is in the log of a majority");
        }
        self.transport.stop();
    }
}

/// The voter, other than this member, that has been connected the longest.
fn transferee(node: &Node, transport: &peer::Transport) -> Option<u64> {
    let membership = node.membership();
    let voters = membership.members().filter(|m| m.id != node.member_id && !m.is_learner);
    voters.filter_map(|m| Some((transport.active_since(m.id)?, m.id))).min().map(|(_, id)| id)
}

/// Transfers leadership to another member while this one cannot write because its disk is full.
async fn step_aside(node: Arc<Node>, transport: peer::Transport) {
    let mut stopping = node.watch_stopping();
    loop {
        tokio::select! {
            _ = tokio::time::sleep(STEP_ASIDE_INTERVAL) => {}
            _ = stopping.changed() => return,
        }
        let lacks = node.disk_space.lacking().is_some_and(|(lasting, _)| lasting >= STEP_ASIDE_INTERVAL);
        if lacks
            && node.status().leader == node.member_id
            && let Some(to) = transferee(&node, &transport)
        {
            info!("transferee-member-id" = %hex(to), "disk full on the leader: leadership transfer starting");
            node.mailbox.consensus(Input::Transfer(to));
        }
    }
}

fn log_stop(stopped: Stopped) {
    let signal = match stopped {
        Stopped::Signal(signal) => signal,
        Stopped::Removed => {
            warn!(error = REMOVED, "server error");
            warn!("this member cannot start again; keep its data-dir until you know that the cluster has the data");
            return;
        }
    };
    let name = if signal == libc::SIGINT { "interrupt" } else { "terminated" };
    info!(signal = %name, "received signal; shutting down");
}

/// A number that derives from the random source of the operating system, and is different with each call.
fn random_seed() -> u64 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    RandomState::new().build_hasher().finish()
}

fn disk_root(config: &Config) -> String {
    config.data_dir.display().to_string()
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}
