//! Messages of faulty peers never stop a member, and never make the member send wrong votes, acknowledgements or
//! responses.
//!
//! raft-rs panics on some messages that no correct peer sends, and acts on others of this kind as if they were
//! valid. `src/core/member/raft/inbound.rs` drops both before raft-rs receives them.

use std::sync::Arc;

use lockstep_core::member::apply::{self, Applier};
use lockstep_core::member::membership::{self, ids};
use lockstep_core::member::nonce::Nonce;
use lockstep_core::member::raft::{Config, Consensus, Effect, Input, Proposal, ReadRequest, Recovered, Role, Stamp};
use lockstep_core::mvcc::Store;
use lockstep_core::ports::clock::Instant;
use lockstep_core::ports::dice::SeededDice;
use lockstep_proto::raftpb::{
    ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Message,
    MessageType::{self, *},
    Snapshot, SnapshotMetadata,
};
use lockstep_sim::disk::MemDisk;
use lockstep_testing::soak;
use prost::Message as _;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

const BOOTSTRAP_INDEX: u64 = 3;
const EPOCH: u64 = 7;
const LATER: Instant = Instant(1_000_000);

/// Member 1 of a cluster with the members 1, 2 and 3.
struct Member {
    consensus: Consensus,
    sent: Vec<Message>,
    reads_ready: Vec<(u64, u64)>,
    stopped: Option<String>,
}

impl Member {
    fn config() -> Config {
        Config {
            id: 1,
            election_ticks: 10,
            heartbeat_ticks: 1,
            pre_vote: true,
            check_quorum: true,
            log_cache_bytes: 1 << 20,
            log_slack_entries: 1,
            log_catch_up_entries: 5_000,
            epoch: EPOCH,
            dice: Arc::new(SeededDice::new(1)),
        }
    }

    fn follower() -> Member {
        let recovered = Recovered {
            hard_state: HardState { term: Some(1), vote: Some(0), commit: Some(BOOTSTRAP_INDEX) },
            conf_state: ConfState { voters: vec![1, 2, 3], ..Default::default() },
            applied: BOOTSTRAP_INDEX,
            truncated: (0, 0),
            term_runs: vec![(1, 1)],
            last_index: BOOTSTRAP_INDEX,
            entries: (1..=BOOTSTRAP_INDEX).map(|index| entry(1, index)).collect(),
            removed: Vec::new(),
        };
        let consensus = Consensus::new(Member::config(), recovered).expect("a bootstrapped member");
        let mut member = Member { consensus, sent: Vec::new(), reads_ready: Vec::new(), stopped: None };
        member.receive(Message { commit: Some(BOOTSTRAP_INDEX), ..message(MsgHeartbeat, 2) });
        assert_eq!((member.consensus.status().role, member.consensus.status().leader), (Role::Follower, 2));
        member.sent.clear();
        member
    }

    /// Member 1 as the leader of term 3, with one committed entry of that term.
    fn leader() -> Member {
        let mut member = Member::candidate();
        member.receive(Message { term: Some(3), ..message(MsgPreVoteResp, 2) });
        member.receive(Message { term: Some(3), ..message(MsgVoteResp, 2) });
        member.receive(Message { term: Some(3), index: Some(BOOTSTRAP_INDEX + 1), ..message(MsgAppResp, 2) });
        let status = member.consensus.status();
        assert_eq!((status.role, status.term, status.commit), (Role::Leader, 3, BOOTSTRAP_INDEX + 1));
        member.sent.clear();
        member
    }

    fn candidate() -> Member {
        let mut member = Member::follower();
        while member.consensus.status().role == Role::Follower {
            member.input(Input::Tick);
        }
        member.sent.clear();
        member
    }

    fn receive(&mut self, message: Message) {
        self.input(Input::Message(Box::new(message)));
    }

    fn input(&mut self, input: Input) {
        self.step(vec![input]);
    }

