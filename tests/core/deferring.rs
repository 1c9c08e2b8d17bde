//! Two members apply the same random entries. One does everything at once. The other reads the rows of its answers
//! later, and leaves deletions to sweeps. No client may see a difference.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::apply::outline::{ChunkSource, Outline};
use lockstep_core::member::apply::{Applier, Deferred, Effect, Input, Reply, Response, range};
use lockstep_core::member::check;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::work;
use lockstep_core::member::tenants::history;
use lockstep_core::member::watch::{self, Watchers, What};
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{Backend, Options, Size, Store, View};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::*;
use lockstep_proto::locksteppb::{Tenant, TenantChange};
use lockstep_proto::mvccpb::Event;
use lockstep_proto::raftpb::Entry;
use lockstep_sim::disk::MemDisk;
use lockstep_testing::soak;
use prost::Message;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

const LEASES: i64 = 3;

/// The apply machine and the watchers of a member. The test decides when their background work is done.
pub struct Member {
    pub applier: Applier,
    backend: Backend,
    disk: Arc<MemDisk>,
    due: Vec<Input>,
    pub replies: BTreeMap<u64, Result<Response, EtcdError>>,
    watchers: Watchers,
    /// How often the member wanted to raise `NOSPACE`.
    pub alarms: usize,
    is_behind: bool,
    events: BTreeMap<i64, Vec<Event>>,
}

impl Member {
    pub fn new(sweep_keys: Option<usize>) -> Member {
        let mut member = Member::open(Arc::new(MemDisk::new()));
        member.applier.set_deferring(sweep_keys);
        member
    }

    fn open(disk: Arc<MemDisk>) -> Member {
        let (store, backend) = Store::open(disk.clone(), "db", Options::default()).expect("a store");
        let options = watch::Options { catch_up_rows: 8, stream_bytes: 1 << 28, ..Default::default() };
        let (applier, watchers) = (Applier::new(store).expect("a machine"), Watchers::new(options, Dice::new(0, 0).0));
        let (due, replies, is_behind, events) = Default::default();
        let mut member = Member { applier, backend, disk, due, replies, watchers, alarms: 0, is_behind, events };
        let effects = member.applier.start();
        member.perform(effects);
        member.watch(watch::Input::Open { stream: 1 });
        member
    }

    fn restart(self) -> Member {
        drop((self.applier, self.backend));
        Member::open(self.disk)
    }

    /// Returns the id of the request.
    pub fn apply(&mut self, request: InternalRaftRequest) -> u64 {
        let id = self.applier.applied() + 1;
        let data = InternalRaftRequest { header: Some(RequestHeader { id, ..Default::default() }), ..request };
        let entry = Entry { term: Some(1), index: Some(id), data: Some(data.encode_to_vec().into()), r#type: None };
        self.step(Input::Entries(vec![entry]));
        id
    }

    fn step(&mut self, input: Input) {
        let effects = self.applier.step([input]);
        self.perform(effects);
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Publish { view, changes } => self.watch(watch::Input::Published { view, changes }),
                Effect::Reply(Reply { id, result }) => assert!(self.replies.insert(id, result).is_none()),
                Effect::Commit(batch) => {
                    self.due.push(Input::Committed(self.backend.commit(&batch).expect("a commit")))
                }
                Effect::Compacting => self.due.push(Input::CompactStep),
                Effect::Sweeping => self.due.push(Input::SweepStep),
                Effect::NoSpace => self.alarms += 1,
                Effect::Stop(why) => panic!("{why}"),
                _ => {}
            }
        }
    }

    fn watch(&mut self, input: watch::Input) {
        for effect in self.watchers.step(Instant(0), input) {
            let watch::Effect::Send { response, .. } = effect else {
                self.is_behind = true;
                continue;
            };
            let What::Events { events, .. } = response.what else { continue };
            let (seen, new) = (self.events.entry(response.watch_id).or_default(), events.list());
            let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
            assert!(seen.last().map(revision) < new.first().map(revision), "a revision arrives whole");
            seen.extend_from_slice(new);
        }
    }

    fn catch_up(&mut self, steps: usize) {
        for _ in 0..steps {
            if !std::mem::take(&mut self.is_behind) {
                break;
            }
            self.watch(watch::Input::CatchUp(self.applier.view()));
        }
    }

    pub fn work(&mut self) {
        std::mem::take(&mut self.due).into_iter().for_each(|input| self.step(input));
    }

    pub fn settle(&mut self) {
        for _ in 0..100_000 {
            for reply in self.replies.values_mut() {
                if let Ok(Response::Deferred(later)) = reply {
                    let whole = later.read();
                    check_outline(later, &self.applier.view(), whole.as_ref().expect("the rows"));
                    *reply = whole;
                }
            }
            if self.due.is_empty() && !self.is_behind {
                return;
            }
            self.catch_up(1);
            self.work();
        }
        panic!("this work never ends: {:?}", self.due);
    }

    fn read(&self, request: &RangeRequest) -> Option<RangeResponse> {
        range::short(&self.applier.view(), request, usize::MAX).ok().flatten()
    }

    fn hash(&self) -> u32 {
        self.applier.view().hash_kv(0).expect("a hash").hash
    }

    fn keys_of(&mut self, lease: i64) -> Result<Response, EtcdError> {
        self.step(Input::LeaseKeys { id: 0, lease, max_keys: usize::MAX });
        self.replies.remove(&0).expect("an answer")
    }

    /// The meter of the tenant must agree with its rows.
    fn check_meter(&self) {
        let all = RangeRequest { key: "1/".into(), range_end: "10".into(), ..Default::default() };
        let rows = self.read(&all).expect("the rows").kvs;
        let size = rows.iter().map(|kv| Size { keys: 1, bytes: (kv.key.len() + kv.value.len()) as u64 }).sum();
        assert_eq!(self.applier.tenants().named("one").expect("the tenant").used(), size);
    }

    pub fn history_bytes(&self, tenant: &str) -> u64 {
        history::bytes_of(self.applier.tenants().named(tenant).expect("the tenant"))
    }
}

