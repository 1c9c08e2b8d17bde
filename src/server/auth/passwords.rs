//! Passwords as etcd stores them: bcrypt hashes.
//!
//! Both functions take tens of milliseconds of processor time with the default cost, and each further step of the cost
//! doubles it. So they belong on the blocking pool.

use std::ops::RangeInclusive;

use bcrypt::{BcryptError, Version};
use lockstep_core::base64;

use crate::environment;

/// The values that `--bcrypt-cost` can have.
pub(crate) const COSTS: RangeInclusive<u32> = 4..=31;
pub(crate) const DEFAULT_COST: u32 = 10;

/// bcrypt ignores everything behind this length. So longer passwords are refused, as in etcd.
const MAX_BYTES: usize = 72;

#[derive(Debug, thiserror::Error)]
pub enum HashError {
    /// With etcd's text.
    #[error("bcrypt: password length exceeds 72 bytes")]
    TooLong,
    #[error("cannot hash a password: {0}")]
    Failed(BcryptError),
}

/// Hashes a new password. The result is in base64, as etcd puts it into log entries.
pub fn hash(password: &str, cost: u32) -> Result<String, HashError> {
    if password.len() > MAX_BYTES {
        return Err(HashError::TooLong);
    }
    let mut salt = [0; 16];
    environment::fill_random(&mut salt);
    let hash = bcrypt::hash_with_salt(password, cost, salt).map_err(HashError::Failed)?;
    // The versions differ only in old bugs. etcd writes 2a.
    Ok(base64::encode(hash.format_for_version(Version::TwoA).as_bytes()))
}

/// Whether `hash` is the hash of this password. `hash` is in the form in which the store has it, without base64. A
/// malformed hash, such as the empty one of a user without a password, fits to no password.
pub fn is_correct(hash: &[u8], password: &str) -> bool {
    std::str::from_utf8(hash).is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false))
}
