//! Scenarios: a run as a text file with one event per line, written by people, by the recorder and by the shrinker.
//!
//! ```text
//! # What this shows, and where it was seen.
//! members 3
//! until 20s
//! defaults server                          the features that a server has on by default
//! mutation ack-before-fsync                a deliberate bug to switch on
//! expect fail stale-reads: stale read
//! trace 5feceb66...                        the trace hash, if the scenario was recorded
//! knob delay_us 2000                       a knob whose value differs from Knobs::plain
//! knob pre_vote 0 at 3                     a knob of some members, with or without a time (crate::fault::knob)
//!
//! 1.2s    client 1 at 2 put k 1.1          time, client, member, operation (crate::history)
//! 1.25s   crash 2 for 500ms                time, fault (crate::fault)
//! load put every 50ms                      a line for the director, with or without a time (crate::director)
//! message 1->2 #17 lost                    a choice that differs from its default (crate::choices)
//! ```
//!
//! A file always gives the same run: whatever it does not mention has its default. A comment is a line that
//! begins with `#`, or the rest of a line after a `#` that stands alone. When a scenario is printed, only the
//! comments at the top of the file are kept. Files may come from untrusted sources: parsing ends with a valid
//! scenario, or with an error that names the line.

mod grammar;
mod member_knobs;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use lockstep_core::Mutation;

pub(crate) use self::grammar::Grammar;
pub use self::grammar::Kinds;
use crate::choices::{Exception, Point};
use crate::director::Step;
use crate::fault::{self, Fault};
use crate::history::Operation;
use crate::knobs::{Knobs, LEAST_PHASE_MS};
use crate::words::{Words, clip, parse_time_us, print_members};
use crate::workload;

/// The largest cluster that a scenario may have.
pub(crate) const MOST_MEMBERS: u64 = 9;
/// The longest time that a scenario may state, in virtual time.
const LONGEST_MS: u64 = 24 * 3_600_000;
const MOST_CLIENTS: u64 = 1_000;
const MOST_BYTES: u64 = 1 << 30;
const MOST_PUTS: u64 = 10_000;
/// Of all loads together.
const MOST_REQUESTS: u64 = 200_000;
const MOST_COUNT: u64 = 1 << 32;
const LONGEST_ERROR: usize = 1_000;
const HEAD: &[&str] = &[
    "members",
    "until",
    "defaults",
    "go-clients",
    "auto-defrag",
    "mutation",
    "expect",
    "trace",
    "knob",
    "faults",
    "work",
];

#[derive(Clone, Debug)]
pub struct Scenario {
    /// The comment lines at the top of the file, before any other line, without `# `.
    pub head: Vec<String>,
    pub knobs: Knobs,
    pub expect: Expect,
    /// The trace hash of the recorded run; `None` if the scenario was not recorded.
    pub trace: Option<String>,
    pub events: Vec<Event>,
    pub exceptions: Vec<Exception>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Expect {
    #[default]
    Pass,
    /// The run is expected to fail with this signature (`checker: place`).
    Fail(String),
}

#[derive(Clone, Debug)]
pub struct Event {
    pub at_us: u64,
    pub what: What,
}

#[derive(Clone, Debug)]
pub enum What {
    Client { client: u64, member: u64, operation: Operation },
    Fault(Rc<dyn Fault>),
}

impl What {
    pub fn step(&self) -> Option<&Step> {
        match self {
            What::Fault(fault) => fault.step(),
            What::Client { .. } => None,
        }
    }

    fn goes_with_operator(&self) -> bool {
        let is_listed = |kind| fault::operator::COMPANIONS.split(' ').any(|listed| listed == kind);
        self.is_operator() || matches!(self, What::Fault(fault) if fault.step().is_none() && is_listed(fault.kind()))
    }

    fn is_operator(&self) -> bool {
        matches!(self, What::Fault(fault) if fault.kind() == fault::operator::KIND.name)
    }
}

impl Scenario {
    /// A scenario without operations or faults.
    pub fn new(knobs: Knobs) -> Scenario {
        Scenario {
            head: Vec::new(),
            knobs,
            expect: Expect::Pass,
            trace: None,
            events: Vec::new(),
            exceptions: Vec::new(),
        }
    }

