//! A contender in the queue of a lock or an election: which request follows which response.

use lockstep_core::member::apply::Response;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::ops::{modified_at, op};
use lockstep_core::member::queue::{self, Attempts, Contender, Effects, Goal, Input, Place, Request};
use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::{
    RangeResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse, WatchResponse, response_op,
};
use lockstep_proto::mvccpb::event::EventType;
use lockstep_proto::mvccpb::{Event, KeyValue};

use crate::simulation::played;

/// The create revision of the contender's key. All responses have the revision 9, unless they create the key.
const OWN: i64 = 5;

/// Each step is `response > effects`, or what becomes of the first txn: `late`, `lost` or `hidden`. The contender
/// is done after the last one, and not before.
const LOCKS: &[&str] = &[
    "created > won 5",
    "found > claim, first > won 9",
    "found > claim, busy > claim, refused > enter, created > won 5",
    "created-behind > look, none > check, rewritten > claim, first > won 9",
    "created-behind > look, none > check, rewritten > claim, refused > mutex: session is expired",
    "created-behind > look, key > watch, put >, delete > look, key > watch, delete > look, none > check, own > won 9",
    "created-behind > look, key > watch, compacted > look, none > check, own > won 9",
    "created-behind > look, none > check, none > mutex: session is expired",
    "created-behind > look, none > check, recreated > mutex: session is expired",
    // Timeouts cost no place while there is a leader.
    "busy > enter, found-behind > claim, second > look, busy > look, none > check, busy > check, rewritten > won 9",
    // The first txn may be applied after its timeout.
    "busy > enter, late, found > won 9",
    // Without a leader, the call writes nothing to learn its outcome.
    "leaderless > wait etcdserver: request timed out, leaderless > wait, late, over > leave, applied >",
    "leaderless > wait etcdserver: request timed out, lost, over >",
    "leaderless > wait etcdserver: request timed out, busy > settle, busy > settle, late, found > leave, applied >",
    "leaderless > wait etcdserver: request timed out, busy > settle, late, denied > leave, applied >",
    "leaderless > wait etcdserver: request timed out, busy > settle, leaderless > wait, lost, leaderless >",
    "leaderless > wait etcdserver: request timed out, busy > settle, refused >",
    // Another call has created the key, unless a snapshot has hidden that this one has.
    "leaderless > wait etcdserver: request timed out, busy > settle, found-behind >",
    "leaderless > wait etcdserver: request timed out, hidden, over > settle, found > leave-unless-oldest, applied >",
    "created-behind > look, leaderless > leave, applied > etcdserver: request timed out",
    "created-behind > look, key > watch, denied > leave, busy > leave denied, busy > leave, denied >",
    // A canceled call deletes what it has written, unless an earlier call may hold the lock.
    "cancel > wait, late, over > leave, applied >",
    "cancel > wait, lost, over >",
    "cancel > wait, busy > settle, late, found > leave, applied >",
    "found > claim, cancel >, first >",
    "found-behind > claim, cancel >, second > leave-claimed, applied >",
    "created-behind > look, key > watch, cancel > leave, applied >",
    "created-behind > look, denied > leave, cancel >, applied >",
];

const CAMPAIGNS: &[&str] = &[
    "created > look, key > watch, delete > look, none > check, own > won 5",
    "created > look, none > check, none > election: not leader",
    "created > look, none > check, recreated > election: not leader",
    "found > proclaim, first > won 9",
    "found-behind > proclaim, second > look, none > check, busy > check, rewritten > won 9",
    "created > look, none > check, rewritten > claim, first > won 5",
    "found > proclaim, leaderless > leave-unless-oldest, applied > etcdserver: request timed out",
    "created > look, key > watch, denied > leave denied, cancel >, applied >",
];

#[test]
fn contenders_wait_win_and_leave() {
    for (goal, cases) in [(Goal::Lock, LOCKS), (Goal::Lead("v".into()), CAMPAIGNS)] {
        for case in cases {
            let (mut contender, first) = Contender::begin(place(), goal.clone());
            assert_eq!(first, Request::Txn(place().enter(&goal)));
            let mut attempts = Attempts::default();
            attempts.proposed(1);
            for step in case.split(", ") {
                assert!(!contender.is_done(), "{case}: done before {step}");
                let Some((response, expected)) = step.split_once(" >") else {
                    match (step, input("created")) {
                        ("late", Input::Txn(created)) => _ = attempts.answered(1, &Ok(Response::Txn(created))),
                        ("lost", _) => _ = attempts.answered(1, &Err(EtcdError::LeaderChanged)),
                        _ => attempts.skipped_entries(),
                    }
                    continue;
                };
                contender.learn(&attempts);
                assert_eq!(
                    describe(&goal, queue::step_in_cluster(&mut contender, true, input(response))),
                    expected.trim(),
                    "{case}: {step}"
                );
            }
            assert!(contender.is_done(), "{case}");
        }
    }
}

