//! Checks the v2 API against a slow model of its tree, [`model`]. The model carries out the committed entries in the
//! order of the log. So it knows the result of each request, and the tree at each of its indexes.
//!
//! * **Writes.** An answer has the node, the previous node, the index and the error of the model. A request without an
//!   answer has happened if the log has it, and a refused one has not.
//! * **Reads.** An answer is the tree at one index, never a mixture. With `quorum`, the index is at least the newest
//!   that a client knew when the read was sent. Without, it may be older, but never goes back while the member runs.
//! * **Watches.** A client receives each event of its key once and in order, beginning with `waitIndex`. The only other
//!   answer is error 401, if the history does not reach back that far. A watch ends early only if its member has
//!   received a snapshot whose history begins too late.
//! * **TTLs.** Nodes expire by the log, and not before their time by the clock of the leader that appends the entry. A
//!   leader does not leave them much longer either.
//! * **Members.** At each start, after each snapshot and at the end, a member has the tree of the index that it has
//!   applied.

use std::collections::BTreeMap;

use lockstep_core::member::raft::{Persist, Role, Status};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::Entry;

use self::model::{Entries, Model, Watcher};
use super::{Checker, Objection, PerMember, Seen, V2Heard, object, object_naming, request_of, unseen};
use crate::clock::unix_ns;
use crate::history::{Operation, Outcome};
use crate::knobs::Knobs;
use crate::ops::v2::{Method, V2Op, WAITS};
use crate::ops::{OpAnswer, V2Answer};

pub mod model;

/// The history of a member has this many events, so a snapshot with more new ones ends the member's watches.
const EVENTS: u64 = 1_000;
/// The most time that a leader has to remove an expired node, in addition to the time at the end of a run in which it
/// removes none.
const PATIENCE_MS: u64 = 4_000;

#[derive(Debug)]
pub struct V2 {
    model: Model,
    /// The tree after each entry that has changed it, by its index.
    trees: BTreeMap<u64, Entries>,
    /// The log index of each such entry, and the index of the tree after it.
    steps: Vec<(u64, u64)>,
    /// The log index up to which the model has carried out the entries.
    committed: u64,
    /// The results of requests that have no answer yet, by the ids of the requests.
    results: BTreeMap<u64, Result<String, String>>,
    asked: BTreeMap<u64, Asked>,
    /// The highest index that a client knows.
    newest: u64,
    members: PerMember<Member>,
    /// The watches, by the number of their operation.
    watches: BTreeMap<u64, Watch>,
    /// Whether a request had a TTL.
    has_ttls: bool,
    patience_ms: u64,
}

#[derive(Debug, Default)]
struct Asked {
    /// The id of the proposed request.
    request: Option<u64>,
    /// The highest index that a client knew when the operation was sent.
    newest: u64,
    /// The same for the answers of its member.
    answered: u64,
}

/// What is known of a member since its start.
#[derive(Debug, Default)]
struct Member {
    /// The index of the tree in its newest answer.
    answered: u64,
    /// The index of the tree that it has loaded last, at its start or from a snapshot.
    loaded: u64,
    clock: Instant,
    /// The term that it leads, and its clock when it began to lead.
    leads: Option<(u64, Instant)>,
}

#[derive(Debug)]
struct Watch {
    watcher: Watcher,
    member: u64,
    /// The index of the member's tree when the watch began.
    began: u64,
    /// The index of the first event that the watch may receive next.
    next: u64,
    /// The event that the watch must receive a second time.
    again: Option<String>,
    /// Whether it has had its only event.
    is_over: bool,
}

impl Watch {
    /// Finds the event that the client has received, and skips earlier ones that do not concern the watch. The error is
    /// the event that it should have received.
    fn hear(&mut self, model: &Model, loaded: u64, text: &str) -> Result<(), String> {
        if let Some(again) = self.again.take() {
            return if again == text { Ok(()) } else { Err(again) };
        }
        for event in model.since(self.next).iter().filter(|_| !self.is_over) {
            self.next = event.index + 1;
            let times = self.watcher.hears(event);
            let is_possible = event.index <= loaded && self.watcher.may_be_removed_by(event);
            if event.text == text && (times > 0 || is_possible) {
                self.again = (times > 1).then(|| event.text.clone());
                self.is_over = !self.watcher.is_stream;
                return Ok(());
            }
            if times > 0 {
                return Err(event.text.clone());
            }
        }
        Err("nothing".to_owned())
    }

