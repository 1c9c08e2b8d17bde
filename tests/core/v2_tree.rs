//! The tree beside a slow model: generated requests have the same results, events and watchers, also after restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockstep_core::member::v2::{Answer, Content, Image, Node, Rows, State, Watch, ttl_s};
use lockstep_proto::etcdserverpb::V2Request;
use lockstep_sim::check::v2::model::{Model, Watcher, clean};
use lockstep_sim::ops::v2::{error_text, event_text, image_text};
use lockstep_testing::soak;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// The bucket of a store.
#[derive(Clone, Debug, Default, PartialEq)]
struct Memory(BTreeMap<Vec<u8>, Vec<u8>>);

impl Rows for Memory {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.0.insert(key.to_vec(), value.to_vec());
    }

    fn delete(&mut self, key: &[u8]) {
        self.0.remove(key);
    }
}

/// A member's tree with its rows.
#[derive(Default)]
struct Member {
    state: State,
    rows: Memory,
}

impl Member {
    fn apply(&mut self, request: &V2Request) -> Result<String, String> {
        Ok(match self.state.apply(request, &mut self.rows).map_err(|error| error_text(&error))? {
            Answer::Changed(event) => event_text(&event),
            Answer::Found(found) => {
                let image = Image::of(&found.node, request.time);
                format!("{} {} at {}", String::from_utf8_lossy(&found.key), image_text(&image), found.index)
            }
            Answer::Expired => "synced".to_owned(),
            other => panic!("{other:?}"),
        })
    }

    fn restart(&mut self) {
        let former = std::mem::replace(&mut self.state, reload(&self.rows));
        assert_eq!(former.index(), self.state.index());
        self.state.succeed(former);
    }

    fn notices(&mut self) -> Vec<(u64, u64)> {
        let notices = self.state.take_notices();
        notices.iter().map(|notice| (notice.watcher, notice.event.as_ref().map_or(0, |event| event.index()))).collect()
    }

    fn root(&mut self) -> Arc<Node> {
        self.state.get(b"/").expect("the root").node
    }
}

fn reload(rows: &Memory) -> State {
    State::load(rows.0.clone().into_iter().collect()).expect("rows")
}

#[derive(Clone, Debug)]
enum Step {
    /// The TTL is in seconds.
    Request(V2Request, Option<i64>),
    Watch {
        key: String,
        is_recursive: bool,
        is_stream: bool,
        back: Option<u64>,
    },
    Unwatch(usize),
    Restart,
}

const START_S: i64 = 1_700_000_000;

fn key() -> impl Strategy<Value = String> {
    let name = || select(vec!["a", "b", "ab", "_h", "c"]);
    let part = prop_oneof![12 => name(), 1 => select(vec!["", ".", ".."])];
    vec(part, 0..4).prop_map(|names| format!("/1/{}", names.join("/")))
}