#[test]
fn a_call_whose_lease_no_client_knows_leaves_even_as_the_oldest() {
    let (mut contender, _) = queue::begin_with_own_lease(place(), Goal::Lock);
    contender.step(input("created-behind"));
    assert_eq!(contender.step(Input::Canceled).request, Some(Request::Txn(queue::leave(place().key, OWN))));
}

#[test]
fn beside_an_earlier_release_no_call_deletes_the_oldest_key() {
    let (mut contender, _) = Contender::begin(place(), Goal::Lock);
    contender.step(input("created-behind"));
    let effects = queue::step_in_cluster(&mut contender, false, Input::Canceled);
    assert_eq!(describe(&Goal::Lock, effects), "leave-unless-oldest");
}

#[test]
fn keys_are_those_of_client_libraries() {
    for (lease, key) in [(255, "a/ff"), (-255, "a/-ff"), (i64::MIN, "a/-8000000000000000")] {
        assert_eq!(Place::of(b"a", lease).key, key);
    }
}

#[test]
fn calls_at_different_members_share_a_queue() {
    let script = "1 at 1 grant 1 60 | 2 at 2 grant 2 60 | 3 at 3 grant 3 60 | 4 at 1 grant 4 60
        1 at 1 contend lock/a 1 | 2 at 2 contend lock/a 2 | 3 at 3 contend lock/a 3 | 4 at 1 contend lock/a 4
        2 at 2 abandon lock/a 2 | 3 at 3 revoke 3 | 1 at 1 exit lock/a 1 | 4 at 1 fenced lock/a 4 4.1";
    let line = |(nth, line): (usize, &str)| format!("{}ms client {}\n", 2_000 + 100 * nth, line.trim());
    let lines: String = script.split(['|', '\n']).enumerate().map(line).collect();
    let trace = played(&format!("members 3\nuntil 9s\n{lines}"));
    let mut heard: Vec<_> = trace.lines().filter_map(|line| Some(line.split_once(" hears of #")?.1)).collect();
    heard.sort_unstable();
    assert_eq!(heard, ["5: owns rev:2", "7: unknown: mutex: session is expired", "8: owns rev:8"], "{trace}");
}

/// The first call is canceled at each moment around its own txn, and around the end of its predecessor.
#[test]
fn a_repeated_call_keeps_the_key_that_it_has_won() {
    for (room, value) in [("lock/a", ""), ("elect/a", "v")] {
        for canceled_ms in (2_301..2_310).chain(2_497..2_508) {
            let trace = played(&format!(
                "members 3\nuntil 4s
                2000ms client 1 at 1 grant 1 60
                2000ms client 2 at 2 grant 2 60
                2000ms client 4 at 3 grant 4 60
                2200ms client 1 at 1 contend {room} 1 {value}
                2300ms client 2 at 2 contend {room} 2 {value}
                {canceled_ms}ms client 2 at 2 abandon {room} 2
                2301ms client 3 at 1 contend {room} 2 {value}
                2400ms client 4 at 3 contend {room} 4 {value}
                2500ms client 1 at 1 exit {room} 1\n"
            ));
            let owns = |client| trace.lines().any(|line| line.contains(client) && line.contains(": owns"));
            assert_ne!(owns("client 3 hears"), owns("client 4 hears"), "{room}, canceled at {canceled_ms} ms");
        }
    }
}

/// The txn is in the leader's log when its followers are gone, and is committed after the call has failed. Its key held
/// the lock from then on.
#[test]
fn a_call_that_fails_in_an_outage_leaves_no_key() {
    for (room, value) in [("lock/a", ""), ("elect/a", "v")] {
        let traces = [(1, 2, 3), (2, 3, 1), (3, 1, 2)].map(|(at, one, other)| {
            played(&format!(
                "members 3\nuntil 30s
                2000ms client 1 at 1 grant 1 600
                2000ms client 2 at 1 grant 2 600
                3000ms crash {one} for 9s
                3000ms crash {other} for 15s
                3010ms client 1 at {at} contend {room} 1 {value}
                22000ms client 2 at 1 contend {room} 2 {value}\n"
            ))
        });
        for trace in traces {
            let heard = |client, what| trace.lines().any(|line| line.contains(client) && line.contains(what));
            assert!(heard("client 1 hears", "timed out") && heard("client 2 hears", ": owns"), "{trace}");
        }
    }
}

