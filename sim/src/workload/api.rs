//! Calls with every field of every request, on a few keys that all clients share, beside leases, compactions, alarms
//! and tenants. Some requests are invalid, and some clients give up early. In a run with users, clients also log in,
//! and use their tokens at any member while passwords, users and roles change.
//!
//! Finds answers and rows that differ from etcd's, also where all members agree.

use std::collections::{BTreeMap, VecDeque};

use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::mvccpb::KeyValue;

use super::{Kind, Work, call};
use crate::history::{Operation, Outcome};
use crate::ops::api::{ApiOp, Proof};
use crate::ops::{LeaseOp, OpAnswer};
use crate::random::Random;

/// The knob `api` is the weight of both.
pub const KIND: Kind = Kind { name: "api", make: |_| Box::new(Api::new(false, false)), weight: 1 };
pub const WITH_USERS: Kind = Kind { make: |_| Box::new(Api::new(true, false)), ..KIND };

/// In order. They sort behind the keys of all other workloads, so that a deletion may have an open end.
const KEYS: [&str; 8] = ["~k/a", "~k/a\\0", "~k/b", "~k/t/1", "~k/t/2", "~k/t/3", "~k/u", "~k/v"];
const TENANTS: [(&str, [&str; 3]); 2] =
    [("shop", ["~k/t/", "~k/t/ and ~k/u", "~k/t/1"]), ("bank", ["~k/a", "~k/a and ~k/b", "~k/"])];
/// The permissions that come and go. Those of the role `keys` stay.
const PERMISSIONS: [&str; 4] = ["~k/v", "~k/u to \\0", "~k/t/2 to ~k/w", "~k/ to ~k/t/2"];
/// The users with passwords.
const USERS: [&str; 2] = ["ann", "bob"];
const FIRST_LEASE: i64 = 600_000;
/// Keys that share a lease. Most users may write only one of them.
const TIED_KEYS: [&str; 2] = ["tied", "~j"];
/// No member has this id, so the alarms of clients and of members stay apart.
const ALARMED: u64 = 77;
/// An alarm stops the writes of all workloads.
const MOST_ALARMS: u64 = 3;
/// No run reaches this revision.
const FAR_FUTURE: i64 = 1_000_000_000;
const KEPT_TOKENS: usize = 4;

#[derive(Debug, Default)]
struct Api {
    has_users: bool,
    favours_tenants: bool,
    /// The calls that come next. The first one is repeated until it has an answer.
    chores: VecDeque<Operation>,
    extras: Option<Extras>,
    newest: i64,
    compacted: i64,
    /// What was last read of each key, so that compares often hold.
    known: BTreeMap<String, KeyValue>,
    leases: i64,
    alarms: u64,
    logins: u64,
    tokens: VecDeque<String>,
    /// The words for the password that was last asked for, by user.
    passwords: BTreeMap<&'static str, &'static str>,
}

/// What only some runs have, because it changes the run for all workloads.
#[derive(Clone, Copy, Debug)]
struct Extras {
    /// After a change of tenants, each new member begins with a snapshot.
    tenants: bool,
    alarms: bool,
    compactions: bool,
}

/// Draws the words of one request on keys.
struct Draw<'a> {
    api: &'a Api,
    random: &'a mut Random,
    fresh: &'a mut dyn FnMut() -> String,
}

/// Beside a neighbour that is a tenant, there are always further ones, which change more often.
pub(crate) fn kind(weight: u64, users: u64, tenant_keys: u64) -> Kind {
    let make: fn(u64) -> Box<dyn Work> = match (users, tenant_keys) {
        (0, 0) => KIND.make,
        (0, _) => |_| Box::new(Api::new(false, true)),
        (_, 0) => WITH_USERS.make,
        _ => |_| Box::new(Api::new(true, true)),
    };
    Kind { make, weight, ..KIND }
}

impl Api {
    fn new(has_users: bool, favours_tenants: bool) -> Api {
        let mut api = Api { has_users, favours_tenants, newest: 1, ..Api::default() };
        if has_users {
            api.plan(&["add-role keys", "allow keys readwrite ~k/ to ~k/v", "add-role more"]);
            api.plan(&["allow more readwrite ~k/u to \\0", "add-role many"]);
            USERS.into_iter().for_each(|user| api.plan_user(user));
        }
        api
    }

    fn plan(&mut self, lines: &[&str]) {
        self.chores.extend(lines.iter().map(|line| call(&format!("{line} as root"))));
    }

