//! A member replaces its damaged store by a peer's, or puts its files aside, and the power fails at any step. It keeps
//! its vote and each entry that it may have acknowledged, and never runs a fetched store in an older term.

use std::sync::Arc;

use lockstep_core::Mutation;
use lockstep_core::member::boot::{self, STORE_PATH, WAL_DIR};
use lockstep_core::member::membership::reconfigure::Change;
use lockstep_core::member::membership::{Member, Membership};
use lockstep_core::member::raft::Status;
use lockstep_core::member::repair::Part;
use lockstep_core::member::repair::files::{Damage, Files, Peers};
use lockstep_core::member::repair::store::{Fetcher, Question};
use lockstep_core::mvcc::read::Write;
use lockstep_core::mvcc::{Backend, Options, Store};
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::{Recovered, Wal};
use lockstep_proto::raftpb::{Entry, HardState};
use lockstep_sim::disk::MemDisk;
use lockstep_sim::member::Setup;
use lockstep_sim::random::Random;

use crate::faults::{self, noise};
use crate::mvcc_model::{Model, Step};
use crate::search::{self, Component, Operation, reached};
use crate::store_checks::{self as check, key};

struct Fetch {
    /// The terms of the committed entries. They are even, and those of deposed leaders are odd.
    committed: Vec<u64>,
    term: u64,
    peer: Store,
    _backend: Backend,
    model: Model,
    disk: MemDisk,
    config: boot::Config,
    /// The terms of the member's entries, released or not.
    log: Vec<u64>,
    state: HardState,
}

impl Component for Fetch {
    const NAME: &str = "fetch";
    const FIXED_SEEDS: u64 = 150;
    const MOST_STEPS: u64 = 16;
    const OPERATIONS: &[Operation<Fetch>] = &[
        ("commit in the cluster", 4, Fetch::commit),
        ("replicate", 4, Fetch::replicate),
        ("append for a deposed leader", 2, Fetch::diverge),
        ("release", 2, |fetch, _| fetch.wal().0.release_below(fetch.state.commit()).expect("a release")),
        ("fetch", 3, Fetch::fetch),
        ("put a copy aside", 1, Fetch::put_aside),
    ];
    const DEEP_STATES: &[&str] = &[
        "log kept",
        "log restarted",
        "old store refused",
        "store damaged again",
        "transfer of a store resumed",
        "boot put a received snapshot in place",
        "putting aside resumed",
    ];
    const MUTANTS: &[Mutation] = &[
        Mutation::FetchedStoreKeepsTerm,
        Mutation::FetchedStoreCutsLog,
        Mutation::InstalledBeforeLog,
        Mutation::StoreReplacedInPlace,
    ];

    fn new(random: &mut Random) -> Fetch {
        let (mut peer, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Options::default()).expect("a store");
        let mut membership = Membership::default();
        for id in 1..=3 {
            let member = Member { id, peer_urls: vec![format!("http://m{id}:2380")], ..Member::default() };
            let change = Change::Add { member, max_learners: None }.to_conf_change();
            membership.apply_conf_change(&mut peer, &change).expect("a valid change");
        }
        let mut fetch = Fetch {
            committed: Vec::new(),
            term: 2,
            peer,
            _backend,
            model: Model::default(),
            disk: MemDisk::new(),
            config: Setup { joins: true, segment_bytes: 1_024, ..Setup::default() }.boot_config(1),
            log: Vec::new(),
            state: HardState::default(),
        };
        fetch.boot().expect("a new member");
        fetch.commit(random);
        fetch
    }

    fn finish(&mut self, random: &mut Random) {
        self.fetch(random);
    }
}