    /// Passes all inputs in one step.
    fn step(&mut self, mut inputs: Vec<Input>) {
        while !inputs.is_empty() {
            for effect in self.consensus.step(Instant(0), std::mem::take(&mut inputs)) {
                match effect {
                    Effect::Send(messages) => self.sent.extend(messages),
                    Effect::Persist(persist) => inputs.push(Input::Persisted(persist.number)),
                    Effect::Apply(entries) => inputs.push(Input::Applied(entries.last().expect("entries").index())),
                    Effect::ReadReady { reads, index, .. } => {
                        self.reads_ready.extend(reads.iter().map(|read| (read.id, index)));
                    }
                    Effect::Stop(reason) => self.stopped = Some(reason),
                    Effect::Fetch(_) | Effect::Release { .. } | Effect::SnapshotRefused { .. } => {}
                    Effect::TakeSnapshot | Effect::DropSnapshot | Effect::LogDurable(_) => {}
                    Effect::Install { index } => inputs.push(Input::Applied(index)),
                }
            }
        }
    }
}

fn entry(term: u64, index: u64) -> Entry {
    Entry { r#type: Some(0), term: Some(term), index: Some(index), data: None }
}

/// A message to member 1 in term 2. Forwarded proposals and read requests have no term, as in raft.
fn message(kind: MessageType, from: u64) -> Message {
    let term = if matches!(kind, MsgProp | MsgReadIndex) { 0 } else { 2 };
    Message { r#type: Some(kind as i32), to: Some(1), from: Some(from), term: Some(term), ..Default::default() }
}

fn snapshot(index: u64, term: u64, voters: &[u64], learners: &[u64]) -> Message {
    let conf_state = ConfState { voters: voters.into(), learners: learners.into(), ..Default::default() };
    let metadata = SnapshotMetadata { conf_state: Some(conf_state), index: Some(index), term: Some(term) };
    Message { snapshot: Some(Snapshot { data: None, metadata: Some(metadata) }), ..message(MsgSnap, 2) }
}

fn proposal(kind: EntryType, data: &'static [u8]) -> Message {
    let entry = Entry { r#type: Some(kind as i32), data: Some(data.into()), ..Default::default() };
    Message { entries: vec![entry], ..message(MsgProp, 2) }
}

fn read(kind: MessageType, context: &[u8]) -> Message {
    let entry = Entry { data: Some(context.to_vec().into()), ..Default::default() };
    Message { entries: vec![entry], ..message(kind, 2) }
}

#[test]
fn messages_that_no_correct_peer_sends_are_dropped() {
    let term = |term, message| Message { term: Some(term), ..message };
    let at = |index, log_term, message| Message { index: Some(index), log_term: Some(log_term), ..message };
    let table = [
        ("a proposal of nothing", message(MsgProp, 2)),
        ("a proposal for the leader of an earlier term", term(2, proposal(EntryType::EntryNormal, b"x"))),
        ("a proposal for the leader of a later term", term(4, proposal(EntryType::EntryNormal, b"x"))),
        ("a conf change that cannot be read", proposal(EntryType::EntryConfChange, b"\xff\xff")),
        ("a joint conf change", proposal(EntryType::EntryConfChangeV2, b"")),
        ("a read with a term", term(2, read(MsgReadIndex, b"12345678"))),
        ("a read without a sender", Message { from: Some(0), ..read(MsgReadIndex, b"12345678") }),
        ("a read without a context", message(MsgReadIndex, 2)),
        ("a response to an unknown read", read(MsgReadIndexResp, b"12345678")),
        ("an answer without a context", message(MsgReadIndexResp, 2)),
        ("a transfer through a follower", message(MsgTransferLeader, 3)),
        ("an append past the log", at(9, 0, message(MsgApp, 2))),
        ("entries past the log", Message { entries: vec![entry(2, 10)], ..at(9, 0, message(MsgApp, 2)) }),
        ("entries with a gap", Message { entries: vec![entry(2, 5)], ..at(3, 1, message(MsgApp, 2)) }),
        ("an entry without a term", Message { entries: vec![entry(0, 4)], ..at(3, 1, message(MsgApp, 2)) }),
        ("an append without a term", term(0, at(3, 1, message(MsgApp, 2)))),
        ("an append at the largest term", term(u64::MAX, at(3, 1, message(MsgApp, 2)))),
        ("a vote at the largest term", term(u64::MAX, at(9, 9, message(MsgVote, 2)))),
        ("an acknowledgement past the log", term(3, at(u64::MAX, 0, message(MsgAppResp, 2)))),
        (
            "a hint past the log",
            Message { reject: Some(true), reject_hint: Some(u64::MAX), ..term(3, at(4, 0, message(MsgAppResp, 3))) },
        ),
        ("a snapshot of nothing", message(MsgSnap, 2)),
        ("a snapshot at the largest index", snapshot(u64::MAX, 2, &[1, 2, 3], &[])),
        ("a snapshot of a later term", snapshot(9, 3, &[1, 2, 3], &[])),
        ("a snapshot of no term", snapshot(9, 0, &[1, 2, 3], &[])),
        ("a snapshot without voters", snapshot(9, 2, &[], &[1, 2, 3])),
        ("a snapshot with a voter twice", snapshot(9, 2, &[1, 2, 2], &[])),
        ("a snapshot with a voter that learns", snapshot(9, 2, &[1, 2, 3], &[3])),
        ("a snapshot with member 0", snapshot(9, 2, &[0, 1, 2], &[])),
    ];
    for (what, message) in table {
        for mut member in [Member::follower(), Member::candidate(), Member::leader()] {
            let before = member.consensus.status();
            if (before.term + 1..u64::MAX).contains(&message.term()) {
                continue; // The member adopts a later term, so its status changes.
            }
            member.receive(message.clone());
            assert_eq!(member.consensus.status(), before, "{what}");
            assert!(member.sent.is_empty() || before.role != Role::Follower, "{what}: {:?}", member.sent);
            assert_eq!(member.stopped, None, "{what}");
        }
    }
}

/// Sends random messages with boundary values to members in every role. No message causes a panic.
#[test]
fn no_message_panics() {
    let mut rng = ChaCha8Rng::seed_from_u64(soak::seed(5));
    for round in 0..soak::fixed_or(7_500, 30_000) {
        let mut member = match round % 3 {
            0 => Member::follower(),
            1 => Member::candidate(),
            _ => Member::leader(),
        };
        let mut history = Vec::new();
        for _ in 0..6 {
            let mut pick = |values: &[u64]| values[rng.next_u32() as usize % values.len()];
            let edges = [0, 1, 2, 3, 3, 4, 4, 5, 6, 9, u64::MAX / 2, u64::MAX - 1, u64::MAX];
            let entries = (0..pick(&[0, 0, 1, 1, 2])).map(|_| Entry {
                r#type: Some(pick(&[0, 0, 0, 1, 2]) as i32),
                term: Some(pick(&edges)),
                index: Some(pick(&edges)),
                data: Some(vec![8; pick(&[0, 1, 8, 24]) as usize].into()),
            });
            let entries = entries.collect();
            let message = Message {
                r#type: Some(pick(&(0..=22).collect::<Vec<u64>>()) as i32),
                to: Some(1),
                from: Some(pick(&[0, 1, 2, 2, 3, 3, 9])),
                term: Some(pick(&[0, 1, 2, 2, 3, 3, 3, 4, u64::MAX / 2, u64::MAX])),
                log_term: Some(pick(&edges)),
                index: Some(pick(&edges)),
                commit: Some(pick(&[0, 1, 3, 3, 3, 4, 5, u64::MAX])),
                reject: Some(pick(&[0, 1]) == 1),
                reject_hint: Some(pick(&edges)),
                context: Some(vec![9; pick(&[0, 8, 24]) as usize].into()),
                entries,
                ..Default::default()
            };
            history.push(message.clone());
            let taken = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                member.receive(message);
                member.input(Input::Tick);
                member.input(Input::Propose(Proposal { data: "x".into(), expires: LATER, term: None }));
            }));
            assert!(taken.is_ok(), "round {round}: after {history:#?}");
        }
    }
}

