//! A process until its boot: carries out the steps of the core's [`Start`].

use std::io::Cursor;
use std::sync::Arc;

use lockstep_core::member::life_cycle::callers::LISTEN_MS;
use lockstep_core::member::life_cycle::evidence::{self, Force};
use lockstep_core::member::life_cycle::{LogEnd, Reply, Seat, Start, Step};
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::border::{Border, Claim};
use lockstep_core::member::membership::guard::{ForeignCluster, Guard, Local, judge};
use lockstep_core::member::nonce::Nonce;
use lockstep_core::member::raft::Status;
use lockstep_core::member::repair::Obstacle;
use lockstep_core::member::repair::boot_repair::{Action, BootRepair, Delay, Input, Outcome, Setup};
use lockstep_core::member::repair::helper::{Declined, Help, Helper, later};
use lockstep_core::member::repair::rejoin::{Admission, Applicant, Heard};
use lockstep_core::member::repair::{Flags, store};
use lockstep_core::member::{boot, bump};
use lockstep_core::ports::dice::SeededDice;
use lockstep_core::sometimes;
use lockstep_core::wal::Wal;

use super::Fleet;
use super::host::{Host, Process, Running, TOKEN, Waiting, home, initial, machine_at};
use super::jobs::Jobs;
use super::ledger::Past;
use crate::fault::change::peer_url;
use crate::limits::Circumstance;
use crate::member::{self, SimMember};

impl Fleet {
    pub(super) fn flags(&self) -> Flags {
        Flags { auto_repair: self.knobs.auto_repair > 0, auto_rejoin: self.knobs.auto_rejoin > 0 }
    }

    pub(super) fn start(&mut self, at: u64) {
        self.try_start(at).unwrap_or_else(|why| self.exit(at, &why));
    }

    pub(super) fn step_patient(&mut self, at: u64) {
        let now = self.now;
        let knows_replicas = at <= self.knobs.members;
        let replicas = self.hosts.iter().filter(|(other, host)| knows_replicas && **other != at && host.is_replica);
        let (urls, heard): (Vec<_>, Vec<_>) = replicas.map(|(it, _)| (peer_url(*it), self.listen(at, *it))).unzip();
        let Process::Waiting(waiting) = &mut self.host(at).process else { return };
        if matches!(waiting.input, Input::Due) && waiting.patient.may_bootstrap() {
            waiting.patient.hear_replicas(&urls, &heard);
        }
        let action = waiting.patient.step(now, std::mem::replace(&mut waiting.input, Input::Due));
        let (local, helper) = (waiting.patient.local(), waiting.helper.clone());
        match action {
            Action::Pause { pause_ms, why } => {
                if let Delay::Peers(reason) | Delay::Transfer { reason, .. } = why {
                    self.report(at, format!("waits: {reason}"));
                }
                self.host(at).due = self.after(pause_ms);
            }
            Action::Listen(peers) => {
                let listen = |urls: &Vec<String>| {
                    let mut heard = urls.iter().map(|url| self.listen(at, machine_at(url)));
                    heard.find(|heard| *heard != Heard::Silent).unwrap_or(Heard::Silent)
                };
                self.answer_patient(at, at, Input::Heard(peers.iter().map(listen).collect()));
            }
            Action::Fetch { url, question } => {
                let given = self.give_store(machine_at(&url), at, local.expect("it keeps its log"), &question);
                self.answer_patient(at, machine_at(&url), given.unwrap_or_else(Input::Declined));
            }
            Action::Apply { url, applicant } => {
                let volume = &self.hosts[&at].volume;
                let taken_bytes = volume.disk.used() + self.knobs.segment_bytes;
                let free_bytes = volume.capacity_bytes.map(|bytes| bytes.saturating_sub(taken_bytes));
                self.answer_patient(at, at, Input::Declined(later("it does not answer, or is busy")));
                self.knock(at, 0, false, machine_at(&url));
                if self.hear_applicant(machine_at(&url), at, Applicant { free_bytes, ..applicant }).is_some() {
                    self.host(at).due = self.after(Help::Rejoin.limit_ms());
                }
            }
            Action::End(outcome) => {
                if let Process::Waiting(mut ended) = std::mem::replace(&mut self.host(at).process, Process::Down) {
                    let _ = ended.start.end_repair();
                }
                outcome.and_then(|outcome| self.finish(at, outcome, &helper)).unwrap_or_else(|why| self.exit(at, &why));
            }
        }
    }

