//! The simulated network: decides what happens to each message.
//!
//! # Fault model
//!
//! A message takes `knobs.delay_us` plus the current latency of its link. Random choices may change its fate:
//! * At any time, a message is delayed with a probability of `knobs.late_permille`.
//! * While a fault of loss, duplication or reordering lasts on the link, messages are lost, delivered twice or
//!   delayed, as its [`Window`] says.
//!
//! A recorded run lists the messages that these choices have affected, and how. Its replay uses this list, and
//! ignores the windows. A hand-written scenario has no such list, so its windows draw from the knob `replay_seed`. The
//! line `faults` tells the two apart: a record names there every kind of fault that it has drawn.
//!
//! Messages with different delays may overtake each other. Messages without an additional delay keep their order on
//! each link.
//!
//! A link has one direction. Faults act on it as follows:
//! * A cut link loses what is sent on it, and the sender's transport notices. Messages that are in flight when the
//!   link is cut are lost on arrival, except stragglers (see below). For this the simulation calls
//!   [`Network::is_cut`] when a message arrives.
//! * A half-open link loses what is sent on it, but the sender does not notice. Messages in flight arrive.
//! * A clogged link holds what is sent on it, and delivers it in order when the clog ends.
//! * A [`Rule`] drops, holds or repeats messages of one kind, or of every kind. It may also drop those that are too
//!   large.
//!
//! If two faults overlap on a link, each stays in force until it has ended, and undoes only its own effect.
//!
//! A connection ends with the receiver's process, so messages in flight to a member that dies are lost. Stragglers
//! are the exception: messages that were delayed at random, held or repeated, as if by a device between the
//! machines. A straggler may still arrive after its receiver was restarted or its link was cut
//! ([`Arrival::outlives`]).

use std::collections::BTreeMap;

use lockstep_core::member::relay::Envelope;
use lockstep_proto::raftpb::{Message, MessageType};
use prost::Message as _;

use crate::choices::{Choices, Point};
use crate::health::LinkState;
use crate::knobs::Knobs;
use crate::links::Links;
use crate::random::{Purpose, Random};

/// A message is lost if it would wait longer than this for a link with a limited bandwidth.
const LONGEST_QUEUE_US: u64 = 5_000_000;
/// A link with a limited bandwidth is healthy if it is this wide, and its own messages wait at most so long.
const HEALTHY_BYTES_PER_S: u64 = 1_000_000;
pub(crate) const HEALTHY_QUEUE_US: u64 = 100_000;

/// One part of a fault of the network.
#[derive(Clone, Debug)]
pub enum Impairment {
    /// From a sender to a receiver.
    Link(u64, u64, Effect),
    Rule(Rule),
}

#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Effect {
    Cut,
    HalfOpen,
    Clog,
    Latency { us: u64 },
    Bandwidth { bytes_per_s: u64 },
    Window(Window),
}

/// What happens to a message that is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The message is lost. With `noticed`, the sender's transport notices, and reports `Input::Unreachable`.
    Lost { noticed: bool },
    /// The network holds the message until [`Network::take_released`] returns it.
    Held,
    /// The message arrives, once or several times.
    Arrives(Vec<Arrival>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// The time until the message arrives, counted from when it is sent or, if it was held, released.
    pub after_us: u64,
    /// Whether the message is a straggler: it arrives even if the receiver is restarted, or the link is cut, while
    /// it is on its way.
    pub outlives: bool,
}

/// A message that the network has held and now delivers. `number` is 17 for the 17th message that was sent on its
/// link.
#[derive(Clone, Debug, PartialEq)]
pub struct Released {
    pub message: Box<Message>,
    pub number: u64,
    pub arrivals: Vec<Arrival>,
}

/// A fault that affects random messages as long as it lasts on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Window {
    /// This many in a thousand messages are lost.
    Loss { permille: u64 },
    /// This many in a thousand messages arrive twice. The second copy arrives up to `most_us` after the first.
    Duplicate { permille: u64, most_us: u64 },
    /// Each message is delayed by a random time of up to `most_us`.
    Reorder { most_us: u64 },
}

/// What a fault does to all messages of one `kind` on some links. Without a `kind`, it affects every message there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub links: Links,
    pub kind: Option<MessageType>,
    pub act: Act,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    Drop,
    /// Drops snapshots, and messages whose encoding is longer than this.
    DropLarge {
        above_bytes: u64,
    },
    Hold,
    /// Delivers the message, and `after_us` later delivers it again.
    Repeat {
        after_us: u64,
    },
}