    fn plan_user(&mut self, user: &str) {
        self.plan(&[&format!("add-user {user}"), &format!("give {user} keys"), &format!("give {user} more")]);
    }

    fn lease(&mut self, random: &mut Random) -> LeaseOp {
        let lease = self.some_lease(random);
        match random.below(10) {
            0..2 if self.leases > 0 => LeaseOp::Revoke { lease },
            2..5 if self.leases > 0 => LeaseOp::Keys { lease },
            _ => {
                self.leases += 1;
                if self.has_users && self.chores.is_empty() && random.permille(300) {
                    let lease = FIRST_LEASE + self.leases;
                    TIED_KEYS.into_iter().for_each(|key| self.plan(&[&format!("put {key} {lease} lease {lease}")]));
                }
                LeaseOp::Grant { lease: FIRST_LEASE + self.leases, ttl_s: *random.pick(&[2, 5, 20]) }
            }
        }
    }

    fn some_lease(&self, random: &mut Random) -> i64 {
        FIRST_LEASE + (self.leases - random.pick(&[0, 0, 0, 1, 2])).max(1)
    }

    fn administer(&mut self, random: &mut Random) -> String {
        let (tenant, prefixes) = random.pick(&TENANTS);
        let prefixes = random.pick(prefixes);
        let (keys, bytes) = (random.pick(&[0, 1, 2, 3, 9]), random.pick(&[0, 1, 1, 50, 500]) * random.between(10, 80));
        let limits = [format!(" max-keys {keys}"), format!(" max-bytes {bytes}"), format!(" weight {keys}")];
        let [keys, bytes, weight] = limits.map(|limit| if random.permille(600) { limit } else { String::new() });
        let users = random.pick(&["", "", "", " user ann", " user bob and root", " user ann and bob"]);
        let rate = random.pick(&["", "", " read-rate 1", " write-rate 2", " read-rate 3 write-rate 0"]);
        let settings = format!("{users}{keys}{bytes}{rate}{weight}");
        let extras = *self.extras.get_or_insert_with(|| Extras {
            tenants: random.permille(400) || self.favours_tenants,
            alarms: random.permille(400),
            compactions: random.permille(if self.favours_tenants { 400 } else { 800 }),
        });
        match random.below(20) {
            0..4 if extras.tenants => format!("tenant add {tenant} prefix {prefixes}{settings}"),
            4..6 if extras.tenants => format!("tenant set {tenant} prefix {prefixes}"),
            6..10 if extras.tenants => format!("tenant set {tenant}{settings}"),
            10 if extras.tenants => format!("tenant delete {tenant}"),
            11 if extras.alarms && self.alarms < MOST_ALARMS => {
                self.alarms += 1;
                format!("alarm raise {ALARMED}")
            }
            12.. if extras.compactions => {
                let behind = *random.pick(&[0, 0, 0, 1, 5, 30, 100, -FAR_FUTURE]);
                format!("compact {}{}", (self.newest - behind).max(1), random.pick(&["", " physical"]))
            }
            11 => "alarm list".to_owned(),
            _ => format!("get ~k/ to \\0 rev {}", self.compacted + random.pick(&[-1, 0, 1])),
        }
    }

    fn change_users(&mut self, random: &mut Random) -> String {
        let (user, keys, role) = (random.pick(&USERS), random.pick(&PERMISSIONS), random.pick(&["keys", "more"]));
        let password = random.pick(&["", "", " password other"]);
        match random.below(46) {
            0..15 => {
                self.logins += 1;
                let password = self.passwords.get(user).filter(|_| random.permille(800)).unwrap_or(password);
                format!("login {} {}{password}", if random.permille(50) { "root" } else { user }, self.logins)
            }
            15..20 => {
                self.passwords.insert(user, password);
                format!("passwd {user}{password}")
            }
            20 => {
                self.plan_user(user);
                format!("delete-user {user}")
            }
            21 => {
                self.plan(&["add-role more"]);
                "delete-role more".to_owned()
            }
            22..27 => format!("allow more {} {keys}", random.pick(&["read", "write", "readwrite", "readwrite"])),
            27..29 => format!("forbid more {keys}"),
            29 => format!("take {user} {role}"),
            30..34 => format!("give {user} {role}"),
            34 => format!("add-user {user}"),
            35 => "passwd u0".to_owned(),
            // Nobody needs these two, so they can stay deleted over restarts and snapshots.
            40.. => format!("{}-{} spare", random.pick(&["add", "delete"]), random.pick(&["user", "role"])),
            _ => format!("give u{} {role}", random.below(3)),
        }
    }

