//! Two stores have the same history, and one has a flipped bit in the value of the key `b`. What does not need these
//! bytes gets the same result from both, and whatever meets them leaves the store known as damaged.

use std::sync::Arc;

use lockstep_core::bit_flip::Corrector;
use lockstep_core::member::apply::kv::KvError;
use lockstep_core::member::apply::{range, txn};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::queue::{Goal, Place};
use lockstep_core::member::watch::{self, Effect, Input, Watchers, What};
use lockstep_core::mvcc::read::{RangeOptions, Read, Revision, Write};
use lockstep_core::mvcc::{Backend, CompactProgress, Options, Store, salvage, transfer};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use lockstep_proto::etcdserverpb::range_request::SortTarget;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::mvccpb::Event;
use lockstep_sim::disk::MemDisk;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

struct Open {
    disk: MemDisk,
    store: Store,
    backend: Backend,
}

/// Without packing, each of these has a page to itself.
fn value(key: &str) -> Vec<u8> {
    let mut value = vec![0; 5_000];
    ChaCha8Rng::seed_from_u64(key.as_bytes()[0].into()).fill_bytes(&mut value);
    value
}

impl Open {
    /// Revision 2 has `a`, 3 has `b` and `c`, and 4 has `d`.
    fn sound(packs: bool) -> Open {
        let (disk, options) = (MemDisk::new(), Options { cache_bytes: 0, ..Options::default() });
        let (mut store, backend) = Store::open(Arc::new(disk.clone()), "db", options).expect("a store");
        store.set_packing(packs);
        for keys in [&["a"][..], &["b", "c"], &["d"]] {
            let mut write = store.write();
            keys.iter().for_each(|key| _ = write.put((*key).into(), value(key).into(), 7));
        }
        let mut open = Open { disk, store, backend };
        open.commit();
        open
    }

    fn damaged(packs: bool) -> Open {
        let open = Open::sound(packs);
        open.flip();
        open
    }

    fn flip(&self) {
        let (file, value) = (self.disk.contents("db").expect("the file"), value("b"));
        for at in (0..file.len()).filter(|at| file[*at] == value[0] && file[*at..].starts_with(&value[..32])) {
            self.disk.flip_bit("db", at as u64 + 32, 0).expect("the file");
        }
    }

    fn commit(&mut self) {
        self.store.set_consistent_index(self.store.consistent_index() + 1, 1);
        self.store.publish(0);
        let batch = self.store.seal().expect("the index has moved");
        self.store.committed(self.backend.commit(&batch).expect("a commit"));
    }

    /// The events of each watcher, or `None` if it is canceled. They all catch up together.
    fn watch(&mut self, creates: &[WatchCreateRequest], catch_up_rows: usize) -> Vec<Option<Vec<Event>>> {
        let (view, options) = (self.store.publish(0), watch::Options { catch_up_rows, ..Default::default() });
        let mut inputs = vec![Input::Published { view: view.clone(), changes: [].into() }, Input::Open { stream: 1 }];
        for create in creates {
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) };
            inputs.push(Input::Request { stream: 1, request, newest: view.rev() });
        }
        inputs.extend(vec![Input::CatchUp(view); 30]);
        let mut watchers = Watchers::new(options, ChaCha8Rng::seed_from_u64(0));
        let mut seen = vec![Some(Vec::new()); creates.len()];
        for effect in inputs.into_iter().flat_map(|input| watchers.step(Instant(0), input)) {
            let Effect::Send { response, .. } = effect else { continue };
            match (response.what, &mut seen[response.watch_id as usize]) {
                (What::Events { events, .. }, Some(seen)) => seen.extend_from_slice(events.list()),
                (What::Lost(_), seen) => *seen = None,
                (what, _) => assert_eq!(what, What::Created),
            }
        }
        seen
    }
}

#[test]
fn a_range_fails_only_if_it_returns_the_value_or_sorts_by_it() {
    let stores = [Open::sound(true), Open::damaged(true)];
    let [sound, damaged] = stores.each_ref().map(|open| open.store.view());
    for mut number in 0..5 * 3 * 3 * 2 * 2 * 2 * 2 {
        let mut pick = |choices: i32| {
            let picked = number % choices;
            number /= choices;
            picked
        };
        let request = RangeRequest {
            key: "a".into(),
            range_end: "z".into(),
            sort_target: pick(5),
            sort_order: pick(3),
            limit: pick(3).into(),
            keys_only: pick(2) == 1,
            count_only: pick(2) == 1,
            min_mod_revision: (4 * pick(2)).into(),
            revision: (3 * pick(2)).into(),
            ..Default::default()
        };
        let answer = range::range(&*sound, &request).expect("a sound store");
        let sorts = request.sort_target() == SortTarget::Value && !request.count_only && request.min_mod_revision == 0;
        let returns = answer.kvs.iter().any(|kv| kv.key == "b" && !kv.value.is_empty());
        let expected = (!sorts && !returns).then_some(answer);
        assert!(range::range(&*damaged, &request).ok() == expected, "in a txn: {request:?}");
        assert!(range::short(&damaged, &request, usize::MAX).ok().flatten() == expected, "{request:?}");
    }
}

