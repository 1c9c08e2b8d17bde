//! The zstd dictionaries of a store. They are in a table of redb, and each stays there while a value needs it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use redb::{ReadTransaction, ReadableTable, TableDefinition, TableError, WriteTransaction};
use zstd::zstd_safe::DDict;

use crate::mvcc::backend::Trouble;

/// In place of a dictionary's number: the row is not compressed.
pub(in crate::mvcc) const UNCOMPRESSED: u32 = 0;
/// In place of a dictionary's number: the row is compressed without one.
pub(in crate::mvcc) const NO_DICTIONARY: u32 = 1;

const TABLE: TableDefinition<'static, u32, &'static [u8]> = TableDefinition::new("lockstepDictionaries");

pub(in crate::mvcc) struct Dictionary {
    pub bytes: Vec<u8>,
    pub(super) prepared: DDict<'static>,
}

/// Dictionaries by their numbers. A reader keeps those of its commit.
pub(in crate::mvcc) type Known = Arc<BTreeMap<u32, Arc<Dictionary>>>;

#[derive(Default)]
pub(super) struct Dictionaries {
    pub known: Known,
    /// How many values need each.
    uses: BTreeMap<u32, u64>,
    /// Those that the table has.
    recorded: BTreeSet<u32>,
    highest: u32,
}

impl Dictionaries {
    pub(super) fn read(txn: &ReadTransaction) -> Result<Dictionaries, Trouble> {
        let mut all = Dictionaries::default();
        let table = match txn.open_table(TABLE) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(all),
            table => table?,
        };
        for entry in table.iter()? {
            let (number, bytes) = entry?;
            all.insert(number.value(), bytes.value()).ok_or(Trouble::Shape("a dictionary is invalid"))?;
        }
        all.committed();
        Ok(all)
    }

    /// Returns the number of a dictionary, which is added if it is new. `None` if the bytes are no dictionary.
    pub(super) fn add(&mut self, bytes: &[u8]) -> Option<u32> {
        let equal = self.known.iter().find(|(_, known)| known.bytes == bytes).map(|(number, _)| *number);
        equal.or_else(|| self.insert(self.highest.max(NO_DICTIONARY).checked_add(1)?, bytes))
    }

    /// Counts a value. Returns `false` if its dictionary is missing.
    pub(super) fn acquire(&mut self, number: u32) -> bool {
        self.uses.get_mut(&number).map(|uses| *uses += 1).is_some() || number <= NO_DICTIONARY
    }

    pub(super) fn release(&mut self, number: u32) {
        self.uses.entry(number).and_modify(|uses| *uses -= 1);
    }

    pub(super) fn drop_unused(&mut self, is_kept: impl Fn(u32) -> bool) {
        for (number, _) in self.uses.extract_if(.., |number, uses| *uses == 0 && !is_kept(*number)) {
            Arc::make_mut(&mut self.known).remove(&number);
        }
    }

    /// Writes what has changed since [`Dictionaries::committed`].
    pub(super) fn record(&self, txn: &WriteTransaction) -> Result<(), redb::Error> {
        for number in self.recorded.iter().filter(|number| !self.known.contains_key(number)) {
            txn.open_table(TABLE)?.remove(number)?;
        }
        for (number, new) in self.known.iter().filter(|(number, _)| !self.recorded.contains(number)) {
            txn.open_table(TABLE)?.insert(number, &*new.bytes)?;
        }
        Ok(())
    }

    pub(super) fn committed(&mut self) {
        self.recorded = self.known.keys().copied().collect();
    }

    fn insert(&mut self, number: u32, bytes: &[u8]) -> Option<u32> {
        let dictionary = Dictionary { prepared: DDict::try_create(bytes)?, bytes: bytes.to_vec() };
        Arc::make_mut(&mut self.known).insert(number, Arc::new(dictionary));
        self.uses.insert(number, 0);
        self.highest = number;
        Some(number)
    }
}
