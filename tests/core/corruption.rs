//! Bit flips on a member's disk: the member serves correct data, or reports an error that names the file. In the
//! last test, an fsync fails instead.
//!
//! All tests use a single member with a small store and log. Each round copies the member's disk, and flips one bit
//! in one file of the copy. The member that uses this copy starts after the flip, or is already running. Everything
//! that it returns must equal what was acknowledged; data may be missing only together with an error. After the bit
//! is restored, all data must be there again.

use lockstep_core::member::apply::Response;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::raft::Input;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{RangeOptions, Read, Revision};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, InternalRaftRequest};
use lockstep_sim::disk::{FailedSync, Loss, MemDisk};
use lockstep_sim::member::{Event, Setup, SimMember};
use lockstep_sim::requests::put;
use lockstep_testing::soak;

const STORE: &str = "member/snap/db";
const EVERYTHING: (&[u8], &[u8]) = (b"\0", b"\0");

/// A member. The test runs its stages (consensus, log, apply, store) one after another.
struct One {
    member: SimMember,
    now: Instant,
    /// The reason why the member stopped.
    died: Option<String>,
    answers: Vec<Result<Response, EtcdError>>,
}

/// Everything that a reader can see.
#[derive(Debug, PartialEq)]
struct Seen {
    rev: i64,
    keys: String,
    history: String,
    hash: u32,
}

impl One {
    fn on(disk: MemDisk) -> One {
        let mut setup = Setup { members: 1, segment_bytes: 4096, store_cache_bytes: 0, ..Setup::default() };
        setup.raft.log_slack_entries = 4;
        setup.raft.log_cache_bytes = 1;
        let mut member = SimMember::new(1, setup);
        member.replace_disk(disk);
        One { member, now: Instant(0), died: None, answers: Vec::new() }
    }

    fn boot(&mut self) -> Result<(), String> {
        self.died = None;
        let events = self.member.boot()?;
        self.take(events);
        Ok(())
    }

    fn take(&mut self, events: Vec<Event>) {
        for event in events {
            match event {
                Event::Died(reason) => self.died = Some(reason),
                Event::Reply { result, .. } => self.answers.push(result),
                _ => {}
            }
        }
    }

    /// Runs all stages until there is no more work.
    fn work(&mut self) {
        loop {
            let events = [
                self.member.step(self.now),
                self.member.append(usize::MAX),
                self.member.fsync(),
                self.member.apply(usize::MAX),
                self.member.store_commit(),
            ];
            self.member.compaction_due();
            let moved = events.iter().any(|events| !events.is_empty());
            events.into_iter().for_each(|events| self.take(events));
            let queues = self.member.queues();
            if !moved && queues.inputs + queues.log + queues.apply + queues.batches == 0 {
                return;
            }
        }
    }

    /// Runs until the member leads and has applied all committed entries, or has stopped.
    fn lead(&mut self) {
        for _ in 0..60 {
            self.now.0 += 100;
            self.member.input(Input::Tick);
            self.work();
        }
    }

    /// Proposes a request. Returns whether the member acknowledged it.
    fn ask(&mut self, request: InternalRaftRequest) -> bool {
        self.answers.clear();
        self.member.propose(request, Instant(self.now.0 + 5_000));
        self.work();
        matches!(self.answers.as_slice(), [Ok(_)])
    }

    fn commit(&mut self) {
        self.member.commit_due();
        self.work();
    }

    fn see(&self) -> Result<Seen, String> {
        let view = self.member.view().ok_or("it is down")?;
        see(&view).map_err(|error| error.to_string())
    }
}

fn see(view: &View) -> Result<Seen, lockstep_core::mvcc::read::Error> {
    let keys = view.range(EVERYTHING.0, EVERYTHING.1, RangeOptions::default())?;
    let history = view.rows(Revision::default(), usize::MAX)?;
    let hash = view.hash_kv(0)?.hash;
    Ok(Seen { rev: view.rev(), keys: format!("{:?}", keys.kvs), history: format!("{history:?}"), hash })
}

