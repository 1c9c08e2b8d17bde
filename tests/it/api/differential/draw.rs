//! Draws requests from the schema of their messages. A field without values here fails the test, so a new field of the
//! API cannot be left out.

use std::collections::BTreeSet;

use lockstep_proto::schema::{Field, Kind, Message};
use prost::encoding::{bytes, int64};
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

use crate::util::target::LEASE_TTL_S;

pub const PASSWORD: &str = "secret";
pub const LEASES: [i64; 2] = [7, -8];
/// No enum has this value.
pub const UNKNOWN: i64 = 9;
/// The levels of messages below which no txn is nested. A txn takes two.
const MOST_LEVELS: usize = 5;

/// The names of a message and of one of its fields.
pub type Fields = BTreeSet<(&'static str, &'static str)>;

pub struct Draw {
    rng: ChaCha8Rng,
    /// The newest revision of the store.
    pub revision: i64,
    /// The fields that have had another value than their default.
    pub drawn: Fields,
    /// Whether to draw requests that stop an etcd, or that Lockstep answers differently on purpose.
    pub is_disputed_allowed: bool,
    /// Whether this request may delete all keys from one on. If not, it may keep values and leases.
    deletes_from_key: bool,
    is_txn: bool,
    /// Such a txn can delete a key and put it again. A compaction at its revision makes etcd lose the key, and exit.
    uncompactable: BTreeSet<i64>,
}

/// Adds the fields of a message, and of the messages in it.
pub fn add_fields(message: &'static Message, all: &mut Fields) {
    for field in message.fields {
        if all.insert((message.name, field.name))
            && let Kind::Message(inner) = field.kind
        {
            add_fields(inner, all);
        }
    }
}

impl Draw {
    pub fn new(seed: u64) -> Draw {
        let rng = ChaCha8Rng::seed_from_u64(seed);
        Draw {
            rng,
            revision: 1,
            drawn: Fields::new(),
            is_disputed_allowed: false,
            deletes_from_key: false,
            is_txn: false,
            uncompactable: BTreeSet::new(),
        }
    }

    pub fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.rng.next_u32() as usize % of.len()]
    }

    pub fn request(&mut self, message: &'static Message) -> Vec<u8> {
        if self.is_txn && self.deletes_from_key {
            self.uncompactable.insert(self.revision);
        }
        (self.is_txn, self.deletes_from_key) = (message.name.ends_with("TxnRequest"), self.one_in(3));
        self.message(message, 0)
    }

    fn one_in(&mut self, times: u32) -> bool {
        self.rng.next_u32().is_multiple_of(times)
    }

    fn message(&mut self, message: &'static Message, level: usize) -> Vec<u8> {
        let can_choose = |field: &&Field| field.in_oneof && (field.name != "request_txn" || level < MOST_LEVELS);
        let choices = Vec::from_iter(message.fields.iter().filter(can_choose).map(|field| field.number));
        let chosen = (!choices.is_empty() && !self.one_in(100)).then(|| self.pick(&choices));
        let mut out = Vec::new();
        for field in message.fields.iter().filter(|field| !field.in_oneof || Some(field.number) == chosen) {
            let times = match field.kind {
                _ if field.repeated => self.pick(&[0, 0, 1, 1, 1, 2, 3]),
                Kind::Message(_) if !field.in_oneof => usize::from(!self.one_in(8)),
                _ => 1,
            };
            for _ in 0..times {
                if self.field(message, field, level, &mut out) {
                    self.drawn.insert((message.name, field.name));
                }
            }
        }
        out
    }

    /// Encodes a value, even the default. Returns whether it is another one.
    fn field(&mut self, message: &Message, field: &Field, level: usize, out: &mut Vec<u8>) -> bool {
        let message = message.name.rsplit('.').next().expect("a name");
        let value = match field.kind {
            Kind::Message(inner) => self.message(inner, level + 1),
            Kind::Text | Kind::Bytes => self.text(message, field.name).into(),
            _ => {
                let number = self.number(message, field);
                int64::encode(field.number, &number, out);
                return number != 0;
            }
        };
        bytes::encode(field.number, &value, out);
        !value.is_empty()
    }

    fn text(&mut self, message: &str, field: &str) -> &'static str {
        match (message, field) {
            // Failed logins are limited.
            ("AuthenticateRequest", "name") => self.pick(&["root", "alice"]),
            ("AuthenticateRequest", "password") => PASSWORD,
            (_, "key" | "name" | "role" | "user") if self.one_in(60) => "",
            // Go's sort is stable for so few keys.
            (_, "key") => self.pick(&["a", "a/1", "a/2", "a/3", "aa", "ab", "b", "c", "d", "\0"]),
            ("DeleteRangeRequest", "range_end") if !self.deletes_from_key => self.pick(&["", "", "", "a0"]),
            (_, "range_end") => self.pick(&["", "", "", "a", "a0", "b", "c", "\0", "\0"]),
            (_, "value") => self.pick(&["", "", "x", "y"]),
            ("LeaderKey" | "LeaderRequest", "name") => self.pick(&["a", "b"]),
            ("AuthRoleAddRequest" | "AuthRoleGrantPermissionRequest", "name") | (_, "role") => {
                self.pick(&["drawn", "drawn", "other"])
            }
            // `root` and `alice` stay able to log in.
            ("AuthUserDeleteRequest" | "AuthUserChangePasswordRequest", "name") => "bob",
            (_, "name" | "user") => self.pick(&["alice", "bob"]),
            (_, "password") => self.pick(&["", PASSWORD]),
            (_, "hashedPassword") => self.pick(&["", "aGFzaA==", "aGFz\naA==", "aGFzaA", "aGFzaB==", "-_-_", "?"]),
            _ => panic!("no values for {message}.{field}"),
        }
    }

    fn number(&mut self, message: &str, field: &Field) -> i64 {
        let near = self.revision - self.pick(&[-1, 0, 0, 1, 2, 3, 5, 8, 20]);
        match (field.kind, field.name) {
            (_, "ignore_value" | "ignore_lease") => {
                i64::from((self.is_disputed_allowed || !self.deletes_from_key) && self.one_in(10))
            }
            (Kind::Bool, _) => self.one_in(3).into(),
            (Kind::Enum(of), _) => {
                let is_unknown = match message {
                    "AlarmRequest" => self.is_disputed_allowed && self.one_in(4),
                    _ => self.one_in(50),
                };
                if is_unknown { UNKNOWN } else { self.pick(of.values).1.into() }
            }
            (_, "memberID") => 1,
            (_, "limit" | "version") => self.pick(&[0, 0, 1, 2, 3, -1, i64::MAX]),
            (_, "TTL") => self.pick(&[LEASE_TTL_S, 9_000_000_000, 9_000_000_001]),
            // For a leader without a lease, etcd grants one that nobody uses.
            (_, "lease") if message != "LeaderKey" && !self.one_in(4) => 0,
            (_, "lease" | "ID") => self.pick(&LEASES),
            (_, name) if name.ends_with("revision") || name == "rev" => match message {
                "RangeRequest" if !self.one_in(4) => 0,
                _ if self.one_in(5) => self.pick(&[0, 0, 1, -1, -2, i64::MAX, i64::MIN]),
                "CompactionRequest" if self.uncompactable.contains(&near) => 1,
                _ => near,
            },
            (_, name) => panic!("no values for {message}.{name}"),
        }
    }
}
