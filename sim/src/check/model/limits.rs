//! The limits that a member checks when a call arrives: the rates of tenants, and the work of a txn.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::txn::is_readonly;
use lockstep_core::member::fair::SMALL_BYTES;
use lockstep_core::member::fair::work;
use lockstep_core::member::fair::{SWEEP_KEYS, cost};
use lockstep_core::member::tenants::Pace;
use lockstep_core::mvcc::Size;
use lockstep_core::mvcc::View;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::compare::CompareTarget::{Lease, Value};
use lockstep_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use lockstep_proto::locksteppb::Tenant;

use super::keys::Keys;
use super::log::State;
use super::shape::{self, Part};
use super::tenants::{growth, size};
use crate::check::users::Access;
use crate::member::server::COMPARED_KEYS;
use crate::member::{Paced, Weighed};

/// A burst of one second, and a wait of 250 ms.
const AHEAD_NS: u64 = 1_250_000_000;
const ROW_COST: u64 = 256;

/// Until when the calls at one member have used up each rate: by tenant, and by whether it is that of writes.
#[derive(Default)]
pub(super) struct Rates {
    /// Counts the admitted calls, by the index at which their tenant was added.
    least_ns: BTreeMap<(u64, bool), u64>,
    /// Also counts a call that its other rate may have refused, and a deleted tenant of the same name.
    most_ns: BTreeMap<(String, bool), u64>,
    /// The tenants of contenders that were refused. These ask again at times that the model is not told.
    unbounded: BTreeSet<String>,
}

impl Rates {
    /// Counts a request, and returns whether it is to be refused, or else its wait in ms. Between the two bounds, the
    /// member's decision holds.
    pub(super) fn refuse(&mut self, state: &State, paced: &Paced) -> (bool, RangeInclusive<u64>) {
        let Paced { now, ref touches, pace: Pace { is_refused, .. }, is_patient, .. } = *paced;
        let Some((added_at, tenant)) = tenant_of(state, paced) else { return (false, 0..=0) };
        let (mut least_ns, mut most_ns) = (0, 0);
        let writes = touches.is_empty() && paced.is_command || touches.iter().any(|(_, _, writes)| *writes);
        let reads = !writes || touches.iter().any(|(_, is_range, writes)| !writes && *is_range);
        let now_ns = now.0 * 1_000_000;
        for (is_write, applies, rate) in [(false, reads, tenant.read_rate), (true, writes, tenant.write_rate)] {
            let Some(cost_ns) = 1_000_000_000u64.checked_div(rate).filter(|_| applies) else { continue };
            let ahead_ns = |until_ns: &mut u64, counts: bool| {
                let next_ns = now_ns.max(*until_ns) + cost_ns;
                *until_ns = match (counts, is_patient, is_refused) {
                    (false, ..) => *until_ns,
                    (true, true, _) => next_ns,
                    (true, false, false) => next_ns.min(now_ns + AHEAD_NS),
                    (true, false, true) => next_ns.min(now_ns + AHEAD_NS).max(*until_ns),
                };
                next_ns - now_ns
            };
            least_ns = ahead_ns(self.least_ns.entry((*added_at, is_write)).or_default(), !is_refused).max(least_ns);
            let until_ns = self.most_ns.entry((tenant.name.clone(), is_write)).or_default();
            most_ns = ahead_ns(until_ns, !is_refused || reads && writes).max(most_ns);
        }
        if is_patient {
            self.unbounded.extend(is_refused.then(|| tenant.name.clone()));
            return (is_refused, 0..=u64::MAX);
        }
        if self.unbounded.contains(&tenant.name) {
            most_ns = u64::MAX;
        }
        sometimes!(least_ns > AHEAD_NS, "judged: rate of a tenant");
        let [least_ms, most_ms] = [least_ns, most_ns].map(|ns| (ns.min(AHEAD_NS) / 1_000_000).saturating_sub(1_000));
        (least_ns > AHEAD_NS || most_ns > AHEAD_NS && is_refused, least_ms..=most_ms)
    }
}

