//! Sends the messages of members over the network, and tells a sender what its transport would notice.

use lockstep_core::member::raft::Input;
use lockstep_core::member::relay::Envelope;
use lockstep_proto::raftpb::{Message, MessageType};

use super::drawing;
use super::events::What;
use super::site::{Phase, Site};
use crate::check::Seen;
use crate::choices::Point;
use crate::facts::Fact;
use crate::knobs::SNAPSHOT_PATIENCE_US;
use crate::network::{Arrival, Fate, Released};
use crate::notation;

/// A small message may take this long on a narrow link, and is not late.
const JITTER_US: u64 = 1_000;

/// Delivers messages that the network no longer holds back.
pub(super) fn release_held(site: &mut Site) {
    for Released { message, number, arrivals } in site.network.take_released() {
        site.tell(message.to(), Fact::Straggler { until_us: site.now_us + arrivals[0].after_us });
        on_its_way(site, &message, number, &arrivals);
    }
}

/// What has become of a message on its first link.
pub(super) struct Sending {
    is_lost: bool,
    is_noticed: bool,
}

pub(super) fn send(site: &mut Site, at: u64, mut message: Box<Message>) {
    let (peer, to) = (message.to(), site.home_of(message.to()));
    let member = &mut site.machine(at).member;
    let Sending { is_lost, is_noticed } = if member.via(peer).is_some() {
        let hop = member.address((*message).clone());
        site.tell(at, Fact::Detour(peer));
        let shown = site.show_from(at, &Seen::Sent { message: &message, in_time: false });
        site.note(shown);
        send_hop(site, at, &hop)
    } else {
        *message = member.address(std::mem::take(&mut *message));
        send_hop(site, at, &message)
    };
    if is_noticed {
        site.machine(at).member.input(Input::Unreachable(peer));
    }
    if message.r#type() == MessageType::MsgSnap {
        // This part passes no comparison of claims, so it must not reach another history.
        let has_begun = is_lost && site.is_running(to) && !site.is_operated();
        if has_begun && site.machine(at).member.add_snapshot(&mut message) {
            site.after(0, to, site.boot_of(to), What::PartOfSnapshot(message.clone()));
        }
        let wait_us = if is_noticed { site.knobs.delay_us } else { SNAPSHOT_PATIENCE_US };
        site.after(wait_us, at, site.boot_of(at), What::SnapshotSent { to: peer, ok: false });
    }
}

/// Sends a message or an envelope over one link.
pub(super) fn send_hop(site: &mut Site, at: u64, sent: &Message) -> Sending {
    let Some(message) = &site.on_wire(at, sent) else { return Sending { is_lost: true, is_noticed: true } };
    let (now_us, link) = (site.now_us, (message.from(), message.to()));
    let is_envelope = Envelope::read(message).is_some();
    // No stream takes an envelope to a member that is down or does not relay.
    if is_envelope && site.machines.get_mut(&link.1).is_none_or(|machine| machine.member.relay().is_none()) {
        return Sending { is_lost: true, is_noticed: true };
    }
    site.counted.messages += 1;
    let fate = site.network.fate(&mut site.choices, &site.knobs, message);
    let number = site.network.number(link);
    let text = site.trace.words(|| notation::message(message));
    if !is_envelope {
        let usual = Arrival { after_us: site.knobs.delay_us, outlives: false };
        let in_time = matches!(&fate, Fate::Arrives(arrivals) if *arrivals == [usual]);
        let shown = site.show_from(at, &Seen::Sent { message: sent, in_time });
        site.note(shown);
    }
    let (copies, noticed) = match fate {
        Fate::Lost { noticed } => (Vec::new(), noticed),
        Fate::Held => {
            let line = site.trace.line(now_us, format_args!("{text} #{number} (held)"));
            drawing::draw_message(site, message, number, text, line);
            return Sending { is_lost: false, is_noticed: false };
        }
        Fate::Arrives(copies) => (copies, false),
    };
    let note = match copies.len() {
        0 => " (lost)",
        1 => "",
        _ => " (twice)",
    };
    let line = site.trace.line(now_us, format_args!("{text} #{number}{note}"));
    drawing::draw_message(site, message, number, text, line);
    on_its_way(site, message, number, &copies);
    Sending { is_lost: copies.is_empty(), is_noticed: noticed || !site.is_running(link.1) }
}

