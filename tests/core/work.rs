//! Requests that are short, but name much work: they are cheap, counted as what they are, or refused.

use std::cell::Cell;

use bytes::Bytes;
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::{Response, range, txn};
use lockstep_core::member::fair::{cost, work};
use lockstep_core::member::tenants::history::{self, Space};
use lockstep_core::mvcc::read::{Detail, Error, RangeOptions, RangeResult, Read};
use lockstep_core::mvcc::{Size, View};
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::range_request::SortTarget;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::locksteppb::Tenant;
use lockstep_proto::mvccpb::KeyValue;
use lockstep_testing::soak;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::deferring::{Member, adding};

const MIB: usize = 1 << 20;
const LIMITS: work::Limits = work::Limits::DEFAULT;

fn txn(ops: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest { success: ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect(), ..Default::default() }
}

fn entry(ops: impl IntoIterator<Item = Request>) -> InternalRaftRequest {
    InternalRaftRequest { txn: Some(txn(ops)), ..Default::default() }
}

fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Request {
    Request::RequestPut(PutRequest { key: key.into(), value: value.into(), ..Default::default() })
}

fn keep(nth: usize) -> Request {
    Request::RequestPut(PutRequest { key: format!("k{nth}").into(), ignore_value: true, ..Default::default() })
}

fn all() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

fn delete_all() -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false })
}

fn only(compare: Compare) -> Request {
    Request::RequestTxn(TxnRequest { compare: vec![compare], ..Default::default() })
}

/// Holds for all keys.
fn compare_all(target: CompareTarget) -> Request {
    let (result, target_union) = (CompareResult::NotEqual.into(), Some(TargetUnion::Lease(1)));
    only(Compare { key: "k".into(), range_end: "l".into(), target: target.into(), result, target_union })
}

fn compact(member: &mut Member) {
    let compaction = Some(CompactionRequest { revision: member.applier.view().rev(), physical: false });
    member.apply(InternalRaftRequest { compaction, ..Default::default() });
    member.settle();
}

/// The keys are put at revision 2.
fn filled(keys: usize, value_bytes: usize) -> Member {
    let mut member = Member::new(Some(4_096));
    member.apply(entry((0..keys).map(|nth| put(format!("k{nth}"), vec![1; value_bytes]))));
    member
}

/// etcd's rule, for one compare at a time.
fn holds(view: &View, compare: &Compare) -> bool {
    let mut kvs = view.range(&compare.key, &compare.range_end, RangeOptions::default()).expect("rows").kvs;
    if kvs.is_empty() && compare.target() == CompareTarget::Value {
        return false;
    }
    kvs.extend(kvs.is_empty().then(KeyValue::default));
    kvs.iter().all(|kv| {
        let order = match &compare.target_union {
            Some(TargetUnion::Value(value)) => kv.value[..].cmp(value),
            Some(TargetUnion::Version(version)) => kv.version.cmp(version),
            other => panic!("{other:?}"),
        };
        [order.is_eq(), order.is_gt(), order.is_lt(), order.is_ne(), true][compare.result as usize]
    })
}