    /// Parses a scenario file. An error begins with `line 12: ` and says what to write instead.
    pub fn parse(text: &str) -> Result<Scenario, String> {
        Scenario::parse_with(text, Kinds::default())
    }

    /// Like [`Scenario::parse`], for a text that may also name your own faults and workloads.
    pub fn parse_with(text: &str, own: Kinds) -> Result<Scenario, String> {
        let mut reader = Reader { own, ..Reader::default() };
        let located = |number: usize| move |error| format!("line {number}: {}", shortened(error));
        for (at, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            reader.line(at + 1, line).map_err(located(at + 1))?;
        }
        let last = located(text.lines().count().max(1));
        reader.close_head().map_err(last)?;
        for (number, line) in std::mem::take(&mut reader.untimed) {
            reader.event(&format!("0s {line}")).map_err(located(number))?;
        }
        let mut scenario = reader.scenario.expect("the head is closed");
        scenario.events.sort_by_key(|event| event.at_us);
        let has_phases =
            ["knob safety_ms", "knob core_ms", "knob rest_ms"].iter().any(|knob| reader.said.contains_key(*knob));
        if scenario.has_load() && !has_phases {
            (scenario.knobs.safety_ms, scenario.knobs.core_ms) = (scenario.until_ms(), 0);
            scenario.knobs.rest_ms = LEAST_PHASE_MS;
        }
        if !reader.said.contains_key("work") && has_operator(&scenario.knobs, &scenario.events) {
            scenario.knobs.work.clear();
        }
        scenario.complete().map_err(last)?;
        Ok(scenario)
    }

    /// Sets knobs as the lines `knob NAME VALUE` would.
    pub fn with_knobs(mut self, knobs: &[(String, u64)]) -> Result<Scenario, String> {
        for (name, value) in knobs {
            check_knob(name, *value)?;
            self.knobs.set(name, *value)?;
            self.trace = None;
        }
        self.complete().map(|()| self)
    }

    /// With a load, `until` is the time for faults and load, and the rest phase follows it.
    pub(crate) fn has_load(&self) -> bool {
        self.events.iter().any(|event| event.what.step().is_some_and(|step| step.workload().is_some()))
    }

    pub(crate) fn with_mutation(mut self, mutation: Option<Mutation>) -> Scenario {
        self.knobs.mutation = mutation;
        self
    }

    fn complete(&mut self) -> Result<(), String> {
        self.knobs.check()?;
        self.check_member_knobs()?;
        if has_operator(&self.knobs, &self.events)
            && let Some(Event { what, .. }) = self.events.iter().find(|event| !event.what.goes_with_operator())
        {
            let kinds = fault::operator::COMPANIONS;
            return Err(format!(
                "`{what}` cannot be in a run with an operator, which has only `operator` lines, and these faults with \
                 a time and numbers: {kinds}"
            ));
        }
        let (end_us, has_load) = (self.knobs.safety_ms * 1_000, self.has_load());
        let is_late = |event: &&Event| match event.what.step() {
            Some(_) => event.at_us > end_us,
            None if has_load && matches!(event.what, What::Fault(_)) => {
                event.at_us > end_us + self.knobs.core_ms * 1_000
            }
            None => event.at_us > self.until_ms() * 1_000,
        };
        if let Some(Event { at_us, what }) = self.events.iter().find(is_late) {
            let end_us = if has_load || what.step().is_some() { end_us } else { self.until_ms() * 1_000 };
            let (at, end) = (seconds(*at_us), seconds(end_us));
            return Err(format!("`{at} {what}` is too late, because the time for faults ends at {end}: raise `until`"));
        }
        if !self.has_load() {
            return Ok(());
        }
        self.knobs.rest_ms = self.knobs.rest_ms.max(10 * self.loosest_knobs().election_ms);
        let Knobs { safety_ms, core_ms, .. } = self.knobs;
        let requests = self.events.iter().filter_map(|event| {
            let within_us = ((safety_ms + core_ms) * 1_000).saturating_sub(event.at_us);
            Some(event.what.step()?.requests(within_us, self.knobs.machines()))
        });
        if requests.fold(0, u64::saturating_add) > MOST_REQUESTS || self.until_ms() > LONGEST_MS {
            return Err(format!(
                "the loads may send {MOST_REQUESTS} requests and kilobytes, in less than a day: raise `every`, or \
                 lower `until` or `bytes`"
            ));
        }
        Ok(())
    }

