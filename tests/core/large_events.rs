//! A compaction follows large revisions before the client has taken their events. That cancels no watcher that has kept
//! up, and a client that never reads holds up neither the compaction nor much memory.

use std::collections::VecDeque;
use std::sync::Arc;

use lockstep_core::member::apply::{self, Applier};
use lockstep_core::member::watch::{Effect, Input, Watchers, What};
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{Backend, Store};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::raftpb::Entry;
use lockstep_sim::disk::MemDisk;
use prost::Message;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

/// So many keys of each prefix make an event of more than 1 MiB.
const KEYS: usize = 4;
const VALUE_BYTES: usize = 300_000;

struct Member {
    applier: Applier,
    _backend: Backend,
    due: VecDeque<apply::Input>,
    watchers: Watchers,
    now: Instant,
    events: usize,
    canceled: usize,
}

impl Member {
    /// One stream watches the deleted keys, and the key `z`. Each deletion is followed by a put of `z`.
    fn after_deletions(count: usize, sweep_keys: usize, fragment: bool) -> Member {
        let (store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Default::default()).expect("a store");
        let mut applier = Applier::new(store).expect("a machine");
        applier.set_deferring(Some(sweep_keys));
        applier.start();
        let options = lockstep_core::member::watch::Options { fragment_bytes: 2 * VALUE_BYTES, ..Default::default() };
        let watchers = Watchers::new(options, ChaCha8Rng::seed_from_u64(0));
        let mut member =
            Member { applier, _backend, due: [].into(), watchers, now: Instant(0), events: 0, canceled: 0 };
        (0..count * KEYS).for_each(|nth| member.put(format!("{}/{nth}", nth / KEYS), VALUE_BYTES));
        member.watch(Input::Open { stream: 1 });
        for (key, range_end) in [("0".into(), "a".into()), ("z".into(), Vec::new())] {
            let create = WatchCreateRequest { key, range_end, prev_kv: true, fragment, ..Default::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            member.watch(Input::Request { stream: 1, request, newest: 0 });
        }
        for nth in 0..count {
            let (key, range_end) = (format!("{nth}/").into(), format!("{nth}0").into());
            let delete_range = Some(DeleteRangeRequest { key, range_end, prev_kv: false });
            member.apply(InternalRaftRequest { delete_range, ..Default::default() });
            member.put("z".to_owned(), 1);
        }
        member.work();
        ["z", "other"].into_iter().for_each(|key| member.put(key.to_owned(), 1));
        let compaction = Some(CompactionRequest { revision: member.applier.view().rev(), physical: false });
        member.apply(InternalRaftRequest { compaction, ..Default::default() });
        member.work();
        member
    }

    fn put(&mut self, key: String, bytes: usize) {
        let put = Some(PutRequest { key: key.into(), value: vec![1; bytes].into(), ..Default::default() });
        self.apply(InternalRaftRequest { put, ..Default::default() });
    }

    fn apply(&mut self, request: InternalRaftRequest) {
        let id = self.applier.applied() + 1;
        let data = InternalRaftRequest { header: Some(RequestHeader { id, ..Default::default() }), ..request };
        let entry = Entry { term: Some(1), index: Some(id), data: Some(data.encode_to_vec().into()), r#type: None };
        self.step(apply::Input::Entries(vec![entry]));
    }

    fn step(&mut self, input: apply::Input) {
        for effect in self.applier.step([input]) {
            match effect {
                apply::Effect::Publish { view, changes } => self.watch(Input::Published { view, changes }),
                apply::Effect::Compacting => self.due.push_back(apply::Input::CompactStep),
                apply::Effect::Sweeping => self.due.push_back(apply::Input::SweepStep),
                _ => {}
            }
        }
    }

    fn watch(&mut self, input: Input) {
        for effect in self.watchers.step(self.now, input) {
            let Effect::Send { response, .. } = effect else { continue };
            match response.what {
                What::Events { events, .. } => self.events += events.list().len(),
                what => self.canceled += usize::from(what != What::Created),
            }
        }
    }

    /// One second passes.
    fn work(&mut self) {
        for _ in 0..100 {
            self.now.0 += 10;
            self.due.pop_front().into_iter().for_each(|input| self.step(input));
            self.watch(Input::CatchUp(self.applier.view()));
            self.watch(Input::Tick);
        }
    }

    fn read_all(&mut self) {
        while let charge @ 1.. = self.watchers.totals().queued_bytes {
            self.watch(Input::Taken { stream: 1, charge });
            self.work();
        }
    }
}

#[test]
fn watchers_that_keep_up_get_all_events() {
    for (deletions, sweep_keys) in [(1, KEYS), (2, KEYS), (9, KEYS), (1, 1_000), (4, 1_000)] {
        for fragment in [false, true] {
            let mut member = Member::after_deletions(deletions, sweep_keys, fragment);
            member.read_all();
            let expected = (deletions * (KEYS + 1) + 1, 0);
            assert_eq!((member.events, member.canceled), expected, "{deletions}, {sweep_keys}, {fragment}");
            assert!(member.due.is_empty(), "the compaction has ended");
        }
    }
}

#[test]
fn a_client_that_does_not_read_is_left_behind() {
    for sweep_keys in [KEYS, 1_000] {
        let mut member = Member::after_deletions(9, sweep_keys, false);
        (0..5).for_each(|_| member.work());
        assert!(member.due.is_empty(), "the compaction has ended");
        assert!(member.watchers.totals().queued_bytes < 6 * KEYS * VALUE_BYTES);
        member.read_all();
        assert_eq!(member.canceled, 2);
    }
}

#[test]
fn a_revision_that_multiplies_is_sent_in_steps() {
    // Many watchers of different ranges; and many previous values.
    for (watchers, keys, value_bytes) in [(400, 400, 0), (1, 70, 1 << 20)] {
        let mut member = Member::after_deletions(1, 1_000, false);
        (0..keys).for_each(|nth| member.put(format!("k{nth}"), value_bytes));
        for stream in 2..2 + watchers as u64 {
            let range_end = format!("l{stream}").into();
            let create = WatchCreateRequest { key: "k".into(), range_end, prev_kv: true, ..Default::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            member.watch(Input::Open { stream });
            member.watch(Input::Request { stream, request, newest: 0 });
        }
        let put =
            |nth| request_op::Request::RequestPut(PutRequest { key: format!("k{nth}").into(), ..Default::default() });
        let success = (0..keys).map(|nth| RequestOp { request: Some(put(nth)) }).collect();
        member.events = 0;
        member.apply(InternalRaftRequest {
            txn: Some(TxnRequest { success, ..Default::default() }),
            ..Default::default()
        });
        member.watch(Input::CatchUp(member.applier.view()));
        assert!(member.events < watchers * keys);
        member.work();
        assert_eq!((member.events, member.canceled, member.watchers.totals().behind), (watchers * keys, 0, 0));
    }
}
