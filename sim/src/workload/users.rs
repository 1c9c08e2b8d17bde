//! Several users work with keys to which they have different rights, while `root` changes these rights. Some clients
//! try what only `root` may do. First, the clients create the users and roles, and turn authentication on. All other
//! keys belong to a role that every user has, so the other workloads go on.
//!
//! Finds requests, answers and events that a user had no right to: in nested txns, with previous values, behind the
//! end of a permitted range, on streams that were opened before a right was lost, and at members that restart or lag.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Kind, Work};
use crate::history::{Operation, Outcome};
use crate::ops::user::{ADMIN, Access, Keys, UserOp, user};
use crate::ops::watch::ALL;
use crate::ops::{LeaseOp, WatchOp, WatchSpec};
use crate::random::Random;

pub const KIND: Kind = Kind { name: "users", make: |clients| Box::new(Users::new(clients)), weight: 15 };

/// The role that every user has.
const EVERYBODY: &str = "all";
/// The roles whose permissions change.
const ROLES: [&str; 2] = ["r0", "r1"];
/// The ranges of the changing permissions. The keys behind [`FIRST`] sort behind those of all other workloads.
const RANGES: [(&str, Option<&str>); 6] = [
    (FIRST, Some("user2")),
    ("user1", None),
    ("user2", Some(ALL)),
    ("vault0", None),
    ("vault1", Some("vault3")),
    ("vault2", None),
];
const FIRST: &str = "user";
const KEYS: u64 = 4;
/// The watchers and leases of this workload have numbers above these, so that those of other workloads differ.
const WATCHERS: u64 = 1_000_000;
const LEASES: i64 = 400_000;
const TTL_S: i64 = 3_600;
/// After this many unanswered writes, the keys that the linearizability checker examines together are only read. Each
/// such write makes the search for a linearization more expensive.
const MOST_OPEN: u64 = 6;

#[derive(Debug)]
struct Users {
    /// What is left to do before authentication is on.
    setup: VecDeque<UserOp>,
    newest: i64,
    /// The number of unanswered puts and deletes.
    open: u64,
    made: u64,
    /// The watcher of each client.
    watching: BTreeMap<u64, u64>,
    /// The clients whose lease exists. Each client has one, which is named after the client.
    leasing: BTreeSet<u64>,
}

impl Users {
    fn new(clients: u64) -> Users {
        let (role, keys) = (EVERYBODY.to_owned(), Keys { key: "!".into(), end: Some(FIRST.into()) });
        let mut setup = VecDeque::from([
            UserOp::AddRole { role: role.clone() },
            UserOp::Allow { role: role.clone(), access: Access::ReadWrite, keys },
        ]);
        setup.extend(ROLES.map(|role| UserOp::AddRole { role: role.into() }));
        let mut users: Vec<&str> = (1..=clients).map(user).collect();
        users.sort_unstable();
        users.dedup();
        for name in users {
            let role = if name == user(ADMIN) { name.to_owned() } else { role.clone() };
            setup.push_back(UserOp::AddUser { user: name.into() });
            setup.push_back(UserOp::Give { user: name.into(), role });
        }
        setup.push_back(UserOp::Switch { on: true });
        Users { setup, newest: 1, open: 0, made: 0, watching: BTreeMap::new(), leasing: BTreeSet::new() }
    }

    fn change(random: &mut Random) -> UserOp {
        let role = (*random.pick(&ROLES)).to_owned();
        let (key, end) = *random.pick(&RANGES);
        let keys = Keys { key: key.into(), end: end.map(str::to_owned) };
        let somebody = user(random.between(ADMIN + 1, ADMIN + 3)).to_owned();
        match random.below(100) {
            0..40 => {
                let access = *random.pick(&[Access::Read, Access::Write, Access::ReadWrite]);
                UserOp::Allow { role, access, keys }
            }
            40..60 => UserOp::Forbid { role, keys },
            60..80 => UserOp::Give { user: somebody, role },
            80..97 => UserOp::Take { user: somebody, role },
            _ => UserOp::Switch { on: false },
        }
    }