    /// The length of the run unless a failure ends it earlier.
    pub fn until_ms(&self) -> u64 {
        let Knobs { safety_ms, core_ms, rest_ms, .. } = self.knobs;
        safety_ms.saturating_add(core_ms).saturating_add(rest_ms)
    }
}

impl fmt::Display for Scenario {
    /// Equal scenarios have equal texts: events are sorted by time, and exceptions by their points.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.head {
            writeln!(out, "{}", format!("# {line}").trim_end())?;
        }
        writeln!(out, "members {}", self.knobs.members)?;
        writeln!(out, "until {}", seconds(self.until_ms().saturating_mul(1_000)))?;
        if let Some(mutation) = self.knobs.mutation {
            writeln!(out, "mutation {}", mutation.name())?;
        }
        if self.knobs.auto_defrag {
            writeln!(out, "auto-defrag on")?;
        }
        if !self.knobs.go_clients.is_empty() {
            writeln!(out, "go-clients {}", print_members(&self.knobs.go_clients))?;
        }
        if let Expect::Fail(signature) = &self.expect {
            writeln!(out, "expect fail {signature}")?;
        }
        if let Some(hash) = &self.trace {
            writeln!(out, "trace {hash}")?;
        }
        let mut plain = Knobs::plain(self.knobs.members, self.until_ms());
        plain.work.retain(|_| !has_operator(&self.knobs, &self.events));
        let server = plain.clone().with_server_defaults();
        if self.knobs.differences(&server).len() < self.knobs.differences(&plain).len() {
            writeln!(out, "defaults server")?;
            plain = server;
        }
        for ((name, value), (_, usual)) in self.knobs.numbers().into_iter().zip(plain.numbers()) {
            if value != usual || name == "safety_ms" && self.has_load() {
                writeln!(out, "knob {name} {value}")?;
            }
        }
        for (name, set, usual) in
            [("faults", &self.knobs.faults, &plain.faults), ("work", &self.knobs.work, &plain.work)]
        {
            if set != usual {
                let words: Vec<&str> = set.iter().map(String::as_str).collect();
                writeln!(out, "{}", format!("{name} {}", words.join(" ")).trim_end())?;
            }
        }
        if !self.events.is_empty() {
            writeln!(out)?;
        }
        let mut events: Vec<&Event> = self.events.iter().collect();
        events.sort_by_key(|event| event.at_us);
        for event in events {
            writeln!(out, "{:<9} {}", seconds(event.at_us), event.what)?;
        }
        if !self.exceptions.is_empty() {
            writeln!(out)?;
        }
        let mut exceptions: Vec<&Exception> = self.exceptions.iter().collect();
        exceptions.sort_by_key(|exception| exception.point);
        exceptions.into_iter().try_for_each(|exception| writeln!(out, "{exception}"))
    }
}

impl fmt::Display for What {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            What::Client { client, member, operation } => write!(out, "client {client} at {member} {operation}"),
            What::Fault(fault) => write!(out, "{fault}"),
        }
    }
}

/// Parses the line of a fault, without the time at its beginning. The fault may name members from 1 to `machines`.
pub fn parse_fault(line: &str, machines: u64) -> Result<Rc<dyn Fault>, String> {
    Grammar { machines, clients: 0, own: Kinds::default() }.fault(line)
}

/// Whether this is a run of the fleet.
pub(crate) fn has_operator(knobs: &Knobs, events: &[Event]) -> bool {
    knobs.faults.contains(fault::operator::KIND.name) || events.iter().any(|event| event.what.is_operator())
}

