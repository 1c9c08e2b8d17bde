//! Makes the destination equal to the source, as far as that destroys no writes of others.
//!
//! The first comparison overwrites whatever differs, and so does each change at the source. Apart from those, a later
//! comparison changes and deletes only the mirror's own keys, since clients may have moved to the destination. The
//! mirror *holds*, and copies nothing more, if a restore would take the rest of such clients' data with it.

use std::collections::BTreeSet;

use lockstep_proto::etcdserverpb::RangeRequest;
use prost::Message;
use tokio::time::sleep;

use super::compare::{Kept, Reader, walk};
use super::side::History;
use super::{Mirror, PRINT_INTERVAL};
use crate::client::block_on;
use crate::commands::difference::WRITE_BYTES;
use crate::commands::snapshot::failed;
use crate::commands::undo::shown;
use crate::{Failure, say_error};

/// If the copy has over this many times the source's keys, deleting needs evidence that the source has deleted them.
const SUSPECT_RATIO: u64 = 10;

impl Mirror {
    /// If possible, the source is read at the revision that has been mirrored, so that the watch delivers all later
    /// changes in their order.
    pub(super) fn converge(&mut self) -> Result<(), Failure> {
        self.progress.resume_at(0);
        self.probe_destination()?;
        self.destination.refresh()?;
        let (is_first, copied) = (self.next == 0, self.source.witnessed().min(self.next - 1));
        let histories = [&self.source, &self.destination].map(|side| {
            side.witness.take();
            side.history.replace(History::Intact)
        });
        let contested = if is_first { None } else { self.examine(histories)? };
        let is_anew = is_first || histories.contains(&History::Restored);
        let ledger = || self.destination.ledger.borrow();
        // Otherwise another client may have deleted the key.
        let adds_all = is_anew || ledger().is_alone(self.destination.revision());
        let mirrored = RangeRequest { revision: self.next - 1, count_only: true, ..self.source.all() };
        let is_readable = self.next > 1 && !self.is_next_compacted && self.source.range(mirrored).is_ok();
        if !is_first && !is_readable && self.destination.is_blind.get() {
            return Err(failed(
                "the mirror may have missed deletions, and cannot find their keys: let --dest-user read the copy, and \
                 start the mirror with --prune",
            ));
        }
        let revision = if is_readable { self.next - 1 } else { self.source.header()?.revision };
        self.source.reached.set(revision);
        let (source, copy) =
            (Reader::new(&self.source, revision), Reader::of_copy(&self.destination, self.plan.prunes));
        let (mut batch, mut batch_bytes, mut pruned) = (Vec::new(), 0, 0u64);
        // Another client may write a key between its comparison and the flush.
        let mut spared = Vec::new();
        let (mut surplus, mut foreign) = (Kept::default(), Kept::default());
        // A source that the mirror has followed without a doubt cannot have lost its data.
        let is_trusted = !is_first && histories[0] == History::Intact;
        let mut is_wiped = self.was_wiped.then_some(true);
        walk(&source, &copy, |(name, wanted, found)| {
            let change = self.destination.change(&name, wanted.as_ref().map(|kv| &kv.value));
            let is_new = wanted.as_ref().is_some_and(|kv| kv.mod_revision > copied);
            match (&wanted, &found) {
                // A lease at the destination would delete the key there.
                (Some(wanted), Some(found)) if wanted.value == found.value && found.lease == 0 => {
                    self.destination.ledger.borrow_mut().adopt(found);
                    // etcdctl's count begins with the number of all keys.
                    self.progress.count(usize::from(is_first));
                    return Ok(());
                }
                (None, Some(found)) => {
                    let is_own = self.plan.prunes || !is_first && ledger().is_copy(found);
                    if is_own && !self.was_wiped && (is_wiped.is_none() || source.total.get() == 0) {
                        let keys = copy.total.get().saturating_sub(ledger().strangers());
                        is_wiped = Some(!is_trusted && self.seems_wiped(&source, keys, revision, is_anew)?);
                    }
                    if !is_own || is_wiped == Some(true) || !self.source.is_intact() {
                        if is_first && !self.plan.prunes {
                            self.destination.ledger.borrow_mut().add_stranger(found);
                        }
                        surplus.add(&change);
                        return Ok(());
                    }
                }
                _ => {}
            }
            let is_of_others =
                found.as_ref().map_or(!adds_all, |kv| ledger().is_foreign(kv) || ledger().is_stranger(kv));
            if is_of_others && !is_new {
                foreign.add(&change);
                return Ok(());
            }
            if let Some(key) = contested.as_ref().filter(|_| !is_new) {
                self.hold(&format!(
                    "the source may have been restored, and another client has written {key} at the destination"
                ));
            }
            if batch.len() == self.plan.ops_max || batch_bytes + change.encoded_len() > WRITE_BYTES {
                self.flush_sparing(&mut batch, &mut spared, &mut foreign)?;
                batch_bytes = 0;
            }
            pruned += u64::from(wanted.is_none());
            batch_bytes += change.encoded_len();
            spared.extend((!is_new).then(|| change.key.clone()));
            batch.push(change);
            Ok(())
        })?;
        self.flush_sparing(&mut batch, &mut spared, &mut foreign)?;
        self.was_wiped = is_wiped == Some(true);
        if self.plan.prunes || pruned > 0 {
            say_error(&format!("keys pruned at the destination: {pruned}"));
        }
        if self.source.is_intact() {
            let advice = match self.was_wiped {
                true => "The source may have lost its data, so this run does not prune; `del` deletes them",
                false => "They stay; --prune deletes them",
            };
            surplus.warn("only the destination has", advice);
        }
        foreign.warn(
            "others may have changed at the destination",
            "They stay. If clients have moved there, stop the mirror; a new start without --rev overwrites them",
        );
        self.next = revision + 1;
        Ok(())
    }