/// All links between members, with the faults that act on them.
#[derive(Debug, Default)]
pub struct Network {
    links: BTreeMap<(u64, u64), Link>,
    rules: Vec<Rule>,
    /// The messages that the network holds, in the order in which they were sent.
    held: Vec<Released>,
    /// In a replay: draws the effects of windows that were not recorded.
    unrecorded: Option<Random>,
    /// The caller keeps this time current. Only links with a limited bandwidth need it.
    pub now_us: u64,
}

#[derive(Debug, Default)]
struct Link {
    /// The number of the last message that was sent.
    sent: u64,
    cuts: u64,
    half_opens: u64,
    clogs: u64,
    latency_us: u64,
    windows: Vec<Window>,
    bytes_per_s: Vec<u64>,
    /// When a link with a limited bandwidth has sent all its messages.
    busy_until_us: u64,
    /// The same without the messages that its sender relays over it. These excuse no delay.
    own_until_us: u64,
    /// Since the last call of [`Network::take_state`], a choice has lost a message, or delayed it beyond the knobs.
    was_hit: bool,
}

impl Network {
    pub fn new() -> Network {
        Network::default()
    }

    pub(crate) fn for_replay(seed: u64) -> Network {
        Network { unrecorded: Some(Random::new(seed, Purpose::Network)), ..Network::default() }
    }

    /// Decides what happens to a message that is sent now.
    pub fn fate(&mut self, choices: &mut Choices, knobs: &Knobs, message: &Message) -> Fate {
        let (from, to) = (message.from(), message.to());
        let link = self.links.entry((from, to)).or_default();
        link.sent += 1;
        let number = link.sent;
        let does = |act: Act| self.rules.iter().any(|rule| rule.act == act && rule.hits(message));
        if does(Act::Drop) || self.rules.iter().any(|rule| rule.finds_too_large(message)) || link.half_opens > 0 {
            return Fate::Lost { noticed: false };
        }
        if link.cuts > 0 {
            return Fate::Lost { noticed: true };
        }
        let mut unrecorded = |kind: &str, draw: fn(&Link, &mut Random) -> u64| {
            self.unrecorded.as_mut().filter(|_| !knobs.faults.contains(kind)).map_or(0, |random| draw(link, random))
        };
        let lost = choices.choose(Point::Lost { from, to, number }, |random| link.losses(random));
        if lost + unrecorded("loss", Link::losses) > 0 {
            link.was_hit = true;
            return Fate::Lost { noticed: false };
        }
        let late_us = choices.choose(Point::Message { from, to, number }, |random| link.late_us(knobs, random));
        let late_us = late_us.saturating_add(unrecorded("reorder", Link::reordered_us));
        let again_us = choices.choose(Point::Twice { from, to, number }, |random| link.again_us(random));
        let again_us = again_us.max(unrecorded("duplicate", Link::again_us));
        link.was_hit |= late_us > knobs.late_most_us;
        let is_held = link.clogs > 0 || does(Act::Hold);
        let Some(queued_us) = link.queue(self.now_us, message) else { return Fate::Lost { noticed: false } };
        let way_us = (knobs.delay_us + queued_us).saturating_add(link.latency_us).saturating_add(late_us);
        let mut arrivals = vec![Arrival { after_us: way_us, outlives: late_us > 0 || is_held }];
        let mut copy = |later_us: u64| {
            arrivals.push(Arrival { after_us: way_us.saturating_add(later_us), outlives: true });
        };
        if again_us > 0 {
            copy(again_us);
        }
        for rule in &self.rules {
            if let Act::Repeat { after_us } = rule.act
                && rule.hits(message)
            {
                copy(after_us);
            }
        }
        if is_held {
            self.held.push(Released { message: Box::new(message.clone()), number, arrivals });
            return Fate::Held;
        }
        Fate::Arrives(arrivals)
    }