    /// The event that the client still lacks.
    fn missing<'a>(&'a self, model: &'a Model) -> Option<&'a str> {
        let mut next = model.since(self.next).iter().filter(|event| !self.is_over && self.watcher.hears(event) > 0);
        self.again.as_deref().or_else(|| next.next().map(|event| &*event.text))
    }
}

impl V2 {
    pub fn new(knobs: &Knobs) -> V2 {
        let model = Model::new();
        V2 {
            trees: [(model.index, model.entries.clone())].into(),
            steps: vec![(0, model.index)],
            model,
            committed: 0,
            results: BTreeMap::new(),
            asked: BTreeMap::new(),
            newest: 0,
            members: PerMember::default(),
            watches: BTreeMap::new(),
            has_ttls: false,
            // Leaders stop to expire nodes in the last sixth of the rest phase.
            patience_ms: PATIENCE_MS + knobs.rest_ms / 6,
        }
    }

    fn committed(&mut self, entry: &Entry) {
        let Some(InternalRaftRequest { header, v2: Some(v2), .. }) = request_of(entry) else { return };
        let result = self.model.apply(&v2);
        self.results.insert(header.map_or(0, |header| header.id), result);
        self.has_ttls |= v2.expiration != 0;
        if let std::collections::btree_map::Entry::Vacant(new) = self.trees.entry(self.model.index) {
            new.insert(self.model.entries.clone());
            self.steps.push((entry.index(), self.model.index));
        }
    }

    fn answered(&mut self, number: u64, member: u64, ask: &V2Op, outcome: &Outcome) -> Result<(), Objection> {
        let asked = self.asked.remove(&number).unwrap_or_default();
        let result = asked.request.and_then(|id| self.results.remove(&id));
        let V2Answer { index, result: found } = match outcome {
            Outcome::Answer { answer: OpAnswer::V2(answer), .. } => answer,
            Outcome::Refused { error } if result.is_some() => {
                let story = format!("operation {number} ({ask}) is refused ({error}), but the log has it");
                return object_naming("done although refused", story, &[number]);
            }
            _ => return Ok(()),
        };
        let expected = match ask.method {
            Method::Wait => self.begin(number, member, ask, *index),
            Method::Get => match self.trees.get(index) {
                Some(tree) => model::read(tree, &model::clean(&ask.path()), *index),
                None => Err("nothing, because no entry has made this index".to_owned()),
            },
            Method::Put | Method::Post | Method::Delete => {
                result.unwrap_or_else(|| Err("nothing, because the log does not have the request".to_owned()))
            }
        };
        if *found != expected {
            let story =
                format!("operation {number} ({ask}) is answered {found:?}, and should be answered {expected:?}");
            return object_naming("wrong answer", story, &[number]);
        }
        let of = self.members.of(member);
        let newest = if ask.is_write() || ask.quorum { asked.newest } else { 0 };
        let least = newest.max(asked.answered);
        if *index < least {
            let story = format!(
                "operation {number} ({ask}) is answered as of index {index}, but {least} was known before it was asked"
            );
            return object_naming("stale answer", story, &[number]);
        }
        of.answered = of.answered.max(*index);
        self.newest = self.newest.max(*index);
        Ok(())
    }

    /// Begins a watch at a member whose tree has this index. Returns the answer.
    fn begin(&mut self, number: u64, member: u64, ask: &V2Op, index: u64) -> Result<String, String> {
        let since = ask.wait_index.filter(|since| *since > 0).unwrap_or(index + 1);
        let key = model::clean(&ask.path());
        let watcher = Watcher { id: number, key, is_recursive: ask.recursive, is_stream: ask.stream, since };
        if let Some(event) = self.model.past(&watcher, index)? {
            return Ok(event.text.clone());
        }
        let next = since.max(index + 1);
        self.watches.insert(number, Watch { watcher, member, began: index, next, again: None, is_over: false });
        Ok(WAITS.to_owned())
    }

    fn heard(&mut self, number: u64, event: &V2Heard) -> Result<(), Objection> {
        let Some(watch) = self.watches.get_mut(&number) else { return Ok(()) };
        let loaded = self.members.of(watch.member).loaded;
        let about = |watch: &Watch| {
            let Watcher { key, since, is_recursive, .. } = &watch.watcher;
            format!("operation {number} watches {key} from {since} (recursive: {is_recursive})")
        };
        match event {
            V2Heard::Event(text) => {
                if let Err(expected) = watch.hear(&self.model, loaded, text) {
                    let story = format!("{}, and receives {text}; next is {expected}", about(watch));
                    return object_naming("wrong event", story, &[number]);
                }
            }
            V2Heard::Lost if loaded <= watch.began + EVENTS => {
                let story = format!(
                    "{}, and ends because events are missing; it began at index {}, and member {} has loaded a tree \
                     with index {loaded}",
                    about(watch),
                    watch.began,
                    watch.member
                );
                return object_naming("watch ended without need", story, &[number]);
            }
            V2Heard::Lost | V2Heard::Left => drop(self.watches.remove(&number)),
        }
        Ok(())
    }