/// The state of the parser.
#[derive(Default)]
struct Reader {
    own: Kinds,
    /// Events that need no time and have none, with their line numbers. They may stand among the settings.
    untimed: Vec<(usize, String)>,
    head: Vec<String>,
    /// Whether a line other than a comment has been read.
    begun: bool,
    /// The settings that have been read, such as `until` and `knob delay_us`, each with the number of its line. A
    /// setting may appear only once.
    said: BTreeMap<String, usize>,
    members: Option<u64>,
    until_ms: Option<u64>,
    knobs: Vec<(String, u64)>,
    faults: Option<BTreeSet<String>>,
    work: Option<BTreeSet<String>>,
    go_clients: Vec<u64>,
    mutation: Option<Mutation>,
    expect: Expect,
    trace: Option<String>,
    points: BTreeMap<Point, usize>,
    /// Created as soon as the settings are complete: at the first event or exception, or at the end of the file.
    scenario: Option<Scenario>,
}

impl Reader {
    fn line(&mut self, number: usize, line: &str) -> Result<(), String> {
        if let Some(comment) = line.trim().strip_prefix('#') {
            if !self.begun {
                self.head.push(comment.strip_prefix(' ').unwrap_or(comment).to_owned());
            }
            return Ok(());
        }
        let line = without_comment(line);
        let Some(first) = line.split_ascii_whitespace().next() else { return Ok(()) };
        self.begun = true;
        if first.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
            self.event(line)
        } else if is_untimed(line) {
            self.untimed.push((number, line.to_owned()));
            Ok(())
        } else if Exception::is_head(first) {
            self.exception(number, line)
        } else {
            self.head_line(number, line)
        }
    }

    fn head_line(&mut self, number: usize, line: &str) -> Result<(), String> {
        let mut words = Words::new(line);
        let name = words.word("a word")?;
        if !HEAD.contains(&name) {
            let needs_time = matches!(name, "client" | "flap" | "rolling-restart") || fault::kind(name).is_some();
            return Err(match needs_time {
                true => format!("this line has no time: say when, like `3s {name} …`"),
                false => format!("a line begins with a time, a setting or an exception, not with {:?}", clip(name)),
            });
        }
        if self.scenario.is_some() {
            return Err(format!("{name:?} belongs above the first event"));
        }
        let knob = if name == "knob" { words.word("the knob's name")? } else { "" };
        let said = format!("{name} {}", clip(knob)).trim_end().to_owned();
        if let Some(before) = self.said.insert(said.clone(), number) {
            return Err(format!("{said} was said before, in line {before}"));
        }
        match name {
            "members" => {
                let members = words.number("members")?;
                check_member(members, MOST_MEMBERS)?;
                self.members = Some(members);
            }
            "until" => {
                let us = words.time_us("until")?;
                if us == 0 || us % 1_000 != 0 || us / 1_000 > LONGEST_MS {
                    return Err(format!("until is at least 1ms, at most {}, in whole milliseconds", longest()));
                }
                self.until_ms = Some(us / 1_000);
            }
            "mutation" => {
                let name = words.word("the mutation's name")?;
                let mutation = Mutation::parse(name).ok_or_else(|| {
                    let all: Vec<&str> = Mutation::ALL.iter().map(|mutation| mutation.name()).collect();
                    format!("there is no mutation {:?}; there are: {}", clip(name), all.join(" "))
                })?;
                self.mutation = Some(mutation);
            }
            "defaults" => words.expect("server")?,
            "auto-defrag" => words.expect("on")?,
            "go-clients" => self.go_clients = words.members("the clients")?,
            "expect" => self.expect = expectation(&mut words)?,
            "trace" => {
                let hash = words.word("the trace's hash")?;
                if hash.len() != 64 || !hash.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
                    return Err(format!("{:?} is not a trace hash: 64 lower-case hex digits", clip(hash)));
                }
                self.trace = Some(hash.to_owned());
            }
            "knob" => {
                let value = words.number(knob)?;
                check_knob(knob, value)?;
                Knobs::plain(1, 1).set(knob, value)?;
                self.knobs.push((knob.to_owned(), value));
            }
            "faults" => self.faults = Some(names(&mut words, |name| fault::kind(name).is_some())?),
            _ => self.work = Some(names(&mut words, |name| workload::kind(name).is_some())?),
        }
        words.end()
    }

    fn event(&mut self, line: &str) -> Result<(), String> {
        let own = self.own;
        let scenario = self.close_head()?;
        let (time, rest) = line.trim().split_once(|c: char| c.is_ascii_whitespace()).unwrap_or((line.trim(), ""));
        let at_us = parse_time_us(time).ok_or_else(|| format!("{:?} is not a time like 1.5s or 20ms", clip(time)))?;
        if at_us / 1_000 > LONGEST_MS {
            return Err(format!("{:?} is too late: no run takes more than {}", clip(time), longest()));
        }
        let what = Grammar { machines: scenario.knobs.machines(), clients: scenario.knobs.clients, own }.line(rest)?;
        if at_us == 0 && what.step().is_some() && rest.trim_start().starts_with("knob") {
            return Err("members have no roles before their first start: name them by number".into());
        }
        scenario.events.push(Event { at_us, what });
        Ok(())
    }

    fn exception(&mut self, number: usize, line: &str) -> Result<(), String> {
        let mut exception = Exception::parse(line)?;
        if let Some(before) = self.points.insert(exception.point, number) {
            return Err(format!("this choice was made before, in line {before}"));
        }
        let scenario = self.close_head()?;
        for member in members_of(&mut exception.point) {
            check_member(*member, scenario.knobs.machines())?;
        }
        let is_count = matches!(
            exception.point,
            Point::Lost { .. }
                | Point::Leave { .. }
                | Point::LeaveWatch { .. }
                | Point::Election { .. }
                | Point::Kept { .. }
        );
        let most = if is_count { MOST_COUNT } else { LONGEST_MS * 1_000 };
        if exception.value > most {
            return Err(format!("{} is too much: at most {most}", exception.value));
        }
        scenario.exceptions.push(exception);
        Ok(())
    }

    /// Creates the scenario from the settings, unless an earlier call has done so. Called for each event and
    /// exception, and at the end of the file.
    fn close_head(&mut self) -> Result<&mut Scenario, String> {
        if self.scenario.is_none() {
            let (Some(members), Some(until_ms)) = (self.members, self.until_ms) else {
                return Err("say `members 3` and `until 20s`, or the like, above the first event".into());
            };
            let mut knobs = Knobs::plain(members, until_ms);
            if self.said.contains_key("defaults") {
                knobs = knobs.with_server_defaults();
            }
            for (name, value) in self.knobs.drain(..) {
                knobs.set(&name, value)?;
            }
            knobs.faults = self.faults.take().unwrap_or(knobs.faults);
            knobs.work = self.work.take().unwrap_or(knobs.work);
            knobs.go_clients = std::mem::take(&mut self.go_clients);
            knobs.auto_defrag = self.said.contains_key("auto-defrag");
            let scenario = Scenario {
                head: std::mem::take(&mut self.head),
                expect: std::mem::take(&mut self.expect),
                trace: self.trace.take(),
                ..Scenario::new(knobs)
            };
            self.scenario = Some(scenario.with_mutation(self.mutation));
        }
        Ok(self.scenario.as_mut().expect("just made"))
    }
}

