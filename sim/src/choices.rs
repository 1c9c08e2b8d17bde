//! Choices: the recorded random decisions of a run about delays, lost and repeated messages, election timeouts, and
//! unsynced data after a crash. Choices are drawn from the seed, or replayed from a record. Faults and client
//! operations are drawn elsewhere.
//!
//! Each choice belongs to a point of the run, such as the 17th message from member 1 to member 2, or the 4th fsync
//! of member 3. The default of every choice is the value 0. In most cases, 0 means that nothing unusual happens: a
//! message is not lost, and an fsync takes as long as the knobs say.
//!
//! In a random run, most choices take their default. All others are recorded as [`Exception`]s, each as one line. A
//! replay takes these choices from the record. So the record is still a valid run after lines were removed from it:
//! the choices of these lines take their defaults. The default of an election timeout is no constant: see
//! [`ElectionDice`].
//!
//! # The lines of exceptions
//!
//! * `message 1->2 #17 late 3ms`, `… lost`, `… again 30ms`: this message is late, lost, or repeated after the given
//!   time.
//! * `fsync 2 #4 late 20ms`: this fsync of the log takes longer.
//! * `consensus 2 #4 late 2ms` (`log`, `apply`, `backend`, `compaction`): this step of a stage begins later. `watch`
//!   stands for the tasks of the threads that serve clients, and `lease` for the server's other tasks.
//! * `install 3 #1 late 2s`: installing the first snapshot that member 3 receives takes longer.
//! * `apply 3 #9 leaves 2`, `watch 3 #9 leaves 2`: the stage processes all inputs but two, or runs all tasks but two.
//! * `stream 4 #9 late 3ms`: this response on the fourth watch stream arrives later, and so do the responses after it.
//! * `forward #9 late 3ms`: this question to a peer, or its answer, takes longer. Transfers of snapshots and late
//!   ends of connections are counted with them.
//! * `call #9 late 3ms`: the ninth of all blocking jobs, and steps of `Lock` and `Campaign` calls, runs later.
//! * `request #9 fails`, `request #9 lost`: the ninth request to the bucket returns an error: without its effect, or
//!   with it.
//! * `look #2 late 3ms`: the handler of operation 2 continues later after its first wait.
//! * `tick 2 #1 late 30ms`: the first tick after a start comes later.
//! * `election 2 #1 waits 3`: the first election timeout of this member is three ticks above the minimum. A member
//!   draws one at its start, and one for each term and role.
//! * `kept 2 #1 2 1`: answer to the second question about the unsynced data of member 2's first crash; 0 is "lost".
//!
//! `loss`, `duplicate` and `reorder` choose their victims at random. In a hand-written file, these are drawn from
//! `replay_seed`. If the line `faults` names such a fault, it chooses no messages, because the record lists them.
//! `crash-torn` and `crash-prefix` keep the data that the `kept` lines specify.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use lockstep_core::ports::dice::{Dice, SeededDice};

use crate::knobs::PLAIN_REPLAY_SEED;
use crate::random::{Purpose, Random};
use crate::words::{Words, parse_time_us, print_time};

/// The first words of the exceptions in which no member follows.
const WITHOUT_MEMBER: [&str; 5] = ["message", "look", "forward", "call", "request"];

/// A point of a run at which a choice is made. Each comment says what the value of the choice means. Times are in
/// microseconds, and all numbers are counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    /// How much later than usual the nth message of this link arrives.
    Message { from: u64, to: u64, number: u64 },
    /// How long after the nth message of this link a second copy of the message arrives; 0 if there is no copy.
    Twice { from: u64, to: u64, number: u64 },
    /// 1 if the nth message of this link is lost.
    Lost { from: u64, to: u64, number: u64 },
    /// How much longer than usual the nth fsync of this member's log takes.
    Fsync { member: u64, number: u64 },
    /// How much later than usual the nth step of this stage of the member begins.
    Stage { member: u64, stage: Stage, number: u64 },
    /// How long the member takes to install the nth snapshot that it receives.
    Install { member: u64, number: u64 },
    /// How many of the waiting inputs the apply machine leaves in its queue in its nth step.
    Leave { member: u64, number: u64 },
    /// How many of the woken tasks of the serving threads are left waiting in their nth step.
    LeaveWatch { member: u64, number: u64 },
    /// How much later than usual the nth response on this watch stream arrives.
    Hear { stream: u64, number: u64 },
    /// The additional delay of a question that one member asks another, or of the answer; or the time that a snapshot
    /// or the end of a connection takes. `number` counts all of these in the run.
    Forward { number: u64 },
    /// How much later the nth of all blocking jobs, and steps of `Lock` and `Campaign` calls, runs.
    Call { number: u64 },
    /// 1 if the nth request to the bucket returns an error, with or without its effect.
    Bucket { number: u64, has_effect: bool },
    /// How long the handler of the nth operation of the run is held up after its first wait.
    Look { number: u64 },
    /// The delay between the nth boot of this member and its first tick.
    FirstTick { member: u64, boot: u64 },
    /// The nth election timeout that this member draws: the number of ticks above the minimum, plus one. The
    /// default, 0, leaves the timeout to the [`ElectionDice`].
    Election { member: u64, number: u64 },
    /// What this member keeps of its unsynced data in a crash. `crash` counts the crashes of this member. The disk
    /// asks several questions about each crash ([`crate::disk::MemDisk::crash`]); the value is the answer to the
    /// nth one.
    Kept { member: u64, crash: u64, nth: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Consensus,
    Log,
    Apply,
    Backend,
    Compaction,
    /// The watch machine, which sends events to watchers.
    Watch,
    /// The lease keeper, which expires and renews leases.
    Lease,
}

