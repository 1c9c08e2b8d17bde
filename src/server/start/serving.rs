//! A booted member: publishes itself, serves clients, and learns why it stops.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::repair::files::{Files, LEFT_OUT_PATH};
use lockstep_host::net::url::strings;
use tracing::{error, info};

use super::boot::Started;
use super::clients::Clients;
use super::context::Context;
use super::owner::Owner;
use super::ports::{self, Ports};
use super::root::{self, Password};
use super::routes::client_routes;
use super::run::{StopRequests, Stopped};
use super::running::Running;
use super::shutdown::CLOSING_LIMIT;
use super::systemd::Systemd;
use super::{ready, recovery};
use crate::cluster::helper;
use crate::config::Config;
use crate::connection::listen::Listener;
use crate::jobs::mend::{self, Incarnation};
use crate::jobs::skip;
use crate::jobs::{replica, versions};
use crate::node::{Node, releases};
use crate::pool::blocking::run_blocking;

/// Delay between the removal of this member and its exit, as in etcd.
const LEAVE_DELAY: Duration = Duration::from_secs(1);
pub(super) const LEFT_OUT: &str = "a recovery has made a new cluster without this member";

pub(super) struct Serving<'a> {
    config: &'a Config,
    systemd: &'a Systemd,
    root_password: Option<Password>,
    incarnation: Incarnation,
    is_forced: bool,
    joins: bool,
}

