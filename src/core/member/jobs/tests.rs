//! The decisions of the background jobs: quota, automatic compaction, corruption checks and the expiry of v2 keys.

use crate::member::error::EtcdError;
use crate::member::jobs::compactor::Compactor;
use crate::member::jobs::corruption::{
    Answers, CompactionCheck, Hashed, Input, PeriodicCheck, Rule, Step, Verdict, alarm,
};
use crate::member::jobs::defrag::AutoDefrag;
use crate::member::jobs::hashes::CompactionHashes;
use crate::member::jobs::quota::{Effect, Quota, Usage};
use crate::member::jobs::routine::{Action, CompactionCheckJob, Facts, Outcome, PeriodicCheckJob, Routine};
use crate::member::jobs::v2_expiry::{Expiry, is_urgent};
use crate::mvcc::HashKv;
use crate::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{AlarmMember, AlarmType};

/// Those of a leader.
fn facts() -> Facts {
    let usage = Usage { size_bytes: 0, revision: 9, compact_revision: 0 };
    let (alarms, tenants, membership, lags, is_disk_full, turn_ttl_s) = Default::default();
    Facts { now: Instant(0), leads: true, usage, alarms, tenants, membership, lags, is_disk_full, turn_ttl_s }
}

#[test]
fn the_leader_compacts_before_it_disarms() {
    use Effect::{Compact, Disarm, Warn};
    let alarm = |member_id, kind: AlarmType| AlarmMember { member_id, alarm: kind as i32 };
    let full: &[AlarmMember] = &[alarm(1, AlarmType::Nospace), alarm(3, AlarmType::Corrupt)];
    let (compact, disarm) = (Compact { revision: 9 }, Disarm { member: 1 });
    // The quota is 1,000 bytes, and the revision 9. Each check has the size, the compact revision, whether the member
    // leads, the alarms, and its effects.
    type Check<'a> = (u64, i64, bool, &'a [AlarmMember], &'a [Effect]);
    let cases: &[(&str, bool, &[Check])] = &[
        ("one warning", false, &[(800, 0, true, &[], &[Warn]), (900, 0, true, &[], &[])]),
        ("another", true, &[(800, 0, false, &[], &[Warn]), (799, 0, false, &[], &[]), (800, 0, false, &[], &[Warn])]),
        ("healed", true, &[(999, 0, true, full, &[Warn, compact]), (899, 9, true, full, &[disarm])]),
        ("still full", true, &[(999, 0, true, full, &[Warn, compact]), (900, 9, true, full, &[])]),
        ("a large request", true, &[(10, 0, true, full, &[compact]), (10, 9, true, full, &[disarm])]),
        ("again", true, &[(10, 9, true, full, &[]), (10, 9, true, &[], &[]), (10, 8, true, full, &[compact])]),
        ("early", true, &[(799, 1, true, &[], &[]), (800, 1, true, &[], &[Warn, Compact { revision: 5 }])]),
        (
            "only after more growth",
            true,
            &[
                (880, 1, true, &[], &[Warn, Compact { revision: 5 }]),
                (840, 5, true, &[], &[]),
                (879, 5, true, &[], &[]),
                (880, 5, true, &[], &[Compact { revision: 7 }]),
            ],
        ),
        ("a follower", true, &[(10, 0, false, full, &[])]),
        ("without the flag", false, &[(10, 0, true, full, &[])]),
    ];
    for (name, heals, checks) in cases {
        let mut quota = Quota::new(1_000, *heals);
        for &(size_bytes, compact_revision, leads, alarms, expected) in *checks {
            let usage = Usage { size_bytes, revision: 9, compact_revision };
            assert_eq!(quota.check(usage, leads, alarms), expected, "{name}: {usage:?}");
        }
    }
    let (mut quota, usage) = (Quota::new(1_000, true), Usage { size_bytes: 10, revision: 9, compact_revision: 0 });
    for _ in 0..2 {
        assert_eq!(quota.check(usage, true, full), [compact], "a failed compaction is repeated");
        quota.failed(compact);
    }
}

