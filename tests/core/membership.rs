//! The guard against a wiped member, and the checks before a membership change, as tables. Then both in a simulated
//! cluster.

use std::sync::Arc;

use lockstep_core::member::error::EtcdError::{self, *};
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::membership::guard::{Answer, Effect, Finding, ForeignCluster, Guard, Input, Local, judge};
use lockstep_core::member::membership::reconfigure::{Change, Checks, Promotion, Readiness, newcomer};
use lockstep_core::member::membership::{Member, Membership, ids};
use lockstep_core::member::raft::Status;
use lockstep_core::mvcc::Store;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::Announcement;
use lockstep_proto::raftpb::{Message, MessageType};
use lockstep_sim::disk::MemDisk;

use crate::simulation::played;

const LOCAL: Local = Local { member_id: 1, cluster_id: 0xc1 };

pub(crate) fn member(id: u64) -> Member {
    Member { id, peer_urls: vec![format!("http://m{id}:2380")], ..Member::default() }
}

fn store() -> Store {
    Store::open(Arc::new(MemDisk::new()), "db", Default::default()).expect("a new store").0
}

/// Members with the ids 1, 2 and so on, one for each letter: `V` is a voter and `L` a learner. A small letter is a
/// member that has never started.
fn membership(letters: &str) -> Membership {
    let (mut store, mut membership) = (store(), Membership::default());
    for (id, letter) in (1..).zip(letters.chars()) {
        let name = if letter.is_uppercase() { format!("m{id}") } else { String::new() };
        let member = Member { name, is_learner: letter.eq_ignore_ascii_case(&'l'), ..member(id) };
        let change = Change::Add { member, max_learners: Some(9) }.to_conf_change();
        membership.apply_conf_change(&mut store, &change).expect("a new member");
    }
    membership
}

// The guard.

/// Members 1 to 6 of this cluster. With `knows`, member 1 has published its client URLs.
fn listing(cluster_id: u64, knows: bool) -> Answer {
    let mut members: Vec<Member> = (1..=6).map(member).collect();
    members[0].client_urls.extend(knows.then(|| "http://m1:2379".to_owned()));
    Answer::Cluster { cluster_id, members }
}

#[test]
fn answers_are_judged() {
    use ForeignCluster::{Ignore, Refuse, Tolerate};
    let old = Member { id: ids::member_id(&member(2).peer_urls, "old"), ..member(2) };
    let old = || Answer::Cluster { cluster_id: 0xc2, members: vec![old.clone()] };
    let foreign = Ok(Finding::Foreign { cluster_id: 0xc2 });
    let cases = [
        (Answer::Silent, Refuse, Ok(Finding::Silent)),
        (Answer::NoMembers, Refuse, Ok(Finding::Newcomer)),
        (listing(0xc1, false), Refuse, Ok(Finding::Confirms)),
        (listing(0xc1, true), Ignore, Err("has already been bootstrapped")),
        (listing(0xc2, true), Tolerate { token: "new" }, Err("has already been bootstrapped")),
        (listing(0xc2, true), Ignore, foreign),
        (old(), Refuse, Err("list the members of one cluster only")),
        (old(), Tolerate { token: "new" }, foreign),
        (old(), Tolerate { token: "old" }, Err("has the same --initial-cluster-token (old)")),
    ];
    for (answer, policy, expected) in cases {
        match (judge(LOCAL, &member(2), &answer, policy), expected) {
            (Err(reason), Err(part)) => assert!(reason.contains(part), "{reason}"),
            (found, expected) => assert_eq!(found, expected.map_err(str::to_owned), "{answer:?} {policy:?}"),
        }
    }
}

#[test]
fn only_a_member_without_a_past_is_guarded() {
    for (term, vote, joins, is_open) in
        [(1, 0, false, false), (2, 0, false, true), (1, 2, false, true), (0, 0, true, true)]
    {
        let guard = Guard::new(LOCAL, &Status { term, vote, ..Status::default() }, joins);
        assert_eq!(guard.is_open(), is_open, "term {term}, vote {vote}");
    }
}