fn on_its_way(site: &mut Site, message: &Message, number: u64, arrivals: &[Arrival]) {
    let to = message.to();
    let (is_up, boot) = (site.is_running(to), site.boot_of(to));
    for arrival in arrivals {
        if arrival.after_us > site.knobs.delay_us + site.knobs.latest_message_us() + JITTER_US {
            site.tell(to, Fact::Straggler { until_us: site.now_us + arrival.after_us });
        }
        // A connection ends with the receiving process. Only messages that outlive their connection may reach
        // the receiver's next process.
        if is_up || arrival.outlives {
            let boot = if arrival.outlives { 0 } else { boot };
            site.after(arrival.after_us, to, boot, What::Arrive(Box::new(message.clone()), number));
        }
    }
}

/// The process of this member has ended, and its peers notice the end of their connections. A power cut gives no such
/// sign.
pub(super) fn hang_up(site: &mut Site, id: u64) {
    let member_id = site.id_at(id);
    for peer in site.ids() {
        // A clone has the ID of its original, and no member has a connection to its own ID.
        if site.id_at(peer) == member_id || !site.is_running(peer) {
            continue;
        }
        let drawn_us = duration_us(site, site.knobs.hangup_most_us);
        // The last messages to some peers have not left the process.
        if drawn_us % 3 == 1 && !site.knobs.go_clients.is_empty() {
            site.events
                .retain(|_, it| it.member != peer || !matches!(&it.what, What::Arrive(sent, _) if sent.from() == id));
        }
        let late_us = drawn_us + site.network.queued_us(id, peer);
        if site.machines[&peer].member.failover().early_election {
            // The end of the connections, the new dial and its refusal each cross the network.
            site.after(late_us + 3 * site.knobs.delay_us, peer, site.boot_of(peer), What::Refused(id));
        }
        match late_us {
            0 => site.machine(peer).member.input(Input::Disconnected(member_id)),
            late_us => site.after(late_us, peer, site.boot_of(peer), What::Hangup(member_id)),
        }
    }
}

/// A snapshot begins to arrive. Until its end, its sender keeps a view, and its receiver refuses other snapshots.
pub(super) fn begin_transfer(site: &mut Site, message: Box<Message>) {
    let (from, to) = (site.home_of(message.from()), site.home_of(message.to()));
    if !site.machine(to).member.begin_transfer() {
        return end_snapshot(site, from, to, false);
    }
    let takes_us = duration_us(site, site.knobs.transfer_most_ms * 1_000);
    site.after(takes_us, to, site.boot_of(to), What::TransferEnds(message));
}

/// Returns the message with its snapshot, unless the sender or the link has failed since the transfer began.
pub(super) fn end_transfer(site: &mut Site, mut message: Box<Message>) -> Option<Box<Message>> {
    let (from, to) = (site.home_of(message.from()), site.home_of(message.to()));
    site.machine(to).member.end_transfer();
    let is_read = site.machine(from).member.add_snapshot(&mut message);
    if is_read && site.is_open_through(from, site.via(from, to), to) && !site.is_flaky(site.now_us) {
        return Some(message);
    }
    site.say(&format!("{from:x}->{to:x} snapshot breaks off"));
    if is_read {
        site.after(0, to, site.boot_of(to), What::PartOfSnapshot(message));
    }
    end_snapshot(site, from, to, false);
    None
}

/// Tells the transport of the machine `from` whether `to` has taken its snapshot.
pub(super) fn end_snapshot(site: &mut Site, from: u64, to: u64, ok: bool) {
    site.after(site.knobs.delay_us, from, site.boot_of(from), What::SnapshotSent { to: site.id_at(to), ok });
}

/// After the safety phase nothing takes longer than it must.
pub(super) fn duration_us(site: &mut Site, most_us: u64) -> u64 {
    let left_us = (site.knobs.safety_ms * 1_000).saturating_sub(site.now_us);
    if most_us == 0 || site.phase != Phase::Safety {
        return 0;
    }
    site.forwarded += 1;
    site.choices.choose(Point::Forward { number: site.forwarded }, |random| random.below(most_us)).min(left_us)
}