#[test]
fn compactors_keep_their_retention() {
    let periodic = |period_s: u64| Compactor::periodic(Instant(0), period_s * 1_000, 0);
    let (timeout, compacted) = (Err(EtcdError::Timeout), Err(EtcdError::Compacted));
    // The store's revision is the time in seconds. Each case has the second from which the member leads, the result of
    // the first compaction, and the second and revision of the first compactions.
    type Case = (Compactor, i64, Result<(), EtcdError>, [(i64, i64); 3]);
    let cases: [Case; 7] = [
        (periodic(100), 0, Ok(()), [(100, 0), (200, 90), (300, 190)]),
        (periodic(100), 0, compacted, [(100, 0), (200, 90), (300, 190)]),
        (periodic(100), 0, timeout, [(100, 0), (110, 0), (210, 100)]),
        (periodic(100), 150, Ok(()), [(150, 40), (250, 140), (350, 240)]),
        (periodic(7_200), 0, Ok(()), [(7_200, 0), (10_800, 3_240), (14_400, 6_840)]),
        (Compactor::revisions(20, 10_000), 0, Ok(()), [(30, 10), (40, 20), (50, 30)]),
        (Compactor::revisions(20, 10_000), 45, timeout, [(50, 30), (60, 40), (70, 50)]),
    ];
    for (nth, (mut compactor, leads_from_s, mut result, expected)) in cases.into_iter().enumerate() {
        let (mut now, mut found) = (Instant(0), Vec::new());
        while found.len() < expected.len() {
            now.0 += compactor.interval_ms();
            let second = now.0 as i64 / 1_000;
            if let Some(revision) = compactor.check(now, second, second >= leads_from_s) {
                found.push((second, revision));
                assert_eq!(compactor.finished(now, revision, result).is_err(), result == timeout, "case {nth}");
                result = Ok(());
            }
        }
        assert_eq!(found, expected, "case {nth}");
    }
    let mut idle = Compactor::revisions(20, 10_000);
    assert_eq!(idle.finished(Instant(0), 10, Ok(())), Ok(()));
    assert_eq!(idle.check(Instant(10_000), 30, true), None, "a revision is compacted once");
}

fn hashed(hash: u32, compact_revision: i64, revision: i64) -> Hashed {
    Hashed { kv: HashKv { hash, compact_revision, hash_revision: 9 }, revision }
}

/// The answers of the members 2, 3 and so on.
fn answers(hashes: &[Option<Hashed>]) -> Answers {
    (2..).zip(hashes.iter().copied()).collect()
}

#[test]
fn the_periodic_check_names_the_first_member_that_contradicts_the_leader() {
    let ours = hashed(0xa, 4, 9);
    // The leader's second hash, the hashes of its peers, and the mismatches.
    type Case<'a> = (Hashed, &'a [Option<Hashed>], &'a [(u64, Rule)]);
    let cases: &[Case] = &[
        (ours, &[Some(ours), None], &[]),
        (ours, &[Some(hashed(0xb, 3, 9))], &[]),
        (hashed(0xb, 6, 12), &[Some(hashed(0xa, 4, 12)), Some(hashed(0xc, 6, 10))], &[]),
        (ours, &[None, Some(hashed(0xb, 4, 9)), Some(hashed(0xc, 4, 9))], &[(3, Rule::Hash), (4, Rule::Hash)]),
        (ours, &[Some(hashed(0xa, 4, 10))], &[(2, Rule::Revision)]),
        (ours, &[Some(hashed(0xb, 5, 9))], &[(2, Rule::CompactRevision)]),
        (hashed(0xb, 4, 9), &[Some(hashed(0xb, 4, 9))], &[(1, Rule::Stable), (2, Rule::Hash)]),
    ];
    for (after, peers, expected) in cases {
        let (mut check, first) = PeriodicCheck::begin(1);
        let inputs = [Input::Hashed(ours), Input::Peers(answers(peers)), Input::CaughtUp];
        let steps = inputs.map(|input| check.step(input));
        assert_eq!((first, steps), (Step::Hash, [Step::AskPeers { revision: 9 }, Step::CatchUp, Step::Hash]));
        let Step::Done(findings) = check.step(Input::Hashed(*after)) else { panic!("{peers:?}: no end") };
        let found: Vec<_> = findings.mismatches.iter().map(|mismatch| (mismatch.member, mismatch.rule)).collect();
        assert_eq!(found, *expected, "{peers:?}");
        assert_eq!(findings.corrupt(), expected.first().map(|(member, _)| *member));
        let comparable = peers.iter().flatten().filter(|theirs| theirs.kv.compact_revision == ours.kv.compact_revision);
        assert_eq!(findings.checked, comparable.count(), "{peers:?}");
    }
}

