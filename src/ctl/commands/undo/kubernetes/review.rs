//! Reviews a plan for Kubernetes: judges each change, adds what was collected, and afterwards reads the keys back.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use lockstep_host::golang::printable;
use lockstep_proto::mvccpb::KeyValue;

use super::super::plan::{Fate, Plan, WriteOrder};
use super::super::selection::Selection;
use super::super::shown;
use super::super::states::{self, Change, State};
use super::controllers::{self, ControllerManager};
use super::deletion::LaterWrites;
use super::ownership::{self, OwnerGraph, hash};
use super::rules::{self, ChangeJudge, ObjectChange, RuleVerdict, SkippedChecks, overridable};
use super::scope::{PREFIX, RegistryKey};
use super::services::{self, AllocationHolders, ServiceAllocation};
use super::survey::{OwnerReach, RegistrySurvey};
use crate::client::Client;
use crate::commands::snapshot::failed;
use crate::kubernetes::value::StoredValue;
use crate::progress::Stages;
use crate::{Failure, say_error};

/// The garbage collector has taken less than a second to delete what returned.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const SHOWN_KEYS: usize = 10;

pub(crate) struct PlanReview<'a> {
    judge: ChangeJudge<'a>,
    graph: OwnerGraph,
    registries: BTreeMap<Vec<u8>, RegistryChanges>,
    /// The positions of the deleted objects that are asked for, by the hashes of their keys.
    returning: HashMap<u64, usize>,
    /// The containers that the plan deletes, with their positions.
    doomed: HashMap<Bytes, usize>,
    /// The containers in which an object stays.
    occupied: HashSet<Bytes>,
    /// The positions of the Services that the plan writes.
    services: Vec<usize>,
    /// Deleted keys that may have had an owner that returns, with their positions.
    encrypted: HashMap<Bytes, usize>,
    /// Such keys that are only named.
    unclaimed: HashMap<Bytes, usize>,
}

/// What a plan does in one registry.
#[derive(Default)]
struct RegistryChanges {
    reach: OwnerReach,
    /// The numbers of the objects that return and can own others, and of those whose owners are unknown.
    owners: usize,
    opaque: usize,
    /// Whether one object is counted as both.
    has_opaque_owner: bool,
    /// Whether an object of a custom resource takes the place of its successor.
    replaces_owner: bool,
    needs_restart: bool,
}

