//! Audits what relays tell the rest of a server, and what they cost a healthy cluster.

use lockstep_core::sometimes;

use super::health;
use super::site::{Failure, Site};
use crate::limits::Circumstance;

/// The relay of this member has had a tick, and `has_probed` in it.
pub(super) fn audit(site: &mut Site, id: u64, has_probed: bool) -> Result<(), Failure> {
    let fail = |place, story| Err(Failure { checker: "availability", place, story });
    let (voters, knobs) = (site.voters(), &site.knobs);
    let is_plain = knobs.spares + knobs.plain_member + knobs.client_checkers_only == 0 && !site.is_operated();
    let Some(health) = health::settled(site, 2).filter(|it| is_plain && it.members.is_empty()) else { return Ok(()) };
    // A member that has missed its own removal gets no answers.
    let has_leader = || site.cluster.belongs(id) && !site.leaders().is_empty();
    if health.links.is_empty() && has_leader() && health::settled(site, 5).is_some() {
        let carries = site.machine(id).member.relay().is_some_and(|it| !it.stranded_without(id, &voters).is_empty());
        // Wiped members whose guards have opened run a second cluster.
        let is_stray =
            |other: &u64| site.was_wiped(*other) && site.is_running(*other) && !site.machines[other].is_guarded;
        let stray = site.machines.keys().any(is_stray).then_some(Circumstance::TakenForNew);
        if (has_probed || carries) && !site.limits.excuses("needless probes", stray.as_slice(), &[]) {
            return fail("needless probes", format!("member {id} probes or relays, but all links have long worked"));
        }
    }
    for &peer in &voters {
        let Some(via) = site.via(id, peer).filter(|via| site.via(peer, id) == Some(*via)) else { continue };
        sometimes!("judged: relay is needed by the quorum");
        let mut stranded =
            |at| site.machine(at).member.relay().map(|it| it.stranded_without(via, &voters)).unwrap_or_default();
        if !stranded(id).contains(&peer) || !stranded(via).iter().any(|end| [id, peer].contains(end)) {
            return fail("relay could be removed", format!("it is unknown that {id} and {peer} depend on {via}"));
        }
    }
    Ok(())
}