    pub(super) fn answer_patient(&mut self, at: u64, by: u64, input: Input) {
        let (helper, now) = (self.hosts[&by].volume.truth.past.clone(), self.now);
        let host = self.host(at);
        if let Process::Waiting(waiting) = &mut host.process {
            (waiting.input, waiting.helper, host.due) = (input, helper, now);
        }
    }

    fn try_start(&mut self, at: u64) -> Result<(), String> {
        self.objection_to_force(at);
        let start = self.examine(at);
        start.note_flags();
        let host = self.host(at);
        host.volume.truth.has_spent_force &= host.forces || host.order.is_some();
        self.follow(at, start)
    }

    /// Also asks the peers about a force, which takes no time here.
    fn examine(&self, at: u64) -> Start {
        let force = match &self.hosts[&at] {
            host if host.order.is_some() => Force::Ordered,
            host if host.forces => Force::Flag,
            _ => Force::Off,
        };
        let mut start = Start::examine(self.repair_setup(at, 0), force);
        if let Step::Survey { urls, .. } = start.step() {
            self.survey(at, &mut start, &urls);
        }
        start
    }

    fn follow(&mut self, at: u64, mut start: Start) -> Result<(), String> {
        loop {
            match start.step() {
                Step::Tidy => {
                    if start.evidence().entry == evidence::Entry::Gone {
                        let is_shared = self.hosts.iter().any(|it| *it.0 != at && it.1.volume.truth.is_rolled_back);
                        self.judge(at, |ledger, truth| ledger.forgets_old_copy(truth, is_shared));
                    }
                    start.tidy().map_err(|error| error.to_string())?;
                }
                Step::Survey { urls, .. } => self.survey(at, &mut start, &urls),
                // The supervisor's restarts stand for the pauses.
                Step::Compare { wait: Some(why), .. } | Step::Refuse(why) => return Err(why),
                Step::Compare { urls, .. } => {
                    let replies = Vec::from_iter(urls.iter().map(|url| self.log_end(at, machine_at(url))));
                    start.hear_ends(LogEnd::of_files(&self.hosts[&at].files()), &replies);
                }
                Step::Repair { part, symptom, reason } => {
                    self.say(at, format_args!("asks for a repair: {reason}"));
                    let patient = self.patient_setup(at).damaged(part, symptom, self.setup.boot_config(1).wal);
                    return patient.map(|patient| self.wait(at, patient, start)).map_err(|error| error.to_string());
                }
                Step::Join { owner } => return self.identify(at, owner, start),
                Step::Boot { .. } => return self.boot(at, None, start),
                Step::Run { .. } => return Ok(()),
                Step::StayOut => return Err("a recovery has left it out".to_owned()),
            }
        }
    }

    pub(super) fn log_end(&self, from: u64, to: u64) -> Reply {
        let host = &self.hosts[&to];
        match &host.process {
            _ if !self.are_linked(from, to) => Reply::Silent,
            Process::Running(peer) => {
                let status = peer.status();
                Reply::End(LogEnd { history: peer.claim(0).history, term: status.term, index: status.last_index })
            }
            Process::Waiting(peer) if peer.patient.kind() == Obstacle::OldCopy => {
                LogEnd::of_files(&host.files()).map_or(Reply::CannotTell, Reply::End)
            }
            Process::Waiting(_) => Reply::CannotTell,
            Process::Down if host.is_enabled && matches!(self.examine(to).step(), Step::Compare { .. }) => {
                LogEnd::of_files(&host.files()).map_or(Reply::CannotTell, Reply::End)
            }
            Process::Down => Reply::Silent,
        }
    }