impl<'a> Serving<'a> {
    pub(super) async fn prepare(
        config: &'a Config,
        systemd: &'a Systemd,
        (booted, remotes): &Started,
        files: &Files,
        root_password: Option<Password>,
    ) -> Serving<'a> {
        let incarnation = Incarnation { files: files.clone(), id: config.rejoin_incarnation.clone() };
        if booted.is_new {
            incarnation.note().await;
        }
        let is_forced = config.force_new_cluster && !booted.is_new;
        Serving { config, systemd, root_password, incarnation, is_forced, joins: config.joins || !remotes.is_empty() }
    }

    /// As in etcd, clients are served only after this member has published its attributes through raft, which takes a
    /// quorum. Until then, the client port answers health checks and the like, see `Early`.
    pub(super) fn begin(&self, member: &Running, ports: &Ports, peer_listeners: Vec<Listener>, context: &Context) {
        let config = self.config;
        ports::serve_peers(peer_listeners, member);
        member.node.lifecycle.set_awaits_users(self.root_password.is_some());
        ports.show_metrics_of(member, config, context);
        member.start_jobs(config);
        ports.clients.boot(config, context, &member.node, client_routes(config, member));
    }

    /// Returns why the member stops, and whether it has published itself before.
    pub(super) async fn until_stopped(
        &self,
        member: &Running,
        clients: &Clients,
        requests: &mut StopRequests,
    ) -> Result<(Stopped, bool), String> {
        let (node, owner) = (&member.node, requests.owner.clone());
        let mut removed = std::pin::pin!(self.removal(member, clients));
        let mut departs = std::pin::pin!(self.departure(member, requests));
        let asked_before = node.membership().asked(node.member_id);
        let place = (strings(&self.config.initial_advertise_peer_urls), self.joins);
        let reporting =
            tokio::spawn(ready::after_boot(self.systemd.clone(), node.clone(), place, clients.watch_serving()));
        let early = tokio::select! {
            biased;
            stopped = &mut removed => Some(stopped),
            stopped = &mut departs => Some(stopped),
            () = self.publish(member) => None,
            never = self.serve_alone(node, clients) => match never {},
        };
        if let Some(stopped) = early {
            reporting.abort();
            return Ok((stopped, false));
        }
        // A member that joins a cluster learns only now whether authentication is enabled there.
        releases::check_permissions(node.peers(), node.member_id, &node.auth(), &node.membership()).await?;
        self.after_publication(member).await;
        let (name, urls) = (self.config.name.clone(), strings(&self.config.advertise_client_urls));
        tokio::spawn(versions::publish_when_asked(node.clone(), name, urls, asked_before));
        info!("ready to serve client requests");
        clients.begin();
        // Testcontainers waits for this line.
        info!(service = "", status = "SERVING", "grpc service status changed");
        if let Owner::Program(link) = &owner {
            (link.ready)();
        }
        let stopped = tokio::select! {
            stopped = &mut removed => stopped,
            stopped = &mut departs => stopped,
        };
        reporting.abort();
        Ok((stopped, true))
    }

    async fn publish(&self, member: &Running) {
        let node = &member.node;
        let client_urls = strings(&self.config.advertise_client_urls);
        skip::publish(
            node,
            &member.transport,
            versions::publish(node, &self.config.name, &client_urls, Generation::NEWEST),
        )
        .await;
        if let Some(password) = &self.root_password {
            root::require_login(node, password).await;
        }
    }

    /// A replica that is cut off cannot publish itself, but serves.
    async fn serve_alone(&self, node: &Arc<Node>, clients: &Clients) -> Infallible {
        if self.root_password.is_none() || node.auth().is_enabled() {
            replica::until_cut_off(node, Duration::from_millis(self.config.election_ms)).await;
            clients.begin();
        }
        std::future::pending().await
    }

    async fn after_publication(&self, member: &Running) {
        let (config, node) = (self.config, &member.node);
        member.peers.guard.published();
        node.lifecycle.set_awaits_users(false);
        self.incarnation.note().await;
        if self.is_forced && node.membership().members().count() == 1 {
            recovery::log_summary(config, node);
        }
        if config.replica {
            tokio::spawn(replica::keep_role(node.clone(), config.name.clone(), strings(&config.advertise_client_urls)));
        } else {
            tokio::spawn(helper::complete_rejoin(member.reconfigure.clone()));
        }
    }

    /// Completes after the member's removal, or when `cluster recover` has chosen it.
    async fn removal(&self, member: &Running, clients: &Clients) -> Stopped {
        let node = &member.node;
        let mut recovery = node.lifecycle.watch_recovery();
        let stopped = tokio::select! {
            () = node.removed() => Stopped::Removed,
            Ok(_) = recovery.wait_for(|is_chosen| *is_chosen) => Stopped::Recovery,
        };
        if stopped == Stopped::Removed {
            // The other members refuse what this one would pass on.
            clients.dismissal()();
            if node.lifecycle.is_left_out() {
                member.transport.pause();
                note_left_out(member.files.clone()).await;
            } else if let Some(restart) = member.restart.as_ref().filter(|_| self.config.auto_rejoin) {
                self.incarnation.rejoin_if_new(restart);
                mend::rejoin_if_superseded(node, member.peers.guard.is_awaited(), restart).await;
            }
        }
        // Former members that return after a recovery could elect a leader among themselves, and acknowledge writes.
        if node.status().leader == 0 {
            member.transport.pause();
        }
        // The client that has asked for this gets its response in this time.
        tokio::time::sleep(if stopped == Stopped::Removed { LEAVE_DELAY } else { CLOSING_LIMIT }).await;
        stopped
    }

    /// Completes when the member is asked to stop, and may do so.
    async fn departure(&self, member: &Running, requests: &mut StopRequests) -> Stopped {
        let stopped = requests.next().await;
        if self.config.stop_keeps_quorum && matches!(requests.owner, Owner::Process) {
            tokio::select! {
                () = member.departure.wait_until_spared() => {}
                _ = requests.next() => {}
            }
        }
        stopped
    }
}

async fn note_left_out(files: Files) {
    match run_blocking(move || files.set_left_out()).await {
        Ok(Err(error)) => error!(%error, "{LEFT_OUT}, which has failed to note that: do not start it again"),
        _ => log_left_out(),
    }
}

pub(super) fn log_left_out() {
    error!(
        "{LEFT_OUT}, so {LEFT_OUT_PATH} in its data-dir keeps it from starting. Add it to the new cluster on an empty \
         directory. To keep the old cluster instead, stop the new one for good, and delete that file at each old member"
    );
}