proptest! {
    #![proptest_config(soak::property(100, 52))]

    #[test]
    fn compares_hold_together_as_each_does_alone(
        puts in vec(("[\x00ab]{1,2}", "[xy]?"), 0..15),
        drawn in vec(("[\x00ab]{0,2}", "[\x00ab]{0,3}", 0..5, proptest::option::of("[xy]?"), 0..4_i64), 1..40),
    ) {
        let mut member = Member::new(None);
        puts.into_iter().for_each(|(key, value)| _ = member.apply(entry([put(key, value)])));
        let compares = Vec::from_iter(drawn.into_iter().map(|(key, end, result, value, version)| {
            let (target, operand) = match value {
                Some(value) => (CompareTarget::Value, TargetUnion::Value(value.into())),
                None => (CompareTarget::Version, TargetUnion::Version(version)),
            };
            let (key, range_end) = (key.into(), end.into());
            Compare { key, range_end, result, target: target.into(), target_union: Some(operand) }
        }));
        let id = member.apply(entry(compares.iter().cloned().map(only)));
        let Ok(Response::Txn(answer)) = &member.replies[&id] else { panic!("no answer") };
        for (compare, op) in compares.iter().zip(&answer.responses) {
            let Some(response_op::Response::ResponseTxn(inner)) = &op.response else { panic!("{op:?}") };
            prop_assert_eq!(inner.succeeded, holds(&member.applier.view(), compare), "{:?}", compare);
        }
    }

    #[test]
    fn a_sort_by_value_needs_only_parts_of_the_values(values in vec("(a{15}[ab]){0,3}[ab]?", 0..30), descends: bool) {
        let mut member = Member::new(None);
        member.apply(entry(values.into_iter().enumerate().map(|(nth, value)| put(format!("k{nth}"), value))));
        let (view, sort_order) = (member.applier.view(), 1 + i32::from(descends));
        let request = RangeRequest { sort_target: SortTarget::Value.into(), sort_order, ..all() };
        let mut rows = range::select(&view, &all()).expect("rows").revisions;
        range::sort_by_value(&view, &mut rows, descends, 0).expect("a sort");
        let expected = range::range(&*view, &request).expect("a range").kvs.into_iter().map(|kv| kv.key);
        prop_assert_eq!(Vec::from_iter(expected), Vec::from_iter(rows.iter().map(|row| format!("k{}", row.sub))));
    }
}

/// Counts the keys that are read.
struct Counting<'a>(&'a View, Cell<usize>);

impl Read for Counting<'_> {
    fn rev(&self) -> i64 {
        self.0.rev()
    }

    fn compact_rev(&self) -> i64 {
        self.0.compact_rev()
    }

    fn range(&self, key: &[u8], end: &[u8], options: RangeOptions) -> Result<RangeResult, Error> {
        self.0.range(key, end, options).inspect(|found| self.1.update(|keys| keys + found.kvs.len()))
    }

    fn scan(&self, key: &[u8], end: &[u8], detail: Detail, f: &mut dyn FnMut(&KeyValue) -> bool) -> Result<(), Error> {
        self.0.scan(key, end, detail, &mut |kv| {
            self.1.update(|keys| keys + 1);
            f(kv)
        })
    }
}

#[test]
fn a_key_is_read_once_for_all_compares_of_a_target() {
    let member = filled(2_500, 1);
    let view = member.applier.view();
    for target in (0..).map_while(|number: i32| CompareTarget::try_from(number).ok()) {
        let reader = Counting(&view, Cell::new(0));
        txn::check_readable(&reader, &txn(vec![compare_all(target); 1_000])).expect("readable rows");
        assert_eq!(reader.1.get(), 2_500, "{target:?}");
    }
}

#[test]
fn a_compare_that_a_compaction_overtakes_is_not_false() {
    let mut member = filled(1, 1);
    let old = member.applier.view();
    member.apply(entry([put("k0", "new")]));
    compact(&mut member);
    for range_end in ["", "l"].map(Bytes::from) {
        let compare = vec![Compare { key: "k0".into(), range_end, ..Default::default() }];
        let answer = txn::txn_readonly(&*old, &TxnRequest { compare, ..Default::default() });
        assert_eq!(answer, Err(Error::Overtaken.into()));
    }
}

#[test]
fn a_read_costs_what_it_finds_at_its_revision() {
    for later in [entry([delete_all()]), entry((0..1_000).map(|nth| put(format!("k{nth}"), "")))] {
        let mut member = filled(1_000, 1_000);
        member.apply(later);
        let (view, old) = (member.applier.view(), RangeRequest { revision: 2, ..all() });
        let id = member.apply(entry([Request::RequestRange(old.clone())]));
        let Ok(Response::Deferred(deferred)) = &member.replies[&id] else { panic!("no rows") };
        let memory = work::of_answer(&view, Command::Range(&old), LIMITS).expect("a size").bytes;
        let costs =
            [cost::of_ranges(&view, [&old]), cost::of_reads(&view, Command::Range(&old)), deferred.cost(), memory];
        assert!(costs.iter().all(|cost| (1_000_000..1_500_000).contains(cost)), "{costs:?}");
    }
}

