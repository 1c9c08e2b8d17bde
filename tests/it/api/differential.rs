//! Two implementations must give equal answers to the same generated requests: equal responses, revisions, error
//! codes, error messages and hashes.
//!
//! `LOCKSTEP_DIFF_SEQUENCES` sets the number of sequences, each of 200 requests. A target is a server process, or our
//! code within the test process. One pair of targets runs all sequences. Each sequence begins by deleting all keys.
//! When two answers differ, the sequence is repeated on a new pair and then shrunk. `util::differences` lists what may
//! differ between releases.

mod draw;
mod every_field;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockstep::proto::etcdserverpb::*;
use lockstep_core::member::error::EtcdError;

use crate::util::cluster::Kind;
use crate::util::differences::reconcile;
use crate::util::generator::{self, LEASE_POOL, LEASES, Position};
use crate::util::oracle::Etcd;
use crate::util::soak::{self, number};
use crate::util::target::{InProcess, LEASE_TTL_S, Process, Release, Reply, Request, Response, Target};

const STEPS: u64 = 200;
/// A failed sequence is reported after this time, even if it could be shrunk further.
const SHRINK_TIME: Duration = Duration::from_secs(120);

type Pair = (Box<dyn Target>, Box<dyn Target>);

/// The number of answers for each kind of request and result. A key is the kind, followed by `ok` or by the error
/// message: `put ok`, `put etcdserver: key is not provided`. Differences that `util::differences` allows are counted
/// under `known difference: …`.
type Tally = BTreeMap<String, u64>;

struct Mismatch {
    step: u64,
    text: String,
}

#[test]
fn our_code_on_the_model_answers_as_the_reference_release() {
    compare_all(1, &|| Some((process(Kind::Etcd(Etcd::V37))?, Box::new(InProcess::default()))));
}

/// Shows that `util::differences` lists all differences between the real releases.
#[test]
fn older_releases_differ_from_the_reference_release_as_listed() {
    for older in [Etcd::V34, Etcd::V35] {
        compare_all(10, &|| Some((process(Kind::Etcd(older))?, process(Kind::Etcd(Etcd::V37))?)));
    }
}

#[test]
fn lockstepd_answers_as_the_reference_release() {
    compare_all(1, &|| Some((process(Kind::Etcd(Etcd::V37))?, process(Kind::Lockstepd)?)));
}

/// Tests the harness: a wrong response is detected, and its sequence is shrunk to the steps that show the error.
#[test]
fn a_wrong_target_is_detected_and_its_sequence_shrunk() {
    struct Forgetful(InProcess);
    impl Target for Forgetful {
        fn name(&self) -> String {
            "forgetful".to_owned()
        }
        fn release(&self) -> Release {
            Release::V37
        }
        fn call(&mut self, request: &Request) -> Reply {
            let mut reply = self.0.call(request);
            if let Ok(Response::DeleteRange(r)) = &mut reply {
                r.prev_kvs.truncate(1);
            }
            reply
        }
        fn grant_lease(&mut self, id: i64) -> bool {
            self.0.grant_lease(id)
        }
        fn member_count(&mut self) -> usize {
            1
        }
    }
    let fresh =
        || -> Option<Pair> { Some((Box::new(InProcess::default()), Box::new(Forgetful(InProcess::default())))) };
    let mut pair = fresh().expect("nothing is missing");
    let leases = grant_leases(&mut pair);
    let all: Vec<u64> = (0..STEPS).collect();
    let found =
        run(&mut pair, leases, (1, 0), &all, &mut Tally::new()).expect_err("a target that forgets must be found");
    let shrunk = shrink(&fresh, 1, 0, found.step).expect("it fails on a fresh pair too");
    // Three steps remain: two puts, and one deletion of both keys.
    assert_eq!(shrunk.len(), 3, "{shrunk:?}");
}

fn process(kind: Kind) -> Option<Box<dyn Target>> {
    Some(Box::new(Process::start(kind)?))
}

