//! One run: start the members, let the director play the scenario, bring the cluster to rest, and judge.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockstep_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};
use lockstep_sim::director::{self, Order};
use lockstep_sim::history::Outcome;
use lockstep_sim::ops::OpAnswer;
use lockstep_sim::program::{Artifacts, Progress};
use lockstep_sim::report::{Report, Run, Verdict};
use lockstep_sim::scenario::{Scenario, What};
use lockstep_sim::timeline;
use tempfile::TempDir;
use tokio::task::{JoinSet, LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

use crate::command::Running;
use crate::judge::{self, Ends, fail};
use crate::lab::{Lab, POLL};
use crate::record::{Record, Tested};
use crate::setup::{Setup, write_file};
use crate::{action, application, client, client_relay, expiries, jobs, relay, watch};

pub(crate) struct Played {
    pub run: Run,
    /// The program of each initial member, with its version.
    pub programs: Vec<String>,
    /// `None` without a command.
    pub tested: Option<Tested>,
    logs: Vec<PathBuf>,
    /// What the command has printed.
    output: Option<String>,
    _folder: TempDir,
}

/// A progress bar that is removed even if the run ends early.
struct Bar(Progress);

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.clear();
    }
}

/// An error says that the scenario could not be played.
pub(crate) fn play(scenario: &Scenario, setup: &Setup, shows_progress: bool) -> Result<Played, String> {
    let disk_calls = action::check(scenario)?;
    let folder =
        TempDir::with_prefix("lockstep-lab-").map_err(|error| format!("cannot make a folder in TMPDIR: {error}"))?;
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    let _inside = runtime.enter();
    let lab = Rc::new(Lab::new(scenario, setup.clone(), folder.path(), disk_calls)?);
    // Real members start before the time 0, so the knobs of their first start cannot wait for the director.
    for event in scenario.events.iter().filter(|event| event.at_us == 0) {
        if let What::Fault(fault) = &event.what
            && let Some(knob) = fault.member_knob()
        {
            lab.set_knob(knob);
        }
    }
    let (programs, ends) = LocalSet::new().block_on(&runtime, async {
        let programs = lab.supervised(lab.start_cluster()).await??;
        let command = Running::start(&lab).map_err(|error| format!("cannot start the command: {error}"))?;
        let ends = lab.supervised(lab.play_beside(command.as_ref(), scenario, shows_progress));
        let mut ends = ends.await.unwrap_or_else(|story| fail("process", "a member stops", story));
        if let (Err(Verdict::Fail { story, .. }), Some(faults)) = (&mut ends, lab.record().faults_now()) {
            story.insert_str(story.find('\n').unwrap_or(story.len()), &format!(", {faults}"));
        }
        if command.is_some() {
            join_all(lab.members.iter().map(|member| expiries::read(&lab, member.number))).await;
        }
        Ok::<_, String>((programs, ends))
    })?;
    lab.members.iter().for_each(|member| drop(member.process.take()));
    if jobs::is_interrupted() {
        return Err("interrupted".to_owned());
    }
    let logs = (1..=lab.knobs.machines()).map(|member| lab.log_path(member)).collect();
    let mut record = lab.record.replace(Record::new(&lab.knobs));
    let output = setup.command.run.as_ref().map(|_| std::mem::take(&mut record.output));
    let tested = output.is_some().then(|| record.tested(setup.tls));
    record.timeline.deeds = output.is_some().then(|| application::deeds(&record));
    Ok(Played {
        run: report(record, scenario, output.is_some(), ends),
        programs,
        tested,
        logs,
        output,
        _folder: folder,
    })
}

impl Lab {
    /// Keeps the members running during `work`. Ends early if one stops by itself, or if a signal arrives.
    async fn supervised<T>(&self, work: impl Future<Output = T>) -> Result<T, String> {
        let mut work = std::pin::pin!(work);
        while !jobs::is_interrupted() {
            self.supervise()?;
            if let Ok(done) = timeout(POLL, &mut work).await {
                return Ok(done);
            }
        }
        Err("interrupted".to_owned())
    }

