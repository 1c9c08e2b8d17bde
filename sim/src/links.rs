//! Sets of directed links between members, on which faults of the network act.

use std::fmt;

use crate::words::{Words, print_members};

/// Directed links: `1->2`, `3->1,2`, `*->3`, where `*` is every member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Links {
    from: Ends,
    to: Ends,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Ends {
    Everyone,
    These(Vec<u64>),
}

impl Links {
    pub fn between(from: &[u64], to: &[u64]) -> Links {
        Links { from: Ends::These(from.to_vec()), to: Ends::These(to.to_vec()) }
    }

    pub fn parse(words: &mut Words) -> Result<Links, String> {
        let word = words.word("links like 1->2, 3->* or 1,2->3")?;
        let links = word.split_once("->").and_then(|(from, to)| Some(Links { from: ends(from)?, to: ends(to)? }));
        links.ok_or_else(|| format!("{word:?} is not links like 1->2, 3->* or 1,2->3"))
    }

    pub(crate) fn covers(&self, from: u64, to: u64) -> bool {
        from != to && self.from.has(from) && self.to.has(to)
    }

    /// Lists the single links that `self` stands for in a cluster of the members `ids`, as pairs of sender and
    /// receiver.
    pub(crate) fn pairs(&self, ids: &[u64]) -> Vec<(u64, u64)> {
        let all = ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to)));
        all.filter(|(from, to)| self.covers(*from, *to)).collect()
    }

    /// The members that are named explicitly, and not by `*`.
    pub fn members(&self) -> Vec<u64> {
        let mut members = Vec::new();
        for ends in [&self.from, &self.to] {
            if let Ends::These(ids) = ends {
                members.extend(ids);
            }
        }
        members.sort_unstable();
        members.dedup();
        members
    }
}

impl Ends {
    fn has(&self, id: u64) -> bool {
        match self {
            Ends::Everyone => true,
            Ends::These(ids) => ids.contains(&id),
        }
    }
}

impl fmt::Display for Links {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}->{}", self.from, self.to)
    }
}

impl fmt::Display for Ends {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Ends::Everyone => out.write_str("*"),
            Ends::These(ids) => out.write_str(&print_members(ids)),
        }
    }
}

fn ends(text: &str) -> Option<Ends> {
    if text == "*" {
        return Some(Ends::Everyone);
    }
    let ids: Option<Vec<u64>> = text.split(',').map(|id| id.parse().ok().filter(|id| *id > 0)).collect();
    ids.map(Ends::These)
}
