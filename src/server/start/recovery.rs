//! The restart with which `cluster recover` makes a member a cluster of its own.
//!
//! The process replaces itself, so systemd and containers notice nothing. A variable tells the new program to act as
//! with `--force-new-cluster`. It names the process id, so it has no effect on any other start.

use std::os::unix::process::CommandExt;
use std::process::Command;

use lockstep_core::member::summary::{Raised, Summary};

use crate::config::Config;
use crate::node::{Clearance, Node};
use crate::telemetry::log;

const VARIABLE: &str = "LOCKSTEP_RECOVERY";

/// Returns only if that fails.
pub(super) fn restart() -> String {
    format!("restarting for the recovery: {}; start this member once with --force-new-cluster", start_again(true))
}

/// Replaces the process. Returns only if that fails.
pub(super) fn start_again(recovers: bool) -> std::io::Error {
    if !recovers {
        super::signals::end_if_asked();
    }
    log::flush();
    let mut args = lockstep_host::os::process::arguments().iter().cloned();
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut command = Command::new(program);
    command.arg0(args.next().unwrap_or_default()).args(args);
    match recovers {
        true => command.env(VARIABLE, order()).exec(),
        // This process may itself be that of a recovery.
        false => command.env_remove(VARIABLE).exec(),
    }
}

pub(super) fn continue_in(config: &mut Config) {
    if std::env::var(VARIABLE).is_ok_and(|value| value.starts_with(&order())) {
        (config.is_recovery, config.is_forced_once) = (true, !config.force_new_cluster);
        config.force_new_cluster = true;
    }
}

fn order() -> String {
    format!("{}:", std::process::id())
}

/// Call this when the member of a forced cluster has applied its log.
pub(super) fn log_summary(config: &Config, node: &Node) {
    let raised = match config.bump_amount {
        _ if !node.newest(Clearance::MEMBER).skipped().is_empty() => Raised::BySkip,
        0 => Raised::No,
        _ => Raised::ByAmount,
    };
    let summary = Summary {
        cluster_id: node.cluster_id,
        members: vec![(node.member_id, config.name.clone())],
        revision: node.revision(),
        raised,
        // The skip has logged it.
        warning: None,
        stops_old_members: true,
    };
    summary.to_string().lines().for_each(|line| tracing::warn!("{line}"));
}
