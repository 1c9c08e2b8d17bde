//! Starts and stops a booted member: its threads, its transport and its background jobs.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::ETCD_VERSION;
use lockstep_core::member::apply::{Input as ApplyInput, Portions};
use lockstep_core::member::driver::{self, Machines};
use lockstep_core::member::fair;
use lockstep_core::member::jobs::compactor::REVISION_INTERVAL_MS;
use lockstep_core::member::leaderless::STREAM_ELECTIONS;
use lockstep_core::member::lease;
use lockstep_core::member::lease::min_ttl_s;
use lockstep_core::member::membership::border::Border;
use lockstep_core::member::membership::guard::{Guard, Local};
use lockstep_core::member::membership::version::Version;
use lockstep_core::member::nonce::Nonce;
use lockstep_core::member::raft::Input;
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::watch::{BACKLOG_CHANGES, Options as WatchOptions};
use lockstep_core::ports::network::Network;
use lockstep_host::archive::Archive;
use lockstep_host::datadir::replaced::Replaced;
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::url::{Url, strings};
use lockstep_host::os::names::{Names, absolute};
use lockstep_host::os::open_files::Connections;
use tokio::sync::watch;
use tracing::{info, warn};

use super::boot::{Started, hex, random_seed};
use super::exit::Exit;
use super::owner::Owner;
use super::repair;
use crate::auth::denied::Denials;
use crate::auth::tokens::Tokens;
use crate::auth::users::Users;
use crate::cluster::departure::Departure;
use crate::cluster::guard::GuardDriver;
use crate::cluster::helper::{RepairService, Rules};
use crate::cluster::peer_handler::{PeerHandler, follow_membership};
use crate::cluster::reconfigure::Reconfigure;
use crate::config::Config;
use crate::connection::diversion::Reason;
use crate::jobs::archive::{self, Archiving};
use crate::jobs::backups::Backups;
use crate::jobs::{
    alarms, cluster_version, compactor, corruption, data_check, defrag, first_election, log_scrub, mend, quota,
    replica, rivals, scrub, upkeep, v2_expiry, versions,
};
use crate::node::cluster_state::ClusterState;
use crate::node::fairness::{Fairness, Gates};
use crate::node::leases::Leases;
use crate::node::lifecycle::Lifecycle;
use crate::node::registries::Registries;
use crate::node::snapshots::Snapshots;
use crate::node::space::Space;
use crate::node::threads::{self, Inbox, Mailbox, MemberThreads, Pace, RealClock};
use crate::node::upkeep::{Settings, Upkeep};
use crate::node::views::Views;
use crate::node::{self, Node, releases, space, watching};
use crate::peer::repair::Helper;
use crate::pool::workers::Workers;
use crate::telemetry::Telemetry;
use crate::{api, peer};

/// Time limit for stopping the member's threads at shutdown.
const STOP_LIMIT: Duration = Duration::from_millis(1_800);
/// Time limit for the leadership transfer at shutdown.
const TRANSFER_LIMIT: Duration = Duration::from_millis(1_000);
/// A former leader stays this long, so that its last fsyncs do not delay the first commits of its successor.
const AFTER_TRANSFER: Duration = Duration::from_millis(100);
/// The request timeout is this time plus two election timeouts, as in etcd.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Resources that exist before the member boots.
pub(super) struct Shell {
    pub workers: Workers,
    pub connections: Connections,
    pub mailbox: Mailbox,
    pub inbox: Inbox,
    pub clock: RealClock,
    pub bucket: Option<Archive>,
    pub owner: Owner,
    pub names: Arc<Names>,
    pub diverted: watch::Sender<Reason>,
}

/// The member's threads, and the handles that reach them.
pub(super) struct Running {
    pub node: Arc<Node>,
    pub transport: peer::Transport,
    pub peers: Arc<PeerHandler>,
    pub reconfigure: Arc<Reconfigure>,
    pub departure: Arc<Departure>,
    pub backups: Option<Arc<Backups>>,
    pub archive: Option<Arc<Archiving>>,
    pub log: lockstep_core::wal::Reader,
    pub settings: Arc<Settings>,
    threads: MemberThreads,
    pub files: Files,
    /// Stops a member whose data differs, and keeps it from starting again.
    stop_diverged: threads::Fatal,
    /// Stops a member that must not take part in its cluster.
    exclude: threads::Fatal,
    pub restart: Option<mend::Restart>,
    _helper: Arc<dyn Helper>,
}