impl Fetch {
    /// The peer may lag in applying the entries.
    fn commit(&mut self, random: &mut Random) {
        self.committed.extend((0..random.between(1, 6)).map(|_| self.term));
        self.term += 2 * random.below(2);
        let applied = self.peer.consistent_index();
        for index in applied + 1..=random.between(applied + 1, self.committed.len() as u64) {
            let (key, value) = (key(random), noise(random, 100 + 300 * (index % 3)));
            self.peer.write().put(key.clone().into(), value.clone().into(), 0);
            self.model.txn(&[Step::Put { key, value, lease: 0 }]);
            self.peer.set_consistent_index(index, self.committed[index as usize - 1]);
            self.peer.publish(index);
        }
        note!("  {:?}, applied {}, term {}", self.committed, self.peer.consistent_index(), self.term);
    }

    fn replicate(&mut self, random: &mut Random) {
        let common = self.log.iter().zip(&self.committed).take_while(|(own, other)| own == other).count();
        for at in common..self.committed.len().saturating_sub(random.below(3) as usize) {
            self.log.truncate(at);
            self.state.commit = Some(self.state.commit().max(at as u64 + random.below(2)));
            self.append(self.committed[at]);
        }
    }

    fn diverge(&mut self, random: &mut Random) {
        (0..random.between(1, 6)).for_each(|_| self.append(self.log.last().map_or(1, |term| term | 1)));
    }