fn is_untimed(line: &str) -> bool {
    let mut words = Words::new(line);
    match words.try_word() {
        Some("expect") => matches!(words.try_word(), Some("gap" | "p99" | "answered" | "elections" | "reached")),
        Some("knob") => line.split_ascii_whitespace().nth(3) == Some("at"),
        first => matches!(first, Some("load" | "when" | "after")),
    }
}

fn expectation(words: &mut Words) -> Result<Expect, String> {
    match words.word("pass or fail")? {
        "pass" => Ok(Expect::Pass),
        "fail" => {
            let signature = words.rest();
            if signature.is_empty() {
                return Err("say how it fails: `expect fail checker: place`".into());
            }
            Ok(Expect::Fail(signature))
        }
        other => Err(format!(
            "expect pass or fail, not {:?}; or gap, p99, answered, elections, or `9s expect 2 leads`",
            clip(other)
        )),
    }
}

fn names(words: &mut Words, known: impl Fn(&str) -> bool) -> Result<BTreeSet<String>, String> {
    let mut names = BTreeSet::new();
    while let Some(name) = words.try_word() {
        if !known(name) {
            return Err(format!("{:?} is not known here", clip(name)));
        }
        names.insert(name.to_owned());
    }
    Ok(names)
}

/// Rejects values that would cause an overflow, an empty cluster or an endless loop.
pub(crate) fn check_knob(name: &str, value: u64) -> Result<(), String> {
    let (least, most) = match name {
        "members" => return Err("the members are said by `members 3`".into()),
        "spares" | "restored_without" => (0, MOST_MEMBERS),
        "restored_puts" | "former_clients" => (0, MOST_PUTS),
        "heartbeat_ms" | "election_ms" => (1, 50_000),
        "pre_vote" | "check_quorum" | "early_election" | "propose_again" | "relay" => (0, 1),
        "auto_repair" | "auto_rejoin" => (0, 1),
        "draw_seed" => (0, u64::MAX),
        "flood_writes" => (0, 1_000),
        "padding_bytes" | "sweep_keys" | "tenant_keys" => (0, 1 << 16),
        "quota_bytes" | "backlog_bytes" | "gate_bytes" | "archive_log_bytes" => (0, MOST_BYTES),
        "clients" => (1, MOST_CLIENTS),
        "watch_progress_ms" | "lease_checkpoint_ms" | "watch_catch_up_rows" => (1, LONGEST_MS),
        "stage_us" | "request_timeout_ms" | "safety_ms" => (1, LONGEST_MS),
        _ if name.ends_with("_us") => (0, LONGEST_MS * 1_000),
        _ if name.ends_with("_ms") => (0, LONGEST_MS),
        _ if name.ends_with("_permille") => (0, 1_000),
        _ if name.ends_with("_bytes") => (1, MOST_BYTES),
        _ => (0, MOST_COUNT),
    };
    if (least..=most).contains(&value) {
        return Ok(());
    }
    Err(format!("{} is from {least} to {most}, not {value}", clip(name)))
}

