//! A member loses its log again and again, among peers that are stale, silent or without the flag. Its processes and
//! its sponsors stop at any step. It gets back in. It never returns under an ID that has run, and keeps its role,
//! unless no peer that answers knows of that ID or role: the manual names both limits.

use std::collections::BTreeSet;
use std::sync::Arc;

use lockstep_core::Mutation;
use lockstep_core::member::boot::WAL_DIR;
use lockstep_core::member::life_cycle::evidence::Force;
use lockstep_core::member::life_cycle::{self, Start};
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::membership::reconfigure::Change;
use lockstep_core::member::membership::{Member, Membership};
use lockstep_core::member::repair::boot_repair::{Action, BootRepair, Input, Outcome, Setup, Symptom};
use lockstep_core::member::repair::files::{Files, Peers};
use lockstep_core::member::repair::helper::{Declined, Help, Helper, later};
use lockstep_core::member::repair::rejoin::{self, Admission, Applicant, Decision, Heard, Presence, Sponsor, Verdict};
use lockstep_core::member::repair::{Flags, Part};
use lockstep_core::ports::clock::Instant;
use lockstep_core::ports::disk::Disk;
use lockstep_sim::disk::MemDisk;
use lockstep_sim::random::Random;

use crate::members::{Members, url};
use crate::search::{self, Component, Operation, reached};

const CLUSTER: u64 = 7;
const FLAGS: Flags = Flags { auto_repair: true, auto_rejoin: true };
const TEN_MINUTES_MS: u64 = 600_000;

struct Rejoin {
    members: Members,
    peers: Vec<Peer>,
    /// The machine that loses its data is the last one.
    machine: u64,
    files: Files,
    life: Life,
    process: Option<Process>,
    has_quorum: bool,
    /// The peers take the lost member for a running one.
    seems_connected: bool,
    /// An operator has added it as a learner.
    is_lasting: bool,
    have_run: BTreeSet<u64>,
    now_ms: u64,
    nonces: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Life {
    Runs(u64),
    Damaged,
    Empty,
}

struct Process {
    patient: BootRepair,
    input: Input,
    /// In this round: whom it has asked, and whether one of them may help later.
    asked: Vec<String>,
    has_hope: bool,
    has_heard_role: bool,
}

struct Peer {
    id: u64,
    runs: bool,
    has_flag: bool,
    /// What it lists without a linearizable read.
    stale: Option<Membership>,
    helper: Helper,
    /// When all its replacements so far are forgotten.
    clear_ms: u64,
}

impl Component for Rejoin {
    const NAME: &str = "rejoin";
    const FIXED_SEEDS: u64 = 200;
    // The member gave up although it had a place, because its last sponsor lost the flag between two requests.
    const REGRESSIONS: &[u64] = &[2_902_106_081];
    const MOST_STEPS: u64 = 120;
    const OPERATIONS: &[Operation<Rejoin>] = &[
        ("go on", 16, |rejoin, random| (0..random.between(1, 9)).for_each(|_| rejoin.step(100, random))),
        ("lose the data", 10, Rejoin::lose),
        ("restart", 2, |rejoin, _| rejoin.process = None),
        ("change a peer", 4, Rejoin::change_peer),
        ("change the quorum", 1, |rejoin, random| rejoin.has_quorum = random.permille(600)),
        ("change the connection", 1, |rejoin, random| rejoin.seems_connected = random.permille(300)),
        ("promote", 3, Rejoin::promote),
        ("remove", 1, Rejoin::remove),
        ("wait", 1, |rejoin, random| rejoin.now_ms += random.below(2 * TEN_MINUTES_MS)),
        ("start as an initial member", 3, |_, random| survey(random)),
    ];
    const DEEP_STATES: &[&str] = &[
        "third ID",
        "put aside",
        "applicant refused",
        "allowance used up",
        "lasting learner",
        "bootstrap",
        "gives up",
    ];
    const MUTANTS: &[Mutation] = &[
        Mutation::SilenceFounds,
        Mutation::WipedMemberKeepsId,
        Mutation::RemovedMemberRejoins,
        Mutation::TwinReplacesMember,
        Mutation::SponsorWithoutQuorum,
    ];