    /// `owner` is that of an empty log.
    fn identify(&mut self, at: u64, owner: Option<u64>, start: Start) -> Result<(), String> {
        let host = &self.hosts[&at];
        sometimes!(!host.joins && self.witness(at).is_some(), "judged: fleet's empty member is beside data");
        if self.flags().auto_rejoin {
            let initial = (!host.joins).then(|| initial(at, &host.named).0);
            let patient = self.patient_setup(at).empty(initial, owner);
            self.wait(at, patient, start);
            return Ok(());
        }
        // Without any data in the fleet, listening would only shift the start of each run.
        if !host.joins && host.callers.is_none() && self.hosts.keys().any(|other| self.has_data(*other)) {
            // Members dial once a tick here, and not ten times a second.
            let due = self.after(LISTEN_MS.max(2 * self.knobs.heartbeat_ms));
            let host = self.host(at);
            (host.callers, host.due) = (Some(Vec::new()), due);
            return Ok(());
        }
        if !host.joins {
            return self.bootstrap(at);
        }
        let seat = host.named.iter().find_map(|peer| {
            let Heard::Cluster { cluster_id, members, .. } = self.listen(at, *peer) else { return None };
            let member_id = members.iter().find(|member| home(member) == at)?.id;
            Some(Seat::listed(Local { member_id, cluster_id }, members))
        });
        self.join(at, seat.ok_or("no peer lists it")?)
    }

    fn bootstrap(&mut self, at: u64) -> Result<(), String> {
        let (local, members) = initial(at, &self.hosts[&at].named);
        self.ask_peers(at, local, &members, ForeignCluster::Tolerate { token: TOKEN })?;
        self.host(at).callers.take().iter().flatten().try_for_each(|caller| caller.admits(local, &members))?;
        let heard = Vec::from_iter(members.iter().map(|peer| self.listen(at, home(peer))));
        self.host(at).volume.truth.witness = self.witness(at);
        self.join(at, Seat::initial(local, members, &heard))
    }

    fn ask_peers(&self, at: u64, local: Local, peers: &[Member], foreign: ForeignCluster) -> Result<(), String> {
        peers.iter().try_for_each(|peer| judge(local, peer, &self.members_at(at, home(peer)), foreign).map(drop))
    }

    fn finish(&mut self, at: u64, outcome: Outcome, helper: &Past) -> Result<(), String> {
        let host = &self.hosts[&at];
        match outcome {
            Outcome::Bootstrap | Outcome::Enter { is_initial: true, .. } => self.bootstrap(at),
            Outcome::Postponed => self.try_start(at),
            Outcome::Enter { place: Admission { member_id, cluster_id, members }, .. } => {
                self.join(at, Seat::listed(Local { member_id, cluster_id }, members))
            }
            Outcome::Fetched { url, .. } => {
                self.say(at, format_args!("has fetched the store of {url}"));
                self.judge(at, |ledger, truth| ledger.fetches(truth, helper));
                self.try_start(at)
            }
            Outcome::PutAside | Outcome::Discard => {
                let (files, keeps) = (host.files(), outcome == Outcome::PutAside);
                self.say(at, if keeps { "puts its files aside" } else { "deletes its files" });
                let elsewhere = self.readable(|other| other != at);
                self.judge(at, |ledger, truth| ledger.gives_up(truth, helper, &elsewhere));
                let volume = &mut self.host(at).volume;
                volume.truth.is_crowded = keeps && volume.capacity_bytes.is_some();
                if keeps { files.put_aside() } else { files.discard() }.map_err(|error| error.to_string())?;
                self.try_start(at)
            }
        }
    }

