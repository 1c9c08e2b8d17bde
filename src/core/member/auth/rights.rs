//! What the roles of one user allow.

use std::sync::OnceLock;

use bytes::Bytes;
use lockstep_proto::authpb::{Role, permission};

use super::backward::Tree;
use crate::member::intervals::Intervals;
use crate::member::membership::generation::Rules;

/// The keys that a user may read, and those that it may write.
#[derive(Default)]
pub(super) struct Rights {
    read: Keys,
    write: Keys,
}

#[derive(Default)]
struct Keys {
    all: Intervals,
    /// The permissions, in the order in which the roles list them.
    given: Vec<(Bytes, Option<Bytes>)>,
    /// Built from `given` when it is needed, which is rare.
    tree: OnceLock<Tree>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

impl Rights {
    pub(super) fn of<'a>(roles: impl Iterator<Item = &'a Role>, rules: Rules) -> Rights {
        let mut rights = Rights::default();
        for given in roles.flat_map(|role| &role.key_permission) {
            let key = Bytes::copy_from_slice(&given.key);
            let end = match &given.range_end[..] {
                [] => Some(Bytes::from([&given.key[..], b"\0"].concat())),
                [0] => None,
                end => Some(Bytes::copy_from_slice(end)),
            };
            let kind = match (permission::Type::try_from(given.perm_type), rules) {
                (Ok(kind), _) => kind,
                (Err(_), Rules::Former) => permission::Type::Read,
                (Err(_), Rules::Etcd) => continue,
            };
            if kind != permission::Type::Write {
                rights.read.add(&key, &end);
            }
            if kind != permission::Type::Read {
                rights.write.add(&key, &end);
            }
        }
        rights
    }

    /// Whether the user may access every key from `key` up to `range_end`, which has the meaning that it has in
    /// requests.
    pub(super) fn allow(&self, access: Access, key: &[u8], range_end: &[u8]) -> bool {
        let keys = self.keys(access);
        match range_end {
            [] => keys.all.contains(key),
            [0] => keys.all.covers(key, None),
            end if end < key => keys.all.contains(key) && keys.tree().finds(key, end),
            end => keys.all.covers(key, Some(end)),
        }
    }

    /// The first key after `key` that the user may not access, if it may access `key`.
    pub(super) fn end_of(&self, access: Access, key: &[u8]) -> Option<&[u8]> {
        self.keys(access).all.reach(key)?
    }

    fn keys(&self, access: Access) -> &Keys {
        match access {
            Access::Read => &self.read,
            Access::Write => &self.write,
        }
    }
}

impl Keys {
    fn add(&mut self, begin: &Bytes, end: &Option<Bytes>) {
        self.all.add(begin.clone(), end.clone());
        self.given.push((begin.clone(), end.clone()));
    }

    fn tree(&self) -> &Tree {
        self.tree.get_or_init(|| Tree::new(&self.given))
    }
}
