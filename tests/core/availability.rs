//! Tests of the checker `availability`. Each case has a script of observations in a cluster of three, and the objection
//! that the checker must report. At the start, member 1 leads term 2.

use lockstep_core::member::raft::{Persist, Role, Status};
use lockstep_proto::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest};
use lockstep_proto::raftpb::Entry;
use lockstep_sim::check::availability::Availability;
use lockstep_sim::check::{Checker, Objection, Seen};
use lockstep_sim::facts::Fact;
use lockstep_sim::health::{Condition, Health, LinkState};
use lockstep_sim::history::{Operation, Outcome};
use lockstep_sim::knobs::Knobs;
use lockstep_sim::ops::{LeaseOp, OpAnswer};
use prost::Message;

const LIMIT: &str = "a limit of Raft";
const WRITES: Option<&str> = Some("writes are not answered");

/// A script is a list of steps, each with its time in seconds, or with a range of seconds in which it is repeated.
const CASES: &[(&str, Option<&str>)] = &[
    // Under a working leader, each request counts.
    ("2 put 2 lost", WRITES),
    ("2 get 2 lost", Some("reads are not answered")),
    ("2 renew 2 lost", Some("keep-alives are not answered")),
    ("2 put 2 busy", WRITES),
    ("1..12 put 2 full", None),
    ("1..12 put 2 done; 1..12 get 3 done", None),
    // An exemption covers one member, and ends.
    ("1 faulty 2; 3 healthy 2; 3 put 2 lost", None),
    ("1 faulty 2; 3 healthy 2; 4 put 2 lost", WRITES),
    ("1 faulty 2; 3 healthy 2; 3 put 3 lost", WRITES),
    // The member itself, or its majority, is not healthy.
    ("0 stalled 2; 1..20 put 2 lost", None),
    ("0 faulty 1; 0 stalled 3; 1..20 put 2 lost", None),
    ("0 cut 1 2; 0 cut 2 3; 1..20 put 2 lost", None),
    // A stalled leader is no excuse, even if it commits. Its fault starts the time anew; that of a follower does not.
    ("0 stalled 1; 1..12 put 2 lost; 1..12 commit", WRITES),
    ("6 stalled 1; 6..9 put 2 lost", None),
    ("6 stalled 1; 6..11 put 2 lost", WRITES),
    ("6 stalled 3; 6 put 2 lost", WRITES),
    // A member that is cut from the leader is at a limit of Raft. The rest of its majority is not.
    ("0 cut 1 2; 1..20 put 2 lost; 1..20 commit", Some(LIMIT)),
    ("0 cut 1 2; 1..20 put 3 lost; 1..20 append", WRITES),
    // A stalled leader that keeps its quorum cannot know that the member it does not reach is healthy.
    ("0 cut 1 2; 0 stalled 1; 1..20 put 3 lost; 1..20 append", Some(LIMIT)),
    // Leases, with a TTL of 5 s.
    ("1 grant; 2 stalled 1; 4..5 renew 2 lost; 6 expire", Some("renewed lease is lost")),
    ("1 grant; 2 stalled 1; 2..8 renew 1 lost; 8 expire", None),
    ("1 grant; 2 faulty 1; 2..8 renew 2 lost; 8 expire", None),
    ("1 grant; 2 stalled 1; 2 renew 2 lost; 8 expire", None),
    ("1 grant; 1..23 commit", Some("abandoned lease does not expire")),
    ("1 grant; 7 expire; 1..40 commit", None),
    ("1 grant; 1..40 renew 2 done", None),
    ("1 grant; 1 faulty 2; 1 faulty 3; 1..40 append", None),
    // The backlog has a limit of 1,000 bytes, and each entry has 10,000.
    ("1..9 persist", Some("backlog grows")),
    ("1..30 persist; 1..30 store", None),
    ("1 queued 300", Some("queues grow")),
    ("1..8 persist; 9 queued 300", None),
    // Elections.
    ("0 cut 1 2; 3 campaign 2", Some("needless elections")),
    ("1 pre-vote 2; 1 faulty 2; 6 healthy 2; 6 campaign 2", None),
    ("1 pre-vote 2; 1 faulty 2; 6 healthy 2; 7 campaign 2", Some("needless elections")),
    ("1 pre-vote 2; 1 faulty 2; 6 healthy 2; 6 campaign 3", Some("needless elections")),
    ("1 faulty 2; 6 healthy 2; 6 campaign 2", Some("needless elections")),
    ("3 exit; 6 wait", Some("election is late")),
    ("3 exit; 3 gone 2", None),
    ("3 exit; 3 gone 2; 3 gone 3", Some("election is late")),
    ("1 stalled 1; 3 exit; 5 wait", None),
    ("1 stalled 1; 3 exit; 7 wait", Some("election is late")),
    ("0 cut 1 2; 0 cut 1 3; 1..9 campaign 2", None),
];