    fn join(&mut self, at: u64, seat: Seat) -> Result<(), String> {
        self.boot(at, Some(seat), self.examine(at))
    }

    fn boot(&mut self, at: u64, seat: Option<Seat>, mut start: Start) -> Result<(), String> {
        let (files, forces) = (self.hosts[&at].files(), start.evidence().forces() && seat.is_none());
        let owner = Wal::owner(&*files.wal_disk, &files.wal_dir).ok();
        let (member_id, cluster_id) = owner.as_ref().map_or((0, 0), |owner| (owner.member_id, owner.cluster_id));
        let local = seat.as_ref().map_or(Local { member_id, cluster_id }, |seat| seat.local);
        let ask = |fleet: &Fleet, booted: Option<&Status>| {
            let asked = seat.as_ref().map_or(&[][..], |seat| seat.to_ask(owner.map(|it| it.member_id), booted));
            fleet.ask_peers(at, local, asked, ForeignCluster::Refuse)
        };
        ask(self, None)?;
        let mut setup = member::Setup { joins: true, nonce: Nonce(self.random.below(u64::MAX)), ..self.setup.clone() };
        (setup.raft.dice, setup.forces_new_cluster) = (Arc::new(SeededDice::new(setup.nonce.0)), forces);
        let (wal_dir, usual) = (files.wal_dir.clone(), setup.boot_config(local.member_id));
        let mut config = boot::Config { cluster_id: local.cluster_id, joins: false, wal_dir, ..usual };
        if let Some(seat) = &seat {
            config = seat.configure(config);
        }
        let joins = config.joins;
        let mut member = SimMember::new(local.member_id, setup).with_failover(&self.knobs);
        member.is_previous = self.knobs.previous_member == at;
        member.replace_disk(self.hosts[&at].volume.disk.clone());
        member.set_clock(self.now);
        member.has_replica_flag = self.hosts[&at].is_replica;
        if let Some(amount) = self.hosts[&at].order.filter(|amount| *amount > 0)
            && let Ok(booted) = boot::boot(files.disk.clone(), files.wal_disk.clone(), &config)
        {
            bump::raise_revision(booted, amount).expect("its disk works");
        }
        // As in the server, the clock keeps a disk that was rolled back from repeating a boot epoch.
        let events = match member.boot_with(&config, self.unix_ms() / 1_000) {
            Ok(events) => events,
            Err(error) => {
                start.failed(&error);
                return self.follow(at, start);
            }
        };
        if self.hosts[&at].volume.truth.original.is_some() {
            return self.stop_clone(at, member, start);
        }
        if let Some(place) = self.objection_to_force(at).filter(|_| forces) {
            self.judge(at, |ledger, _| ledger.object(place, "is forced into a cluster of its own"));
        }
        let status = member.status().expect("it has booted");
        let has_force_flag = self.hosts[&at].forces;
        let (log, membership) = member.log_reader().zip(member.membership()).expect("it has booted");
        let applied = member.view().expect("it has booted").applied_index();
        let border = Border::new(files.clone()).with_log(&log, applied, membership);
        self.host(at).process = Process::Running(Box::new(Running {
            member,
            local,
            joins,
            has_force_flag,
            guard: Guard::new(local, &status, joins),
            guard_wakes: None,
            border,
            published: None,
            helper: Helper::new(local.member_id, self.flags()),
            hearing: None,
            streams: Default::default(),
            publications: Some(Default::default()),
            jobs: Jobs::new(self.now, &status),
            is_left_out: false,
            leader: Past::Empty,
            history: None,
            skips: Vec::new(),
            ticks: 0,
        }));
        ask(self, Some(&status))?;
        self.report(at, format!("starts as {:x} of cluster {:x}", local.member_id, local.cluster_id));
        self.homes.insert(local.member_id, at);
        self.host(at).steady_since = self.now;
        self.judge(at, |ledger, truth| ledger.boots(truth, local.member_id, forces));
        self.happened(at, events);
        start.booted().map_err(|error| error.to_string())
    }

