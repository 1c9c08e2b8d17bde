//! The plan of `undo`: which keys it changes, in which order, and which it leaves alone.
//!
//! A change is known by its position. Its key and values are in a temporary file once they outgrow a buffer.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::Bytes;
use prost::Message;
use tempfile::SpooledTempFile;

use super::states::Change;
use crate::Failure;
use crate::client::Client;
use crate::commands::difference::WRITE_BYTES;
use crate::commands::snapshot::failed;

pub(super) const CHANGED: &str = "changed after the plan was made";
pub(super) const LEASE_ENDED: &str = "its lease has ended";
const OF_A_LOCK: &str = "it is named after its live lease, like the key of a lock; --include-locks undoes it";
const BUFFER_BYTES: usize = 32 << 20;
/// Half of etcd's default limit.
const BATCH_KEYS: usize = 64;

pub(super) struct Plan<'a> {
    client: &'a Client,
    planned_at: i64,
    includes_locks: bool,
    /// Whether each lease exists.
    leases: BTreeMap<i64, bool>,
    file: RefCell<SpooledTempFile>,
    entries: Vec<PlanEntry>,
    /// Changes that are made, but leave something broken.
    pub faults: Vec<(usize, String)>,
}

struct PlanEntry {
    /// Where its change ends in the file.
    end: u64,
    order: WriteOrder,
    fate: Fate,
    /// Whether it does no harm if the change is not made.
    is_replaceable: bool,
}

/// What becomes of a change.
#[derive(PartialEq, Eq)]
pub(super) enum Fate {
    Written,
    /// The key was meant to go with its lease, and would now stay for ever.
    LeaseEnded,
    /// Deleting the key of a lock or election admits a second holder, and nobody releases one that returns.
    Lock,
    /// A rule for Kubernetes is against it.
    Left(Box<str>),
    /// It was to be written, but was not, or is gone again.
    Failed(Box<str>),
    /// Nobody has asked for it.
    Unrelated,
}

/// Changes are written in this order.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriteOrder {
    pub stage: u8,
    /// When the key was created, or its topmost owner.
    create_revision: i64,
    /// The number of owners above it.
    pub depth: u8,
}

impl WriteOrder {
    pub(super) const CONTAINERS: u8 = 0;
    pub(super) const PLAIN_OBJECTS: u8 = 1;
    pub(super) const OTHERS: u8 = 2;
    const DELETIONS: u8 = 3;
}

impl Fate {
    /// Why the key is left alone.
    pub(super) fn reason(&self) -> Option<&str> {
        match self {
            Fate::Written | Fate::Unrelated => None,
            Fate::LeaseEnded => Some(LEASE_ENDED),
            Fate::Lock => Some(OF_A_LOCK),
            Fate::Left(why) | Fate::Failed(why) => Some(why),
        }
    }
}