#[test]
fn outages_are_reported_and_nothing_else() {
    for (script, expected) in CASES {
        match (run(script), *expected) {
            (Ok(has_met_limit), Some(LIMIT)) => assert!(has_met_limit, "{script}"),
            (found, _) => assert_eq!(found.as_ref().err().map(|it| it.place), *expected, "{script}: {found:?}"),
        }
    }
}

/// Returns whether the script has met a limit of Raft.
fn run(script: &str) -> Result<bool, Objection> {
    let mut steps = Vec::new();
    for step in script.split("; ") {
        let words: Vec<&str> = step.split(' ').collect();
        let (first, last) = words[0].split_once("..").unwrap_or((words[0], words[0]));
        steps.extend((number(first)..=number(last)).map(|second| (second, words[1..].to_vec())));
    }
    steps.sort_by_key(|(second, _)| *second);
    let mut cluster = Cluster::new(if script.contains("persist") { 1_000 } else { 0 })?;
    for (second, words) in steps {
        cluster.wait_until(second * 1_000_000)?;
        cluster.step(&words)?;
    }
    cluster.wait_until(cluster.now_us + 1_000_000)?;
    Ok(cluster.has_met_limit)
}

fn number(word: &str) -> u64 {
    word.parse().expect("a number")
}

struct Cluster {
    checker: Availability,
    has_met_limit: bool,
    now_us: u64,
    /// Numbers the requests, entries and terms.
    count: u64,
    health: Health,
    leader: Status,
}

impl Cluster {
    fn new(backlog_bytes: u64) -> Result<Cluster, Objection> {
        let leader = Status { id: 1, term: 2, role: Role::Leader, ..Status::default() };
        let checker = Availability::new(&Knobs { backlog_bytes, early_election: 1, ..Knobs::plain(3, 60_000) });
        let mut cluster =
            Cluster { checker, has_met_limit: false, now_us: 0, count: 2, health: Health::default(), leader };
        for status in [leader, Status { id: 2, ..Status::default() }, Status { id: 3, ..Status::default() }] {
            cluster.stepped(status)?;
        }
        Ok(cluster)
    }