    fn new(random: &mut Random) -> Rejoin {
        let (machine, is_lasting) = (random.between(3, 4), random.permille(300));
        let peer =
            |id| Peer { id, runs: true, has_flag: true, stale: None, helper: Helper::new(id, FLAGS), clear_ms: 0 };
        Rejoin {
            members: Members::new(machine - u64::from(is_lasting), is_lasting.into()),
            peers: (1..machine).map(peer).collect(),
            files: empty_files(),
            life: Life::Runs(machine),
            process: None,
            has_quorum: true,
            seems_connected: false,
            have_run: BTreeSet::from([machine]),
            now_ms: 0,
            nonces: 0,
            machine,
            is_lasting,
        }
    }

    /// One peer is enough.
    fn finish(&mut self, random: &mut Random) {
        let at = random.below(self.peers.len() as u64) as usize;
        (self.peers[at].runs, self.peers[at].has_flag, self.peers[at].stale) = (true, true, None);
        (self.has_quorum, self.seems_connected, self.now_ms) = (true, false, self.now_ms + TEN_MINUTES_MS);
        (0..40).for_each(|_| self.step(0, random));
        let is_removed = self.life == Life::Damaged && self.listed().is_none();
        assert!(matches!(self.life, Life::Runs(_)) || is_removed, "it does not get back in");
    }
}

impl Rejoin {
    fn lose(&mut self, random: &mut Random) {
        let Life::Runs(id) = self.life else { return };
        (self.files, self.life) = (empty_files(), *random.pick(&[Life::Damaged, Life::Empty]));
        if self.life == Life::Damaged {
            self.files.set_peers(&Peers::of(id, CLUSTER, &self.members.membership)).expect("a sound disk");
        }
        note!("  {id:x}: {:?}", self.life);
    }

    fn change_peer(&mut self, random: &mut Random) {
        let at = random.below(self.peers.len() as u64) as usize;
        let peer = &mut self.peers[at];
        (peer.runs, peer.has_flag) = (random.permille(700), random.permille(700));
        peer.stale = random.permille(300).then(|| self.members.membership.clone());
        note!("  {}: runs {}, flag {}, stale {}", peer.id, peer.runs, peer.has_flag, peer.stale.is_some());
    }

    fn promote(&mut self, _: &mut Random) {
        if let Some(own) = self.listed().filter(|own| self.life == Life::Runs(own.id) && own.is_learner) {
            assert_eq!(rejoin::is_to_be_promoted(CLUSTER, &own), !self.is_lasting);
            if !self.is_lasting {
                self.members.change(&Change::Promote { id: own.id, is_ready: true }).expect("a promotion");
            }
        }
    }

    /// An operator removes the damaged member.
    fn remove(&mut self, _: &mut Random) {
        if let Some(own) = self.listed().filter(|_| self.life == Life::Damaged) {
            self.members.change(&Change::Remove { id: own.id }).expect("a removal");
        }
    }