    /// For `--rev`, which begins without writing: finds the witness, and the copies that an earlier mirror has made.
    pub(super) fn resume(&self) -> Result<(), Failure> {
        walk(&Reader::new(&self.source, 0), &Reader::of_copy(&self.destination, false), |(_, wanted, found)| {
            let mut ledger = self.destination.ledger.borrow_mut();
            match (wanted, found) {
                (Some(wanted), Some(found)) if wanted.value == found.value => ledger.adopt(&found),
                (_, found) => found.iter().for_each(|found| ledger.add_stranger(found)),
            }
            Ok(())
        })
    }

    /// Reads the copy, and corrects the ledger by it. Returns whether the copy has keys of other clients.
    pub(super) fn audit(&self, was_restored: bool) -> Result<bool, Failure> {
        let (ledger, revision, mut foreign) = (&self.destination.ledger, self.destination.revision(), BTreeSet::new());
        Reader::of_copy(&self.destination, false)
            .each(|kv| foreign.extend(ledger.borrow().is_foreign(kv).then_some(kv.mod_revision)))?;
        ledger.borrow_mut().audit(revision, &foreign, was_restored);
        Ok(!foreign.is_empty())
    }

    /// Holds if a restore has happened, and clients may have moved to the destination. If the source is only in doubt,
    /// returns a key that shows such a move.
    fn examine(&self, [source, destination]: [History; 2]) -> Result<Option<String>, Failure> {
        let has_foreign = self.audit(destination == History::Restored)?;
        let is_alone = self.destination.ledger.borrow().is_alone(self.destination.revision());
        if source == History::Restored && !is_alone {
            self.hold("the source was restored, and others may have written at the destination");
        }
        if destination == History::Restored && self.destination.is_blind.get() && !is_alone {
            self.hold("the destination was restored, and others may have written there");
        }
        if !has_foreign || source == History::Intact && destination != History::Restored {
            return Ok(None);
        }
        let mut contested = None;
        walk(&Reader::new(&self.source, 0), &Reader::of_copy(&self.destination, true), |(_, wanted, found)| {
            if let (Some(wanted), Some(found)) = (wanted, found)
                && wanted.value != found.value
                && self.destination.ledger.borrow().is_foreign(&found)
            {
                contested.get_or_insert_with(|| shown(&found.key));
            }
            Ok(())
        })?;
        // The witness must be of the state that is copied.
        self.source.witness.take();
        if let Some(key) = contested.as_ref().filter(|_| destination == History::Restored) {
            self.hold(&format!("the destination was restored, and another client has written {key} there"));
        }
        Ok(contested)
    }

    /// Copies nothing more. After an exit, a supervisor would start the mirror again, which overwrites everything.
    fn hold(&self, why: &str) -> ! {
        loop {
            say_error(&format!(
                "Warning: {why}, so nothing is copied. If clients have moved there, stop the mirror. Otherwise start \
                 it again without --rev, which overwrites their keys."
            ));
            block_on(async { sleep(PRINT_INTERVAL).await });
        }
    }

    /// Whether the source is empty, or lacks nearly all of the copy's keys without a sign that it has deleted them.
    fn seems_wiped(&self, source: &Reader<'_>, copy_keys: u64, revision: i64, is_anew: bool) -> Result<bool, Failure> {
        let keys = source.total.get();
        if keys == 0 || keys * SUSPECT_RATIO >= copy_keys {
            return Ok(keys == 0);
        }
        // One revision can delete them all. Then an earlier one has them, unless it is compacted.
        let had_them = (0..revision.max(1).ilog2() + 1).any(|step| {
            let earlier = RangeRequest { revision: revision - (1 << step), count_only: true, ..self.source.all() };
            self.source.range(earlier).is_ok_and(|answer| answer.count as u64 * 2 >= copy_keys)
        });
        // Heartbeats outside the prefix would pass for the revisions of lost keys.
        if had_them || is_anew && !self.source.prefix.is_empty() {
            return Ok(!had_them);
        }
        // The lost keys took a revision each, or at most those that were mirrored. Heartbeats do not count.
        let needed = ((copy_keys - keys) as i64).min(if is_anew { i64::MAX } else { self.next - 1 });
        Ok(revision - Reader::new(&self.source, revision).count_updates()? < needed)
    }
}
