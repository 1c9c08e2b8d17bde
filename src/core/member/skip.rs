//! No revision means two things: a new history, restored or forced, skips all that a former one can have used.
//!
//! 1. The restore, the first boot on restored data, or the force stores a [`Plan`].
//! 2. After its publication, and before it serves, each member asks [`next_step`]. While the plan stands, the member
//!    proposes a skip to a revision from its clock. So members that were restored at different times agree.
//! 3. The first such entry takes effect, and ends the plan. The entry does not depend on the plan.
//!
//! An etcd cannot apply that entry, so its publication ends the plan. A bump is only a lower bound, because no
//! fixed amount passes a former history that has skipped itself.

use lockstep_proto::etcdserverpb::{Announcement, InternalRaftRequest, RevisionSkip};

use super::membership::Membership;
use super::membership::generation::Generation;
use crate::interop::restore::PLAN_KEY;
pub use crate::interop::restore::Plan;
use crate::mvcc::read::{Error, Read};
use crate::mvcc::{Bucket, Store, View};

/// The start of 2026, in Unix time.
pub const EPOCH_MS: u64 = 1_767_225_600_000;
/// No cluster keeps up this rate from its start on.
const REVISIONS_PER_MS: u64 = 100;
/// Lua prints smaller numbers exactly. The clock arrives here in 2057.
const LIMIT: u64 = 100_000_000_000_000;
/// What is skipped without a usable clock: more than a day at that rate.
const MARGIN: i64 = 10_000_000_000;
/// How long a member waits for connected members to say which release they run.
const PATIENCE_MS: u64 = 3_000;

const ABOVE_32_BITS: &str = "Warning: once the cluster serves, its revision is above 2^31 for good. If a client keeps \
                             revisions in 32 bits, restore the snapshot or the stopped member's data directory \
                             instead, with `snapshot restore --keep-revision --bump-revision N --mark-compacted`.";

/// What a member that has published itself does next.
#[derive(Debug, PartialEq)]
pub enum Step {
    Serve,
    /// Ask again soon.
    Wait,
    /// Ask again when the request has been applied, or has taken too long.
    Propose(Box<InternalRaftRequest>),
}

/// Whether the history is new, and has yet to skip.
pub fn is_planned(view: &View) -> bool {
    matches!(Plan::load(view), Ok(Some(Plan::Skip { .. })))
}

/// A revision above all that a history can have used by now, if it is known to have reached `seen`.
///
/// Each history that has skipped began at the number that the clock gave then, and has grown more slowly since.
pub fn unused_revision(seen: i64, unix_ms: u64) -> i64 {
    Some(by_clock(unix_ms) as i64).filter(|now| now - 2 > seen).unwrap_or(seen.saturating_add(MARGIN))
}

/// The warning for the operator if a skip from the revision `from` ends at one that needs more than 31 bits.
pub fn width_warning(from: i64, to: i64) -> Option<&'static str> {
    (i32::try_from(from).is_ok() && i32::try_from(to).is_err()).then_some(ABOVE_32_BITS)
}

/// 0 for a clock that is obviously wrong. Terms follow this number, too: Patroni refuses a member whose term is lower
/// than one that it has seen under the same cluster ID.
pub(super) fn by_clock(unix_ms: u64) -> u64 {
    Some(unix_ms.saturating_sub(EPOCH_MS).saturating_mul(REVISIONS_PER_MS)).filter(|it| *it < LIMIT).unwrap_or(0)
}

/// `waited_ms` is the time since the member's publication.
pub fn next_step(
    view: &View,
    membership: &Membership,
    is_connected: impl Fn(u64) -> bool,
    waited_ms: u64,
    unix_ms: u64,
) -> Result<Step, Error> {
    let Some(Plan::Skip { after, seen }) = Plan::load(view)?.filter(|_| !mutation!(RevisionsUsedAgain)) else {
        return Ok(Step::Serve);
    };
    if waited_ms < PATIENCE_MS && Generation::Skips.unknown_to(membership).any(|member| is_connected(member.id)) {
        return Ok(Step::Wait);
    }
    // Leases may have expired since `after`.
    let skip = RevisionSkip { first: after + 1, at: view.rev(), to: unused_revision(seen.max(view.rev()), unix_ms) };
    Ok(Step::Propose(Box::new(InternalRaftRequest { revision_skip: Some(skip), ..Default::default() })))
}

pub(super) fn apply(store: &mut Store, skip: &RevisionSkip) {
    if store.revision() == skip.at {
        sometimes!("new history skipped revisions");
        store.skip(skip.first..skip.to);
        store.bucket_delete(Bucket::Cluster, PLAN_KEY);
    }
}

/// Plans a skip from the store's revision, unless a restore has made a plan. This is for the entry of a force, and for
/// the first boot on data that etcd's tools have restored.
pub(super) fn plan(store: &mut Store) {
    if !matches!(Plan::load(store), Ok(Some(_))) {
        store.bucket_put(Bucket::Cluster, PLAN_KEY, &Plan::Skip { after: store.revision(), seen: 0 }.to_row());
    }
}

/// Applies a publication. `membership` is that before it.
pub(super) fn settle(store: &mut Store, membership: &Membership, announcement: Option<&Announcement>) {
    let Ok(Some(plan)) = Plan::load(store) else { return };
    let is_able = announcement.is_some_and(|it| it.generation >= Generation::Skips as u64);
    // An etcd has served on the restored data, and has left the plan alone. But a forced member is alone, and its plan
    // is newer than its last publication. The force of a single member leaves no sign in the history.
    let is_unused = matches!(plan, Plan::Skip { after, .. } if after.max(store.compact_revision()) == store.revision());
    let is_forced = membership.history().recovery > 0 || membership.members().count() == 1 && is_unused;
    let is_stale = !is_forced && Generation::Skips.unknown_to_running(membership).next().is_some();
    if plan == Plan::Keep || !is_able || is_stale {
        store.bucket_delete(Bucket::Cluster, PLAN_KEY);
    }
}
