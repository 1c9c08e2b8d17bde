//! Shuts a member down, in these steps. A second signal ends the process at once.
//!
//! 1. The member starts a commit of its store, and a leader uploads the rest of its log to the archive.
//! 2. A leader spends at most 1 s transferring its leadership to the best successor.
//! 3. Clients get up to 1 s to confirm that they send no more requests. Streams then get 100 ms to end, and requests in
//!    flight up to 2 s more. Meanwhile, the waiters of locks and elections leave their queues.
//! 4. Clients are disconnected, and the threads drain their queues.

use std::time::Duration;

use lockstep_core::member::repair::DOCTOR;
use tracing::{info, warn};

use super::advice::Advice;
use super::context::Context;
use super::ports::Ports;
use super::run::{StopRequests, Stopped};
use super::running::Running;
use super::signals::Signals;
use super::systemd::Systemd;
use crate::cluster::peer_handler::REMOVED;
use crate::config::Config;

/// How long a shutdown waits for the clients' streams to end. Watches would go on.
const STREAMS_LIMIT: Duration = Duration::from_millis(100);
/// How long a shutdown waits for the answers of requests that are under way. A slow disk may need this time, and a
/// cluster without a quorum answers nothing. Neither does one that has removed this member.
const ANSWERS_LIMIT: Duration = Duration::from_secs(2);
/// How long a shutdown waits for clients to read their last answers.
pub(super) const CLOSING_LIMIT: Duration = Duration::from_millis(200);

pub(super) struct Shutdown<'a> {
    pub config: &'a Config,
    pub systemd: &'a Systemd,
    pub stopped: Stopped,
    /// Whether this process has published its attributes.
    pub has_served: bool,
}

impl Shutdown<'_> {
    pub(super) async fn run(self, member: Running, ports: Ports, requests: StopRequests, context: &mut Context) {
        let Shutdown { config, systemd, stopped, has_served } = self;
        let node = &member.node;
        if matches!(stopped, Stopped::Embedded { has_failed: true }) {
            member.transport.stop();
            return member.stop().await;
        }
        log_stop(stopped, config);
        if stopped != Stopped::Recovery {
            systemd.stopping();
        }
        requests.signals.into_iter().for_each(Signals::exit_on_second);
        member.commit_store();
        if has_served {
            // The successor may be stopping, too.
            member.flush_archive().await;
            member.transfer_leadership().await;
        }
        ports.clients.give_notice().await;
        let mut stopping = std::pin::pin!(ports.clients.stop());
        let limit = if stopped == Stopped::Removed { Duration::ZERO } else { ANSWERS_LIMIT };
        let answered = async {
            tokio::time::sleep(STREAMS_LIMIT).await;
            let _ = tokio::time::timeout(limit, node.answered()).await;
        };
        let drained = async {
            tokio::select! {
                () = &mut stopping => true,
                () = answered => false,
            }
        };
        let (has_stopped, _) = tokio::join!(drained, tokio::time::timeout(limit, node.lifecycle.dismiss_waiters()));
        node.stop();
        ports.stop.send_replace(true);
        member.flush_archive().await;
        if !has_stopped {
            let _ = tokio::time::timeout(CLOSING_LIMIT, stopping).await;
        }
        member.stop().await;
        context.finish_traces().await;
        info!(name = %config.name, "data-dir" = %config.data_dir.display(), "closed etcd server");
    }
}

/// Returns its argument.
pub(super) fn log_stop(stopped: Stopped, config: &Config) -> Stopped {
    match stopped {
        Stopped::Signal(signal) => {
            let name = if signal == libc::SIGINT { "interrupt" } else { "terminated" };
            info!(signal = %name, "received signal; shutting down");
        }
        Stopped::Removed => {
            warn!(error = REMOVED, "server error");
            warn!(
                advice = Advice::new(config).complete(DOCTOR),
                "this member cannot start again; keep its data-dir until you know that the cluster has the data"
            );
        }
        Stopped::Recovery | Stopped::Embedded { .. } => {}
    }
    stopped
}