#[test]
fn the_majority_decides_on_the_hash_of_a_compaction() {
    use Verdict::{Corrupt, Equal, Incomplete, Undecided};
    let [a, b, c] = [0xa, 0xb, 0xc].map(|hash| Some(hashed(hash, 4, 9)));
    let kept = [4, 9].map(|hash_revision| HashKv { hash: 0xa, compact_revision: 4, hash_revision });
    // Each round has the revision and the pause of its question, the answers, and the verdict.
    type Round<'a> = (i64, u64, &'a [Option<Hashed>], Verdict);
    let cases: &[&[Round]] = &[
        &[(9, 0, &[a, a], Equal)],
        &[(9, 0, &[a, b], Corrupt(vec![3]))],
        &[(9, 0, &[b, b], Corrupt(vec![1]))],
        &[(9, 0, &[a, a, b, c], Corrupt(vec![4, 5]))],
        &[(9, 0, &[b, c], Corrupt(vec![0]))],
        &[(9, 0, &[b, None], Undecided), (9, 1_000, &[b, a], Corrupt(vec![2]))],
        &[(9, 0, &[b, None], Undecided), (9, 1_000, &[b, None], Corrupt(vec![0]))],
        &[(9, 0, &[a, Some(hashed(0xb, 9, 9))], Incomplete { checked: 1 }), (4, 0, &[a, a], Equal)],
    ];
    for rounds in cases {
        let mut check = CompactionCheck::new(1);
        let mut next = check.begin(kept);
        for (revision, pause_ms, peers, expected) in *rounds {
            assert_eq!(next.map(|it| (it.ours.hash_revision, it.pause_ms)), Some((*revision, *pause_ms)), "{rounds:?}");
            let verdict;
            (verdict, next) = check.answered(&answers(peers));
            assert_eq!(verdict, *expected, "{rounds:?}");
        }
        assert_eq!(next, None, "{rounds:?}");
        assert_eq!(check.begin(kept).is_none(), rounds[0].3 == Equal, "only equal hashes are final: {rounds:?}");
    }
}

#[test]
fn the_leader_removes_expired_v2_keys_without_flooding_the_log() {
    // The time and the next expiry in ms, whether the member leads, whether it proposes, and how long it then waits.
    let checks = [
        (0, None, true, false, None),
        (0, Some(700), true, false, Some(500)),
        (500, Some(700), true, false, Some(200)),
        (700, Some(700), false, false, None),
        (700, Some(700), true, true, Some(500)),
        // The entry is lost.
        (1_199, Some(700), true, false, Some(1)),
        (1_200, Some(700), true, true, Some(500)),
        (1_210, Some(1_205), true, false, Some(40)),
        (1_250, Some(1_205), true, true, Some(500)),
    ];
    let mut expiry = Expiry::default();
    for (at_ms, next_ms, leads, proposes, wait_ms) in checks {
        let (now, unix_ns) = (Instant(at_ms), at_ms as i64 * 1_000_000);
        expiry.changed(next_ms.map(|ms: i64| ms * 1_000_000));
        assert_eq!(expiry.check(now, unix_ns, leads).is_some(), proposes, "at {at_ms} ms");
        assert_eq!(expiry.wait_ms(now, unix_ns, leads), wait_ms, "at {at_ms} ms");
    }
}

