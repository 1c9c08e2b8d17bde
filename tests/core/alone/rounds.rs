//! A running member with a damaged store, among peers that come and go. It asks all peers for rows, in order and with
//! the manual's pauses, rewrites its file only when all rows can be read, and restarts only if it is not missed.

use std::sync::Arc;

use lockstep_core::Mutation;
use lockstep_core::member::membership::Member;
use lockstep_core::member::repair::Flags;
use lockstep_core::member::repair::helper::Helper;
use lockstep_core::member::repair::rounds::{Action, Cluster, Outcome, Rounds};
use lockstep_core::member::repair::rows::{Answer, Question};
use lockstep_core::mvcc::read::{Revision, Write};
use lockstep_core::mvcc::{Backend, Options, Row, Store};
use lockstep_core::ports::clock::Instant;
use lockstep_sim::disk::MemDisk;
use lockstep_sim::random::Random;

use crate::members::Members;
use crate::search::{self, Component, Operation, reached};

const OWN: u64 = 1;
/// The values of all rows but the last are packed. That one is in the last page, which only a new store replaces.
const ROWS: usize = 5;

struct Mending {
    own: File,
    /// What a sound, a damaged and an empty peer have. The first row of the damaged one is unreadable.
    theirs: [File; 3],
    members: Members,
    peers: Vec<Peer>,
    leader: u64,
    can_restart: bool,
    rounds: Rounds,
    now_ms: u64,
    /// The rows whose damage the member has met, and has no copy of.
    wanted: Vec<usize>,
    needs_store: bool,
    is_mended: bool,
    connected: Vec<u64>,
    /// The last pause after a round without help, and what is left of it.
    pause_ms: (u64, u64),
    /// The last rewrite, and the pause after it.
    rewrite_ms: (u64, u64),
}

struct File {
    disk: MemDisk,
    store: Store,
    backend: Backend,
    rows: Vec<Row>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Sound,
    Damaged,
    Empty,
    /// It has given this member six stores in a row.
    Exhausted,
    Declines,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    id: u64,
    state: State,
    is_connected: bool,
}

impl Component for Mending {
    const NAME: &str = "rounds";
    const FIXED_SEEDS: u64 = 100;
    const MOST_STEPS: u64 = 40;
    const OPERATIONS: &[Operation<Mending>] = &[
        ("rounds", 8, |mending, random| (0..*random.pick(&[1, 3, 8, 150])).for_each(|_| mending.round(random))),
        ("damage values", 3, Mending::damage_values),
        ("damage the last page", 1, Mending::damage_page),
        ("change a peer", 5, Mending::change_peer),
        ("lose all peers", 2, |mending, _| mending.peers.iter_mut().for_each(|peer| peer.state = State::Declines)),
        ("elect", 1, |mending, random| mending.leader = random.below(3)),
        ("wait", 1, |mending, random| mending.now_ms += random.pick(&[10_000, 3_600_000, 90_000_000])),
    ];
    const DEEP_STATES: &[&str] =
        &["rows fetched", "rewritten", "rewrite waits", "pause ended by a peer", "longest pause", "restarts", "stays"];
    const MUTANTS: &[Mutation] = &[Mutation::MendedRowsNotWritten];

    fn new(random: &mut Random) -> Mending {
        let (voters, learners, can_restart) = (random.between(2, 5), random.below(2), random.permille(900));
        let peers = (2..=voters + learners).map(|id| Peer { id, state: State::Sound, is_connected: true }).collect();
        let theirs = [File::new(ROWS), File::new(ROWS), File::new(0)];
        theirs[1].damage(0);
        theirs[1].meet(0);
        note!("{voters} voters, {learners} learners");
        let (wanted, connected, [needs_store, is_mended], [pause_ms, rewrite_ms]) = Default::default();
        Mending {
            own: File::new(ROWS),
            members: Members::new(voters, learners),
            leader: 2,
            rounds: Rounds::new(can_restart),
            now_ms: 0,
            theirs,
            peers,
            can_restart,
            wanted,
            needs_store,
            is_mended,
            connected,
            pause_ms,
            rewrite_ms,
        }
    }

    fn finish(&mut self, random: &mut Random) {
        self.peers.iter_mut().for_each(|peer| (peer.state, peer.is_connected) = (State::Sound, true));
        (self.leader, self.now_ms) = (2, self.now_ms + 3_600_000);
        (0..100).for_each(|_| self.round(random));
        assert!(self.needs_store || self.own.all_rows() == self.theirs[0].rows && !self.own.store.view().is_mended());
    }
}