impl Stage {
    pub const ALL: [Stage; 7] =
        [Stage::Consensus, Stage::Log, Stage::Apply, Stage::Backend, Stage::Compaction, Stage::Watch, Stage::Lease];

    pub fn name(self) -> &'static str {
        match self {
            Stage::Consensus => "consensus",
            Stage::Log => "log",
            Stage::Apply => "apply",
            Stage::Backend => "backend",
            Stage::Compaction => "compaction",
            Stage::Watch => "watch",
            Stage::Lease => "lease",
        }
    }
}

/// A choice that differs from its default. It is printed as one line of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exception {
    pub point: Point,
    pub value: u64,
}

/// Makes the choices of a run: from random streams, or from the exceptions of a record.
pub enum Choices {
    Chance(Box<Chance>),
    Record(BTreeMap<Point, u64>),
}

/// One random stream for each purpose, and the exceptions recorded so far.
pub struct Chance {
    schedule: Random,
    network: Random,
    disk: Random,
    elections: Random,
    exceptions: Vec<Exception>,
}

impl Choices {
    pub fn chance(seed: u64) -> Choices {
        let random = |purpose| Random::new(seed, purpose);
        Choices::Chance(Box::new(Chance {
            schedule: random(Purpose::Schedule),
            network: random(Purpose::Network),
            disk: random(Purpose::Disk),
            elections: random(Purpose::Elections),
            exceptions: Vec::new(),
        }))
    }

    pub fn record(exceptions: &[Exception]) -> Choices {
        Choices::Record(exceptions.iter().map(|e| (e.point, e.value)).collect())
    }

    /// Returns the value of the choice at this point; 0 is the default. `draw` is called only in random runs.
    pub fn choose(&mut self, point: Point, draw: impl FnOnce(&mut Random) -> u64) -> u64 {
        match self {
            Choices::Record(exceptions) => exceptions.get(&point).copied().unwrap_or(0),
            Choices::Chance(chance) => {
                let random = match point {
                    Point::Message { .. } | Point::Twice { .. } | Point::Lost { .. } => &mut chance.network,
                    Point::Fsync { .. } | Point::Kept { .. } => &mut chance.disk,
                    Point::Election { .. } => &mut chance.elections,
                    _ => &mut chance.schedule,
                };
                let value = draw(random);
                if value != 0 {
                    chance.exceptions.push(Exception { point, value });
                }
                value
            }
        }
    }

    /// The choices that differ from their defaults: in a random run those made so far, in a replay all of the
    /// record.
    pub fn exceptions(&self) -> Vec<Exception> {
        match self {
            Choices::Chance(chance) => chance.exceptions.clone(),
            Choices::Record(exceptions) => {
                exceptions.iter().map(|(point, value)| Exception { point: *point, value: *value }).collect()
            }
        }
    }
}

/// The source of election timeouts for simulated members. A member draws its timeouts while its consensus processes
/// a step, where the [`Choices`] of the world are not accessible. So the dice have their own instance of
/// [`Choices`].
///
/// A timeout for which a replay has no line is drawn with the server's dice, from a seed that the scenario fixes.
/// Constant timeouts would repeat a split vote for ever. Only the first timeout of each member is constant, and rises
/// with its id, so that member 1 is the first leader of a scenario.
#[derive(Clone)]
pub struct ElectionDice(Arc<Mutex<Rolls>>);

struct Rolls {
    choices: Choices,
    /// The number of timeouts that each member has drawn.
    rolled: BTreeMap<u64, u64>,
    unrecorded: SeededDice,
}

impl ElectionDice {
    pub fn new(choices: Choices) -> ElectionDice {
        ElectionDice::with_replay_seed(choices, PLAIN_REPLAY_SEED)
    }

    pub(crate) fn with_replay_seed(choices: Choices, seed: u64) -> ElectionDice {
        let rolls = Rolls { choices, rolled: BTreeMap::new(), unrecorded: SeededDice::new(seed) };
        ElectionDice(Arc::new(Mutex::new(rolls)))
    }

    pub fn exceptions(&self) -> Vec<Exception> {
        let choices = &self.0.lock().unwrap_or_else(PoisonError::into_inner).choices;
        let elections = choices.exceptions().into_iter();
        elections.filter(|exception| matches!(exception.point, Point::Election { .. })).collect()
    }
}