/// Each script is for member 1 of three. A step is an input and its effects, and takes 60 ms.
#[test]
fn the_guard_follows_its_scripts() {
    let ask = ("MsgPreVote 2", "ask 2, ask 3");
    let scripts: &[(&str, &[(&str, &str)])] = &[
        (
            "a new member follows its leader",
            &[
                ("MsgHeartbeat 2", "ask 2, ask 3"),
                ("MsgApp 2", ""),
                ("MsgPreVote 3", ""),
                ("confirms 2", "MsgHeartbeat 2, MsgApp 2, MsgPreVote 3, open"),
                ("knows 3", "open"),
            ],
        ),
        ("a wiped member stops", &[ask, ("knows 2", "wait"), ("confirms 3", ""), ("MsgApp 3", ""), ("wake", "stop")]),
        (
            "another wiped member vouches only for itself",
            &[ask, ("silent 3", ""), ("empty 2", "MsgPreVote 2"), ("MsgVote 3", "ask 3"), ("knows 3", "wait")],
        ),
        (
            "a silent peer is asked again after a pause",
            &[ask, ("silent 2", ""), ("MsgVote 2", ""), ("MsgVote 2", "ask 2"), ("empty 2", "MsgVote 2")],
        ),
        (
            "a leader that was added later is asked at the URL that a peer lists",
            &[
                ("MsgApp 6", "ask 2, ask 3"),
                ("confirms 3", ""),
                ("MsgApp 6", "ask 4, ask 5, ask 6"),
                ("confirms 6", "MsgApp 6, open"),
            ],
        ),
        (
            "a snapshot is not held",
            &[("MsgSnap 2", "ask 2, ask 3"), ("confirms 2", ""), ("MsgSnap 2", "MsgSnap 2, open")],
        ),
        (
            "the peer has applied this process's publication first",
            &[ask, ("knows 2", "wait"), ("published", "open"), ("wake", "open")],
        ),
    ];
    let membership = membership("VVV");
    for (name, script) in scripts {
        let mut guard = Guard::new(LOCAL, &Status { term: 1, ..Status::default() }, false);
        for (step, (line, expected)) in (0..).zip(*script) {
            let effects = guard.step(Instant(60 * step), &membership, input(line));
            let mut shown: Vec<String> = effects.iter().map(show).collect();
            shown.extend(guard.is_open().then(|| "open".to_owned()));
            assert_eq!(shown.join(", "), *expected, "{name}: {line}");
        }
    }
}