#[test]
fn a_write_stops_a_member_only_if_the_new_state_depends_on_the_value() {
    enum Needs {
        Nothing,
        ForAnswer,
        ForState,
    }
    let only = |op| TxnRequest { success: vec![RequestOp { request: Some(op) }], ..Default::default() };
    let put = |ignore_lease, ignore_value, prev_kv| {
        let put = PutRequest { key: "b".into(), ignore_lease, ignore_value, prev_kv, ..Default::default() };
        only(Request::RequestPut(put))
    };
    let delete = |prev_kv| {
        only(Request::RequestDeleteRange(DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv }))
    };
    let compare = |target: CompareTarget, result: CompareResult| {
        let (target, result) = (target.into(), result.into());
        let compare = Compare { key: "a".into(), range_end: "z".into(), target, result, target_union: None };
        TxnRequest { compare: vec![compare], ..put(false, false, false) }
    };
    let behind_b = Place { key: "b2".into(), prefix: "b".into(), lease: 7 };
    for (request, needs) in [
        (put(false, false, false), Needs::Nothing),
        (put(true, false, false), Needs::Nothing),
        (only(Request::RequestTxn(put(true, false, false))), Needs::Nothing),
        (put(false, false, true), Needs::ForAnswer),
        (put(true, false, true), Needs::ForAnswer),
        (put(false, true, false), Needs::ForState),
        (delete(false), Needs::Nothing),
        (delete(true), Needs::ForAnswer),
        (compare(CompareTarget::Version, CompareResult::Greater), Needs::Nothing),
        (compare(CompareTarget::Create, CompareResult::Greater), Needs::Nothing),
        (compare(CompareTarget::Mod, CompareResult::Greater), Needs::Nothing),
        (compare(CompareTarget::Lease, CompareResult::Greater), Needs::Nothing),
        (compare(CompareTarget::Value, CompareResult::Greater), Needs::ForState),
        // The key `a` decides this one.
        (compare(CompareTarget::Value, CompareResult::Equal), Needs::Nothing),
        (behind_b.enter(&Goal::Lock), Needs::Nothing),
        (only(Request::RequestRange(behind_b.predecessor(9))), Needs::Nothing),
    ] {
        let [sound, damaged] = [Open::sound(true), Open::damaged(true)].map(|mut open| {
            let mut write = open.store.write();
            (txn::txn(&mut write, &request, &|_| true), write.end())
        });
        match needs {
            Needs::Nothing => assert_eq!(damaged, sound, "{request:?}"),
            Needs::ForAnswer => assert_eq!(damaged, (Err(EtcdError::AnswerLost.into()), sound.1), "{request:?}"),
            Needs::ForState => assert!(matches!(damaged.0, Err(KvError::Storage(_))), "{request:?}"),
        }
    }
}

#[test]
fn a_watcher_is_canceled_only_if_its_events_have_the_value() {
    const NO_PUT: i32 = 0;
    const NO_DELETE: i32 = 1;
    let on = |key: &str, end: &str, start_revision, filters: &[i32], prev_kv| {
        let (key, range_end, filters) = (key.into(), end.into(), filters.to_vec());
        WatchCreateRequest { key, range_end, start_revision, filters, prev_kv, ..Default::default() }
    };
    let table = [
        (on("a", "", 1, &[], true), true),
        (on("b", "", 1, &[], false), false),
        (on("c", "z", 1, &[], true), true),
        (on("a", "z", 1, &[NO_PUT], false), true),
        (on("a", "z", 1, &[NO_PUT], true), false),
        (on("a", "z", 4, &[], false), true),
        (on("a", "z", 4, &[], true), false),
        (on("a", "z", 4, &[NO_DELETE], true), true),
    ];
    let creates = table.clone().map(|(create, _)| create);
    for (packs, rows) in [(true, 1), (true, 2), (true, 512), (false, 1), (false, 512)] {
        let [sound, damaged] = [Open::sound(packs), Open::damaged(packs)].map(|mut open| {
            open.store.write().delete_range(b"a", b"z");
            open.watch(&creates, rows)
        });
        for (((create, goes_on), sound), damaged) in table.iter().zip(sound).zip(damaged) {
            assert!(sound.as_ref().is_some_and(|events| !events.is_empty()));
            assert!(damaged == sound.filter(|_| *goes_on), "packs: {packs}, {rows} rows a step: {create:?}");
        }
    }
}