    fn step(&mut self, words: &[&str]) -> Result<(), Objection> {
        self.count += 1;
        let (count, key, lease) = (self.count, "k".to_owned(), 7);
        match *words {
            ["put", at, fate] => self.ask(at, &Operation::Put { key, value: "v".into() }, &outcome(fate)),
            ["get", at, fate] => self.ask(at, &Operation::Get { key, serializable: false }, &outcome(fate)),
            ["grant"] => {
                let granted = Outcome::Answer { revision: 1, answer: OpAnswer::Granted { ttl_s: 5 } };
                self.ask("2", &Operation::Lease(LeaseOp::Grant { lease, ttl_s: 5 }), &granted)
            }
            ["renew", at, fate] => {
                self.show(&Seen::RenewsAt { number: count, lease, member: number(at) })?;
                if fate == "done" { self.show(&Seen::Renewed { number: count, lease, ttl_s: 5 }) } else { Ok(()) }
            }
            ["expire"] => {
                let lease_revoke = Some(LeaseRevokeRequest { id: lease });
                let data = InternalRaftRequest { lease_revoke, ..Default::default() }.encode_to_vec();
                let entry = Entry { index: Some(count), data: Some(data.into()), ..Entry::default() };
                self.show(&Seen::Committed { member: 2, entries: &[entry] })
            }
            ["persist"] => {
                let entry = Entry { index: Some(count), data: Some(vec![0; 10_000].into()), ..Entry::default() };
                let persist =
                    Persist { number: count, entries: vec![entry], hard_state: Default::default(), snapshot: None };
                self.show(&Seen::Persist { member: 2, persist: &persist })
            }
            ["store"] => self.show(&Seen::Stored { member: 2, index: count }),
            ["queued", messages] => self.show(&Seen::Queued { member: 2, messages: number(messages) as usize }),
            ["commit"] => {
                (self.leader.commit, self.leader.applied, self.leader.last_index) = (count, count, count);
                (2..=3).try_for_each(|id| self.stepped(Status { id, role: Role::Follower, ..self.leader }))
            }
            ["append"] => {
                self.leader.last_index = count;
                Ok(())
            }
            ["exit"] => {
                self.leader = Status { id: 2, ..Status::default() };
                self.show(&Seen::Ended { member: 1 })
            }
            ["gone", id] => self.show(&Seen::Within { member: number(id), fact: &Fact::Gone(1) }),
            ["wait"] => Ok(()),
            ["healthy", id] => {
                self.health.members.remove(&number(id));
                self.show(&Seen::Health(&self.health.clone()))
            }
            ["pre-vote", id] => self.stepped(Status { id: number(id), role: Role::PreCandidate, ..Status::default() }),
            ["campaign", id] => {
                self.stepped(Status { id: number(id), term: count, role: Role::Candidate, ..Status::default() })
            }
            ["cut", one, other] => {
                let links = [(number(one), number(other)), (number(other), number(one))];
                self.health.links.extend(links.map(|link| (link, LinkState::Cut)));
                self.show(&Seen::Health(&self.health.clone()))
            }
            [word @ ("stalled" | "faulty"), id] => {
                let condition = if word == "stalled" { Condition::Stalled } else { Condition::Faulty };
                self.health.members.insert(number(id), condition);
                self.show(&Seen::Health(&self.health.clone()))
            }
            _ => panic!("{words:?} is no step"),
        }
    }

    fn ask(&mut self, at: &str, operation: &Operation, outcome: &Outcome) -> Result<(), Objection> {
        let (member, number, client) = (number(at), self.count, 1);
        self.show(&Seen::Asked { number, client, member, operation })?;
        if *outcome == self::outcome("lost") {
            self.wait_until(self.now_us + 900_000)?;
        }
        self.show(&Seen::Answered { number, client, member, operation, outcome })
    }

    /// The leader makes a step at each tick.
    fn wait_until(&mut self, until_us: u64) -> Result<(), Objection> {
        while self.now_us < until_us {
            self.now_us += 100_000;
            self.stepped(self.leader)?;
        }
        Ok(())
    }

    fn stepped(&mut self, status: Status) -> Result<(), Objection> {
        self.show(&Seen::Stepped { status: &status, voters: &[1, 2, 3] })
    }

    fn show(&mut self, seen: &Seen) -> Result<(), Objection> {
        let objection = self.checker.see(self.now_us, seen);
        let is_limit = objection.is_err() && !self.checker.circumstances().is_empty();
        self.has_met_limit |= is_limit;
        if is_limit { Ok(()) } else { objection }
    }
}

fn outcome(fate: &str) -> Outcome {
    match fate {
        "done" => Outcome::Done { revision: 1, succeeded: true, found: Vec::new() },
        "full" => Outcome::Unknown { why: "etcdserver: mvcc: database space exceeded".into() },
        "busy" => Outcome::Refused { error: "etcdserver: too many requests".into() },
        _ => Outcome::Unknown { why: "timed out".into() },
    }
}