fn input(line: &str) -> Input {
    let (word, peer) = line.split_once(' ').map_or((line, 0), |(word, id)| (word, id.parse().expect("an id")));
    let answer = match word {
        "published" => return Input::Published,
        "wake" => return Input::Wake,
        "silent" => Answer::Silent,
        "empty" => Answer::NoMembers,
        "confirms" => listing(0xc1, false),
        "knows" => listing(0xc1, true),
        kind => {
            let kind = MessageType::from_str_name(kind).expect("a kind of message") as i32;
            return Input::Message(Box::new(Message { r#type: Some(kind), from: Some(peer), ..Message::default() }));
        }
    };
    Input::Answer { peer: member(peer), answer }
}

fn show(effect: &Effect) -> String {
    match effect {
        Effect::Deliver(message) => format!("{} {}", message.r#type().as_str_name(), message.from()),
        Effect::Ask(peer) => format!("ask {}", peer.id),
        Effect::WakeAfter { .. } => "wait".to_owned(),
        Effect::Stop(_) => "stop".to_owned(),
    }
}

// The checks before a change.

/// What member 1 knows while it leads. `peers` has one character for each of the members 2, 3 and so on: `+` is
/// connected for 5 s, `~` for a little less, and `-` is not connected.
pub(crate) fn checks<'a>(membership: &'a Membership, peers: &str) -> Checks<'a> {
    let connected = (2..).zip(peers.chars()).filter(|(_, sign)| *sign != '-');
    let connected_ms = connected.map(|(id, sign)| (id, if sign == '+' { 5_000 } else { 4_999 })).collect();
    Checks { local: 1, leader: 1, membership, connected_ms, strict: true }
}

#[test]
fn changes_that_risk_the_quorum_are_refused() {
    let add = |is_learner| Change::Add { member: Member { is_learner, ..member(9) }, max_learners: None };
    let remove = |id| Change::Remove { id };
    let promote = |id, is_ready| Change::Promote { id, is_ready };
    let cases: &[(&str, &str, Change, Option<EtcdError>)] = &[
        ("V", "", add(false), None),
        ("Vv", "-", add(false), Some(MemberNotEnoughStarted)),
        ("Vv", "-", add(true), Some(Unhealthy)),
        ("VVV", "++", add(false), None),
        ("VVV", "+~", add(false), Some(Unhealthy)),
        ("VVV", "+-", add(true), Some(Unhealthy)),
        ("VVVL", "+-+", add(false), Some(Unhealthy)),
        ("VVVVV", "+++-", add(false), None),
        ("VVVVV", "++--", add(false), Some(Unhealthy)),
        ("V", "", remove(1), Some(MemberNotEnoughStarted)),
        ("VV", "+", remove(1), None),
        ("VVV", "++", remove(2), None),
        ("VVV", "+~", remove(2), Some(Unhealthy)),
        ("VVV", "+-", remove(1), Some(Unhealthy)),
        ("VVV", "+-", remove(3), None),
        ("VVv", "+-", remove(2), Some(MemberNotEnoughStarted)),
        ("VVVV", "++-", remove(2), None),
        ("VvvL", "--+", remove(4), None),
        ("VVVL", "---", promote(4, true), None),
        ("VVVL", "+++", promote(4, false), Some(LearnerNotReady)),
        ("VvvL", "--+", promote(4, true), Some(MemberNotEnoughStarted)),
        ("Vvv", "--", Change::Update { id: 2, peer_urls: member(9).peer_urls }, None),
    ];
    for (members, peers, change, expected) in cases {
        let membership = membership(members);
        let error = |strict| Checks { strict, ..checks(&membership, peers) }.change(change).err().map(|r| r.error);
        assert_eq!(error(true), *expected, "{members} {peers} {change:?}");
        assert_eq!(error(false), expected.filter(|error| *error == LearnerNotReady), "{members} {change:?}");
    }
}

#[test]
fn a_learner_is_ready_with_nine_tenths_of_the_log() {
    let membership = membership("VVLl");
    // The member, its connection, its progress, the ticks that have passed, and the verdict.
    let cases = [
        (3, "++", Some((90, 100)), 0, Readiness::Ready),
        (3, "++", Some((89, 100)), 2, Readiness::Undecided),
        (3, "++", Some((89, 100)), 3, Readiness::Behind),
        (3, "+-", Some((89, 100)), 0, Readiness::Behind),
        (3, "+~", None, 0, Readiness::Undecided),
        (2, "--", None, 0, Readiness::Ready),
    ];
    for (id, peers, progress, ticks, expected) in cases {
        assert_eq!(checks(&membership, peers).readiness(id, progress, ticks), expected, "{id} {peers} {progress:?}");
    }
    let leader = checks(&membership, "+++");
    assert_eq!(leader.learners_to_promote(), [3]);
    assert_eq!([2, 3, 9].map(|to| leader.transfer(to)), [Ok(()), Err(BadLeaderTransferee), Err(BadLeaderTransferee)]);
    let follower = Checks { leader: 2, ..leader };
    assert_eq!(follower.readiness(3, Some((1, 1)), 0), Readiness::NotLeader);
    assert_eq!((follower.learners_to_promote().len(), follower.transfer(2)), (0, Err(NotLeader)));
}

#[test]
fn the_way_of_a_promotion_depends_on_the_release_of_the_leader() {
    use Promotion::{AskReadiness, Forward, Impossible};
    // What the leader has announced, and the ways with and without a token.
    for (generation, ways) in [(0, [Forward, Impossible]), (Generation::Tenants as u64, [AskReadiness, AskReadiness])] {
        let mut membership = membership("VV");
        membership.announce(&mut store(), 2, &Announcement { generation, asks: false });
        let checks = Checks { leader: 2, ..checks(&membership, "+") };
        assert_eq!([true, false].map(|has_token| checks.promotion(true, has_token)), ways, "{generation}");
        assert_eq!(checks.promotion(false, false), Forward);
    }
}

#[test]
fn a_newcomer_never_gets_the_id_of_a_removed_member() {
    let (mut store, mut membership) = (store(), membership("V"));
    let first = newcomer(&membership, member(2).peer_urls, false, 1_000);
    for change in [Change::Add { member: first.clone(), max_learners: None }, Change::Remove { id: first.id }] {
        membership.apply_conf_change(&mut store, &change.to_conf_change()).expect("it is allowed");
    }
    assert_ne!(newcomer(&membership, first.peer_urls, false, 1_000).id, first.id);
}

// In a simulated cluster.

/// Each case has a scenario, and parts of its trace in their order.
#[test]
fn simulated_members_run_the_guard_and_the_checks() {
    let cases: &[(&str, &[&str])] = &[
        (
            include_str!("../../sim/scenarios/wiped-member.scenario"),
            &["3 starts, life 2", "3 stops: member 3 has already been", "to remove 3", "to add 4", "4 has published"],
        ),
        ("members 3\nuntil 12s\n4s wipe 3 for 1s\n", &["3 does not start: member 3 has already been", "to remove 3"]),
        // Two wiped members hear only each other at first.
        (
            "members 5\nuntil 18s\n4s wipe 4 first for 4s\n4s wipe 5 for 1ms\n",
            &["4 asks 5", "1 starts, life 2", "4 stops: member 4 has already been"],
        ),
        // A joining member publishes its attributes and restarts before it has an entry. Later it is wiped.
        (
            "members 3\nuntil 18s\nknob spares 1\n3s drop *->4 MsgApp for 4s\n3s add 4 by 1\n6s restart 4 for 100ms\n\
             10s wipe 4 for 1ms\n",
            &["4 starts, life 2", "4 has published", "4 does not start: member 4 has already been"],
        ),
        // An empty initial member joins restored ones, and restarts before it has their snapshot. Later it is wiped.
        (
            "members 3\nuntil 18s\ndefaults server\nknob restored_puts 5\nknob restored_without 2\n\
             0s drop *->2 MsgSnap for 6s\n4s restart 2 for 100ms\n11s wipe 2 for 1ms\n",
            &["2 starts, life 2", "2 has published", "2 does not start: member 2 has already been"],
        ),
        // A joining member loses power while its first write hangs. It must not have published its attributes by then.
        (
            "members 3\nuntil 18s\nknob spares 1\nknob publish 1\n3s add 4 by 1\n3.05s slow-disk 4 by 9s for 3s\n\
             7s crash 4 for 100ms\n",
            &["4 starts, life 2", "4 has published"],
        ),
        (
            "members 3\nuntil 18s\nknob spares 1\nknob strict_reconfig 1\n4s learner 4 by 1\n6s isolate 4 for 2s\n\
             6s learner 4 by 1\n7s promote 4 by 2\n10s promote 4 by 2\n",
            &["1 refuses the change: etcdserver: unhealthy", "2 refuses the change: etcdserver: can only promote"],
        ),
    ];
    for (scenario, parts) in cases {
        let trace = played(scenario);
        let mut rest = &*trace;
        for part in *parts {
            rest = rest.split_once(part).unwrap_or_else(|| panic!("{part:?} does not come next\n{scenario}")).1;
        }
    }
}
