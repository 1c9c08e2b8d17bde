//! The server's own node, services and jobs, above the stages of a simulated member.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use lockstep_core::member::apply::{Reply, Response};
use lockstep_core::member::auth::Auth;
use lockstep_core::member::driver::{ConsensusStage, Notice, Stages, ToApply, ToConsensus};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::work;
use lockstep_core::member::jobs::hashes::CompactionHashes;
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::ops::revision_of;
use lockstep_core::member::tenants::Tenants;
use lockstep_core::member::watch::{Feed, Subscriber};
use lockstep_core::mvcc::Size;
use lockstep_core::ports::clock::Instant;
use lockstep_core::tunable::Tunable;
use lockstep_server::environment::Parcel;
use lockstep_server::jobs::compactor::Retention;
use lockstep_server::simulated::{self, Epoch, Jobs, Server};
use tokio::sync::oneshot;

use super::Setup;
use super::connections::Connections;
use super::environment::{Report, Surroundings};
use super::tasks::{Origin, Seat, Tasks, Timers};
use super::watch_facts::WatchFacts;
use crate::facts::Fact;
use crate::knobs::Knobs;
use crate::random::{Purpose, Random};

/// `--max-txn-ops` and `--max-txn-compared-keys`.
pub(crate) const TXN_OPS: Tunable = Tunable::new(128, 6);
pub(crate) const COMPARED_KEYS: Tunable = Tunable::new(100_000, 3);

/// The flags of a server that its stages do not need.
#[derive(Clone, Debug)]
pub(crate) struct Flags {
    heartbeat_ms: u64,
    request_timeout_ms: u64,
    gate_bytes: u64,
    order_seed: u64,
    jobs: Jobs,
}

pub(crate) struct SimServer {
    pub(super) server: Server,
    pub(super) surroundings: Rc<Surroundings>,
    pub(super) tasks: Tasks,
    pub(super) connections: Connections,
    pub(super) lanes: usize,
    /// The secret part of each token that was assigned, by its index.
    tokens: BTreeMap<u64, String>,
    given_up: mpsc::Receiver<String>,
    timers: Timers,
}

/// What the services have in memory, beside the keys.
pub struct Memory {
    /// The applied index.
    pub(crate) index: u64,
    pub(crate) auth: Arc<Auth>,
    /// The secret part and the user of each valid token, by its index.
    pub(crate) tokens: BTreeMap<u64, (String, Arc<str>)>,
    pub(crate) tenants: Arc<Tenants>,
    /// Whether all large deletions are certainly carried out.
    pub(crate) is_swept: bool,
    /// The same for compactions.
    pub(crate) is_compacted: bool,
}

impl Flags {
    pub(crate) fn of(knobs: &Knobs) -> Flags {
        let period = |ms| (ms > 0).then(|| Duration::from_millis(ms));
        let retention = |period| match knobs.auto_compaction_revisions {
            0 => Retention::Periodic(period),
            kept => Retention::Revisions(kept.try_into().unwrap_or(i64::MAX)),
        };
        let jobs = Jobs {
            quota_auto_heal: knobs.quota_auto_heal > 0,
            auto_defrag: knobs.auto_defrag,
            auto_compaction: period(knobs.auto_compaction_ms).map(|it| (retention(it), knobs.auto_compaction_ms)),
            corrupt_check: period(knobs.corrupt_check_ms),
            data_check: period(knobs.corrupt_check_ms).or(period(knobs.data_check_ms)),
            advances_election_ticks: knobs.tick_advance > 0,
        };
        let Knobs { heartbeat_ms, gate_bytes, sizes_seed: order_seed, .. } = *knobs;
        Flags { heartbeat_ms, request_timeout_ms: knobs.server_timeout_ms(), gate_bytes, order_seed, jobs }
    }

    pub(super) fn settings(
        &self,
        setup: &Setup,
        cluster_id: u64,
        first_request_id: u64,
        is_replica: bool,
    ) -> simulated::Settings {
        let compared = Size { keys: COMPARED_KEYS.get_u64(), ..work::Limits::DEFAULT.compared };
        simulated::Settings {
            cluster_id,
            first_request_id,
            heartbeat: Duration::from_millis(self.heartbeat_ms),
            election_ms: setup.raft.election_ticks as u64 * self.heartbeat_ms,
            request_timeout: Duration::from_millis(self.request_timeout_ms),
            lease: setup.lease,
            min_lease_ttl_s: 1,
            quota_bytes: setup.quota_bytes,
            is_replica,
            gate_bytes: (self.gate_bytes > 0).then_some(self.gate_bytes),
            max_txn_ops: TXN_OPS.get(),
            txn_limits: work::Limits { compared, ..work::Limits::DEFAULT },
            early_progress: setup.early_progress.then_some(Duration::from_millis(10)),
        }
    }
}