    async fn start_cluster(self: &Rc<Self>) -> Result<Vec<String>, String> {
        let lab = self.clone();
        spawn_local(async move { lab.wire.carry(&lab.record).await });
        self.members.iter().for_each(|member| drop(spawn_local(relay::serve(self.clone(), member.number))));
        self.members.iter().for_each(|member| drop(spawn_local(client_relay::serve(self.clone(), member.number))));
        let mut programs = Vec::new();
        for member in self.voters() {
            self.until_serving(member).await?;
            let status: StatusResponse = self.admin(member, "Maintenance/Status", StatusRequest::default()).await?;
            let name = self.program(member).file_name().unwrap_or_default().to_string_lossy();
            // Lockstep reports the version of the etcd that it equals.
            programs.push(if name == "lockstepd" { name.into_owned() } else { format!("{name} {}", status.version) });
        }
        self.patiently(async || self.list_members(1).await).await?;
        if self.setup.users {
            self.enable_users().await?;
        }
        self.patiently(async || self.let_first_lead().await).await?;
        for member in self.voters() {
            self.until_serving(member).await?;
        }
        self.members.iter().for_each(|member| watch::witness(self, member.number));
        Ok(programs)
    }

    /// A failure of the command ends the run at once.
    async fn play_beside(
        self: &Rc<Self>,
        command: Option<&Running<'_>>,
        scenario: &Scenario,
        shows_progress: bool,
    ) -> Result<Ends, Verdict> {
        let play = async || {
            self.direct(scenario, shows_progress).await;
            self.come_to_rest().await
        };
        let Some(command) = command else { return play().await };
        self.members.iter().for_each(|member| drop(spawn_local(expiries::follow(self.clone(), member.number))));
        let beside = async {
            command.ready().await?;
            // If the cluster does not recover, a command that hangs is not to blame.
            play().await?;
            command.exit().await?;
            self.come_to_rest().await
        };
        tokio::try_join!(command.follow(), beside).map(|((), ends)| ends)
    }

    /// Returns when the time for faults is over, and all lines, requests and faults have ended.
    async fn direct(self: &Rc<Self>, scenario: &Scenario, shows_progress: bool) {
        let lines = scenario.events.iter().filter(|line| line.at_us <= scenario.until_ms() * 1_000);
        lines.for_each(|line| self.record().director.plan(line.at_us, line.what.clone()));
        self.record().began = Some(Instant::now());
        spawn_local(self.clone().follow_membership());
        let end_us = (self.knobs.safety_ms + self.knobs.core_ms) * 1_000;
        let (mut tasks, mut bar) = (JoinSet::new(), Bar(Progress::new(shows_progress, end_us / 1_000_000)));
        loop {
            let now_us = self.record().now_us();
            let orders = self.record().director.orders(now_us, &self.voters());
            for order in orders {
                match order {
                    Order::Ask { client, member, operation } => {
                        tasks.spawn_local(client::ask(self.clone(), client, member, operation))
                    }
                    Order::Strike(fault) => tasks.spawn_local(action::strike(self.clone(), fault)),
                };
            }
            while let Some(ended) = tasks.try_join_next() {
                ended.expect("no task panics");
            }
            let wake_us = self.record().director.wake_us();
            if now_us >= end_us && wake_us.is_none() && tasks.is_empty() {
                return;
            }
            bar.0.show(now_us.min(end_us) / 1_000_000, "");
            let pause = wake_us.map_or(POLL, |wake_us| POLL.min(Duration::from_micros(wake_us.saturating_sub(now_us))));
            let _ = timeout(pause, self.news.notified()).await;
            self.record().woke(now_us + pause.as_micros() as u64);
        }
    }

    async fn follow_membership(self: Rc<Self>) {
        let mut member = 1;
        loop {
            if self.has_changes.get() {
                let _ = timeout(Duration::from_secs(1), self.list_members(member)).await;
                member = self.next_voter(member);
            }
            sleep(10 * POLL).await;
        }
    }