fn place() -> Place {
    Place::of(b"a", 7)
}

fn input(word: &str) -> Input {
    let header = |revision| Some(ResponseHeader { revision, ..Default::default() });
    let kv =
        |create_revision, value: &'static str| KeyValue { create_revision, value: value.into(), ..Default::default() };
    let range = |kvs| RangeResponse { header: header(9), kvs, ..Default::default() };
    let read = |kv| ResponseOp { response: Some(response_op::Response::ResponseRange(range(vec![kv]))) };
    let txn =
        |succeeded, revision, responses| Input::Txn(TxnResponse { header: header(revision), succeeded, responses });
    let event = |kind: EventType| {
        let events = vec![Event { r#type: kind.into(), ..Default::default() }];
        Input::Watched(WatchResponse { events, ..Default::default() })
    };
    let failed = |message: &str, has_leader| Input::Failed { message: message.to_owned(), has_leader };
    match word {
        "created" => txn(true, OWN, vec![ResponseOp::default(), read(kv(OWN, "v"))]),
        "created-behind" => txn(true, OWN, vec![ResponseOp::default(), read(kv(2, ""))]),
        "found" => txn(false, 9, vec![read(KeyValue { mod_revision: OWN, ..kv(OWN, "v") }), read(kv(OWN, "v"))]),
        "found-behind" => txn(false, 9, vec![read(kv(OWN, "v")), read(kv(2, ""))]),
        "applied" | "refused" => txn(word == "applied", 9, Vec::new()),
        "key" => Input::Range(range(vec![kv(2, "")])),
        "first" => txn(true, 9, vec![ResponseOp::default(), read(kv(OWN, ""))]),
        "second" => txn(true, 9, vec![ResponseOp::default(), read(kv(2, ""))]),
        "rewritten" => Input::Range(range(vec![KeyValue { mod_revision: 9, ..kv(OWN, "") }])),
        "own" => Input::Range(range(vec![kv(OWN, "")])),
        "recreated" => Input::Range(range(vec![kv(OWN + 2, "")])),
        "none" => Input::Range(range(Vec::new())),
        "put" => event(EventType::Put),
        "delete" => event(EventType::Delete),
        "compacted" => Input::Watched(WatchResponse { canceled: true, ..Default::default() }),
        "busy" | "leaderless" => failed(EtcdError::Timeout.message(), word == "busy"),
        "denied" => failed("denied", true),
        "cancel" => Input::Canceled,
        "over" => Input::Outcomes,
        _ => panic!("{word} is no response"),
    }
}

fn deletion(written: i64) -> TxnRequest {
    let mut txn = queue::leave(place().key, OWN);
    txn.compare.push(modified_at(&place().key, written));
    txn
}

fn describe(goal: &Goal, Effects { request, answer, .. }: Effects) -> String {
    let known = [
        ("enter", Request::Txn(place().enter(goal))),
        ("wait", Request::Outcomes),
        ("settle", Request::Txn(place().settle())),
        ("leave", Request::Txn(deletion(OWN))),
        ("leave-claimed", Request::Txn(deletion(9))),
        ("look", Request::Range(place().predecessor(OWN))),
        ("watch", Request::Watch { key: Default::default(), start_revision: 9 }),
        ("check", Request::Range(place().own())),
    ];
    let guarded = [queue::leave(place().key, OWN), deletion(OWN)].map(|txn| vec![op(Op::RequestTxn(txn))]);
    let name = |request| match &request {
        Request::Txn(txn) if txn.success.is_empty() && guarded.contains(&txn.failure) => {
            "leave-unless-oldest".to_owned()
        }
        Request::Txn(txn)
            if txn.failure.is_empty()
                && let Some(Op::RequestPut(put)) = &txn.success[0].request =>
        {
            if put.ignore_value { "claim" } else { "proclaim" }.to_owned()
        }
        _ => known.iter().find(|known| known.1 == request).map_or(format!("{request:?}"), |known| known.0.into()),
    };
    let answer = answer.map(|answer| match answer {
        Ok(won) => {
            assert_eq!(won.revision, OWN);
            format!("won {}", won.header.expect("a header").revision)
        }
        Err(message) => message,
    });
    request.map(name).into_iter().chain(answer).collect::<Vec<_>>().join(" ")
}
