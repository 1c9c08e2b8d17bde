//! Two clusters with the same IDs begin empty or restored, and their members publish, lag and are upgraded. Members of
//! one cluster never refuse each other, and end with one identity. Members of different clusters refuse each other if
//! and only if they have a proof.

use std::sync::Arc;

use lockstep_core::Mutation;
use lockstep_core::member::apply::{Applier, Input};
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::border::{Border, Claim};
use lockstep_core::member::membership::generation::publication;
use lockstep_core::member::membership::guard::{Guard, Local};
use lockstep_core::member::membership::history::{self, History};
use lockstep_core::member::membership::reconfigure::Change;
use lockstep_core::member::raft::Status;
use lockstep_core::member::repair::files::Files;
use lockstep_core::mvcc::{Backend, Bucket, Options, Store};
use lockstep_core::ports::disk::Disk;
use lockstep_proto::etcdserverpb::{Attributes, InternalRaftRequest};
use lockstep_proto::raftpb::{Entry, EntryType};
use lockstep_sim::disk::MemDisk;
use lockstep_sim::random::Random;
use prost::Message;

use crate::members::url;
use crate::search::{self, Component, Operation, reached};

const MEMBERS: usize = 3;

struct Histories {
    clusters: [Cluster; 2],
    has_old_releases: bool,
}

struct Cluster {
    /// That of its snapshot; 0 if it has begun empty.
    origin: u64,
    /// Each publication, with its author.
    log: Vec<(u64, InternalRaftRequest)>,
    members: [Process; MEMBERS],
}

struct Process {
    status: Status,
    applier: Applier,
    _backend: Backend,
    /// It runs a release without identities.
    is_old: bool,
    /// The number of publications that it has applied.
    applied: usize,
}

impl Component for Histories {
    const NAME: &str = "histories";
    const FIXED_SEEDS: u64 = 60;
    const MOST_STEPS: u64 = 60;
    const OPERATIONS: &[Operation<Histories>] = &[
        ("meet the other cluster", 6, Histories::meet),
        ("publish", 3, |all, random| all.at_any(random, Cluster::publish)),
        ("apply", 5, |all, random| all.at_any(random, |cluster, at, _| cluster.apply(at))),
        ("upgrade", 1, |all, random| all.at_any(random, Cluster::upgrade)),
    ];
    const DEEP_STATES: &[&str] = &["identity inherited", "identity learned", "second restore refused"];
    const MUTANTS: &[Mutation] = &[Mutation::HistoriesMixed, Mutation::OriginIgnored, Mutation::SealIgnored];

    fn new(random: &mut Random) -> Histories {
        let has_old_releases = random.permille(400);
        let clusters = random.pick(&[[0, 0], [0, 7], [7, 8], [7, 7], [7, 7]]).map(|origin| {
            let members = [1, 2, 3].map(|id| Process::new(id, origin, has_old_releases && random.permille(500)));
            Cluster { origin, log: Vec::new(), members }
        });
        Histories { clusters, has_old_releases }
    }

    fn finish(&mut self, random: &mut Random) {
        for cluster in &mut self.clusters {
            (0..MEMBERS).for_each(|at| cluster.upgrade(at, random));
            let lacks_name = cluster.members.iter().any(|it| !it.applier.membership().history().is_named());
            (0..MEMBERS).for_each(|at| cluster.publish(at, random));
            cluster.catch_up();
            let first = cluster.log[0].1.header.as_ref().expect("it has an ID");
            let expected = match first.username.is_empty() {
                true => History::INHERITED,
                false => History { origin: cluster.origin.max(1), seal: first.id | 1, recovery: 0 },
            };
            if lacks_name {
                reached(if expected.is_inherited() { "identity inherited" } else { "identity learned" });
            }
            assert_eq!(cluster.members.each_ref().map(|it| it.claim(1).history), [expected; MEMBERS]);
        }
        self.meet(random);
    }
}

impl Histories {
    fn at_any(&mut self, random: &mut Random, act: impl FnOnce(&mut Cluster, usize, &mut Random)) {
        let (side, at) = (random.below(2) as usize, random.below(MEMBERS as u64) as usize);
        note!("  member {} of cluster {side}", at + 1);
        act(&mut self.clusters[side], at, random);
        let new = || self.clusters[side].members.iter().filter(|member| !member.is_old);
        for (one, other) in new().flat_map(|one| new().map(move |other| (one, other))) {
            let claims = [one.claim(other.status.id), other.claim(one.status.id)];
            assert!(!claims[0].is_stranger_to(&claims[1]), "{claims:?}");
        }
    }