    /// Each endpoint must answer a linearizable read, and show its witness all revisions up to that answer.
    async fn come_to_rest(&self) -> Result<Ends, Verdict> {
        let mut ends = Ends::new();
        for member in self.endpoints() {
            let is_gone = || !self.endpoints().contains(&member);
            let end = self.patiently(async || if is_gone() { Ok(None) } else { self.all_keys(member).await.map(Some) });
            let Some(end) = end.await.or_else(|story| fail("progress", "no progress", story))? else { continue };
            let revision = end.header.as_ref().map_or(0, |header| header.revision);
            let witnessed = self.patiently(async || match self.record().shown.get(&member).copied().unwrap_or(1) {
                shown if shown >= revision || is_gone() => Ok(()),
                shown => Err(format!("member {member} has revision {revision}, but its watcher has only {shown}")),
            });
            witnessed.await.or_else(|story| fail("watches", "event never came", story))?;
            if let Some(story) = self.member(member).early_end.take().filter(|_| !is_gone()) {
                return fail("process", "a member stops", story);
            }
            ends.insert(member, end);
        }
        Ok(ends)
    }

    async fn all_keys(&self, member: u64) -> Result<RangeResponse, String> {
        self.admin(member, "KV/Range", RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() })
            .await
    }
}

impl Played {
    /// The number of snapshots that have reached a member.
    pub(crate) fn snapshots(&self) -> usize {
        let messages = self.run.report.timeline.iter().flat_map(|timeline| &timeline.messages);
        messages.filter(|arrow| arrow.kind == "MsgSnap" && arrow.arrived_us.is_some()).count()
    }

    pub(crate) fn save(&self, folder: &Path) -> Result<(), String> {
        // The exported history would have no request of the command.
        let export = self.output.is_none().then(|| folder.to_owned());
        let artifacts = Artifacts { pictures: Some(folder.to_owned()), export };
        artifacts.prepare().and_then(|()| artifacts.write("run", &self.run))?;
        write_file(&folder.join("run.scenario"), self.run.report.scenario.to_string())?;
        write_file(&folder.join("run.trace"), self.run.report.trace.as_deref().unwrap_or_default())?;
        self.output.iter().try_for_each(|output| write_file(&folder.join("command.log"), output))?;
        let mut logs = self.logs.iter().filter_map(|path| Some((path.file_name()?, std::fs::read(path).ok()?)));
        logs.try_for_each(|(name, log)| write_file(&folder.join(name), log))
    }
}

fn report(record: Record, scenario: &Scenario, has_command: bool, ends: Result<Ends, Verdict>) -> Run {
    let (end_us, figures, notes) = (record.now_us(), record.director.meter.figures(), record.notes());
    let expected = record.director.judge(&figures).or_else(|unmet| fail(director::CHECKER, unmet.place, unmet.story));
    let verdict =
        judge::judge(&record, scenario.knobs.machines(), has_command, ends).and(expected).err().unwrap_or(Verdict::Ok);
    let Record { director, mut timeline, trace, faults, .. } = record;
    (timeline.end_us, timeline.lines) = (end_us, trace.text().lines().map(str::to_owned).collect());
    timeline.faults.iter_mut().for_each(|fault| fault.to_us = fault.to_us.min(end_us));
    if let Verdict::Fail { checker, place, story } = &verdict {
        timeline.verdict = Some(timeline::Verdict::new(checker, place, story));
    }
    let acknowledged = timeline.operations.iter().flat_map(|span| &span.outcome).filter(|outcome| {
        !matches!(
            outcome,
            Outcome::Refused { .. } | Outcome::Unknown { .. } | Outcome::Answer { answer: OpAnswer::Sent, .. }
        )
    });
    let report = Report {
        seed: None,
        knobs: scenario.knobs.clone(),
        trace_hash: trace.hash(),
        trace_lines: trace.lines(),
        simulated_us: end_us,
        events: trace.lines(),
        messages: timeline.messages.len() as u64,
        faults,
        refused: BTreeMap::new(),
        work: BTreeMap::new(),
        acknowledged: acknowledged.count() as u64,
        notes,
        marks: BTreeMap::new(),
        verdict,
        trace_tail: trace.tail(),
        trace: Some(trace.into_text()),
        timeline: Some(timeline),
        scenario: scenario.clone(),
    };
    Run { report, figures, details: director.meter.details.unwrap_or_default() }
}