    /// A member shows its tree, and the log index that it has applied.
    fn tree(&mut self, member: u64, applied: u64, index: u64, tree: &str) -> Result<(), Objection> {
        let step = self.steps.partition_point(|(at, _)| *at <= applied).saturating_sub(1);
        let expected = self.steps[step].1;
        if index != expected {
            let story = format!("member {member} has applied {applied} and is at index {index}, instead of {expected}");
            return object("tree at another index", story);
        }
        let expected = model::read(&self.trees[&index], "/", index).unwrap_or_default();
        if tree != expected {
            let story =
                format!("member {member} has applied {applied} and has the tree {tree}; it should be {expected}");
            return object("wrong tree", story);
        }
        self.members.of(member).loaded = index;
        Ok(())
    }

    fn stepped(&mut self, status: &Status) {
        let of = self.members.of(status.id);
        let term = (status.role == Role::Leader).then_some(status.term);
        if of.leads.map(|(term, _)| term) != term {
            of.leads = term.map(|term| (term, of.clock));
        }
    }

    /// Nodes expire by the clock of the leader that appends the entry.
    fn appended(&mut self, member: u64, persist: &Persist) -> Result<(), Objection> {
        let Member { leads: Some((term, _)), clock, .. } = self.members.of(member) else { return Ok(()) };
        for entry in persist.entries.iter().filter(|entry| entry.term() == *term) {
            let time =
                request_of(entry).and_then(|request| request.v2).filter(|v2| v2.method == "SYNC").map(|v2| v2.time);
            if let Some(time) = time.filter(|time| *time > unix_ns(*clock)) {
                let ahead_ms = (time - unix_ns(*clock)) / 1_000_000;
                let story = format!(
                    "entry {} removes nodes that expire in the next {ahead_ms} ms by the clock of leader {member}",
                    entry.index()
                );
                return object("expired before its time", story);
            }
        }
        Ok(())
    }

    fn over(&self) -> Result<(), Objection> {
        for (number, watch) in &self.watches {
            if let Some(event) = watch.missing(&self.model) {
                let story = format!("operation {number} watches {}, and never receives {event}", watch.watcher.key);
                return object_naming("event never came", story, &[*number]);
            }
        }
        let leaders = self.members.iter().filter_map(|(id, member)| Some((member.leads?, id, member.clock)));
        let Some(((_, since), leader, now)) = leaders.max() else { return Ok(()) };
        for (path, entry) in self.model.entries.iter().filter(|(_, entry)| entry.expires != 0) {
            let since = unix_ns(since).max(entry.expires);
            let late_ms = (unix_ns(now) - since) / 1_000_000;
            if late_ms > self.patience_ms as i64 {
                let story = format!("{path} has expired, and leader {leader} has not removed it for {late_ms} ms");
                return object("expired node is still there", story);
            }
        }
        Ok(())
    }
}

impl Checker for V2 {
    fn name(&self) -> &'static str {
        "v2"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Committed { entries, .. } => {
                unseen(&mut self.committed, entries).iter().for_each(|entry| self.committed(entry))
            }
            Seen::Asked { number, member, operation: Operation::V2(_), .. } => {
                self.asked.insert(
                    *number,
                    Asked { request: None, newest: self.newest, answered: self.members.of(*member).answered },
                );
            }
            Seen::Proposed { number, request } => {
                if let Some(asked) = self.asked.get_mut(number) {
                    asked.request = Some(*request);
                }
            }
            Seen::Answered { number, member, operation: Operation::V2(ask), outcome, .. } => {
                return self.answered(*number, *member, ask, outcome);
            }
            Seen::V2Watch { number, event } => return self.heard(*number, event),
            Seen::V2Tree { member, applied, index, tree } => return self.tree(*member, *applied, *index, tree),
            Seen::Clocks(readings) => {
                for (id, now) in *readings {
                    self.members.of(*id).clock = *now;
                }
            }
            Seen::Stepped { status, .. } => self.stepped(status),
            Seen::Persist { member, persist } if self.has_ttls => return self.appended(*member, persist),
            Seen::Ended { member } => {
                *self.members.of(*member) = Member::default();
                self.watches.retain(|_, watch| watch.member != *member);
            }
            Seen::Over => return self.over(),
            _ => {}
        }
        Ok(())
    }
}