/// Whether a write is charged for the rows that it compares, keeps and returns.
pub(super) fn is_charged(charge: &Weighed, view: &View, keys: &Keys, state: &State) -> bool {
    let txn = charge.request.txn.as_ref().map(|txn| shape::unwrapped(txn).clone());
    let request = &InternalRaftRequest { txn, ..charge.request.clone() };
    let live = |key: &[u8], end: &[u8]| keys.live(key, end, state.moment.revision).iter().map(size).sum::<Size>();
    let answer = shape::weigh(request, &|part| match part {
        Part::Range(range) if !range.count_only => {
            let sees_put = |earlier: Part, later: Part, _| {
                matches!((earlier, later), (Part::Put(put), Part::Range(it))
                    if std::ptr::eq(it, range) && shape::contains(&it.key, &it.range_end, &put.key))
            };
            let own = Size { keys: request.txn.iter().any(|txn| shape::has_pair(txn, &sees_put)).into(), bytes: 0 };
            own + keys.range(range, state.moment).unwrap_or_default().kvs.iter().map(size).sum()
        }
        Part::Put(put) if put.prev_kv => live(&put.key, b""),
        Part::Delete(delete) if delete.prev_kv => live(&delete.key, &delete.range_end),
        _ => Size::default(),
    });
    let rows = shape::parts(request).into_iter().map(|part| match part {
        Part::Compare(it) if it.target() == Value => live(&it.key, &it.range_end),
        Part::Compare(it) => Size { bytes: 0, ..live(&it.key, &it.range_end) },
        Part::Delete(it) => Size { keys: live(&it.key, &it.range_end).keys.min(SWEEP_KEYS as u64) / 2, bytes: 0 },
        Part::Put(_) | Part::Range(_) => Size { keys: 1, bytes: 0 },
    });
    let kept = growth(request, &|put| if put.ignore_value { live(&put.key, b"") } else { Size::default() }).bytes;
    let estimate = Command::of(request).and_then(|it| work::of_answer(view, it, work::Limits::DEFAULT).ok());
    charge.cost >= cost::REQUEST + kept + rows.map(|rows| ROW_COST * rows.keys + rows.bytes).sum::<u64>()
        && (charge.rewritten_bytes == kept || charge.cost <= SMALL_BYTES)
        && answer - estimate.unwrap_or_default() == Size::default()
}

/// Whether a write compares or keeps more rows than it may.
pub(super) fn compares_too_much(request: &InternalRaftRequest, keys: &Keys, revision: i64) -> bool {
    let mut compared = BTreeSet::new();
    for part in shape::parts(request) {
        let (key, end) = match part {
            Part::Compare(it) if matches!(it.target(), Value | Lease) => (&it.key, &*it.range_end),
            Part::Put(put) if put.ignore_value || put.ignore_lease => (&put.key, &b""[..]),
            _ => continue,
        };
        compared.extend(keys.live(key, end, revision).into_iter().map(|row| row.key));
    }
    !request.txn.as_ref().is_some_and(is_readonly) && compared.len() > COMPARED_KEYS.get()
}

pub(super) fn tenant_of<'a>(state: &'a State, Paced { user, by, touches, .. }: &Paced) -> Option<&'a (u64, Tenant)> {
    let of_key = |&(ref key, _, writes): &(Vec<u8>, bool, bool)| {
        let access = if writes { Access::Write } else { Access::Read };
        // A member identifies the owner of a token again, if its login lasts.
        let by = RequestHeader { auth_revision: if by.username.is_empty() { 0 } else { u64::MAX }, ..by.clone() };
        state
            .tenants
            .of_key(key)
            .filter(|_| !state.users.is_on || state.users.require_range(&by, access, key, b"").is_ok())
    };
    state.tenants.of_user(user).or_else(|| touches.iter().find_map(of_key))
}
