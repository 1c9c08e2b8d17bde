//! The store, with transfers, the repair of rows, and salvage. After a restart it equals a whole commit, and none
//! before the last successful one. Damage causes errors, and never a wrong answer.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockstep_core::Mutation;
use lockstep_core::bit_flip::Corrector;
use lockstep_core::mvcc::read::{Error, Write};
use lockstep_core::mvcc::transfer::{self, Failure, Receiver};
use lockstep_core::mvcc::{self, Backend, Batch, Bucket, CompactProgress, Options, View, salvage};
use lockstep_core::ports::disk::Disk;
use lockstep_sim::disk::MemDisk;
use lockstep_sim::random::Random;

use crate::faults::{self, Harm, noise};
use crate::mending::{is_damaged, mend};
use crate::mvcc_model::{Model, Step};
use crate::search::{self, Component, Operation, reached};
use crate::store_checks::{self as check, START, key, range_end};

const PATH: &str = "db";
/// Enough to correct a bit in a page of 8 KiB. Those of large values take too long.
const CORRECTED_BYTES: u64 = 1 << 30;

struct Store {
    disk: MemDisk,
    options: Options,
    store: mvcc::Store,
    backend: Backend,
    sealed: Option<Arc<Batch>>,
    packs: bool,
    /// Values begin with these bytes, so that a dictionary pays.
    common: Vec<u8>,
    /// Runs with few large values have more pages, and are faster.
    has_large_values: bool,
    model: Model,
    /// The model of each sealed batch, by its consistent index.
    batches: BTreeMap<u64, Model>,
    old_view: Option<(Arc<View>, Model)>,
    broken: Option<Transfer>,
}

struct Transfer {
    disk: MemDisk,
    receiver: Receiver,
    /// A restart has lost writes or a compaction that the receiver may have got.
    is_of_other_history: bool,
}

impl Component for Store {
    const NAME: &str = "store";
    const FIXED_SEEDS: u64 = 120;
    const REGRESSIONS: &[u64] = &[351_617_967, 736_406_336, 179_888_326_737, 235_778_164_660];
    const MOST_STEPS: u64 = 40;
    const OPERATIONS: &[Operation<Store>] = &[
        ("write", 12, Store::write),
        ("change leases", 2, Store::change_leases),
        ("compact", 4, Store::compact),
        ("continue the compaction", 2, Store::continue_compaction),
        ("seal", 2, |store, _| store.seal()),
        ("commit", 8, |store, _| store.commit().expect("a commit")),
        ("defragment", 3, |store, random| store.defragment(random.between(1, 8)).expect("a defragmentation")),
        ("allow packing", 1, |store, _| store.packs = true),
        ("read", 3, Store::read),
        ("fault", 3, Store::fault),
        ("restart", 1, Store::restart),
        ("transfer", 3, Store::transfer),
        ("damage and mend", 1, Store::mend),
        ("damage copies", 1, Store::damage),
    ];
    const DEEP_STATES: &[&str] = &[
        "store migrated to format 3",
        "dictionary trained",
        "blocks of values reused",
        "compaction resumed after a restart",
        "commit of the store failed",
        "defragmented",
        "defragmentation given up",
        "transfer of a store resumed",
        "value fetched",
        "page fetched",
        "mended store rewritten",
        "damaged store refused",
        "head salvaged",
        "hole salvaged",
    ];
    const MUTANTS: &[Mutation] = &[
        Mutation::ValuesNotFlushed,
        Mutation::DefragmentedIndexStale,
        Mutation::RevisionOfRowsAlone,
        Mutation::TombstoneCompacted,
        Mutation::LoneTombstoneCompacted,
        Mutation::CorruptPageAccepted,
        Mutation::CompactionNotResumed,
        Mutation::AppliedAgainAfterRestart,
        Mutation::ReceivedNameNotSynced,
        Mutation::ConsistentIndexApart,
        Mutation::MendedRowsNotWritten,
    ];

    fn new(random: &mut Random) -> Store {
        let (cache_bytes, copy_step_bytes) = (*random.pick(&[0, 0, 1 << 20]), *random.pick(&[2 << 10, 64 << 10]));
        let (disk, options) = (MemDisk::new(), Options { cache_bytes, copy_step_bytes, copy_headroom_bytes: 0 });
        note!("{options:?}");
        let (store, backend) = open(&disk, options);
        Store {
            disk,
            options,
            store,
            backend,
            sealed: None,
            packs: random.permille(700),
            common: noise(random, 2_000),
            has_large_values: random.permille(450),
            model: Model::default(),
            batches: BTreeMap::from([(0, Model::default())]),
            old_view: None,
            broken: None,
        }
    }