impl SimServer {
    pub(super) fn start(
        flags: &Flags,
        settings: &simulated::Settings,
        now: Instant,
        stages: &Stages,
        (feed, lanes): (Arc<Feed>, Vec<Subscriber>),
    ) -> SimServer {
        let (mut timers, count) = (Timers::new(), lanes.len());
        let surroundings = Rc::new(Surroundings {
            spawner: Rc::default(),
            now: now.into(),
            has_tenants: false.into(),
            connected: RefCell::default(),
            random: RefCell::new(Random::new(settings.first_request_id, Purpose::Process)),
            watches: RefCell::new(WatchFacts::new(count, &stages.apply.applier().view())),
            reports: RefCell::default(),
            proposals: RefCell::default(),
        });
        let epoch = within(&timers, &surroundings, Epoch::now);
        timers.advance_to(now);
        let server = within(&timers, &surroundings, || Server::new(settings, epoch, stages, feed, lanes));
        let (give_up, given_up) = mpsc::channel();
        let spawn = |lane, task| _ = surroundings.spawner.spawn_at(lane, Origin::Member, task);
        // These have the lowest numbers.
        (1..=count).for_each(|lane| spawn(Some(lane), server.pass_requests(lane)));
        (1..=count).for_each(|lane| spawn(Some(lane), server.serve_watchers(lane)));
        for job in server.jobs(flags.jobs, Arc::new(move |why| drop(give_up.send(why)))) {
            spawn(None, job);
        }
        let mut tasks = Tasks::new(surroundings.spawner.clone(), flags.order_seed);
        tasks.adopt();
        SimServer {
            server,
            surroundings,
            tasks,
            connections: Connections::default(),
            lanes: count,
            tokens: BTreeMap::new(),
            given_up,
            timers,
        }
    }

    pub(super) fn within<T>(&self, work: impl FnOnce(&Server) -> T) -> T {
        within(&self.timers, &self.surroundings, || work(&self.server))
    }

    pub(super) fn set_clock(&mut self, now: Instant) {
        self.surroundings.now.set(now);
        self.timers.advance_to(now);
    }

    /// The numbers of tasks that are due on the threads that serve clients, and on the main runtime.
    pub(super) fn due(&self) -> (usize, usize) {
        let due = self.tasks.due();
        let serving = due.iter().filter(|seat| seat.lane.is_some()).count();
        (serving, due.len() - serving)
    }

    /// Runs the threads that serve clients, or the main runtime. The newest `left` tasks that are due wait for the next
    /// step, except those that pass requests on.
    pub(super) fn step(&mut self, serves: bool, left: usize) {
        let is_chosen = |seat: &Seat| seat.lane.is_some() == serves;
        let due = if left > 0 { self.tasks.due() } else { Vec::new() };
        let may_wait = due.iter().rev().filter(|seat| is_chosen(seat) && seat.task > self.lanes as u64);
        may_wait.take(left).for_each(|seat| self.tasks.spawner.rest(seat.task));
        let SimServer { server, tasks, timers, surroundings, .. } = self;
        let dropped = within(timers, surroundings, || tasks.step(is_chosen, |lane| server.switch_to(lane)));
        let reports = dropped.into_iter().map(Report::Drops).chain(self.given_up.try_iter().map(Report::GivesUp));
        reports.for_each(|report| surroundings.report(report));
    }

    /// What the thread `timers` does. The checkers first get a look at each watch machine.
    pub(super) fn tick(&mut self) {
        let (mut watches, now) = (self.surroundings.watches.borrow_mut(), self.surroundings.now.get());
        for lane in 1..=self.lanes {
            if watches.has_streams(lane - 1) {
                let is_asleep = self.tasks.due().iter().all(|seat| seat.lane != Some(lane));
                self.server.inspect_watchers(lane, |watchers| {
                    let steps = watches.look(lane - 1, now, watchers, is_asleep);
                    steps.into_iter().for_each(|step| self.surroundings.report(Report::Fact(Fact::Watch(step))));
                });
            }
        }
        drop(watches);
        self.within(Server::tick);
    }