    fn append(&mut self, term: u64) {
        self.log.push(term);
        (self.state.term, self.state.vote) = (Some(self.state.term().max(term)), Some(2));
        let (index, data) = (Some(self.log.len() as u64), Some(vec![0; 300].into()));
        let (mut wal, entry) = (self.wal().0, Entry { r#type: None, term: Some(term), index, data });
        wal.append(Some(&self.state), &[entry]).and_then(|()| wal.sync()).expect("the disk works");
    }

    fn fetch(&mut self, random: &mut Random) {
        let (damaged, keeps_old, before) = (noise(random, 5_000), random.permille(700), self.wal().1);
        note!("  log {:?} from {}, {:?}", self.log, before.first_index, self.state);
        self.disk.plant(STORE_PATH, &damaged).expect("a file");
        let mut fetcher = self.fetcher(&self.disk);
        let index = self.peer.consistent_index();
        if boot::check_log_continues(before.first_index, u64::MAX, before.snapshot, index).is_err() {
            let unasked = self.body(Question::default()).expect("a store");
            assert!(self.body(fetcher.question()).is_none() && fetcher.receive(&mut &unasked[..], true).is_err());
            assert!(self.disk.contents(STORE_PATH).expect("it stays") == damaged);
            return reached("old store refused");
        }
        while random.permille(300) {
            let mut body = self.body(fetcher.question()).expect("a store");
            match random.permille(300) {
                true => body[random.below(28) as usize] ^= 1,
                false => body.truncate(random.below(body.len() as u64) as usize),
            }
            assert!(fetcher.receive(&mut &body[..], keeps_old).is_err(), "a broken transfer is accepted");
            self.commit(random);
        }
        let body = self.body(fetcher.question()).expect("a store");
        if random.permille(700) {
            // The last operations change the log and the names.
            let back = if random.permille(700) { random.below(8) } else { random.below(40) };
            self.disk.crash_after(self.operations(keeps_old).saturating_sub(back));
        }
        let received = fetcher.receive(&mut &body[..], keeps_old);
        note!("  {received:?}");
        assert!(received.as_ref().map_or(self.disk.crashed(), |index| *index == self.peer.consistent_index()));
        self.disk.power_off();
        drop(fetcher);
        faults::cut_power(&self.disk, random);
        let has_store = self.recover(&before, random);
        assert!(has_store || received.is_err(), "the received store is gone");
        if received.is_ok() && keeps_old {
            assert!(self.disk.contents("damaged/member/snap/db").expect("the old store") == damaged);
        }
    }

    /// Returns whether the member has the peer's store.
    fn recover(&mut self, before: &Recovered, random: &mut Random) -> bool {
        let index = self.peer.consistent_index() as usize;
        let has_store = match self.boot() {
            // The old store is aside, and the log is complete.
            Ok(booted) if booted.applier.view().consistent_index() == 0 => false,
            Ok(booted) => {
                check::view(&booted.applier.view(), &self.model, random).expect("a sound store");
                true
            }
            Err(error) => {
                assert_eq!(Part::of(&error), Some(Part::Store), "{error}");
                reached("store damaged again");
                false
            }
        };
        let (found, mut first) = (self.wal().1, before.first_index);
        if self.term > self.state.term() && (has_store || found.hard_state.term() == self.term) {
            (self.state.term, self.state.vote) = (Some(self.term), Some(0));
        }
        if has_store && self.log.starts_with(&self.committed[..index]) {
            reached("log kept");
        } else if has_store {
            reached("log restarted");
            (self.log, first) = (self.committed[..index].to_vec(), index as u64 + 1);
            assert_eq!(found.snapshot.term, self.committed[index - 1]);
        }
        let words = |state: HardState| (state.term(), state.vote(), state.commit());
        assert_eq!((found.first_index, words(found.hard_state)), (first, words(self.state)));
        assert_eq!(Vec::from_iter(found.entries.iter().map(Entry::term)), self.log[first as usize - 1..]);
        has_store
    }

    fn put_aside(&mut self, random: &mut Random) {
        let disk = self.disk.fork();
        let (files, damage) = (files(&disk), Damage::of(Part::Log, "drawn"));
        let peers = Peers { member_id: 1, cluster_id: 7, peer_urls: vec!["http://m2:2380".into()], ..Peers::default() };
        files.set_peers(&peers).and_then(|()| files.set_damage(&damage)).expect("the disk works");
        let data_in = |folder: &str| {
            let paths = disk.files().into_iter().filter(|path| path.ends_with(".seg") || path.ends_with("/db"));
            Vec::from_iter(paths.filter_map(|path| Some(path.strip_prefix(folder)?.to_owned())))
        };
        let before = data_in("member");
        disk.crash_after(random.below(50));
        let is_complete = files.put_aside().is_ok();
        assert!(is_complete || disk.crashed());
        faults::cut_power(&disk, random);
        if files.is_putting_aside() {
            reached("putting aside resumed");
            assert!(!is_complete && files.finish_putting_aside().is_ok());
        } else if !is_complete && data_in("member") == before {
            return assert_eq!((files.peers(), files.damage()), (Some(peers), Some(damage)));
        }
        assert_eq!((files.peers(), files.damage()), (Some(Peers { is_aside: true, ..peers }), None));
        assert!(data_in("member").is_empty() && !disk.files().iter().any(|path| path.ends_with(".spare")));
        assert!(!is_complete || data_in("damaged/member") == before);
    }

    fn body(&self, question: Question) -> Option<Vec<u8>> {
        let (view, mut body) = (self.peer.view(), Vec::new());
        let status = |commit| Status { term: self.term, commit, ..Status::default() };
        assert!(question.grant(view.clone(), &status(view.applied_index() - 1)).is_err(), "its term may be older");
        question.grant(view, &status(self.committed.len() as u64)).ok()?.write(&mut body).expect("a sound store");
        Some(body)
    }

    /// The number of disk operations of a whole fetch.
    fn operations(&self, keeps_old: bool) -> u64 {
        let disk = self.disk.fork();
        let mut fetcher = self.fetcher(&disk);
        let (body, before) = (self.body(fetcher.question()).expect("a store"), disk.counters().mutations());
        fetcher.receive(&mut &body[..], keeps_old).expect("a fetch");
        disk.counters().mutations() - before
    }

    fn fetcher(&self, disk: &MemDisk) -> Fetcher {
        Fetcher::open(files(disk), self.config.wal).expect("a sound log")
    }

    fn wal(&self) -> (Wal, Recovered) {
        Wal::open(Arc::new(self.disk.clone()), WAL_DIR, self.config.wal, 0).expect("a sound log")
    }

    fn boot(&self) -> Result<boot::Booted, boot::Error> {
        boot::boot(Arc::new(self.disk.clone()), Arc::new(self.disk.clone()), &self.config)
    }
}

fn files(disk: &MemDisk) -> Files {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Files { wal_disk: disk.clone(), disk, wal_dir: WAL_DIR.to_owned() }
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Fetch>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Fetch>();
}
