//! The command of `--run`: an application that uses the cluster while the faults come, and whose exit code counts.

use std::cell::{Cell, RefCell};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use lockstep_sim::report::Verdict;
use tokio::time::sleep;

use crate::grpc::{PASSWORD, USER};
use crate::judge::fail;
use crate::keeper::{self, Outcome};
use crate::lab::{Lab, POLL};
use crate::output::Output;

/// The checker that a verdict names.
pub(crate) const CHECKER: &str = "command";
pub(crate) const CANNOT_START: &str = "cannot be started";
/// A verdict quotes so many lines of the output.
const QUOTED_LINES: usize = 10;
/// After the keeper's exit, only a process that it could not kill keeps the output open.
const OUTPUT_LIMIT: Duration = Duration::from_secs(5);

/// Dropping this value ends the command and all its children.
pub(crate) struct Running<'a> {
    lab: &'a Lab,
    keeper: RefCell<Child>,
    output: Output,
    has_passed: Cell<bool>,
}

impl<'a> Running<'a> {
    /// `None` without `--run`.
    pub(crate) fn start(lab: &'a Lab) -> io::Result<Option<Running<'a>>> {
        let Some(text) = &lab.setup.command.run else { return Ok(None) };
        let mut command = Command::new(std::env::current_exe()?);
        command.args([keeper::ARGUMENT, text]).process_group(0);
        // They would lead the command to the user's real cluster.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCDCTL_")) {
            command.env_remove(name);
        }
        command.envs(variables(lab)).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut keeper = command.spawn()?;
        let output = Output::read(keeper.stderr.take().expect("it is piped"), lab.setup.command.ready.clone())?;
        Ok(Some(Running { lab, keeper: RefCell::new(keeper), output, has_passed: Cell::new(false) }))
    }

    /// Records the output until the command has ended, and judges its end.
    pub(crate) async fn follow(&self) -> Result<(), Verdict> {
        let mut is_paused = false;
        while self.keeper.borrow_mut().try_wait().is_ok_and(|status| status.is_none()) {
            if is_paused != (self.lab.command_pauses.get() > 0) {
                is_paused = !is_paused;
                let order = if is_paused { keeper::PAUSE } else { keeper::RESUME };
                let _ = self.keeper.borrow_mut().stdin.as_mut().map(|pipe| pipe.write_all(&[order]));
            }
            self.record(self.output.take());
            sleep(POLL).await;
        }
        let _ = self.until(OUTPUT_LIMIT, || self.output.has_ended()).await;
        self.record(self.output.take());
        let report = self.keeper.borrow_mut().stdout.take().and_then(|pipe| io::read_to_string(pipe).ok());
        let Some(Outcome { status, orphans }) = report.as_deref().and_then(Outcome::parse) else {
            return self.fail(CANNOT_START, "the process that watches over the command has failed");
        };
        let at_s = self.lab.record().now_us() as f64 / 1e6;
        match status.code() {
            Some(126 | 127) if self.lab.record().timeline.faults.is_empty() => {
                self.fail(CANNOT_START, "the shell cannot find or execute a program of the command")
            }
            _ if !status.success() => {
                self.fail("fails", &format!("the command has ended at {at_s:.1} s with {status}"))
            }
            _ if !orphans.is_empty() => self.fail(
                "leaves children",
                &format!("the command has left {}, now killed; make it end its children", orphans.join(", ")),
            ),
            _ if !self.output.is_ready() => {
                self.fail("never ready", "the command has ended without the text of --ready")
            }
            _ => {
                self.lab.record().command_passes();
                self.has_passed.set(true);
                Ok(())
            }
        }
    }

    /// Like [`Running::exit`], this needs [`Running::follow`] beside it.
    pub(crate) async fn ready(&self) -> Result<(), Verdict> {
        self.until(self.limit(), || self.output.is_ready()).await.or_else(|limit_s| {
            let story = format!("the command has not printed the text of --ready in {limit_s} s; see --run-limit");
            self.fail("never ready", &story)
        })
    }

    pub(crate) async fn exit(&self) -> Result<(), Verdict> {
        if self.lab.record().has_command_missed_all_faults() {
            return self
                .fail("ends early", "the command has ended before the first fault; let it run for LOCKSTEP_SECONDS");
        }
        self.until(self.limit(), || self.has_passed.get()).await.or_else(|limit_s| {
            let story = format!(
                "the command still runs {limit_s} s after the cluster has recovered, and is killed; make it exit after \
                 LOCKSTEP_SECONDS, or raise --run-limit"
            );
            self.fail("hangs", &story)
        })
    }

    fn limit(&self) -> Duration {
        self.lab.setup.command.run_limit.unwrap_or(Duration::from_secs(60))
    }

    /// The error is the limit in seconds.
    async fn until(&self, limit: Duration, is_done: impl Fn() -> bool) -> Result<(), f64> {
        let began = Instant::now();
        while !is_done() {
            if began.elapsed() > limit {
                return Err(limit.as_secs_f64());
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    fn record(&self, lines: Vec<String>) {
        lines.into_iter().for_each(|line| self.lab.record().printed(line));
    }

    fn fail(&self, place: &'static str, story: &str) -> Result<(), Verdict> {
        let quoted: String = self.output.last(QUOTED_LINES).iter().map(|line| format!("\n> {line}")).collect();
        fail(CHECKER, place, format!("{story}{quoted}"))
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        // This closes the keeper's standard input first.
        let _ = self.keeper.get_mut().wait();
        self.record(self.output.take());
        self.record(self.output.overflow());
    }
}

fn variables(lab: &Lab) -> Vec<(&'static str, String)> {
    let endpoints = Vec::from_iter(lab.voters().into_iter().map(|member| lab.member(member).advertised_url()));
    let mut variables = vec![
        ("ETCDCTL_ENDPOINTS", endpoints.join(",")),
        ("LOCKSTEP_SECONDS", (lab.knobs.safety_ms + lab.knobs.core_ms).div_ceil(1_000).to_string()),
        // Otherwise Python holds its output back, and each line would get the time of the exit.
        ("PYTHONUNBUFFERED", "1".to_owned()),
    ];
    variables.extend(lab.tls.iter().flat_map(|tls| tls.variables.clone()));
    if lab.setup.users {
        variables.extend([("ETCDCTL_USER", USER.to_owned()), ("ETCDCTL_PASSWORD", PASSWORD.to_owned())]);
    }
    variables
}
