//! What has happened in a run: the history for the checkers, the trace, and the timeline for pictures.

use std::collections::BTreeMap;
use std::fmt::{self, Arguments};
use std::time::Instant;

use lockstep_proto::mvccpb::{Event, KeyValue};
use lockstep_proto::raftpb::{Message, MessageType};
use lockstep_sim::check::Seen;
use lockstep_sim::director::Director;
use lockstep_sim::fault::Fault;
use lockstep_sim::history::{Operation, Outcome};
use lockstep_sim::knobs::Knobs;
use lockstep_sim::notation;
use lockstep_sim::ops::WatchSpec;
use lockstep_sim::timeline::{Arrow, Bar, ProcessRun, RoleChange, Span, Timeline};
use lockstep_sim::trace::Trace;

/// The witness at member N is the watcher with this number plus N.
pub(crate) const WITNESS: u64 = 1_000_000_000_000;
pub(crate) const LEADER: &str = "StateLeader";
pub(crate) const LAGGED: &str = "the laboratory itself stood still";
const NOTED_LAG_MS: u64 = 200;

pub(crate) struct Record {
    /// The time 0 of the scenario, at which the cluster is ready.
    pub began: Option<Instant>,
    pub director: Director,
    pub timeline: Timeline,
    pub trace: Trace,
    pub history: Vec<(u64, Entry)>,
    /// The rows of each revision, as the first witness has reported them.
    pub made: BTreeMap<i64, Vec<KeyValue>>,
    /// For each of them: when that was, at which member, and the line of the trace.
    pub first_seen: BTreeMap<i64, (u64, u64, u64)>,
    /// The newest revision that each member has shown to its witness.
    pub shown: BTreeMap<u64, i64>,
    pub faults: BTreeMap<&'static str, u64>,
    /// The longest time by which this program was late, and when that began.
    pub lag_us: (u64, u64),
    /// What the command has printed.
    pub output: String,
    /// When the command has exited with success.
    passed_us: Option<u64>,
    /// The time for which the command should work.
    due_us: u64,
    cancelled_watches: u64,
    /// By the ID of a member's process.
    expired_leases: BTreeMap<u32, u64>,
}

/// What the faults have done to the command.
#[derive(Clone, Copy)]
pub(crate) struct Tested {
    /// `None` if TLS hides them.
    pub cancelled_watches: Option<u64>,
    pub expired_leases: u64,
}

impl fmt::Display for Tested {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cancelled = self.cancelled_watches.map_or("hidden by TLS".to_owned(), |count| count.to_string());
        write!(out, "cancelled watches: {cancelled}, expired leases: {}", self.expired_leases)
    }
}

pub(crate) enum Entry {
    /// With the index of the operation in the timeline.
    Asked(usize),
    Answered(usize),
    Renewed {
        lease: i64,
        sent_us: u64,
        ttl_s: i64,
    },
    Watch {
        watcher: u64,
        member: u64,
        heard: Heard,
    },
}

/// A [`lockstep_sim::check::WatchEvent`] that owns its data. Each number is a revision.
pub(crate) enum Heard {
    Asked(WatchSpec, i64),
    Created(i64),
    Events(i64, Vec<Event>),
    Progress(i64),
    Compacted(i64),
    Canceled,
}

impl Heard {
    pub(crate) fn event(&self) -> lockstep_sim::check::WatchEvent<'_> {
        use lockstep_sim::check::WatchEvent;
        match *self {
            Heard::Asked(ref spec, from) => WatchEvent::Asked { spec, from },
            Heard::Created(revision) => WatchEvent::Created { revision },
            Heard::Events(revision, ref events) => WatchEvent::Events { revision, events },
            Heard::Progress(revision) => WatchEvent::Progress { revision, asked: false },
            Heard::Compacted(revision) => WatchEvent::Compacted { revision },
            Heard::Canceled => WatchEvent::Canceled,
        }
    }
}