    fn finish(&mut self, random: &mut Random) {
        self.settle();
        let summary =
            |view: Arc<View>| (view.size_in_use_bytes(), view.size_bytes(), view.live_key_count(), view.hash());
        let before = summary(self.view());
        check::rows(&self.view().rows(START, usize::MAX).expect("all rows"), &check::rows_of(&self.model));
        self.disk.power_off();
        self.restart(random);
        assert_eq!(summary(self.view()), before);
    }
}

impl Store {
    fn write(&mut self, random: &mut Random) {
        for _ in 0..random.between(1, 12) {
            let steps = Vec::from_iter((0..*random.pick(&[1, 1, 2, 4])).map(|_| self.change(random)));
            self.model.txn(&steps);
            let mut txn = self.store.write();
            for step in steps {
                match step {
                    Step::Put { key, value, lease } => txn.put(key.into(), value.into(), lease),
                    Step::Delete { key, end } => txn.delete_range(&key, &end),
                };
            }
            if random.permille(50) {
                check::range(&txn, &self.model, random).expect("a range in a txn");
            }
        }
        note!("  up to revision {}", self.model.rev);
    }

    fn change(&self, random: &mut Random) -> Step {
        let (common, most_own) = match random.below(if self.has_large_values { 200 } else { 130 }) {
            0..25 => return Step::Delete { key: key(random), end: Vec::new() },
            25..30 => return Step::Delete { key: key(random), end: range_end(random) },
            30..130 => (0, 420),
            130..175 => (2_000, 250),
            175..199 => (0, 5_000),
            _ => (0, 80_000),
        };
        let own = random.below(most_own);
        let value = [&self.common[..common], &noise(random, own)].concat();
        Step::Put { key: key(random), value, lease: random.below(3) as i64 }
    }

    fn change_leases(&mut self, random: &mut Random) {
        for _ in 0..random.between(1, 20) {
            let (id, lease) = (random.below(30).to_be_bytes().to_vec(), noise(random, 300));
            if random.permille(300) {
                self.store.bucket_delete(Bucket::Lease, &id);
                self.model.lease_bucket.remove(&id);
            } else {
                self.store.bucket_put(Bucket::Lease, &id, &lease);
                self.model.lease_bucket.insert(id, lease);
            }
        }
    }

    fn compact(&mut self, random: &mut Random) {
        let any = random.between(self.model.compact_rev.max(1) as u64, self.model.rev as u64 + 1) as i64;
        let revision = *random.pick(&[any, any, self.model.rev]);
        note!("  at {revision}");
        let (before, view) = (self.model.hash_kv(revision), self.view());
        let compacted = self.store.compact(revision);
        assert_eq!(compacted, self.model.compact(revision));
        if let Some(pass) = self.store.pass_to_begin().filter(|pass| compacted.is_ok() && pass.revision == revision)
            && !view.has_two_hashes(revision)
        {
            assert_eq!(self.view().hash_before(&pass).expect("a hash").hash, before);
        }
        self.continue_compaction(random);
    }

    fn continue_compaction(&mut self, random: &mut Random) {
        (0..random.below(4)).for_each(|_| _ = self.store.compact_step(*random.pick(&[1, 5, 1_000])));
    }

    fn seal(&mut self) {
        if self.sealed.is_none() {
            let index = self.batches.len() as u64;
            self.batches.insert(index, self.model.clone());
            self.store.set_packing(self.packs);
            self.store.set_consistent_index(index, 2 * index);
            self.sealed = self.store.seal();
        }
    }

    fn commit(&mut self) -> Result<(), Error> {
        self.seal();
        let batch = self.sealed.take().expect("the index has moved");
        self.store.committed(self.backend.commit(&batch)?);
        assert_eq!(self.store.durable_index(), self.batches.len() as u64 - 1);
        Ok(())
    }

    fn commit_all(&mut self) {
        (0..=u8::from(self.sealed.is_some())).for_each(|_| self.commit().expect("a commit"));
    }

    /// Finishes all work, so that the file equals the model.
    fn settle(&mut self) {
        self.view();
        while self.store.compact_step(100) != CompactProgress::Idle {}
        self.commit_all();
        if self.backend.is_defragmenting() {
            self.defragment(u64::MAX).expect("a defragmentation");
        }
    }

