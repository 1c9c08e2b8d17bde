//! For random permissions and requests, the decision equals that of a slow model, which looks at each key by itself.

use std::sync::Arc;

use lockstep::proto::authpb::{Permission, permission};
use lockstep::proto::etcdserverpb::request_op::Request as Op;
use lockstep::proto::etcdserverpb::*;
use lockstep_core::member::auth::{Auth, Change, Identity, ROOT};
use lockstep_core::mvcc::{Options, Store};
use lockstep_sim::disk::MemDisk;
use proptest::prelude::*;

use crate::util::cluster::Kind;
use crate::util::oracle::Etcd;
use crate::util::soak;

/// A key and a range end, each as a letter. 0 as an end: only the key; 9: all keys from the key on.
type Keys = (u8, u8);

/// The text of a letter. All ranges begin and end at letters, so one key between two letters stands for all of them.
fn letter(n: u8) -> Vec<u8> {
    vec![b'a' + n]
}

fn end(n: u8) -> Vec<u8> {
    match n {
        0 => Vec::new(),
        9 => vec![0],
        n => letter(n),
    }
}

/// Every key that can make a difference: each letter, and a key between it and the next one.
fn universe() -> impl Iterator<Item = Vec<u8>> {
    (0..12).flat_map(|n| [letter(n), [letter(n), b"m".to_vec()].concat()])
}

fn is_in(key: &[u8], (from, to): Keys) -> bool {
    let begin = letter(from);
    match to {
        0 => key == begin,
        9 => key >= &begin[..],
        to => key >= &begin[..] && key < &letter(to)[..],
    }
}

/// The rights of a user, without ranges that are merged or sorted.
struct Model(Vec<(permission::Type, Keys)>);

impl Model {
    fn allows(&self, denied: permission::Type, keys: Keys) -> bool {
        let allows = |key: &[u8]| self.0.iter().any(|(kind, given)| *kind != denied && is_in(key, *given));
        let mut needed: Vec<Vec<u8>> = universe().filter(|key| is_in(key, keys)).collect();
        if needed.is_empty() {
            // The range is empty, because it ends where it begins. Then its first key counts.
            needed.push(letter(keys.0));
        }
        needed.iter().all(|key| allows(key))
    }

    fn may_read(&self, keys: Keys) -> bool {
        self.allows(permission::Type::Write, keys)
    }

    fn may_write(&self, keys: Keys) -> bool {
        self.allows(permission::Type::Read, keys)
    }

    fn may_run(&self, txn: &Txn) -> bool {
        let ops = txn.ops.iter().all(|op| match op {
            Step::Get(keys) => self.may_read(*keys),
            Step::Put(key, prev_kv) => self.may_write((*key, 0)) && (!prev_kv || self.may_read((*key, 0))),
            Step::Delete(keys, prev_kv) => self.may_write(*keys) && (!prev_kv || self.may_read(*keys)),
            Step::Txn(txn) => self.may_run(txn),
        });
        ops && txn.compared.iter().all(|keys| self.may_read(*keys))
    }
}

#[derive(Clone, Debug)]
struct Txn {
    compared: Vec<Keys>,
    ops: Vec<Step>,
    /// How many of the operations are in the branch for success.
    split: usize,
}

#[derive(Clone, Debug)]
enum Step {
    Get(Keys),
    Put(u8, bool),
    Delete(Keys, bool),
    Txn(Txn),
}

impl Txn {
    fn request(&self) -> TxnRequest {
        let compare =
            |keys: &Keys| Compare { key: letter(keys.0).into(), range_end: end(keys.1).into(), ..Default::default() };
        let mut success: Vec<RequestOp> = self.ops.iter().map(Step::request).collect();
        let failure = success.split_off(self.split.min(success.len()));
        TxnRequest { compare: self.compared.iter().map(compare).collect(), success, failure }
    }
}

impl Step {
    fn request(&self) -> RequestOp {
        let request = match self {
            Step::Get((key, to)) => Op::RequestRange(RangeRequest {
                key: letter(*key).into(),
                range_end: end(*to).into(),
                ..Default::default()
            }),
            Step::Put(key, prev_kv) => {
                Op::RequestPut(PutRequest { key: letter(*key).into(), prev_kv: *prev_kv, ..Default::default() })
            }
            Step::Delete((key, to), prev_kv) => Op::RequestDeleteRange(DeleteRangeRequest {
                key: letter(*key).into(),
                range_end: end(*to).into(),
                prev_kv: *prev_kv,
            }),
            Step::Txn(txn) => Op::RequestTxn(txn.request()),
        };
        RequestOp { request: Some(request) }
    }
}

fn keys() -> impl Strategy<Value = Keys> {
    let all = (0..8u8, prop_oneof![Just(0), 1..9u8, Just(9)]);
    all.prop_filter("a range that ends before it begins", |(from, to)| *to == 0 || to >= from)
}

fn txns() -> impl Strategy<Value = Txn> {
    let step = prop_oneof![
        keys().prop_map(Step::Get),
        (0..8u8, any::<bool>()).prop_map(|(key, prev_kv)| Step::Put(key, prev_kv)),
        (keys(), any::<bool>()).prop_map(|(keys, prev_kv)| Step::Delete(keys, prev_kv)),
    ];
    let txn = |step: BoxedStrategy<Step>| {
        let parts = (prop::collection::vec(keys(), 0..2), prop::collection::vec(step, 0..3), 0..3usize);
        parts.prop_map(|(compared, ops, split)| Txn { compared, ops, split })
    };
    let nested = step.boxed().prop_recursive(3, 12, 3, move |inner| txn(inner).prop_map(Step::Txn));
    txn(nested.boxed())
}

