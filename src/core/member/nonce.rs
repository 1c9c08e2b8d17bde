//! A random number for each start of a member, which keeps the ids of this process apart from those of all others.
//!
//! Member id and boot epoch do not identify a process. A cluster that is restored, or bootstrapped again with the same
//! flags, has the same member ids and counts its epochs from 1 again. Two starts from copies of one data directory
//! have the same epoch, too. Nothing on the disk can tell such processes apart, but clients outlive them: a client
//! that holds a lease id from before would renew or revoke the lease of somebody else.

use super::membership::ids;

/// The driver of a member draws a new nonce at each start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Nonce(pub u64);

impl Nonce {
    /// The number from which this process counts its request ids. Generated lease ids are request ids.
    pub fn first_request_id(self, member_id: u64, epoch: u64) -> u64 {
        if mutation!(RequestIdsShared) {
            return (member_id >> 48 << 8 | epoch & 0xff) << 34;
        }
        ids::first_request_id(member_id, epoch).wrapping_add(self.value())
    }

    /// The number from which this process counts its stamps. It is low enough that the count never overflows.
    pub(super) fn first_sequence(self) -> u64 {
        self.value() >> 1
    }

    fn value(self) -> u64 {
        if mutation!(NonceIgnored) { 0 } else { self.0 }
    }
}