fn check_member(member: u64, members: u64) -> Result<(), String> {
    if (1..=members).contains(&member) {
        return Ok(());
    }
    Err(format!(
        "{member} is not from 1 to {members}: members are counted from 1, and those that join need `knob spares`"
    ))
}

pub(crate) fn members_of(point: &mut Point) -> Vec<&mut u64> {
    match point {
        Point::Message { from, to, .. } | Point::Twice { from, to, .. } | Point::Lost { from, to, .. } => {
            vec![from, to]
        }
        Point::Fsync { member, .. }
        | Point::Stage { member, .. }
        | Point::Install { member, .. }
        | Point::Leave { member, .. }
        | Point::LeaveWatch { member, .. }
        | Point::FirstTick { member, .. }
        | Point::Election { member, .. }
        | Point::Kept { member, .. } => vec![member],
        Point::Look { .. } | Point::Hear { .. } | Point::Forward { .. } | Point::Call { .. } | Point::Bucket { .. } => {
            Vec::new()
        }
    }
}

/// Removes a comment from the end of a line. The comment begins with a `#` that has white space, or an end of the
/// line, on both sides. In `#17` and `60#1.2`, the `#` belongs to the word.
fn without_comment(line: &str) -> &str {
    let alone = line.match_indices('#').find(|(at, _)| {
        let blank = |c: Option<char>| c.is_none_or(|c| c.is_ascii_whitespace());
        blank(line[..*at].chars().next_back()) && blank(line[at + 1..].chars().next())
    });
    alone.map_or(line, |(at, _)| &line[..at])
}

/// Formats a time in seconds. All events use this unit, so that their times are easy to compare.
fn seconds(us: u64) -> String {
    let (whole, part) = (us / 1_000_000, us % 1_000_000);
    if part == 0 {
        return format!("{whole}s");
    }
    format!("{whole}.{}s", format!("{part:06}").trim_end_matches('0'))
}

fn longest() -> String {
    format!("{}s", LONGEST_MS / 1_000)
}

/// Limits the length of an error message. Messages quote the file, and an invalid file may have lines of any
/// length.
fn shortened(mut error: String) -> String {
    if let Some((end, _)) = error.char_indices().nth(LONGEST_ERROR) {
        error.truncate(end);
        error.push_str("...");
    }
    error
}
