//! Tells the checkers which members and links are healthy ([`Health`]), and how long the queues of members are.
//!
//! The health is read from the state of machines and network, and not from the list of faults: a pause, a slow fsync
//! or a clock that stands still can outlast its fault, and the lines of a scenario can delay a step without any fault.

use super::site::{Failure, Site};
use super::state::monitor::Monitor;
use super::state::naming::Naming;
use crate::check::Seen;
use crate::fault::Fault;
use crate::health::{Condition, Health, LinkState};

/// The health is read this often, and whenever a fault begins or ends.
const POLL_US: u64 = 100_000;

/// A fault has begun or ended. One that has no duration, like a jump of a clock, counts for a moment. A command
/// of the operator also counts for the leader, which carries it out.
pub(super) fn health_changes(site: &mut Site, fault: &dyn Fault) {
    site.monitor.due_us = 0;
    if fault.lasts_us().is_some() {
        return;
    }
    let leaders = if crate::fault::change::is_one(fault.kind()) { site.leaders() } else { Vec::new() };
    for member in fault.members().into_iter().chain(leaders) {
        site.monitor.keep(member, Condition::Faulty, site.now_us + 1);
    }
}

/// Shows the health to the checkers, if it is due and has changed, and the lengths of the queues.
pub(super) fn show_health(site: &mut Site) -> Result<(), Failure> {
    if site.now_us < site.monitor.due_us {
        return Ok(());
    }
    site.monitor.due_us = site.now_us + POLL_US;
    let (ids, mut health) = (site.ids(), Health::default());
    for id in ids.iter().copied() {
        if site.is_up(id) {
            let queues = site.machines[&id].member.queues();
            site.show(&Seen::Queued { member: id, messages: queues.log + queues.apply + queues.batches })?;
        }
        let condition = condition(site, id);
        if condition != Condition::Healthy {
            health.members.insert(id, condition);
        }
        for to in ids.iter().copied().filter(|to| *to != id) {
            let state = site.network.take_state(id, to);
            if state != LinkState::Healthy {
                health.links.insert((id, to), state);
            }
        }
    }
    for history in 0..site.histories.len() {
        let own = of_history(site, history, &health);
        if own != site.histories[history].health {
            if site.is_operated() {
                site.show_to(history, &Seen::Health(&own))?
            } else {
                site.show(&Seen::Health(&own))?
            }
            site.histories[history].health = own;
        }
    }
    if health != site.monitor.shown {
        site.monitor.shown = health;
        site.monitor.changed_us = site.now_us;
    }
    if site.leaders() != site.monitor.leaders {
        site.monitor.leaders = site.leaders();
        site.monitor.changed_us = site.now_us;
    }
    Ok(())
}

/// The health, if no message is late, and neither health nor leader has changed for so many election timeouts.
pub(super) fn settled(site: &Site, elections: u64) -> Option<&Health> {
    let Monitor { shown, changed_us, leaders, .. } = &site.monitor;
    let is_punctual = 4 * site.knobs.worst_hop_us() < site.knobs.heartbeat_ms * 1_000
        && site.knobs.worst_hop_us() == site.knobs.hop_us()
        && site.knobs.padding_bytes < 1_000
        && shown.links.values().all(|state| *state == LinkState::Cut);
    let is_old = site.now_us > changed_us + elections * site.knobs.election_ms * 1_000;
    (is_punctual && is_old && *leaders == site.leaders()).then_some(shown)
}

/// The health of the machines, by the IDs of a history. A member that does not serve it is faulty.
fn of_history(site: &Site, history: usize, health: &Health) -> Health {
    let Naming::Flags { homes, .. } = &site.naming else { return health.clone() };
    let id_at = |at: u64| site.judged_as.get(&at).filter(|it| it.history == history).map(|it| it.member);
    let condition = |id: u64, at: u64| match id_at(at) == Some(id) && site.accepts_clients(at) {
        true => health.of(at),
        false => Condition::Faulty,
    };
    let members = homes.iter().map(|(id, at)| (*id, condition(*id, *at))).filter(|it| it.1 != Condition::Healthy);
    let links = health.links.iter().filter_map(|((from, to), state)| Some(((id_at(*from)?, id_at(*to)?), *state)));
    Health { members: members.collect(), links: links.collect() }
}

fn condition(site: &Site, id: u64) -> Condition {
    let (machine, now_us) = (&site.machines[&id], site.now_us);
    let is_kept = |condition| site.monitor.until_us.get(&(id, condition)).is_some_and(|until| *until > now_us);
    let runs = machine.member.is_up() && machine.paused_until_us <= now_us && machine.client_cuts == 0;
    if !runs || machine.has_damage() || !machine.clock.is_steady(now_us) || is_kept(Condition::Faulty) {
        Condition::Faulty
    } else if site.stalls.affects(id) || machine.extra_fsync_us > 0 || is_kept(Condition::Stalled) {
        Condition::Stalled
    } else {
        Condition::Healthy
    }
}
