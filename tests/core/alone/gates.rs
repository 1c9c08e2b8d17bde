//! The gates before consensus, under callers with drawn weights and costs. The checker `fairness` judges their shares.
//! No write overtakes one of its caller, or waits beside free space. A gate is as wide as the latency of writes allows,
//! and opens when none returns.

use std::collections::BTreeMap;

use lockstep_core::Mutation;
use lockstep_core::member::fair::{Flow, Passed, Proposals, SMALL_BYTES, Ticket};
use lockstep_core::ports::clock::Instant;
use lockstep_sim::check::{Jury, Seen};
use lockstep_sim::facts::GateFact;
use lockstep_sim::knobs::Knobs;
use lockstep_sim::random::Random;

use crate::search::{self, Component, Operation, reached};

const LEAST_BYTES: u64 = 100_000;
const STALL_MS: u64 = 500;

struct Gates {
    gates: Proposals<u64>,
    jury: Jury,
    flows: Vec<Flow>,
    /// For small and for large writes.
    lanes: [Lane; 2],
    now_ms: u64,
    writes: u64,
}

#[derive(Default)]
struct Lane {
    /// By their numbers.
    waiting: BTreeMap<u64, Waiting>,
    under_way: Vec<UnderWay>,
    width_bytes: u64,
    fastest_ms: Option<u64>,
    probed_ms: u64,
    moved_ms: u64,
    returned_ms: u64,
    is_open: bool,
}

struct Waiting {
    flow: Flow,
    cost: u64,
    ticket: Ticket,
}

struct UnderWay {
    id: u64,
    passed: Passed,
    cost: u64,
    passed_ms: u64,
    counts: bool,
}

impl Component for Gates {
    const NAME: &str = "gates";
    const FIXED_SEEDS: u64 = 100;
    const MOST_STEPS: u64 = 200;
    const OPERATIONS: &[Operation<Gates>] = &[
        ("write", 8, Gates::write),
        ("return", 12, |gates, random| (0..random.between(1, 8)).for_each(|_| gates.leave(true, random))),
        ("time out", 1, |gates, random| gates.leave(false, random)),
        ("withdraw", 2, Gates::withdraw),
        ("tick", 2, |gates, random| gates.tick(*random.pick(&[1, 1, 100, 100, 400, 6_000]))),
    ];
    const DEEP_STATES: &[&str] =
        &["gate opened because no write returned", "gate grew", "gate shrank", "judged: share of a caller"];
    const MUTANTS: &[Mutation] = &[Mutation::FirstComeFirstServed, Mutation::LostWritesKeepTheirTurn];

    fn new(random: &mut Random) -> Gates {
        let flows = (1..=random.between(2, 4)).map(|id| Flow { id, weight: *random.pick(&[1, 1, 2, 5]) }).collect();
        let lanes = [(); 2].map(|()| Lane { width_bytes: LEAST_BYTES, ..Lane::default() });
        let jury = Jury::of(&Knobs { gate_bytes: LEAST_BYTES, ..Knobs::plain(1, 0) }, &["fairness"]);
        Gates { gates: Proposals::new(LEAST_BYTES), jury, flows, lanes, now_ms: 0, writes: 0 }
    }

    fn finish(&mut self, _: &mut Random) {
        (0..2).for_each(|_| self.tick(STALL_MS));
        assert!(self.lanes.iter().all(|lane| lane.waiting.is_empty()), "writes wait although none returns");
    }
}

impl Gates {
    fn write(&mut self, random: &mut Random) {
        let (flow, cost) = (*random.pick(&self.flows), *random.pick(&[2_000, 9_000, SMALL_BYTES, 40_000, 150_000]));
        for _ in 0..random.between(1, 12) {
            self.writes += 1;
            let (lane, number) = (&mut self.lanes[usize::from(cost > SMALL_BYTES)], self.writes);
            tell(&mut self.jury, GateFact::Arrives { id: number, flow, cost });
            let entered = self.gates.enter(Instant(self.now_ms), flow, cost, || number);
            assert_eq!(entered.is_ok(), lane.waiting.is_empty() && lane.has_room(cost), "{cost} bytes of {flow:?}");
            match entered {
                Ok(passed) => lane.pass(&mut self.jury, (number, passed), cost, self.now_ms),
                Err(ticket) => _ = lane.waiting.insert(number, Waiting { flow, cost, ticket }),
            }
            self.admit();
        }
    }

