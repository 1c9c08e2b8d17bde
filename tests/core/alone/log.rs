//! The write-ahead log. After a restart it has all synced records and a prefix of the others. A damaged log is refused
//! or unchanged. Salvage returns no replaced entry, notices a lost end, and loses nothing to one flipped bit.

use std::sync::Arc;

use lockstep_core::Mutation;
use lockstep_core::bit_flip::Corrector;
use lockstep_core::wal::{Error, Metadata, Options, Recovered, SnapshotMark, Spare, Wal, salvage};
use lockstep_proto::raftpb::{Entry, HardState};
use lockstep_sim::disk::{MemDisk, Once};
use lockstep_sim::random::Random;
use prost::Message;

use crate::faults::{self, Harm, noise};
use crate::search::{self, Component, Operation, reached};

const DIR: &str = "member/wal";
const OWNER: Metadata = Metadata { member_id: 3, cluster_id: 7 };

struct Log {
    disk: MemDisk,
    options: Options,
    wal: Wal,
    spare: Option<Spare>,
    model: Model,
    /// With the unsynced records, this gives `model`.
    durable: Model,
    unsynced: Vec<Record>,
    /// What the last restart has lost. A leader would send the same entries again.
    lost: Vec<Record>,
    term: u64,
    released: u64,
    is_armed: bool,
    /// A segment whose start was interrupted, so that the one before it may not name it.
    unnamed: Option<String>,
}

#[derive(Clone, Default)]
struct Model {
    /// Also the committed ones that were released, or precede the snapshot.
    entries: Vec<Entry>,
    state: HardState,
    epoch: u64,
    snapshot: SnapshotMark,
}

enum Record {
    Entry(Entry),
    State(HardState),
    Epoch(u64),
    Snapshot(SnapshotMark),
}

impl Component for Log {
    const NAME: &str = "log";
    const FIXED_SEEDS: u64 = 2_000;
    const MOST_STEPS: u64 = 80;
    const OPERATIONS: &[Operation<Log>] = &[
        ("append", 16, |log, random| log.append(log.model.last() + 1, random)),
        ("overwrite", 4, Log::overwrite),
        ("append a lost entry again", 3, Log::append_again),
        ("append with a gap", 1, Log::append_gap),
        ("epoch", 1, Log::epoch),
        ("snapshot", 1, Log::snapshot),
        ("sync", 6, Log::sync),
        ("release", 3, Log::release),
        ("prepare a spare", 3, Log::prepare),
        ("read", 4, Log::read),
        ("fault", 3, Log::arm),
        ("restart", 3, Log::restart),
        ("damage a copy", 2, Log::damage),
    ];
    const DEEP_STATES: &[&str] = &[
        "torn tail repaired",
        "log met a full disk",
        "fsync of the log failed",
        "segment recycled",
        "recovery dropped a conflicting suffix",
        "corruption refused in a finished segment",
        "recovery interrupted",
        "truncated log salvaged",
        "entries salvaged after damage",
        "bit corrected",
    ];
    const MUTANTS: &[Mutation] = &[
        Mutation::SegmentNameNotSynced,
        Mutation::CorruptRecordAccepted,
        Mutation::ConflictingSuffixKept,
        Mutation::FsyncErrorIgnored,
        Mutation::DiskFullIgnored,
        Mutation::CorruptionCutOff,
        Mutation::TornTailRefused,
    ];

    fn new(random: &mut Random) -> Log {
        let disk = MemDisk::new();
        let options = Options { segment_bytes: *random.pick(&[1_024, 2_048, 4_096, 8_192, 32_768]), sync: true };
        note!("{options:?}");
        Log {
            wal: Wal::create(Arc::new(disk.clone()), DIR, OWNER, options).expect("a log"),
            disk,
            options,
            spare: None,
            model: Model::default(),
            durable: Model::default(),
            unsynced: Vec::new(),
            lost: Vec::new(),
            term: 1,
            released: 0,
            is_armed: false,
            unnamed: None,
        }
    }

    fn finish(&mut self, random: &mut Random) {
        self.disk.power_off();
        self.restart(random);
        self.damage(random);
    }
}

