//! Self-clocked fair queueing (Golestani, 1994).
//!
//! Each item gets the virtual time at which it would be complete if all flows were served at once, each by its weight.
//! The earliest is next. So a cheap item of an idle flow passes the expensive ones, and no item waits for ever: every
//! item that is served advances the time.

use std::collections::BTreeMap;

/// Who takes turns: a tenant, a user, a certificate or a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    pub id: u64,
    pub weight: u64,
}

/// Names a waiting item: its flow, and its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64, u64);

pub(super) struct Queue<T> {
    /// Each item has the virtual time that it takes.
    items: BTreeMap<Ticket, (u128, T)>,
    /// The first item of each flow, by the time of its completion and its number. Later ones have no time yet, so a
    /// flow does not pay for what it withdraws.
    heads: BTreeMap<(u128, u64), Ticket>,
    /// For each flow that waits, the time at which its first item begins.
    begins: BTreeMap<u64, u128>,
    now: u128,
    pushed: u64,
}

/// Virtual time for a cost of 1, at weight 1.
const UNIT: u128 = 1 << 16;

impl Flow {
    /// The member itself, and callers in its process.
    pub const MEMBER: Flow = Flow::numbered(0);

    pub const fn numbered(id: u64) -> Flow {
        Flow { id, weight: 1 }
    }

    /// `kind` keeps apart equal names of different things. Should two hashes be equal, their flows share turns.
    pub fn named(kind: u8, name: &str) -> Flow {
        let fnv = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        Flow::numbered(name.bytes().fold(fnv(0xcbf2_9ce4_8422_2325, kind), fnv))
    }
}

impl<T> Queue<T> {
    pub(super) fn new() -> Queue<T> {
        Queue { items: BTreeMap::new(), heads: BTreeMap::new(), begins: BTreeMap::new(), now: 0, pushed: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(super) fn push(&mut self, flow: Flow, cost: u64, item: T) -> Ticket {
        let flow = if mutation!(FirstComeFirstServed) { Flow::MEMBER } else { flow };
        self.pushed += 1;
        let ticket = Ticket(flow.id, self.pushed);
        self.items.insert(ticket, ((u128::from(cost.max(1)) * UNIT).div_ceil(flow.weight.max(1).into()), item));
        if !self.begins.contains_key(&flow.id) {
            self.schedule(flow.id, self.now);
        }
        ticket
    }

    pub(super) fn pop_if(&mut self, fits: impl FnOnce(&T) -> bool) -> Option<T> {
        let head = self.heads.first_entry().filter(|head| fits(&self.items[head.get()].1))?;
        let ((complete, _), ticket) = head.remove_entry();
        self.now = self.now.max(complete);
        let (_, item) = self.items.remove(&ticket)?;
        self.schedule(ticket.0, self.now);
        Some(item)
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let (takes, item) = self.items.remove(&ticket)?;
        let begin = self.begins[&ticket.0];
        if self.heads.remove(&(begin + takes, ticket.1)).is_some() {
            self.schedule(ticket.0, begin);
        }
        Some(item)
    }

    fn schedule(&mut self, flow: u64, begin: u128) {
        match self.items.range(Ticket(flow, 0)..=Ticket(flow, u64::MAX)).next() {
            Some((ticket, (takes, _))) => {
                self.heads.insert((begin + takes, ticket.1), *ticket);
                self.begins.insert(flow, begin);
            }
            None => drop(self.begins.remove(&flow)),
        }
    }
}