#[test]
fn a_postponed_expiry_wakes_the_job_only_if_the_former_one_was_due() {
    // The former and the new expiry at the time 10, and whether the job must wake.
    let cases = [
        (None, Some(20), true),
        (Some(20), Some(15), true),
        (Some(20), Some(30), false),
        (Some(20), None, false),
        (Some(10), Some(30), true),
        (Some(10), Some(10), false),
    ];
    for (old_ns, new_ns, wakes) in cases {
        assert_eq!(is_urgent(old_ns, new_ns, || 10), wakes, "from {old_ns:?} to {new_ns:?}");
    }
}

#[test]
fn a_lease_of_a_client_delays_a_defragmentation_no_longer_than_all_turns() {
    // The TTL of the lease, which never ends, the number of members, and the seconds of waiting.
    for (ttl_s, members, wait_s) in [(9_000_000, 3, 0), (60, 3, 0), (120, 1, 0), (120, 3, 240), (130, 5, 520)] {
        let mut defrag = AutoDefrag::default();
        let start = (0..1_000).map(|second| Instant(second * 1_000)).find(|now| {
            defrag.check(*now, 100 << 20, 1 << 20).expect("it is due");
            defrag.refused(*now, ttl_s, members)
        });
        assert_eq!(start, Some(Instant(wait_s * 1_000)), "{ttl_s} s, {members} members");
        assert_eq!(defrag.finished(Instant(wait_s * 1_000)), None, "the client's lease is revoked");
    }
}

#[test]
fn a_steady_store_is_not_defragmented() {
    const MIB: u64 = 1 << 20;
    // The file, the data before and after each compaction, and the first minute in which a defragmentation is due.
    for (file, data, due) in [(2_800, [1_000, 520], None), (2_800, [600, 600], Some(60)), (2_800, [300, 300], Some(0))]
    {
        let mut defrag = AutoDefrag::default();
        let is_due = |minute: &u64| {
            defrag.check(Instant(minute * 60_000), file * MIB, data[*minute as usize % 2] * MIB).is_some()
        };
        assert_eq!((0..600).find(is_due), due, "{file} MiB for {data:?}");
    }
}

/// No simulated run gets this far, because members with different data end it.
#[test]
fn the_checks_raise_their_alarms_and_begin_anew_after_a_failure() {
    let run = |job: &mut dyn Routine, steps: &[(Outcome, Action)]| {
        let facts = facts();
        for (outcome, action) in steps.iter().chain(steps) {
            assert_eq!(job.step(&facts, outcome.clone(), &mut Vec::new()), *action, "after {outcome:?}");
        }
        assert_eq!(job.step(&Facts { leads: false, ..facts }, Outcome::Due, &mut Vec::new()), Action::Rest);
    };
    let (ours, other) = (Some(hashed(1, 0, 9)), Some(hashed(2, 0, 9)));
    let peers = Outcome::Peers(answers(&[ours, other, ours, other]));
    let (ask, raise) = (Action::AskPeers { revision: 9, pause_ms: 0 }, |id| Action::Propose(Box::new(alarm(id))));
    for last in [Ok(()), Err(EtcdError::Timeout)] {
        let (done, end) = (Outcome::Answered(Ok(())), (Outcome::Answered(last), Action::Rest));
        let steps = [
            (Outcome::Due, Action::Hash),
            (Outcome::Hashed(ours), ask.clone()),
            (peers.clone(), Action::CatchUp),
            (done.clone(), Action::Hash),
            (Outcome::Hashed(ours), raise(3)),
            end.clone(),
        ];
        run(&mut PeriodicCheckJob::new(1, 1_000), &steps);
        let hashes = CompactionHashes::default();
        hashes.keep(hashed(1, 0, 9).kv, true);
        let steps = [(Outcome::Due, ask.clone()), (peers.clone(), raise(3)), (done, raise(5)), end];
        run(&mut CompactionCheckJob::new(1, 1_000, hashes), &steps);
    }
}