    fn step(&mut self, failure_permille: u64, random: &mut Random) {
        if matches!(self.life, Life::Runs(_)) {
            return;
        }
        let mut process = self.process.take().unwrap_or_else(|| self.start());
        let action = process.patient.step(Instant(self.now_ms), std::mem::replace(&mut process.input, Input::Due));
        let all_asked = || self.peers.iter().filter(|peer| peer.runs).all(|peer| process.asked.contains(&url(peer.id)));
        match action {
            Action::Pause { pause_ms, .. } => {
                assert!(pause_ms == 250 && (process.asked.is_empty() || process.has_hope), "it waits in vain");
                (process.asked, process.has_hope, self.now_ms) = (Vec::new(), false, self.now_ms + pause_ms);
            }
            Action::Listen(lists) => {
                let heard = Vec::from_iter(lists.iter().map(|urls| self.hear(&urls[0])));
                let is_started = |members: &[Member]| self.among(members).is_some_and(|own| own.is_started());
                let lists_it = |it: &Heard| matches!(it, Heard::Cluster { members, .. } if is_started(members));
                process.has_heard_role |= heard.iter().any(lists_it);
                process.input = Input::Heard(heard);
            }
            Action::Apply { url, applicant } => {
                assert_eq!(applicant.has_files, self.life == Life::Damaged);
                assert!(!process.has_heard_role || applicant.stays_learner == self.is_lasting, "another role");
                let presence = process.patient.presence();
                assert!(presence.founds.is_none() || !process.has_heard_role, "it would bootstrap with others");
                let answer = self.apply(&url, &applicant, presence, failure_permille, random);
                note!("  {url}: {:.70}", format!("{answer:?}"));
                process.has_hope |= !matches!(answer, Err(Declined::Never(_)));
                process.asked.push(url);
                process.input = answer.map_or_else(Input::Declined, Input::Verdict);
            }
            Action::End(Ok(Outcome::PutAside)) => {
                reached("put aside");
                self.life = Life::Empty;
                return self.files.put_aside().expect("a sound disk");
            }
            Action::End(Ok(Outcome::Enter { place, .. })) => return self.enter(&place, random),
            Action::End(Err(_)) if self.life == Life::Damaged && self.listed().is_none() => return,
            Action::End(Err(why)) => {
                reached("gives up");
                return assert!(!process.has_hope && (all_asked() || process.asked.len() == self.peers.len()), "{why}");
            }
            other => panic!("{other:?}"),
        }
        self.process = Some(process);
    }

    fn start(&mut self) -> Process {
        self.nonces += 1;
        let setup = setup(self.machine, self.files.clone(), self.nonces);
        let step = Start::examine(setup.clone(), Force::Off).step();
        assert_eq!(matches!(step, life_cycle::Step::Repair { .. }), self.life == Life::Damaged, "{step:?}");
        let options = lockstep_sim::member::Setup::default().boot_config(1).wal;
        let patient = match self.life {
            Life::Damaged => setup.damaged(Part::Log, Symptom::BootFails, options).expect("the flags cover it"),
            _ => setup.empty(Some(Local { member_id: self.machine, cluster_id: CLUSTER }), None),
        };
        Process { patient, input: Input::Due, asked: Vec::new(), has_hope: false, has_heard_role: false }
    }

    /// The process may end before it has published its attributes.
    fn enter(&mut self, place: &Admission, random: &mut Random) {
        let id = place.member_id;
        note!("  enters as {id:x}");
        // The fault model names this limit: no peer that has answered knows of the earlier start.
        let is_unknown = self.peers.iter().all(|peer| !peer.runs || peer.stale.is_some());
        assert!(
            self.life == Life::Empty && place.cluster_id == CLUSTER && (!self.have_run.contains(&id) || is_unknown)
        );
        let Some(own) = self.listed().filter(|own| own.id == id && !self.have_run.contains(&id)) else { return };
        assert!(own.is_learner && place.members.iter().any(|member| member.id == id));
        let heard = Heard::Cluster { cluster_id: CLUSTER, members: place.members.clone(), history: Default::default() };
        let is_old = |cluster_id, id| {
            rejoin::is_superseded(cluster_id, Default::default(), &Member { id, ..own.clone() }, &heard)
        };
        assert!(is_old(CLUSTER, self.machine) && !is_old(CLUSTER, id) && !is_old(8, self.machine));
        if random.permille(900) {
            self.members.publish(id, self.machine);
            self.have_run.insert(id);
            self.life = Life::Runs(id);
            // Each peer learns of this before the next loss.
            self.peers.iter_mut().for_each(|peer| peer.stale = None);
        }
        (self.have_run.len() > 2).then(|| reached("third ID"));
        self.is_lasting.then(|| reached("lasting learner"));
    }

    fn hear(&self, at: &str) -> Heard {
        let Some(peer) = self.peers.iter().find(|peer| url(peer.id) == at && peer.runs) else { return Heard::Silent };
        let members = peer.stale.as_ref().unwrap_or(&self.members.membership).members().cloned().collect();
        Heard::Cluster { cluster_id: CLUSTER, members, history: Default::default() }
    }

