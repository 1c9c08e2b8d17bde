//! Clients that keep leases alive. Each lease has a stream to a member. If a keep-alive is not answered, its client
//! tries the next member.

use std::collections::BTreeMap;

use lockstep_core::member::error::EtcdError;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};

use super::clients::Clients;
use super::events::What;
use super::site::{Failure, Site};
use crate::check::Seen;
use crate::facts::Fact;
use crate::grpc;
use crate::history::Outcome;
use crate::member::{Caller, Origin, Told};
use crate::ops::{LeaseOp, OpAnswer};

/// The delay before a failed keep-alive is sent to another member.
const TURN_US: u64 = 20_000;

#[derive(Default)]
pub(super) struct KeepAlives {
    sent: u64,
    /// By the number of the keep-alive that has opened each.
    streams: BTreeMap<u64, Stream>,
    /// The leases that clients keep alive, by lease ID.
    kept: BTreeMap<i64, Kept>,
}

struct Stream {
    lease: i64,
    member: u64,
    /// The number of the keep-alive that has no answer, and when it was sent.
    open: Option<(u64, u64)>,
}

struct Kept {
    client: u64,
    /// The member to which the next keep-alive is sent.
    member: u64,
    every_us: u64,
    /// Counts the planned keep-alives. An event for an earlier keep-alive is dropped.
    turn: u64,
}

impl KeepAlives {
    /// Executes `keep` and `leave`.
    pub(super) fn ask(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        client: u64,
        member: u64,
        ask: &LeaseOp,
    ) -> Result<(), Failure> {
        let former = self.kept.remove(&ask.lease());
        if let LeaseOp::Keep { lease, every_us } = *ask {
            let turn = former.map_or(0, |kept| kept.turn) + 1;
            self.kept.insert(lease, Kept { client, member, every_us, turn });
            site.after(1, 0, 0, What::Renew { lease, turn });
        } else {
            self.close(site, |_, stream| stream.lease == ask.lease() && stream.open.is_none());
        }
        clients.answered(site, client, Outcome::Answer { revision: 0, answer: OpAnswer::Sent })
    }

    /// Sends a keep-alive that is due, to [`Kept::member`]. If that member is down, or is left out of the liveness
    /// phase, the next one takes its place.
    pub(super) fn renew_due(
        &mut self,
        site: &mut Site,
        clients: &Clients,
        lease: i64,
        turn: u64,
    ) -> Result<(), Failure> {
        let Some(kept) = self.kept.get_mut(&lease).filter(|kept| kept.turn == turn && !site.clients_rest()) else {
            return Ok(());
        };
        let serves = |&id: &u64| site.machines[&id].client_cuts == 0 && site.is_up(id) && !site.is_out(id);
        let serves = |id: &u64| serves(id) && (!site.is_operated() || site.endpoints().contains(id));
        let Some(member) = site.ids().into_iter().filter(serves).min_by_key(|id| (*id < kept.member, *id)) else {
            site.after(kept.every_us, 0, 0, What::Renew { lease, turn });
            return Ok(());
        };
        kept.member = member;
        let caller = clients.caller(kept.client);
        self.renew(site, &caller, lease, member)
    }

    pub(super) fn renew(&mut self, site: &mut Site, caller: &Caller, lease: i64, member: u64) -> Result<(), Failure> {
        self.sent += 1;
        let number = self.sent;
        site.trace.line(site.now_us, format_args!("keep-alive {number} of lease {lease} at {member:x}"));
        site.show_clocks()?;
        site.show_from(member, &Seen::Renews { number, lease })?;
        site.show(&Seen::RenewsAt { number, lease, member })?;
        site.tell(member, Fact::RenewsAs { number, lease, user: caller.certificate.as_deref().unwrap_or_default() });
        let is_idle = |stream: &Stream| stream.lease == lease && stream.open.is_none();
        self.close(site, |_, stream| is_idle(stream) && stream.member != member);
        let stream = self.streams.iter().find(|(_, stream)| is_idle(stream)).map_or(number, |(stream, _)| *stream);
        self.streams.insert(stream, Stream { lease, member, open: Some((number, site.now_us)) });
        site.at_server(member, |server| {
            if stream == number {
                server.open(Origin::KeepAliveStream(stream), caller, grpc::KEEP_ALIVE);
            }
            server.send(Origin::KeepAliveStream(stream), &LeaseKeepAliveRequest { id: lease });
        });
        site.after(site.knobs.request_timeout_ms * 1_000, 0, 0, What::KeepAliveTimeOut { number });
        Ok(())
    }

    pub(super) fn told(
        &mut self,
        site: &mut Site,
        clients: &mut Clients,
        stream: u64,
        told: Told,
    ) -> Result<(), Failure> {
        let Some(known) = self.streams.get_mut(&stream) else { return Ok(()) };
        let Told::Messages(answers) = told else {
            if let (Told::End(status), Some((number, _))) = (told, known.open) {
                site.tell(known.member, Fact::RenewalFails { number, why: status.message() });
                // The client of a user who lacks the right gives up.
                self.kept.retain(|lease, _| {
                    *lease != known.lease || status.message() != EtcdError::PermissionDenied.message()
                });
            }
            self.close(site, |number, _| number == stream);
            return Ok(());
        };
        let Stream { lease, member, .. } = *known;
        let (number, sent_us) = known.open.take().expect("a keep-alive has one answer");
        let ttl_s = grpc::decode::<LeaseKeepAliveResponse>(answers[0].clone()).ttl;
        site.at_server(member, |server| server.read_on(Origin::KeepAliveStream(stream)));
        site.trace.line(site.now_us, format_args!("keep-alive {number} of lease {lease}: {ttl_s} s"));
        site.show_from(member, &Seen::Renewed { number, lease, ttl_s })?;
        if ttl_s > 0 {
            site.counted.acknowledged += 1;
            self.next_turn(site, lease, |kept, now_us| (sent_us + kept.every_us).max(now_us + 1));
        } else if let Some(kept) = self.kept.remove(&lease) {
            clients.lease_lost(site, kept.client, lease);
        }
        if !self.kept.contains_key(&lease) {
            self.close(site, |number, _| number == stream);
        }
        Ok(())
    }

    pub(super) fn time_out(&mut self, site: &mut Site, number: u64) {
        self.close(site, |_, stream| stream.open.is_some_and(|(open, _)| open == number));
    }

    /// The process of this member has ended.
    pub(super) fn drop_streams(&mut self, site: &mut Site, member: u64) {
        self.close(site, |_, stream| stream.member == member);
    }

    /// Ends these streams. A keep-alive that has no answer goes to another member.
    fn close(&mut self, site: &mut Site, ends: impl Fn(u64, &Stream) -> bool) {
        for (number, stream) in Vec::from_iter(self.streams.extract_if(.., |number, stream| ends(*number, stream))) {
            site.at_server(stream.member, |server| server.hang_up(Origin::KeepAliveStream(number)));
            if stream.open.is_some() {
                sometimes!("keep-alive not answered in time");
                self.kept.entry(stream.lease).and_modify(|kept| kept.member = site.next_endpoint(stream.member));
                self.next_turn(site, stream.lease, |_, now_us| now_us + TURN_US);
            }
        }
    }

    fn next_turn(&mut self, site: &mut Site, lease: i64, due_us: impl FnOnce(&Kept, u64) -> u64) {
        if let Some(kept) = self.kept.get_mut(&lease) {
            kept.turn += 1;
            site.after(due_us(kept, site.now_us) - site.now_us, 0, 0, What::Renew { lease, turn: kept.turn });
        }
    }
}
