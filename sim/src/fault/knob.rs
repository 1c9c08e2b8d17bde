//! `knob pre_vote 0 at 2,3`: some members get another setting than the rest of the cluster.
//!
//! # Model
//!
//! An operator edits the flags of these members. A member reads its flags when it starts, so a running member keeps
//! the old value until a restart. A line without a time applies to the first start. Only hand-written scenarios have
//! this line.
//!
//! `pre_vote` and `election_ms` can be set for some members only. In the simulator, so can `check_quorum`,
//! `segment_bytes`, `log_cache_bytes`, `log_slack_entries`, `log_catch_up_entries`, `store_cache_bytes` and
//! `watch_stream_bytes`.

use std::fmt;

use super::{Fault, Kind, World};
use crate::knobs::Knobs;
use crate::member::Setup;
use crate::words::{Words, print_members};

pub(super) const KIND: Kind = Kind { name: "knob", draw: |_, _| None, parse };

/// Changes a member's setup to a value. The knobs are those of the cluster.
type Apply = fn(&mut Setup, u64, &Knobs);

/// The knobs in which members may differ.
const KNOBS: [(&str, Apply); 9] = [
    ("election_ms", |setup, ms, knobs| {
        setup.raft.election_ticks = (ms / knobs.heartbeat_ms) as usize;
        setup.lease.extend_ms = ms;
    }),
    ("pre_vote", |setup, value, _| setup.raft.pre_vote = value > 0),
    ("check_quorum", |setup, value, _| setup.raft.check_quorum = value > 0),
    ("segment_bytes", |setup, bytes, _| setup.segment_bytes = bytes),
    ("log_cache_bytes", |setup, bytes, _| setup.raft.log_cache_bytes = bytes),
    ("log_slack_entries", |setup, entries, _| setup.raft.log_slack_entries = entries),
    ("log_catch_up_entries", |setup, entries, _| setup.raft.log_catch_up_entries = entries),
    ("store_cache_bytes", |setup, bytes, _| setup.store_cache_bytes = bytes as usize),
    ("watch_stream_bytes", |setup, bytes, _| setup.watch.stream_bytes = bytes as usize),
];

#[derive(Clone, Debug)]
pub struct MemberKnob {
    pub name: &'static str,
    pub value: u64,
    pub members: Vec<u64>,
    apply: Apply,
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let word = words.word("the knob's name")?;
    let (name, apply) = KNOBS.into_iter().find(|(name, _)| *name == word).ok_or_else(|| {
        format!("members cannot differ in {word:?}, only in: {}", KNOBS.map(|(name, _)| name).join(" "))
    })?;
    let value = words.number(name)?;
    words.expect("at")?;
    Ok(Box::new(MemberKnob { name, value, members: words.members("the members")?, apply }))
}

impl MemberKnob {
    pub fn set(&self, knobs: &mut Knobs) {
        knobs.set(self.name, self.value).expect("the table names existing knobs");
    }
}

impl Fault for MemberKnob {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        self.members.clone()
    }

    fn member_knob(&self) -> Option<&MemberKnob> {
        Some(self)
    }

    fn strike(&self, world: &mut World) -> Result<(), String> {
        let knobs = world.knobs().clone();
        for member in &self.members {
            (self.apply)(world.machine(*member).member.setup_mut(), self.value, &knobs);
        }
        Ok(())
    }
}

impl fmt::Display for MemberKnob {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} {} at {}", KIND.name, self.name, self.value, print_members(&self.members))
    }
}