/// An answer that is sent in chunks has the same bytes, and no more rows than were measured.
fn check_outline(later: &Deferred, view: &View, whole: &Response) {
    let expected = match whole {
        Response::Put(put) => put.encode_to_vec(),
        Response::DeleteRange(delete) => delete.encode_to_vec(),
        Response::Txn(txn) => txn.encode_to_vec(),
        other => panic!("{other:?}"),
    };
    let mut outline = Outline::of_deferred(later, |header| header).expect("an outline");
    assert_eq!(outline.encoded_bytes(), expected.len() as u64);
    let mut body = Vec::new();
    let mut is_last = false;
    while !is_last {
        let mut chunk = Vec::new();
        is_last = outline.fill(view, &mut chunk).expect("a chunk");
        body.append(&mut chunk);
    }
    assert_eq!(body, expected);
    let measured = work::memory_bytes(work::of_deferred(later, work::Limits::DEFAULT).expect("a size")) as usize;
    assert!(expected.len() <= measured + 4 * later.without_rows().encoded_len());
}

pub fn adding(tenant: Tenant) -> InternalRaftRequest {
    let change = TenantChange { tenant: Some(tenant), ..Default::default() };
    InternalRaftRequest { tenant_change: Some(change.into()), ..Default::default() }
}

/// Draws requests, on so many keys in each of three folders.
struct Dice(ChaCha8Rng, i64);

impl Dice {
    fn new(seed: u64, keys: i64) -> Dice {
        Dice(ChaCha8Rng::seed_from_u64(seed), keys)
    }

    fn below(&mut self, end: i64) -> i64 {
        i64::from(self.0.next_u32()) % end
    }

    fn one_in(&mut self, count: i64) -> bool {
        self.below(count) == 0
    }

    fn key(&mut self) -> Bytes {
        format!("{}/{}", self.below(3), self.below(self.1)).into()
    }

    fn end(&mut self) -> Bytes {
        [Bytes::new(), "\0".into(), self.key(), self.key()][self.below(4) as usize].clone()
    }

    fn put(&mut self) -> PutRequest {
        let (value, lease) = (vec![b'v'; [0, 1, 127, 128, 500][self.below(5) as usize]].into(), self.below(LEASES));
        let ignore_lease = lease == 0 && self.one_in(10);
        PutRequest { key: self.key(), value, lease, prev_kv: self.one_in(2), ignore_lease, ignore_value: false }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.key(), range_end: self.end(), prev_kv: self.one_in(2) }
    }

    fn range(&mut self, newest: i64) -> RangeRequest {
        RangeRequest {
            key: self.key(),
            range_end: self.end(),
            limit: self.below(4),
            revision: self.below(2) * (newest - self.below(3)),
            sort_order: self.below(3) as i32,
            sort_target: (self.below(2) * self.below(5)) as i32,
            keys_only: self.one_in(4),
            count_only: self.one_in(6),
            ..Default::default()
        }
    }

    fn txn(&mut self, newest: i64) -> TxnRequest {
        let mut op = |_| {
            let request = match self.below(12) {
                0 => Request::RequestTxn(self.txn(newest)),
                1..4 => Request::RequestDeleteRange(self.delete()),
                4..7 => Request::RequestPut(self.put()),
                _ => Request::RequestRange(self.range(newest)),
            };
            RequestOp { request: Some(request) }
        };
        let (success, failure) = ((0..4).map(&mut op).collect(), (0..2).map(&mut op).collect());
        TxnRequest {
            compare: vec![Compare { key: self.key(), range_end: self.end(), ..Default::default() }],
            success,
            failure,
        }
    }

    fn request(&mut self, newest: i64) -> InternalRaftRequest {
        let (mut request, id) = (InternalRaftRequest::default(), 1 + self.below(LEASES - 1));
        match self.below(40) {
            0 => request.compaction = Some(CompactionRequest { revision: newest - self.below(3), physical: false }),
            1..4 => request.lease_revoke = Some(LeaseRevokeRequest { id }),
            4..10 => request.lease_grant = Some(LeaseGrantRequest { id, ttl: 100 }),
            10..14 => request.delete_range = Some(self.delete()),
            14..22 => {
                request.txn = std::iter::repeat_with(|| self.txn(newest)).find(|txn| check::txn(txn, 128).is_ok())
            }
            22..30 => {
                let lease = self.below(LEASES);
                let keys: std::collections::BTreeSet<Bytes> = (0..self.1.min(100)).map(|_| self.key()).collect();
                let put = |key| Some(Request::RequestPut(PutRequest { key, lease, ..Default::default() }));
                let success = keys.into_iter().map(|key| RequestOp { request: put(key) }).collect();
                request.txn = Some(TxnRequest { success, ..Default::default() });
            }
            _ => request.put = Some(self.put()),
        }
        request
    }
}

