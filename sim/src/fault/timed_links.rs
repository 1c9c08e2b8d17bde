//! A fault of some links that lasts for a while and is undone at its end. Its scenario line consists of the kind,
//! the links, the text from [`LinkEffect::words`], and the duration, like `for 2s`.

use std::fmt;

use crate::fault::links::{duration_us, lasting};
use crate::fault::{DrawContext, Fault, Target, duplicate, message_loss, reorder};
use crate::links::Links;
use crate::network::{Effect, Impairment, Window};
use crate::random::Random;
use crate::words::{Words, print_time};

/// The effect of a fault on each of its links, and how the effect is undone.
pub(super) trait LinkEffect: fmt::Debug + 'static {
    fn kind(&self) -> &'static str;

    /// The words of the scenario line between the links and the duration, like `by 50ms`.
    fn words(&self) -> String {
        String::new()
    }

    fn effect(&self) -> Effect;

    fn undo(&self, world: &mut dyn Target, from: u64, to: u64) {
        world.network().mend(&Impairment::Link(from, to, self.effect()));
    }

    /// Called once, after the effect has been undone on all links.
    fn ended(&self, _: &mut dyn Target) {}
}

#[derive(Debug)]
struct TimedLinks<E> {
    links: Links,
    effect: E,
    lasts_us: u64,
}

pub(super) fn draw<E: LinkEffect>(
    random: &mut Random,
    sight: &DrawContext,
    effect: impl FnOnce(&mut Random) -> E,
) -> Option<Box<dyn Fault>> {
    let links = Links::draw(random, sight)?;
    let effect = effect(random);
    Some(Box::new(TimedLinks { links, effect, lasts_us: duration_us(random, sight) }))
}

pub(super) fn parse<E: LinkEffect>(
    words: &mut Words,
    effect: impl FnOnce(&mut Words) -> Result<E, String>,
) -> Result<Box<dyn Fault>, String> {
    let links = Links::parse(words)?;
    let effect = effect(words)?;
    Ok(Box::new(TimedLinks { links, effect, lasts_us: lasting(words)? }))
}

impl<E: LinkEffect> Fault for TimedLinks<E> {
    fn kind(&self) -> &'static str {
        self.effect.kind()
    }

    fn members(&self) -> Vec<u64> {
        self.links.members()
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(self.lasts_us)
    }

    fn impairments(&self, ids: &[u64]) -> Option<Vec<Impairment>> {
        Some(
            self.links
                .pairs(ids)
                .into_iter()
                .map(|(from, to)| Impairment::Link(from, to, self.effect.effect()))
                .collect(),
        )
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        let pairs = self.links.pairs(&world.ids());
        if pairs.is_empty() {
            return Err(format!("no link of this cluster is one of {}", self.links));
        }
        pairs
            .into_iter()
            .for_each(|(from, to)| world.network().impair(&Impairment::Link(from, to, self.effect.effect())));
        Ok(())
    }

    fn heal(&self, world: &mut dyn Target) {
        for (from, to) in self.links.pairs(&world.ids()) {
            self.effect.undo(world, from, to);
        }
        self.effect.ended(world);
    }
}

impl<E: LinkEffect> fmt::Display for TimedLinks<E> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} ", self.kind(), self.links)?;
        let words = self.effect.words();
        if !words.is_empty() {
            write!(out, "{words} ")?;
        }
        write!(out, "for {}", print_time(self.lasts_us))
    }
}

impl LinkEffect for Window {
    fn kind(&self) -> &'static str {
        match self {
            Window::Loss { .. } => message_loss::KIND.name,
            Window::Duplicate { .. } => duplicate::KIND.name,
            Window::Reorder { .. } => reorder::KIND.name,
        }
    }

    fn words(&self) -> String {
        match self {
            Window::Loss { permille } => format!("{permille} permille"),
            Window::Duplicate { permille, most_us } => format!("{permille} permille by {}", print_time(*most_us)),
            Window::Reorder { most_us } => format!("by {}", print_time(*most_us)),
        }
    }

    fn effect(&self) -> Effect {
        Effect::Window(*self)
    }
}