impl Mending {
    /// A read meets only one of the damaged values.
    fn damage_values(&mut self, random: &mut Random) {
        if self.wanted.is_empty() && !self.is_mended && !self.needs_store {
            let first = random.below(ROWS as u64 - 2) as usize;
            (first..first + random.between(1, 2) as usize).for_each(|row| self.own.damage(row));
            self.own.meet(first);
            self.wanted = vec![first];
        }
    }

    fn damage_page(&mut self, _: &mut Random) {
        if self.wanted.is_empty() && !self.is_mended && !self.needs_store {
            self.own.damage(ROWS - 1);
            self.own.meet(ROWS - 1);
            self.needs_store = true;
        }
    }

    fn change_peer(&mut self, random: &mut Random) {
        use State::*;
        let at = random.below(self.peers.len() as u64) as usize;
        let peer = &mut self.peers[at];
        match random.permille(500) {
            true => peer.is_connected = !peer.is_connected,
            false => peer.state = *random.pick(&[Sound, Sound, Damaged, Empty, Exhausted, Declines]),
        }
        note!("  {peer:?}");
    }

    fn round(&mut self, random: &mut Random) {
        let (membership, view) = (self.members.membership.clone(), self.own.store.view());
        let cluster = Cluster { member_id: OWN, leader: self.leader, membership: &membership };
        let connected = Vec::from_iter(self.peers.iter().filter(|peer| peer.is_connected).map(|peer| peer.id));
        let (mut action, mut asked) = (self.rounds.begin(Instant(self.now_ms), cluster, &connected, &view), Vec::new());
        let (outcome, pause_ms) = loop {
            match action {
                Action::Ask { peer, question } => {
                    asked.push(peer.id);
                    action = self.rounds.answered(cluster, self.answer(&peer, &question)).1;
                }
                Action::End { outcome, pause_ms } => break (outcome, pause_ms),
            }
        };
        if outcome != Outcome::Waiting && outcome != Outcome::Idle {
            note!("  {} ms: asked {asked:?}: {outcome:?}", self.now_ms);
        }
        if self.needs_store || !self.wanted.is_empty() {
            self.judge_requests(connected, &asked, &outcome, pause_ms);
        } else {
            assert!(asked.is_empty() && pause_ms == if outcome == Outcome::Idle { 500 } else { 0 });
            self.judge_rewrite(&outcome, random);
        }
        self.now_ms += pause_ms;
    }

    fn judge_requests(&mut self, connected: Vec<u64>, asked: &[u64], outcome: &Outcome, pause_ms: u64) {
        let before = std::mem::replace(&mut self.connected, connected);
        if self.connected.iter().any(|id| !before.contains(id)) && std::mem::take(&mut self.pause_ms).1 > 0 {
            reached("pause ended by a peer");
        }
        if self.pause_ms.1 > 0 || self.needs_store && !self.can_restart {
            assert!(asked.is_empty() && *outcome == Outcome::Waiting);
        } else if self.needs_store {
            assert_eq!(asked, self.connected);
            let offers = |peer: &&Peer| peer.is_connected && [State::Sound, State::Empty].contains(&peer.state);
            let voters = Vec::from_iter(self.members.membership.voters().map(|voter| voter.id));
            let sound = self.peers.iter().filter(offers).filter(|peer| voters.contains(&peer.id)).count();
            if 2 * sound > voters.len() && self.leader != OWN {
                assert!(matches!(outcome, Outcome::Restart(_)));
                return self.restart();
            }
            reached("stays");
            assert_eq!(*outcome, Outcome::Indispensable);
        } else {
            let (mut order, mut expected, missing) = (self.peers.clone(), Vec::new(), self.wanted.len());
            order.sort_by_key(|peer| !peer.is_connected);
            for Peer { id, state, .. } in order {
                expected.extend((!self.wanted.is_empty()).then_some(id));
                self.wanted
                    .retain(|row| matches!((state, row), (State::Empty | State::Declines, _) | (State::Damaged, 0)));
            }
            assert_eq!(asked, expected);
            if let fetched @ 1.. = missing - self.wanted.len() {
                (self.is_mended, self.pause_ms) = (true, (0, 0));
                return assert_eq!((outcome, pause_ms), (&Outcome::Progress(fetched), 0));
            }
            assert!(matches!(outcome, Outcome::NoRows(_)));
        }
        if self.pause_ms.1 == 0 {
            self.pause_ms = [(2 * self.pause_ms.0).clamp(250, 30_000); 2].into();
        }
        if self.pause_ms == (30_000, 30_000) {
            reached("longest pause");
        }
        assert_eq!(pause_ms, self.pause_ms.1.min(500));
        self.pause_ms.1 -= pause_ms;
    }