fn request() -> impl Strategy<Value = Step> {
    let flag = || prop_oneof![3 => Just(None), 1 => any::<bool>().prop_map(Some)];
    let value = || select(vec!["", "x", "y"]);
    let method = prop_oneof![
        8 => Just("PUT"), 3 => Just("DELETE"), 1 => Just("POST"), 1 => Just("QGET"), 2 => Just("SYNC"),
    ];
    let compared = (prop_oneof![4 => Just(""), 1 => value()], prop_oneof![5 => Just(0u64), 1 => 3u64..30]);
    let flags = (any::<bool>(), any::<bool>(), flag(), prop_oneof![6 => Just(None), 1 => Just(Some(true))]);
    let ttl = prop_oneof![3 => Just(None), 2 => (-2_000_000_000i64..6).prop_map(Some), 3 => (0i64..6).prop_map(Some)];
    (method, key(), value(), compared, flags, ttl).prop_map(
        |(method, key, val, (prev_value, prev_index), (dir, recursive, prev_exist, refresh), ttl)| {
            let request = V2Request {
                method: method.to_owned(),
                path: key.into(),
                val: val.into(),
                dir: dir && recursive,
                recursive: recursive && !dir,
                prev_value: prev_value.into(),
                prev_index,
                prev_exist,
                refresh,
                ..V2Request::default()
            };
            Step::Request(request, ttl)
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    let back = prop_oneof![Just(None), (0u64..20).prop_map(Some)];
    let watch = (key(), any::<bool>(), any::<bool>(), back);
    let watch =
        watch.prop_map(|(key, is_recursive, is_stream, back)| Step::Watch { key, is_recursive, is_stream, back });
    prop_oneof![16 => request(), 4 => watch, 1 => any::<usize>().prop_map(Step::Unwatch), 1 => Just(Step::Restart)]
}

proptest! {
    #![proptest_config(soak::property(soak::fixed_or(150, 600), 1))]

    #[test]
    fn the_tree_does_what_the_model_does(steps in vec(step(), 1..120)) {
        // The second member restarts now and then. Afterwards, both have the same rows.
        let (mut model, mut members) = (Model::new(), [Member::default(), Member::default()]);
        for (id, step) in (1..).zip(steps) {
            let now = START_S * 1_000_000_000 + id as i64 * 700_000_001;
            match step {
                Step::Request(mut request, ttl) => {
                    request.time = now;
                    request.expiration = ttl.map_or(0, |ttl| now + ttl * 1_000_000_000);
                    let expected = model.apply(&request);
                    for member in &mut members {
                        prop_assert_eq!(&member.apply(&request), &expected, "{:?}", request);
                    }
                }
                Step::Watch { key, is_recursive, is_stream, back } => {
                    let since = back.map_or(model.index + 1, |back| (model.index + 5).saturating_sub(back).max(1));
                    let watcher = Watcher { id, key: clean(&key), is_recursive, is_stream, since };
                    let watch = Watch { id, key: key.into(), is_recursive, is_stream, since };
                    let expected = model.watch(watcher);
                    for member in &mut members {
                        let found = member.state.watch(watch.clone());
                        let found = found.map(|found| found.event.map(|event| event_text(&event)));
                        let found = found.map_err(|error| error_text(&error));
                        prop_assert_eq!(&found, &expected);
                    }
                }
                Step::Unwatch(at) if !model.watchers.is_empty() => {
                    let gone = model.watchers.remove(at % model.watchers.len());
                    members.iter_mut().for_each(|member| member.state.unwatch(gone.key.as_bytes(), gone.id));
                }
                Step::Unwatch(_) => {}
                Step::Restart => members[1].restart(),
            }
            let mut expected = std::mem::take(&mut model.notices);
            expected.sort_unstable();
            for member in &mut members {
                let mut notices = member.notices();
                notices.sort_unstable();
                prop_assert_eq!(&notices, &expected);
                prop_assert_eq!(member.state.counts().watchers, model.watchers.len() as u64);
            }
        }
        prop_assert_eq!(&members[0].rows, &members[1].rows);
        let (expected, mut found) = (std::mem::take(&mut model.entries), Vec::new());
        let root = members[0].root();
        root.visit(b"/", |path, node| {
            found.push((String::from_utf8_lossy(path).into_owned(), node.expires, node.created, node.modified));
        });
        found.sort_unstable();
        let expected: Vec<_> = expected.into_iter().map(|(path, e)| (path, e.expires, e.created, e.modified)).collect();
        prop_assert_eq!(found, expected);
        prop_assert_eq!(&root, &reload(&members[0].rows).get(b"/").expect("the root").node);
    }

    #[test]
    fn arbitrary_rows_are_refused(rows in vec((vec(any::<u8>(), 0..12), vec(any::<u8>(), 0..40)), 1..6)) {
        prop_assert!(State::load(rows).is_err());
    }
}

fn put(path: &str, value: impl Into<Vec<u8>>) -> V2Request {
    V2Request { method: "PUT".to_owned(), path: path.into(), val: value.into(), time: 1, ..V2Request::default() }
}

#[test]
fn the_history_keeps_a_thousand_events() {
    let mut member = Member::default();
    for value in 0..1_500 {
        member.apply(&put("/1/a", value.to_string())).expect("a set");
    }
    let watch = |since| Watch { id: 1, key: b"/1/a".to_vec(), is_recursive: false, is_stream: false, since };
    for _ in 0..2 {
        assert_eq!(member.state.index(), 1_503);
        let refused = member.state.watch(watch(503)).expect_err("it is cleared");
        assert_eq!(String::from_utf8_lossy(&refused.cause), "the requested history has been cleared [504/503]");
        let oldest = member.state.watch(watch(504)).expect("it is there").event.expect("an event");
        assert_eq!(oldest.index(), 504);
        // A thousand events, the key, and the index.
        assert_eq!(member.rows.0.len(), 1_002);
        member.restart();
    }
}

/// A member that was behind receives a snapshot. Its watchers get the events that are in the snapshot's history.
#[test]
fn watchers_survive_a_snapshot() {
    for (missed, expected) in
        [(0, vec![]), (5, vec![(1, 4), (2, 4), (2, 5), (2, 6), (2, 7), (2, 8)]), (1_000, vec![(1, 4)])]
    {
        let (mut leader, mut behind) = (Member::default(), Member::default());
        for (id, is_stream) in [(1, false), (2, true)] {
            let watch = Watch { id, key: b"/1".to_vec(), is_recursive: true, is_stream, since: 0 };
            behind.state.watch(watch).expect("a watch");
        }
        for value in 0..missed {
            leader.apply(&put("/1/a", value.to_string())).expect("a set");
        }
        let former = std::mem::replace(&mut behind.state, reload(&leader.rows));
        behind.state.succeed(former);
        let mut notices = behind.notices();
        notices.sort_unstable();
        notices.truncate(expected.len());
        assert_eq!(notices, expected, "{missed}");
    }
    // After more events than the history keeps, the watches end.
    let (mut leader, mut behind) = (Member::default(), Member::default());
    behind
        .state
        .watch(Watch { id: 9, key: b"/1".to_vec(), is_recursive: true, is_stream: true, since: 0 })
        .expect("a watch");
    for value in 0..1_001 {
        leader.apply(&put("/1/a", value.to_string())).expect("a set");
    }
    let former = std::mem::replace(&mut behind.state, reload(&leader.rows));
    behind.state.succeed(former);
    assert_eq!((behind.notices(), behind.state.counts().watchers), (vec![(9, 0)], 0));
}

/// A tree that is far deeper than the stack of a thread can be changed, compared, stored and dropped.
#[test]
fn deep_and_wide_trees_need_no_stack() {
    let deep = "/x".repeat(100_000);
    let mut member = Member::default();
    member.apply(&put(&format!("/1{deep}"), "v")).expect("a set");
    let bytes: usize = member.rows.0.iter().map(|(key, value)| key.len() + value.len()).sum();
    assert!(bytes < 6_000_000, "{bytes} bytes");
    let held = member.root();
    member.apply(&put(&format!("/1{deep}"), "w")).expect("a set");
    assert!(held != member.root());
    drop(held);
    member.restart();
    let delete =
        V2Request { method: "DELETE".to_owned(), path: "/1/x".into(), recursive: true, ..V2Request::default() };
    member.apply(&delete).expect("a deletion");
    assert_eq!(member.rows.0.len(), 4, "three events and the index");
}

/// A change costs as much as the watchers that it concerns, not as all of them.
#[test]
fn a_hundred_thousand_watchers_wait_for_their_own_keys() {
    const WATCHERS: u64 = 100_000;
    let mut member = Member::default();
    let key = |id: u64| format!("/1/{}/{id}", id % 1_000);
    for id in 0..WATCHERS {
        let watch = Watch { id, key: key(id).into(), is_recursive: id % 2 == 0, is_stream: true, since: 0 };
        member.state.watch(watch).expect("a watch");
    }
    for id in 0..5_000 {
        let event = member.apply(&put(&key(id), "x")).expect("a set");
        assert_eq!(member.notices(), [(id, id + 4)], "{event}");
    }
    assert_eq!(member.state.counts().watchers, WATCHERS);
    for id in 0..WATCHERS {
        member.state.unwatch(key(id).as_bytes(), id);
    }
    assert_eq!(member.state.counts().watchers, 0);
}

/// Values are in memory once, although the tree and two events have them, also after a restart.
#[test]
fn equal_values_share_their_memory() {
    let mut member = Member::default();
    member.apply(&put("/1/a", vec![b'x'; 100])).expect("a set");
    member.apply(&put("/1/a", vec![b'y'; 100])).expect("a set");
    for _ in 0..2 {
        let node = member.state.get(b"/1/a").expect("the key").node;
        let Content::Value(current) = &node.content else { panic!("a directory") };
        let event = |state: &mut State, since| {
            let watch = Watch { id: 1, key: b"/1/a".to_vec(), is_recursive: false, is_stream: false, since };
            state.watch(watch).expect("a watch").event.expect("an event")
        };
        let (first, second) = (event(&mut member.state, 4), event(&mut member.state, 5));
        let place = |image: &Image| image.value.as_ref().expect("a value").as_ptr();
        assert_eq!(place(&second.node), current.as_ptr());
        assert_eq!(place(second.previous.as_ref().expect("a former value")), place(&first.node));
        member.restart();
    }
}

#[test]
fn remaining_seconds_are_rounded_as_in_go() {
    const SECOND: i64 = 1_000_000_000;
    let cases = [(1, 0, 1), (SECOND, 0, 1), (SECOND + 1, 0, 2), (5, 5, 0), (5, 6, 0), (5, 5 + SECOND, -1), (0, 9, 0)];
    for (expires, now, expected) in cases {
        assert_eq!(ttl_s(expires, now), expected, "{expires} at {now}");
    }
}
