//! A naive MVCC store that keeps every row. It is slow and simple. Tests compare the real store with this one.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockstep_core::mvcc::read::{Error, RangeOptions, RangeResult, Revision};
use lockstep_core::mvcc::row_key;
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;

#[derive(Clone, Debug)]
pub struct Model {
    pub rev: i64,
    pub compact_rev: i64,
    /// A row with version 0 is a tombstone. As in the real store, a tombstone has only a key.
    rows: BTreeMap<Revision, KeyValue>,
    /// The revisions of each key's rows, in ascending order.
    revisions: BTreeMap<Bytes, Vec<Revision>>,
    pub lease_bucket: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// One operation of a transaction.
#[derive(Clone, Debug)]
pub enum Step {
    Put { key: Vec<u8>, value: Vec<u8>, lease: i64 },
    Delete { key: Vec<u8>, end: Vec<u8> },
}

impl Default for Model {
    fn default() -> Model {
        Model {
            rev: 1,
            compact_rev: -1,
            rows: BTreeMap::new(),
            revisions: BTreeMap::new(),
            lease_bucket: BTreeMap::new(),
        }
    }
}

pub fn in_range(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}

impl Model {
    pub fn txn(&mut self, steps: &[Step]) {
        let main = self.rev + 1;
        let mut sub = 0;
        let mut add = |model: &mut Model, kv: KeyValue| {
            model.revisions.entry(kv.key.clone()).or_default().push(Revision { main, sub });
            model.rows.insert(Revision { main, sub }, kv);
            sub += 1;
        };
        for step in steps {
            match step {
                Step::Put { key, value, lease } => {
                    let before = self.revisions.get(&key[..]).and_then(|all| self.newest(all, main));
                    let (created, version) = before.map_or((main, 0), |(_, kv)| (kv.create_revision, kv.version));
                    let (key, value) = (key.clone().into(), value.clone().into());
                    let version = version + 1;
                    let kv =
                        KeyValue { key, value, create_revision: created, mod_revision: main, version, lease: *lease };
                    add(self, kv);
                }
                Step::Delete { key, end } => {
                    for found in self.live(main).into_keys().filter(|k| in_range(k, key, end)) {
                        add(self, KeyValue { key: found.into(), ..KeyValue::default() });
                    }
                }
            }
        }
        if sub > 0 {
            self.rev = main;
        }
    }

    pub fn compact(&mut self, rev: i64) -> Result<(), Error> {
        if rev <= self.compact_rev {
            return Err(Error::Compacted);
        }
        if rev > self.rev {
            return Err(Error::FutureRev);
        }
        self.compact_rev = rev;
        Ok(())
    }

    pub fn range(&self, key: &[u8], end: &[u8], options: RangeOptions) -> Result<RangeResult, Error> {
        let at = if options.rev <= 0 { self.rev } else { options.rev };
        if at > self.rev {
            return Err(Error::FutureRev);
        }
        if at < self.compact_rev {
            return Err(Error::Compacted);
        }
        let mut kvs: Vec<KeyValue> =
            self.live(at).into_iter().filter(|(k, _)| in_range(k, key, end)).map(|(_, (_, kv))| kv).collect();
        let count = kvs.len() as i64;
        if options.count_only {
            kvs.clear();
        }
        if options.limit > 0 {
            kvs.truncate(options.limit);
        }
        if options.keys_only {
            kvs.iter_mut().for_each(|kv| {
                kv.value.clear();
                kv.lease = 0;
            });
        }
        Ok(RangeResult { kvs, count, rev: self.rev })
    }

    /// The rows from the revision `from` on, inclusive. The model keeps all rows, so this leaves out the rows that
    /// a compaction at `compact_rev` removes from the real store.
    pub fn rows(&self, from: Revision) -> Vec<(Revision, KeyValue)> {
        let mut newest = BTreeMap::new();
        for (revision, kv) in self.rows.iter().filter(|(r, _)| r.main <= self.compact_rev) {
            newest.insert(&kv.key, *revision);
        }
        // Of the rows up to the compacted revision, a compaction keeps the newest row of each key. If this row is a
        // tombstone, it is kept only if it is at exactly the compacted revision.
        let keeps = |revision: &Revision, kv: &KeyValue| {
            let stays = newest.get(&kv.key) == Some(revision) && (kv.version > 0 || revision.main == self.compact_rev);
            revision.main > self.compact_rev || stays
        };
        self.rows.range(from..).filter(|(r, kv)| keeps(r, kv)).map(|(r, kv)| (*r, kv.clone())).collect()
    }

    /// The keys that have a lease, with their lease ids.
    pub fn attachments(&self) -> Vec<(Vec<u8>, i64)> {
        let live = self.live(self.rev).into_iter();
        live.filter(|(_, (_, kv))| kv.lease != 0).map(|(k, (_, kv))| (k, kv.lease)).collect()
    }

    pub fn hash_kv(&self, at: i64) -> u32 {
        let newest: Vec<Revision> = self.live(at).into_values().map(|(r, _)| r).collect();
        let survivors: Vec<Revision> = self.live(self.compact_rev).into_values().map(|(r, _)| r).collect();
        self.hash_with(at, &if newest.is_empty() { survivors } else { newest })
    }

    #[allow(dead_code, reason = "not each suite with this model compares it")]
    pub fn running_hash(&self, at: i64) -> u32 {
        self.hash_with(at, &Vec::from_iter(self.live(self.compact_rev).into_values().map(|(r, _)| r)))
    }

    /// `kept` are the rows up to the compaction that count.
    fn hash_with(&self, at: i64, kept: &[Revision]) -> u32 {
        let mut bytes = b"key".to_vec();
        for (revision, kv) in self.rows.iter().filter(|(r, _)| r.main <= at) {
            if revision.main > self.compact_rev || kept.contains(revision) {
                bytes.extend(row_key(*revision));
                bytes.extend((kv.version == 0).then_some(b't'));
                bytes.extend(kv.encode_to_vec());
            }
        }
        crc32c::crc32c(&bytes)
    }

    fn live(&self, at: i64) -> BTreeMap<Vec<u8>, (Revision, KeyValue)> {
        self.revisions.iter().filter_map(|(key, all)| Some((key.to_vec(), self.newest(all, at)?))).collect()
    }

    /// The last of these rows up to the revision `at`, unless it is a tombstone.
    fn newest(&self, revisions: &[Revision], at: i64) -> Option<(Revision, KeyValue)> {
        let revision = revisions.iter().rfind(|revision| revision.main <= at)?;
        Some((*revision, self.rows[revision].clone())).filter(|(_, kv)| kv.version > 0)
    }
}