    pub(super) fn tell(&mut self, notice: Notice) {
        match &notice {
            Notice::Publish { view, changes } => self.surroundings.watches.borrow_mut().published(view, changes),
            Notice::Tenants(tenants) => self.surroundings.has_tenants.set(!tenants.is_empty()),
            Notice::LoggedIn { prefix, index, .. } => drop(self.tokens.insert(*index, prefix.clone())),
            Notice::Replies(replies) => replies.iter().for_each(|reply| self.note_reply(reply)),
            _ => {}
        }
        self.within(|server| server.tell(notice));
    }

    pub(super) fn end_step_of_consensus(&self, stage: &ConsensusStage, shows_progress: bool) {
        self.within(|server| server.end_step_of_consensus(stage, shows_progress));
    }

    /// Whether the services wait for the answer to this proposal.
    pub(super) fn has_proposed(&self, id: u64) -> bool {
        self.surroundings.proposals.borrow().contains_key(&id)
    }

    pub(super) fn take_messages(&self) -> (Vec<ToConsensus>, Vec<ToApply>) {
        let (mut to_consensus, mut to_apply) = Default::default();
        self.server.take_messages(&mut to_consensus, &mut to_apply);
        (to_consensus, to_apply)
    }

    pub(super) fn compaction_hashes(&self) -> CompactionHashes {
        self.server.compaction_hashes()
    }

    pub(super) fn memory(&self, index: u64, is_swept: bool, is_compacted: bool) -> Memory {
        self.within(|server| {
            let valid = |(index, prefix): (&u64, &String)| {
                Some((*index, (prefix.clone(), server.owner(&format!("{prefix}.{index}"))?)))
            };
            let tokens = self.tokens.iter().filter_map(valid).collect();
            Memory { index, auth: server.auth(), tokens, tenants: server.tenants(), is_swept, is_compacted }
        })
    }

    pub(crate) fn knows_token(&self, token: &str) -> bool {
        self.within(|server| server.owner(token).is_some())
    }

    pub(crate) fn answer_peer(&mut self, asker: u64, question: Parcel, answer: oneshot::Sender<Parcel>) {
        let (answering, surroundings) = (self.server.answer_peer(question), self.surroundings.clone());
        let task = async move { surroundings.report(Report::AnswersPeer { asker, parcel: answering.await, answer }) };
        self.tasks.spawner.spawn_at(None, Origin::Member, Box::pin(task));
        self.tasks.adopt();
    }

    /// Publishes the name and the client URL of this machine.
    pub(crate) fn publish(&mut self, machine: u64, newest: Generation) {
        let surroundings = self.surroundings.clone();
        let reach = Box::new(move |step| surroundings.report(Report::Reaches(step)));
        let start = self.server.start(format!("m{machine}"), vec![format!("http://m{machine}:2379")], newest, reach);
        self.tasks.spawner.spawn_at(None, Origin::Member, start);
        self.tasks.adopt();
    }

    /// The peers with which the transport has streams.
    pub(crate) fn set_connected(&self, peers: Vec<u64>) {
        self.surroundings.connected.replace(peers);
    }

    /// See [`Tasks::hold`].
    pub(crate) fn hold(&mut self, task: u64, is_held: bool) {
        self.tasks.hold(task, is_held);
    }

    pub(crate) fn set_detour(&self, peer: u64, via: Option<u64>) {
        self.server.set_detour(peer, via);
    }

    pub(crate) fn diverts_clients(&self) -> bool {
        self.server.diverts_clients()
    }

    fn note_reply(&self, Reply { id, result }: &Reply) {
        // A proposal that has timed out may be applied all the same.
        let mut proposals = self.surroundings.proposals.borrow_mut();
        let Some(contender) = (if result.is_ok() { proposals.remove(id) } else { proposals.get(id).copied() }) else {
            return;
        };
        self.surroundings
            .report(Report::Settles { id: *id, exceeds_quota: matches!(result, Err(EtcdError::NoSpaceLeft)) });
        let response = result.as_ref().map(|it| if let Response::Deferred(it) = it { it.without_rows() } else { it });
        if let (Some(number), Ok(Response::Txn(txn))) = (contender, response)
            && txn.succeeded
        {
            self.surroundings.report(Report::Fact(Fact::CallCreates { number, revision: revision_of(&txn.header) }));
        }
    }
}

impl Drop for SimServer {
    fn drop(&mut self) {
        within(&self.timers, &self.surroundings, || self.tasks.clear());
    }
}

fn within<T>(timers: &Timers, surroundings: &Rc<Surroundings>, work: impl FnOnce() -> T) -> T {
    let _entered = (timers.enter(), simulated::enter(surroundings.clone()));
    work()
}