    /// Removes and returns the messages that no fault holds any more, in the order in which they were sent. The
    /// caller delivers them.
    pub fn take_released(&mut self) -> Vec<Released> {
        let (links, rules) = (&self.links, &self.rules);
        self.held
            .extract_if(.., |held| {
                let link = (held.message.from(), held.message.to());
                let is_clogged = links.get(&link).is_some_and(|link| link.clogs > 0);
                !is_clogged && !rules.iter().any(|rule| rule.act == Act::Hold && rule.hits(&held.message))
            })
            .collect()
    }

    /// The number of the last message that was sent on this link, counted from 1.
    pub fn number(&self, link: (u64, u64)) -> u64 {
        self.links.get(&link).map_or(0, |link| link.sent)
    }

    /// The time until this link has sent all its messages.
    pub(crate) fn queued_us(&self, from: u64, to: u64) -> u64 {
        self.links.get(&(from, to)).map_or(0, |link| link.busy_until_us.saturating_sub(self.now_us))
    }

    pub fn is_cut(&self, from: u64, to: u64) -> bool {
        self.links.get(&(from, to)).is_some_and(|link| link.cuts > 0)
    }

    /// Whether the link is neither cut nor half-open, so that a message that is sent now can arrive.
    pub fn is_open(&self, from: u64, to: u64) -> bool {
        self.links.get(&(from, to)).is_none_or(|link| link.cuts == 0 && link.half_opens == 0)
    }

    /// The state of a link now, and since the last call. Single messages count, because a scenario may lose them by
    /// its lines, without any fault.
    pub fn take_state(&mut self, from: u64, to: u64) -> LinkState {
        let is_ruled = self.rules.iter().any(|rule| rule.links.covers(from, to));
        let link = self.links.entry((from, to)).or_default();
        let was_hit = std::mem::take(&mut link.was_hit);
        let is_narrow = link.own_until_us > self.now_us + HEALTHY_QUEUE_US
            || link.bytes_per_s.iter().any(|rate| *rate < HEALTHY_BYTES_PER_S);
        if link.cuts + link.half_opens + link.clogs > 0 {
            LinkState::Cut
        } else if was_hit || is_ruled || link.latency_us > 0 || !link.windows.is_empty() || is_narrow {
            LinkState::Impaired
        } else {
            LinkState::Healthy
        }
    }

    pub fn impair(&mut self, impairment: &Impairment) {
        match *impairment {
            Impairment::Rule(ref rule) => self.add_rule(rule.clone()),
            Impairment::Link(from, to, effect) => match effect {
                Effect::Cut => self.cut(from, to),
                Effect::HalfOpen => self.half_open(from, to),
                Effect::Clog => self.clog(from, to),
                Effect::Latency { us } => self.add_latency(from, to, us),
                Effect::Bandwidth { bytes_per_s } => self.link(from, to).bytes_per_s.push(bytes_per_s),
                Effect::Window(window) => self.open(from, to, window),
            },
        }
    }

    /// Undoes [`Network::impair`]. [`Network::take_released`] then returns the messages that are no longer held.
    pub fn mend(&mut self, impairment: &Impairment) {
        match *impairment {
            Impairment::Rule(ref rule) => self.remove_rule(rule),
            Impairment::Link(from, to, effect) => match effect {
                Effect::Cut => self.uncut(from, to),
                Effect::HalfOpen => drop(self.half_closed(from, to)),
                Effect::Clog => self.unclog(from, to),
                Effect::Latency { us } => self.sub_latency(from, to, us),
                Effect::Bandwidth { bytes_per_s } => {
                    self.link(from, to).bytes_per_s.extract_if(.., |limit| *limit == bytes_per_s).next();
                }
                Effect::Window(window) => self.close(from, to, window),
            },
        }
    }

    pub fn cut(&mut self, from: u64, to: u64) {
        self.link(from, to).cuts += 1;
    }

    pub fn uncut(&mut self, from: u64, to: u64) {
        take_back(&mut self.link(from, to).cuts);
    }

    pub fn clog(&mut self, from: u64, to: u64) {
        self.link(from, to).clogs += 1;
    }

    /// Ends one clog. Messages that no other fault holds are then returned by [`Network::take_released`].
    pub fn unclog(&mut self, from: u64, to: u64) {
        take_back(&mut self.link(from, to).clogs);
    }

    pub fn half_open(&mut self, from: u64, to: u64) {
        self.link(from, to).half_opens += 1;
    }