/// Runs `1 / fraction` of the sequences. Fails at the first mismatch, after shrinking its sequence.
fn compare_all(fraction: u64, fresh: &dyn Fn() -> Option<Pair>) {
    let Some(mut pair) = fresh() else { return };
    let leases = grant_leases(&mut pair);
    let sequences = (number("LOCKSTEP_DIFF_SEQUENCES", soak::fixed_or(20, 100)) / fraction).max(1);
    let seed = soak::seed(1);
    let steps: Vec<u64> = (0..STEPS).collect();
    let mut tally = Tally::new();
    let start = Instant::now();
    for sequence in 0..sequences {
        if let Err(found) = run(&mut pair, leases, (seed, sequence), &steps, &mut tally) {
            panic!("{}", report(fresh, seed, sequence, found));
        }
    }
    println!("{} and {}: {sequences} sequences in {:.1?}", pair.0.name(), pair.1.name(), start.elapsed());
    for (what, times) in &tally {
        println!("{times:7}  {what}");
    }
    if sequences >= 20 {
        assert_covered(&tally);
    }
}

/// Checks that every kind of request has succeeded and that every listed error has occurred. Otherwise equal
/// answers would prove little.
fn assert_covered(tally: &Tally) {
    for kind in ["range", "put", "delete", "txn", "compact", "hashkv", "grant", "revoke", "timetolive", "leases"] {
        assert!(tally.contains_key(&format!("{kind} ok")), "no {kind} ever succeeded: {tally:?}");
    }
    for error in [
        EtcdError::EmptyKey,
        EtcdError::KeyNotFound,
        EtcdError::ValueProvided,
        EtcdError::LeaseProvided,
        EtcdError::LeaseNotFound,
        EtcdError::LeaseExists,
        EtcdError::LeaseTtlTooLarge,
        EtcdError::TooManyOps,
        EtcdError::DuplicateKey,
        EtcdError::Compacted,
        EtcdError::FutureRev,
    ] {
        assert!(
            tally.keys().any(|k| k.ends_with(error.message())),
            "nothing was ever refused with {error:?}: {tally:?}"
        );
    }
}

/// Grants the generator's leases on a new pair. Returns whether both targets implement leases.
fn grant_leases(pair: &mut Pair) -> bool {
    LEASES.map(|id| pair.0.grant_lease(id) & pair.1.grant_lease(id)) == [true; 2]
}

/// Returns the requests that restore all leases to their state at the start of a sequence.
fn lease_requests(leases: bool) -> Vec<Request> {
    if !leases {
        return Vec::new();
    }
    let revoke = |id| Request::Revoke(LeaseRevokeRequest { id });
    let grant = |id| Request::Grant(LeaseGrantRequest { id, ttl: LEASE_TTL_S });
    LEASE_POOL.into_iter().map(revoke).chain(LEASES.into_iter().map(grant)).collect()
}

/// Runs the given steps of one sequence on a pair of targets.
fn run(
    pair: &mut Pair,
    leases: bool,
    (seed, sequence): (u64, u64),
    steps: &[u64],
    tally: &mut Tally,
) -> Result<(), Mismatch> {
    let all = Bytes::from_static(b"\0");
    let clear = DeleteRangeRequest { key: all.clone(), range_end: all.clone(), prev_kv: false };
    let mut at = Position { leases, ..Default::default() };
    ask(pair, &Request::DeleteRange(clear), 0, &mut at, tally)?;
    for request in lease_requests(leases) {
        ask(pair, &request, 0, &mut at, tally)?;
    }
    ask(pair, &Request::HashKv(HashKvRequest::default()), 0, &mut at, tally)?;
    for step in steps {
        let request = generator::request(seed, sequence, *step, at);
        ask(pair, &request, *step, &mut at, tally)?;
    }
    let last = steps.last().copied().unwrap_or(0);
    let everything = RangeRequest { key: all.clone(), range_end: all, ..Default::default() };
    ask(pair, &Request::Range(everything), last, &mut at, tally)?;
    ask(pair, &Request::HashKv(HashKvRequest::default()), last, &mut at, tally)?;
    let members = (pair.0.member_count(), pair.1.member_count());
    if members.0 != members.1 {
        return Err(Mismatch { step: last, text: format!("the numbers of members differ: {members:?}") });
    }
    Ok(())
}

