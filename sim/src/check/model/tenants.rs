//! The tenants that the log has made, what they use, and which writes fit into their quotas.

use std::collections::BTreeMap;

use lockstep_core::member::tenants::history;
use lockstep_core::member::tenants::history::Space;
use lockstep_core::mvcc::Size;
use lockstep_core::mvcc::read::prefix_end;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use lockstep_proto::locksteppb::tenant_change::Action;
use lockstep_proto::locksteppb::{Tenant, TenantChange};
use lockstep_proto::mvccpb::KeyValue;

use super::keys::{Keys, Moment};
use super::shape::{self, Part};
use crate::check::{Objection, object};
use crate::member::Memory;
use crate::member::Weighed;

/// What a row of a tenant's history counts, beside its key and value.
const ROW_BYTES: u64 = 40;

/// By name, each with the index of the entry that has added it.
#[derive(Clone, Default)]
pub(super) struct Tenants(BTreeMap<String, (u64, Tenant)>);

/// The room that a write under way takes of a tenant's quota. A member may count its puts as new keys.
pub(super) struct Room {
    pub id: u64,
    /// The write is at the gates or behind them. Before and after that, the member may still count it.
    pub is_certain: bool,
    tenant: String,
    added_at: u64,
    least: Size,
    most: Size,
    /// What its puts may add to the history: at least, and at most.
    row_bytes: (u64, u64),
}

/// A write, and the state in which its member has weighed it.
pub(super) struct Weighing<'a> {
    pub write: &'a Weighed,
    pub index: u64,
    pub is_swept: bool,
    pub space: Space,
    /// Of each tenant.
    pub history_bytes: Vec<u64>,
}

impl Tenants {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn of_key(&self, key: &[u8]) -> Option<&(u64, Tenant)> {
        self.0.values().find(|(_, tenant)| tenant.prefixes.iter().any(|prefix| key.starts_with(prefix)))
    }

    pub(super) fn of_user(&self, user: &String) -> Option<&(u64, Tenant)> {
        self.0.values().find(|(_, tenant)| tenant.users.contains(user))
    }

    /// `None` if the change is invalid.
    pub(super) fn change(&mut self, index: u64, change: &TenantChange) -> Option<()> {
        let given = change.tenant.as_ref()?;
        let (added_at, mut tenant) = match (change.action(), self.0.get(&given.name)) {
            (Action::Add, None) => (index, given.clone()),
            (Action::Set, Some(known)) => known.clone(),
            (Action::Delete, _) => return self.0.remove(&given.name).map(drop),
            _ => return None,
        };
        for field in &change.fields {
            match field.as_str() {
                "prefixes" => tenant.prefixes.clone_from(&given.prefixes),
                "users" => tenant.users.clone_from(&given.users),
                "weight" => tenant.weight = given.weight,
                "max_keys" => tenant.max_keys = given.max_keys,
                "max_bytes" => tenant.max_bytes = given.max_bytes,
                "read_rate" => tenant.read_rate = given.read_rate,
                "write_rate" => tenant.write_rate = given.write_rate,
                _ => unreachable!("simulated clients set no {field}"),
            }
        }
        let others = self.0.values().map(|(_, other)| other).filter(|other| other.name != tenant.name);
        let shares_user = others.clone().flat_map(|other| &other.users).any(|user| tenant.users.contains(user));
        let needs_prefix = tenant.users.is_empty() || tenant.max_keys > 0 || tenant.max_bytes > 0;
        let is_invalid = shares_user || needs_prefix && tenant.prefixes.is_empty() || tenant.weight > 1_000;
        let mut prefixes = Vec::from_iter(others.chain([&tenant]).flat_map(|tenant| &tenant.prefixes));
        prefixes.sort();
        let is_name = tenant.name.len() <= 128
            && tenant.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !is_name || is_invalid || prefixes.windows(2).any(|pair| pair[1].starts_with(pair[0])) {
            return None;
        }
        self.0.insert(tenant.name.clone(), (added_at, tenant));
        Some(())
    }