impl Log {
    fn append(&mut self, from: u64, random: &mut Random) {
        let end = from + random.between(u64::from(from <= self.model.last()), 4);
        let entries = Vec::from_iter((from..end).map(|index| entry(index, self.term, random)));
        let commit = Some(self.model.commit() + random.below(end - self.model.commit()));
        let state = HardState { term: Some(self.term), vote: Some(random.below(4)), commit };
        let state = random.permille(500).then_some(state);
        note!("  entries {from}..{end} of term {}, commit {:?}", self.term, state.and(commit));
        let records = entries.iter().cloned().map(Record::Entry).chain(state.map(Record::State));
        self.write(records, random, |wal| wal.append(state.as_ref(), &entries));
    }

    fn overwrite(&mut self, random: &mut Random) {
        self.term += 1;
        self.append(random.between(self.model.commit(), self.model.last()) + 1, random);
    }

    fn append_again(&mut self, random: &mut Random) {
        if let Some(Record::Entry(entry)) = std::mem::take(&mut self.lost).into_iter().next() {
            self.write([Record::Entry(entry.clone())], random, |wal| wal.append(None, &[entry]));
        }
    }

    fn append_gap(&mut self, random: &mut Random) {
        let (first, last) = (self.wal.first_index(), self.model.last());
        let indexes = *random.pick(&[[last + 2, last + 3], [last + 1, last + 3], [first - 1, first]]);
        let refused = self.wal.append(None, &indexes.map(|index| entry(index, self.term, random)));
        assert!(matches!(refused, Err(Error::Gap { .. })), "{indexes:?}: {refused:?}");
    }

    fn epoch(&mut self, random: &mut Random) {
        let epoch = self.model.epoch + 1;
        self.write([Record::Epoch(epoch)], random, |wal| wal.append_epoch(epoch));
    }

    fn snapshot(&mut self, random: &mut Random) {
        self.term += 1;
        let mark = SnapshotMark { index: self.model.commit() + random.between(1, 10), term: self.term };
        note!("  {mark:?}");
        self.write([Record::Snapshot(mark)], random, |wal| wal.append_snapshot(mark));
    }

    fn sync(&mut self, random: &mut Random) {
        self.write([], random, Wal::make_durable);
        self.unsynced.drain(..).for_each(|record| self.durable.apply(&record));
        self.write([], random, Wal::mark_durable);
    }

    fn release(&mut self, random: &mut Random) {
        self.sync(random);
        let index = (self.model.commit() + 1).saturating_sub(random.below(6));
        note!("  below {index}");
        self.released = self.released.max(index);
        self.write([], random, |wal| wal.release_below(index));
    }

    fn prepare(&mut self, random: &mut Random) {
        match self.spare.take() {
            Some(spare) => assert!(spare.prepare().is_ok() || self.is_armed),
            None => self.spare = self.wal.spare(),
        }
        if self.disk.crashed() {
            self.restart(random);
        }
    }

    fn arm(&mut self, random: &mut Random) {
        if !std::mem::replace(&mut self.is_armed, true) {
            faults::arm(&self.disk, 12, random);
        }
    }

    fn write(
        &mut self,
        records: impl IntoIterator<Item = Record>,
        random: &mut Random,
        call: impl FnOnce(&mut Wal) -> Result<(), Error>,
    ) {
        self.lost.clear();
        for record in records {
            self.model.apply(&record);
            self.unsynced.push(record);
        }
        let newest = self.is_armed.then(|| self.segments().pop());
        let Err(error) = call(&mut self.wal) else { return };
        note!("  {error}");
        assert!(self.is_armed && matches!(error, Error::Io { .. } | Error::Full { .. }));
        for later in [self.wal.append(None, &[]), self.wal.append_epoch(0), self.wal.sync(), self.wal.release_below(0)]
        {
            assert!(matches!(later, Err(Error::Failed { .. })), "a failed log goes on: {later:?}");
        }
        self.restart(random);
        if newest != Some(self.segments().pop()) {
            self.unnamed = self.segments().pop();
        }
    }