    /// What the server does for an applicant. The sponsor may fail before and after each change.
    fn apply(
        &mut self,
        at: &str,
        applicant: &Applicant,
        presence: Presence,
        failure_permille: u64,
        random: &mut Random,
    ) -> Result<Verdict, Declined> {
        let at = self.peers.iter().position(|peer| url(peer.id) == at).expect("only peers are asked");
        let Peer { id, runs, has_flag, .. } = self.peers[at];
        runs.then_some(()).ok_or_else(|| later("it is down"))?;
        Helper::new(id, Flags { auto_rejoin: has_flag, ..FLAGS }).admit(Help::Rejoin)?;
        let twin = Heard::Applicant(Presence { nonce: presence.nonce + 1, ..presence });
        assert!([twin, Heard::Silent].iter().all(|heard| applicant.check_presence(heard).is_err()));
        applicant.check_presence(&Heard::Applicant(presence)).expect("it is at its URL");
        loop {
            let change = match self.decide(at, applicant) {
                Decision::Say(verdict) => return Ok(verdict),
                Decision::Change(change) => change,
            };
            if random.permille(failure_permille) {
                return Err(later("the change has failed"));
            }
            self.members.change(&change).expect("a valid change");
            let (peer, now_ms) = (&mut self.peers[at], self.now_ms);
            peer.helper.changed(Instant(now_ms), applicant, &change);
            match change {
                Change::Vacate { .. } => peer.clear_ms = peer.clear_ms.max(now_ms) + TEN_MINUTES_MS,
                // A process that has not heard of its role loses it, and no peer then lists that role.
                _ if self.is_lasting == applicant.stays_learner => {}
                _ => {
                    self.is_lasting = applicant.stays_learner;
                    self.peers.iter_mut().for_each(|peer| peer.stale = None);
                }
            }
            if random.permille(failure_permille) {
                return Err(later("the answer is lost"));
            }
        }
    }

    /// Compares the sponsor's decision with the manual, also for an applicant with wrong flags.
    fn decide(&self, at: usize, applicant: &Applicant) -> Decision {
        let (peer, listed, now) = (&self.peers[at], self.listed(), Instant(self.now_ms));
        let seeming = listed.as_ref().filter(|_| self.seems_connected).map(|own| own.id);
        let connected = &Vec::from_iter(self.peers.iter().map(|peer| peer.id).chain(seeming));
        let (local, membership) = (Local { member_id: peer.id, cluster_id: CLUSTER }, &self.members.membership);
        let sponsor = Sponsor {
            local,
            has_quorum: self.has_quorum,
            token: "t",
            membership,
            connected,
            max_learners: 1,
            unsound: &[],
            store_bytes: 0,
        };
        let decide = |applicant: &Applicant| peer.helper.sponsor(now, &sponsor, applicant);
        let kind = |applicant: &Applicant| match decide(applicant) {
            Decision::Say(Verdict::Wait(_)) => "wait",
            Decision::Say(Verdict::Refused(_)) => "refuse",
            Decision::Say(Verdict::PutAside) => "aside",
            Decision::Say(Verdict::Enter(_)) => "enter",
            Decision::Change(Change::Vacate { id }) if listed.as_ref().is_some_and(|own| own.id == id) => "remove",
            Decision::Change(Change::Add { member, max_learners: Some(1) }) if member.is_learner => "add",
            other => panic!("{other:?}"),
        };
        let is_used_up = peer.clear_ms > self.now_ms + 5 * TEN_MINUTES_MS;
        let expected = match &listed {
            _ if !self.has_quorum || seeming.is_some() => "wait",
            None if applicant.has_files => "refuse",
            None => "add",
            Some(own) if !applicant.has_files && !self.have_run.contains(&own.id) => "enter",
            Some(_) if is_used_up => {
                reached("allowance used up");
                "wait"
            }
            Some(_) if applicant.has_files => "aside",
            Some(_) => "remove",
        };
        let (own, token) = (|| applicant.clone(), Some("other".to_owned()));
        assert_eq!(kind(applicant), expected, "{applicant:?}");
        assert_eq!(kind(&Applicant { cluster_id: CLUSTER, token: token.clone(), ..own() }), expected);
        assert_eq!(kind(&Applicant { cluster_id: 8, ..own() }), if self.has_quorum { "refuse" } else { "wait" });
        for wrong in [
            Applicant { cluster_id: 0, token, ..own() },
            Applicant { name: "m1".to_owned(), ..own() },
            Applicant { peer_urls: vec![url(9), url(1)], ..own() },
            Applicant { name: format!("m{}", peer.id), peer_urls: vec![url(peer.id)], ..own() },
        ] {
            assert_eq!(kind(&wrong), "wait", "{wrong:?}");
        }
        decide(applicant)
    }