    /// A clone that cannot ask its original would run under its ID, which is a known problem. The operator stops it.
    fn stop_clone(&mut self, at: u64, mut member: SimMember, mut start: Start) -> Result<(), String> {
        let (id, membership) = (member.id(), member.membership().expect("it has booted").clone());
        member.kill();
        start.booted().map_err(|error| error.to_string())?;
        let history = self.hosts[&at].files().history().unwrap_or(membership.history());
        let listed_by = |original: &Member| {
            let peer = self.reach(at, home(original)).filter(|peer| peer.local.member_id == id)?;
            (!peer.claim(0).history.differs(history)).then(|| Vec::from_iter(peer.membership().members().cloned()))
        };
        if let Some((original, known)) = start.original(id, &membership).and_then(|it| Some((it, listed_by(it)?))) {
            start.hear_original(original, &known, &membership);
        }
        let Host { volume, forces, .. } = &self.hosts[&at];
        let is_original = |by: u64| {
            let runs = self.reach(at, by).is_some_and(|peer| peer.local.member_id == id);
            runs && self.hosts[&by].volume.truth.past == volume.truth.past
        };
        let is_listed = membership.member(id).is_some() && membership.members().count() > 1;
        let is_judged = !forces && is_listed && volume.truth.original.is_some_and(is_original);
        sometimes!(is_judged, "judged: fleet's clone is beside its original");
        if !matches!(start.step(), Step::Run { .. }) {
            return self.follow(at, start);
        }
        let circumstance = (!is_judged).then_some(Circumstance::OriginalIsSilent);
        self.judge(at, |ledger, _| ledger.object_in(circumstance, "a clone runs", "starts beside its original"));
        self.host(at).is_enabled = false;
        Err("the operator stops this clone".to_owned())
    }

    fn give_store(&mut self, by: u64, to: u64, local: Local, question: &store::Question) -> Result<Input, Declined> {
        self.knock(to, local.cluster_id, false, by);
        let peer = self.reach(to, by).ok_or_else(|| later("it does not answer"))?;
        let from = (local.cluster_id == peer.local.cluster_id).then_some(local.member_id);
        if from.is_some_and(|id| peer.claim(id).is_stranger_to(&Claim::of_files(&self.hosts[&to].files()))) {
            return Err(later("it belongs to another history"));
        }
        let (recipient, mut body) = (peer.helper.recipient(from, peer.membership(), &[])?, Vec::new());
        let gift = peer.helper.store(self.now, &recipient, question, peer.view(), &peer.status())?;
        gift.write(&mut body).map_err(later)?;
        Ok(Input::Store(Box::new(Cursor::new(body))))
    }

    fn wait(&mut self, at: u64, patient: BootRepair, start: Start) {
        let waiting = Waiting { patient, start, input: Input::Due, helper: Past::Empty };
        self.host(at).process = Process::Waiting(Box::new(waiting));
    }

    fn patient_setup(&mut self, at: u64) -> Setup {
        let nonce = self.random.below(u64::MAX);
        self.repair_setup(at, nonce)
    }

    fn repair_setup(&self, at: u64, nonce: u64) -> Setup {
        let (host, named) = (&self.hosts[&at], |at: &u64| (format!("m{at}"), vec![peer_url(*at)]));
        let ((name, peer_urls), token) = (named(&at), (!host.joins).then(|| TOKEN.to_owned()));
        let applicant =
            Applicant { name, peer_urls, token, nonce, is_replica: host.is_replica, ..Applicant::default() };
        let others = host.named.iter().filter(|other| **other != at).map(named).collect();
        Setup { flags: self.flags(), files: host.files(), applicant, others }
    }
}