#[test]
fn an_answer_counts_with_the_puts_of_its_own_txn_and_beside_a_range_that_fails() {
    let failing = Request::RequestRange(RangeRequest { key: "a".into(), revision: 99, ..Default::default() });
    let request = txn([put("k", vec![0; 999]), failing].into_iter().chain(vec![Request::RequestRange(all()); 50]));
    let size = work::of_answer(&Member::new(None).applier.view(), Command::Txn(&request), LIMITS);
    assert_eq!(size, Ok(Size { keys: 50, bytes: 50_000 }));
}

#[test]
fn only_requests_above_a_limit_are_refused_with_its_name() {
    let (many, large) = (filled(100_001, 1), filled(65, MIB));
    let list = Request::RequestRange(all());
    let sorted =
        Request::RequestRange(RangeRequest { sort_target: SortTarget::Value.into(), keys_only: true, ..all() });
    for (member, request, limit) in [
        (&many, txn(vec![compare_all(CompareTarget::Mod); 1_000]), ""),
        (&many, txn(vec![delete_all(); 1_000]), ""),
        (&many, txn([compare_all(CompareTarget::Lease)]), "compared or kept rows"),
        (&many, txn(vec![list.clone(); 80]), ""),
        (&many, txn(vec![list; 90]), "keys in ranges"),
        (&large, txn([compare_all(CompareTarget::Lease)]), ""),
        (&large, txn([compare_all(CompareTarget::Value)]), "compared or kept bytes"),
        (&large, txn(vec![sorted; 128]), "keys in ranges"),
        (&large, txn((0..63).map(keep)), ""),
        (&large, txn((0..65).map(keep)), "compared or kept bytes"),
    ] {
        let (view, command) = (member.applier.view(), Command::Txn(&request));
        let check =
            |limits| work::of_answer(&view, command, limits).and(work::check_applied(&view, command, limits, MIB));
        for most in [0, 1 << 30, u64::MAX] {
            assert_eq!(check(work::Limits { compared: Size { keys: most, bytes: most }, range_keys: most }), Ok(()));
        }
        let checked = check(LIMITS);
        assert_eq!(checked.err().map_or("", |excess| excess.name), limit, "{:?}", request.success[0]);
    }
}

#[test]
fn small_deletions_leave_a_sweep_for_a_large_one() {
    let mut member = filled(20_000, 1);
    member.apply(entry((0..5_000).map(|nth| put(format!("a{nth}"), ""))));
    let small = (0..5_000).map(|nth| {
        let (key, range_end) = (format!("a{nth}").into(), format!("a{nth}\0").into());
        Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
    });
    member.apply(entry(small.chain([delete_all()])));
    assert!(member.applier.view().live_key_count() >= 20_000, "the large deletion was done at once");
}

#[test]
fn kept_values_count_and_wait_for_the_store() {
    let mut member = filled(1, MIB);
    let (view, request) = (member.applier.view(), txn([keep(0)]));
    assert!(cost::of_write(Command::Txn(&request), || &view) > MIB as u64 && work::may_rewrite(&view));
    let (mut id, mut last) = (member.applier.applied(), 0);
    while id == member.applier.applied() {
        (last, id) = (id, member.apply(entry([keep(0)])));
        assert!(id < 140, "the entries do not wait");
    }
    assert!(last > 100 && !work::may_rewrite(&member.applier.view()));
    member.settle();
    assert!(member.replies[&id].is_ok());
}

