//! A crash after any disk operation of a run of 150 acknowledged writes loses none of them.
//!
//! The run switches log segments, and commits, compacts and defragments the store. In round k, one member or the
//! whole cluster loses power after the k-th disk operation of one member; unsynced data is lost, torn or kept. Then
//! the members without power start again, and sometimes lose power once more while they recover. The test ends with
//! the first round whose run completes before the power failure, so a soak run tests every k. The fixed set has every
//! 17th. The round's number and the seed determine what happens to unsynced data; `CRASH_ALL_LOSSES=1` tries all ways
//! in every round.

use lockstep_core::member::apply::Response;
use lockstep_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use lockstep_sim::disk::{Loss, chance};
use lockstep_sim::member::Setup;
use lockstep_sim::quiet_cluster::QuietCluster;
use lockstep_sim::requests::put;
use lockstep_testing::soak;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

/// The distance between the rounds of the fixed set. It is a prime, so it shares no period with the work below.
const FIXED_STEP: u64 = 17;
const WRITES: usize = 150;
/// The number of concurrent writes.
const GROUP: usize = 10;
const COMMIT_EVERY: usize = 3;
const COMPACT_EVERY: usize = 7;
const DEFRAGMENT_EVERY: usize = 11;
/// The number of store batches or defragmentation steps that each member executes after a group of writes.
const STORE_STEPS: usize = 3;

/// Which member loses power.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Who {
    Leader,
    Follower,
    /// A follower that was down for so long that it needs a snapshot.
    Behind,
    /// All members at once, after the k-th operation of the leader's disk.
    All,
}

struct Run {
    cluster: QuietCluster,
    rng: ChaCha8Rng,
    /// The numbers of the acknowledged writes.
    acknowledged: Vec<usize>,
}

/// Runs the rounds `k` with `k % parts == part`.
fn check(members: u64, who: Who, parts: u64, part: u64) {
    let all_losses = std::env::var_os("CRASH_ALL_LOSSES").is_some();
    let leader = leader_of(members);
    let victim = if matches!(who, Who::Follower | Who::Behind) { leader % members + 1 } else { leader };
    let (step, seed) = (soak::fixed_or(FIXED_STEP, 1), soak::seed(0));
    for round_number in 0.. {
        let k = part + parts * step * round_number;
        let loss = Loss::ALL[((seed + round_number) % 4) as usize];
        let losses = if all_losses { &Loss::ALL[..] } else { &[loss][..] };
        let mut crashed = false;
        for loss in losses {
            crashed |= round(members, who, victim, k, *loss);
        }
        if !crashed {
            assert!(k > 200, "the run has too few disk operations to prove anything: {k}");
            return;
        }
    }
}

/// Runs one round. Returns whether the power failed before the run was complete.
fn round(members: u64, who: Who, victim: u64, k: u64, loss: Loss) -> bool {
    let mut run = Run {
        cluster: QuietCluster::new(&setup(members)),
        rng: ChaCha8Rng::seed_from_u64(k),
        acknowledged: Vec::new(),
    };
    let context = || format!("{members} members, {who:?}, operation {k}, {loss:?}");

    let mut crashed = false;
    run.cluster.member(victim).disk().crash_after(k);
    let mut next = 0;
    let ids = run.cluster.ids();
    for id in ids.iter().filter(|id| who != Who::Behind || **id != victim) {
        run.boot(*id, &context());
    }
    if who == Who::Behind {
        next = run.leave_behind();
        run.boot(victim, &context());
        (0..12).for_each(|_| run.cluster.tick());
    }
    while next < WRITES {
        let down: Vec<u64> = run.cluster.ids().into_iter().filter(|id| !run.cluster.member(*id).is_up()).collect();
        if !down.is_empty() {
            assert!(!crashed, "{}: the member crashed twice", context());
            crashed = true;
            for (id, reason) in run.cluster.take_died() {
                assert_eq!(id, victim, "{}: {reason}", context());
            }
            run.recover(who, victim, loss, &context());
            // A few more writes are enough, because other rounds test the crash at later operations.
            next = next.max(WRITES - 3 * GROUP);
            continue;
        }
        run.write(next);
        next += GROUP;
    }
    run.cluster.member(victim).disk().crash_after(u64::MAX);
    if !run.cluster.take_died().is_empty() {
        crashed = true;
        run.recover(who, victim, loss, &context());
    }
    run.check_all(&context());
    assert!(
        crashed || run.acknowledged.len() == WRITES,
        "{}: only {} writes are done",
        context(),
        run.acknowledged.len()
    );
    crashed
}

fn setup(members: u64) -> Setup {
    let mut setup = Setup { members, segment_bytes: 4096, ..Setup::default() };
    setup.raft.log_slack_entries = 8;
    setup.raft.log_cache_bytes = 2000;
    setup
}

/// Returns the winner of the first election. Without faults, the winner depends only on the seed, and is the same
/// in every round.
fn leader_of(members: u64) -> u64 {
    let mut cluster = QuietCluster::new(&setup(members));
    for id in cluster.ids() {
        cluster.boot(id).expect("a new member starts");
    }
    cluster.elect().expect("no member stops")
}

