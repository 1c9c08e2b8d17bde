//! A plot lists the faults of an episode in their order, for states that independent faults seldom reach.
//!
//! In `4000 rot-store A; 0..300 kill|pause B for 2s`, each step begins with the milliseconds since the one before. The
//! seed draws from each range and each list of alternatives. A fault that names at most a member is drawn as usual, and
//! `-` is none. `A` is mostly the leader at the first step, `B` and `C` follow it, `N` is the spare that an operator
//! adds, and `R` is the first member that rejoins.

use crate::knobs::Knobs;
use crate::random::Random;

pub(super) fn draw(plot: &str, random: &mut Random) -> String {
    let mut draw_word = |word: &str| {
        let word = *random.pick(&Vec::from_iter(word.split('|')));
        let range = word.split_once("..").and_then(|(least, most)| least.parse().ok().zip(most.parse().ok()));
        range.map_or(word.to_owned(), |(least, most)| random.between(least, most).to_string())
    };
    Vec::from_iter(plot.split("; ").map(|step| Vec::from_iter(step.split(' ').map(&mut draw_word)).join(" ")))
        .join("; ")
}

/// The time in microseconds, and the fault, of each step of a drawn plot.
pub(super) fn steps(plot: &str) -> impl Iterator<Item = (u64, String)> {
    plot.split("; ").scan(0, |at_us, step| {
        let (wait_ms, fault) = step.split_once(' ')?;
        *at_us += wait_ms.parse::<u64>().ok()? * 1_000;
        Some((*at_us, fault.to_owned()))
    })
}

/// Replaces the letters by members.
pub(super) fn cast(fault: String, a: u64, knobs: &Knobs) -> String {
    let next = |id: u64| id % knobs.members + 1;
    let roles = [('A', a), ('B', next(a)), ('C', next(next(a))), ('N', knobs.members + 1), ('R', knobs.machines())];
    roles.iter().fold(fault, |fault, (letter, id)| fault.replace(*letter, &id.to_string()))
}