impl Record {
    pub(crate) fn new(knobs: &Knobs) -> Record {
        Record {
            began: None,
            director: Director::new(knobs, true),
            timeline: Timeline { members: knobs.members, ..Timeline::default() },
            trace: Trace::default(),
            history: Vec::new(),
            made: BTreeMap::new(),
            first_seen: BTreeMap::new(),
            shown: BTreeMap::new(),
            faults: BTreeMap::new(),
            lag_us: (0, 0),
            output: String::new(),
            passed_us: None,
            due_us: (knobs.safety_ms + knobs.core_ms) * 1_000,
            cancelled_watches: 0,
            expired_leases: BTreeMap::new(),
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.began.map_or(0, |began| began.elapsed().as_micros() as u64)
    }

    pub(crate) fn witnessed(&self) -> i64 {
        self.made.keys().next_back().copied().unwrap_or(1)
    }

    pub(crate) fn woke(&mut self, due_us: u64) {
        self.lag_us = self.lag_us.max((self.now_us().saturating_sub(due_us), due_us));
    }

    pub(crate) fn notes(&self) -> Vec<String> {
        let (lag_ms, at_ms) = (self.lag_us.0 / 1_000, self.lag_us.1 / 1_000);
        let lag = (lag_ms > NOTED_LAG_MS).then(|| {
            format!(
                "{at_ms}ms: {LAGGED} for {lag_ms}ms, which delayed messages and skipped requests; for exact \
                 figures, use a quieter machine or less load"
            )
        });
        let missed = |at_us: &u64| self.timeline.faults.iter().filter(|fault| fault.from_us > *at_us).count();
        // A rolling restart that waits for its members can go on beyond that time.
        let early = self.passed_us.filter(|at_us| missed(at_us) > 0 && at_us + 1_000_000 < self.due_us).map(|at_us| {
            let (at_ms, missed) = (at_us / 1_000, missed(&at_us));
            format!("{at_ms}ms: the command has ended before {missed} of the faults; let it run for LOCKSTEP_SECONDS")
        });
        let gap = self.has_gap().then(|| {
            "the command has compacted revisions before any watcher had them, so some checks were left out".to_owned()
        });
        self.director.notes().into_iter().chain(lag).chain(early).chain(gap).collect()
    }

    /// Whether the witnesses have missed revisions. Only a command can compact before they have them.
    pub(crate) fn has_gap(&self) -> bool {
        let was_compacted =
            |(_, entry): &(u64, Entry)| matches!(entry, Entry::Watch { heard: Heard::Compacted(_), .. });
        (self.made.len() as i64) < self.witnessed() - 1 && self.history.iter().any(was_compacted)
    }

    /// `sim/src/explain/output.rs` finds these lines in the trace.
    pub(crate) fn printed(&mut self, line: String) {
        self.say(format_args!("command says: {line}"));
        self.output.extend([&line, "\n"]);
    }

    pub(crate) fn has_command_missed_all_faults(&self) -> bool {
        self.passed_us.zip(self.timeline.faults.first()).is_some_and(|(passed_us, first)| passed_us < first.from_us)
    }

    pub(crate) fn command_passes(&mut self) {
        self.passed_us = Some(self.say(format_args!("command exits with 0")).0);
    }

    pub(crate) fn watches_cancelled(&mut self, member: u64, count: u64) {
        if count > 0 {
            self.cancelled_watches += count;
            self.say(format_args!(
                "{member} cancels {count} watches of the command, because their events are compacted"
            ));
        }
    }

    /// `count` is what this process has counted since its start.
    pub(crate) fn leases_expired(&mut self, member: u64, process: u32, count: u64) {
        let new = count.saturating_sub(self.expired_leases.insert(process, count).unwrap_or(0));
        if new > 0 {
            self.say(format_args!("{member} has let {new} leases expire"));
        }
    }

    pub(crate) fn tested(&self, has_tls: bool) -> Tested {
        let cancelled_watches = (!has_tls).then_some(self.cancelled_watches);
        Tested { cancelled_watches, expired_leases: self.expired_leases.values().sum() }
    }

    /// The faults in progress, or else the one that has ended last.
    pub(crate) fn faults_now(&self) -> Option<String> {
        let (faults, now_us) = (&self.timeline.faults, self.now_us());
        let open = Vec::from_iter(faults.iter().filter(|it| it.to_us > now_us).map(|it| format!("`{}`", it.text)));
        let last = faults.iter().max_by_key(|fault| fault.to_us)?;
        Some(match now_us.checked_sub(last.to_us) {
            Some(ago_us) => format!("{:.1} s after `{}`", ago_us as f64 / 1e6, last.text),
            None => format!("during {}", open.join(" and ")),
        })
    }

    pub(crate) fn show(&mut self, seen: &Seen) {
        self.director.see(self.now_us(), seen);
    }

    /// Returns the time and the number of the line.
    fn say(&mut self, what: Arguments) -> (u64, u64) {
        let now_us = self.now_us();
        // A command's keys may have any bytes.
        let text = what.to_string().replace(char::is_control, "?");
        (now_us, self.trace.line(now_us, format_args!("{text}")))
    }

    pub(crate) fn asked(&mut self, client: u64, member: u64, operation: &Operation) -> usize {
        let index = self.timeline.operations.len();
        let number = index as u64 + 1;
        let (from_us, line) = self.say(format_args!("client {client} asks {member} #{number}: {operation}"));
        self.show(&Seen::Asked { number, client, member, operation });
        let (operation, to_us, outcome, told_us) = (operation.clone(), None, None, None);
        self.timeline.operations.push(Span {
            number,
            client,
            member,
            from_us,
            to_us,
            operation,
            outcome,
            told_us,
            line,
        });
        self.history.push((from_us, Entry::Asked(index)));
        index
    }

    pub(crate) fn answered(&mut self, index: usize, outcome: Outcome) {
        let Span { number, client, member, .. } = self.timeline.operations[index];
        let (now_us, _) = self.say(format_args!("client {client} is told #{number}: {outcome}"));
        let span = &mut self.timeline.operations[index];
        self.director
            .see(now_us, &Seen::Answered { number, client, member, operation: &span.operation, outcome: &outcome });
        span.to_us = (!matches!(outcome, Outcome::Unknown { .. })).then_some(now_us);
        (span.outcome, span.told_us) = (Some(outcome), Some(now_us));
        self.history.push((now_us, Entry::Answered(index)));
    }

    pub(crate) fn renewed(&mut self, member: u64, lease: i64, sent_us: u64, ttl_s: i64) {
        let (now_us, number) = self.say(format_args!("keep-alive of lease {lease} at {member}: {ttl_s} s"));
        self.show(&Seen::Renewed { number, lease, ttl_s });
        self.history.push((now_us, Entry::Renewed { lease, sent_us, ttl_s }));
    }

    pub(crate) fn heard(&mut self, watcher: u64, member: u64, heard: Heard) {
        let (now_us, line) = self.say(format_args!("watcher {watcher} at {member}: {}", heard.event()));
        if let (WITNESS.., Heard::Events(last, events)) = (watcher, &heard) {
            let rows: Vec<KeyValue> = events.iter().filter_map(|event| event.kv.clone()).collect();
            for rows in rows.chunk_by(|a, b| a.mod_revision == b.mod_revision) {
                self.made.entry(rows[0].mod_revision).or_insert_with(|| rows.to_vec());
                self.first_seen.entry(rows[0].mod_revision).or_insert((now_us, member, line));
            }
            self.shown.insert(member, *last);
        }
        self.history.push((now_us, Entry::Watch { watcher, member, heard }));
    }

    /// A member sends this message in an envelope, which has the arrows.
    pub(crate) fn sent_by_detour(&mut self, message: &Message) {
        if self.began.is_some() {
            self.show(&Seen::Sent { message, in_time: false });
        }
    }

    /// Returns the index of the message's arrow. Its type shows the role of its sender.
    pub(crate) fn sent(&mut self, message: &Message) -> Option<usize> {
        self.began?;
        let (member, term, text) = (message.from(), message.term(), notation::message(message));
        let (at_us, line) = self.say(format_args!("{text}"));
        self.show(&Seen::Sent { message, in_time: false });
        let role = match message.r#type() {
            MessageType::MsgApp | MessageType::MsgHeartbeat => Some((LEADER, term)),
            MessageType::MsgAppResp | MessageType::MsgHeartbeatResp => Some(("StateFollower", term)),
            MessageType::MsgVote => Some(("StateCandidate", term)),
            MessageType::MsgPreVote => Some(("StatePreCandidate", term.saturating_sub(1))),
            _ => None,
        };
        let before = self.timeline.roles.iter().rfind(|change| change.member == member);
        if let Some((role, term)) = role.filter(|role| before.is_none_or(|before| (before.role, before.term) != *role))
        {
            self.timeline.roles.push(RoleChange {
                at_us,
                member,
                role,
                term,
                commit: message.commit(),
                applied: 0,
                line,
            });
        }
        let (to, kind) = (message.to(), notation::kind(message));
        self.timeline.messages.push(Arrow { from: member, to, sent_us: at_us, arrived_us: None, kind, text, line });
        Some(self.timeline.messages.len() - 1)
    }

