//! Checks that followers reject hardly any append while the link to the leader is healthy. etcd 3.7.0 to 3.7.2 sent
//! a leader's messages to a follower in reverse order. So the follower rejected all but one of several appends, and
//! the leader went back to probing, with one round trip for each entry.
//!
//! The checker sees for each message whether it will arrive once and in time. Rejections are expected for a while
//! after a message between leader and follower was lost, late, held back or repeated, after one of these two
//! members has booted, and after a term has begun. All other rejections are the leader's fault. Rejections at the
//! same instant count once, and a few rejections are allowed, because a member that was paused rejects outdated
//! appends.
//!
//! The checker is off in runs with `backlog_bytes`.

use std::collections::BTreeMap;

use lockstep_proto::raftpb::{Message, MessageType};

use super::{Checker, Objection, Seen, object};
use crate::knobs::Knobs;

/// How long a disturbance, such as a lost message, may cause rejections. After this time, all answers have arrived,
/// and so has everything that the leader had sent before it noticed the disturbance.
const CALM_AFTER_US: u64 = 3_000_000;
const MOST_REFUSED: u64 = 10;

/// What is known about the link between two members.
#[derive(Debug, Default)]
struct Pair {
    term: u64,
    /// The last time at which something happened that explains rejections, such as a lost message or a new term.
    disturbed_us: u64,
    /// The number of unexplained rejections since `disturbed_us`. Rejections at the same instant count once.
    refused: u64,
    refused_us: u64,
}

#[derive(Debug, Default)]
pub struct Appends {
    /// The links, by the ids of their two members, the smaller id first.
    pairs: BTreeMap<(u64, u64), Pair>,
    /// Followers of this run drop appends whenever their small backlog is full, and reject the next ones.
    drops_appends: bool,
}

impl Pair {
    fn disturbed(&mut self, now_us: u64) {
        (self.disturbed_us, self.refused) = (now_us, 0);
    }
}

impl Appends {
    pub(super) fn new(knobs: &Knobs) -> Appends {
        Appends { pairs: BTreeMap::new(), drops_appends: knobs.backlog_bytes > 0 }
    }

    fn sent(&mut self, now_us: u64, message: &Message, in_time: bool) -> Result<(), Objection> {
        let (from, to) = (message.from(), message.to());
        let pair = self.pairs.entry((from.min(to), from.max(to))).or_default();
        if !in_time || message.term() > pair.term {
            pair.disturbed(now_us);
            pair.term = pair.term.max(message.term());
        }
        let is_refusal = message.r#type() == MessageType::MsgAppResp && message.reject();
        if !is_refusal || self.drops_appends || now_us < pair.disturbed_us + CALM_AFTER_US {
            return Ok(());
        }
        // After a pause, a member processes many outdated appends at once. Their rejections count once.
        if std::mem::replace(&mut pair.refused_us, now_us) == now_us {
            return Ok(());
        }
        pair.refused += 1;
        if pair.refused <= MOST_REFUSED {
            return Ok(());
        }
        let story = format!(
            "member {from} rejects an append of leader {to} (term {}, after entry {}); this is rejection {} since all \
             messages between them arrive in time",
            message.term(),
            message.index(),
            pair.refused
        );
        object("appends refused in calm weather", story)
    }
}

impl Checker for Appends {
    fn name(&self) -> &'static str {
        "appends"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Booted { member, .. } => {
                let pairs = self.pairs.iter_mut().filter(|((one, other), _)| one == member || other == member);
                pairs.for_each(|(_, pair)| pair.disturbed(now_us));
                Ok(())
            }
            Seen::Sent { message, in_time } => self.sent(now_us, message, *in_time),
            _ => Ok(()),
        }
    }
}