    fn defragment(&mut self, steps: u64) -> Result<(), Error> {
        if !self.backend.is_defragmenting() {
            self.backend.defragment_begin()?;
        }
        if let Some(done) = (0..steps).find_map(|_| self.backend.defragment_step().transpose()) {
            self.store.reopened(done?);
            reached("defragmented");
        }
        Ok(())
    }

    fn view(&mut self) -> Arc<View> {
        self.store.publish(self.store.consistent_index())
    }

    fn read(&mut self, random: &mut Random) {
        let view = self.view();
        check::view(&view, &self.model, random).expect("a sound store");
        if let Some((view, model)) = self.old_view.take() {
            match check::view(&view, &model, random) {
                Err(Error::Compacted | Error::Overtaken) if model.compact_rev < self.model.compact_rev => {}
                checked => checked.expect("an old view"),
            }
        }
        self.old_view = random.permille(400).then(|| (view, self.model.clone()));
    }

    fn fault(&mut self, random: &mut Random) {
        let defragments = self.backend.is_defragmenting() || random.permille(300);
        faults::arm(&self.disk, if defragments { 60 } else { 16 }, random);
        let committed = if defragments && random.permille(500) { Ok(()) } else { self.commit() };
        let copied = if defragments && committed.is_ok() { self.defragment(u64::MAX) } else { Ok(()) };
        note!("  commit: {committed:?}, defragmentation: {copied:?}");
        assert!(committed.is_ok() || self.backend.has_failed());
        if self.backend.has_failed() || self.disk.crashed() {
            return self.restart(random);
        }
        faults::disarm(&self.disk);
        assert_eq!(self.disk.files(), [PATH]);
    }

    fn restart(&mut self, random: &mut Random) {
        // The old process keeps the old disk, so that its destructors have no effect.
        let (disk, known) = (self.disk.fork(), [self.store.durable_index(), self.store.consistent_index()]);
        if disk.crashed() || random.permille(600) {
            faults::cut_power(&disk, random);
        }
        faults::disarm(&disk);
        if random.permille(200) {
            disk.crash_after(random.below(8));
            let opened = mvcc::Store::open_lazily(Arc::new(disk.clone()), PATH, self.options);
            assert!(opened.is_ok_and(|(_store, mut backend)| backend.keep().is_ok()) || disk.crashed());
            faults::cut_power(&disk, random);
        }
        let (revision, compacted) = (self.model.rev, self.model.compact_rev);
        self.start_on(disk, &known, random);
        let has_lost = self.model.rev < revision || self.model.compact_rev < compacted;
        self.broken.iter_mut().for_each(|transfer| transfer.is_of_other_history |= has_lost);
    }

    /// The store on this disk must be that of one of these batches.
    fn start_on(&mut self, disk: MemDisk, indexes: &[u64], random: &mut Random) {
        self.disk.power_off();
        (self.old_view, self.sealed) = (None, None);
        ((self.store, self.backend), self.disk) = (open(&disk, self.options), disk);
        let index = self.store.consistent_index();
        assert!(indexes.contains(&index), "it starts at batch {index}, not at one of {indexes:?}");
        assert_eq!((self.view().term(), self.disk.files()), (2 * index, vec![PATH.to_owned()]));
        self.model = self.batches[&index].clone();
        let leased = self.store.take_attachments().into_iter().map(|(key, lease)| (key.to_vec(), lease));
        assert_eq!(Vec::from_iter(leased), self.model.attachments());
        self.read(random);
    }