impl Run {
    fn boot(&mut self, id: u64, context: &str) {
        if let Err(reason) = self.cluster.boot(id) {
            assert!(self.cluster.member(id).disk().crashed(), "{context}: member {id} does not start: {reason}");
        }
    }

    /// Writes while one member is down, until the leader has released the first entries of its log. Returns the
    /// number of the next write.
    fn leave_behind(&mut self) -> usize {
        for group in 0..2 * COMMIT_EVERY {
            self.write(group * GROUP);
            // Once a member has not responded for an election timeout (10 ticks), the leader keeps no entries for it.
            (0..12).for_each(|_| self.cluster.tick());
        }
        2 * COMMIT_EVERY * GROUP
    }

    /// Executes a group of writes, and the store maintenance that is due.
    fn write(&mut self, first: usize) {
        let Some(leader) = self.cluster.elect() else { return };
        // A third of the writes go through the running members in turn. A follower forwards them to the leader.
        let ids: Vec<u64> = self.cluster.ids().into_iter().filter(|id| self.cluster.member(*id).is_up()).collect();
        let mut pending = Vec::new();
        for number in first..first + GROUP {
            let through = if number % 3 == 0 { ids[number / 3 % ids.len()] } else { leader };
            let value = format!("{number:0>width$}", width = 20 + number % 200);
            pending.extend(self.cluster.propose(through, put(&key(number), &value)).map(|request| (number, request)));
        }
        self.cluster.propose(leader, put("hot", &first.to_string()));
        let group = first / GROUP;
        if group % COMPACT_EVERY == COMPACT_EVERY - 1 {
            let revision = (first / 2).max(1) as i64;
            let compaction = Some(CompactionRequest { revision, physical: false });
            self.cluster.propose(leader, InternalRaftRequest { compaction, ..Default::default() });
        }
        self.cluster.settle();
        for (number, request) in pending {
            match self.cluster.reply(request) {
                Some(Ok(Response::Put(_))) => self.acknowledged.push(number),
                Some(other) => panic!("write {number} is answered {other:?}"),
                None => {}
            }
        }
        for &id in &ids {
            if group % DEFRAGMENT_EVERY == DEFRAGMENT_EVERY / 2 {
                self.cluster.defragment(id);
            }
            for _ in 0..STORE_STEPS {
                self.cluster.store_step(id);
            }
            self.cluster.settle();
        }
        if group % COMMIT_EVERY == COMMIT_EVERY - 1 {
            for id in ids {
                self.cluster.commit_store(id);
                self.cluster.settle();
            }
        }
    }

    fn recover(&mut self, who: Who, victim: u64, loss: Loss, context: &str) {
        let others_go_on = who != Who::All && self.cluster.ids().len() > 1;
        let victims = if who == Who::All { self.cluster.ids() } else { vec![victim] };
        for id in &victims {
            self.cluster.crash(*id, loss, &mut chance(&mut self.rng));
        }
        if others_go_on {
            self.write(2 * WRITES);
        }
        for id in victims {
            // Sometimes the power fails again during recovery.
            if self.rng.next_u64().is_multiple_of(2) {
                let operations = self.rng.next_u64() % 24;
                self.cluster.member(id).disk().crash_after(operations);
                if self.cluster.boot(id).is_ok() {
                    self.cluster.settle();
                    self.cluster.take_died();
                }
                self.cluster.crash(id, loss, &mut chance(&mut self.rng));
            }
            self.cluster.boot(id).unwrap_or_else(|reason| panic!("{context}: member {id} does not start: {reason}"));
        }
        self.cluster.settle();
    }

    fn check_all(&mut self, context: &str) {
        self.cluster.elect();
        // After 12 ticks, the leader's heartbeats have brought every member up to date.
        for _ in 0..12 {
            self.cluster.tick();
        }
        let died = self.cluster.take_died();
        assert!(died.is_empty(), "{context}: {died:?}");
        let mut hashes = Vec::new();
        for id in self.cluster.ids() {
            for number in &self.acknowledged {
                let found = self.cluster.get(id, key(*number).as_bytes());
                let kv = found.unwrap_or_else(|| panic!("{context}: member {id} has lost acknowledged write {number}"));
                assert_eq!(kv.version, 1, "{context}: write {number} was applied twice at member {id}");
                assert!(kv.value.ends_with(number.to_string().as_bytes()), "{context}: write {number} at member {id}");
            }
            let view = self.cluster.member(id).view().expect("it runs");
            hashes.push((view.applied_index(), view.hash_kv(0).expect("a hash")));
        }
        assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{context}: members disagree: {hashes:?}");
    }
}

fn key(number: usize) -> String {
    format!("key{number:03}")
}

#[test]
fn one_member() {
    check(1, Who::Leader, 1, 0);
}

#[test]
fn leader_of_three() {
    check(3, Who::Leader, 1, 0);
}

#[test]
fn follower_of_three() {
    check(3, Who::Follower, 1, 0);
}

#[test]
fn receiver_of_a_snapshot() {
    check(3, Who::Behind, 1, 0);
}

#[test]
fn all_three_even() {
    check(3, Who::All, 2, 0);
}

#[test]
fn all_three_odd() {
    check(3, Who::All, 2, 1);
}
