//! A recovery drill outside of the simulated cluster. A member's disk is copied in the state in which a power cut
//! would leave it, and a second member is started on the copy, with `--force-new-cluster`.
//!
//! The second member must start, become the leader, be the only member of its cluster, contain every revision that
//! was visible and durable on the original member, and accept a write. A revision that is visible before the member's
//! own fsync depends on the other members. The simulated cluster is not affected.

use lockstep_core::member::apply::Response;
use lockstep_core::member::boot;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Read, Revision};

use super::site::{Failure, Site};
use crate::member::SimMember;
use crate::quiet_cluster::QuietCluster;
use crate::requests::put;

/// The member on the copied disk must become the leader within this number of ticks.
const PATIENCE_TICKS: usize = 40;

/// Runs the drill with a copy of this member's disk. Returns an error if the member's current state does not
/// allow a drill. If the drill itself goes wrong, the simulated run fails.
pub(super) fn force_new_cluster(site: &mut Site, id: u64) -> Result<(), String> {
    let machine = site.machine(id);
    let disk = machine.member.disk();
    if machine.may_fail() || disk.crashed() || disk.is_fused() {
        return Err(format!("the disk of member {id} fails"));
    }
    let view = machine.member.view().ok_or_else(|| format!("member {id} is down"))?;
    if view.applied_index() == 0 || boot::removes(&machine.member.log_entries().unwrap_or_default(), id) {
        return Err(format!("member {id} is not one yet, or not for long"));
    }
    if let Err((place, story)) = forced(&machine.member, &view) {
        let story = format!("a copy of member {id}'s disk, started with --force-new-cluster: {story}");
        site.note(Err(Failure { checker: "process", place, story }));
    }
    Ok(())
}

fn forced(member: &SimMember, shown: &View) -> Result<(), (&'static str, String)> {
    let id = member.id();
    let mut alone = QuietCluster::alone(member.forced_copy());
    alone.boot(id).map_err(|reason| ("a forced cluster does not start", reason))?;
    for _ in 0..PATIENCE_TICKS {
        alone.tick();
    }
    if let Some((_, reason)) = alone.take_died().pop() {
        return Err(("a forced cluster stops", reason));
    }
    if alone.leader() != Some(id) {
        return Err(("a forced cluster has no leader", format!("{:?}", alone.member(id).status())));
    }
    let members: Vec<u64> = alone.member(id).membership().into_iter().flat_map(|m| m.members().map(|m| m.id)).collect();
    if members != [id] {
        return Err(("a forced cluster has other members", format!("its members are {members:?}")));
    }
    let view = alone.member(id).view().expect("it leads");
    let (durable_rev, kept_rev) = (member.durable_rev(), view.rev());
    let from = shown.compact_rev().max(view.compact_rev()).max(1) + 1;
    let rows = |view: &View| {
        let rows = view.rows(Revision { main: from, sub: 0 }, usize::MAX).ok()?;
        let shown = rows.into_iter().filter(|row| row.revision.main <= shown.rev().min(kept_rev));
        Some(shown.map(|row| (row.revision, row.value)).collect::<Vec<_>>())
    };
    if kept_rev < durable_rev || rows(&view).zip(rows(shown)).is_some_and(|(has, had)| has != had) {
        let story = format!("it is at revision {kept_rev}, but the original has shown {durable_rev}");
        return Err(("a forced cluster has lost something", story));
    }
    let request = alone.propose(id, put("forced", "1"));
    alone.settle();
    let revision = alone.member(id).view().map_or(0, |view| view.rev());
    match request.and_then(|request| alone.reply(request)) {
        Some(Ok(Response::Put(_))) if revision == view.rev() + 1 => Ok(()),
        // The copied store may be full, or may ask for a login.
        Some(Err(EtcdError::NoSpace | EtcdError::NoSpaceLeft | EtcdError::UserEmpty)) => Ok(()),
        answer => Err(("a forced cluster takes no write", format!("{answer:?}, at revision {revision}"))),
    }
}
