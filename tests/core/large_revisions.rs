//! The events of a very large revision stay in the store until the client takes them. The client gets the same
//! responses as if they had been in memory, and one that takes none pins its view only for a while. The
//! compressed rows of a watcher that catches up stay packed until then.

use std::sync::Arc;

use lockstep_core::member::watch::{
    Driver, Effect, Events, Feed, Input, MaybeUnread, Options, Response, Subscriber, Watchers, What,
};
use lockstep_core::mvcc::read::{Error, Read, Write};
use lockstep_core::mvcc::{Backend, CompactProgress, Store, View};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::watch_create_request::FilterType;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use lockstep_sim::disk::MemDisk;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

const KEYS: usize = 2_000;
/// It deletes half of the keys, puts the others again, and creates one.
const LARGE: i64 = 3;

#[derive(Default)]
struct Client {
    responses: Vec<Response>,
    is_catch_up_due: bool,
}

impl Driver for Client {
    fn perform(&mut self, _: &Watchers, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Send { response, .. } => self.responses.push(response),
                Effect::CatchUp => self.is_catch_up_due = true,
            }
        }
    }
}

fn store() -> (Store, Backend) {
    let (mut store, backend) = Store::open(Arc::new(MemDisk::new()), "db", Default::default()).expect("a store");
    let key = |nth: usize| format!("key/{nth:04}").into();
    let mut txn = store.write();
    (0..KEYS).for_each(|nth| _ = txn.put(key(nth), vec![nth as u8; 5_000].into(), 0));
    drop(txn);
    let mut txn = store.write();
    txn.delete_range(&key(0), &key(KEYS / 2));
    (KEYS / 2..=KEYS).for_each(|nth| _ = txn.put(key(nth), vec![b'v'; 5_000].into(), 7));
    drop(txn);
    (store, backend)
}

fn watch(view: &Arc<View>, create: &WatchCreateRequest, leaves_unread: bool) -> (Subscriber, Client) {
    let watchers = Watchers::new(Options::default(), ChaCha8Rng::seed_from_u64(0));
    let mut subscriber = Subscriber::new(watchers, Arc::new(Feed::new(1, view.rev())), 0);
    if leaves_unread {
        subscriber.leave_events_unread();
    }
    let mut client = Client::default();
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) };
    for input in [Input::Open { stream: 1 }, Input::Request { stream: 1, request, newest: view.rev() }] {
        subscriber.step(Instant(0), input, &mut client);
    }
    while std::mem::take(&mut client.is_catch_up_due) {
        subscriber.step(Instant(0), Input::CatchUp(view.clone()), &mut client);
    }
    // Unread events take less memory.
    client.responses.iter_mut().for_each(|response| response.charge = 0);
    (subscriber, client)
}

fn of_all_keys() -> WatchCreateRequest {
    WatchCreateRequest {
        key: "key/".into(),
        range_end: "key0".into(),
        start_revision: LARGE,
        prev_kv: true,
        ..Default::default()
    }
}

fn events(response: &mut Response) -> Option<&mut Arc<Events>> {
    if let What::Events { events, .. } = &mut response.what { Some(events) } else { None }
}

#[test]
fn unread_events_equal_those_in_memory() {
    let view = store().0.publish(1);
    for create in [
        of_all_keys(),
        WatchCreateRequest { prev_kv: false, ..of_all_keys() },
        WatchCreateRequest { fragment: true, ..of_all_keys() },
        WatchCreateRequest { key: "key/0700".into(), range_end: "key/1310".into(), ..of_all_keys() },
        WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..of_all_keys() },
        WatchCreateRequest { filters: vec![FilterType::Nodelete.into()], ..of_all_keys() },
    ] {
        let mut responses = watch(&view, &create, true).1.responses;
        assert!(responses.len() > 1, "{create:?}");
        for events in responses.iter_mut().filter_map(events) {
            let read = events.unread().expect("the revision is large").read(|| view.clone()).expect("its rows");
            assert_eq!((read.encoded_len(), read.count()), (events.encoded_len(), events.count()));
            *events = Arc::new(read);
        }
        assert!(responses == watch(&view, &create, false).1.responses, "{create:?}");
    }
}

#[test]
fn packed_events_equal_those_in_memory_in_chunks_of_any_size() {
    let (mut store, mut backend) = store();
    let first = store.revision() + 1;
    for nth in 0..60 {
        let key = bytes::Bytes::from(format!("key/{:04}", KEYS - nth % 40));
        match nth % 4 {
            0 => _ = store.write().delete_range(&key, b""),
            1 => _ = store.write().put(key, "short".into(), 0),
            _ => _ = store.write().put(key, vec![nth as u8; 3_000].into(), 7),
        }
    }
    store.publish(1);
    let batch = store.seal().expect("changes");
    store.committed(backend.commit(&batch).expect("a commit"));
    let view = store.publish(2);

    let all = WatchCreateRequest { start_revision: first, ..of_all_keys() };
    for create in [
        WatchCreateRequest { prev_kv: false, ..all.clone() },
        WatchCreateRequest { key: "key/1998".into(), range_end: Default::default(), ..all.clone() },
        WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..all.clone() },
        all,
    ] {
        let mut in_memory = watch(&view, &create, false).1.responses;
        let mut packed = watch(&view, &create, true).1.responses;
        let expected = events(&mut in_memory[1]).expect("events");
        let unread = events(&mut packed[1]).expect("events").unread().expect("the rows are compressed");
        for chunk_bytes in [1, 10_000, usize::MAX] {
            let (mut encoded, mut position) = (Vec::new(), Some(0));
            while let Some(from) = position {
                let until_bytes = chunk_bytes.saturating_add(encoded.len());
                let no_view = || unreachable!("packed rows need no view");
                position = unread.encode(from, no_view, &mut encoded, until_bytes).expect("its rows");
            }
            assert!(encoded == *expected.encoded(), "{create:?}, {chunk_bytes}");
        }
        assert_eq!(events(&mut packed[1]).map(|events| events.encoded_len()), Some(expected.encoded_len()));
    }
}

