//! The feed of a member and the threads on it, which work only when they are woken. The checker `watches` judges what
//! clients get. A write wakes no thread that does not watch it. A sleeping thread forgets no progress request, pins no
//! view, and loses no watcher to a compaction.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use lockstep_core::Mutation;
use lockstep_core::member::apply::{self, Applier, Change};
use lockstep_core::member::watch::{
    Driver, Effect, Feed, Input, MaybeUnread, Options, Response, Subscriber, Watchers, What,
};
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{Backend, Store, View};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::raftpb::Entry;
use lockstep_sim::check::{Jury, Seen, WatchEvent};
use lockstep_sim::disk::MemDisk;
use lockstep_sim::knobs::Knobs;
use lockstep_sim::ops::WatchSpec;
use lockstep_sim::random::Random;
use prost::Message;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

use crate::search::{self, Component, Operation, reached};

const LANES: usize = 3;
const STREAM: u64 = 1;
const KEYS: u8 = 12;
/// With so few, no write makes a round crowded.
const MOST_WATCHERS: usize = 3;
const BACKLOG: usize = 4;
const PROGRESS_MS: u64 = 1_000;

struct Member {
    applier: Applier,
    _backend: Backend,
    upkeep: VecDeque<apply::Input>,
    feed: Arc<Feed>,
    threads: Vec<Thread>,
    jury: Jury,
    exists: [bool; KEYS as usize],
    /// The views that were published for a put, each in a new `Arc`.
    views: Vec<Weak<View>>,
    now: Instant,
    watchers_made: i64,
}

/// A thread with one stream, whose client reads at once.
struct Thread {
    subscriber: Subscriber,
    effects: Effects,
    is_woken: bool,
    is_catch_up_due: bool,
    watchers: BTreeMap<i64, Watcher>,
    /// The newest revision at the time of the unanswered progress request.
    asked: Option<i64>,
    /// Whether the thread may have waited for a revision.
    may_have_alarm: bool,
}

#[derive(Default)]
struct Effects(Vec<Effect>);

struct Watcher {
    keys: std::ops::Range<u8>,
    is_created: bool,
    start: i64,
    /// It has begun in the past, or its thread has met a large deletion or a long queue.
    may_lag: bool,
}

impl Driver for Effects {
    fn perform(&mut self, _: &Watchers, effects: Vec<Effect>) {
        self.0.extend(effects);
    }
}

impl Component for Member {
    const NAME: &str = "feed";
    const FIXED_SEEDS: u64 = 100;
    const MOST_STEPS: u64 = 200;
    const OPERATIONS: &[Operation<Member>] = &[
        ("put", 12, Member::put),
        ("watch", 4, Member::watch),
        ("cancel", 1, Member::cancel),
        ("progress", 2, Member::request_progress),
        ("work", 6, |member, random| member.work(lane(random), random.between(1, 3) as usize)),
        ("rest", 2, |member, _| member.rest()),
        ("delete", 1, Member::delete),
        ("compact", 2, Member::compact),
        ("tick", 1, Member::tick),
    ];
    const DEEP_STATES: &[&str] = &[
        "watching thread slept through a write",
        "sleeping thread woken for a revision",
        "publish left out because a watching thread was behind",
        "deletion left to a sweep",
        "large revision outlined",
        "thread slept through a compaction",
        "watcher canceled because compaction overtook it",
    ];
    const MUTANTS: &[Mutation] = &[
        Mutation::SleeperMissesDeletion,
        Mutation::WatcherJoinsSleeper,
        Mutation::QuietBeyondQueue,
        Mutation::SleepTakenForLag,
        Mutation::SleeperHasNoAlarm,
    ];

    fn new(random: &mut Random) -> Member {
        let (store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Default::default()).expect("a store");
        let mut applier = Applier::new(store).expect("a machine");
        applier.set_deferring(Some(2));
        applier.start();
        let feed = Arc::new(Feed::with_backlog(LANES, applier.view().rev(), BACKLOG));
        let notifies_early = random.below(4) == 0;
        let threads = (0..LANES).map(|lane| Thread::new(feed.clone(), lane, notifies_early)).collect();
        Member {
            applier,
            _backend,
            upkeep: VecDeque::new(),
            feed,
            threads,
            jury: Jury::of(&Knobs::plain(1, 0), &["watches"]),
            exists: Default::default(),
            views: Vec::new(),
            now: Instant(0),
            watchers_made: 0,
        }
    }