#[test]
fn tenants_with_history_leave_space_for_the_others() {
    let mut member = Member::new(None);
    for name in ["a", "b", "c", "d"] {
        let prefixes = vec![name.into()];
        member.apply(adding(Tenant { name: name.into(), prefixes, max_keys: 9, ..Default::default() }));
    }
    let write = |member: &mut Member, key: &'static str| {
        let space = Space { quota_bytes: MIB as u64, size_bytes: member.applier.view().size_bytes() };
        assert!(space.size_bytes < space.quota_bytes - 10_000, "{key} has filled the store");
        let request = entry([put(key, vec![0; 2_000])]);
        let command = Command::of(&request).expect("a txn");
        let reserved = history::reserve(member.applier.tenants(), command, space, &|_| Size::default());
        reserved.map(|_| member.apply(request)).is_ok()
    };
    let puts = ["a", "b", "c"].map(|key| (0..1_000).take_while(|_| write(&mut member, key)).count());
    assert!(puts[0] > 400 && puts[2] > 5, "{puts:?}");
    assert!(write(&mut member, "d") && !write(&mut member, "a"));
    compact(&mut member);
    assert!(member.history_bytes("a") == 0 && write(&mut member, "a"));
}

#[test]
fn only_a_tenant_with_a_quota_stops_before_the_alarm() {
    let plain = Tenant { name: "a".into(), prefixes: vec!["a".into()], weight: 2, write_rate: 9, ..Default::default() };
    for (max_keys, max_bytes, stops) in [(0, 0, false), (9, 0, true), (0, 9_000, true)] {
        let (mut member, request) = (Member::new(None), entry([put("a", vec![0; 2_000])]));
        member.apply(adding(Tenant { max_keys, max_bytes, ..plain.clone() }));
        (0..5).for_each(|_| _ = member.apply(request.clone()));
        let (tenants, space) = (member.applier.tenants(), Space { quota_bytes: 100_000, size_bytes: 95_000 });
        let reserved = history::reserve(tenants, Command::of(&request).expect("a txn"), space, &|_| Size::default());
        assert_eq!([reserved.is_err(), history::is_pressing(tenants, space)], [stops; 2]);
    }
}

#[test]
fn an_answer_is_as_long_as_the_rows_that_it_returns() {
    let mut member = filled(10, 10_000);
    member.apply(entry([keep(0)]));
    let descending = |target: SortTarget| RangeRequest { sort_target: target.into(), sort_order: 2, ..all() };
    for (read, values) in [
        (all(), 10),
        (RangeRequest { keys_only: true, ..all() }, 0),
        (RangeRequest { count_only: true, limit: 5, ..all() }, 0),
        (RangeRequest { min_mod_revision: 3, ..all() }, 1),
        (RangeRequest { max_mod_revision: 2, ..all() }, 9),
        (RangeRequest { limit: 2, ..all() }, 2),
        (RangeRequest { limit: 2, ..descending(SortTarget::Mod) }, 2),
        (RangeRequest { limit: 3, ..descending(SortTarget::Value) }, 3),
    ] {
        let before = work::returned_bytes(&member.applier.view(), Command::Range(&read));
        let id = member.apply(entry([Request::RequestRange(read.clone())]));
        let Ok(Response::Deferred(deferred)) = &member.replies[&id] else { panic!("no rows") };
        assert_eq!([before / 10_000, work::returned_by_deferred(deferred) / 10_000], [values; 2], "{read:?}");
    }
}

/// The operator disarms the alarm when the fastest member has answered the compaction.
#[test]
fn a_compaction_raises_no_alarm_and_is_answered_when_its_space_is_free() {
    let mut member = filled(10, 10_000);
    member.apply(entry([delete_all()]));
    member.applier.set_quota(Some(80_000));
    let compaction = Some(CompactionRequest { revision: 3, physical: true });
    let id = member.apply(InternalRaftRequest { compaction, ..Default::default() });
    while !member.replies.contains_key(&id) {
        let early = member.apply(entry([put("a", "")]));
        assert!(member.replies.contains_key(&early) && early < 100);
        member.work();
    }
    let next = member.apply(entry([put("a", "")]));
    assert!(member.replies[&next].is_ok() && member.alarms == 0);
    member.apply(entry([put("a", vec![0; 80_000])]));
    assert_eq!(member.alarms, 1);
}