    /// Ends one half-open fault. Returns true if it was the last one on the link. The caller must then tell the
    /// sender that the connection is lost.
    pub fn half_closed(&mut self, from: u64, to: u64) -> bool {
        let half_opens = &mut self.link(from, to).half_opens;
        take_back(half_opens);
        *half_opens == 0
    }

    pub fn add_latency(&mut self, from: u64, to: u64, us: u64) {
        let latency_us = &mut self.link(from, to).latency_us;
        *latency_us = latency_us.checked_add(us).expect("the latencies of a link do not overflow");
    }

    pub fn sub_latency(&mut self, from: u64, to: u64, us: u64) {
        let latency_us = &mut self.link(from, to).latency_us;
        *latency_us = latency_us.checked_sub(us).expect("a fault removes the latency that it added");
    }

    pub fn open(&mut self, from: u64, to: u64, window: Window) {
        self.link(from, to).windows.push(window);
    }

    pub fn close(&mut self, from: u64, to: u64, window: Window) {
        let windows = &mut self.link(from, to).windows;
        let place = windows.iter().position(|open| *open == window).expect("a fault closes the window that it opened");
        windows.remove(place);
    }

    pub fn add_rule(&mut self, rule: Rule) {
        self.rules.push(rule);
    }

    /// Removes a rule. Messages that only this rule held are then returned by [`Network::take_released`].
    pub fn remove_rule(&mut self, rule: &Rule) {
        let place = self.rules.iter().position(|known| known == rule).expect("a fault removes the rule that it added");
        self.rules.remove(place);
    }

    fn link(&mut self, from: u64, to: u64) -> &mut Link {
        self.links.entry((from, to)).or_default()
    }
}

impl Link {
    /// The time until the link has sent this message; `None` if its queue is full.
    fn queue(&mut self, now_us: u64, message: &Message) -> Option<u64> {
        let Some(bytes_per_s) = self.bytes_per_s.iter().min() else { return Some(0) };
        let wait_us = Some(self.busy_until_us.saturating_sub(now_us)).filter(|us| *us <= LONGEST_QUEUE_US)?;
        let takes_us = message.encoded_len() as u64 * 1_000_000 / bytes_per_s;
        self.busy_until_us = now_us + wait_us + takes_us;
        if Envelope::read(message).is_none_or(|envelope| envelope.origin != message.from()) {
            self.own_until_us = self.own_until_us.max(now_us) + takes_us;
        }
        Some(self.busy_until_us - now_us)
    }

    /// Draws whether a message is lost: 1 if it is, otherwise 0.
    fn losses(&self, random: &mut Random) -> u64 {
        let mut is_lost = false;
        for window in &self.windows {
            if let Window::Loss { permille } = window {
                is_lost |= random.permille(*permille);
            }
        }
        u64::from(is_lost)
    }

    fn late_us(&self, knobs: &Knobs, random: &mut Random) -> u64 {
        let mut late_us = 0;
        if knobs.late_permille > 0 && random.permille(knobs.late_permille) {
            late_us += random.between(0, knobs.late_most_us);
        }
        late_us + self.reordered_us(random)
    }

    fn reordered_us(&self, random: &mut Random) -> u64 {
        let mut late_us = 0;
        for window in &self.windows {
            if let Window::Reorder { most_us } = window {
                late_us += random.between(0, *most_us);
            }
        }
        late_us
    }

    /// Draws how long after a message its copy arrives; 0 means that there is no copy. If several windows duplicate
    /// the message, there is still one copy, with the longest of their delays.
    fn again_us(&self, random: &mut Random) -> u64 {
        let mut again_us = 0;
        for window in &self.windows {
            if let Window::Duplicate { permille, most_us } = window
                && random.permille(*permille)
            {
                again_us = again_us.max(random.between(1, *most_us));
            }
        }
        again_us
    }
}

impl Rule {
    fn finds_too_large(&self, message: &Message) -> bool {
        let Act::DropLarge { above_bytes } = self.act else { return false };
        self.hits(message) && (message.r#type() == MessageType::MsgSnap || message.encoded_len() as u64 > above_bytes)
    }

    fn hits(&self, message: &Message) -> bool {
        self.links.covers(message.from(), message.to()) && self.kind.is_none_or(|kind| kind == message.r#type())
    }
}

fn take_back(count: &mut u64) {
    *count = count.checked_sub(1).expect("a fault undoes its effect once");
}
