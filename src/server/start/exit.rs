//! Ends a member that must not go on, or restarts it for a repair. The core decides which, and writes the marker.

use std::sync::Arc;

use lockstep_core::member::life_cycle::{Ending, record_stop};
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::repair::{Cause, Diagnosis, Flags, with_doctor};
use tracing::{error, warn};

use super::advice::Advice;
use super::boot::disk_root;
use super::owner::Owner;
use super::{recovery, repair};
use crate::config::Config;
use crate::jobs::mend::Restart;
use crate::node::Node;
use crate::node::threads::Fatal;
use crate::telemetry::log::FATAL;

#[derive(Clone)]
pub(super) struct Exit {
    flags: Flags,
    files: Files,
    owner: Owner,
    diagnosis: Diagnosis,
    advice: Advice,
    data_dir: String,
    node: Arc<Node>,
}

impl Exit {
    pub(super) fn new(config: &Config, files: Files, owner: Owner, diagnosis: Diagnosis, node: Arc<Node>) -> Exit {
        let flags = repair::flags(config);
        Exit { flags, files, owner, diagnosis, advice: Advice::new(config), data_dir: disk_root(config), node }
    }

    /// For the member's own stages. One that has diverged may have the last copy in files that were deleted.
    pub(super) fn of_stages(&self, message: &'static str) -> Fatal {
        let exit = self.clone();
        Arc::new(move |reason| match exit.diagnosis.cause() {
            Some(Cause::Diverged) => exit.diverged(message)(reason),
            cause => exit.fail(cause, message, reason),
        })
    }

    pub(super) fn at_once(&self, message: &'static str) -> Fatal {
        let exit = self.clone();
        Arc::new(move |reason| exit.fail(exit.diagnosis.cause(), message, reason))
    }

    /// Keeps the member from starting again. A repair of the store would keep the log, which may differ too, and give
    /// up what may be the last copy.
    pub(super) fn diverged(&self, message: &'static str) -> Fatal {
        let exit = self.clone();
        Arc::new(move |reason: String| {
            let later = exit.clone();
            exit.node.exit_with_files(&reason.clone(), move || later.fail(Some(Cause::Diverged), message, reason));
        })
    }

    /// `None` for an embedded member.
    pub(super) fn restart(&self) -> Option<Restart> {
        let exit = self.clone();
        matches!(self.owner, Owner::Process).then(|| Arc::new(move |cause, why: &str| exit.record(cause, why)) as _)
    }

    fn fail(&self, cause: Option<Cause>, message: &'static str, reason: String) {
        if let Some(cause) = cause {
            self.record(cause, &reason);
        }
        let reason = self.advice.complete(&with_doctor(reason));
        error!(target: FATAL, { "data-dir" = self.data_dir, reason }, "{message}");
        self.owner.fail(format!("{message}: {reason}"));
    }

    /// Does not return if the process restarts.
    fn record(&self, cause: Cause, reason: &str) {
        match record_stop(self.flags, &self.files, cause, reason) {
            Ok(Ending::Restart) if matches!(self.owner, Owner::Process) => {
                error!(error = reason, "the data of this member is damaged; restarting for a repair");
                error!(error = %recovery::start_again(false), "failed to restart; the next start repairs the damage");
            }
            Ok(_) => {}
            Err(error) => warn!(%error, "failed to leave a marker for the next start"),
        }
    }
}