fn delete(key: &str) -> InternalRaftRequest {
    let request = DeleteRangeRequest { key: key.as_bytes().to_vec().into(), ..Default::default() };
    InternalRaftRequest { delete_range: Some(request), ..Default::default() }
}

fn compact(revision: i64) -> InternalRaftRequest {
    let request = CompactionRequest { revision, physical: false };
    InternalRaftRequest { compaction: Some(request), ..Default::default() }
}

/// Returns a member that has executed puts, deletions and a compaction, and has released segments of its log. Its
/// newest writes are only in the log and not yet in the store.
fn with_history() -> One {
    let mut one = One::on(MemDisk::new());
    one.boot().unwrap();
    one.lead();
    for n in 0..60 {
        let value = if n % 7 == 0 { "long ".repeat(600) } else { format!("value {n}") };
        assert!(one.ask(put(&format!("key{:02}", n % 40), &value)), "{:?}", one.died);
        if n % 10 == 0 {
            assert!(one.ask(delete(&format!("key{:02}", n / 2))));
        }
        if n % 6 == 5 {
            one.commit();
        }
        if n == 30 {
            assert!(one.ask(compact(20)));
        }
    }
    one.commit();
    for n in 0..5 {
        assert!(one.ask(put("tail", &n.to_string())));
    }
    one
}

#[derive(Debug, Default, PartialEq)]
struct Tally {
    equal: usize,
    refused: usize,
    /// Members that stopped, or that could not read everything.
    stopped: usize,
    /// Errors that named the unreadable keys.
    named: usize,
    /// Those of the `stopped` members that could not read everything, but kept running.
    went_on: usize,
}

/// Checks an error message about unreadable keys. It must state how many keys are unreadable, and may name only
/// such keys.
fn check_names(view: &View, keys: &str, reason: &str, place: &str) {
    let Some((_, lost)) = reason.split_once("not readable on this member: ") else { return };
    let Some((count, _)) = lost.split_once(" keys written at revisions ") else { return };
    let all = (0..40).map(|n| format!("key{n:02}")).chain(["tail".to_owned()]);
    let is_lost = |key: &String| view.range(key.as_bytes(), b"", RangeOptions::default()).is_err();
    let unreadable: Vec<String> = all.filter(is_lost).collect();
    assert_eq!(count, unreadable.len().to_string(), "{place}: {unreadable:?} cannot be read: {reason}");
    for name in lost.split('"').skip(1).step_by(2) {
        assert!(unreadable.iter().any(|key| key == name), "{place}: {name} can be read: {reason}");
        assert!(keys.contains(name), "{place}: {name} does not exist: {reason}");
    }
}

/// Boots a member on a copy of `disk` with one flipped bit, and reads everything. Then restores the bit, and checks
/// that everything can be read.
fn boot_corrupt(disk: &MemDisk, expected: &Seen, path: &str, offset: u64, bit: u8, tally: &mut Tally) {
    let place = format!("{path} {offset} bit {bit}");
    let corrupt = disk.fork();
    corrupt.flip_bit(path, offset, bit).unwrap();
    let mut one = One::on(corrupt.clone());
    match one.boot() {
        Err(reason) => {
            assert!(reason.contains(path.rsplit_once('/').unwrap().0), "{place}: which file? {reason}");
            tally.refused += 1;
        }
        Ok(()) => {
            one.lead();
            match (one.see(), &one.died) {
                (Ok(seen), None) => {
                    assert!(seen == *expected, "{place}: wrong data is served:\n{seen:?}\n{expected:?}");
                    tally.equal += 1;
                }
                (_, Some(reason)) => {
                    assert!(reason.contains("member/"), "{place}: which file? {reason}");
                    tally.stopped += 1;
                }
                (Err(reason), None) => {
                    assert!(reason.contains(path), "{place}: which file? {reason}");
                    tally.stopped += 1;
                }
            }
        }
    }
    // The operator restores the file.
    one.member.kill();
    corrupt.repair(path, offset, bit);
    let mut one = One::on(corrupt);
    one.boot().unwrap_or_else(|reason| panic!("{place}: repaired, it does not start: {reason}"));
    one.lead();
    let seen = one.see().unwrap_or_else(|reason| panic!("{place}: repaired, {reason}, {:?}", one.died));
    assert!(seen == *expected, "{place}: repaired, wrong data is served:\n{seen:?}\n{expected:?}");
}

