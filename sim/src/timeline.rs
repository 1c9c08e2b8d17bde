//! The data from which the picture of a run is drawn. It is collected only on request.
//!
//! Times are virtual microseconds. A field `line` is the number of the trace line that describes the same event,
//! counted from 1.

use crate::history::{Operation, Outcome};

#[derive(Clone, Debug, Default)]
pub struct Timeline {
    pub members: u64,
    pub end_us: u64,
    /// The whole trace: `lines[n - 1]` is line n.
    pub lines: Vec<String>,
    pub roles: Vec<RoleChange>,
    pub processes: Vec<ProcessRun>,
    pub messages: Vec<Arrow>,
    pub faults: Vec<Bar>,
    pub operations: Vec<Span>,
    /// What the command of a real run has done; `None` without a command.
    pub deeds: Option<Vec<Deed>>,
    /// When the liveness phase began; `None` if the run ended before that.
    pub core_us: Option<u64>,
    /// When the final phase began; `None` if the run ended before that.
    pub rest_us: Option<u64>,
    pub verdict: Option<Verdict>,
}

/// A change of a member's role, term or commit index.
#[derive(Clone, Debug)]
pub struct RoleChange {
    pub at_us: u64,
    pub member: u64,
    /// The role in etcd's notation: `StateLeader`, …
    pub role: &'static str,
    pub term: u64,
    pub commit: u64,
    pub applied: u64,
    pub line: u64,
}

/// One process of a member, from boot to end; `to_us` is `None` if it ran until the end of the run.
#[derive(Clone, Debug)]
pub struct ProcessRun {
    pub member: u64,
    pub from_us: u64,
    pub to_us: Option<u64>,
    /// Why the process ended: "crash", "stopped: disk full", …
    pub ended_by: String,
    pub line: u64,
}

#[derive(Clone, Debug)]
pub struct Arrow {
    pub from: u64,
    pub to: u64,
    pub sent_us: u64,
    /// `None` if the message was lost, or was still in flight at the end of the run.
    pub arrived_us: Option<u64>,
    /// The type of the message: `MsgApp`, …
    pub kind: &'static str,
    pub text: String,
    pub line: u64,
}

#[derive(Clone, Debug)]
pub struct Bar {
    pub from_us: u64,
    pub to_us: u64,
    pub members: Vec<u64>,
    pub kind: &'static str,
    pub text: String,
    pub line: u64,
}

#[derive(Clone, Debug)]
pub struct Span {
    pub number: u64,
    pub client: u64,
    pub member: u64,
    pub from_us: u64,
    /// When the operation was answered; `None` if its outcome is unknown.
    pub to_us: Option<u64>,
    pub operation: Operation,
    pub outcome: Option<Outcome>,
    /// When the client received the outcome, or stopped waiting for it.
    pub told_us: Option<u64>,
    pub line: u64,
}

/// A write or a lease of an application.
#[derive(Clone, Debug)]
pub struct Deed {
    pub lane: &'static str,
    pub text: String,
    /// The member that has shown it first.
    pub member: u64,
    pub from_us: u64,
    pub to_us: u64,
    pub line: u64,
}

/// The violated invariant, and the operations that show it.
#[derive(Clone, Debug)]
pub struct Verdict {
    pub checker: String,
    pub place: String,
    pub story: String,
    /// Numbers of the operations that the checker's explanation names.
    pub operations: Vec<u64>,
}

impl Verdict {
    /// A checker may end its story with "operations:" and the numbers of the operations that the story is about.
    pub fn new(checker: &str, place: &str, story: &str) -> Verdict {
        let named = story.rsplit_once("operations:").map_or("", |(_, list)| list);
        let operations = named.split_ascii_whitespace().map_while(|word| word.parse().ok()).collect();
        Verdict { checker: checker.to_owned(), place: place.to_owned(), story: story.to_owned(), operations }
    }
}