    fn watch(&mut self, client: u64, random: &mut Random) -> Operation {
        if let Some(watcher) = self.watching.get(&client).copied() {
            let ask = if random.permille(500) { WatchOp::Resume { watcher } } else { WatchOp::Cancel { watcher } };
            return Operation::Watch(ask);
        }
        self.made += 1;
        let watcher = WATCHERS + self.made;
        self.watching.insert(client, watcher);
        let (key, end) = *random.pick(&RANGES);
        let end = if random.permille(300) { Some(ALL) } else { end };
        let from = if random.permille(300) { random.between(1, self.newest as u64) as i64 } else { 0 };
        let spec = WatchSpec {
            key: key.into(),
            end: end.map(str::to_owned),
            from,
            prev_kv: random.permille(300),
            ..WatchSpec::default()
        };
        Operation::Watch(WatchOp::Create { watcher, spec, beside: None, slow_us: 0 })
    }

    fn lease(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        let own = LEASES + client as i64;
        let any = random.try_pick(&Vec::from_iter(&self.leasing)).map_or(own, |other| LEASES + **other as i64);
        Operation::Lease(match random.below(10) {
            _ if !self.leasing.contains(&client) => LeaseOp::Grant { lease: own, ttl_s: TTL_S },
            0..3 => LeaseOp::Attach { key: one_of("vault", random), value: fresh(), lease: own },
            3..5 => LeaseOp::Attach { key: one_of("vault", random), value: fresh(), lease: any },
            5..7 => LeaseOp::Keep { lease: own, every_us: 500_000 },
            _ => LeaseOp::Keys { lease: any },
        })
    }

    fn forget(&mut self, client: u64, watcher: u64) {
        if self.watching.get(&client) == Some(&watcher) {
            self.watching.remove(&client);
        }
    }
}

fn one_of(prefix: &str, random: &mut Random) -> String {
    format!("{prefix}{}", random.below(KEYS))
}

impl Work for Users {
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        if let Some(step) = self.setup.front()
            && random.permille(800)
        {
            return Operation::User(step.clone());
        }
        // The others are refused.
        if random.permille(if client == ADMIN { 600 } else { 50 }) {
            return Operation::User(Users::change(random));
        }
        let key = one_of(FIRST, random);
        match random.below(100) {
            0..15 if self.open < MOST_OPEN => Operation::Put { key, value: fresh() },
            15..20 if self.open < MOST_OPEN => Operation::Delete { key },
            0..35 => Operation::Get { key, serializable: random.permille(300) },
            35..45 => {
                let end = format!("{FIRST}{KEYS}");
                Operation::Range { key: FIRST.into(), end, serializable: random.permille(300) }
            }
            45..65 => {
                let (key, is_nested) = (one_of("vault", random), random.permille(500));
                Operation::User(UserOp::Swap { key, value: fresh(), is_nested })
            }
            65..80 => self.watch(client, random),
            80..95 => self.lease(client, random, fresh),
            _ => Operation::Compact { revision: (self.newest - random.below(40) as i64).max(1) },
        }
    }

    fn learn(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        let is_write = matches!(operation, Operation::Put { .. } | Operation::Delete { .. });
        self.open += u64::from(is_write && matches!(outcome, Outcome::Unknown { .. }));
        if let Outcome::Done { revision, .. } | Outcome::Read { revision, .. } = outcome {
            self.newest = self.newest.max(*revision);
        }
        match (operation, outcome) {
            (Operation::User(change), Outcome::Answer { .. }) => {
                self.setup.retain(|step| step != change);
                if let UserOp::Switch { on: false } = change {
                    self.setup.push_back(UserOp::Switch { on: true });
                }
            }
            // Another client has done the same.
            (Operation::User(change), Outcome::Refused { error }) if error.ends_with("already exists") => {
                self.setup.retain(|step| step != change);
            }
            (Operation::User(UserOp::Switch { on: false }), Outcome::Unknown { .. }) => {
                self.setup.push_back(UserOp::Switch { on: true });
            }
            (Operation::Lease(LeaseOp::Grant { .. }), Outcome::Answer { .. }) => {
                self.leasing.insert(client);
            }
            (Operation::Watch(WatchOp::Create { watcher, .. }), Outcome::Refused { .. }) => {
                self.forget(client, *watcher);
            }
            (Operation::Watch(WatchOp::Cancel { watcher }), _) => self.forget(client, *watcher),
            _ => {}
        }
    }

    fn denied(&mut self, client: u64, watcher: u64) {
        self.forget(client, watcher);
    }
}
