//! The limit on a tenant's history, which fills the cluster's quota although the tenant's keys do not grow.
//!
//! While the store has space, history is free. In the last tenth of the quota, a tenant may put only while its history
//! is smaller than the space that is left. So the tenants that have filled the store stop first, and however many they
//! are, some space remains for the others.
//!
//! Only a tenant with a quota has this limit. Any other can fill the store, and then raises the alarm.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Local, Tenant, Tenants};
use crate::member::apply::command::Command;
use crate::member::apply::touched::Touch;
use crate::member::error::EtcdError;
use crate::mvcc::Size;
use crate::mvcc::folders::ROW_BYTES;

/// While half of the quota is free, puts up to this size are not counted as under way.
const SMALL_BYTES: usize = 4 << 10;

/// The cluster's quota, and the size of the store.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    pub quota_bytes: u64,
    pub size_bytes: u64,
}

/// Counts the rows of a write as under way until it is dropped.
#[derive(Debug, Default)]
pub struct Writing(Vec<(Arc<Local>, u64)>);

#[derive(Debug, thiserror::Error)]
#[error(
    "{}: tenant {name} has {bytes} bytes of history and writes under way, and only {free_bytes} bytes of \
     --quota-backend-bytes are free; compact the history, or set the tenant's --max-bytes and --max-keys to 0",
    EtcdError::NoSpace
)]
pub struct TooLong {
    name: String,
    bytes: u64,
    free_bytes: u64,
}

impl Space {
    fn free_bytes(self) -> u64 {
        self.quota_bytes.saturating_sub(self.size_bytes)
    }
}

/// Makes sure that the tenants may add the rows of a write. `size_of` returns the size that a key has now.
pub fn reserve(
    tenants: &Tenants,
    command: Command<'_>,
    space: Space,
    size_of: &dyn Fn(&[u8]) -> Size,
) -> Result<Writing, TooLong> {
    let (mut writing, mut refusal, mut length) = (Writing::default(), None, 0);
    command.touches(&mut |touch| {
        let (Touch::Put(put), None) = (touch, &refusal) else { return };
        let own_bytes = put.key.len() + put.value.len();
        length += own_bytes;
        if length <= SMALL_BYTES && !put.ignore_value && space.free_bytes() > space.quota_bytes / 2 {
            return;
        }
        let Some(tenant) = tenants.of_key(&put.key).filter(|tenant| is_limited(tenant)) else { return };
        let bytes = ROW_BYTES + if put.ignore_value { size_of(&put.key).bytes } else { own_bytes as u64 };
        let under_way = tenant.local.writing_bytes.fetch_add(bytes, Relaxed) + bytes;
        writing.0.push((tenant.local.clone(), bytes));
        let (left, bytes) = (space.free_bytes().saturating_sub(under_way), bytes_of(tenant) + under_way);
        if left < space.quota_bytes / 10 && (bytes > left || mutation!(HistoryLimitHitsAll)) {
            tenant.count_refusal();
            refusal = Some(TooLong { name: tenant.settings.name.clone(), bytes, free_bytes: space.free_bytes() });
        }
    });
    refusal.map_or(Ok(writing), Err)
}

/// The size of the former values and deletions below a tenant's prefixes.
pub fn bytes_of(tenant: &Tenant) -> u64 {
    let Size { keys, bytes } = tenant.used.history.get();
    bytes + keys * ROW_BYTES
}

/// Whether a tenant is close to its limit, at which the store would stop growing without an alarm.
pub fn is_pressing(tenants: &Tenants, space: Space) -> bool {
    space.free_bytes() < space.quota_bytes / 6
        && tenants.all().any(|tenant| is_limited(tenant) && bytes_of(tenant) > space.free_bytes() / 2)
}

fn is_limited(tenant: &Tenant) -> bool {
    tenant.quota != Size::default()
}

impl Drop for Writing {
    fn drop(&mut self) {
        self.0.iter().for_each(|(local, bytes)| _ = local.writing_bytes.fetch_sub(*bytes, Relaxed));
    }
}