#[test]
fn deferred_reads_and_sweeps_change_no_result() {
    for seed in soak::seeds(24, 1_000) {
        let mut dice = Dice::new(seed, [4, 20, 400][seed as usize % 3]);
        let mut both = [None, Some([1, 3, 9, 30][seed as usize % 4])].map(Member::new);
        for nth in 0..4 {
            let (key, range_end) = (dice.key().into(), dice.end().into());
            let create = WatchCreateRequest { key, range_end, prev_kv: nth < 2, ..Default::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            both.iter_mut()
                .for_each(|m| m.watch(watch::Input::Request { stream: 1, request: request.clone(), newest: 1 }));
        }
        let [plain, deferring] = &mut both;
        for step in 0..250 {
            let newest = plain.applier.view().rev();
            let request = match step {
                50 => adding(Tenant { name: "one".into(), prefixes: vec!["1/".into()], ..Default::default() }),
                _ => dice.request(newest),
            };
            plain.apply(request.clone());
            deferring.apply(request);
            let (read, lease) = (dice.range(newest), dice.below(LEASES));
            assert_eq!(plain.read(&read), deferring.read(&read), "seed {seed}, step {step}: {read:?}");
            assert_eq!(plain.keys_of(lease), deferring.keys_of(lease), "seed {seed}, step {step}");
            match dice.below(40) {
                0 => assert_eq!(plain.hash(), deferring.hash(), "seed {seed}, step {step}"),
                1 => deferring.settle(),
                2..5 => deferring.step(Input::Commit),
                5..9 => deferring.catch_up(3),
                9..30 => (0..dice.below(8)).for_each(|_| deferring.work()),
                _ => {}
            }
        }
        for member in &mut both {
            member.settle();
            member.step(Input::Commit);
            member.settle();
        }
        for (id, reply) in &both[0].replies {
            assert_eq!(Some(reply), both[1].replies.get(id), "seed {seed}, entry {id}");
        }
        assert!(both[0].events == both[1].events, "seed {seed}");
        assert_eq!(both[0].applier.view().size_bytes(), both[1].applier.view().size_bytes(), "seed {seed}");
        both.iter().for_each(Member::check_meter);
        let counted = both.each_ref().map(|member| member.history_bytes("one"));
        let both = both.map(Member::restart);
        assert_eq!(counted, both.each_ref().map(|member| member.history_bytes("one")), "seed {seed}");
        both.iter().for_each(Member::check_meter);
        assert_eq!(both[0].hash(), both[1].hash(), "seed {seed}");
    }
}

#[test]
fn a_later_write_is_answered_during_a_sweep() {
    let mut member = Member::new(Some(8));
    let put = |key: String| InternalRaftRequest {
        put: Some(PutRequest { key: key.into(), ..Default::default() }),
        ..Default::default()
    };
    (0..100).for_each(|nth| _ = member.apply(put(format!("a{nth}"))));
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: false };
    let deletion = member.apply(InternalRaftRequest { delete_range: Some(delete), ..Default::default() });
    member.work();
    let later = member.apply(put("a99".to_owned()));
    assert!(member.applier.view().live_key_count() > 90, "the put of a doomed key has hurried the sweep");
    assert!(member.replies.contains_key(&later) && !member.replies.contains_key(&deletion));
    let all = RangeRequest { key: "a".into(), range_end: "c".into(), ..Default::default() };
    assert_eq!(member.read(&all).expect("a range").count, 1);
    member.step(Input::Commit);
    assert!(matches!(member.due[..], [Input::SweepStep]), "half a deletion must not reach the disk");
    member.settle();
    assert!(matches!(&member.replies[&deletion], Ok(Response::DeleteRange(answer)) if answer.deleted == 100));
}
