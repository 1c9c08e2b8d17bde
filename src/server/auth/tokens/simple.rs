//! Simple tokens: 16 random letters, a dot, and the index of the log entry that assigned the token.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use parking_lot::Mutex;

use super::Owner;
use crate::environment;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const PREFIX_LETTERS: usize = 16;

/// The maximum number of tokens. Each login checks a password for tens of milliseconds, so users reach this limit
/// only with a long `--auth-token-ttl`.
const MAX_TOKENS: usize = 100_000;

/// The number of tokens that each login, and each request with an unknown token, checks for their expiry. With more
/// than one, expired tokens disappear faster than logins add new ones.
const CHECKS: usize = 2;

/// The tokens that are valid on this member.
pub(super) struct Kept {
    ttl: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By the index in the token. It is not secret and unique, because a log entry assigns one token.
    tokens: BTreeMap<u64, Token>,
    /// The indexes of each user's tokens.
    users: BTreeMap<Arc<str>, BTreeSet<u64>>,
    /// Where the search for expired tokens continues.
    next: u64,
}

struct Token {
    /// The secret part.
    prefix: String,
    user: Arc<str>,
    used: Instant,
}

impl Kept {
    pub(super) fn new(ttl: Duration) -> Kept {
        Kept { ttl, state: Mutex::default() }
    }

    /// Keeps a token for this user, and returns it.
    pub(super) fn assign(&self, user: &str, prefix: &str, index: u64) -> String {
        let now = environment::now();
        let mut state = self.state.lock();
        state.remove_expired(now, self.ttl);
        state.remove(index);
        let user = state.users.get_key_value(user).map_or_else(|| Arc::from(user), |(user, _)| Arc::clone(user));
        state.users.entry(Arc::clone(&user)).or_default().insert(index);
        state.tokens.insert(index, Token { prefix: prefix.to_owned(), user, used: now });
        if state.tokens.len() > MAX_TOKENS {
            state.remove_oldest();
        }
        format!("{prefix}.{index}")
    }

    pub(super) fn owner(&self, token: &str) -> Option<Owner> {
        let (prefix, index) = parse(token)?;
        let now = environment::now();
        let mut state = self.state.lock();
        // The time of the comparison must not tell how many letters of a guess are right.
        let is_right = |token: &&mut Token| {
            verify_slices_are_equal(token.prefix.as_bytes(), prefix.as_bytes()).is_ok()
                && !token.is_expired(now, self.ttl)
        };
        if let Some(token) = state.tokens.get_mut(&index).filter(is_right) {
            token.used = now;
            return Some(Owner { user: token.user.clone(), revision: None, history: None });
        }
        state.remove_expired(now, self.ttl);
        None
    }

    pub(super) fn forget(&self, user: &str) {
        let mut state = self.state.lock();
        for index in state.users.remove(user).unwrap_or_default() {
            state.tokens.remove(&index);
        }
    }

    pub(super) fn clear(&self) {
        *self.state.lock() = State::default();
    }
}

impl fmt::Debug for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kept").field("ttl", &self.ttl).field("tokens", &self.state.lock().tokens.len()).finish()
    }
}

impl State {
    /// Checks the next tokens and removes those that have expired. After the last token, the search begins again.
    fn remove_expired(&mut self, now: Instant, ttl: Duration) {
        for _ in 0..CHECKS {
            let Some((&index, token)) = self.tokens.range(self.next..).next() else {
                self.next = 0;
                return;
            };
            self.next = index.wrapping_add(1);
            if token.is_expired(now, ttl) {
                self.remove(index);
            }
        }
    }

    /// Removes the oldest token of the user who has the most. So a user with many logins does not log out others.
    fn remove_oldest(&mut self) {
        let most = self.users.values().max_by_key(|indexes| indexes.len());
        if let Some(&oldest) = most.and_then(BTreeSet::first) {
            self.remove(oldest);
        }
    }

    fn remove(&mut self, index: u64) {
        let Some(token) = self.tokens.remove(&index) else { return };
        if let Some(indexes) = self.users.get_mut(&token.user) {
            indexes.remove(&index);
            if indexes.is_empty() {
                self.users.remove(&token.user);
            }
        }
    }
}

impl Token {
    fn is_expired(&self, now: Instant, ttl: Duration) -> bool {
        now.saturating_duration_since(self.used) >= ttl
    }
}

/// The random letters of a new token.
pub(super) fn new_prefix() -> String {
    let mut prefix = String::with_capacity(PREFIX_LETTERS);
    while prefix.len() < PREFIX_LETTERS {
        let mut bytes = [0; PREFIX_LETTERS];
        environment::fill_random(&mut bytes);
        // 208 is the largest multiple of 52 in a byte. Without larger bytes, all letters are equally frequent.
        let usable = bytes.iter().filter(|byte| **byte < 208).map(|byte| char::from(LETTERS[usize::from(byte % 52)]));
        prefix.extend(usable.take(PREFIX_LETTERS - prefix.len()));
    }
    prefix
}

/// Splits a token into its secret prefix and its index. There is only one way to write an index: `07` is none.
pub(super) fn parse(token: &str) -> Option<(&str, u64)> {
    let (prefix, digits) = token.split_once('.')?;
    let is_plain = matches!(digits.as_bytes(), [b'0'] | [b'1'..=b'9', ..]);
    Some((prefix, digits.parse().ok().filter(|_| is_plain)?))
}
