//! A fault of some links that lasts for a while and is undone at its end. Its scenario line consists of the kind,
//! the links, the parameters of its [`Effect`], and the duration, like `for 2s`.

use lockstep_core::member::raft::Input;

use super::built_in::BuiltIn;
use super::links::{duration_us, lasting};
use super::{DrawContext, Fault, World};
use crate::links::Links;
use crate::network::{Effect, Impairment, Window};
use crate::random::Random;
use crate::words::{Words, print_time};

pub(super) fn draw(random: &mut Random, sight: &DrawContext, of: fn(&mut Random) -> Effect) -> Option<Box<dyn Fault>> {
    Some(fault(Links::draw(random, sight)?, of(random), duration_us(random, sight)))
}

pub(super) fn parse(words: &mut Words, of: fn(&mut Words) -> Result<Effect, String>) -> Result<Box<dyn Fault>, String> {
    Ok(fault(Links::parse(words)?, of(words)?, lasting(words)?))
}

/// A fault that impairs the network. `parts` says how, for these links in a cluster of these members.
pub(super) fn impairing(
    kind: &'static str,
    links: Links,
    words: String,
    parts: impl Fn(&Links, &[u64]) -> Vec<Impairment> + Clone + 'static,
) -> BuiltIn {
    let named = links.clone();
    let parts = move |ids: &[u64]| parts(&named, ids);
    let impairments = Box::new(parts.clone());
    let fault = BuiltIn::new(kind, links.members(), words, move |world| {
        if links.pairs(&world.ids()).is_empty() {
            return Err(format!("no link of this cluster is one of {links}"));
        }
        parts(&world.ids()).iter().for_each(|part| world.network().impair(part));
        Ok(())
    });
    BuiltIn { impairments: Some(impairments), ..fault }
}

fn fault(links: Links, effect: Effect, lasts_us: u64) -> Box<dyn Fault> {
    let by = |us| format!(" by {}", print_time(us));
    let (kind, how) = match effect {
        Effect::Cut => unreachable!("a cut is a partition"),
        Effect::HalfOpen => (super::half_open::KIND, String::new()),
        Effect::Clog => (super::clog::KIND, String::new()),
        Effect::Latency { us } => (super::latency::KIND, by(us)),
        Effect::Bandwidth { bytes_per_s } => (super::bandwidth::KIND, format!(" {bytes_per_s} bytes/s")),
        Effect::Window(Window::Loss { permille }) => (super::message_loss::KIND, format!(" {permille} permille")),
        Effect::Window(Window::Duplicate { permille, most_us }) => {
            (super::duplicate::KIND, format!(" {permille} permille{}", by(most_us)))
        }
        Effect::Window(Window::Reorder { most_us }) => (super::reorder::KIND, by(most_us)),
    };
    let words = format!("{links}{how} for {}", print_time(lasts_us));
    let fault = impairing(kind.name, links.clone(), words, move |links, ids| {
        links.pairs(ids).into_iter().map(|(from, to)| Impairment::Link(from, to, effect)).collect()
    });
    let heal = move |world: &mut World| {
        for (from, to) in links.pairs(&world.ids()) {
            if !matches!(effect, Effect::HalfOpen) {
                world.network().mend(&Impairment::Link(from, to, effect));
            } else if world.network().half_closed(from, to) && world.is_up(from) {
                let peer = world.machine(to).member.id();
                world.machine(from).member.input(Input::Unreachable(peer));
            }
        }
        if matches!(effect, Effect::Clog) {
            world.release_held();
        }
    };
    fault.lasting(lasts_us, heal).boxed()
}
