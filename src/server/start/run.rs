//! One server process from start to exit: bind the sockets, lock the data directory, boot the member, serve, shut
//! down.

use std::net::IpAddr;
use std::sync::Arc;

use lockstep_core::member::driver;
use lockstep_core::mvcc;
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::url::{Url, strings};
use lockstep_host::os::{memory_lock, open_files};
use tracing::{info, warn};

use super::adopt::{self, Adoption};
use super::advice::Advice;
use super::boot::{Started, boot_member};
use super::certificates::Certificates;
use super::clients::divert_before_boot;
use super::context::Context;
use super::disks::{self, Disks};
use super::owner::Owner;
use super::ports::{self, Listeners, Ports};
use super::repair::Repairs;
use super::running::{Running, Shell};
use super::serving::{LEFT_OUT, Serving, log_left_out};
use super::shutdown::{Shutdown, log_stop};
use super::signals::{Signals, end_by_signal};
use super::systemd::Systemd;
use super::{ready, recovery, root};
use crate::config::Config;
use crate::connection::listen::Listener;
use crate::discovery::Error;
use crate::jobs::archive;
use crate::node::snapshots::Snapshots;
use crate::node::threads::{self, RealClock};
use crate::peer;
use crate::pool::workers::Workers;
use crate::telemetry::log;

/// Runs a server until a signal or its removal from the cluster ends it. The error says why it could not start or
/// continue.
pub fn run(mut config: Config) -> Result<(), Error> {
    recovery::continue_in(&mut config);
    if config.memory_mlock {
        memory_lock::lock()?;
    }
    let mut context = Context::of_process(&config)?;
    let stopped = run_for(Owner::Process, config, &mut context);
    context.telemetry.audit.flush();
    match stopped? {
        Stopped::Signal(signal) => end_by_signal(signal),
        // As in etcd, a removed member exits with status 0, because restarting it would be pointless.
        Stopped::Removed | Stopped::Embedded { .. } => {}
        Stopped::Recovery => return Err(recovery::restart().into()),
    }
    Ok(())
}

pub(super) fn run_for(owner: Owner, config: Config, context: &mut Context) -> Result<Stopped, Error> {
    let connections = open_files::connections()?;
    config.log_archive_doubts();
    let bucket = config.archive.as_ref().map(archive::Setup::open).transpose()?;
    let (mailbox, inbox) = threads::mailbox();
    let clock = RealClock::start();
    let workers = Workers::on_demand(open_files::threads())
        .map_err(|e| format!("starting the threads that serve clients: {e}"))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| format!("starting the thread that serves peers: {e}"))?;
    runtime.spawn(workers.clone().keep_measuring());
    let (names, diverted) = Default::default();
    let shell = Shell { workers, connections, mailbox, inbox, clock, bucket, owner, names, diverted };
    let stopped = runtime.block_on(serve(config, context, shell));
    // This call does not wait for the remaining tasks, so connections that are still open do not delay the exit.
    runtime.shutdown_background();
    stopped
}

/// Why the server stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stopped {
    /// An embedded member was asked to stop, or has failed.
    Embedded {
        has_failed: bool,
    },
    Signal(i32),
    /// This member was removed from the cluster.
    Removed,
    /// `cluster recover` has chosen this member.
    Recovery,
}

/// Signals, or the program that embeds the member.
pub(super) struct StopRequests {
    pub signals: Option<Signals>,
    pub owner: Owner,
}

impl StopRequests {
    pub(super) async fn next(&mut self) -> Stopped {
        match &mut self.signals {
            Some(signals) => Stopped::Signal(signals.next().await),
            None => Stopped::Embedded { has_failed: self.owner.ended().await },
        }
    }
}

/// Serves until the server stops, and returns why.
async fn serve(config: Config, context: &mut Context, shell: Shell) -> Result<Stopped, Error> {
    let config = &config;
    let is_process = matches!(shell.owner, Owner::Process);
    let systemd = &if is_process { Systemd::from_env() } else { Systemd::embedded() };
    systemd.status("starting");
    let certificates = Certificates::of_member(config, shell.connections, systemd, &context.telemetry.metrics)?;
    let timeout = Some(peer::dial_limit(config.election_ms));
    let dialer = Dialer { timeout, ..certificates.dialer(local_address(config)) };
    let peer_listeners = ports::bind_peers(config, &certificates)?;
    let password = config.root_password_file.as_ref().map(|path| root::read_password(path, config.bcrypt_cost));
    let password = password.transpose()?;
    let mut requests =
        StopRequests { signals: is_process.then(Signals::listen).transpose()?, owner: shell.owner.clone() };

    let adoption = Adoption {
        config,
        certificates: &certificates,
        dialer: &dialer,
        systemd,
        workers: &shell.workers,
        peer_listeners: &peer_listeners,
    };
    if let Some(signal) = adoption.run(requests.signals.as_mut()).await? {
        return Ok(log_stop(Stopped::Signal(signal), config));
    }
    let listeners = Listeners::bind(config, &certificates)?;
    let mut disks = disks::open(config, &shell.owner, &shell.names)?;
    adopt::keep_etcd_out(config);
    let ports = listeners.open(config, context, &shell);
    tokio::spawn(certificates.keep_current(ports.stop.subscribe(), systemd.clone()));

    let repairs = Repairs {
        config,
        dialer: &dialer,
        files: disks.files(config)?,
        ports: peer_listeners.iter().map(Listener::socket).collect(),
        systemd,
        telemetry: &context.telemetry,
        tickets: Default::default(),
        waiting: Default::default(),
    };
    let started = match boot(&repairs, &mut disks, &ports, &shell, &mut requests).await? {
        Ok(started) => started,
        Err(stopped) => return Ok(log_stop(stopped, config)),
    };
    let Repairs { files, .. } = repairs;
    // The boot may have created the store.
    adopt::keep_etcd_out(config);
    let serving = Serving::prepare(config, systemd, &started, &files, password).await;

    let driver = Arc::new(driver::Snapshots::new(disks.data.clone(), mvcc::Options::default()));
    let snapshots = Arc::new(Snapshots { driver, metrics: context.telemetry.metrics.clone() });
    let member = Running::start(config, dialer, started, files, snapshots, shell, &context.telemetry);
    serving.begin(&member, &ports, peer_listeners, context);
    let (stopped, has_served) = match serving.until_stopped(&member, &ports.clients, &mut requests).await {
        Ok(ended) => ended,
        Err(error) => {
            member.stop().await;
            return Err(error.into());
        }
    };
    Shutdown { config, systemd, stopped, has_served }.run(member, ports, requests, context).await;
    Ok(stopped)
}

/// Boots the member, while its ports say what it waits for. The inner error says why the process ends instead.
async fn boot(
    repairs: &Repairs<'_>,
    disks: &mut Disks,
    ports: &Ports,
    shell: &Shell,
    requests: &mut StopRequests,
) -> Result<Result<Started, Stopped>, Error> {
    let booting = async {
        let Some(started) = boot_member(repairs, disks).await? else {
            repairs.systemd.status(LEFT_OUT);
            log_left_out();
            return Ok(Err(Stopped::Removed));
        };
        Ok::<_, Error>(Ok(started))
    };
    let advice = Advice::new(repairs.config);
    tokio::select! {
        booted = booting => booted,
        stopped = requests.next() => Ok(Err(stopped)),
        never = ports.pages.follow(&repairs.waiting, &repairs.files, &advice) => match never {},
        never = divert_before_boot(repairs, &shell.diverted) => match never {},
        never = ready::before_boot(repairs) => match never {},
    }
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
