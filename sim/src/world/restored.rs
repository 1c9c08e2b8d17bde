//! A cluster that is bootstrapped from restored data: [`crate::restored`] fills the disks of the initial members.
//! One initial member may start with an empty disk. It receives the data from the leader, as a joining member does.
//!
//! Clients of the former cluster may still run. They renew and revoke their leases, which the snapshot lacks, while
//! new clients ask for leases whose ids the members choose. Both take turns by a fixed plan, which needs no record.

use lockstep_proto::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest};

use super::events::What;
use super::keep_alives::KeepAlives;
use super::site::{Failure, Site};
use crate::check::Seen;
use crate::member::Caller;
use crate::restored;

/// The time from one turn of the former clients to the next.
const TURN_US: u64 = 400_000;

/// Fills the disks. Called before any member starts.
pub(super) fn restore(site: &mut Site) -> Result<(), Failure> {
    let database = if site.knobs.former_clients == 0 {
        restored::saved(site.knobs.restored_puts)
    } else {
        let (database, former) = restored::outlived(&site.knobs);
        site.show(&Seen::Former(&former))?;
        for (turn, lease) in (1..).zip(former.leases) {
            site.after(turn * TURN_US, 0, 0, What::FormerClient { turn, lease });
        }
        database
    };
    let setup = site.machine(1).member.setup().clone();
    let without = site.knobs.restored_without;
    for id in (1..=site.knobs.members).filter(|id| *id != without) {
        let disk = restored::disk(&setup, id, &database);
        site.machine(id).member.replace_disk(disk);
    }
    // The checkers follow the log from index 1. But the restored stores already contain the first log entries,
    // so no member will report these entries as committed. They are shown to the checkers here.
    site.show(&Seen::Committed { member: 1, entries: &restored::before(&setup) })
}

/// A new client asks a member for a lease. Then a former client renews or revokes `lease` there.
pub(super) fn former_client(
    site: &mut Site,
    keep_alives: &mut KeepAlives,
    turn: u64,
    lease: i64,
) -> Result<(), Failure> {
    let member = turn % site.knobs.members + 1;
    if site.now_us >= site.knobs.safety_ms * 1_000 || !site.is_up(member) {
        return Ok(());
    }
    let (now_us, timeout_ms, revokes) = (site.now_us, site.knobs.request_timeout_ms, turn.is_multiple_of(2));
    let machine = site.machine(member);
    let mut expires = machine.clock.now(now_us);
    expires.0 += timeout_ms;
    machine.member.grant_any(restored::LEASE_TTL_S, expires);
    if revokes {
        let lease_revoke = Some(LeaseRevokeRequest { id: lease });
        machine.member.propose_and_forget(InternalRaftRequest { lease_revoke, ..Default::default() }, expires);
    }
    site.wake(member);
    if revokes {
        site.say(&format!("former client revokes lease {lease} at {member:x}"));
        return Ok(());
    }
    keep_alives.renew(site, &Caller { certificate: Some("root".to_owned()), ..Caller::default() }, lease, member)
}
