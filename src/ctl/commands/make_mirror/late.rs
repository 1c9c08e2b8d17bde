//! Corrects writes that arrive late.
//!
//! A txn without an answer is sent again, but the first one may still be in a stalled link or a frozen member. Its
//! compares protect the keys that the mirror has written since, but not those that it has deleted. So the mirror
//! remembers such txns, and looks for their values when a revision is not its own.

use lockstep_proto::mvccpb::KeyValue;

use super::Mirror;
use crate::{Failure, say_error};

impl Mirror {
    /// Call this after a read of the destination.
    pub(super) fn correct_late_writes(&self) -> Result<(), Failure> {
        let (source, destination) = (&self.source, &self.destination);
        for txn in destination.unanswered_after_others() {
            // A user who may only write cannot look. Other errors show in the next request.
            let Ok(found) = destination.read_all(&Vec::from_iter(txn.iter().map(|change| change.key.clone()))) else {
                continue;
            };
            let has_arrived = |(change, found): &(KeyValue, Option<KeyValue>)| {
                let ledger = destination.ledger.borrow();
                is_made(change, found.as_ref()) && found.as_ref().is_none_or(|kv| ledger.is_foreign(kv))
            };
            let arrived = Vec::from_iter(txn.into_iter().zip(found).filter(has_arrived).map(|(change, _)| change));
            let name = |change: &KeyValue| change.key.slice(destination.prefix.len()..);
            // The watch delivers the changes up to this state again, and ends with it.
            let wanted =
                source.read_all(&Vec::from_iter(arrived.iter().map(|it| source.change(&name(it), None).key)))?;
            let outdated = arrived.iter().zip(wanted).filter(|(change, wanted)| !is_made(change, wanted.as_ref()));
            let correct = |(change, wanted): (&KeyValue, Option<KeyValue>)| {
                destination.change(&name(change), wanted.as_ref().map(|kv| &kv.value))
            };
            let mut changes = Vec::from_iter(outdated.map(correct));
            if !changes.is_empty() && source.is_intact() {
                say_error(&format!(
                    "keys that a late write has outdated, and that are copied again: {}",
                    changes.len()
                ));
                self.flush(&mut changes)?;
            }
        }
        Ok(())
    }
}

/// Whether a key is in the state in which this change leaves it.
pub(super) fn is_made(change: &KeyValue, key: Option<&KeyValue>) -> bool {
    key.map(|kv| &kv.value) == (change.version > 0).then_some(&change.value)
}