    fn finish(&mut self, _: &mut Random) {
        self.rest();
        for lane in 0..LANES {
            self.step(lane, Input::Close { stream: STREAM });
        }
        for key in 0..KEYS {
            self.put_key(key);
            assert!((0..LANES).all(|lane| self.feed.waiting(lane) == 0), "a thread without watchers gets views");
        }
    }
}

impl Member {
    fn put(&mut self, random: &mut Random) {
        let key = random.below(KEYS.into()) as u8;
        let watches = |thread: &Thread| thread.watchers.values().filter(|watcher| watcher.keys.contains(&key)).count();
        // With many matches, the feed may end its search early.
        let is_exact = self.threads.iter().map(watches).sum::<usize>() <= 1;
        let may_wake = |thread: &Thread| !is_exact || thread.is_woken || thread.may_have_alarm || watches(thread) > 0;
        let may_wake = Vec::from_iter(self.threads.iter().map(may_wake));
        self.put_key(key);
        for (lane, thread) in self.threads.iter().enumerate() {
            assert!(may_wake[lane] || !thread.is_woken, "a put of {key} has woken thread {lane}");
        }
    }

    fn put_key(&mut self, key: u8) {
        self.exists[usize::from(key)] = true;
        let put = Some(PutRequest { key: vec![b'a' + key].into(), ..Default::default() });
        self.apply(InternalRaftRequest { put, ..Default::default() });
        self.views.push(Arc::downgrade(&self.applier.view()));
    }

    fn delete(&mut self, random: &mut Random) {
        let keys = draw_keys(random);
        keys.clone().for_each(|key| self.exists[usize::from(key)] = false);
        let (key, end) = bounds(&keys);
        self.threads.iter_mut().for_each(Thread::may_lag);
        let delete_range =
            Some(DeleteRangeRequest { key: key.into(), range_end: end.unwrap_or_default().into(), prev_kv: false });
        self.apply(InternalRaftRequest { delete_range, ..Default::default() });
        // The checker takes the events from the store, so it would agree with a wrong deletion.
        let found = self.applier.view().range(&[0], &[0], Default::default()).expect("a sound store").kvs;
        let expected = Vec::from_iter((0..KEYS).filter(|key| self.exists[usize::from(*key)]));
        assert_eq!(Vec::from_iter(found.iter().map(|kv| kv.key[0] - b'a')), expected, "after deleting {keys:?}");
    }

    fn compact(&mut self, _: &mut Random) {
        let revision = self.revision();
        let sleeps = |thread: &Thread| !thread.is_woken && thread.subscriber.watchers().revision() < revision;
        if self.threads.iter().any(|thread| sleeps(thread) && !thread.watchers.is_empty()) {
            reached("thread slept through a compaction");
        }
        let compaction = Some(CompactionRequest { revision, physical: false });
        self.apply(InternalRaftRequest { compaction, ..Default::default() });
    }

    fn watch(&mut self, random: &mut Random) {
        let lane = lane(random);
        if self.threads[lane].watchers.len() == MOST_WATCHERS {
            return;
        }
        let keys = draw_keys(random);
        let newest = self.revision();
        let start_revision = *random.pick(&[0, 0, 1.max(newest - 5), newest, newest + 2, newest + 3]);
        let start = if start_revision == 0 { newest + 1 } else { start_revision };
        self.watchers_made += 1;
        let ((key, end), id) = (bounds(&keys), self.watchers_made);
        let [prev_kv, no_put, no_delete] = [500, 100, 100].map(|permille| random.permille(permille));
        let spec =
            WatchSpec { key, end, from: start_revision, prev_kv, no_put, no_delete, notify: true, fragment: false };
        note!("  thread {lane} at {newest}: watcher {id}, {spec}");
        let thread = &mut self.threads[lane];
        thread.may_have_alarm |= start_revision > newest;
        thread.watchers.insert(id, Watcher { keys, is_created: false, start, may_lag: start <= newest });
        tell(&mut self.jury, id, WatchEvent::Asked { spec: &spec, from: start_revision });
        self.request(lane, spec.request(id as u64, start_revision).request_union.expect("it creates"));
    }