fn permissions() -> impl Strategy<Value = Vec<(permission::Type, Keys)>> {
    use permission::Type::{Read, Readwrite, Write};
    let valid = keys().prop_filter("a range that is not empty", |(from, to)| matches!(to, 0 | 9) || to > from);
    prop::collection::vec((prop_oneof![Just(Readwrite), Just(Read), Just(Write)], valid), 0..12)
}

/// The users of a new store: `u` has two roles with these permissions, half of them each.
fn auth_with(given: &[(permission::Type, Keys)]) -> Auth {
    let (mut store, _backend) = Store::open(Arc::new(MemDisk::new()), "db", Options::default()).expect("a store");
    let mut auth = Auth::load(&store).expect("no users");
    let user = |name: &str| AuthUserAddRequest { name: name.to_owned(), ..Default::default() };
    let grant = |user: &str, role: &str| AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
    let mut change = |change: Change<'_>| auth.change(&mut store, change).expect("a change");
    change(Change::AddUser(&user(ROOT)));
    change(Change::GrantRole(&grant(ROOT, ROOT)));
    change(Change::AddUser(&user("u")));
    for role in ["r0", "r1"] {
        change(Change::AddRole(&AuthRoleAddRequest { name: role.to_owned() }));
        change(Change::GrantRole(&grant("u", role)));
    }
    for (n, (kind, (key, to))) in given.iter().enumerate() {
        let perm = Permission { perm_type: (*kind).into(), key: letter(*key), range_end: end(*to) };
        let name = format!("r{}", n % 2);
        change(Change::GrantPermission(&AuthRoleGrantPermissionRequest { name, perm: Some(perm) }));
    }
    change(Change::Enable);
    // What is read from the store must decide in the same way.
    let loaded = Auth::load(&store).expect("users");
    assert_eq!(loaded.revision(), auth.revision());
    loaded
}

/// Granting a permission for the same keys again replaces its kind.
fn effective(given: &[(permission::Type, Keys)]) -> Vec<(permission::Type, Keys)> {
    let auth = auth_with(given);
    let granted = ["r0", "r1"].into_iter().flat_map(|role| auth.role(role).expect("a role").key_permission.clone());
    let number = |text: &[u8]| match text {
        [] => 0,
        [0] => 9,
        text => text[0] - b'a',
    };
    granted.map(|given| (given.perm_type(), (given.key[0] - b'a', number(&given.range_end)))).collect()
}

proptest! {
    #![proptest_config(soak::property(300, 1))]

    #[test]
    fn a_txn_is_allowed_if_each_key_is(given in permissions(), txn in txns()) {
        let auth = auth_with(&given);
        let by = Identity { user: "u", revision: auth.revision() };
        let decided = auth.may_run(by, &|_| Vec::new(), &txn.request()).is_ok();
        prop_assert_eq!(decided, Model(effective(&given)).may_run(&txn));
    }
}

/// Reads all ranges between two letters, as a user with these permissions. Returns whether each is allowed.
fn allowed_ranges(kind: Kind, given: &[(u8, u8)]) -> Option<Vec<(Keys, bool)>> {
    let cluster = super::cluster(kind, 1)?;
    let mut root = cluster.client(0);
    for user in ["root", "u"] {
        super::add_user(&root, user).expect("a user");
    }
    super::grant(&root, "root", "root").expect("a role");
    root.role_add(AuthRoleAddRequest { name: "r".to_owned() }).expect("a role");
    super::grant(&root, "u", "r").expect("a role");
    for (from, to) in given {
        let perm = Permission { perm_type: permission::Type::Read.into(), key: letter(*from), range_end: end(*to) };
        let request = AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm: Some(perm) };
        root.role_grant_permission(request).expect("a permission");
    }
    root.auth_enable(AuthEnableRequest {}).expect("authentication");
    root.log_in("u", "u").expect("a login");
    let all = (0..9).flat_map(|from| (1..9).map(move |to| (from, to)));
    let ask = |(from, to): Keys| {
        let range = RangeRequest { key: letter(from).into(), range_end: end(to).into(), ..Default::default() };
        ((from, to), root.range(range).is_ok())
    };
    Some(all.map(ask).collect())
}

/// With permissions for some keys, a user may read some of the ranges that end before they begin at one of these keys.
#[test]
fn ranges_that_end_before_they_begin_are_decided_as_in_etcd() {
    for given in [&[(2, 0), (3, 0), (4, 0)][..], &[(0, 0), (1, 3), (2, 0), (2, 4), (5, 0), (6, 8), (7, 0), (8, 9)]] {
        let (ours, theirs) = (allowed_ranges(Kind::Lockstepd, given), allowed_ranges(Kind::Etcd(Etcd::V37), given));
        let (Some(ours), Some(theirs)) = (ours, theirs) else { return };
        assert_eq!(ours, theirs, "{given:?}");
        let backward = |is_allowed| ours.iter().any(|((from, to), allowed)| to < from && *allowed == is_allowed);
        assert!(backward(true) && backward(false), "{given:?}");
    }
}
