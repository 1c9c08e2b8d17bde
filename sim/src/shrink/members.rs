//! Shrinks the cluster: removes members that the failure does not need, and renumbers the others.
//!
//! The line of a fault contains the numbers of members, and other numbers. Only the fault's parser knows for
//! certain which is which. So the shrinker guesses from the words around a number, renumbers the members, and
//! parses the new line. It accepts the new fault only if this fault affects exactly the expected members.

use std::collections::{BTreeMap, BTreeSet};

use super::Hunt;
use crate::choices::Exception;
use crate::scenario::{Event, Scenario, What, members_of, parse_fault};

/// The new number of each member that is kept, by its old number.
type Places = BTreeMap<u64, u64>;

impl Hunt<'_> {
    /// Tries smaller clusters, the smallest first. The operations of clients at a removed member are sent to
    /// another member instead. If the failure then disappears, these operations are removed, too.
    pub(super) fn fewer_members(&mut self) {
        let members = self.best.knobs.members;
        // A cluster of n members has 2^n subsets, and each attempt with a subset costs a run. So a cluster of more
        // than five members loses at most two members at a time.
        let least = if members > 5 { members.saturating_sub(2) } else { 1 };
        for size in least..members {
            for set in 1u64..1 << members {
                if u64::from(set.count_ones()) != size {
                    continue;
                }
                let stay: Vec<u64> = (1..=members).filter(|member| set & (1 << (member - 1)) != 0).collect();
                for keep_operations in [true, false] {
                    if self.edit(|s| restrict(s, &stay, keep_operations)) {
                        return self.fewer_members();
                    }
                }
            }
        }
    }
}

fn restrict(scenario: &mut Scenario, stay: &[u64], keep_operations: bool) {
    let (size, spares) = (stay.len() as u64, scenario.knobs.spares);
    let first_spare = scenario.knobs.members + 1;
    let spare_ids = first_spare..first_spare + spares;
    let places: Places = stay.iter().copied().chain(spare_ids).zip(1..).collect();
    scenario.knobs.members = size;
    let move_event = |event: Event| {
        let what = match event.what {
            What::Client { client, member, operation } => {
                let elsewhere = || keep_operations.then(|| (member - 1) % size + 1);
                let member = places.get(&member).copied().or_else(elsewhere)?;
                What::Client { client, member, operation }
            }
            What::Fault(fault) => {
                let line = rename(&fault.to_string(), &places)?;
                let moved = parse_fault(&line, size + spares).ok()?;
                let wanted: BTreeSet<u64> = fault.members().iter().filter_map(|m| places.get(m).copied()).collect();
                if BTreeSet::from_iter(moved.members()) != wanted {
                    return None;
                }
                What::Fault(moved)
            }
        };
        Some(Event { at_us: event.at_us, what })
    };
    scenario.events = std::mem::take(&mut scenario.events).into_iter().filter_map(move_event).collect();
    let move_choice = |mut exception: Exception| {
        for member in members_of(&mut exception.point) {
            *member = *places.get(member)?;
        }
        Some(exception)
    };
    scenario.exceptions = std::mem::take(&mut scenario.exceptions).into_iter().filter_map(move_choice).collect();
}

/// Renumbers the members in the line of a fault: in links like `1->2`, in the word after the fault's name, and in
/// the words after `at`, `but`, `with` and `by`. Returns `None` if a list of members in the line would become empty.
fn rename(line: &str, places: &Places) -> Option<String> {
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    let rename_word = |(at, word): (usize, &&str)| {
        if let Some((from, to)) = word.split_once("->") {
            return Some(format!("{}->{}", kept_members(from, places)?, kept_members(to, places)?));
        }
        // Numbers at other places are counts, offsets, bits, ports and the like.
        let names_members = match at {
            0 => false,
            1 => true,
            _ => matches!(words[at - 1], "at" | "but" | "with") || words[at - 1] == "by" && words[0] != "corrupt",
        };
        if !names_members {
            return Some((*word).to_owned());
        }
        let groups: Option<Vec<String>> = word.split('|').map(|group| kept_members(group, places)).collect();
        Some(groups?.join("|"))
    };
    let words: Option<Vec<String>> = words.iter().enumerate().map(rename_word).collect();
    Some(words?.join(" "))
}

/// If the word is a list of members, renumbers them, and leaves out those that were removed from the cluster.
/// Returns `None` if the list would become empty. Any other word is returned unchanged.
fn kept_members(word: &str, places: &Places) -> Option<String> {
    let Ok(members) = word.split(',').map(str::parse).collect::<Result<Vec<u64>, _>>() else {
        return Some(word.to_owned());
    };
    let stay: Vec<String> = members.iter().filter_map(|member| places.get(member)).map(u64::to_string).collect();
    (!stay.is_empty()).then(|| stay.join(","))
}