    fn listed(&self) -> Option<Member> {
        self.among(self.members.membership.members()).cloned()
    }

    fn among<'a>(&self, members: impl IntoIterator<Item = &'a Member>) -> Option<&'a Member> {
        members.into_iter().find(|member| member.peer_urls == [url(self.machine)])
    }
}

/// What an empty initial member concludes from the other members in its flags, or from a caller.
fn survey(random: &mut Random) {
    let (mut setup, is_called) = (setup(3, empty_files(), 1), random.permille(200));
    setup.others.truncate(if is_called { 0 } else { random.below(3) as usize });
    let (mut patient, mut now) = (setup.empty(Some(Local { member_id: 3, cluster_id: CLUSTER }), None), Instant(5_000));
    is_called.then(|| patient.called_by(CLUSTER, &url(1)));
    let lists = loop {
        match patient.step(now, Input::Due) {
            Action::Listen(lists) => break lists,
            Action::Pause { pause_ms, .. } => now.0 += pause_ms,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(
        (lists.len(), now.0),
        (setup.others.len() + usize::from(is_called), if lists.is_empty() { 8_000 } else { 5_000 })
    );
    let all = ["new", "new", "new", "other flags", "damaged", "silent", "unstarted", "unstarted", "started", "foreign"];
    let kinds = Vec::from_iter(lists.iter().map(|_| *random.pick(&all)));
    let own = |has_run: bool| Member {
        id: 3,
        peer_urls: vec![url(3)],
        client_urls: Vec::from_iter(has_run.then(String::new)),
        ..Member::default()
    };
    let heard = kinds.iter().map(|kind| match *kind {
        "new" | "other flags" | "damaged" => Heard::Applicant(Presence {
            nonce: 0,
            founds: (*kind != "damaged").then_some(CLUSTER + u64::from(*kind != "new")),
            has_data: *kind == "damaged",
        }),
        "silent" => Heard::Silent,
        _ => Heard::Cluster {
            history: Default::default(),
            cluster_id: CLUSTER + u64::from(*kind == "foreign"),
            members: vec![own(*kind != "unstarted"), Member { id: 1, peer_urls: vec![url(1)], ..Member::default() }],
        },
    });
    let has = |some: &[&str]| kinds.iter().any(|kind| some.contains(kind));
    match patient.step(Instant(now.0 + 500), Input::Heard(heard.collect())) {
        Action::End(Ok(Outcome::Bootstrap)) if kinds.iter().all(|kind| *kind == "new") => reached("bootstrap"),
        action if has(&["foreign"]) == has(&["unstarted", "started"]) => {
            assert!(
                matches!(action, Action::Pause { .. }) && kinds.iter().any(|kind| *kind != "new"),
                "{kinds:?}: {action:?}"
            );
        }
        action if has(&["damaged", "silent", "started", "foreign"]) => {
            assert!(matches!(action, Action::Apply { .. }), "{kinds:?}: {action:?}");
        }
        action => assert!(
            matches!(action, Action::End(Ok(Outcome::Enter { is_replaced: false, is_initial: true, .. }))),
            "{kinds:?}: {action:?}"
        ),
    }
}

fn setup(machine: u64, files: Files, nonce: u64) -> Setup {
    let (name, peer_urls, token) = (format!("m{machine}"), vec![url(machine)], Some("t".to_owned()));
    let others = (1..machine).map(|id| (format!("m{id}"), vec![url(id)])).collect();
    Setup {
        flags: FLAGS,
        files,
        applicant: Applicant { name, peer_urls, token, nonce, ..Applicant::default() },
        others,
    }
}

fn empty_files() -> Files {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    disk.create_dir_all(WAL_DIR).expect("a sound disk");
    Files { wal_disk: disk.clone(), disk, wal_dir: WAL_DIR.to_owned() }
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Rejoin>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Rejoin>();
}