    /// Judges whether a member was right to take or refuse a write. `rooms` are those of its writes under way.
    pub(super) fn judge_write(
        &self,
        member: u64,
        write: &Weighing,
        (keys, now): (&Keys, Moment),
        rooms: &mut Vec<Room>,
    ) -> Result<(), Objection> {
        let Weighing { index, is_swept, space, ref history_bytes, write } = *write;
        let Weighed { id, fits, .. } = *write;
        let mut has_cause = false;
        for ((added_at, tenant), history_bytes) in self.0.values().zip(history_bytes) {
            let whole = |put: &PutRequest| match tenant.prefixes.iter().any(|prefix| put.key.starts_with(prefix)) {
                true => Size { keys: 1, bytes: (put.key.len() + put.value.len()) as u64 },
                false => Size::default(),
            };
            let most = growth(&write.request, &whole);
            if most.keys == 0 || (tenant.max_keys, tenant.max_bytes) == (0, 0) {
                continue;
            }
            let added = |put: &PutRequest| whole(put) - keys.live(&put.key, b"", now.revision).iter().map(size).sum();
            // Deleted keys count until they are swept.
            let least = if is_swept { growth(&write.request, &added) } else { Size::default() };
            let used = used(tenant, keys, now);
            let exceeds = |under_way: Size| {
                let sum = used + under_way + least;
                (least.keys > 0 && tenant.max_keys > 0 && sum.keys > tenant.max_keys)
                    || (least.bytes > 0 && tenant.max_bytes > 0 && sum.bytes > tenant.max_bytes)
            };
            let own = rooms.iter().filter(|room| room.added_at == *added_at && room.is_certain);
            let under_way = own.clone().map(|room| room.least).sum();
            sometimes!(exceeds(under_way), "judged: quota of a tenant");
            if fits && exceeds(under_way) {
                let story = format!(
                    "at index {index}, member {member} takes a write of {least:?} for tenant {}, which uses {used:?} \
                     and has {under_way:?} under way",
                    tenant.name
                );
                return object("write beyond a quota", story);
            }
            let is_too_long = |more_bytes: u64| {
                let free_bytes = space.quota_bytes.saturating_sub(space.size_bytes + more_bytes);
                free_bytes < space.quota_bytes / 10 && history_bytes + more_bytes > free_bytes
            };
            let written = |put: &PutRequest| if put.ignore_value { Size::default() } else { whole(put) };
            // While half of the store is free, a member need not count.
            let new_bytes = ROW_BYTES * most.keys + growth(&write.request, &written).bytes;
            let least_bytes = if 2 * space.size_bytes > space.quota_bytes { new_bytes } else { 0 };
            let is_over = is_too_long(least_bytes + own.map(|room| room.row_bytes.0).sum::<u64>());
            sometimes!(is_over, "judged: history of a tenant");
            if fits && is_over {
                let story = format!("member {member} adds to {history_bytes} bytes of {} in {space:?}", tenant.name);
                return object("history beyond its limit", story);
            }
            let row = |part| match part {
                Part::Put(put) if whole(put).keys > 0 => {
                    let kept = keys.histories(&put.key, b"", now.revision).filter(|_| put.ignore_value).flatten();
                    ROW_BYTES + kept.map(|row| size(row).bytes).fold(whole(put).bytes, u64::max)
                }
                _ => 0,
            };
            let row_bytes: u64 = shape::parts(&write.request).into_iter().map(row).sum();
            let under_way = rooms.iter().filter(|room| room.tenant == tenant.name);
            has_cause |= !is_swept || exceeds(under_way.clone().map(|room| room.most).sum());
            has_cause |= is_too_long(row_bytes + under_way.map(|room| room.row_bytes.1).sum::<u64>());
            let (tenant, added_at, row_bytes) = (tenant.name.clone(), *added_at, (least_bytes, row_bytes));
            rooms.extend(fits.then_some(Room { id, is_certain: false, tenant, added_at, least, most, row_bytes }));
        }
        if fits || has_cause {
            return Ok(());
        }
        object("refused within a quota", format!("at index {index}, member {member} refuses a write that fits"))
    }

    /// Compares a member's tenants and their meters with the model.
    pub(super) fn judge(&self, member: u64, memory: &Memory, keys: &Keys, now: Moment) -> Result<(), Objection> {
        let wrong = |place, what: String| object(place, format!("at index {}, member {member} {what}", memory.index));
        let found = Vec::from_iter(memory.tenants.all().map(|tenant| &tenant.settings));
        let expected = Vec::from_iter(self.0.values().map(|(_, tenant)| tenant));
        if found != expected {
            return wrong("wrong tenants", format!("has {found:?} instead of {expected:?}"));
        }
        for tenant in memory.tenants.all().filter(|_| memory.is_swept) {
            let (name, found, used) = (&tenant.settings.name, tenant.used(), used(&tenant.settings, keys, now));
            if found != used {
                return wrong("wrong meter", format!("counts {found:?} for tenant {name} instead of {used:?}"));
            }
            let (mut least, mut most) = (0, 0);
            let ranges = Vec::from_iter(tenant.settings.prefixes.iter().map(|prefix| (prefix, prefix_end(prefix))));
            for rows in ranges.iter().flat_map(|(key, end)| keys.histories(key, end, now.revision)) {
                let Some(newest) = rows.last() else { continue };
                let bytes_from = |first: usize| -> u64 {
                    let former = rows[..rows.len() - usize::from(newest.version > 0)].iter().skip(first);
                    former.map(|row| size(row).bytes + ROW_BYTES).sum()
                };
                // A compaction keeps the value at its revision, and may keep other rows of just that revision.
                let later = rows.partition_point(|row| row.mod_revision <= now.compacted);
                let kept = later - usize::from(later > 0 && rows[later - 1].version > 0);
                least += bytes_from(kept);
                most += bytes_from(kept.min(rows.partition_point(|row| row.mod_revision < now.compacted)));
            }
            let found = history::bytes_of(tenant);
            if found < least || (memory.is_compacted && found > most) {
                let what = format!("counts {found} bytes of history for tenant {name} instead of {least} to {most}");
                return wrong("wrong meter", what);
            }
        }
        Ok(())
    }
}

fn used(tenant: &Tenant, keys: &Keys, now: Moment) -> Size {
    let rows = tenant.prefixes.iter().flat_map(|prefix| keys.live(prefix, &prefix_end(prefix), now.revision));
    rows.map(|row| size(&row)).sum()
}

pub(super) fn size(row: &KeyValue) -> Size {
    Size { keys: 1, bytes: (row.key.len() + row.value.len()) as u64 }
}

pub(super) fn growth(request: &InternalRaftRequest, of_put: &dyn Fn(&PutRequest) -> Size) -> Size {
    shape::weigh(request, &|part| if let Part::Put(put) = part { of_put(put) } else { Size::default() })
}
