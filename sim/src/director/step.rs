//! The lines that the director carries out, and their parser.
//!
//! ```text
//! load put every 50ms                            see `load.rs`
//! expect gap below 4s                            see `expectation.rs`
//! expect reached MsgSnap                         see `situation.rs`
//! 9s expect 3 leads
//! 3s flap 1|2 down 1s up 2s for 20s              also `flap 3` and `flap 1->2`
//! 3s rolling-restart 2,3,1 down 500ms up 4s      each is down so long, and the next one follows 4 s later
//! 3s isolate leader for 5s                       see `roles.rs`
//! 3s when 2 leads kill 2 for 1s                  once, at 3 s or later
//! 3s when leader changes wait 5ms kill leader for 1s
//! 3s after MsgVote from 2 to 3 pause receiver for 2s
//! ```

use std::fmt;
use std::rc::Rc;

use lockstep_proto::raftpb::{Message, MessageType};

use super::expectation::Expectation;
use super::load::Load;
use super::roles::{self, Cast};
use super::situation::Situation;
use crate::fault::links::{lasting, time, time_after};
use crate::fault::{Fault, World, rules};
use crate::scenario::{Grammar, What};
use crate::words::{Words, print_time};

const MOST_FLAPS: u64 = 10_000;

/// A line for the director. In a [`crate::scenario::Scenario`] it stands among the faults.
#[derive(Clone, Debug)]
pub struct Step {
    text: String,
    pub(super) plan: Plan,
}

#[derive(Clone, Debug)]
pub(super) enum Plan {
    Load(Load),
    Expect(Expectation),
    Reach(Situation),
    Leads(u64),
    Flap { cut: Rc<dyn Fault>, period_us: u64, for_us: u64 },
    Roll { restarts: Vec<Rc<dyn Fault>>, period_us: u64 },
    Cue(Cue),
}

/// A line with a condition, or with roles.
#[derive(Clone, Debug)]
pub(super) struct Cue {
    pub condition: Condition,
    pub wait_us: u64,
    pub line: String,
    grammar: Grammar,
    /// The line with some members in its roles.
    example: What,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Condition {
    Always,
    Leads(u64),
    LeaderChanges,
    Sent { kind: Option<MessageType>, from: Option<u64>, to: Option<u64> },
}

impl Step {
    /// Parses a line without its time. `None`: it is a plain fault or operation.
    pub(crate) fn parse(line: &str, grammar: Grammar) -> Result<Option<Step>, String> {
        let mut words = Words::new(line);
        let plan = match words.try_word() {
            Some(word @ ("when" | "after")) => {
                let condition = Condition::parse(word, &mut words, grammar)?;
                let wait_us = if words.take("wait") { time(&mut words, "wait")? } else { 0 };
                Plan::Cue(Cue::new(condition, wait_us, words.rest(), grammar)?)
            }
            // The name of a mark may have the word "leader".
            Some("expect") if words.take("reached") => Plan::Reach(Situation::parse(&words.rest())?),
            _ if roles::occur_in(line) => Plan::Cue(Cue::new(Condition::Always, 0, Words::new(line).rest(), grammar)?),
            Some("load") => Plan::Load(Load::parse(&mut words, grammar)?),
            Some("flap") => flap(&mut words, grammar)?,
            Some("rolling-restart") => roll(&mut words, grammar)?,
            Some("expect") if line.trim_end().ends_with("leads") => {
                let member = grammar.member(&mut words)?;
                words.expect("leads").and_then(|()| words.end())?;
                Plan::Leads(member)
            }
            Some("expect") => Plan::Expect(Expectation::parse(&mut words, grammar)?),
            _ => return Ok(None),
        };
        Ok(Some(Step { text: Words::new(line).rest(), plan }))
    }

    /// A line like those that this one causes: with any members in its roles, and without its condition.
    pub fn example(&self) -> Option<What> {
        match &self.plan {
            Plan::Cue(cue) => Some(cue.example.clone()),
            Plan::Flap { cut, .. } => Some(What::Fault(cut.clone())),
            Plan::Roll { restarts, .. } => restarts.first().cloned().map(What::Fault),
            Plan::Load(_) | Plan::Expect(_) | Plan::Reach(_) | Plan::Leads(_) => None,
        }
    }

    /// The name of the workload, if this line begins a load.
    pub fn workload(&self) -> Option<&'static str> {
        Some(self.load()?.kind.name)
    }