impl Dice for ElectionDice {
    fn roll(&self, member: u64, sides: u64) -> u64 {
        let Rolls { choices, rolled, unrecorded } = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let number = rolled.entry(member).or_default();
        *number += 1;
        // This roll happens even if a line overrides it, so that the line does not shift the later timeouts.
        let drawn = unrecorded.roll(member, sides);
        match choices.choose(Point::Election { member, number: *number }, |random| 1 + random.below(sides)) {
            0 if *number == 1 => (2 * (member - 1)).min(sides - 1),
            0 => drawn,
            value => (value - 1) % sides,
        }
    }
}

impl fmt::Debug for ElectionDice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ElectionDice")
    }
}

/// Prints a line of a scenario: `message 1->2 #17 late 3ms`, `message 1->2 #17 lost`, `apply 3 #9 leaves 2`.
impl fmt::Display for Exception {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = print_time(self.value);
        match self.point {
            Point::Message { from, to, number } => write!(out, "message {from}->{to} #{number} late {time}"),
            Point::Twice { from, to, number } => write!(out, "message {from}->{to} #{number} again {time}"),
            Point::Lost { from, to, number } => write!(out, "message {from}->{to} #{number} lost"),
            Point::Fsync { member, number } => write!(out, "fsync {member} #{number} late {time}"),
            Point::Stage { member, stage, number } => write!(out, "{} {member} #{number} late {time}", stage.name()),
            Point::Install { member, number } => write!(out, "install {member} #{number} late {time}"),
            Point::Leave { member, number } => write!(out, "apply {member} #{number} leaves {}", self.value),
            Point::LeaveWatch { member, number } => write!(out, "watch {member} #{number} leaves {}", self.value),
            Point::Hear { stream, number } => write!(out, "stream {stream} #{number} late {time}"),
            Point::Forward { number } => write!(out, "forward #{number} late {time}"),
            Point::Call { number } => write!(out, "call #{number} late {time}"),
            Point::Bucket { number, has_effect: false } => write!(out, "request #{number} fails"),
            Point::Bucket { number, has_effect: true } => write!(out, "request #{number} lost"),
            Point::Look { number } => write!(out, "look #{number} late {time}"),
            Point::FirstTick { member, boot } => write!(out, "tick {member} #{boot} late {time}"),
            Point::Election { member, number } => write!(out, "election {member} #{number} waits {}", self.value - 1),
            Point::Kept { member, crash, nth } => write!(out, "kept {member} #{crash} {nth} {}", self.value),
        }
    }
}

impl Exception {
    /// Whether a line that begins with this word is an exception.
    pub(crate) fn is_head(word: &str) -> bool {
        let is_stage = Stage::ALL.iter().any(|stage| stage.name() == word);
        is_stage
            || WITHOUT_MEMBER.contains(&word)
            || matches!(word, "fsync" | "install" | "stream" | "tick" | "kept" | "election")
    }

    pub fn parse(line: &str) -> Result<Exception, String> {
        let mut words = Words::new(line);
        let head = words.word("a choice")?;
        let link = if head == "message" { words.link()? } else { (0, 0) };
        let member = if WITHOUT_MEMBER.contains(&head) { 0 } else { words.member("a member")? };
        let number = words.word("a number like #17")?;
        let counted = number.strip_prefix('#').and_then(|n| n.parse().ok());
        let number = counted.ok_or(format!("{number:?} is not like #17"))?;
        if head == "kept" {
            let point = Point::Kept { member, crash: number, nth: words.number("which question")? };
            let value = words.number("what is kept")?;
            words.end()?;
            return Ok(Exception { point, value });
        }
        let verb = words.word("late, lost, again, leaves or waits")?;
        let value = match verb {
            "lost" | "fails" => 1,
            "leaves" => words.number("how many")?,
            "waits" => words.number("how many ticks")?.saturating_add(1),
            _ => words.word("a time").and_then(|w| parse_time_us(w).ok_or(format!("{w:?} is not a time like 3ms")))?,
        };
        words.end()?;
        let (from, to) = link;
        let stage = Stage::ALL.into_iter().find(|stage| stage.name() == head);
        let point = match (head, verb, stage) {
            ("message", "late", _) => Point::Message { from, to, number },
            ("message", "again", _) => Point::Twice { from, to, number },
            ("message", "lost", _) => Point::Lost { from, to, number },
            ("fsync", "late", _) => Point::Fsync { member, number },
            ("install", "late", _) => Point::Install { member, number },
            ("stream", "late", _) => Point::Hear { stream: member, number },
            ("forward", "late", _) => Point::Forward { number },
            ("watch", "leaves", _) => Point::LeaveWatch { member, number },
            ("call", "late", _) => Point::Call { number },
            ("request", "fails" | "lost", _) => Point::Bucket { number, has_effect: verb == "lost" },
            ("look", "late", _) => Point::Look { number },
            ("tick", "late", _) => Point::FirstTick { member, boot: number },
            ("election", "waits", _) => Point::Election { member, number },
            ("apply", "leaves", _) => Point::Leave { member, number },
            (_, "late", Some(stage)) => Point::Stage { member, stage, number },
            _ => return Err(format!("{head} cannot be {verb:?}")),
        };
        Ok(Exception { point, value })
    }
}
