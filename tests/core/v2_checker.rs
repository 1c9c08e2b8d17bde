//! The simulator's checker of the v2 API: scripts of what it sees, and what it must object to. [`Script::line`] has
//! the notation.

use lockstep_core::member::raft::{Persist, Role, Status};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, RequestHeader, V2Request};
use lockstep_proto::raftpb::{Entry, EntryType};
use lockstep_sim::check::v2::V2;
use lockstep_sim::check::{Checker, Objection, Seen, V2Heard};
use lockstep_sim::clock::unix_ns;
use lockstep_sim::fault::Words;
use lockstep_sim::history::{Operation, Outcome};
use lockstep_sim::knobs::Knobs;
use lockstep_sim::ops::{OpAnswer, V2Answer};
use prost::Message;

/// A script, the `place` of the expected objection, and a part of its `story`. The last two are empty if the checker
/// must report nothing.
#[rustfmt::skip]
const CASES: &[(&str, &str, &str)] = &[
    // Writes.
    ("ask v2-put /a value 1; log 5; told 4 set /1/a \"1\" 4 4; over", "", ""),
    ("ask v2-put /a value 1; log 5; told 4 set /1/a \"2\" 4 4", "wrong answer", "should be"),
    ("ask v2-put /a value 1; told 4 set /1/a \"1\" 4 4", "wrong answer", "the log does not have the request"),
    ("ask v2-put /a value 1; log 5; refused", "done although refused", "v2-put /a value 1"),
    ("ask v2-put /a value 1; log 5; ask v2-put /a value 2 prevIndex 9; log 6; error 4 101 [9 != 4] 4", "", ""),
    ("ask v2-put /a value 1; log 5; ask v2-put /a value 2 prevIndex 9; log 6
      told 5 compareAndSwap /1/a \"2\" 5 4 was \"1\" 4 4", "wrong answer", "101 [9 != 4] 4"),
    // Reads. Those without `quorum` may be old, but not older than what the same member has answered.
    ("ask v2-put /a value 1; log 5; told 4 set /1/a \"1\" 4 4; at 2; ask v2-get /a; error 3 100 /1/a 3", "", ""),
    ("ask v2-put /a value 1; log 5; told 4 set /1/a \"1\" 4 4; ask v2-get /a; error 3 100 /1/a 3", "stale answer", "4 was"),
    ("ask v2-put /a value 1; log 5; told 4 set /1/a \"1\" 4 4; at 2; ask v2-get /a quorum; error 3 100 /1/a 3",
     "stale answer", "as of index 3"),
    ("ask v2-put /a value 1; log 5; ask v2-put /a value 2; log 6; ask v2-get /a; told 5 /1/a \"1\" 5 5", "wrong answer", ""),
    ("ask v2-get /a; error 9 100 /1/a 9", "wrong answer", "no entry has made this index"),
    // Watches.
    ("ask v2-wait /a; told 3 waits; ask v2-put /a value 1; log 5; hear 1 set /1/a \"1\" 4 4; over", "", ""),
    ("ask v2-wait /a; told 3 waits; ask v2-put /a value 1; log 5; over", "event never came", "set /1/a"),
    ("ask v2-wait /a stream; told 3 waits; ask v2-put /a value 1; log 5; ask v2-put /a value 2; log 6
      hear 1 set /1/a \"2\" 5 5 was \"1\" 4 4", "wrong event", "next is set /1/a \"1\" 4 4"),
    ("ask v2-wait /a stream; told 3 waits; ask v2-put /a value 1; log 5; hear 1 set /1/a \"1\" 4 4
      hear 1 set /1/a \"1\" 4 4", "wrong event", "next is nothing"),
    ("ask v2-put /a value 1; log 5; ask v2-wait /a waitIndex 4; told 4 set /1/a \"1\" 4 4; over", "", ""),
    ("ask v2-put /a value 1; log 5; ask v2-wait /a waitIndex 4; told 4 waits", "wrong answer", "set /1/a"),
    ("ask v2-wait /a waitIndex 5; told 3 waits; ask v2-put /a value 1; log 5; hear 1 set /1/a \"1\" 4 4", "wrong event", "5"),
    ("ask v2-wait /a; told 3 waits; ask v2-put /a ttl 2 refresh prevExist true; log 5; over", "", ""),
    ("ask v2-wait /a; told 3 waits; lost 1", "watch ended without need", "began at index 3"),
    // TTLs, in seconds of the leader's clock.
    ("ask v2-put /a value 1 ttl 2; log 5 10; expire 6 12 12; over", "", ""),
    ("ask v2-put /a value 1 ttl 2; log 5 10; expire 6 12 11", "expired before its time", "1000 ms"),
    ("ask v2-put /a value 1 ttl 2; log 5 10; lead 10; lead 13; over", "", ""),
    ("ask v2-put /a value 1 ttl 2; log 5 10; lead 10; lead 30; over", "expired node is still there", "for 18000 ms"),
    ("ask v2-put /a value 1 ttl 2; log 5 10; lead 29; lead 30; over", "", ""),
    // Members.
    ("tree 9 3 / directory 0 0, /0 directory 0 0, /1 directory 0 0", "", ""),
    ("ask v2-put /a value 1; log 5; tree 4 3 / directory 0 0, /0 directory 0 0, /1 directory 0 0", "", ""),
    ("ask v2-put /a value 1; log 5; tree 5 3 /", "tree at another index", "instead of 4"),
    ("tree 9 3 / directory 0 0", "wrong tree", "it should be"),
];