    fn read(&mut self, random: &mut Random) {
        let (wal, model) = (&self.wal, &self.model);
        let (first, last) = (wal.first_index(), wal.last_index());
        assert!((model.snapshot.index + 1..=self.needed()).contains(&first), "it begins at {first}");
        assert_eq!((last, wal.epoch(), words(&wal.hard_state())), (model.last(), model.epoch, words(&model.state)));
        assert!(matches!(wal.read(first - 1, first, 0), Err(Error::Released { .. })));
        assert!(matches!(wal.read(first, last + 2, 0), Err(Error::Unavailable { .. })));
        assert_eq!(wal.sizes().last().map(|(index, _)| *index), (first <= last).then_some(last));
        let low = random.between(first, last + 1);
        let (high, mut bytes) = (random.between(low, last + 1), 0);
        let wanted = &model.from(low)[..(high - low) as usize];
        // The limit is at the end of an entry, or one byte before that.
        let exact: usize = wanted.iter().take(random.between(1, 12) as usize).map(Entry::encoded_len).sum();
        let limit = exact.saturating_sub(random.below(2) as usize);
        let fitting = wanted.iter().take_while(|entry| {
            bytes += entry.encoded_len();
            bytes <= limit || entry.index() == low
        });
        if !self.is_armed && random.permille(200) {
            self.disk.fail_once(Once::Read, "");
        }
        let found = wal.read(low, high, limit as u64).expect("a read");
        assert!(found.iter().eq(fitting), "{low}..{high} within {limit} bytes gives {} entries", found.len());
        assert_eq!(wal.term(low).ok(), model.from(low).first().map(Entry::term));
    }

    /// Without a power cut, the page cache keeps what was never synced.
    fn restart(&mut self, random: &mut Random) {
        self.spare = None;
        let keep_from = random.below(self.model.last() + 2);
        let (wal, recovered) = loop {
            if self.disk.crashed() || random.permille(600) {
                faults::cut_power(&self.disk, random);
            }
            faults::disarm(&self.disk);
            self.is_armed = random.permille(200);
            if self.is_armed {
                faults::arm(&self.disk, 5, random);
            }
            match Wal::open(Arc::new(self.disk.clone()), DIR, self.options, keep_from) {
                Err(Error::Io { .. }) if self.is_armed => reached("recovery interrupted"),
                opened => break opened.expect("a crash is no damage"),
            }
        };
        let entries = wal.read(recovered.first_index, recovered.last_index + 1, u64::MAX).expect("all entries");
        note!("  recovered {}..={}", recovered.first_index, recovered.last_index);
        let mut unsynced = std::mem::take(&mut self.unsynced).into_iter();
        while !self.durable.is(&recovered, &entries) {
            self.durable.apply(&unsynced.next().expect("the log has the synced records, and a prefix of the others"));
        }
        (self.wal, self.model, self.lost) = (wal, self.durable.clone(), unsynced.collect());
        assert!(recovered.entries == self.model.from(keep_from.max(recovered.first_index)), "from {keep_from}");
        let runs = entries.chunk_by(|one, next| one.term == next.term).map(|run| (run[0].index(), run[0].term()));
        assert_eq!((recovered.metadata, recovered.term_runs), (OWNER, runs.collect()));
        assert!(!self.disk.files().iter().any(|path| path.ends_with(".tmp")));
        self.read(random);
    }

    fn damage(&mut self, random: &mut Random) {
        self.sync(random);
        let (disk, segments, harms) = (self.disk.fork(), self.segments(), faults::harms(random));
        faults::cut_power(&disk, random);
        faults::disarm(&disk);
        // A truncated last segment looks like a torn one, and a missing first segment like a released one.
        let (mut looks_torn, mut looks_released) = (false, false);
        for &harm in &harms {
            let path = random.pick(&segments);
            if harm == Harm::Removal && self.unnamed.as_ref().is_some_and(|unnamed| path <= unnamed) {
                continue;
            }
            faults::harm(&disk, path, harm, random);
            looks_torn |= harm == Harm::Truncation && (Some(path) == segments.last() || harms.contains(&Harm::Removal));
            looks_released |= harm == Harm::Removal && *path == segments[0];
        }
        let writes = disk.counters().mutations();
        self.salvage(&disk, &harms, random);
        match Wal::open(Arc::new(disk.clone()), DIR, self.options, 0) {
            Err(_) => assert_eq!(disk.counters().mutations(), writes, "a refused log was written to"),
            Ok((_, found)) => {
                assert!(looks_torn || self.model.is(&found, &found.entries), "damage has changed the log");
                assert!(looks_torn || looks_released || found.first_index <= self.needed());
            }
        }
    }

