//! Draws and parses what many kinds of fault have in common: the members and links that they affect, and how long
//! they last.
//!
//! Faults of leaders have the greatest effect. So if there is a leader, the functions of this module draw it in at
//! least half of the cases. Durations range over several orders of magnitude. They are whole milliseconds, so that
//! scenario lines are easy to read.

use crate::fault::{DrawContext, World};
use crate::links::Links;
use crate::random::Random;
use crate::words::{Words, print_time};

/// The longest time that a scenario line may state. A longer time is probably a typing error, and simulating it
/// would take hours.
const LONGEST_US: u64 = 86_400 * 1_000_000;
/// The duration of a fault that lasts until its phase of the run ends.
pub(super) const ENDLESS_US: u64 = u64::MAX;
/// The longest drawn stall that has an end.
const LONG_STALL_MS: u64 = 20_000;

impl Links {
    /// Draws one link, all links from a member, all links to a member, or rarely every link.
    pub fn draw(random: &mut Random, sight: &DrawContext) -> Option<Links> {
        let one = anyone(random, sight)?;
        let others: Vec<u64> = sight.members.iter().copied().filter(|id| *id != one).collect();
        if others.is_empty() {
            return None;
        }
        let other = [*random.pick(&others)];
        let one = [one];
        Some(match random.below(9) {
            0 | 1 => Links::between(&one, &other),
            2 | 3 => Links::between(&other, &one),
            4 | 5 => Links::between(&one, &others),
            6 | 7 => Links::between(&others, &one),
            _ => Links::between(&sight.members, &sight.members),
        })
    }
}

/// Draws a member, running or not. If there is a leader, it is drawn at least half of the time.
pub(crate) fn anyone(random: &mut Random, sight: &DrawContext) -> Option<u64> {
    leader_or(random, sight, &sight.members)
}

/// Draws a running member. If there is a leader, it is drawn at least half of the time.
pub(crate) fn someone_up(random: &mut Random, sight: &DrawContext) -> Option<u64> {
    leader_or(random, sight, &sight.up)
}

/// The members in random order.
pub(crate) fn shuffled(random: &mut Random, members: &[u64]) -> Vec<u64> {
    let mut order = members.to_vec();
    for end in (1..order.len()).rev() {
        order.swap(end, random.below(end as u64 + 1) as usize);
    }
    order
}

/// Draws the duration of a fault. The upper limit is `knobs.fault_most_ms` in half of the cases, and otherwise an
/// eighth or a hundredth of it.
pub(crate) fn duration_us(random: &mut Random, sight: &DrawContext) -> u64 {
    let most_ms = sight.knobs.fault_most_ms.max(1);
    let most_ms = *random.pick(&[most_ms, most_ms, most_ms / 8, most_ms / 100]);
    random.between(1, most_ms.max(1)) * 1_000
}

/// Draws the duration of a stall: like that of other faults, long enough to outlast every timeout, or endless.
pub(super) fn stall_us(random: &mut Random, sight: &DrawContext) -> u64 {
    match random.below(4) {
        0 => ENDLESS_US,
        1 => random.between(1, LONG_STALL_MS) * 1_000,
        _ => duration_us(random, sight),
    }
}

/// Parses a preposition and the time after it: `by 2s`, `for 20ms`.
pub(crate) fn time_after(words: &mut Words, preposition: &str) -> Result<u64, String> {
    words.expect(preposition)?;
    time(words, preposition)
}

/// Parses a time. `what` is the name of the time in error messages.
pub fn time(words: &mut Words, what: &str) -> Result<u64, String> {
    match words.time_us(what)? {
        0 => Err(format!("{what}: \"0s\" is no time at all")),
        us if us > LONGEST_US => Err(format!("{what}: {us}us is more than a day")),
        us => Ok(us),
    }
}

/// Parses the duration that ends a scenario line: `for 2s`.
pub(crate) fn lasting(words: &mut Words) -> Result<u64, String> {
    let lasts_us = time_after(words, "for")?;
    words.end()?;
    Ok(lasts_us)
}

/// Like [`lasting`], but a line may also end without a duration.
pub(super) fn lasting_or_endless(words: &mut Words) -> Result<u64, String> {
    let lasts_us = if words.take("for") { time(words, "for")? } else { ENDLESS_US };
    words.end()?;
    Ok(lasts_us)
}

/// Prints what [`lasting_or_endless`] parses, with a blank in front.
pub(super) fn print_lasting(lasts_us: u64) -> String {
    if lasts_us == ENDLESS_US { String::new() } else { format!(" for {}", print_time(lasts_us)) }
}

/// Parses a number of thousandths, from 1 to 1000: `200 permille`.
pub fn permille(words: &mut Words) -> Result<u64, String> {
    let permille = words.number("how many permille")?;
    words.expect("permille")?;
    if permille == 0 || permille > 1_000 {
        return Err(format!("\"{permille}\" permille is not between 1 and 1000"));
    }
    Ok(permille)
}

/// Fails if the machine with this number is not a member of the cluster.
pub(crate) fn exists(world: &World, member: u64) -> Result<(), String> {
    if world.takes_part(member) || world.is_up(member) { Ok(()) } else { Err(format!("there is no member {member}")) }
}

fn leader_or(random: &mut Random, sight: &DrawContext, others: &[u64]) -> Option<u64> {
    let leaders: Vec<u64> = sight.leaders.iter().copied().filter(|id| others.contains(id)).collect();
    if others.is_empty() {
        return None;
    }
    let wants_leader = random.permille(500) && !leaders.is_empty();
    Some(*random.pick(if wants_leader { &leaders } else { others }))
}