    /// The most requests that this line causes in the given time.
    pub(crate) fn requests(&self, within_us: u64, members: u64) -> u64 {
        self.load().map_or(0, |load| load.requests(within_us, members))
    }

    fn load(&self) -> Option<&Load> {
        match &self.plan {
            Plan::Load(load) => Some(load),
            Plan::Cue(cue) => cue.example.step()?.load(),
            _ => None,
        }
    }
}

impl Fault for Step {
    fn kind(&self) -> &'static str {
        "step"
    }

    fn members(&self) -> Vec<u64> {
        Vec::new()
    }

    fn step(&self) -> Option<&Step> {
        Some(self)
    }

    fn strike(&self, _: &mut World) -> Result<(), String> {
        Err("only a scenario can have this line".to_owned())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

impl Cue {
    fn new(condition: Condition, wait_us: u64, line: String, grammar: Grammar) -> Result<Cue, String> {
        if matches!(Words::new(&line).try_word(), Some("when" | "after")) {
            return Err("a line has at most one condition".to_owned());
        }
        // A line like `split leader|1` is valid under some leaders only.
        let voters: Vec<u64> = (1..=grammar.machines).collect();
        let with_leader = |leader: u64| {
            let next = |id: u64| id % grammar.machines + 1;
            let link = matches!(condition, Condition::Sent { .. }).then_some((next(leader), next(next(leader))));
            grammar.line(&Cast { leader, voters: &voters, link }.fill(&line)?)
        };
        let example =
            with_leader(1).or_else(|error| voters.iter().find_map(|id| with_leader(*id).ok()).ok_or(error))?;
        Ok(Cue { condition, wait_us, line, grammar, example })
    }

    pub(super) fn resolve(&self, cast: &Cast) -> Result<What, String> {
        self.grammar.line(&cast.fill(&self.line)?)
    }
}

impl Condition {
    fn parse(first: &str, words: &mut Words, grammar: Grammar) -> Result<Condition, String> {
        if first == "after" {
            let kind = rules::parse_kind(words.word("a kind of message like MsgVote")?)?;
            let mut end = |name| words.take(name).then(|| grammar.member(words)).transpose();
            return Ok(Condition::Sent { kind, from: end("from")?, to: end("to")? });
        }
        let condition = match words.take("leader") {
            true => words.expect("changes").map(|()| Condition::LeaderChanges),
            false => grammar.member(words).and_then(|id| words.expect("leads").map(|()| Condition::Leads(id))),
        };
        condition.map_err(|error| format!("{error}; say `when 2 leads` or `when leader changes`"))
    }

    pub(super) fn is_met(self, leader_before: u64, leader: u64, sent: Option<&Message>) -> bool {
        match self {
            Condition::Always => true,
            Condition::Leads(member) => leader == member,
            Condition::LeaderChanges => leader != leader_before,
            Condition::Sent { kind, from, to } => sent.is_some_and(|message| {
                kind.is_none_or(|kind| kind == message.r#type())
                    && from.is_none_or(|from| from == message.from())
                    && to.is_none_or(|to| to == message.to())
            }),
        }
    }
}

fn roll(words: &mut Words, grammar: Grammar) -> Result<Plan, String> {
    let members = grammar.members(words)?;
    let down_us = time_after(words, "down")?;
    let period_us = down_us + time_after(words, "up")?;
    words.end()?;
    let restart = |member| grammar.fault(&format!("restart {member} for {} in-turn", print_time(down_us)));
    Ok(Plan::Roll { restarts: members.into_iter().map(restart).collect::<Result<_, _>>()?, period_us })
}

fn flap(words: &mut Words, grammar: Grammar) -> Result<Plan, String> {
    let links = words.word("what flaps, like 3, 1|2 or 1->2,")?;
    let kind = match links {
        _ if links.contains("->") => "one-way",
        _ if links.contains('|') => "split",
        _ => "isolate",
    };
    let (down_us, up_us, for_us) = (time_after(words, "down")?, time_after(words, "up")?, lasting(words)?);
    if for_us / (down_us + up_us) > MOST_FLAPS {
        return Err(format!("a link flaps at most {MOST_FLAPS} times: make `down` or `up` longer"));
    }
    let cut = grammar.fault(&format!("{kind} {links} for {}", print_time(down_us.min(for_us))))?;
    Ok(Plan::Flap { cut, period_us: down_us + up_us, for_us })
}