    fn proof(&self, random: &mut Random, needs_root: bool) -> String {
        match random.below(20) {
            _ if !self.has_users => String::new(),
            _ if random.permille(if needs_root { 900 } else { 200 }) => " as root".to_owned(),
            0 => " anonymous".to_owned(),
            1..3 => String::new(),
            3..16 if !self.tokens.is_empty() => {
                format!(" token {}", self.tokens[random.below(self.tokens.len() as u64) as usize])
            }
            _ => format!(" as {}", random.pick(&USERS)),
        }
    }

    fn learn_call(&mut self, ask: &ApiOp, outcome: &Outcome) {
        let request = ask.request();
        if request.alarm.is_some_and(|alarm| alarm.action() == AlarmAction::Activate) {
            self.plan(&[&format!("alarm disarm {ALARMED}")]);
        }
        match (outcome, &ask.proof) {
            (Outcome::Answer { answer: OpAnswer::Api(answer), .. }, _) => {
                self.newest = self.newest.max(answer.revision());
                self.compacted = request.compaction.map_or(self.compacted, |compaction| compaction.revision);
                let found = answer.found().into_iter();
                self.known.extend(found.map(|kv| (String::from_utf8_lossy(&kv.key).replace('\0', "\\0"), kv.clone())));
                if let Some(login) = &request.authenticate {
                    self.tokens.push_front(login.simple_token.clone());
                    self.tokens.truncate(KEPT_TOKENS);
                }
            }
            (Outcome::Refused { error }, Proof::Token(token)) if error == EtcdError::InvalidAuthToken.message() => {
                self.tokens.retain(|kept| kept != token);
            }
            _ => {}
        }
    }
}

impl Work for Api {
    fn next(&mut self, _client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        if let Some(chore) = self.chores.front().filter(|_| random.permille(600)) {
            return chore.clone();
        }
        let (line, needs_root) = match random.below(100) {
            0..7 => return Operation::Lease(self.lease(random)),
            7..16 => (self.administer(random), true),
            94.. if self.favours_tenants => (self.administer(random), true),
            16..32 if self.has_users => (self.change_users(random), true),
            // etcd's rights to a range that ends before it begins follow from the shape of a tree. The model has none.
            32 => return call(&format!("{} {} to ~k/a as root", random.pick(&["get", "delete"]), random.pick(&KEYS))),
            // A long list of permissions is sorted in other ways than a short one.
            33..41 if self.has_users => (format!("allow many read p{}", random.below(1_000)), true),
            41..46 if self.has_users => {
                return call(&format!("put {} {} lease {}", TIED_KEYS[0], fresh(), self.some_lease(random)));
            }
            _ => (Draw { api: self, random, fresh }.request(), false),
        };
        let proof = self.proof(random, needs_root);
        let within = if random.permille(80) { format!(" within {}us", 100 << random.below(10)) } else { String::new() };
        call(&format!("{line}{proof}{within}"))
    }

    fn learn(&mut self, _client: u64, operation: &Operation, outcome: &Outcome) {
        let is_settled = match outcome {
            Outcome::Refused { error } => error.ends_with("already exists") || error.ends_with("not found"),
            outcome => matches!(outcome, Outcome::Answer { .. }),
        };
        self.chores.pop_front_if(|chore| is_settled && chore == operation);
        if let Operation::Api(ask) = operation {
            self.learn_call(ask, outcome);
        }
    }
}

