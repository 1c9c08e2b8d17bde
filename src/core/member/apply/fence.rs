//! Keeps the entries that only Lockstep can apply from members that join later.
//!
//! All members can apply an entry when it is proposed. But the entry stays in the log, and a new member may be an etcd
//! or an earlier release. So the store records the index of the last such entry, and a new member then begins with a
//! snapshot. The log is not released for this while all members have announced themselves: that would cost each
//! lagging follower a snapshot.

use super::command::Command;
use crate::member::membership::Membership;
use crate::member::membership::generation::Generation;
use crate::mvcc::read::Error as StoreError;
use crate::mvcc::{Bucket, Store};

/// In the bucket `cluster`, where etcd and earlier releases ignore it.
const KEY: &[u8] = b"lockstepFence";

pub(super) struct Fence {
    /// The last entry that a later member must not be sent; 0 if there is none.
    index: u64,
}

impl Fence {
    pub(super) fn load(store: &Store) -> Result<Fence, StoreError> {
        let stored = store.bucket_get(Bucket::Cluster, KEY)?.and_then(|index| index.try_into().ok());
        // A restore by etcd's tools keeps the row, and begins a new log.
        Ok(Fence { index: stored.map_or(0, u64::from_be_bytes).min(store.consistent_index()) })
    }

    /// Whether the log up to this command must be kept from later members. `membership` is that before the command.
    pub(super) fn is_needed(command: Command<'_>, membership: &Membership) -> bool {
        match command {
            Command::ChangeTenant(_) | Command::Skip(_) => true,
            // Beside an etcd, these are its own entries.
            Command::V2(_) => !membership.has_etcd(),
            // An upgrade: earlier releases have set no fence, and their entries may not be portable. During a migration
            // it is set by the last member, because the etcds need the log.
            Command::SetAttributes(set, Some(announcement)) => {
                let (id, new) = (set.member_id, Generation::EtcdRules);
                announcement.generation >= new as u64
                    && membership.has_run(id)
                    && !new.is_known_to(membership, id)
                    && (membership.has_announced(id) || new.unknown_to_running(membership).count() == 1)
            }
            Command::Put(_)
            | Command::Range(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compact(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::SetAttributes(_, None)
            | Command::SetVersion(_)
            | Command::SetDowngrade(_)
            | Command::ChangeAuth(_)
            | Command::LogIn(_) => false,
        }
    }

    /// Moves the fence to the entry at `index`. Returns whether there was none before.
    pub(super) fn set(&mut self, store: &mut Store, index: u64) -> bool {
        store.bucket_put(Bucket::Cluster, KEY, &index.to_be_bytes());
        std::mem::replace(&mut self.index, index) == 0
    }

    /// The index up to which the log must not be sent to other members, because of the fence or of a downgrade.
    pub(super) fn obsolete_log(&self, membership: &Membership, applied: u64) -> Option<u64> {
        let index = if membership.has_etcd() {
            self.index
        } else if membership.may_have_etcd() {
            // A member that has never run has at most the entries that bootstrap the cluster, one for each member.
            self.index.min(1 + (membership.members().count() + membership.removed().count()) as u64)
        } else {
            0
        };
        // Only a snapshot from after the obsolete entries is sent.
        Some(index.min(applied.saturating_sub(1))).filter(|index| *index > 0).max(membership.obsolete_log())
    }
}
