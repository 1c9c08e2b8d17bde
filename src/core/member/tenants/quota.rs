//! The limits on the keys and bytes below a tenant's prefixes, whoever writes them.
//!
//! A member counts what it has applied, and the writes that it has under way. It does not know those of other members,
//! so concurrent writes at several members can exceed a limit.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::{PutRequest, RequestOp};

use super::{Local, Tenant, Tenants};
use crate::member::apply::command::Command;
use crate::member::error::EtcdError;
use crate::mvcc::Size;

/// The room for a write that is under way. Dropping this value gives it back.
#[derive(Debug, Default)]
pub struct Reserved {
    /// Most writes concern one tenant, and need no allocation.
    first: Option<(Arc<Local>, Size)>,
    others: Vec<(Arc<Local>, Size)>,
}

/// A put that does not fit.
#[derive(Debug)]
pub struct Exceeded {
    tenant: Arc<Tenant>,
    more: Size,
    has_too_many_keys: bool,
}

/// Returns the size that a key has now.
type SizeOf<'a> = &'a dyn Fn(&[u8]) -> Size;
/// What a request may add to a tenant, and its first key there.
type Growth<'a> = (&'a Arc<Tenant>, &'a Bytes, Size);

impl Tenants {
    /// Makes sure that there is room for a write. One that adds nothing always passes. The outer error is that of
    /// `may_write`: a stranger must neither take a tenant's room, nor learn its name.
    pub fn reserve(
        &self,
        command: Command<'_>,
        may_write: &dyn Fn(&[u8]) -> Result<(), EtcdError>,
        size_of: SizeOf<'_>,
    ) -> Result<Result<Reserved, Exceeded>, EtcdError> {
        let (mut reserved, mut growths) = (Reserved::default(), Vec::new());
        self.grow(size_of, command, &mut growths);
        for (tenant, key, more) in growths {
            may_write(key)?;
            // A write is counted as used before its reservation ends, so this order misses none.
            let sum = tenant.local.reserved.replace(Size::default(), more) + more + tenant.used();
            reserved.others.extend(reserved.first.replace((tenant.local.clone(), more)));
            let (keys, bytes) =
                tenant.exceeds(if mutation!(QuotaWithoutReservation) { more + tenant.used() } else { sum });
            let has_too_many_keys = keys && more.keys > 0;
            if has_too_many_keys || bytes && more.bytes > 0 {
                sometimes!("write exceeded the quota of a tenant");
                tenant.count_refusal();
                if mutation!(RefusedWriteKeepsQuota) {
                    reserved.first = None;
                }
                return Ok(Err(Exceeded { tenant: tenant.clone(), more, has_too_many_keys }));
            }
        }
        Ok(Ok(reserved))
    }

    /// A txn counts with the larger of its branches. What it deletes is not subtracted.
    fn grow<'a>(&'a self, size_of: SizeOf<'_>, command: Command<'a>, growths: &mut Vec<Growth<'a>>) {
        let branch = |ops: &'a [RequestOp], growths: &mut Vec<Growth<'a>>| {
            ops.iter().flat_map(|op| &op.request).for_each(|op| self.grow(size_of, Command::of_op(op), growths));
        };
        match command {
            Command::Put(put) => {
                if let Some(tenant) = self.of_key(&put.key).filter(|tenant| tenant.has_quota()) {
                    let so_far = entry(growths, tenant, &put.key);
                    *so_far += tenant.growth(size_of, put, *so_far);
                }
            }
            Command::Txn(txn) => {
                let mut otherwise = growths.clone();
                branch(&txn.success, growths);
                branch(&txn.failure, &mut otherwise);
                for (tenant, key, Size { keys, bytes }) in otherwise {
                    let size = entry(growths, tenant, key);
                    *size = Size { keys: keys.max(size.keys), bytes: bytes.max(size.bytes) };
                }
            }
            _ => {}
        }
    }
}

fn entry<'a, 'b>(growths: &'b mut Vec<Growth<'a>>, tenant: &'a Arc<Tenant>, key: &'a Bytes) -> &'b mut Size {
    let at = growths.iter().position(|(other, ..)| Arc::ptr_eq(other, tenant)).unwrap_or_else(|| {
        growths.push((tenant, key, Size::default()));
        growths.len() - 1
    });
    &mut growths[at].2
}

impl Tenant {
    /// The fraction of its quota that it uses; 0 without a quota.
    pub fn fill(&self) -> f64 {
        let part = |used: u64, most: u64| if most == 0 { 0.0 } else { used as f64 / most as f64 };
        part(self.used().keys, self.quota.keys).max(part(self.used().bytes, self.quota.bytes))
    }

    fn has_quota(&self) -> bool {
        self.quota.keys > 0 || self.quota.bytes > 0
    }

    /// Whether this size has too many keys, and too many bytes.
    fn exceeds(&self, size: Size) -> (bool, bool) {
        ((1..size.keys).contains(&self.quota.keys), (1..size.bytes).contains(&self.quota.bytes))
    }

    /// What a put adds. Far below the limits, it counts as a new key, which saves a search of the index.
    fn growth(&self, size_of: SizeOf<'_>, put: &PutRequest, so_far: Size) -> Size {
        let size = Size { keys: 1, bytes: (put.key.len() + put.value.len()) as u64 };
        let Size { keys, bytes } = self.used() + self.local.reserved.get() + so_far + size;
        let is_far = self.exceeds(Size { keys: 2 * keys + FAR.keys, bytes: 2 * bytes + FAR.bytes }) == (false, false);
        if is_far { size } else { size - size_of(&put.key) }
    }
}

/// More than one request has with the default limits.
const FAR: Size = Size { keys: 256, bytes: 4 << 20 };

impl Drop for Reserved {
    fn drop(&mut self) {
        for (local, size) in self.first.iter().chain(&self.others) {
            local.reserved.replace(*size, Size::default());
        }
    }
}

impl fmt::Display for Exceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (settings, used) = (&self.tenant.settings, self.tenant.used());
        let (used, most, more, unit) = match self.has_too_many_keys {
            true => (used.keys, settings.max_keys, self.more.keys, "keys"),
            false => (used.bytes, settings.max_bytes, self.more.bytes, "bytes"),
        };
        let (error, name) = (EtcdError::NoSpace, &settings.name);
        write!(f, "{error}: tenant {name} uses {used} of {most} {unit}, and this write adds {more}; ")?;
        write!(f, "delete keys, or raise its --max-{unit}")
    }
}