/// Sends a request to both targets, compares their responses, and updates the revisions in `at`.
fn ask(pair: &mut Pair, request: &Request, step: u64, at: &mut Position, tally: &mut Tally) -> Result<(), Mismatch> {
    // A compaction that is not `physical` continues in the background. If the store has no live keys, HashKV
    // includes rows that this compaction has not removed yet. Therefore a differing hash is requested again.
    let attempts = if matches!(request, Request::HashKv(_)) { 400 } else { 1 };
    let mut attempt = 0;
    let (left, right) = loop {
        attempt += 1;
        let (left, right) = (pair.0.call(request), pair.1.call(request));
        let (mut l, mut r) = (left.clone(), right.clone());
        let taken = reconcile(request, (pair.0.release(), &mut l), (pair.1.release(), &mut r));
        if l == r {
            for difference in taken {
                *tally.entry(format!("known difference: {}", difference.what)).or_default() += 1;
            }
            break (left, right);
        }
        if attempt == attempts {
            let mut text = format!("step {step}: {request:?}\n");
            let _ = writeln!(text, "  {}: {left:?}", pair.0.name());
            let _ = writeln!(text, "  {}: {right:?}", pair.1.name());
            return Err(Mismatch { step, text });
        }
        std::thread::sleep(Duration::from_millis(25));
    };
    let kind = match request {
        Request::Range(_) => "range",
        Request::Put(_) => "put",
        Request::DeleteRange(_) => "delete",
        Request::Txn(_) => "txn",
        Request::Compact(_) => "compact",
        Request::HashKv(_) => "hashkv",
        Request::Grant(_) => "grant",
        Request::Revoke(_) => "revoke",
        Request::TimeToLive(_) => "timetolive",
        Request::Leases(_) => "leases",
    };
    let outcome = match &right {
        Ok(_) => "ok".to_owned(),
        Err(refusal) => refusal.message.clone(),
    };
    *tally.entry(format!("{kind} {outcome}")).or_default() += 1;
    if let Ok(response) = left {
        at.advance(request, &response);
    }
    Ok(())
}

/// Returns the shortest list of steps found that still fails on a new pair. Returns `None` if all steps together do
/// not fail there, because the failure depends on earlier sequences.
fn shrink(fresh: &dyn Fn() -> Option<Pair>, seed: u64, sequence: u64, failed: u64) -> Option<Vec<u64>> {
    let began = Instant::now();
    let fails = |steps: &[u64]| {
        let Some(mut pair) = fresh() else { return false };
        let leases = grant_leases(&mut pair);
        run(&mut pair, leases, (seed, sequence), steps, &mut Tally::new()).is_err()
    };
    let mut steps: Vec<u64> = (0..=failed).collect();
    if !fails(&steps) {
        return None;
    }
    let mut chunk = steps.len().div_ceil(2);
    loop {
        let mut start = 0;
        while start < steps.len() && began.elapsed() < SHRINK_TIME {
            let mut fewer = steps.clone();
            fewer.drain(start..(start + chunk).min(steps.len()));
            if fails(&fewer) { steps = fewer } else { start += chunk }
        }
        if chunk == 1 || began.elapsed() >= SHRINK_TIME {
            return Some(steps);
        }
        chunk = chunk.div_ceil(2);
    }
}

fn report(fresh: &dyn Fn() -> Option<Pair>, seed: u64, sequence: u64, found: Mismatch) -> String {
    let mut text = format!("two answers differ; seed {seed}, sequence {sequence}, {}", found.text);
    let Some(steps) = shrink(fresh, seed, sequence, found.step) else {
        let _ = writeln!(text, "It does not happen on a fresh pair: it depends on earlier sequences.");
        return text;
    };
    let _ = writeln!(text, "Shrunk to {} steps on a fresh pair:", steps.len());
    let Some(mut pair) = fresh() else { return text };
    let mut at = Position { leases: grant_leases(&mut pair), ..Default::default() };
    let all = Bytes::from_static(b"\0");
    let mut requests = vec![
        Request::DeleteRange(DeleteRangeRequest { key: all.clone(), range_end: all, prev_kv: false }),
        Request::HashKv(HashKvRequest::default()),
    ];
    requests.splice(1..1, lease_requests(at.leases));
    for request in requests.drain(..) {
        let _ = ask(&mut pair, &request, 0, &mut at, &mut Tally::new());
    }
    for step in steps {
        let request = generator::request(seed, sequence, step, at);
        let _ = writeln!(text, "  {step}: {request:?}");
        if let Err(again) = ask(&mut pair, &request, step, &mut at, &mut Tally::new()) {
            let _ = writeln!(text, "{}", again.text);
        }
    }
    text
}
