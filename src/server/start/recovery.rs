//! The restart with which `cluster recover` makes a member a cluster of its own.
//!
//! The process replaces itself, so systemd and containers notice nothing. A variable tells the new program to act as
//! with `--force-new-cluster`. It names the process id, so it has no effect on any other start.

use std::os::unix::process::CommandExt;
use std::process::Command;

use lockstep_core::member::bump::MOST_AMOUNT;

use crate::config::Config;
use crate::telemetry::log;

const VARIABLE: &str = "LOCKSTEP_RECOVERY";

/// Returns only if that fails.
pub(super) fn restart(bump_amount: u64) -> String {
    log::flush();
    let mut args = std::env::args_os();
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut command = Command::new(program);
    command.arg0(args.next().unwrap_or_default()).args(args);
    let error = command.env(VARIABLE, format!("{}:{bump_amount}", std::process::id())).exec();
    format!(
        "restarting for the recovery: {error}; start this member once with --force-new-cluster \
         --force-new-cluster-bump-amount={bump_amount}"
    )
}

pub(super) fn continue_in(config: &mut Config) {
    let order = std::env::var(VARIABLE).unwrap_or_default();
    let amount = order.strip_prefix(&format!("{}:", std::process::id())).and_then(|amount| amount.parse().ok());
    if let Some(amount) = amount.filter(|amount| *amount <= MOST_AMOUNT) {
        (config.force_new_cluster, config.bump_amount) = (true, amount);
    }
}
