//! Audits find what a member gets wrong long before a client or a crash would show it.
//!
//! Some bugs show only after a crash at one exact point, and others, such as leaks, never show in responses. Runs from
//! a seed therefore audit the members whose disks have no fault. A failed audit is reported as `process`.
//!
//! * **At a sample of the syncs,** weighted towards rare sequences, a copy of the disk loses power during the sync.
//!   Usually it loses only one write in each file. A member must be able to start from that copy, read all its data,
//!   and finish its compaction.
//! * **When a snapshot is installed,** the store must have no row that the sender had compacted.
//! * **After each change of the members,** a start must load what the running member has. Episodes are audited, too.
//! * **At the end, after at least 10 s of rest,** no snapshot, temporary store or compacted row may be left. A start
//!   from a copy of the disk must give the same hash, sizes, members, alarms, users, tenants and keys of leases.
//!
//! After a commit has failed on a faulty disk, or met a damaged page, compacted rows may stay. That member's rows are
//! then not counted, and only its revisions, members, alarms and users are compared with its copy.

use lockstep_core::marks;
use lockstep_core::member::membership::Membership;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Error, Read, Revision};

use super::site::{Failure, Site};
use crate::disk::MemDisk;
use crate::knobs::LEAST_PHASE_MS;
use crate::member::SimMember;

/// The place and the story of a failure.
pub(super) type Audit = Result<(), (&'static str, String)>;

/// Judges the copy that this member's disk has made in the last event, if there is one.
pub(super) fn power_cut(site: &Site, id: u64) -> Result<(), Failure> {
    let Some(machine) = site.machines.get(&id) else { return Ok(()) };
    let image = machine.member.disk().take_image();
    let Some((path, disk)) = image.filter(|_| is_due(site, id)) else { return Ok(()) };
    let audit = without_marks(|| {
        let mut twin = start(&machine.member, disk)?;
        twin.finish_store();
        let view = twin.view().ok_or(("a copy of a disk does not start", "it stops at once".to_owned()))?;
        view.hash().map_err(unreadable)?;
        if machine.member.may_have_left_rows() { Ok(()) } else { is_compacted(&view) }
    });
    judge(id, &format!("after a power cut in a sync of {path}"), audit)
}

pub(super) fn received_store(site: &Site, id: u64) -> Result<(), Failure> {
    let view = site.machines[&id].member.received_view().filter(|_| is_due(site, id));
    judge(id, "with a received store", view.map_or(Ok(()), |view| is_compacted(&view)))
}

/// The member has published this view.
pub(super) fn stored_members(site: &mut Site, id: u64, view: &View) -> Result<(), Failure> {
    let machine = site.machine(id);
    let reported = machine.unaudited_members.take_if(|(index, _)| *index <= view.applied_index());
    let Some((_, running)) = reported.filter(|(index, _)| *index == view.applied_index()) else { return Ok(()) };
    if machine.may_fail() || machine.member.disk().crashed() || !has_all_checkers(site) {
        return Ok(());
    }
    let compare = |loaded: Membership| match running.is_stored_as(&loaded) {
        true => Ok(()),
        false => Err(("a restart changes a member", format!("it has {running:?}, but has stored {loaded:?}"))),
    };
    judge(id, "after a change", Membership::load(view).map_err(unreadable).and_then(compare))
}

/// Must come after all other checks, because it moves the members on unobserved.
pub(super) fn at_the_end(site: &mut Site) -> Result<(), Failure> {
    for id in site.members() {
        if is_due(site, id) && site.knobs.rest_ms >= LEAST_PHASE_MS {
            // A leader keeps a snapshot for an election timeout after its last use.
            let kept_since_us = site.now_us.saturating_sub(2_000 * site.knobs.election_ms);
            let machine = site.machine(id);
            let may_keep_snapshot = machine.snapshot_sent_us > Some(kept_since_us);
            judge(id, "at the end", without_marks(|| is_at_rest(&mut machine.member, may_keep_snapshot)))?;
        }
    }
    Ok(())
}

pub(super) fn is_due(site: &Site, id: u64) -> bool {
    let is_sound = !site.machines[&id].may_fail() && site.takes_part(id) && site.cluster.belongs(id);
    is_sound && site.knobs.audit_seed > 0 && has_all_checkers(site)
}

fn has_all_checkers(site: &Site) -> bool {
    site.knobs.named_checkers_only + site.knobs.client_checkers_only == 0 && !site.is_operated()
}

fn is_at_rest(member: &mut SimMember, may_keep_snapshot: bool) -> Audit {
    member.finish_store();
    if let Some(what) = member.leftover(may_keep_snapshot) {
        return Err(("an idle member has leftovers", format!("it still has {what}")));
    }
    let with_rows = !member.may_have_left_rows();
    member.view().filter(|_| with_rows).map_or(Ok(()), |view| is_compacted(&view))?;
    let stored = start(member, member.disk().fork())?.derived_state(with_rows).map_err(unreadable)?;
    let running = member.derived_state(with_rows).map_err(unreadable)?;
    let mut pairs = (0..running.len().max(stored.len())).map(|at| (running.get(at), stored.get(at)));
    let Some((one, other)) = pairs.find(|(one, other)| one != other) else { return Ok(()) };
    Err(("a restart changes a member", format!("it has {one:?}, but after a restart {other:?}")))
}

pub(super) fn start(member: &SimMember, disk: MemDisk) -> Result<SimMember, (&'static str, String)> {
    let mut twin = member.twin(disk);
    twin.boot().map_err(|reason| ("a copy of a disk does not start", reason))?;
    Ok(twin)
}

fn is_compacted(view: &View) -> Audit {
    let (survivors, mut needed) = (view.survivors_of_compaction().map_err(unreadable)?, 0);
    let counted = view.for_each_row(&survivors, |_, _| {
        needed += 1;
        Ok(())
    });
    let stored = counted.and_then(|()| view.rows(Revision::default(), usize::MAX)).map_err(unreadable)?.len();
    let story = || format!("it has {stored} rows, but the compaction at {} leaves {needed}", view.compact_rev());
    if stored == needed { Ok(()) } else { Err(("compacted rows stay", story())) }
}

pub(super) fn unreadable(error: Error) -> (&'static str, String) {
    ("a store is unreadable", error.to_string())
}

/// What an audit reaches sets off no trap, and does not count as coverage.
pub(super) fn without_marks(audit: impl FnOnce() -> Audit) -> Audit {
    let (before, result) = (marks::take(), audit());
    marks::take();
    for (name, hits) in before {
        (0..hits).for_each(|_| marks::hit(name));
    }
    result
}

pub(super) fn judge(id: u64, when: &str, audit: Audit) -> Result<(), Failure> {
    audit.map_err(|(place, story)| Failure { checker: "process", place, story: format!("member {id} {when}: {story}") })
}
