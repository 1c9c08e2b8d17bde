//! A bank. A transfer moves money between two or three accounts in one txn. A statement reads all accounts in one
//! range.
//!
//! Finds txns that are applied only partly, and reads that mix two revisions. Both would change the sum over all
//! accounts in a statement, which [`crate::check::invariant_sum`] checks. The cause may be a crash inside a commit,
//! a view that is published too early, or a log that is replayed from the wrong index after a restart.
//!
//! The value of an account is `<balance>#<unique>`. An account that does not exist yet has the balance `INITIAL`.
//! Unanswered transfers make the search for a linearization expensive. After too many of them, a new bank with
//! other keys replaces the old one.

use super::{Kind, MOST_OPEN, Newest, Work};
use crate::history::{Operation, Outcome};
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "bank", make: |_| Box::new(Bank::new()), weight: 6 };

pub const ACCOUNTS: u64 = 5;
/// The balance of an account that does not exist yet.
pub(crate) const INITIAL: u64 = 100;
/// The prefix of all accounts; only transfers may write these keys.
pub(crate) const PREFIX: &str = "bank";

const MOST_MOVED: u64 = 30;

/// The key of an account.
pub(crate) fn account(bank: u64, number: u64) -> String {
    format!("{PREFIX}{bank}.{number}")
}

/// The key range of all accounts of a bank: its start and its end.
pub fn statement(bank: u64) -> (String, String) {
    (format!("{PREFIX}{bank}."), format!("{PREFIX}{bank}/"))
}

/// The balance of an account with this value; `None` if the value does not contain a balance.
pub(crate) fn balance(value: &Option<String>) -> Option<u64> {
    match value {
        None => Some(INITIAL),
        Some(value) => value.split_once('#')?.0.parse().ok(),
    }
}

#[derive(Debug)]
struct Bank {
    number: u64,
    open: u64,
    known: Newest,
}

impl Bank {
    fn new() -> Bank {
        Bank { number: 1, open: 0, known: Newest::default() }
    }

    fn transfer(&self, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Option<Operation> {
        let mut accounts: Vec<u64> = (0..ACCOUNTS).collect();
        let count = if random.permille(150) { 3 } else { 2 };
        let mut from = Vec::new();
        let mut balances = Vec::new();
        for _ in 0..count {
            let key = account(self.number, accounts.swap_remove(random.below(accounts.len() as u64) as usize));
            let value = self.known.get(&key);
            balances.push(balance(&value)?);
            from.push((key, value));
        }
        let moved = random.between(0, balances[0].min(MOST_MOVED));
        balances[0] -= moved;
        let last = balances.len() - 1;
        let share = moved / last as u64;
        for balance in &mut balances[1..] {
            *balance += share;
        }
        balances[last] += moved - share * last as u64;
        let to = from.iter().zip(balances).map(|((key, _), balance)| (key.clone(), format!("{balance}#{}", fresh())));
        Some(Operation::Transfer { to: to.collect(), from })
    }
}

impl Work for Bank {
    fn next(&mut self, _client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        let (key, end) = statement(self.number);
        let look = |serializable| Operation::Range { key, end, serializable };
        match random.below(100) {
            0..60 => self.transfer(random, fresh).unwrap_or_else(|| look(false)),
            60..90 => look(false),
            _ => look(true),
        }
    }

    fn learn(&mut self, _client: u64, operation: &Operation, outcome: &Outcome) {
        self.known.learn(operation, outcome);
        if matches!(outcome, Outcome::Unknown { .. }) && !operation.is_read() {
            self.open += 1;
            if self.open == 2 * MOST_OPEN {
                *self = Bank { number: self.number + 1, ..Bank::new() };
            }
        }
    }
}
