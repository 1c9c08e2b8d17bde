//! The surroundings of an archiver: a bucket that fails, the history of a cluster, and a member's log.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::archive::catalog::Plan;
use lockstep_core::member::archive::format::Snapshot;
use lockstep_core::member::archive::replay::{self, Base, Machine};
use lockstep_core::member::archive::{Log, LogError};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::bucket::{Bucket, Error, Listed, Object};
use lockstep_proto::raftpb::Entry;
use lockstep_sim::bucket::MemBucket;
use lockstep_sim::random::Random;

use crate::search::reached;

pub struct FaultyBucket {
    pub objects: MemBucket,
    pub corrupt: RefCell<BTreeSet<String>>,
    /// How many writes fail. Reads fail a tenth as often.
    pub permille: Cell<u64>,
    pub was_listed: Cell<bool>,
    /// The name, header and body of requests that have failed, but are still on their way.
    late: RefCell<Vec<(String, Bytes, Bytes)>>,
    random: RefCell<Random>,
}

/// A committed entry. A history has each at its index.
pub struct Committed {
    pub entry: Entry,
    pub view: Arc<View>,
    /// By the monotonic clock.
    pub at_ms: u64,
}

/// A member's applied entries from `first` on, and then one that will never be committed.
pub struct MemberLog<'a> {
    pub applied: &'a [Committed],
    pub first: u64,
}

/// The log of a busy member, which releases all these entries in the time that a listing of the bucket takes.
pub struct ShortLog<'a>(pub MemberLog<'a>, pub &'a FaultyBucket);

/// Takes only the entries of the history, in their order.
struct Restored<'a> {
    history: &'a [Committed],
    index: u64,
}

/// Returns the index that the restore has reached.
pub fn restore(bucket: &dyn Bucket, plan: &Plan, snapshot: Snapshot, history: &[Committed]) -> Result<u64, Error> {
    let (base, index, mut file) = (Base::open(bucket, plan.timeline, snapshot)?, snapshot.moment.index, Vec::new());
    for part in base.parts(bucket) {
        file.extend_from_slice(&part?.1.expect("clear text"));
    }
    assert!(file == snapshot_file(index) && base.bytes == file.len() as u64, "{snapshot:?} has other contents");
    let mut restored = Restored { history, index };
    assert_eq!(restored.revision(), snapshot.moment.revision);
    replay::apply(bucket, plan, base, &mut restored, &mut |_| {})?;
    Ok(restored.index)
}

/// The archive does not look into a snapshot file, so a short text stands for it.
fn snapshot_file(index: u64) -> Vec<u8> {
    format!("the store after entry {index:08}").repeat(5 * (1 + index as usize % 4)).into()
}

impl FaultyBucket {
    pub fn new(random: Random) -> FaultyBucket {
        let (objects, corrupt, permille, was_listed, late) = Default::default();
        FaultyBucket { objects, corrupt, permille, was_listed, late, random: random.into() }
    }

    pub fn deliver_late(&self) {
        for (name, header, body) in self.late.take() {
            if self.objects.create(&name, &header, &body).is_ok() {
                note!("  late: {name}");
            }
        }
    }

    fn fault(&self, divisor: u64) -> Result<(), Error> {
        let fails = self.permille.get() > 0 && self.random.borrow_mut().permille(self.permille.get() / divisor);
        if fails { Err(Error::Failed("timeout".to_owned())) } else { Ok(()) }
    }
}

impl Bucket for FaultyBucket {
    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error> {
        self.was_listed.set(true);
        self.fault(10).and_then(|()| self.objects.list(folder, after, limit))
    }

    fn header(&self, name: &str) -> Result<Bytes, Error> {
        Ok(self.get(name)?.header)
    }

    fn get(&self, name: &str) -> Result<Object, Error> {
        self.fault(10)?;
        if self.corrupt.borrow().contains(name) {
            return Err(Error::damaged(name, "its checksum is wrong"));
        }
        self.objects.get(name)
    }

    fn create(&self, name: &str, header: &[u8], body: &[u8]) -> Result<(), Error> {
        let Err(error) = self.fault(1) else { return self.objects.create(name, header, body) };
        match self.random.borrow_mut().below(4) {
            0 if self.objects.create(name, header, body).is_ok() => reached("answer lost"),
            1 => self.late.borrow_mut().push((name.to_owned(), header.to_vec().into(), body.to_vec().into())),
            // A store says so while an earlier try is under way, even if that will fail.
            2 => return Err(Error::Exists(name.to_owned())),
            _ => {}
        }
        Err(error)
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        let (result, mut names) = (self.fault(1), names.to_vec());
        names.retain(|_| result.is_ok() || self.random.borrow_mut().permille(500));
        self.corrupt.borrow_mut().retain(|name| !names.contains(name));
        self.objects.delete(&names).and(result)
    }
}

impl Log for MemberLog<'_> {
    fn last_index(&self) -> u64 {
        self.applied.len() as u64
    }

    fn first_index(&self) -> u64 {
        self.first
    }

    fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        assert!(high <= self.last_index() + 1, "a read after the end of the log");
        if low < self.first {
            return Err(LogError::Released);
        }
        let entries = (low..high).map(|index| match self.applied.get(index as usize) {
            Some(committed) => committed.entry.clone(),
            None => Entry { index: Some(index), ..self.applied[index as usize - 1].entry.clone() },
        });
        let mut bytes = 0;
        let fitting = entries.take_while(|entry| {
            bytes += entry.data().len() as u64;
            bytes <= max_bytes || entry.index() == low
        });
        Ok(fitting.collect())
    }

    fn export(&self, view: &Arc<View>, out: &mut dyn Write) -> Result<(), String> {
        out.write_all(&snapshot_file(view.applied_index())).map_err(|error| error.to_string())
    }
}

impl Log for ShortLog<'_> {
    fn last_index(&self) -> u64 {
        self.0.last_index()
    }

    fn first_index(&self) -> u64 {
        if self.1.was_listed.get() { self.last_index() + 1 } else { self.0.first }
    }

    fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        MemberLog { first: self.first_index(), ..self.0 }.read(low, high, max_bytes)
    }
}

impl Machine for Restored<'_> {
    type Error = Error;

    fn revision(&self) -> i64 {
        self.history[self.index as usize].view.rev()
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        for entry in entries {
            self.index += 1;
            assert_eq!(Some(&entry), self.history.get(self.index as usize).map(|committed| &committed.entry));
        }
        Ok(())
    }
}