impl Plan<'_> {
    pub(super) fn new(client: &Client, planned_at: i64, includes_locks: bool) -> Plan<'_> {
        let (leases, file) = (BTreeMap::from([(0, true)]), RefCell::new(SpooledTempFile::new(BUFFER_BYTES)));
        Plan { client, planned_at, includes_locks, leases, file, entries: Vec::new(), faults: Vec::new() }
    }

    /// Returns the position of the change.
    pub(super) fn add(&mut self, change: &Change) -> Result<usize, Failure> {
        let position = self.add_unrelated(change)?;
        self.entries[position].fate = self.first_fate(change)?;
        Ok(position)
    }

    /// Keeps a change that may turn out to [belong](Plan::relate) to the plan.
    pub(super) fn add_unrelated(&mut self, change: &Change) -> Result<usize, Failure> {
        let (start, encoded) = (self.start(self.entries.len()), change.encode_to_vec());
        let file = self.file.get_mut();
        file.seek(SeekFrom::Start(start)).and_then(|_| file.write_all(&encoded)).map_err(file_error)?;
        let (stage, create_revision) =
            change.old.as_ref().map_or((WriteOrder::DELETIONS, 0), |old| (WriteOrder::OTHERS, old.create_revision));
        let (end, order) = (start + encoded.len() as u64, WriteOrder { stage, create_revision, depth: 0 });
        self.entries.push(PlanEntry { end, order, fate: Fate::Unrelated, is_replaceable: false });
        Ok(self.entries.len() - 1)
    }

    pub(super) fn relate(&mut self, position: usize) -> Result<Change, Failure> {
        let change = self.change(position)?;
        self.entries[position].fate = self.first_fate(&change)?;
        Ok(change)
    }

    pub(super) fn leave(&mut self, position: usize, why: String, is_harmless: bool) {
        self.entries[position].fate = Fate::Left(why.into());
        self.set_replaceable(position, is_harmless);
    }

    pub(super) fn fail(&mut self, position: usize, why: String) {
        self.entries[position].fate = Fate::Failed(why.into());
    }

    pub(super) fn set_replaceable(&mut self, position: usize, is_replaceable: bool) {
        self.entries[position].is_replaceable |= is_replaceable;
    }

    pub(super) fn order(&mut self, position: usize) -> &mut WriteOrder {
        &mut self.entries[position].order
    }

    pub(super) fn fate(&self, position: usize) -> &Fate {
        &self.entries[position].fate
    }

    pub(super) fn writes(&self, position: usize) -> bool {
        *self.fate(position) == Fate::Written
    }

    /// The positions of the changes with such a fate.
    pub(super) fn with(&self, has: impl Fn(&Fate) -> bool) -> Vec<usize> {
        (0..self.entries.len()).filter(|position| has(self.fate(*position))).collect()
    }

    /// The positions of the changes to make, in the order in which they are written.
    pub(super) fn written(&self) -> Vec<usize> {
        let mut positions = self.with(|fate| *fate == Fate::Written);
        positions.sort_by_key(|position| self.entries[*position].order);
        positions
    }

    /// How many changes keep the undo from being a success.
    pub(super) fn shortfall(&self) -> usize {
        let is_missed = |it: &&PlanEntry| matches!(it.fate, Fate::Left(_) | Fate::Failed(_)) && !it.is_replaceable;
        self.entries.iter().filter(is_missed).count()
    }

    pub(super) fn change(&self, position: usize) -> Result<Change, Failure> {
        let (start, mut file) = (self.start(position), self.file.borrow_mut());
        let mut encoded = vec![0; (self.entries[position].end - start) as usize];
        file.seek(SeekFrom::Start(start)).and_then(|_| file.read_exact(&mut encoded)).map_err(file_error)?;
        Change::decode(Bytes::from(encoded)).map_err(|why| file_error(why.into()))
    }

    /// Takes as many changes from the front of `positions` as fit into one request. If it can, it keeps an owner and
    /// its dependents together.
    pub(super) fn next_batch(&self, positions: &mut &[usize]) -> Result<Vec<(usize, Change)>, Failure> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for position in positions.iter().copied().take(BATCH_KEYS) {
            let change = self.change(position)?;
            bytes += 2 * change.key.len() + change.old.as_ref().map_or(0, |old| old.value.len());
            if bytes > WRITE_BYTES && !batch.is_empty() {
                break;
            }
            batch.push((position, change));
        }
        let has_no_owner = |at: &usize| positions.get(*at).is_none_or(|next| self.entries[*next].order.depth == 0);
        batch.truncate((1..=batch.len()).rfind(has_no_owner).unwrap_or(batch.len()));
        *positions = &positions[batch.len()..];
        Ok(batch)
    }

    fn start(&self, position: usize) -> u64 {
        position.checked_sub(1).map_or(0, |before| self.entries[before].end)
    }

    fn first_fate(&mut self, change: &Change) -> Result<Fate, Failure> {
        if change.mod_revision > self.planned_at {
            return Ok(Fate::Failed(CHANGED.into()));
        }
        let lease = change.old.as_ref().map_or(0, |old| old.lease);
        if let Entry::Vacant(unknown) = self.leases.entry(lease) {
            unknown.insert(self.client.lease_time_to_live(lease, false).map_err(failed)?.ttl >= 0);
        }
        Ok(match self.leases[&lease] {
            false => Fate::LeaseEnded,
            true if !self.includes_locks && is_lock(change) => Fate::Lock,
            true => Fate::Written,
        })
    }
}

/// The leases that a key had then, and has now.
pub(super) fn leases(change: &Change) -> impl Iterator<Item = i64> {
    change.old.iter().map(|old| old.lease).chain([change.lease]).filter(|lease| *lease != 0)
}

/// Locks and elections name each key after its lease. Clients differ in how they write the ID.
fn is_lock(change: &Change) -> bool {
    let names = |id: i64| [format!("/{id:x}"), format!("/-{:x}", id.wrapping_neg()), format!("/{id}")];
    leases(change).flat_map(names).any(|name| change.key.ends_with(name.as_bytes()))
}

fn file_error(why: io::Error) -> Failure {
    let folder = std::env::temp_dir();
    failed(format!("the plan cannot be kept in {}: {why}. Set TMPDIR to a folder with enough space", folder.display()))
}
