//! Who owns whom among the objects of a plan. The garbage collector deletes an object when none of its owners exists.
//!
//! Objects are known here by their positions in the plan, and by hashes, so that a million of them take little memory.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;

use super::super::plan::{Fate, Plan, WriteOrder};
use super::rules::ObjectChange;
use super::scope::RegistryKey;
use crate::kubernetes::value::StoredValue;

/// Owners can form a cycle. No real chain is this long.
const MAX_DEPTH: u8 = 32;

#[derive(Default)]
pub(super) struct OwnerGraph {
    /// The positions of the objects that are gone and may return, by their [identities](identity).
    deleted: HashMap<u64, usize>,
    /// The identities of the objects that are known to exist.
    present: HashSet<u64>,
    /// In the order of their dependents.
    references: Vec<Reference>,
    /// The positions of the changes that delete or replace a present object, by its identity.
    removed: HashMap<u64, usize>,
    /// The present owners of the objects that must stay, with the keys of those.
    kept: Vec<(u64, Bytes)>,
}

/// An owner reference of an old value.
struct Reference {
    dependent: usize,
    /// The owner's identity if its value can be read, and that if it cannot.
    owner: [u64; 2],
    owner_name: u64,
}

impl OwnerGraph {
    pub(super) fn add(&mut self, position: usize, subject: &ObjectChange<'_>) {
        self.removed
            .extend(subject.removed_object().map(|it| (hash((subject.key.registry, &it.metadata.uid)), position)));
        let Some(old) = &subject.old else { return };
        if subject.returns() {
            self.deleted.insert(identity(subject.key, old), position);
        } else {
            self.add_present(subject.key, old);
        }
        let registry = subject.key.registry;
        for owner in old.object().iter().flat_map(|object| &object.metadata.owner_references) {
            let by_name = opaque_identity(registry, owner.kind.as_bytes(), owner.name.as_bytes());
            let (owner, owner_name) = ([hash((registry, &owner.uid)), by_name], hash(owner.name.as_bytes()));
            self.references.push(Reference { dependent: position, owner, owner_name });
        }
    }

    pub(super) fn add_present(&mut self, key: RegistryKey<'_>, value: &StoredValue) {
        self.present.insert(identity(key, value));
    }

    /// Records a present object that the plan does not change. It may go with its owner only if it is newer than the
    /// old state, and has no finalizer.
    pub(super) fn keep(&mut self, key: &[u8], subject: &ObjectChange<'_>) {
        let Some(now) = subject.present_object() else { return };
        if (subject.removed_object().is_none() || !now.metadata.finalizers.is_empty()) && !subject.is_replaceable() {
            let owners = now.metadata.owner_references.iter().map(|owner| hash((subject.key.registry, &owner.uid)));
            self.kept.extend(owners.map(|owner| (owner, Bytes::copy_from_slice(key))));
        }
    }

    /// The changes that remove the owner of an object that must stay, with that object's key.
    pub(super) fn orphaning(&self) -> impl Iterator<Item = (usize, &Bytes)> {
        self.kept.iter().filter_map(|(owner, key)| Some((*self.removed.get(owner)?, key)))
    }

    /// The hashes of the names of those owners that the plan knows nothing of.
    pub(super) fn unknown_owners(&self) -> HashSet<u64> {
        let unknown = self.references.iter().filter(|it| !self.is_present(it) && self.owner_of(it).is_none());
        unknown.map(|reference| reference.owner_name).collect()
    }

    /// Returns the objects that were not asked for, but whose owners were, directly or through others.
    pub(super) fn collected(&self, plan: &Plan<'_>) -> Vec<usize> {
        let mut found = HashSet::new();
        for _ in 0..MAX_DEPTH {
            let is_asked_for = |position| *plan.fate(position) != Fate::Unrelated || found.contains(&position);
            let has_such_owner =
                |it: &&Reference| !is_asked_for(it.dependent) && self.owner_of(it).is_some_and(is_asked_for);
            let next = Vec::from_iter(self.references.iter().filter(has_such_owner).map(|it| it.dependent));
            if next.is_empty() {
                break;
            }
            found.extend(next);
        }
        let mut found = Vec::from_iter(found);
        found.sort_unstable();
        found
    }

    /// The objects that the plan writes although none of their owners will exist.
    pub(super) fn dangling(&self, plan: &Plan<'_>) -> Vec<usize> {
        let will_exist = |it: &Reference| self.is_present(it) || self.owner_of(it).is_some_and(|at| plan.writes(at));
        let dependents = self.references.chunk_by(|one, next| one.dependent == next.dependent);
        let dangling = dependents.filter(|owners| plan.writes(owners[0].dependent) && !owners.iter().any(will_exist));
        dangling.map(|owners| owners[0].dependent).collect()
    }

    /// The pairs of an owner that returns and a dependent that the plan writes.
    pub(super) fn returning(&self, plan: &Plan<'_>) -> Vec<(usize, usize)> {
        let pairs = self.references.iter().filter_map(|it| Some((self.owner_of(it)?, it.dependent)));
        pairs.filter(|(owner, dependent)| plan.writes(*owner) && plan.writes(*dependent)).collect()
    }

    fn is_present(&self, reference: &Reference) -> bool {
        reference.owner.iter().any(|identity| self.present.contains(identity))
    }

    fn owner_of(&self, reference: &Reference) -> Option<usize> {
        reference.owner.iter().find_map(|identity| self.deleted.get(identity).copied())
    }
}

/// Has each dependent written directly after its owners, mostly in the same txn. Earlier, the garbage collector would
/// delete it. Much later, a controller would have replaced it.
pub(super) fn order(plan: &mut Plan<'_>, pairs: &[(usize, usize)]) {
    for (owner, _) in pairs {
        plan.order(*owner).stage = plan.order(*owner).stage.max(WriteOrder::OTHERS);
    }
    pairs.iter().for_each(|(_, dependent)| *plan.order(*dependent) = WriteOrder::default());
    for _ in 0..MAX_DEPTH {
        let mut has_moved = false;
        for (owner, dependent) in pairs {
            let mut after = *plan.order(*owner);
            after.depth = after.depth.saturating_add(1);
            has_moved |= after > *plan.order(*dependent);
            *plan.order(*dependent) = after.max(*plan.order(*dependent));
        }
        if !has_moved {
            return;
        }
    }
}

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// What an owner reference finds an object by.
fn identity(RegistryKey { registry, object }: RegistryKey<'_>, value: &StoredValue) -> u64 {
    let plural: &[u8] = match object.resource {
        b"minions" => b"nodes",
        b"controllers" => b"replicationcontrollers",
        b"services/specs" => b"services",
        resource => resource.rsplit(|byte| *byte == b'/').next().unwrap_or_default(),
    };
    value
        .object()
        .map_or_else(|| opaque_identity(registry, plural, object.name), |it| hash((registry, &it.metadata.uid)))
}

/// An encrypted object has no readable UID. A kind and its plural begin alike.
fn opaque_identity(registry: &[u8], kind_or_plural: &[u8], name: &[u8]) -> u64 {
    hash((registry, kind_or_plural[..kind_or_plural.len().min(3)].to_ascii_lowercase(), name))
}