    fn meet(&mut self, random: &mut Random) {
        if self.has_old_releases {
            return;
        }
        let (side, at) = (random.below(2) as usize, random.below(MEMBERS as u64) as usize);
        let (own, theirs) = (&self.clusters[side], &self.clusters[1 - side]);
        let to = (at + random.between(1, 2) as usize) % MEMBERS;
        let (caller, called) = (&own.members[at], &theirs.members[to]);
        let origin = |cluster: &Cluster, member: &Process| cluster.origin.max(u64::from(member.applied > 0));
        let origins = [origin(own, caller), origin(theirs, called)];
        let differ = caller.applied > 0 && called.applied > 0 || !origins.contains(&0) && origins[0] != origins[1];
        let is_restored_again = own.is_unused(at) && theirs.knows(to, caller);
        let expected = differ || is_restored_again || theirs.is_unused(to) && own.knows(at, called);
        let (claim, answer) = (caller.claim(called.status.id), called.claim(caller.status.id));
        let refusals = [claim.is_stranger_to(&answer), answer.is_stranger_to(&claim)];
        assert_eq!(refusals, [expected; 2], "{claim:?} and {answer:?}");
        if is_restored_again && !differ {
            reached("second restore refused");
            caller.remembers(called.status.id, &answer);
        }
    }
}

impl Cluster {
    fn is_unused(&self, at: usize) -> bool {
        self.origin != 0 && self.members[at].status.term == 1
    }

    /// Whether this member has applied a publication under the ID of the other one.
    fn knows(&self, at: usize, other: &Process) -> bool {
        self.log[..self.members[at].applied].iter().any(|(author, _)| *author == other.status.id)
    }

    fn publish(&mut self, at: usize, random: &mut Random) {
        let member = &mut self.members[at];
        let (id, client_urls) = (member.status.id, vec![url(member.status.id)]);
        let mut request = publication(id, Attributes { name: format!("m{id}"), client_urls }, false);
        request.header.get_or_insert_default().id = random.between(4, u64::MAX - 1);
        if !member.is_old {
            member.applier.membership().sign(&mut request);
        }
        member.status.term = 2;
        self.log.push((id, request));
    }

    fn apply(&mut self, at: usize) {
        let member = &mut self.members[at];
        let Some((_, mut request)) = self.log.get(member.applied).cloned() else { return };
        request.header.iter_mut().filter(|_| member.is_old).for_each(|header| header.username.clear());
        member.apply(EntryType::EntryNormal, request.encode_to_vec());
        (member.applied, member.status.term) = (member.applied + 1, 2);
    }

    fn catch_up(&mut self) {
        (0..MEMBERS * self.log.len()).for_each(|nth| self.apply(nth % MEMBERS));
    }

    /// The member has served before.
    fn upgrade(&mut self, at: usize, random: &mut Random) {
        self.publish(at, random);
        self.catch_up();
        self.members[at].is_old = false;
    }
}

impl Process {
    fn new(id: u64, origin: u64, is_old: bool) -> Process {
        let (mut store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Options::default()).expect("a store");
        let restored = History { origin, ..History::default() };
        store.bucket_put(Bucket::Cluster, history::KEY, restored.to_string().as_bytes());
        let (status, applier) =
            (Status { id, term: 1, ..Status::default() }, Applier::new(store).expect("it is sound"));
        let mut process = Process { status, applier, _backend, is_old, applied: 0 };
        for id in 1..=MEMBERS as u64 {
            let member = Member { id, peer_urls: vec![url(id)], ..Member::default() };
            let change = Change::Add { member, max_learners: None }.to_conf_change();
            process.apply(EntryType::EntryConfChange, change.encode_to_vec());
        }
        process
    }

    fn apply(&mut self, kind: EntryType, data: Vec<u8>) {
        let (index, data) = (Some(self.applier.applied() + 1), Some(data.into()));
        self.applier.step([Input::Entries(vec![Entry { term: Some(1), index, data, r#type: Some(kind as i32) }])]);
    }

    fn claim(&self, peer: u64) -> Claim {
        Border::new(files()).claim(&guard(&self.status), &self.status, self.applier.membership(), peer)
    }

    /// The refusal outlasts this member's first leader and a restart, but not the peer's restore.
    fn remembers(&self, peer: u64, former: &Claim) {
        let files = files();
        let refuses = |term: u64, answer: &Claim| {
            let (status, mut border) = (Status { term, ..self.status }, Border::new(files.clone()));
            let own = border.answered(&guard(&status), &status, self.applier.membership(), peer, Some(answer));
            own.is_stranger_to(answer)
        };
        let joined = Claim { history: self.applier.membership().history(), ..*former };
        assert_eq!([refuses(1, former), refuses(2, former), refuses(2, &joined)], [true, true, false]);
    }
}

fn guard(status: &Status) -> Guard {
    Guard::new(Local { member_id: status.id, cluster_id: 1 }, status, false)
}

fn files() -> Files {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    disk.create_dir_all("member/wal").expect("an empty disk");
    Files { wal_disk: disk.clone(), disk, wal_dir: "member/wal".to_owned() }
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Histories>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Histories>();
}
