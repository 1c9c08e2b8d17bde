//! A request costs by its answer. The keys were not written in order, and these tests count the reads of the file.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::apply::outline::{ChunkSource, Outline, Rows};
use lockstep_core::member::apply::range;
use lockstep_core::member::watch::{Effect, Input, MaybeUnread, Response, Watchers, What};
use lockstep_core::mvcc::read::Write;
use lockstep_core::mvcc::{Backend, Options, Store, View};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest};
use lockstep_proto::mvccpb::KeyValue;
use lockstep_sim::disk::MemDisk;
use prost::Message;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

const KEYS: u64 = 20_000;
/// So many of them share a page.
const PAGE_ROWS: u64 = 20;

struct Filled {
    disk: MemDisk,
    view: Arc<View>,
    _open: (Store, Backend),
}

fn key(nth: u64) -> Bytes {
    format!("k{:02}/{:08x}", nth % 97, nth.wrapping_mul(2_654_435_761) as u32).into()
}

/// Every thousandth key has a lease, and some keys have changed again. The store was opened anew.
fn filled() -> Filled {
    let (disk, options) = (MemDisk::new(), Options { cache_bytes: 64 << 10, ..Options::default() });
    let (mut store, mut backend) = Store::open(Arc::new(disk.clone()), "db", options).expect("a store");
    backend.keep().expect("a file");
    for nth in (0..KEYS).chain((0..KEYS).step_by(70)) {
        store.write().put(key(nth), vec![nth as u8; 60].into(), i64::from(nth % 1_000 == 0) * 7);
    }
    store.publish(1);
    let batch = store.seal().expect("changes");
    store.committed(backend.commit(&batch).expect("a commit"));
    drop((store, backend));
    let mut open = Store::open(Arc::new(disk.clone()), "db", options).expect("a store");
    Filled { disk, view: open.0.publish(1), _open: open }
}

impl Filled {
    fn counting<T>(&self, work: impl FnOnce(&Arc<View>) -> T) -> (T, u64) {
        let before = self.disk.counters().reads;
        (work(&self.view), self.disk.counters().reads - before)
    }
}

fn all() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

/// As a server sends it, with `memory_bytes` to gather rows in.
fn in_chunks(view: &View, request: &RangeRequest, memory_bytes: usize) -> RangeResponse {
    let gather = |rows: &mut Rows| {
        if let Some(bytes) = rows.wanted_bytes() {
            rows.gather(view, bytes.min(memory_bytes), |used| assert!(used <= memory_bytes)).expect("rows");
        }
    };
    let mut rows = Rows::of_range(request.clone(), range::select(view, request).expect("rows").revisions);
    gather(&mut rows);
    let (mut outline, mut body) = (Outline::of_range(view, rows, &Default::default()).expect("rows"), Vec::new());
    let mut is_last = false;
    while !is_last {
        let mut chunk = Vec::new();
        outline.next_rows().into_iter().for_each(gather);
        is_last = outline.fill(view, &mut chunk).expect("a chunk");
        body.append(&mut chunk);
    }
    assert_eq!(body.len() as u64, outline.encoded_bytes());
    RangeResponse::decode(&body[..]).expect("an answer")
}

#[test]
fn a_long_list_does_not_read_a_page_for_each_key() {
    let filled = filled();
    let (whole, reads) = filled.counting(|view| range::short(view, &all(), usize::MAX).expect("rows").expect("all"));
    assert!(whole.kvs.len() as u64 == KEYS && whole.kvs.is_sorted_by(|a, b| a.key < b.key));
    assert!(reads < KEYS / PAGE_ROWS, "{reads}");
    let (of_txn, reads) = filled.counting(|view| range::range(&**view, &all()).expect("rows"));
    assert!(of_txn == whole && reads < KEYS / PAGE_ROWS, "{reads}");
    let (chunked, reads) = filled.counting(|view| in_chunks(view, &all(), usize::MAX));
    assert!(chunked.kvs == whole.kvs && reads < KEYS / PAGE_ROWS, "{reads}");
    assert!(in_chunks(&filled.view, &all(), 100_000).kvs == whole.kvs);
}

#[test]
fn the_index_answers_what_needs_no_value() {
    let filled = filled();
    let whole = range::range(&*filled.view, &all()).expect("rows").kvs;
    let keys = Vec::from_iter(whole.iter().cloned().map(|kv| KeyValue { value: "".into(), ..kv }));
    assert!(keys.iter().any(|kv| kv.lease == 7));
    let first = |key: fn(&KeyValue) -> i64| vec![whole.iter().min_by_key(|kv| key(kv)).expect("a key").clone()];
    let sorted = |target: SortTarget, order: SortOrder| RangeRequest {
        sort_target: target.into(),
        sort_order: order.into(),
        limit: 1,
        ..all()
    };
    let newest = first(|kv| -kv.mod_revision);
    for (request, expected) in [
        (RangeRequest { keys_only: true, ..all() }, keys),
        (RangeRequest { min_mod_revision: newest[0].mod_revision, ..all() }, newest.clone()),
        (RangeRequest { max_create_revision: 2, ..all() }, first(|kv| kv.create_revision)),
        (sorted(SortTarget::Mod, SortOrder::Descend), newest),
        (sorted(SortTarget::Create, SortOrder::Ascend), first(|kv| kv.create_revision)),
        (sorted(SortTarget::Version, SortOrder::Descend), first(|kv| -kv.version)),
    ] {
        let (found, reads) = filled
            .counting(|view| [in_chunks(view, &request, usize::MAX), range::range(&**view, &request).expect("rows")]);
        assert!(in_chunks(&filled.view, &request, 0).kvs == expected, "{request:?}");
        assert!(found.iter().all(|found| found.kvs == expected), "{request:?}");
        assert!(reads < 300, "{reads} reads for {request:?}");
    }
}

#[test]
fn a_resumed_watch_of_few_keys_reads_only_their_rows() {
    let filled = filled();
    for (key, range_end, count) in [(key(70), "", 2), ("k05/".into(), "k050", 210)] {
        let create = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: 1,
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let (events, reads) = filled.counting(|view| {
            let mut watchers = Watchers::new(Default::default(), ChaCha8Rng::seed_from_u64(0));
            let published = Input::Published { view: view.clone(), changes: Arc::default() };
            let inputs = [published, Input::Open { stream: 1 }, Input::Request { stream: 1, request, newest: 0 }];
            let inputs = inputs.into_iter().chain([Input::CatchUp(view.clone())]);
            let events = inputs.flat_map(|input| watchers.step(Instant(0), input)).map(|effect| match effect {
                Effect::Send { response: Response { what: What::Events { events, .. }, .. }, .. } => events.count(),
                _ => 0,
            });
            let events = events.sum::<usize>();
            assert_eq!(watchers.totals().behind, 0);
            events
        });
        assert!(events == count && reads <= 3 * count as u64, "{events} events, {reads} reads");
    }
}
