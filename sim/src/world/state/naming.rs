//! Where the IDs of members come from. Everything else about a machine is the same in all runs.
//!
//! With an operator, IDs derive from flags, as in a server, and several clusters may run at the same URLs. In other
//! runs, the ID of a member is the number of its machine, so scenarios, traces and checkers need only one name for
//! both. A member that rejoins then gets the ID of a spare, and moves there with its files and its peer URL.
//!
//! The network always addresses machines.

use std::collections::BTreeMap;

use lockstep_core::member::membership::Member;

use crate::knobs::Knobs;
use crate::random::{Purpose, Random};

/// The default of `--initial-cluster-token`.
pub(in crate::world) const TOKEN: &str = "etcd-cluster";

pub(in crate::world) enum Naming {
    Numbers,
    Flags {
        /// The machine at the peer URL of each ID.
        homes: BTreeMap<u64, u64>,
        /// For nonces and election timeouts. Its seed is a knob, so a record needs no choices.
        random: Box<Random>,
    },
}

impl Naming {
    pub(in crate::world) fn by_flags(knobs: &Knobs) -> Naming {
        Naming::Flags {
            homes: BTreeMap::new(),
            random: Box::new(Random::new(knobs.scenario_seed(), Purpose::Elections)),
        }
    }

    /// Replaces the IDs in a text by the numbers of their machines.
    pub(in crate::world) fn by_machines(&self, text: String) -> String {
        let Naming::Flags { homes, .. } = self else { return text };
        let spellings = homes.iter().flat_map(|(id, at)| [(id.to_string(), at), (format!("{id:x}"), at)]);
        spellings.fold(text, |text, (id, at)| text.replace(&id, &at.to_string()))
    }

    pub(in crate::world) fn note_home(&mut self, id: u64, at: u64) {
        if let Naming::Flags { homes, .. } = self {
            homes.insert(id, at);
        }
    }
}

/// The number in a machine's peer URL or client URL.
pub(in crate::world) fn number_in(url: &str) -> u64 {
    url.strip_prefix("http://m").and_then(|rest| rest.split_once(':')?.0.parse().ok()).expect("the URL of a machine")
}

pub(in crate::world) fn home(member: &Member) -> u64 {
    number_in(&member.peer_urls[0])
}
