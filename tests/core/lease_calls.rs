//! Keep-alives and `LeaseTimeToLive`: their way to the leader, and the leader's answer.

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::lease::route::{Input, Route, Step};
use lockstep_core::member::lease::serve::{Renewals, Unable, time_to_live};
use lockstep_core::member::lease::{Change, Keeper, Settings};
use lockstep_core::ports::clock::Instant;

use crate::simulation::played;

#[test]
fn a_request_follows_the_leader_until_it_times_out() {
    use {Input::*, Step::*};
    let to = |leader| Forward { leader };
    let (deposed, failed) = (Input::Unable(self::Unable::NotPrimary), |why| Input::Unable(self::Unable::Failed(why)));
    // Member 1 receives the request at 0 ms, and has 1,000 ms for it. Each case has the leader at that time, the
    // first step, and then inputs with their times and steps.
    type Case<'a> = (&'a str, u64, Step, &'a [(u64, Input, Option<Step>)]);
    let cases: &[Case] = &[
        ("the leader hangs", 2, to(2), &[(300, Leader(2), None), (400, Leader(3), Some(to(3)))]),
        ("this member hangs", 1, Serve, &[(400, Leader(3), Some(to(3)))]),
        ("this member is elected", 2, to(2), &[(10, Leader(0), Some(Pause)), (20, Leader(1), Some(Serve))]),
        ("a refusal", 2, to(2), &[(10, Unanswered, Some(Pause)), (59, Timer, None), (60, Timer, Some(to(2)))]),
        (
            "a pause ends early",
            1,
            Serve,
            &[(10, deposed, Some(Pause)), (20, Leader(2), Some(to(2))), (60, Timer, None)],
        ),
        ("no answer", 2, to(2), &[(999, Timer, None), (1_000, Timer, Some(Fail(EtcdError::Timeout)))]),
        ("no leader", 0, Pause, &[(50, Timer, Some(Pause)), (1_000, Timer, Some(Fail(EtcdError::NoLeader)))]),
        ("a late leader", 0, Pause, &[(1_000, Leader(2), Some(Fail(EtcdError::Timeout)))]),
        ("an error", 1, Serve, &[(10, failed(EtcdError::Stopped), Some(Fail(EtcdError::Stopped)))]),
    ];
    for (name, leader, first, inputs) in cases {
        let (mut route, step) = Route::begin(Instant(0), 1, *leader, 1_000);
        assert_eq!(step, *first, "{name}");
        for (at_ms, input, expected) in *inputs {
            let is_due = route.wake_at() <= Instant(*at_ms);
            assert!(*input != Timer || is_due == expected.is_some(), "{name}: the timer at {at_ms} ms");
            assert_eq!(route.step(Instant(*at_ms), *input), *expected, "{name}: {input:?} at {at_ms} ms");
        }
    }
}

/// The keeper of the leader of term 2, which has granted lease 7 for 5 s at 0 ms.
fn keeper() -> Keeper {
    let mut keeper = Keeper::new(Settings::new(1_000));
    keeper.role(Instant(0), 2, lockstep_core::member::raft::Role::Leader);
    keeper.changed(Instant(0), &[Change::Granted { id: 7, ttl_s: 5, remaining_s: 0 }]);
    keeper
}

#[test]
fn only_a_confirmed_leader_renews() {
    // The result of the read-index round, the time, and the answer for the leases 7 and 8. The deadline is at 7 s.
    let cases = [
        (Some(2), 1_000, Ok(Some(vec![5, 0]))),
        (None, 1_000, Err(Unable::NotPrimary)),
        (Some(1), 1_000, Err(Unable::NotPrimary)),
        // The lease has expired, and the answer waits for its revocation.
        (Some(2), 6_500, Ok(None)),
        (Some(2), 7_000, Err(Unable::Failed(EtcdError::Timeout))),
    ];
    for (led, at_ms, expected) in cases {
        let renewals = Renewals::confirmed(led, 2, Instant(7_000));
        let answer = renewals.and_then(|mut renewals| renewals.renew(Instant(at_ms), &mut keeper(), &[7, 8]));
        assert_eq!(answer, expected, "{led:?} at {at_ms} ms");
    }
}

#[test]
fn only_a_confirmed_leader_tells_the_time_to_live() {
    let cases = [
        (Some(2), 7, Ok(Some((3, 5)))),
        (Some(2), 8, Ok(None)),
        (Some(1), 7, Err(Unable::NotPrimary)),
        (None, 7, Err(Unable::NotPrimary)),
    ];
    for (led, lease, expected) in cases {
        let answer = time_to_live(Instant(1_500), &mut keeper(), led, lease);
        assert_eq!(answer.map(|found| found.map(|left| (left.ttl, left.granted_ttl))), expected, "{led:?}, {lease}");
    }
}

/// A follower once waited for a paused leader until the request timed out, and the lease was lost at the next leader.
#[test]
fn a_keep_alive_reaches_the_next_leader_at_once() {
    let trace = played(
        "members 3\nuntil 21s\nknob request_timeout_ms 7000\n\
         2s client 1 at 3 grant 7 2\n2.1s client 1 at 3 keep 7 every 500ms\n3s pause 1 for 9s\n",
    );
    assert!(!trace.contains("of lease 7: 0 s"), "{trace}");
    assert!(trace.matches("of lease 7: 2 s").count() > 25, "{trace}");
}

/// A step of the keeper proposes 32 of the 40 checkpoints. The keep-alive arrives before the next step, which records
/// the time that was left before it. That is safe, because the answer waits for the reset. `lease-times` once objected.
#[test]
fn a_keep_alive_waits_for_a_queued_checkpoint_and_its_reset() {
    let grants: String = (1..=40).map(|id| format!("2s client {id} at 1 grant {id} 3\n")).collect();
    for (keep_ms, recorded_s) in [(2_552, 3), (3_152, 2)] {
        let trace = played(&format!(
            "members 1\nuntil 12s\nknob clients 40\nknob sizes_seed 1\nknob stage_us 5000\n\
             knob lease_checkpoint_ms 500\n{grants}{keep_ms}ms client 40 at 1 keep 40 every 2s\n"
        ));
        let parts = [&format!(" 40:{recorded_s}]"), "checkpoint 40:0]", "of lease 40: 3 s"];
        let [checkpoint, reset, answer] = parts.map(|part| trace.find(part).expect(part));
        assert!(checkpoint < reset && reset < answer, "{trace}");
    }
}