#[test]
fn a_compaction_at_the_revision_leaves_gaps_where_a_key_has_changed_twice() {
    let (mut store, mut backend) = store();
    let mut txn = store.write();
    for nth in (0..KEYS).chain([0, KEYS / 2]) {
        txn.put(format!("key/{nth:04}").into(), vec![nth as u8; 5_000].into(), 0);
    }
    drop(txn);
    store.publish(1);
    store.compact(LARGE + 1).expect("a compaction");
    store.publish(2);
    while store.compact_step(1_000) != CompactProgress::Idle {}
    let batch = store.seal().expect("changes");
    store.committed(backend.commit(&batch).expect("a commit"));
    let view = store.publish(3);

    let create = WatchCreateRequest { start_revision: LARGE + 1, ..of_all_keys() };
    let (mut subscriber, mut client) = watch(&view, &create, true);
    // The rows of that revision stay, so a slow client gets them from a later view.
    subscriber.step(Instant(30_000), Input::Tick, &mut client);
    let events = events(&mut client.responses[1]).expect("events");
    *events = Arc::new(events.unread().expect("they are large").read(|| view.clone()).expect("its rows"));
    assert_eq!(events.count(), KEYS);
    assert!(client.responses == watch(&view, &create, false).1.responses);
}

#[test]
fn a_view_stays_pinned_until_its_client_has_taken_nothing_for_30_seconds() {
    let (mut store, _) = store();
    let view = store.publish(1);
    let (mut subscriber, mut client) = watch(&view, &of_all_keys(), true);
    let unread = events(&mut client.responses[1]).expect("events").unread().expect("they are large").clone();
    let before = store.publish(2);
    store.compact(LARGE).expect("a compaction");
    let after = store.publish(3);
    assert!(unread.read(|| after.clone()).is_ok());

    assert!(!subscriber.watchers().needs_tick(Instant(29_000)) && subscriber.watchers().needs_tick(Instant(30_000)));
    subscriber.step(Instant(30_000), Input::Tick, &mut client);
    assert_eq!(Arc::strong_count(&view), 2);
    subscriber.step(Instant(60_000), Input::Tick, &mut client);
    assert_eq!(Arc::strong_count(&view), 1);
    assert!(unread.read(|| before).is_ok());
    assert_eq!(unread.read(|| after).err(), Some(Error::Compacted));
}

#[test]
fn deletions_without_previous_values_outlast_a_compaction() {
    let (mut store, _) = store();
    let create = WatchCreateRequest { prev_kv: false, filters: vec![FilterType::Noput.into()], ..of_all_keys() };
    let (mut subscriber, mut client) = watch(&store.publish(1), &create, true);
    store.write().put("other".into(), "".into(), 0);
    store.publish(2);
    store.compact(LARGE + 1).expect("a compaction");
    subscriber.step(Instant(30_000), Input::Tick, &mut client);
    let unread = events(&mut client.responses[1]).expect("events").unread().expect("they are large");
    assert_eq!(unread.read(|| store.publish(3)).expect("events").count(), KEYS / 2);
}

#[test]
fn each_watcher_of_a_single_key_gets_its_event_through_a_stream_that_fills_up() {
    let (mut store, _) = store();
    let (before, options) = (store.publish(1), Options { stream_bytes: 20_000, ..Options::default() });
    let feed = Arc::new(Feed::new(1, before.rev()));
    let mut subscriber = Subscriber::new(Watchers::new(options, ChaCha8Rng::seed_from_u64(0)), feed.clone(), 0);
    subscriber.leave_events_unread();
    let (mut client, key) = (Client::default(), |nth: i64| format!("key/{nth:04}"));
    subscriber.step(Instant(0), Input::Open { stream: 1 }, &mut client);
    for nth in 1..=6_000 {
        let create = WatchCreateRequest { key: key(nth).into(), watch_id: nth, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        subscriber.step(Instant(0), Input::Request { stream: 1, request, newest: before.rev() }, &mut client);
    }
    let mut txn = store.write();
    (1..=6_000).for_each(|nth| _ = txn.put(key(nth).into(), vec![0; 1_000].into(), 0));
    drop(txn);
    let (view, mut served, mut steps) = (store.publish(2), Vec::new(), 0);
    let _ = feed.publish(&view, &Arc::default());
    subscriber.work(Instant(0), 1, &mut client);
    while client.is_catch_up_due || !client.responses.is_empty() {
        while std::mem::take(&mut client.is_catch_up_due) {
            subscriber.step(Instant(0), Input::CatchUp(view.clone()), &mut client);
            steps += 1;
        }
        for mut response in std::mem::take(&mut client.responses) {
            let Response { watch_id, charge, .. } = response;
            if let Some(events) = events(&mut response) {
                let read = events.unread().expect("the revision is large").read(|| view.clone()).expect("its rows");
                assert!(matches!(read.list(), [event] if event.kv.as_ref().is_some_and(|kv| kv.key == key(watch_id))));
                served.push(watch_id);
            }
            subscriber.step(Instant(0), Input::Taken { stream: 1, charge }, &mut client);
        }
    }
    served.sort_unstable();
    assert!(served.into_iter().eq(1..=6_000));
    assert!(steps < 3_000, "the revision is read once, but there were {steps} steps");
}