#[test]
fn whatever_meets_damage_makes_it_known_until_it_ends() {
    const START: Revision = Revision { main: 0, sub: 0 };
    let finders: [fn(&mut Open) -> bool; 7] = [
        |open| open.store.view().range(b"b", b"", RangeOptions::default()).is_err(),
        |open| open.store.write().range(b"b", b"", RangeOptions::default()).is_err(),
        |open| open.store.view().rows(START, 100).is_err(),
        |open| open.store.view().hash_kv(0).is_err(),
        |open| open.store.view().verify(START, usize::MAX).damaged > 0,
        |open| transfer::send(&open.store.view(), START, &mut Vec::new()).is_err(),
        |open| open.backend.defragment().is_err(),
    ];
    let known = |open: &Open| (open.store.view().review_damage().is_some(), open.store.view().known_damage());
    for packs in [true, false] {
        for (nth, finds) in finders.iter().enumerate() {
            let mut open = Open::damaged(packs);
            assert!(finds(&mut open));
            assert_eq!(known(&open), (true, 1), "packs: {packs}, finder {nth}");
            open.flip();
            assert_eq!(known(&open), (false, 0), "packs: {packs}, finder {nth}");
        }
    }

    let mut open = Open::damaged(true);
    assert!(finders[0](&mut open));
    let revision = open.store.write().put("b".into(), "new".into(), 0);
    open.commit();
    assert_eq!(known(&open), (true, 1), "the history has the row");
    open.store.compact(revision).expect("a compaction");
    while open.store.compact_step(10) != CompactProgress::Idle {}
    open.commit();
    assert_eq!(known(&open), (false, 0));
    assert!(open.store.view().with_row(Revision { main: 3, sub: 0 }, |_| ()).is_err());
    assert_eq!(open.store.view().known_damage(), 0, "a compacted row is no damage");
}

/// Calls `check` with the disks of stores that have 100 rows and the index 1, and have just been defragmented.
fn after_defragmentations(check: impl Fn(u64, &MemDisk, &[u8])) {
    // With some of these sizes, the copy has several durable commits and is not compacted, like a large one.
    for sizes in 1..=4 {
        lockstep_core::tunable::draw(sizes);
        let (disk, options) = (MemDisk::new(), Options { copy_step_bytes: 4_096, ..Options::default() });
        let (mut store, mut backend) = Store::open(Arc::new(disk.clone()), "db", options).expect("a store");
        (0..100u8).for_each(|key| _ = store.write().put(vec![key].into(), vec![key; 300].into(), 0));
        store.set_consistent_index(1, 1);
        store.publish(0);
        let batch = store.seal().expect("the index has moved");
        store.committed(backend.commit(&batch).expect("a commit"));
        backend.defragment_begin().expect("a copy");
        while backend.defragment_step().expect("a step").is_none() {}
        check(sizes, &disk, &disk.contents("db").expect("the file"));
    }
    lockstep_core::tunable::draw(0);
}

/// redb returned to the commit before the damaged one, which had the consistent index, but only some of the rows.
#[test]
fn damage_right_after_a_defragmentation_never_opens_a_part_of_the_copy() {
    after_defragmentations(|sizes, disk, file| {
        for at in (4_096..file.len()).step_by(4_096).filter(|at| file[*at] != 0) {
            let damaged = disk.fork();
            damaged.flip_bit("db", at as u64 + 20, 0).expect("the file");
            let opened = Store::open(Arc::new(damaged), "db", Options::default());
            let opened = opened.ok().map(|(mut store, _backend)| store.publish(0).rev());
            assert!(opened.is_none_or(|revision| revision == 101), "sizes {sizes}, offset {at}: {opened:?}");
        }
    });
}

/// A search found such a commit in the free pages. Salvage then skipped the log up to its index, and reported no loss.
#[test]
fn salvage_never_takes_a_part_of_the_copy_for_a_commit() {
    after_defragmentations(|sizes, _, file| {
        let is_list = |at: &usize| file[*at..].windows(15).take(4_096).any(|text| text == b"members_removed");
        let lists = Vec::from_iter((4_096..file.len()).step_by(4_096).filter(is_list));
        let mut whole = 0;
        for kept in &lists {
            let (mut file, disk) = (file.to_vec(), MemDisk::new());
            lists.iter().filter(|at| *at != kept).for_each(|at| file[*at..][..4_096].fill(0));
            disk.plant("db", &file).expect("a path");
            for commit in salvage::commits(&disk, "db", &Corrector::with_budget(0)).expect("damage is no error") {
                whole += usize::from(commit.index().is_some());
                assert!(commit.index().is_none() || commit.row_count() == 100, "sizes {sizes}, list at {kept}");
            }
        }
        assert!(whole > 0, "sizes {sizes}");
    });
}
