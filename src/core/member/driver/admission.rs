//! Decides whether a member takes a client's request. What it could only keep in memory is refused at once.

use std::sync::Arc;

use bytes::Bytes;

use crate::member::apply::command::Command;
use crate::member::apply::touched::Touch;
use crate::member::error::EtcdError;
use crate::member::raft::{Standing, Status};
use crate::member::tenants::history::{self, Space, TooLong, Writing};
use crate::member::tenants::{Access, Exceeded, Reserved, Tenant, Tenants};
use crate::mvcc::Size;

/// New requests are refused while more than this number of committed entries wait to be applied, as in etcd.
const MAX_APPLY_LAG: u64 = 5_000;

/// How a request counts for its tenant.
pub struct Demand<'a> {
    pub first_key: Option<&'a Bytes>,
    pub puts: bool,
    /// The keys and values of its puts.
    pub put_bytes: u64,
    /// The rates that it is charged to.
    pub accesses: &'static [Access],
}

/// Why a tenant has no space for a write.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("{0}")]
    Quota(Exceeded),
    #[error(transparent)]
    History(TooLong),
}

impl<'a> Demand<'a> {
    /// A request without a command reads leases.
    #[inline]
    pub fn of(command: Option<Command<'a>>) -> Demand<'a> {
        let Some(command) = command else {
            return Demand { first_key: None, puts: false, put_bytes: 0, accesses: &[Access::Read] };
        };
        let (mut first_key, mut writes, mut puts, mut lists) = (None, false, false, false);
        let mut put_bytes = 0;
        command.touches(&mut |touch| {
            if let Touch::Put(put) = touch {
                put_bytes += (put.key.len() + put.value.len()) as u64;
            }
            first_key.get_or_insert(touch.keys().0);
            writes |= touch.writes();
            puts |= matches!(touch, Touch::Put(_));
            lists |= !touch.writes() && !touch.keys().1.is_empty();
        });
        let accesses: &[Access] = match (writes || first_key.is_none(), lists) {
            (true, true) if !mutation!(ListingTxnReadsFree) => &[Access::Read, Access::Write],
            (true, _) => &[Access::Write],
            (false, _) => &[Access::Read],
        };
        Demand { first_key, puts, put_bytes, accesses }
    }
}

pub fn check(status: &Status, standing: Standing) -> Result<(), EtcdError> {
    if status.commit > status.applied + MAX_APPLY_LAG || standing.refuses_writes {
        return Err(EtcdError::TooManyRequests);
    }
    Ok(())
}

/// The tenant of a request's user, or else of the first key that has one. A user without a right to that key cannot use
/// up the tenant's limits: `may_use` gets a key, and whether it is written.
pub fn tenant_of<'a>(
    tenants: &'a Tenants,
    user: &str,
    command: Option<Command<'_>>,
    may_use: impl Fn(&[u8], bool) -> bool,
) -> Option<&'a Arc<Tenant>> {
    let mut tenant = tenants.of_user(user);
    if let Some(command) = command {
        command.touches(&mut |touch| {
            let (key, _) = touch.keys();
            tenant = tenant.or_else(|| tenants.of_key(key).filter(|_| may_use(key, touch.writes())));
        });
    }
    tenant
}

/// Takes the space for a permitted write from its tenants, until the result is dropped. `size_of` returns the size that
/// a key has now.
pub fn reserve(
    tenants: &Tenants,
    command: Command<'_>,
    space: Space,
    size_of: &dyn Fn(&[u8]) -> Size,
) -> Result<(Reserved, Writing), Refusal> {
    let reserved = tenants.reserve(command, &|_| Ok(()), size_of).expect("every key is permitted");
    let reserved = reserved.map_err(Refusal::Quota)?;
    Ok((reserved, history::reserve(tenants, command, space, size_of).map_err(Refusal::History)?))
}

/// A write that has waited so long for its turn fails with [`EtcdError::TooManyRequests`]. It has not been proposed, so
/// its client may safely repeat it.
pub fn turn_wait_ms(request_timeout_ms: u64) -> u64 {
    request_timeout_ms / 2
}