impl Running {
    pub(super) fn start(
        config: &Config,
        dialer: Dialer,
        (booted, remotes): Started,
        files: Files,
        snapshots: Arc<Snapshots>,
        shell: Shell,
        telemetry: &Arc<Telemetry>,
    ) -> Running {
        let Shell { workers, connections, mailbox, inbox, clock, bucket, owner, names, diverted } = shell;
        let nonce = Nonce(random_seed());
        space::log_quota(config.quota_backend_bytes);
        let (member_id, cluster_id, epoch) = (booted.member_id, booted.cluster_id, booted.epoch);
        let machine = machine_settings(config, nonce, watching::lanes(&workers));
        let Machines { mut stages, feed, lanes } = Machines::build(booted, &machine, snapshots.driver.clone());
        let watching = watching::open_watching(lanes, clock, config.election_ms, config.early_progress);
        stages.log.append(config.archive.iter().map(archive::Setup::keep_all), &mut stages.first);
        let log = stages.log.wal().reader();
        let (applier, status) = (stages.apply.applier(), stages.consensus.consensus().status());
        let leaderless = Duration::from_millis(STREAM_ELECTIONS * config.election_ms);
        let node = Arc::new(Node::new(node::Parts {
            member_id,
            cluster_id,
            max_request_bytes: config.max_request_bytes as usize,
            txn_limits: config.txn_limits,
            v2: node::v2::V2::new(applier.v2_tree()),
            request_timeout: request_timeout(config),
            telemetry: telemetry.clone(),
            dialer: dialer.clone(),
            mailbox: mailbox.clone(),
            leases: Leases::new(lease::Settings::new(config.election_ms), machine.min_lease_ttl_s),
            fairness: Fairness::new(Gates::default()),
            space: Space::new(config.quota_backend_bytes, config.db_path()),
            clock,
            registries: Registries::open(machine.lanes, &mailbox, clock, nonce.first_request_id(member_id, epoch)),
            views: Views::new(applier.view(), feed, watching),
            cluster: ClusterState::new(
                status,
                applier.membership().clone(),
                config.replica,
                leaderless,
                &telemetry.metrics,
            ),
            upkeep: Upkeep::new(names),
            lifecycle: Lifecycle::new(config.stops_on_defrag, diverted),
            users: Users::new(
                applier.auth().clone(),
                Tokens::new(config.auth_token.clone(), config.auth_token_ttl),
                config.bcrypt_cost,
                Denials::new(telemetry.clone()),
            ),
        }));
        let exit = Exit::new(config, files.clone(), owner, stages.consensus.diagnosis(), node.clone());
        let panicked = exit.at_once("fatal: shutting down, this member would leave clients without answers");
        node::registries::serve_requests(&workers, &node, &panicked);
        watching::serve_watching(&workers, &node, &panicked);
        let exclude = exit.at_once("fatal: shutting down, this member must not take part in the cluster");
        let local = Local { member_id: node.member_id, cluster_id: node.cluster_id };
        let guard = GuardDriver::new(
            Guard::new(local, &status, !remotes.is_empty()),
            Border::new(files.clone()).with_log(&log, applier.applied(), applier.membership()),
            files.clone(),
            node.clone(),
            clock,
            exclude.clone(),
        );
        let stop_diverged = exit.diverged("fatal: shutting down, this member must not serve its data");
        let handler = Arc::new(PeerHandler::new(mailbox, log.clone(), snapshots, guard, stop_diverged.clone()));
        handler.set_node(node.clone());
        let transport = peer::Transport::new(
            peer::Config {
                member_id,
                cluster_id,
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
        if config.peer_relay {
            transport.relay(config.election_ms / config.heartbeat_ms);
        }
        transport.stop_replaced(Replaced::read(&config.member_dir()));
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
        handler.set_reconfigure(&reconfigure);
        let departure = Departure::new(node.clone(), transport.clone());
        let helper: Arc<dyn Helper> =
            Arc::new(RepairService::new(reconfigure.clone(), departure.clone(), log.clone(), rules(config)));
        transport.set_helper(Arc::downgrade(&helper));
        let network: Arc<dyn Network> = Arc::new(transport.clone());
        let pace = Pace {
            tick: Duration::from_millis(config.heartbeat_ms),
            commit: config.work.batch_interval,
            compact: config.work.compaction_pause,
        };
        let failed = exit.of_stages("fatal: shutting down to protect acknowledged data");
        let threads = MemberThreads::start(stages, inbox, node.clone(), network, pace, failed);
        let settings = settings(config);
        let lost = exit.at_once("fatal: shutting down, the other members have all that this member had");
        tokio::spawn(upkeep::run(node.clone(), settings.clone(), transport.clone(), log.clone(), lost));
        let backups = config.backups.clone().map(|schedule| Arc::new(Backups::new(node.clone(), schedule)));
        let archive = config.archive.clone().zip(bucket).map(|(setup, bucket)| {
            let log = archive::Log {
                reader: log.clone(),
                stage: threads.log.clone(),
                path: config.wal_path(),
                store_path: config.db_path(),
            };
            Archiving::start(setup, bucket, node.clone(), log, (config.election_ms, random_seed()))
        });
        let restart = exit.restart();
        Running {
            node,
            transport,
            peers: handler,
            reconfigure,
            backups,
            archive,
            log,
            settings,
            threads,
            files,
            stop_diverged,
            exclude,
            restart,
            departure,
            _helper: helper,
        }
    }

    pub(super) async fn flush_archive(&self) {
        if let Some(archive) = &self.archive {
            archive.flush(&self.node).await;
        }
    }

    /// Starts the background jobs, which end when the member stops.
    pub(super) fn start_jobs(&self, config: &Config) {
        let node = &self.node;
        tokio::spawn(follow_membership(node.clone(), self.transport.clone()));
        tokio::spawn(versions::log_cluster_version(node.clone()));
        tokio::spawn(cluster_version::decide(node.clone()));
        tokio::spawn(cluster_version::refuse_older_peers(node.clone(), self.transport.clone()));
        if let Some(interval) = config.downgrade_check {
            tokio::spawn(cluster_version::end_downgrades(node.clone(), interval));
        }
        if config.auto_promote_learners {
            let reconfigure = self.reconfigure.clone();
            tokio::spawn(async move { reconfigure.promote_learners().await });
        }
        tokio::spawn(quota::look_after(node.clone(), config.quota_auto_heal));
        tokio::spawn(alarms::run(node.clone()));
        if config.auto_defrag {
            tokio::spawn(defrag::run(node.clone(), config.stops_on_defrag));
        }
        tokio::spawn(scrub::run(node.clone()));
        tokio::spawn(log_scrub::run(node.clone(), self.log.clone(), config.auto_repair));
        node.telemetry.last_repair_unix_s();
        if config.auto_repair {
            tokio::spawn(mend::run(node.clone(), self.transport.clone(), self.files.clone(), self.restart.clone()));
        }
        let advertised = strings(&config.initial_advertise_peer_urls);
        let (transport, files) = (self.transport.clone(), self.files.clone());
        tokio::spawn(mend::keep_notes(node.clone(), transport, files, self.settings.force_new_cluster, advertised));
        tokio::spawn(rivals::watch(node.clone(), self.files.clone()));
        tokio::spawn(v2_expiry::run(node.clone()));
        tokio::spawn(releases::look_after(node.clone(), self.exclude.clone()));
        let ticks = (config.election_ms / config.heartbeat_ms, config.initial_election_tick_advance);
        let tick = Duration::from_millis(config.heartbeat_ms);
        tokio::spawn(first_election::advance(node.clone(), self.transport.clone(), tick, ticks.0, ticks.1));
        if config.bootstrap_defrag_bytes > 0 {
            let (node, threshold) = (node.clone(), config.bootstrap_defrag_bytes);
            tokio::spawn(async move { node.defragment_at_start(threshold).await });
        }
        if let Some(interval) = config.compact_hash_check {
            tokio::spawn(corruption::check_compactions(node.clone(), interval, self.stop_diverged.clone()));
        }
        if let Some(retention) = config.auto_compaction {
            tokio::spawn(compactor::run(node.clone(), retention, REVISION_INTERVAL_MS));
        }
        if let Some(backups) = &self.backups {
            tokio::spawn(backups.clone().run());
        }
        if config.replica {
            let election = Duration::from_millis(config.election_ms);
            tokio::spawn(replica::check_returns(
                node.clone(),
                self.transport.clone(),
                self.log.clone(),
                election,
                self.stop_diverged.clone(),
            ));
        }
        crate::jobs::log_check::start(node, &self.transport, &self.log, &self.stop_diverged);
        if !config.data_check_interval.is_zero() {
            let has_etcd_checks = config.corrupt_check_ms > 0 || config.compact_hash_check.is_some();
            let give_up = self.stop_diverged.clone();
            tokio::spawn(data_check::run(node.clone(), config.data_check_interval, has_etcd_checks, give_up));
        }
        if config.corrupt_check_ms > 0 {
            let interval = Duration::from_millis(config.corrupt_check_ms);
            tokio::spawn(corruption::check_every(node.clone(), interval, self.stop_diverged.clone()));
        }
    }

    /// The last commit of a stop is left out if its newest entry is not durable in the log yet. This earlier one leaves
    /// little for it.
    pub(super) fn commit_store(&self) {
        self.node.mailbox.apply(ApplyInput::Commit);
    }

    /// Transfers leadership, so that clients need not wait for an election.
    pub(super) async fn transfer_leadership(&self) {
        let local = self.node.member_id;
        if self.node.status().leader != local {
            return;
        }
        if self.node.membership().voters().all(|voter| self.transport.active_since(voter.id).is_none()) {
            info!("local-member-id" = %hex(local), "skipped leadership transfer: no other voting member is connected");
            return;
        }
        info!("local-member-id" = %hex(local), "leadership transfer starting");
        let mut leader = self.node.watch_leader();
        let moved = async {
            loop {
                // Consensus chooses again at each tick, because its first choice may have failed a moment ago.
                self.node.mailbox.consensus(Input::Transfer(0));
                let elected = leader.wait_for(|id| *id != local && *id != 0);
                if let Ok(Ok(to)) = tokio::time::timeout(self.reconfigure.tick, elected).await {
                    return *to;
                }
            }
        };
        match tokio::time::timeout(TRANSFER_LIMIT, moved).await {
            Ok(to) => {
                info!(
                    "local-member-id" = %hex(local), "new-leader-member-id" = %hex(to), "leadership transfer finished"
                );
                tokio::time::sleep(AFTER_TRANSFER).await;
            }
            Err(_) => warn!("local-member-id" = %hex(local), "leadership transfer took too long; stopping without it"),
        }
    }

    pub(super) async fn stop(self) {
        self.node.stop();
        let threads = self.threads;
        let threads = tokio::task::spawn_blocking(move || threads.stop());
        if tokio::time::timeout(STOP_LIMIT, threads).await.is_err() {
            warn!("the member's threads did not stop in time; acknowledged data is in the log of a majority");
        }
        self.transport.stop();
    }
}

pub(super) fn settings(config: &Config) -> Arc<Settings> {
    Arc::new(Settings {
        name: config.name.clone(),
        peer_urls: strings(&config.initial_advertise_peer_urls),
        initial_cluster: config.initial_cluster.clone(),
        data_dir: Some(absolute(&config.data_dir).display().to_string().into()),
        wal_dir: config.wal_dir.as_ref().map(|dir| absolute(dir).display().to_string().into()),
        pid: Some(std::process::id()),
        max_learners: Some(config.max_learners),
        auto_repair: config.auto_repair,
        auto_rejoin: config.auto_rejoin,
        replica: config.replica,
        force_new_cluster: config.force_new_cluster && !config.is_forced_once,
        demands_certificates: rules(config).demands_certificates,
    })
}

fn rules(config: &Config) -> Rules {
    // As in etcd, a trusted CA makes a port demand certificates, with or without `--peer-client-cert-auth`.
    let has_ca = !config.peer_tls.trusted_ca_file.is_empty() && !config.peer_tls.makes_certificate();
    Rules {
        flags: repair::flags(config),
        demands_certificates: has_ca && config.listen_peer_urls.iter().all(Url::is_tls),
        token: config.initial_cluster_token.clone(),
    }
}

fn machine_settings(config: &Config, nonce: Nonce, lanes: usize) -> driver::Settings {
    driver::Settings {
        nonce,
        leader_priority: config.leader_priority,
        early_election: config.early_election,
        propose_again: config.propose_again,
        quota_bytes: space::quota(config.quota_backend_bytes),
        is_replica: config.replica,
        max_learners: config.max_learners,
        min_lease_ttl_s: min_ttl_s(config.election_ms / config.heartbeat_ms.max(1), config.heartbeat_ms),
        sweep_keys: fair::SWEEP_KEYS,
        portions: Portions {
            compact_revisions: config.work.compaction_revisions,
            batch_operations: config.work.batch_operations,
        },
        lanes,
        lane_backlog: BACKLOG_CHANGES,
        watch: WatchOptions {
            progress_interval_ms: config.watch_progress_interval_ms,
            fragment_bytes: (config.max_request_bytes as usize).saturating_add(api::GRPC_OVERHEAD_BYTES),
            ..WatchOptions::default()
        },
        early_progress: config.early_progress.is_some(),
        auto_repair: config.auto_repair,
    }
}

pub(super) fn request_timeout(config: &Config) -> Duration {
    REQUEST_TIMEOUT + Duration::from_millis(2 * config.election_ms)
}