    fn salvage(&self, disk: &MemDisk, harms: &[Harm], random: &mut Random) {
        let corrector = if harms == [Harm::Bit] { Corrector::default() } else { Corrector::with_budget(0) };
        let log = salvage::Log::read(disk, DIR, &corrector, &mut |_, _| {}).expect("damage is no error");
        let (mut read, limit) = (Vec::<Entry>::new(), random.below(8_000) as usize);
        while let more = log.entries(read.last().map_or(1, |last| last.index() + 1), limit).expect("entries")
            && !more.is_empty()
        {
            read.extend(more);
        }
        assert!(log.is_cut || log.last_index == self.model.last(), "the end is lost after {}", log.last_index);
        assert!(log.metadata.is_none_or(|metadata| metadata == OWNER));
        for entry in &read {
            assert!(self.model.from(entry.index()).first() == Some(entry), "entry {} was replaced", entry.index());
            assert_eq!(log.term(entry.index()), entry.term);
        }
        for (nth, run) in read.chunk_by(|one, next| one.index() + 1 == next.index()).enumerate() {
            assert_eq!(log.reach(run[0].index() - 1), run[run.len() - 1].index());
            if nth == 1 {
                reached("entries salvaged after damage");
            }
        }
        if harms == [Harm::Bit] {
            assert!(!log.is_cut && read.ends_with(self.model.from(self.needed())), "one bit has cost entries");
        }
        if corrector.corrected_bits() > 0 {
            reached("bit corrected");
        }
        if log.is_cut && harms.contains(&Harm::Truncation) {
            reached("truncated log salvaged");
        }
    }

    /// The first entry that the log must still have.
    fn needed(&self) -> u64 {
        self.released.max(self.model.snapshot.index + 1)
    }

    fn segments(&self) -> Vec<String> {
        self.disk.files().into_iter().filter(|path| path.ends_with(".seg")).collect()
    }
}

impl Model {
    fn apply(&mut self, record: &Record) {
        match record {
            Record::Entry(entry) => {
                self.entries.truncate(self.position(entry.index()));
                self.entries.push(entry.clone());
            }
            Record::State(state) => self.state = *state,
            Record::Epoch(epoch) => self.epoch = *epoch,
            Record::Snapshot(mark) => {
                self.entries.truncate(self.position(self.commit() + 1));
                self.snapshot = *mark;
            }
        }
    }

    fn is(&self, log: &Recovered, entries: &[Entry]) -> bool {
        (words(&log.hard_state), log.epoch, log.snapshot) == (words(&self.state), self.epoch, self.snapshot)
            && log.last_index == self.last()
            && entries == self.from(log.first_index)
    }

    fn position(&self, index: u64) -> usize {
        self.entries.partition_point(|entry| entry.index() < index)
    }

    fn from(&self, index: u64) -> &[Entry] {
        &self.entries[self.position(index)..]
    }

    fn last(&self) -> u64 {
        self.entries.last().map_or(0, Entry::index).max(self.snapshot.index)
    }

    fn commit(&self) -> u64 {
        self.state.commit().max(self.snapshot.index)
    }
}

fn words(state: &HardState) -> [u64; 3] {
    [state.term(), state.vote(), state.commit()]
}

fn entry(index: u64, term: u64, random: &mut Random) -> Entry {
    let most = if random.permille(30) { 6_000 } else { *random.pick(&[1, 60, 200, 700]) };
    let bytes = random.below(most);
    let data = if random.permille(100) { vec![0; bytes as usize] } else { noise(random, bytes) };
    Entry { r#type: None, term: Some(term), index: Some(index), data: Some(data.into()) }
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Log>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Log>();
}