    pub(crate) fn arrived(&mut self, arrow: usize) {
        self.director.meter.arrived(self.now_us(), &mut self.timeline.messages[arrow]);
    }

    pub(crate) fn fault_begins(&mut self, fault: &dyn Fault) -> usize {
        let (from_us, line) = self.say(format_args!("fault {fault}"));
        let (members, kind, text) = (fault.members(), fault.kind(), fault.to_string());
        *self.faults.entry(kind).or_default() += 1;
        self.timeline.faults.push(Bar { from_us, to_us: u64::MAX, members, kind, text, line });
        self.timeline.faults.len() - 1
    }

    pub(crate) fn fault_ends(&mut self, bar: usize, fault: &dyn Fault, outcome: Result<(), String>) {
        self.timeline.faults[bar].to_us = self.say(format_args!("over: {fault}")).0;
        if let Err(why) = outcome {
            *self.faults.entry(fault.kind()).or_default() -= 1;
            self.faults.retain(|_, count| *count > 0);
            self.director.note(self.timeline.faults[bar].from_us, &fault, &why);
        }
    }

    pub(crate) fn process_begins(&mut self, member: u64) {
        let (from_us, line) = self.say(format_args!("{member} starts"));
        self.timeline.processes.push(ProcessRun { member, from_us, to_us: None, ended_by: String::new(), line });
    }

    pub(crate) fn process_ends(&mut self, member: u64, why: &str) {
        let (now_us, _) = self.say(format_args!("{member} ends: {why}"));
        if let Some(process) = self.timeline.processes.iter_mut().rfind(|process| process.member == member) {
            (process.to_us, process.ended_by) = (Some(now_us), why.to_owned());
        }
    }
}
