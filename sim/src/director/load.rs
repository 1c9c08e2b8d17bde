//! `load put every 50ms at 1,2 failover bytes 2000 for 10s`: a client at each member that sends at a fixed rate.
//!
//! `put` and `get` measure availability. They do not wait for an answer before they send again, so an outage costs
//! as many requests as it should, and its end is seen within one interval. All other workloads choose a request by
//! the last answer, so their clients skip their turns while they wait.

use std::collections::BTreeMap;

use super::Order;
use crate::fault::links::{time, time_after};
use crate::history::{Operation, Outcome};
use crate::knobs::Knobs;
use crate::random::{Purpose, Random};
use crate::scenario::Grammar;
use crate::words::Words;
use crate::workload::{Kind, Work, probes};

const LEAST_EVERY_US: u64 = 1_000;
const MOST_BYTES: u64 = 65_536;
/// For the limit of a scenario, a request counts once more for each so many bytes.
const BYTES_A_REQUEST: u64 = 1_000;

#[derive(Clone, Debug)]
pub(super) struct Load {
    pub kind: &'static Kind,
    every_us: u64,
    /// Empty: all voters.
    members: Vec<u64>,
    /// A client turns to the next voter when a request fails.
    fails_over: bool,
    bytes: u64,
    for_us: u64,
}

pub(super) struct Loads {
    /// All loads of one kind share an instance, and so its keys, leases and watchers.
    pub works: BTreeMap<&'static str, Box<dyn Work>>,
    senders: Vec<Sender>,
    /// The index of the sender of each open request, by its client.
    open: BTreeMap<u64, usize>,
    last_client: u64,
    values: u64,
    random: Random,
    first_us: u64,
    last_us: u64,
}

struct Sender {
    load: Load,
    member: u64,
    has_failed: bool,
    /// A client has one request at a time. So a sender that does not wait takes further numbers.
    idle_clients: Vec<u64>,
    due_us: u64,
    end_us: u64,
}

impl Load {
    pub(super) fn parse(words: &mut Words, grammar: Grammar) -> Result<Load, String> {
        let kind = grammar.workload(words.word("a workload, as in `load put every 50ms`,")?)?;
        let every_us = time_after(words, "every")?;
        let mut load = Load { kind, every_us, members: Vec::new(), fails_over: false, bytes: 0, for_us: u64::MAX };
        while let Some(word) = words.try_word() {
            match word {
                "at" => load.members = grammar.members(words)?,
                "failover" => load.fails_over = true,
                "bytes" => load.bytes = words.number("bytes")?,
                "for" => load.for_us = time(words, "for")?,
                _ => return Err(format!("{word:?} is no option of a load: at 1,2, failover, bytes 2000, for 10s")),
            }
        }
        if every_us < LEAST_EVERY_US || load.bytes > MOST_BYTES {
            return Err(format!("a load sends at most every 1ms, with values of at most {MOST_BYTES} bytes"));
        }
        Ok(load)
    }

    pub(super) fn requests(&self, within_us: u64, members: u64) -> u64 {
        let senders = if self.members.is_empty() { members } else { self.members.len() as u64 };
        let each = (1 + within_us.min(self.for_us) / self.every_us) * (1 + self.bytes / BYTES_A_REQUEST);
        each.saturating_mul(senders)
    }
}

impl Loads {
    pub(super) fn new(knobs: &Knobs) -> Loads {
        Loads {
            works: BTreeMap::new(),
            senders: Vec::new(),
            open: BTreeMap::new(),
            last_client: knobs.clients,
            values: 0,
            random: Random::new(knobs.scenario_seed(), Purpose::Workload),
            // The first election is over by then.
            first_us: 200_000 + 10 * (knobs.delay_us + knobs.fsync_us),
            last_us: (knobs.safety_ms + knobs.core_ms) * 1_000,
        }
    }

    pub(super) fn begin(&mut self, now_us: u64, load: &Load, voters: &[u64]) {
        for member in if load.members.is_empty() { voters } else { &load.members } {
            self.last_client += 1;
            self.senders.push(Sender {
                load: load.clone(),
                member: *member,
                has_failed: false,
                idle_clients: vec![self.last_client],
                due_us: now_us.max(self.first_us) + self.random.below(load.every_us),
                end_us: now_us.saturating_add(load.for_us).min(self.last_us),
            });
        }
        self.works.entry(load.kind.name).or_insert_with(|| (load.kind.make)(self.last_client));
    }

    pub(super) fn wake_us(&self) -> Option<u64> {
        self.senders.iter().filter(|sender| sender.due_us < sender.end_us).map(|sender| sender.due_us).min()
    }

    pub(super) fn ask(&mut self, now_us: u64, voters: &[u64], orders: &mut Vec<Order>) {
        for (index, sender) in self.senders.iter_mut().enumerate() {
            if sender.due_us > now_us || sender.due_us >= sender.end_us {
                continue;
            }
            let Load { kind, every_us, bytes, .. } = sender.load;
            sender.due_us += every_us * (1 + (now_us - sender.due_us) / every_us);
            if sender.idle_clients.is_empty() && [probes::PUT.name, probes::GET.name].contains(&kind.name) {
                self.last_client += 1;
                sender.idle_clients.push(self.last_client);
            }
            let Some(client) = sender.idle_clients.pop() else { continue };
            if std::mem::take(&mut sender.has_failed) {
                let next = voters.iter().find(|id| **id > sender.member).or(voters.first());
                sender.member = next.copied().unwrap_or(sender.member);
            }
            let mut fresh = || {
                self.values += 1;
                let value = format!("{client}.{}", self.values);
                let padding = "v".repeat((bytes as usize).saturating_sub(value.len()));
                value + &padding
            };
            let work = self.works.get_mut(kind.name).expect("it is made with its first sender");
            let operation = work.next(client, &mut self.random, &mut fresh);
            self.open.insert(client, index);
            orders.push(Order::Ask { client, member: sender.member, operation });
        }
    }

    pub(super) fn answered(&mut self, client: u64, member: u64, operation: &Operation, outcome: &Outcome) {
        let Some(sender) = self.open.remove(&client).map(|index| &mut self.senders[index]) else { return };
        sender.idle_clients.push(client);
        let is_error = matches!(outcome, Outcome::Unknown { .. } | Outcome::Refused { .. });
        sender.has_failed |= is_error && sender.load.fails_over && member == sender.member;
        self.works.entry(sender.load.kind.name).and_modify(|work| work.learn(client, operation, outcome));
    }
}