    /// After a whole transfer, the run continues with the received store.
    fn transfer(&mut self, random: &mut Random) {
        let mut transfer = self.broken.take().unwrap_or_else(|| {
            let disk = MemDisk::new();
            let receiver = Receiver::create(&(Arc::new(disk.clone()) as Arc<dyn Disk>), PATH).expect("a new file");
            Transfer { disk, receiver, is_of_other_history: false }
        });
        if self.sealed.is_some() {
            self.commit().expect("a commit");
        }
        self.seal();
        let (view, mut body, breaks) = (self.view(), Vec::new(), random.permille(550));
        transfer::send(&view, transfer.receiver.wanted(), &mut body).expect("a sound store");
        match breaks {
            true if random.permille(300) => *body.last_mut().expect("a frame") ^= 1,
            true => body.truncate(random.below(body.len() as u64) as usize),
            false => {}
        }
        note!("  from {:?}, breaks: {breaks}", transfer.receiver.wanted());
        match transfer.receiver.read(&mut &body[..]) {
            Err(Failure::Broken(_)) if breaks => self.broken = Some(transfer),
            Err(Failure::Invalid(_)) if transfer.is_of_other_history => reached("other history refused"),
            read => {
                assert!(!breaks, "{:?}", read.map(drop));
                let (hash, mut loader) = (view.hash(), transfer.receiver.into_loader());
                for (bucket, key, value) in read.expect("a transfer") {
                    loader.entry(bucket, &key, &value).expect("an entry");
                }
                loader.finish().expect("a store");
                faults::cut_power(&transfer.disk, random);
                self.start_on(transfer.disk, &[view.consistent_index()], random);
                assert_eq!(self.view().hash(), hash);
            }
        }
    }

    fn mend(&mut self, random: &mut Random) {
        self.write(random);
        self.settle();
        let (sound, file) = (self.disk.fork(), self.disk.contents(PATH).expect("the file"));
        let ((peer, _backend), view) = (open(&sound.fork(), self.options), self.view());
        self.old_view = None;
        for _ in 0..random.between(2, 8) {
            let at = faults::used_offset(&file, random).expect("data");
            self.disk.flip_bit(PATH, at, 0).expect("the file");
            if !is_damaged(&view, random) {
                self.disk.repair(PATH, at, 0);
                continue;
            }
            note!("  bit at {at}");
            let checked = check::view(&view, &self.model, random);
            assert!(matches!(checked, Ok(()) | Err(Error::Storage(_))), "{checked:?}");
            if !mend(&view, &peer.view(), random) {
                reached("whole store needed");
                return self.start_on(sound, &[view.consistent_index()], random);
            }
            assert_eq!(view.known_damage(), 0);
            check::view(&view, &self.model, random).expect("a mended store");
        }
        if view.is_mended() {
            let compacts = random.permille(600);
            if compacts {
                self.write(random);
                self.compact(random);
                self.commit_all();
            }
            while let Err(error) = self.defragment(u64::MAX) {
                // A gap begins after a row. Once a compaction has deleted that row, a scan fails before the gap, and
                // cannot know which page it has met. The next round must get past it with the copies that it has.
                assert!(compacts, "{error}");
                self.settle();
                let mut lost = self.view().lost_rows().expect("the same page");
                assert!(lost.wanted().next().is_none() && lost.accept(Vec::new()) > 0, "{error}");
                assert_eq!(self.view().review_damage(), None);
            }
            assert!(!self.view().is_mended() && !is_damaged(&self.view(), random));
            reached("mended store rewritten");
        }
    }

    fn damage(&mut self, random: &mut Random) {
        self.write(random);
        self.commit_all();
        (0..4).for_each(|_| self.damage_copy(random));
    }

    fn damage_copy(&self, random: &mut Random) {
        let (disk, harms, newest) = (self.disk.fork(), faults::harms(random), self.store.durable_index());
        harms.iter().for_each(|harm| faults::harm(&disk, PATH, *harm, random));
        let corrector = Corrector::with_budget(if harms == [Harm::Bit] { CORRECTED_BYTES } else { 0 });
        let (file, mut is_whole) = (disk.contents(PATH).unwrap_or_default(), false);
        for commit in salvage::commits(&disk, PATH, &corrector).expect("damage is no error") {
            is_whole |= commit.index().is_some_and(|at| check::salvaged(&commit, &self.batches[&at]) && at == newest);
        }
        assert!(
            is_whole || harms != [Harm::Bit] || self.has_large_values && corrector.corrected_bits() == 0,
            "one bit has cost data"
        );
        match mvcc::Store::open(Arc::new(disk.clone()), PATH, self.options) {
            Err(_) => assert!(disk.contents(PATH).expect("it stays") == file, "a refused store was written to"),
            // A damaged last commit looks like a torn one, and the log has its entries.
            Ok((store, _backend)) => {
                check::view(&store.view(), &self.batches[&store.consistent_index()], random).expect("it was verified");
            }
        }
    }
}

fn open(disk: &MemDisk, options: Options) -> (mvcc::Store, Backend) {
    let (store, mut backend) = mvcc::Store::open_lazily(Arc::new(disk.clone()), PATH, options).expect("a store");
    backend.keep().expect("the disk works");
    (store, backend)
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Store>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Store>();
}
