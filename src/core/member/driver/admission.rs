//! Decides whether a member takes a client's write. What it could only keep in memory is refused at once.

use crate::member::error::EtcdError;
use crate::member::raft::{Standing, Status};

/// New requests are refused while more than this number of committed entries wait to be applied, as in etcd.
const MAX_APPLY_LAG: u64 = 5_000;

pub fn check(status: &Status, standing: Standing) -> Result<(), EtcdError> {
    if status.commit > status.applied + MAX_APPLY_LAG || standing.refuses_writes {
        return Err(EtcdError::TooManyRequests);
    }
    Ok(())
}