/// A member asks the leader before a linearizable read, and recognises the response by its stamp. The sequence
/// numbers of stamps begin at 1 again after each start. Without the boot epoch in the stamp, a late response to the
/// previous process could be taken for the response to a new read. This read would then return old data.
#[test]
fn a_response_to_a_former_process_answers_no_read() {
    let mut member = Member::follower();
    member.input(Input::Read(ReadRequest { id: 17, expires: LATER }));
    let asked = member.sent.pop().expect("the leader is asked");
    let stamp = Stamp::decode(asked.entries[0].data()).expect("a stamp");
    assert_eq!((asked.r#type(), stamp.member, stamp.epoch), (MsgReadIndex, 1, EPOCH));

    let answer = |stamp: Stamp| Message { index: Some(BOOTSTRAP_INDEX), ..read(MsgReadIndexResp, &stamp.encode()) };
    for other in [Stamp { epoch: EPOCH - 1, ..stamp }, Stamp { member: 3, ..stamp }] {
        member.receive(answer(other));
        assert_eq!(member.reads_ready, [], "{other:?}");
    }
    member.receive(answer(stamp));
    assert_eq!(member.reads_ready, [(17, BOOTSTRAP_INDEX)]);
}

/// A restored member has the id and the boot epoch of the one that it replaces.
#[test]
fn a_response_to_a_process_with_another_nonce_answers_no_read() {
    let ask = |nonce| {
        let mut member = Member::follower();
        member.consensus.set_nonce(Nonce(nonce));
        member.input(Input::Read(ReadRequest { id: 17, expires: LATER }));
        let asked = member.sent.pop().expect("the leader is asked");
        (member, Message { index: Some(BOOTSTRAP_INDEX), ..read(MsgReadIndexResp, asked.entries[0].data()) })
    };
    let ((_, former), (mut member, own)) = (ask(1 << 40), ask(u64::MAX));
    member.receive(former);
    assert_eq!(member.reads_ready, []);
    member.receive(own);
    assert_eq!(member.reads_ready, [(17, BOOTSTRAP_INDEX)]);
}

/// An etcd without the fix of etcd #20418 repeats a read request with the same context. A late acknowledgement of the
/// first round says nothing about who leads at the time of the repeat, or of the reads that are queued before it.
#[test]
fn a_read_request_that_an_etcd_repeats_gets_a_round_of_its_own() {
    let mut leader = Member::leader();
    let mut exchange = |message: Message, kind: MessageType| {
        leader.receive(message);
        std::mem::take(&mut leader.sent).into_iter().find(|sent| sent.r#type() == kind)
    };
    let request = read(MsgReadIndex, b"12345678");
    let acknowledge = |heartbeat: &Message, from| Message {
        term: Some(3),
        context: heartbeat.context.clone(),
        ..message(MsgHeartbeatResp, from)
    };
    let first = exchange(request.clone(), MsgHeartbeat).expect("a round begins");
    assert!(exchange(acknowledge(&first, 2), MsgReadIndexResp).is_some());
    let second = exchange(request, MsgHeartbeat).expect("a round begins");
    assert_eq!(exchange(acknowledge(&first, 3), MsgReadIndexResp), None);
    let answer = exchange(acknowledge(&second, 3), MsgReadIndexResp).expect("the repeat is answered");
    assert_eq!((answer.to(), answer.entries.len(), answer.entries[0].data()), (2, 1, &b"12345678"[..]));
}

/// In the later term, member 2 is a follower. An etcd would forward the proposal, and panic because it has a term.
#[test]
fn a_proposal_that_is_passed_on_has_the_term_of_its_leader() {
    let mut member = Member::follower();
    let of_etcd = Message { from: Some(3), ..proposal(EntryType::EntryNormal, b"x") };
    let later = Message { term: Some(3), ..message(MsgHeartbeat, 3) };
    member.step([of_etcd, later].map(|message| Input::Message(Box::new(message))).into());
    let passed_on = member.sent.iter().filter(|sent| sent.r#type() == MsgProp);
    assert_eq!(passed_on.map(|sent| (sent.to(), sent.term())).collect::<Vec<_>>(), [(2, 2)]);
}

/// Apply reports a change of the members after a newer snapshot has arrived, in the same step or in a later one.
#[test]
fn an_old_change_does_not_replace_the_members_of_a_snapshot() {
    use ConfChangeType::*;
    for (kind, id) in [(ConfChangeAddLearnerNode, 4), (ConfChangeRemoveNode, 3), (ConfChangeAddNode, 5)] {
        let change = ConfChange { r#type: Some(kind as i32), node_id: Some(id), ..Default::default() };
        let inputs = [Input::Message(Box::new(snapshot(10, 2, &[1, 2, 3, 4], &[]))), Input::ConfChange(change)];
        for per_step in [1, 2] {
            let mut consensus = Member::follower().consensus;
            for step in inputs.chunks(per_step) {
                consensus.step(Instant(0), step.to_vec());
            }
            assert_eq!(consensus.voters(), [1, 2, 3, 4], "{kind:?}, {per_step} inputs in a step");
        }
    }
}

/// Every member applies every committed entry, and may apply it again after a restart. So if raft-rs could not
/// apply a committed configuration change, all members would stop, and stop again after each restart. The applier
/// must refuse such a change.
#[test]
fn no_conf_change_leaves_raft_without_a_voter() {
    use ConfChangeType::*;
    /// Description, configuration changes, and the expected voters after these changes.
    type Case = (&'static str, &'static [(ConfChangeType, u64)], &'static [u64]);
    let table: [Case; 5] = [
        ("the last voter stays", &[(ConfChangeAddNode, 1), (ConfChangeRemoveNode, 1)], &[1]),
        ("no member has the id 0", &[(ConfChangeAddNode, 1), (ConfChangeAddNode, 0)], &[1]),
        ("a cluster does not begin with a learner", &[(ConfChangeAddLearnerNode, 1)], &[]),
        (
            "a learner is no voter",
            &[(ConfChangeAddNode, 1), (ConfChangeAddLearnerNode, 2), (ConfChangeRemoveNode, 1)],
            &[1],
        ),
        ("one of two may go", &[(ConfChangeAddNode, 1), (ConfChangeAddNode, 2), (ConfChangeRemoveNode, 1)], &[2]),
    ];
    for (what, changes, voters) in table {
        let (store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Default::default()).expect("a new store");
        let mut applier = Applier::new(store).expect("an empty store");
        let mut raft = Consensus::new(Member::config(), Recovered::default()).expect("a member of nothing");
        for ((kind, id), index) in changes.iter().zip(1..) {
            let member = membership::Member { id: *id, ..Default::default() };
            let change = ConfChange {
                r#type: Some(*kind as i32),
                node_id: Some(*id),
                context: Some(member.to_json().into()),
                ..Default::default()
            };
            let data = Some(change.encode_to_vec().into());
            let entry = Entry { r#type: Some(EntryType::EntryConfChange as i32), data, ..entry(1, index) };
            for effect in applier.step([apply::Input::Entries(vec![entry])]) {
                if let apply::Effect::ConfChange(change) = effect {
                    raft.step(Instant(0), [Input::ConfChange(change)]);
                }
            }
        }
        assert_eq!(raft.voters(), voters, "{what}");
        assert_eq!(applier.membership().conf_state().voters, voters, "{what}");
    }
}

/// Every member applies every entry, but only one member has the client that waits for the result. The members
/// recognise this client by the request id alone. So two members, or two boots of a member, must never use the same
/// ids.
#[test]
fn no_two_processes_share_request_ids() {
    // Pairs of member id and boot epoch. If request ids were composed of the low bits of both, some of these pairs
    // would have the same request ids.
    let lives =
        [(0x1_beef, 1), (0x2_beef, 1), (0x3_0000_0000_beef, 1), (0x1_beef, 2), (0x1_beef, 257), (0x2_beef, 257)];
    let first = |(member, epoch): &(u64, u64)| ids::request_id(ids::first_request_id(*member, *epoch), 0, 0);
    let firsts: Vec<u64> = lives.iter().map(first).collect();
    for (i, a) in firsts.iter().enumerate() {
        for b in &firsts[..i] {
            assert!(a.wrapping_sub(*b).min(b.wrapping_sub(*a)) > 1 << 50, "{a:x} {b:x}");
        }
    }
}