    /// The pause between two rewrites doubles from a second to an hour, and is short again after a day.
    fn judge_rewrite(&mut self, outcome: &Outcome, random: &mut Random) {
        let (view, (last_ms, pause_ms)) = (self.own.store.view(), self.rewrite_ms);
        if self.is_mended {
            self.connected = self.peers.iter().filter(|peer| peer.is_connected).map(|peer| peer.id).collect();
        }
        match outcome {
            Outcome::Progress(0) if self.is_mended => {
                let is_lost = |row: &usize| view.with_row(self.own.rows[*row].revision, |_| ()).is_err();
                self.wanted = (0..ROWS).filter(|_| view.known_damage() > 0).filter(is_lost).collect();
            }
            Outcome::Rewrite => {
                assert!(self.is_mended && self.now_ms >= last_ms + pause_ms && self.own.all_rows() == self.own.rows);
                let next_ms = if self.now_ms > last_ms + 86_400_000 { 0 } else { 2 * pause_ms };
                self.rewrite_ms = (self.now_ms, next_ms.clamp(1_000, 3_600_000));
                if random.permille(600) || self.peers.iter().all(|peer| peer.state == State::Sound) {
                    reached("rewritten");
                    self.own.rewrite();
                    self.is_mended = false;
                    self.round(random);
                }
            }
            Outcome::Idle if self.is_mended && self.now_ms < last_ms + pause_ms => reached("rewrite waits"),
            _ => assert!(*outcome == Outcome::Idle && !self.is_mended, "the file stays damaged"),
        }
    }

    fn restart(&mut self) {
        reached("restarts");
        (self.own, self.rounds) = (File::new(ROWS), Rounds::new(true));
        (self.needs_store, self.connected, self.pause_ms, self.rewrite_ms) = Default::default();
    }

    fn answer(&self, peer: &Member, question: &Question) -> Result<Answer, String> {
        let (helper, now) =
            (Helper::new(peer.id, Flags { auto_repair: true, auto_rejoin: false }), Instant(self.now_ms));
        let own = self.members.membership.member(OWN).expect("it is listed");
        let state = self.peers.iter().find(|it| it.id == peer.id).expect("another member is asked").state;
        (0..if state == State::Exhausted { 6 } else { 5 }).for_each(|_| helper.store_sent(now, own));
        let file = match state {
            State::Sound | State::Exhausted => &self.theirs[0],
            State::Damaged => &self.theirs[1],
            State::Empty => &self.theirs[2],
            State::Declines => return Err("it declines".to_owned()),
        };
        Ok(helper.rows(now, own, question, &file.store.view()))
    }
}

impl File {
    fn new(rows: usize) -> File {
        let (disk, options) = (MemDisk::new(), Options { cache_bytes: 0, ..Options::default() });
        let (mut store, mut backend) = Store::open_lazily(Arc::new(disk.clone()), "db", options).expect("a store");
        store.set_packing(true);
        let mut random = Random::new(0, lockstep_sim::random::Purpose::Workload);
        for row in 0..rows {
            let value = crate::faults::noise(&mut random, if row + 1 < rows { 600 } else { 200 });
            store.write().put(format!("key{row}").into(), value.into(), 0);
        }
        store.set_consistent_index(1, 1);
        store.publish(1);
        let batch = store.seal().expect("the index has moved");
        store.committed(backend.commit(&batch).expect("a commit"));
        let rows = store.publish(1).rows(Revision::default(), usize::MAX).expect("all rows");
        File { disk, store, backend, rows }
    }

    fn damage(&self, row: usize) {
        let (file, part) = (self.disk.contents("db").expect("the file"), &self.rows[row].value[100..132]);
        for (at, _) in file.windows(32).enumerate().filter(|(_, window)| window == &part) {
            self.disk.flip_bit("db", at as u64, 0).expect("the file");
        }
    }

    fn meet(&self, row: usize) {
        let view = self.store.view();
        assert!(view.verify(self.rows[row].revision, 1).damaged > 0 && view.known_damage() == 1);
    }

    fn all_rows(&self) -> Vec<Row> {
        self.store.view().rows(Revision::default(), usize::MAX).expect("all rows")
    }

    fn rewrite(&mut self) {
        self.store.reopened(self.backend.defragment().expect("a rewrite"));
        self.store.publish(1);
    }
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Mending>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Mending>();
}
