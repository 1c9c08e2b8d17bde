//! A tenant's rates behave like buckets of tokens, and its watches are counted, whatever else its settings do.

use std::sync::Arc;

use lockstep_core::member::apply::{Applier, Input};
use lockstep_core::member::tenants::{Access, Pace, Tenant, Watch};
use lockstep_core::mvcc::{Backend, Options, Store};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::locksteppb::tenant_change::Action;
use lockstep_proto::locksteppb::{self as pb, TenantChange};
use lockstep_proto::raftpb::Entry;
use lockstep_sim::disk::MemDisk;
use lockstep_sim::random::Random;
use prost::Message;

use crate::search::{self, Component, Operation, reached};

const REQUEST: i64 = 1_000;

struct Rates {
    applier: Applier,
    _backend: Backend,
    settings: pb::Tenant,
    /// For reads and writes: the rate, and the tokens left. A request takes `REQUEST` of them.
    buckets: [(i64, i64); 2],
    watches: Vec<Watch>,
    refused: u64,
    now_ms: u64,
}

impl Component for Rates {
    const NAME: &str = "rates";
    const FIXED_SEEDS: u64 = 100;
    const MOST_STEPS: u64 = 60;
    const OPERATIONS: &[Operation<Rates>] = &[
        ("requests", 4, |rates, random| rates.requests(false, random)),
        ("requests of a lock", 1, |rates, random| rates.requests(true, random)),
        ("wait", 4, Rates::wait),
        ("watch", 3, Rates::watch),
        ("cancel a watch", 1, |rates, _| drop(rates.watches.pop())),
        ("change the limit of watches", 1, |rates, random| {
            rates.settings.max_watches = random.below(5);
            rates.change(Action::Set, vec!["max_watches".to_owned()]);
        }),
    ];
    const DEEP_STATES: &[&str] = &["request waited", "request refused", "watch refused"];

    fn new(random: &mut Random) -> Rates {
        let (store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Options::default()).expect("a store");
        let [read_rate, write_rate] = [(); 2].map(|()| *random.pick(&[0, 1, 4, 20, 100]));
        let (name, prefixes, max_watches) = ("shop".to_owned(), vec![b"s".to_vec()], random.below(4));
        let mut rates = Rates {
            applier: Applier::new(store).expect("an empty store"),
            _backend,
            settings: pb::Tenant { name, prefixes, read_rate, write_rate, max_watches, ..Default::default() },
            buckets: [read_rate, write_rate].map(|rate| (rate as i64, rate as i64 * REQUEST)),
            watches: Vec::new(),
            refused: 0,
            now_ms: random.below(5_000),
        };
        rates.change(Action::Add, Vec::new());
        rates
    }

    fn finish(&mut self, _: &mut Random) {
        let status = self.tenant().status();
        assert_eq!((status.watches, status.refused), (self.watches.len() as u64, self.refused));
    }
}

impl Rates {
    fn requests(&mut self, is_patient: bool, random: &mut Random) {
        let (at, tenant, now) = (random.below(2) as usize, self.tenant(), Instant(self.now_ms));
        let (access, (rate, tokens)) = ([Access::Read, Access::Write][at], &mut self.buckets[at]);
        for _ in 0..random.between(1, 2 * *rate as u64 + 2) {
            let pace = if is_patient { tenant.pace_patiently(access, now) } else { tenant.pace(access, now) };
            let wait_ms = (REQUEST - *tokens).max(0).checked_div(*rate).unwrap_or(0) as u64;
            let is_refused = wait_ms > if is_patient { 2_000 } else { 250 };
            assert_eq!(pace, Pace { wait_ms: if is_refused { 250 } else { wait_ms }, is_refused }, "{access:?}");
            match is_refused {
                true => self.refused += u64::from(!is_patient),
                false => *tokens -= REQUEST,
            }
            if wait_ms > 0 {
                reached(if is_refused { "request refused" } else { "request waited" });
            }
        }
    }

    fn wait(&mut self, random: &mut Random) {
        let ms = *random.pick(&[1, 10, 250, 700, 5_000]);
        self.now_ms += ms as u64;
        self.buckets.iter_mut().for_each(|(rate, tokens)| *tokens = (*tokens + ms * *rate).min(*rate * REQUEST));
    }

    fn watch(&mut self, _: &mut Random) {
        let (watch, most) = (self.tenant().watch(), self.settings.max_watches as usize);
        assert_eq!(watch.is_some(), most == 0 || self.watches.len() < most, "{} of {most}", self.watches.len());
        if watch.is_none() {
            reached("watch refused");
            self.refused += 1;
        }
        self.watches.extend(watch);
    }

    fn change(&mut self, action: Action, fields: Vec<String>) {
        let change = TenantChange { action: action as i32, tenant: Some(self.settings.clone()), fields };
        let request = InternalRaftRequest { tenant_change: Some(change.into()), ..Default::default() };
        let (index, data) = (Some(self.applier.applied() + 1), Some(request.encode_to_vec().into()));
        self.applier.step([Input::Entries(vec![Entry { term: Some(1), index, data, r#type: None }])]);
        assert_eq!(self.tenant().settings, self.settings);
    }

    fn tenant(&self) -> Arc<Tenant> {
        self.applier.tenants().named("shop").expect("it was added").clone()
    }
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Rates>();
}