    fn cancel(&mut self, random: &mut Random) {
        let lane = lane(random);
        if let Some(&watch_id) = self.threads[lane].watchers.keys().next() {
            self.request(lane, RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    fn request_progress(&mut self, random: &mut Random) {
        let lane = lane(random);
        // Two requests can get one answer or two.
        if self.threads[lane].asked.is_some() {
            return;
        }
        self.threads[lane].asked = Some(self.revision());
        self.threads[lane].may_have_alarm = true;
        self.request(lane, RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    fn tick(&mut self, random: &mut Random) {
        self.now.0 += PROGRESS_MS;
        self.step(lane(random), Input::Tick);
    }

    /// Lets all threads do what they were woken for. Then they must owe nothing.
    fn rest(&mut self) {
        while let Some(lane) = self.threads.iter().position(Thread::has_work) {
            self.work(lane, 2);
        }
        let newest = self.applier.view();
        // No watcher counts as catching up any more.
        self.jury.now_us += 10_000_000;
        self.jury.show(&Seen::AtRest { status: &Default::default(), view: &newest });
        self.jury.show(&Seen::Over);
        for thread in &mut self.threads {
            thread.watchers.values_mut().for_each(|watcher| watcher.may_lag = false);
            let waits = thread.watchers.values().any(|watcher| watcher.start > newest.rev());
            assert!(waits || thread.asked.is_none(), "a progress request is not answered");
        }
        self.views.retain(|view| view.strong_count() > 0);
        assert!(self.views.iter().all(|view| view.as_ptr() == Arc::as_ptr(&newest)), "a sleeping thread pins a view");
    }

    fn work(&mut self, lane: usize, views: usize) {
        let thread = &mut self.threads[lane];
        if thread.is_woken {
            thread.is_woken = thread.subscriber.work(self.now, views, &mut thread.effects);
        }
        if thread.subscriber.owes_early_progress() {
            thread.subscriber.notify_early(self.now, &mut thread.effects);
        }
        if std::mem::take(&mut thread.is_catch_up_due) {
            thread.subscriber.step(self.now, Input::CatchUp(self.applier.view()), &mut thread.effects);
        }
        thread.read(self.now, &mut self.jury);
    }

    fn request(&mut self, lane: usize, request: RequestUnion) {
        let request = WatchRequest { request_union: Some(request) };
        self.step(lane, Input::Request { stream: STREAM, request, newest: self.revision() });
    }

    fn step(&mut self, lane: usize, input: Input) {
        let thread = &mut self.threads[lane];
        thread.subscriber.step(self.now, input, &mut thread.effects);
        thread.read(self.now, &mut self.jury);
    }

    fn apply(&mut self, request: InternalRaftRequest) {
        let id = self.applier.applied() + 1;
        let data = InternalRaftRequest { header: Some(RequestHeader { id, ..Default::default() }), ..request };
        let entry = Entry { term: Some(1), index: Some(id), data: Some(data.encode_to_vec().into()), r#type: None };
        // One step of a sweep or a compaction comes before each entry.
        let upkeep = self.upkeep.pop_front();
        for input in upkeep.into_iter().chain([apply::Input::Entries(vec![entry])]) {
            for effect in self.applier.step([input]) {
                match effect {
                    apply::Effect::Publish { view, changes } => self.publish(&view, &changes),
                    apply::Effect::Compacting => self.upkeep.push_back(apply::Input::CompactStep),
                    apply::Effect::Sweeping => self.upkeep.push_back(apply::Input::SweepStep),
                    _ => {}
                }
            }
        }
    }

    fn publish(&mut self, view: &Arc<View>, changes: &Arc<[Change]>) {
        self.jury.show_revisions(view);
        self.jury.show(&Seen::Published { member: 1, view });
        for lane in self.feed.publish(view, changes) {
            self.threads[lane].is_woken = true;
        }
        for lane in (0..LANES).filter(|lane| self.feed.waiting(*lane) > BACKLOG) {
            self.threads[lane].may_lag();
        }
    }

    fn revision(&self) -> i64 {
        self.applier.view().rev()
    }
}

impl Thread {
    fn new(feed: Arc<Feed>, lane: usize, notifies_early: bool) -> Thread {
        let options = Options { progress_interval_ms: PROGRESS_MS, catch_up_rows: 1, ..Options::default() };
        let mut subscriber = Subscriber::new(Watchers::new(options, ChaCha8Rng::seed_from_u64(0)), feed, lane);
        subscriber.set_early_progress(notifies_early);
        subscriber.leave_events_unread();
        let mut effects = Effects::default();
        subscriber.step(Instant(0), Input::Open { stream: STREAM }, &mut effects);
        let watchers = BTreeMap::new();
        Thread {
            subscriber,
            effects,
            is_woken: false,
            is_catch_up_due: false,
            watchers,
            asked: None,
            may_have_alarm: false,
        }
    }

    fn has_work(&self) -> bool {
        self.is_woken || self.is_catch_up_due || self.subscriber.owes_early_progress()
    }

    fn may_lag(&mut self) {
        self.watchers.values_mut().for_each(|watcher| watcher.may_lag = true);
    }

    fn read(&mut self, now: Instant, jury: &mut Jury) {
        while !self.effects.0.is_empty() {
            match self.effects.0.remove(0) {
                Effect::CatchUp => self.is_catch_up_due = true,
                Effect::Send { response, .. } => {
                    self.check(&response, jury);
                    let taken = Input::Taken { stream: STREAM, charge: response.charge };
                    self.subscriber.step(now, taken, &mut self.effects);
                }
            }
        }
    }

    fn check(&mut self, response: &Response, jury: &mut Jury) {
        let Response { watch_id, revision, .. } = *response;
        match (&response.what, self.watchers.get_mut(&watch_id)) {
            (What::Created, Some(watcher)) => {
                watcher.is_created = true;
                tell(jury, watch_id, WatchEvent::Created { revision });
            }
            (What::Canceled, Some(_)) => {
                self.watchers.remove(&watch_id);
                tell(jury, watch_id, WatchEvent::Canceled);
            }
            (What::Compacted(revision), Some(watcher)) => {
                assert!(watcher.may_lag, "a compaction has canceled watcher {watch_id}, which kept up");
                self.watchers.remove(&watch_id);
                tell(jury, watch_id, WatchEvent::Compacted { revision: *revision });
            }
            (What::Events { events, .. }, Some(_)) => {
                let read =
                    events.unread().map(|unread| unread.read(|| unreachable!("they hold a view")).expect("rows"));
                let read = read.as_ref().unwrap_or(events);
                assert_eq!((read.encoded_len(), read.count()), (events.encoded_len(), events.count()));
                tell(jury, watch_id, WatchEvent::Events { revision, events: read.list() });
            }
            (What::Progress, Some(_)) => tell(jury, watch_id, WatchEvent::Progress { revision, asked: false }),
            (What::Progress, None) => {
                assert!(self.asked.take().is_some_and(|asked| asked <= revision), "progress at {revision} is stale");
                for (id, _) in self.watchers.iter().filter(|(_, watcher)| watcher.is_created) {
                    tell(jury, *id, WatchEvent::Progress { revision, asked: true });
                }
            }
            _ => panic!("nobody has asked for {response:?}"),
        }
    }
}

#[track_caller]
fn tell(jury: &mut Jury, watch_id: i64, event: WatchEvent) {
    jury.show(&Seen::Watch { watcher: watch_id as u64, member: 1, event });
}

fn lane(random: &mut Random) -> usize {
    random.below(LANES as u64) as usize
}

fn draw_keys(random: &mut Random) -> std::ops::Range<u8> {
    let first = random.below(KEYS.into()) as u8;
    first..KEYS.min(first + *random.pick(&[1, 1, 2, 4]))
}

/// etcd's `key` and `range_end`.
fn bounds(keys: &std::ops::Range<u8>) -> (String, Option<String>) {
    let key = |number: u8| char::from(b'a' + number).to_string();
    (key(keys.start), (keys.len() > 1).then(|| key(keys.end)))
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Member>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Member>();
}
