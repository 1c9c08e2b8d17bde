//! Searches a whole registry, then and now, for the keys outside of a selection that concern its plan.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use lockstep_proto::mvccpb::KeyValue;

use super::super::states::{self, Change, Values};
use super::ownership::hash;
use super::rules::{ChangeJudge, ObjectChange};
use super::scope::RegistryKey;
use crate::Failure;
use crate::commands::difference::says;
use crate::commands::snapshot::failed;
use crate::commands::widen;
use crate::progress::Stages;

/// Where the objects that return or are removed in one registry can have dependents.
#[derive(Default)]
pub(super) struct OwnerReach {
    namespaces: HashSet<Vec<u8>>,
    /// Whether one of them is cluster-scoped.
    is_everywhere: bool,
    /// Whether that is a custom resource. No built-in one owns a Secret.
    has_secrets_everywhere: bool,
}

/// What to search for.
pub(super) struct RegistrySurvey<'a> {
    pub registry: &'a [u8],
    pub reach: &'a OwnerReach,
    /// The hashes of the names of the owners that are not in the plan.
    pub unknown_owners: &'a HashSet<u64>,
    /// The containers that the plan deletes.
    pub doomed: &'a HashMap<Bytes, usize>,
}

#[derive(Default)]
pub(super) struct SurveyFindings {
    /// The present keys with the name of an unknown owner.
    pub owners: Vec<Bytes>,
    /// The doomed containers in which a key stays.
    pub occupied: HashSet<Bytes>,
}

impl OwnerReach {
    pub(super) fn add(&mut self, key: RegistryKey<'_>) {
        match key.object.namespace {
            Some(name) => _ = self.namespaces.insert(name.to_vec()),
            None => {
                self.is_everywhere = true;
                self.has_secrets_everywhere |= key.definition().is_some() && !key.is_container();
            }
        }
    }

    /// Whether an encrypted value under this key may have been a dependent.
    pub(super) fn has_encrypted(&self, key: RegistryKey<'_>) -> bool {
        self.has_secrets_everywhere || self.has_namespace_of(key)
    }

    fn has_namespace_of(&self, key: RegistryKey<'_>) -> bool {
        key.object.namespace.is_some_and(|name| self.namespaces.contains(name))
    }
}

impl RegistrySurvey<'_> {
    /// `take` gets the changes within reach.
    pub(super) fn run(
        &self,
        judge: &ChangeJudge<'_>,
        stages: &mut Stages,
        take: &mut dyn FnMut(&Change, &ObjectChange<'_>) -> Result<(), Failure>,
    ) -> Result<SurveyFindings, Failure> {
        let RegistrySurvey { registry, reach, unknown_owners, doomed } = *self;
        let (selection, mut found) = (judge.selection, SurveyFindings::default());
        if !reach.is_everywhere && reach.namespaces.is_empty() && unknown_owners.is_empty() && doomed.is_empty() {
            return Ok(found);
        }
        let mut picks = |key: &[u8], old: Option<&KeyValue>, now: Option<&KeyValue>| {
            let Some(place) = selection.kubernetes.locate(key).filter(|it| it.registry == registry) else {
                return false;
            };
            if now.is_some() && !unknown_owners.is_empty() && unknown_owners.contains(&hash(place.object.name)) {
                found.owners.push(Bytes::copy_from_slice(key));
            }
            if now.is_some() && !doomed.is_empty() && (old.is_some() || !selection.has(key)) {
                found.occupied.extend(place.containers().filter(|container| doomed.contains_key(container)));
            }
            let has_changed = old.map(|old| old.mod_revision) != now.map(|now| now.mod_revision);
            has_changed && (reach.is_everywhere || reach.has_namespace_of(place)) && !selection.has(key)
        };
        let mut take_objects = |changes: Vec<Change>| {
            let mut subjects = changes.iter().filter_map(|it| Some((it, ObjectChange::of(selection, it)?)));
            subjects.try_for_each(|(change, it)| take(change, &it))
        };
        let (ranges, both) = (vec![widen(registry, None, true, false)], (judge.old, judge.now));
        match states::compare(ranges, &mut picks, both, Values::All, stages, &mut take_objects) {
            Err(failure) if says(&failure, &["permission denied"]) => Err(failed(format!(
                "permission denied: to find owners and dependents, the user must be allowed to read all of {}",
                super::super::shown(registry)
            ))),
            compared => compared.map(|_| found),
        }
    }
}