impl Draw<'_> {
    fn request(&mut self) -> String {
        let is_serializable = self.random.permille(250);
        let line = match self.random.below(100) {
            0..25 => self.get(is_serializable),
            25..48 => self.put(),
            48..55 => self.delete(),
            55..65 => self.txn(&|draw| draw.get(is_serializable)),
            _ => self.txn(&|draw| draw.operation(2)),
        };
        line + self.flag(300, " chunked")
    }

    fn operation(&mut self, levels: u64) -> String {
        match self.random.below(20) {
            0..3 if levels > 0 => self.txn(&|draw| draw.operation(levels - 1)),
            0..10 => self.put(),
            10..13 => self.delete(),
            _ => self.get(false),
        }
    }

    fn txn(&mut self, operation: &dyn Fn(&mut Self) -> String) -> String {
        let compares = self.list("if", &[0, 1, 1, 1, 2, 3], &Self::compare);
        let success = self.list("then", &[0, 1, 2, 2, 3, 4], operation);
        format!("txn{compares}{success}{} end", self.list("else", &[0, 1, 1, 2], operation))
    }

    fn list(&mut self, head: &str, lengths: &[usize], item: &dyn Fn(&mut Self) -> String) -> String {
        let items = Vec::from_iter((0..*self.random.pick(lengths)).map(|_| item(self)));
        if items.is_empty() { String::new() } else { format!(" {head} {}", items.join(" and ")) }
    }

    fn compare(&mut self) -> String {
        let keys = self.keys(300);
        let known = keys.split(' ').next().and_then(|key| self.api.known.get(key));
        let kv = known.filter(|_| self.random.permille(800)).cloned().unwrap_or_default();
        let result = self.random.pick(&["=", "=", "!=", "<", ">"]);
        let off = *self.random.pick(&[0, 0, 0, 1, -1]);
        match self.random.below(5) {
            0 => format!("version {keys} {result} {}", kv.version + off),
            1 => format!("create {keys} {result} {}", kv.create_revision + off),
            2 => format!("mod {keys} {result} {}", kv.mod_revision + off),
            3 => format!("lease {keys} {result} {}", kv.lease),
            _ if kv.value.is_empty() => format!("value {keys} {result} \"\""),
            _ => format!("value {keys} {result} {}", String::from_utf8_lossy(&kv.value)),
        }
    }

    fn get(&mut self, is_serializable: bool) -> String {
        let reads_everything = self.random.permille(20);
        let mut line = format!("get {}", if reads_everything { "\\0 to \\0".to_owned() } else { self.keys(700) });
        if self.random.permille(300) {
            line += &format!(" rev {}", self.revision());
        }
        if reads_everything || self.random.permille(350) {
            line += &format!(" limit {}", self.random.pick(&[1, 1, 2, 2, 3, 5, -1]));
        }
        if self.random.permille(350) {
            let target = self.random.pick(&["key", "version", "create", "mod", "value"]);
            line += &format!(" sort {target}{}", self.random.pick(&["", " ascend", " descend"]));
        }
        line = line + self.flag(200, " keys-only") + self.flag(100, " count-only");
        for bound in ["min-mod", "max-mod", "min-create", "max-create"] {
            if self.random.permille(60) {
                line += &format!(" {bound} {}", self.revision());
            }
        }
        line + if is_serializable { " serializable" } else { "" }
    }

    fn put(&mut self) -> String {
        let (keeps_value, keeps_lease) = (self.flag(80, " keep-value"), self.flag(80, " keep-lease"));
        let has_value = self.random.permille(if keeps_value.is_empty() { 970 } else { 50 });
        // A sort by value takes several passes over values that begin alike.
        let start = self.flag(400, "with-the-same-start-");
        let value = if has_value { format!("{start}{}", (self.fresh)()) } else { "\"\"".to_owned() };
        let has_lease = self.random.permille(if keeps_lease.is_empty() { 250 } else { 50 });
        let lease = if has_lease { format!(" lease {}", self.api.some_lease(self.random)) } else { String::new() };
        format!("put {} {value}{lease}{}{keeps_value}{keeps_lease}", self.keys(0), self.flag(400, " prev"))
    }

    fn delete(&mut self) -> String {
        format!("delete {}{}", self.keys(450), self.flag(500, " prev"))
    }

    fn keys(&mut self, range_permille: u64) -> String {
        if self.random.permille(2) {
            return "\"\"".to_owned();
        }
        let mut place = || self.random.below(KEYS.len() as u64) as usize;
        let (one, other) = (place(), place());
        if !self.random.permille(range_permille) {
            return KEYS[one].to_owned();
        }
        format!("{} to {}", KEYS[one.min(other)], KEYS.get(one.max(other) + 1).unwrap_or(&"\\0"))
    }

    /// Prefers the revisions at which an answer changes.
    fn revision(&mut self) -> i64 {
        let Api { newest, compacted, known, .. } = self.api;
        match (self.random.below(20), known.get(*self.random.pick(&KEYS))) {
            (0, _) => *self.random.pick(&[-1, FAR_FUTURE]),
            (1..5, _) => compacted + self.random.pick(&[-1, 0, 0, 1]),
            (5..8, Some(kv)) => *self.random.pick(&[kv.mod_revision, kv.mod_revision - 1, kv.create_revision]),
            (8..12, _) => newest + self.random.below(4) as i64,
            _ => newest - self.random.below(newest.abs_diff(*compacted) + 1) as i64,
        }
    }

    fn flag(&mut self, permille: u64, words: &'static str) -> &'static str {
        if self.random.permille(permille) { words } else { "" }
    }
}