impl<'a> PlanReview<'a> {
    pub(crate) fn new(
        selection: &'a Selection,
        states: (&'a State<'a>, &'a State<'a>),
        skipped: &'a SkippedChecks,
        only_missing: bool,
    ) -> Result<PlanReview<'a>, Failure> {
        let judge = ChangeJudge::new(selection, states, skipped, only_missing);
        judge.check_named(states.1, true)?;
        let (graph, registries, returning, doomed, occupied, services, encrypted, unclaimed) = Default::default();
        Ok(PlanReview { judge, graph, registries, returning, doomed, occupied, services, encrypted, unclaimed })
    }

    /// Adds a change of a selected key to the plan.
    pub(crate) fn add(&mut self, plan: &mut Plan<'_>, change: &Change) -> Result<(), Failure> {
        let subject = ObjectChange::of(self.judge.selection, change);
        if self.judge.only_missing && change.mod_revision != 0 && !subject.as_ref().is_some_and(ObjectChange::returns) {
            return Ok(());
        }
        self.judge.selection.kubernetes.check_in_no_other(&change.key)?;
        let position = plan.add(change)?;
        let Some(subject) = subject else { return check_outside_of_registry(change) };
        self.graph.add(position, &subject);
        self.admit(plan, position, &subject, &change.key)
    }

    /// Completes the plan after its last selected key.
    pub(crate) fn complete(
        &mut self,
        plan: &mut Plan<'_>,
        later: &LaterWrites<'_>,
        stages: &mut Stages,
    ) -> Result<(), Failure> {
        let unknown_owners = self.graph.unknown_owners();
        let registries = Vec::from_iter(self.registries.keys().cloned());
        let mut endpoints = Vec::new();
        for registry in &registries {
            endpoints.extend(self.survey(plan, registry, &unknown_owners, stages)?);
        }
        for position in self.graph.collected(plan) {
            self.adopt(plan, position)?;
        }
        if !self.judge.skipped.has(rules::OWNERS) {
            self.leave_dangling(plan)?;
        }
        for (position, service) in endpoints {
            if *plan.fate(position) == Fate::Unrelated
                && self.returning.get(&hash(&service[..])).is_some_and(|service| plan.writes(*service))
            {
                self.adopt(plan, position)?;
            }
        }
        for registry in &registries {
            let returns = |key: &[u8]| self.returning.get(&hash(key)).is_some_and(|position| plan.writes(*position));
            for position in later.take_collected(registry, &returns, &mut self.encrypted, stages)? {
                self.adopt(plan, position)?;
            }
        }
        for (_, position) in self.doomed.iter().filter(|(key, _)| self.occupied.contains(*key)) {
            plan.leave(*position, "objects in it would stay. Delete it with kubectl".to_owned(), false);
        }
        let pairs = self.graph.returning(plan);
        ownership::order(plan, &pairs);
        for changes in self.registries.values_mut() {
            // No object owns itself.
            let may_be_owned = changes.owners * changes.opaque > usize::from(changes.has_opaque_owner);
            changes.needs_restart = (may_be_owned || !pairs.is_empty()) && !self.judge.skipped.has(rules::CONTROLLERS);
        }
        stages.clear();
        Ok(())
    }

    /// What a person must know beside the plan.
    pub(crate) fn remarks(&self, is_dry_run: bool) -> String {
        let scope = &self.judge.selection.kubernetes;
        let containers = self.judge.containers().filter_map(|key| scope.locate(key));
        let namespaces = containers.filter(|key| key.object.resource == b"namespaces").count();
        if scope.is_empty() && self.judge.selection.key.is_none() && namespaces > 1 {
            say_error(&format!("Warning: this changes {namespaces} namespaces. --kubernetes-namespace names one."));
        }
        let mut text = String::new();
        let keys = BTreeSet::from_iter(self.encrypted.keys().chain(self.unclaimed.keys()));
        if !keys.is_empty() && !self.returning.is_empty() {
            text.extend(
                keys.iter()
                    .take(if is_dry_run { usize::MAX } else { SHOWN_KEYS })
                    .map(|key| format!("? {}\n", shown(key))),
            );
            let advice = "If an object that returns has owned one, undo that key next";
            text += &format!("Encrypted keys that were deleted since, and do not return: {}. {advice}.\n", keys.len());
        }
        if is_dry_run && self.registries.values().any(|changes| changes.needs_restart) {
            text += &format!("{}.\n", controllers::NEED);
        }
        text
    }

    /// Refuses while a garbage collector may remember the deletion. Returns whether a controller manager is stopped.
    pub(crate) fn check_controllers(&self, later: &LaterWrites<'_>, stages: &mut Stages) -> Result<bool, Failure> {
        let mut is_stopped = false;
        for (registry, _) in self.registries.iter().filter(|(_, changes)| changes.needs_restart) {
            let deleted_by = later.deleted_by(registry, &|key| self.returning.contains_key(&hash(key)))?;
            is_stopped |= controllers::check(later.client, registry, deleted_by, stages)? == ControllerManager::Stopped;
        }
        stages.clear();
        Ok(is_stopped)
    }

    /// Repeats the refusals that cannot wait for the keys to be read back.
    pub(crate) fn check_again(&self, client: &Client) -> Result<(), Failure> {
        self.judge.check_named(&State::Cluster(client, 0), false)
    }

    /// Reserves the ports and addresses of Services, and records the objects that Kubernetes has deleted again.
    pub(crate) fn follow_up(&self, client: &Client, plan: &mut Plan<'_>, stages: &mut Stages) -> Result<(), Failure> {
        let written_by = states::revision(client, self.judge.selection)?;
        for registry in self.registries.keys() {
            self.reserve(client, plan, registry)?;
        }
        if self.registries.is_empty() {
            return Ok(());
        }
        for done in 0..10 {
            stages.share("waiting for the controllers", done, 10);
            std::thread::sleep(SETTLE_TIME / 10);
        }
        let now = State::Cluster(client, 0);
        let written = plan.written();
        let mut rest = &written[..];
        while !rest.is_empty() {
            let batch = plan.next_batch(&mut rest)?;
            let keys = Vec::from_iter(batch.iter().map(|(_, change)| change.key.clone()));
            for ((position, change), now) in batch.into_iter().zip(now.get(&keys)?) {
                if self.is_deleted_again(&change, now.as_ref(), written_by) {
                    plan.fail(position, "Kubernetes has deleted it again".to_owned());
                }
            }
            stages.share("reading back", (written.len() - rest.len()) as u64, written.len() as u64);
        }
        Ok(())
    }

    /// Judges a change that is asked for.
    fn admit(
        &mut self,
        plan: &mut Plan<'_>,
        position: usize,
        subject: &ObjectChange<'_>,
        key: &Bytes,
    ) -> Result<(), Failure> {
        plan.set_replaceable(position, subject.is_replaceable());
        if self.judge.only_missing && subject.is_recreated {
            // What was in a container can return into its successor. But labels hold policies.
            let labels = |it: &Option<StoredValue>| Some(it.as_ref()?.object()?.tree()["metadata"]["labels"].take());
            let why = "a new object has its name; --to-revision replaces that".to_owned();
            plan.leave(position, why, subject.key.is_container() && labels(&subject.old) == labels(&subject.now));
        }
        match if plan.writes(position) { self.judge.verdict(subject)? } else { None } {
            Some(RuleVerdict::Leave(why)) => plan.leave(position, why, false),
            Some(RuleVerdict::Faulty(why)) => plan.faults.push((position, why)),
            None => {}
        }
        if subject.old.iter().chain(&subject.now).all(StoredValue::is_foreign) {
            return Ok(());
        }
        let is_container = subject.key.is_container();
        let changes = self.registries.entry(subject.key.registry.to_vec()).or_default();
        if !plan.writes(position) {
            self.graph.keep(key, subject);
        } else if subject.removed_object().is_some() {
            changes.reach.add(subject.key);
            changes.replaces_owner |= subject.is_recreated && !is_container && subject.key.definition().is_some();
        }
        if subject.returns() {
            self.returning.insert(hash(&key[..]), position);
            let is_opaque = subject.old_object().is_none();
            let can_own = !is_opaque || subject.key.object.resource != b"secrets";
            if can_own {
                changes.reach.add(subject.key);
            }
            if plan.writes(position) && !is_container {
                changes.owners += usize::from(can_own);
                changes.opaque += usize::from(is_opaque);
                changes.has_opaque_owner |= can_own && is_opaque;
            }
        }
        match (&subject.old, plan.writes(position)) {
            (None, true) if is_container => _ = self.doomed.insert(key.clone(), position),
            (None, false) => self.occupied.extend(subject.key.containers()),
            (Some(_), _) if is_container => plan.order(position).stage = WriteOrder::CONTAINERS,
            // A controller would make a new claim or ConfigMap if it saw its workload first.
            (Some(StoredValue::Object(_)), _) => plan.order(position).stage = WriteOrder::PLAIN_OBJECTS,
            _ => {}
        }
        if subject.old.is_some() && subject.key.object.resource == services::RESOURCE {
            self.services.push(position);
        }
        Ok(())
    }

    /// Adds the objects that may have been dependents to the plan, as unrelated ones. Returns the positions of the
    /// Endpoints among them, with the keys of their Services, which take them along without owning them.
    fn survey(
        &mut self,
        plan: &mut Plan<'_>,
        registry: &[u8],
        unknown_owners: &HashSet<u64>,
        stages: &mut Stages,
    ) -> Result<Vec<(usize, Bytes)>, Failure> {
        let RegistryChanges { reach, replaces_owner, .. } = &self.registries[registry];
        let mut endpoints = Vec::new();
        let survey = RegistrySurvey { registry, reach, unknown_owners, doomed: &self.doomed };
        let found = survey.run(&self.judge, stages, &mut |change, subject| {
            if !subject.returns() {
                self.graph.keep(&change.key, subject);
                return Ok(());
            }
            let RegistryKey { object, .. } = subject.key;
            let is_encrypted = subject.old_object().is_none() && reach.has_encrypted(subject.key);
            let is_endpoints = object.resource == b"services/endpoints" && !subject.is_replaceable();
            let has_owners = subject.old_object().is_some_and(|it| !it.metadata.owner_references.is_empty());
            if !is_encrypted && !is_endpoints && !has_owners {
                return Ok(());
            }
            let position = plan.add_unrelated(change)?;
            self.graph.add(position, subject);
            if is_endpoints {
                let name = [object.namespace.unwrap_or_default(), b"/", object.name].concat();
                endpoints.push((position, subject.key.beside(services::RESOURCE, &name)));
            } else if is_encrypted {
                // A guess never overwrites a value, unless that would go with an owner that is replaced.
                let guesses =
                    if subject.now.is_none() || *replaces_owner { &mut self.encrypted } else { &mut self.unclaimed };
                guesses.insert(Bytes::copy_from_slice(&change.key), position);
            }
            Ok(())
        })?;
        self.occupied.extend(found.occupied);
        self.judge.now.for_each_of(&found.owners, &mut |KeyValue { key, value, .. }| {
            let owner = Some(StoredValue::of(&value, true)).filter(|owner| !owner.is_terminating());
            if let Some((key, owner)) = self.judge.selection.kubernetes.locate(&key).zip(owner) {
                self.graph.add_present(key, &owner);
            }
            true
        })?;
        Ok(endpoints)
    }

    /// Adds a dependent that was not selected.
    fn adopt(&mut self, plan: &mut Plan<'_>, position: usize) -> Result<(), Failure> {
        let change = plan.relate(position)?;
        ObjectChange::of(self.judge.selection, &change)
            .map_or(Ok(()), |it| self.admit(plan, position, &it, &change.key))
    }

    fn leave_dangling(&self, plan: &mut Plan<'_>) -> Result<(), Failure> {
        for (position, key) in self.graph.orphaning() {
            if plan.writes(position) {
                let why = format!("the present object owns {}, which Kubernetes would delete", shown(key));
                plan.leave(position, overridable(&why, rules::OWNERS), false);
            }
        }
        // An object that is left alone may be the only owner of others.
        loop {
            let dangling = self.graph.dangling(plan);
            if dangling.is_empty() {
                return Ok(());
            }
            for position in dangling {
                let old = StoredValue::of(&plan.change(position)?.old.unwrap_or_default().value, true);
                let owners = old.object().into_iter().flat_map(|object| &object.metadata.owner_references);
                let owners = Vec::from_iter(owners.map(|it| format!("{} {}", it.kind, it.name))).join(", ");
                let why = format!(
                    "its owner {} is gone, so Kubernetes would delete it. Undo the owner",
                    printable(owners.as_bytes())
                );
                plan.leave(position, overridable(&why, rules::OWNERS), false);
            }
        }
    }

    fn reserve(&self, client: &Client, plan: &mut Plan<'_>, registry: &[u8]) -> Result<(), Failure> {
        let mut written = Vec::new();
        for position in self.services.iter().copied().filter(|position| plan.writes(*position)) {
            let Change { key, old, .. } = plan.change(position)?;
            written.extend(
                key.starts_with(registry)
                    .then(|| (position, key, StoredValue::of(&old.unwrap_or_default().value, true))),
            );
        }
        let wanted =
            Vec::from_iter(written.iter().filter_map(|(_, _, value)| value.object()).flat_map(ServiceAllocation::of));
        if wanted.is_empty() {
            return Ok(());
        }
        services::reserve(client, registry, &wanted)?;
        // The API server may have given one away since the plan was made.
        let taken = AllocationHolders::read(&State::Cluster(client, 0), registry, &|_, _| true)?;
        for (position, key, value) in written.iter().filter(|_| !self.judge.skipped.has(rules::ADDRESSES)) {
            let both = self.judge.selection.kubernetes.locate(key).zip(value.object());
            let conflict = both.and_then(|(key, service)| taken.conflict(key.object, service));
            plan.faults.extend(conflict.map(|why| (*position, format!("{why}, too. Change one of them with kubectl"))));
        }
        Ok(())
    }

    /// A key with a lease, such as an Event, may simply have expired.
    fn is_deleted_again(&self, change: &Change, now: Option<&KeyValue>, written_by: i64) -> bool {
        let Some(old) = change.old.as_ref().filter(|old| old.lease == 0) else { return false };
        if now.is_some_and(|now| now.value == old.value) {
            return false;
        }
        let scope = &self.judge.selection.kubernetes;
        let is_gone =
            |now: &KeyValue| now.create_revision > written_by || scope.read(&now.key, &now.value).is_terminating();
        !scope.read(&old.key, &old.value).is_foreign() && now.is_none_or(is_gone)
    }
}

/// No rule can be applied to an object whose registry is unknown.
fn check_outside_of_registry(change: &Change) -> Result<(), Failure> {
    if change.old.iter().map(|old| &old.value).chain([&change.value]).all(|it| StoredValue::of(it, false).is_foreign())
    {
        return Ok(());
    }
    let advice = format!("Give the API server's --etcd-prefix as --{}", PREFIX.name);
    Err(failed(format!(
        "{} is an object of Kubernetes, but in no registry that is known. {advice}",
        shown(&change.key)
    )))
}