/// Returns about `count` offsets of non-zero bytes, spread over the file. With `LOCKSTEP_CORRUPT_ALL=1`, returns the
/// offsets of all non-zero bytes.
fn places(contents: &[u8], count: usize) -> Vec<u64> {
    let used: Vec<u64> = (0..contents.len() as u64).filter(|at| contents[*at as usize] != 0).collect();
    let step = if std::env::var_os("LOCKSTEP_CORRUPT_ALL").is_some() { 1 } else { (used.len() / count).max(1) };
    used.into_iter().step_by(step).collect()
}

#[test]
fn a_corrupt_store_is_read_correctly_or_refused_at_boot() {
    for loss in soak::cases([Loss::Everything], [Loss::Nothing]) {
        let mut one = with_history();
        let expected = one.see().unwrap();
        one.member.crash(loss, &mut |_| 0);
        let disk = one.member.disk().clone();
        let contents = disk.contents(STORE).unwrap();
        let mut tally = Tally::default();
        for at in (0..320).step_by(if std::env::var_os("LOCKSTEP_CORRUPT_ALL").is_some() { 1 } else { 7 }) {
            boot_corrupt(&disk, &expected, STORE, at, (at % 8) as u8, &mut tally);
        }
        for (n, at) in places(&contents, 150).into_iter().enumerate() {
            boot_corrupt(&disk, &expected, STORE, at, (n % 8) as u8, &mut tally);
        }
        println!("{loss:?}: {tally:?}");
        assert!(tally.equal > 0 && tally.refused > 0, "{tally:?}");
    }
}

/// Puts new keys, compacts, and commits the store. This work also reads old rows and pages, which may be corrupt.
/// Returns the numbers of the acknowledged puts.
fn more_work(one: &mut One) -> Vec<usize> {
    let mut done = Vec::new();
    for n in 0..12 {
        if one.ask(put(&format!("more{n}"), "value")) {
            done.push(n);
        }
        if n == 5 {
            one.ask(compact(45));
        }
        if n % 4 == 3 {
            one.commit();
        }
    }
    done
}

#[test]
fn a_store_corrupted_under_a_running_member_is_read_correctly_or_stops_it() {
    let mut before = with_history();
    let expected = before.see().unwrap();
    before.member.crash(Loss::Nothing, &mut |_| 0);
    let disk = before.member.disk().clone();
    let contents = disk.contents(STORE).unwrap();
    let mut tally = Tally::default();
    let header = (0..320).step_by(32);
    for (n, at) in header.chain(places(&contents, 100)).enumerate() {
        let place = format!("{at} bit {}", n % 8);
        let corrupted = disk.fork();
        let mut one = One::on(corrupted.clone());
        one.boot().unwrap();
        one.lead();
        corrupted.flip_bit(STORE, at, (n % 8) as u8).unwrap();
        let stopped = match one.see() {
            Ok(seen) => {
                assert!(seen == expected, "{place}: wrong data is served:\n{seen:?}\n{expected:?}");
                false
            }
            Err(reason) => {
                assert!(reason.contains(STORE) && reason.contains("damaged"), "{place}: which file? {reason}");
                assert_eq!(one.died, None, "{place}: a read ended the member");
                check_names(&one.member.view().unwrap(), &expected.keys, &reason, &place);
                tally.named += usize::from(reason.contains(" keys written at revisions "));
                true
            }
        };
        let acknowledged = more_work(&mut one);
        if let Some(reason) = &one.died {
            assert!(reason.contains(STORE), "{place}: which file? {reason}");
        }
        if stopped || one.died.is_some() {
            tally.stopped += 1;
            tally.went_on += usize::from(one.died.is_none());
        } else {
            tally.equal += 1;
        }
        // The corruption has not spread: once the bit is restored, everything is there.
        one.member.crash(Loss::Everything, &mut |_| 0);
        corrupted.repair(STORE, at, (n % 8) as u8);
        let mut one = One::on(corrupted);
        one.boot().unwrap_or_else(|reason| panic!("{place}: repaired, it does not start: {reason}"));
        one.lead();
        let view = one.member.view().unwrap_or_else(|| panic!("{place}: repaired, {:?}", one.died));
        let old = view.range(b"key", b"kez", RangeOptions::default()).unwrap();
        let count = |keys: &str| keys.matches("key: b\"key").count();
        assert_eq!(old.kvs.len(), count(&expected.keys), "{place}: repaired, keys are missing");
        assert!(old.kvs.iter().all(|kv| expected.keys.contains(&format!("{kv:?}"))), "{place}: repaired, other keys");
        for n in acknowledged {
            let found = view.range(format!("more{n}").as_bytes(), b"", RangeOptions::default()).unwrap();
            assert_eq!(found.count, 1, "{place}: repaired, an acknowledged write is gone");
        }
    }
    println!("{tally:?}");
    assert!(tally.equal > 0 && tally.stopped > 0 && tally.named > 0 && tally.went_on > 0, "{tally:?}");
}