    fn leave(&mut self, is_applied: bool, random: &mut Random) {
        let (lane, now_ms) = (&mut self.lanes[random.below(2) as usize], self.now_ms);
        if lane.under_way.is_empty() {
            return;
        }
        let UnderWay { id, passed, cost, passed_ms, .. } = lane.under_way.remove(0);
        tell(&mut self.jury, GateFact::Leaves { id, is_applied });
        self.gates.leave(Instant(now_ms), passed, is_applied);
        if is_applied {
            (lane.moved_ms, lane.returned_ms, lane.is_open) = (now_ms, now_ms, false);
            lane.resize(cost, passed_ms, now_ms);
        }
        self.admit();
    }

    fn withdraw(&mut self, random: &mut Random) {
        let lane = &mut self.lanes[random.below(2) as usize];
        let Some(&number) = lane.waiting.keys().nth(random.below(4) as usize) else { return };
        let write = lane.waiting.remove(&number).expect("just found");
        assert_eq!(self.gates.withdraw(write.cost, write.ticket), Some(number));
        assert_eq!(self.gates.withdraw(write.cost, write.ticket), None);
        tell(&mut self.jury, GateFact::Leaves { id: number, is_applied: false });
        self.admit();
    }

    /// A gate that has not moved forgets its writes. It lets all pass only if no write of the other one returns.
    fn tick(&mut self, after_ms: u64) {
        self.now_ms += after_ms;
        self.gates.tick(Instant(self.now_ms));
        let is_stalled = self.lanes.iter().all(|lane| lane.returned_ms + STALL_MS <= self.now_ms);
        for lane in self.lanes.iter_mut().filter(|it| !it.waiting.is_empty() && it.moved_ms + STALL_MS <= self.now_ms) {
            lane.is_open = is_stalled;
            lane.under_way.iter_mut().for_each(|write| write.counts = false);
        }
        self.admit();
    }

    fn admit(&mut self) {
        while let Some((passed, number)) = self.gates.admit(Instant(self.now_ms)) {
            let lane = self.lanes.iter_mut().find(|lane| lane.waiting.contains_key(&number)).expect("it waits");
            assert!(lane.heads().contains(&number), "a write overtakes one of its own caller");
            let Waiting { cost, .. } = lane.waiting.remove(&number).expect("just found");
            assert!(lane.has_room(cost), "the gate is too wide");
            lane.pass(&mut self.jury, (number, passed), cost, self.now_ms);
        }
        for lane in &self.lanes {
            let is_blocked = |number: &u64| !lane.has_room(lane.waiting[number].cost);
            assert!(lane.waiting.is_empty() || lane.heads().iter().any(is_blocked), "writes wait beside free space");
        }
    }
}

impl Lane {
    fn used_bytes(&self) -> u64 {
        self.under_way.iter().filter(|write| write.counts).map(|write| write.cost).sum()
    }

    fn has_room(&self, cost: u64) -> bool {
        self.used_bytes() == 0 || self.used_bytes() + cost <= self.width_bytes
    }

    /// The next write of each caller.
    fn heads(&self) -> Vec<u64> {
        let by_caller = BTreeMap::from_iter(self.waiting.iter().rev().map(|(number, write)| (write.flow.id, *number)));
        by_caller.into_values().collect()
    }

    fn pass(&mut self, jury: &mut Jury, (id, passed): (u64, Passed), cost: u64, now_ms: u64) {
        tell(jury, GateFact::Passes { id });
        if !self.is_open && self.used_bytes() == 0 {
            self.moved_ms = now_ms;
        }
        self.under_way.push(UnderWay { id, passed, cost, passed_ms: now_ms, counts: !self.is_open });
    }

    /// Every 10 s, a gate begins again with its least width.
    fn resize(&mut self, cost: u64, passed_ms: u64, now_ms: u64) {
        if self.probed_ms + 10_000 <= now_ms {
            (self.probed_ms, self.fastest_ms, self.width_bytes) = (now_ms, None, LEAST_BYTES);
        }
        if passed_ms < self.probed_ms {
            return;
        }
        let (took_ms, step) = (now_ms - passed_ms, cost.min(LEAST_BYTES) / 2);
        let fastest_ms = *self.fastest_ms.insert(self.fastest_ms.map_or(took_ms, |ms| ms.min(took_ms)));
        if took_ms > fastest_ms + fastest_ms / 4 + 1 {
            (self.width_bytes > LEAST_BYTES).then(|| reached("gate shrank"));
            self.width_bytes = LEAST_BYTES.max(self.width_bytes - step / 2);
        } else if !self.waiting.is_empty() {
            reached("gate grew");
            self.width_bytes = (self.width_bytes + step).min(32 * LEAST_BYTES);
        }
    }
}

#[track_caller]
fn tell(jury: &mut Jury, turn: GateFact) {
    jury.show(&Seen::Turn { member: 1, turn: &turn });
}

#[test]
fn equals_its_model() {
    search::equals_its_model::<Gates>();
}

#[test]
fn finds_its_mutants() {
    search::finds_its_mutants::<Gates>();
}