#[test]
fn the_checker_reports_violations_and_nothing_else() {
    let mut wrong = Vec::new();
    for (script, place, story) in CASES {
        let checker = V2::new(&Knobs::plain(3, 20_000));
        let mut run = Script { checker, number: 0, member: 1, asked: Vec::new() };
        let mut lines = script.split([';', '\n']).map(str::trim);
        let objection = lines.find_map(|line| run.line(line).err());
        let (found, told) = objection.map_or_else(Default::default, |o| (o.place, o.story));
        if found != *place || !told.contains(story) {
            wrong.push(format!("{script}\n    expected {place:?} with {story:?}, and found {found:?}: {told}"));
        }
        // The objection must be that of the last line.
        if !place.is_empty() && lines.next().is_some() {
            wrong.push(format!("{script}\n    objects too early: {told}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

struct Script {
    checker: V2,
    number: u64,
    member: u64,
    asked: Vec<Operation>,
}

impl Script {
    fn line(&mut self, line: &str) -> Result<(), Objection> {
        let words: Vec<&str> = line.split(' ').collect();
        let number = |nth: usize| words.get(nth).map_or(0, |word| word.parse().expect("a number"));
        match words[0] {
            // The operation is sent to this member.
            "at" => self.member = number(1),
            "ask" => {
                let operation = Operation::parse(&mut Words::new(&words[1..].join(" "))).expect("an operation");
                self.asked.push(operation.clone());
                self.number += 1;
                let (number, member) = (self.number, self.member);
                self.see(&Seen::Asked { number, client: 1, member, operation: &operation })?;
            }
            // The log has the newest operation, at this index and with this time.
            "log" => {
                let Some(Operation::V2(ask)) = self.asked.last() else { panic!("{line}: nothing was asked") };
                let request = ask.request(time(number(2)));
                self.see(&Seen::Proposed { number: self.number, request: number(1) })?;
                self.see(&Seen::Committed { member: 1, entries: &[entry(number(1), request)] })?;
            }
            "told" | "error" => {
                let text = words[2..].join(" ");
                let result = if words[0] == "told" { Ok(text) } else { Err(text) };
                let answer = OpAnswer::V2(V2Answer { index: number(1), result });
                self.answer(&Outcome::Answer { revision: 0, answer })?;
            }
            "refused" => self.answer(&Outcome::Refused { error: "connection refused".to_owned() })?,
            // The watch of operation 1 receives this event.
            "hear" => {
                let text = words[2..].join(" ");
                self.see(&Seen::V2Watch { number: number(1), event: V2Heard::Event(&text) })?;
            }
            "lost" => self.see(&Seen::V2Watch { number: number(1), event: V2Heard::Lost })?,
            "tree" => {
                let tree = &words[3..].join(" ");
                self.see(&Seen::V2Tree { member: 1, applied: number(1), index: number(2), tree })?;
            }
            // Member 1 leads at this time.
            "lead" => {
                self.see(&Seen::Clocks(&[(1, Instant(number(1) * 1_000))]))?;
                let status = Status { id: 1, role: Role::Leader, term: 1, ..Status::default() };
                self.see(&Seen::Stepped { status: &status, voters: &[1, 2, 3] })?;
            }
            // Member 1 appends an entry that removes nodes. The second number is the entry's time, the third its clock.
            "expire" => {
                self.line(&format!("lead {}", words[3]))?;
                let request = V2Request { method: "SYNC".to_owned(), time: time(number(2)), ..V2Request::default() };
                let entries = vec![entry(number(1), request)];
                let persist = Persist { number: 1, snapshot: None, hard_state: Default::default(), entries };
                self.see(&Seen::Persist { member: 1, persist: &persist })?;
                self.see(&Seen::Committed { member: 1, entries: &persist.entries })?;
            }
            "over" => self.see(&Seen::Over)?,
            other => panic!("{other:?} is nothing that is seen"),
        }
        Ok(())
    }

    fn see(&mut self, seen: &Seen) -> Result<(), Objection> {
        self.checker.see(0, seen)
    }

    /// Answers the newest operation.
    fn answer(&mut self, outcome: &Outcome) -> Result<(), Objection> {
        let operation = self.asked.last().cloned().expect("an operation was asked");
        let (number, member) = (self.number, self.member);
        self.see(&Seen::Answered { number, client: 1, member, operation: &operation, outcome })
    }
}

fn time(seconds: u64) -> i64 {
    unix_ns(Instant(seconds * 1_000))
}

/// An entry of term 1, whose request has the entry's index as its id.
fn entry(index: u64, v2: V2Request) -> Entry {
    let header = Some(RequestHeader { id: index, ..RequestHeader::default() });
    let request = InternalRaftRequest { header, v2: Some(Box::new(v2)), ..InternalRaftRequest::default() };
    let (r#type, data) = (Some(EntryType::EntryNormal as i32), Some(request.encode_to_vec().into()));
    Entry { term: Some(1), index: Some(index), r#type, data }
}
