//! Carries a member's questions about leases and hashes to a peer, and the answers back. A question is dropped with its
//! event, and then its member sees a broken connection.

use lockstep_core::sometimes;

use super::events::{Question, What};
use super::site::Site;

/// A connection whose packets are lost breaks after this time.
const SILENCE_US: u64 = 60_000_000;

pub(super) fn ask(site: &mut Site, peer: u64, question: Question) {
    let (from, to) = (question.asker, site.home_of(peer));
    // A peer of another history would refuse the request.
    let is_kin = site.history_of(from).is_some_and(|it| site.history_of(to) == Some(it))
        || site.connected_ms(from).contains_key(&peer);
    if is_kin
        && site.is_up(to)
        && site.id_at(to) == peer
        && !site.network.is_cut(from, site.via(from, to).unwrap_or(to))
    {
        sometimes!("question passed on to a peer");
        match site.way_through_us(from, site.via(from, to), to) {
            Some(way_us) => site.after(way_us, to, site.boot_of(to), What::PeerAsks(question)),
            None => site.after(SILENCE_US, 0, 0, What::Silence(question)),
        }
    }
}

pub(super) fn answer(site: &mut Site, from: u64, question: Question) {
    let to = question.asker;
    match site.way_through_us(from, site.via(to, from), to) {
        Some(way_us) => site.after(way_us, to, 0, What::PeerAnswers(question)),
        None => site.after(SILENCE_US, 0, 0, What::Silence(question)),
    }
}