#[test]
fn a_corrupt_log_is_read_correctly_or_refused_at_boot() {
    for loss in soak::cases([Loss::Everything], [Loss::Nothing]) {
        let mut one = with_history();
        let expected = one.see().unwrap();
        one.member.crash(loss, &mut |_| 0);
        let disk = one.member.disk().clone();
        let mut tally = Tally::default();
        let logs: Vec<String> = disk.files().into_iter().filter(|path| path.ends_with(".seg")).collect();
        for path in &logs {
            for (n, at) in places(&disk.contents(path).unwrap(), 150).into_iter().enumerate() {
                boot_corrupt(&disk, &expected, path, at, (n % 8) as u8, &mut tally);
            }
        }
        println!("{loss:?}, {} segments: {tally:?}", logs.len());
        assert!(tally.equal > 0 && tally.refused > 0, "{tally:?}");
    }
}

/// An fsync of the log or of the store fails, and the unsynced data never becomes durable. Until the power fails,
/// reads return either this data or the old data, which depends on the `FailedSync` mode. The member stops, and
/// starts again while the machine keeps running. Then the power fails. Every acknowledged write must still be there.
#[test]
fn a_failed_fsync_loses_nothing_over_two_restarts() {
    // The fixed set has both sizes of values, and failures in the first write, before, at and after a commit.
    let moments = (0..40).filter(|nth| soak::is_soak() || [0, 3, 4, 7, 21, 34].contains(nth));
    for (nth, mode) in moments.flat_map(|nth| [(nth, FailedSync::Linger), (nth, FailedSync::Revert)]) {
        for path in ["member/wal", STORE] {
            let mut one = with_history();
            let disk = one.member.disk().clone();
            let place = format!("{path} {nth} {mode:?}");
            disk.after_failed_sync(mode);
            let mut acknowledged = Vec::new();
            for n in 0..20 {
                if n == nth / 2 {
                    disk.fail_sync(path, 1);
                }
                if one.ask(put(&format!("more{n}"), &"v".repeat(200 * (nth % 2 + 1)))) {
                    acknowledged.push(format!("more{n}"));
                }
                if n % 3 == 2 {
                    one.commit();
                }
                if let Some(reason) = &one.died {
                    assert!(reason.contains("member/"), "{place}: {reason}");
                    // Only the process ends. The machine keeps running, with its page cache.
                    one.member.kill();
                    one.boot().unwrap_or_else(|reason| panic!("{place}: it does not start again: {reason}"));
                    one.lead();
                }
            }
            disk.fail_sync("", 0);
            one.member.crash(Loss::Everything, &mut |_| 0);
            one.boot().unwrap_or_else(|reason| panic!("{place}: after the power cut: {reason}"));
            one.lead();
            let view = one.member.view().unwrap_or_else(|| panic!("{place}: {:?}", one.died));
            for key in &acknowledged {
                let found = view.range(key.as_bytes(), b"", RangeOptions::default()).unwrap();
                assert_eq!(found.count, 1, "{place}: {key} was acknowledged and is gone");
            }
        }
    }
}
