//! The table that judges each change of a plan, from the metadata of the old and the present object.

use std::collections::HashMap;

use bytes::Bytes;
use lockstep_host::golang::printable;

use super::super::selection::Selection;
use super::super::shown;
use super::super::states::{Change, State};
use super::scope::{DEFINITIONS, RegistryKey};
use super::services::{self, AllocationHolders};
use crate::commands::snapshot::failed;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::kubernetes::value::{KubernetesObject, StoredValue};
use crate::{Failure, code, say_error};

pub(crate) const SKIP: Flag = flag(
    "skip-check",
    Kind::List,
    "",
    "checks to skip: deletion, finalizers, encryption, addresses, versions, endpoints, volumes, owners, controllers",
);
pub(crate) const SKIP_DELETION: Flag =
    flag("skip-deletion-check", Kind::Bool, "false", "the same as --skip-check=deletion");

pub(crate) const DELETION: &str = "deletion";
pub(super) const ADDRESSES: &str = "addresses";
/// These two concern the plan as a whole.
pub(super) const OWNERS: &str = "owners";
pub(super) const CONTROLLERS: &str = "controllers";

type Rule = fn(&mut ChangeJudge<'_>, &ObjectChange<'_>) -> Result<Option<RuleVerdict>, Failure>;

/// Each rule has the name under which it can be skipped. The first verdict counts.
const RULES: [(&str, Rule); 8] = [
    (DELETION, container_is_gone),
    (DELETION, is_terminating),
    ("finalizers", has_finalizers),
    ("encryption", key_is_retired),
    (ADDRESSES, address_is_taken),
    ("versions", version_is_unknown),
    ("endpoints", is_tracked_by_generation),
    ("volumes", volume_is_gone),
];

/// These only wait until the object is unused, and tear nothing down.
const PROTECTIONS: [&str; 2] = ["kubernetes.io/pvc-protection", "kubernetes.io/pv-protection"];
const WAS_TERMINATING: &str = "was Terminating already then. Choose an earlier moment, or name none";
const WAIT: &str = "is Terminating: Kubernetes would delete what returns. Wait until it is gone";

/// The checks that the flags switch off.
pub(crate) struct SkippedChecks(Vec<String>);

/// Why a change cannot be made as the user expects.
pub(super) enum RuleVerdict {
    Leave(String),
    /// The object returns, but will not work.
    Faulty(String),
}

/// One change of a key in a registry.
pub(super) struct ObjectChange<'a> {
    pub key: RegistryKey<'a>,
    pub old: Option<StoredValue>,
    pub now: Option<StoredValue>,
    /// Whether the present object is another one of the same name.
    pub is_recreated: bool,
}

/// Applies the rules, and keeps what they have read.
pub(super) struct ChangeJudge<'a> {
    pub selection: &'a Selection,
    pub old: &'a State<'a>,
    /// The state for which the plan is made.
    pub now: &'a State<'a>,
    pub skipped: &'a SkippedChecks,
    /// Whether the plan changes and deletes nothing that exists.
    pub only_missing: bool,
    /// The containers of the changes, and whether each is gone and does not return.
    containers: HashMap<Bytes, bool>,
    /// By the prefix of a resource and an old value's provider: the verdict.
    providers: HashMap<(Bytes, Option<String>), Option<String>>,
    allocations: HashMap<Vec<u8>, AllocationHolders>,
    /// The versions of the definitions that will exist, if they can be read.
    versions: HashMap<Bytes, Option<Vec<String>>>,
}

impl SkippedChecks {
    pub(crate) fn of(flags: &Flags) -> Result<SkippedChecks, Failure> {
        let mut names = flags.list(SKIP.name);
        names.retain(|name| !name.is_empty());
        let is_known =
            |name: &&String| RULES.iter().map(|rule| rule.0).chain([OWNERS, CONTROLLERS]).any(|it| it == *name);
        if let Some(name) = names.iter().find(|name| !is_known(name)) {
            let text = format!("--{} {} is not among the {}", SKIP.name, shown(name.as_bytes()), SKIP.help);
            return Err(Failure::new(code::BAD_ARGS, text));
        }
        names.extend(flags.bool(SKIP_DELETION.name).then(|| DELETION.to_owned()));
        Ok(SkippedChecks(names))
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|skipped| skipped == name)
    }

    /// The flag for a printed command, and a blank. May be empty.
    pub(crate) fn flag(&self) -> String {
        if self.0.is_empty() { String::new() } else { format!("--{}={} ", SKIP.name, self.0.join(",")) }
    }
}

impl<'a> ObjectChange<'a> {
    pub(super) fn of(selection: &Selection, change: &'a Change) -> Option<ObjectChange<'a>> {
        let key = selection.kubernetes.locate(&change.key)?;
        let old = change.old.as_ref().map(|old| StoredValue::of(&old.value, true));
        let now = (change.mod_revision != 0).then(|| StoredValue::of(&change.value, true));
        Some(ObjectChange::new(key, old, now, change.is_recreated))
    }

    fn new(
        key: RegistryKey<'a>,
        old: Option<StoredValue>,
        now: Option<StoredValue>,
        has_new_key: bool,
    ) -> ObjectChange<'a> {
        // An undo makes a key anew, too, so only the UID is certain.
        let is_recreated = match old.as_ref().zip(now.as_ref()) {
            Some((StoredValue::Object(old), StoredValue::Object(now))) => old.metadata.uid != now.metadata.uid,
            both => has_new_key && both.is_some_and(|(old, _)| !old.is_foreign()),
        };
        ObjectChange { key, old, now, is_recreated }
    }

    pub(super) fn old_object(&self) -> Option<&KubernetesObject> {
        self.old.as_ref()?.object()
    }

    pub(super) fn present_object(&self) -> Option<&KubernetesObject> {
        self.now.as_ref()?.object()
    }

    /// The present object, if the change deletes or replaces it.
    pub(super) fn removed_object(&self) -> Option<&KubernetesObject> {
        self.present_object().filter(|_| self.old.is_none() || self.is_recreated)
    }

    /// Whether an object comes back that has been deleted, or is being deleted.
    pub(super) fn returns(&self) -> bool {
        let Some(old) = self.old.as_ref().filter(|old| !old.is_foreign()) else { return false };
        self.is_recreated || self.now.as_ref().is_none_or(|now| now.is_terminating() && !old.is_terminating())
    }

    /// Whether a controller makes an equivalent object if this one is missing.
    pub(super) fn is_replaceable(&self) -> bool {
        let object = self.old.iter().chain(&self.now).find_map(StoredValue::object);
        match (self.key.object.resource, self.key.object.name) {
            (b"pods" | b"endpointslices", _) => object.is_some_and(|it| !it.metadata.owner_references.is_empty()),
            (b"serviceaccounts", b"default") => object.is_some_and(|it| it.tree()["imagePullSecrets"].is_null()),
            (b"configmaps", b"kube-root-ca.crt") | (b"events", _) => true,
            // Those of a Service without a selector are written by hand, and name no pods.
            (b"services/endpoints", _) => object.is_some_and(|it| {
                let metadata = &it.tree()["metadata"];
                metadata["labels"]["endpoints.kubernetes.io/managed-by"].is_string()
                    || metadata["annotations"]["endpoints.kubernetes.io/last-change-trigger-time"].is_string()
            }),
            _ => false,
        }
    }
}

impl<'a> ChangeJudge<'a> {
    pub(super) fn new(
        selection: &'a Selection,
        (old, now): (&'a State<'a>, &'a State<'a>),
        skipped: &'a SkippedChecks,
        only_missing: bool,
    ) -> ChangeJudge<'a> {
        let (containers, providers, allocations, versions) = Default::default();
        ChangeJudge { selection, old, now, skipped, only_missing, containers, providers, allocations, versions }
    }

    /// Fails if the whole undo must not run.
    pub(super) fn verdict(&mut self, subject: &ObjectChange<'_>) -> Result<Option<RuleVerdict>, Failure> {
        for (name, rule) in RULES.into_iter().filter(|(name, _)| !self.skipped.has(name)) {
            match rule(self, subject)? {
                Some(RuleVerdict::Leave(why)) => return Ok(Some(RuleVerdict::Leave(overridable(&why, name)))),
                None => {}
                faulty => return Ok(faulty),
            }
        }
        Ok(None)
    }

    /// Refuses an undo after which a container that the flags name would be gone or empty.
    pub(super) fn check_named(&self, now: &State<'_>, warns: bool) -> Result<(), Failure> {
        for key in self.selection.kubernetes.containers().iter().filter(|_| !self.skipped.has(DELETION)) {
            let (old, new) = (self.old.value(key)?, now.value(key)?);
            let has_changed = old != new;
            let [old, new] = [old, new].map(|value| value.map(|value| StoredValue::of(&value, true)));
            let why = match (&old, &new) {
                (Some(old), _) if old.is_terminating() => WAS_TERMINATING.to_owned(),
                (_, Some(new)) if new.is_terminating() => WAIT.to_owned(),
                (None, Some(_)) => {
                    "did not exist then, so all of it would be deleted. Choose another moment".to_owned()
                }
                (_, Some(new)) if new.is_opaque() && has_changed => format!(
                    "is {} and has changed, so it may be Terminating. Ask kubectl; then wait until it is gone",
                    new.summary()
                ),
                (Some(old), _) if old.is_opaque() && warns => {
                    let advice = "Make sure that it was not Terminating then";
                    say_error(&format!("Warning: {} is {}. {advice}.", shown(key), old.summary()));
                    continue;
                }
                _ => continue,
            };
            return Err(refusal(key, &why));
        }
        Ok(())
    }

    /// The value that another key will have.
    fn planned(&mut self, key: &Bytes) -> Result<Option<StoredValue>, Failure> {
        let read = |state: &State<'_>| Ok::<_, Failure>(state.value(key)?.map(|value| StoredValue::of(&value, true)));
        let now = read(self.now)?;
        let changes = self.selection.has(key) && (now.is_none() || !self.only_missing);
        let Some(place) = self.selection.kubernetes.locate(key).filter(|_| changes) else { return Ok(now) };
        let subject = ObjectChange::new(place, read(self.old)?, now, false);
        Ok(if let Some(RuleVerdict::Leave(_)) = self.verdict(&subject)? { subject.now } else { subject.old })
    }

    /// The namespaces and definitions that the changes are in.
    pub(super) fn containers(&self) -> impl Iterator<Item = &Bytes> {
        self.containers.keys()
    }
}

pub(super) fn overridable(why: &str, check: &str) -> String {
    format!("{why} (--{}={check} overrides this)", SKIP.name)
}

fn refusal(container: &[u8], why: &str) -> Failure {
    failed(format!("{} {why}, or give --{}", shown(container), SKIP_DELETION.name))
}

/// Kubernetes empties a container that is Terminating, and never cleans up in one that is gone.
fn container_is_gone(judge: &mut ChangeJudge<'_>, subject: &ObjectChange<'_>) -> Result<Option<RuleVerdict>, Failure> {
    for key in subject.key.containers() {
        if !judge.containers.contains_key(&key) {
            // The user may have no right to read this key.
            let now = judge.now.value(&key).unwrap_or_default();
            if now.as_ref().is_some_and(|now| StoredValue::of(now, true).is_terminating()) {
                return Err(refusal(&key, WAIT));
            }
            let stays_away = now.is_none() && !judge.selection.has(&key);
            let is_gone = stays_away && judge.old.value(&key).unwrap_or_default().is_some();
            judge.containers.insert(key.clone(), is_gone);
        }
        if judge.containers[&key] && subject.returns() {
            let flag = judge.selection.kubernetes.locate(&key).map(RegistryKey::flag).unwrap_or_default();
            return Ok(Some(RuleVerdict::Leave(format!("it belongs to {}, which is gone; undo {flag}", shown(&key)))));
        }
    }
    Ok(None)
}

/// Controllers finish a deletion that they have seen, and begin again one that returns.
fn is_terminating(_: &mut ChangeJudge<'_>, subject: &ObjectChange<'_>) -> Result<Option<RuleVerdict>, Failure> {
    let RegistryKey { object, .. } = subject.key;
    if subject.old.as_ref().is_some_and(StoredValue::is_terminating) {
        if subject.key.is_container() {
            return Err(refusal(&subject.key.beside(object.resource, object.name), WAS_TERMINATING));
        }
        return Ok(Some(RuleVerdict::Leave(format!("it {WAS_TERMINATING}"))));
    }
    let Some(now) = subject.now.as_ref().filter(|now| now.is_terminating()).and_then(StoredValue::object) else {
        return Ok(None);
    };
    let finalizers = &now.metadata.finalizers;
    let only_waits = !finalizers.is_empty() && finalizers.iter().all(|name| PROTECTIONS.contains(&name.as_str()));
    Ok((!only_waits).then(|| RuleVerdict::Leave(format!("it {WAIT}"))))
}

/// A finalizer protects something outside the store, such as a volume.
fn has_finalizers(_: &mut ChangeJudge<'_>, subject: &ObjectChange<'_>) -> Result<Option<RuleVerdict>, Failure> {
    Ok(subject.removed_object().filter(|now| !now.metadata.finalizers.is_empty()).map(|now| {
        let names = printable(now.metadata.finalizers.join(", ").as_bytes());
        RuleVerdict::Leave(format!(
            "the present object is newer, and has the finalizer {names}. Delete it with kubectl"
        ))
    }))
}

/// One value that an API server cannot decrypt keeps it from listing the resource, and from becoming ready. Only a
/// present value shows that a key is still configured. That holds for `identity`, which stores plain values, too.
fn key_is_retired(judge: &mut ChangeJudge<'_>, subject: &ObjectChange<'_>) -> Result<Option<RuleVerdict>, Failure> {
    let provider =
        |value: &StoredValue| if let StoredValue::Encrypted(name) = value { Some(name.clone()) } else { None };
    let Some(wanted) = subject.old.as_ref().filter(|old| !old.is_foreign()).map(provider) else { return Ok(None) };
    if subject.now.as_ref().is_some_and(|now| provider(now) == wanted) {
        return Ok(None);
    }
    let question = (subject.key.beside(subject.key.object.resource, b""), wanted);
    if !judge.providers.contains_key(&question) {
        let (prefix, wanted) = &question;
        let (mut is_used, mut is_empty, mut other) = (false, true, None);
        judge.now.for_each_value(prefix, &mut |kv| {
            let present = provider(&StoredValue::of(&kv.value, false));
            is_used = present == *wanted;
            is_empty = false;
            other = other.take().or(present);
            !is_used
        })?;
        let why = match (wanted, other) {
            _ if is_used => None,
            (None, None) => None,
            (Some(name), _) if is_empty => Some(format!(
                "it is encrypted with {name}, and no present value of its resource shows which key is in use. Create \
                 any such object, and repeat the command with --only-missing"
            )),
            (None, Some(other)) => Some(format!("it is not encrypted, but all present values are, with {other}")),
            (Some(name), _) => {
                Some(format!("it is encrypted with {name}, which no present value of its resource uses"))
            }
        };
        let advice = "An API server whose EncryptionConfiguration cannot read it fails";
        judge.providers.insert(question.clone(), why.map(|why| format!("{why}. {advice}")));
    }
    Ok(judge.providers[&question].clone().map(RuleVerdict::Leave))
}

/// The API server may have given a deleted Service's port or address to another one.
fn address_is_taken(judge: &mut ChangeJudge<'_>, subject: &ObjectChange<'_>) -> Result<Option<RuleVerdict>, Failure> {
    let Some(wanted) = subject.old_object().filter(|_| subject.key.object.resource == services::RESOURCE) else {
        return Ok(None);
    };
    let registry = subject.key.registry;
    if !judge.allocations.contains_key(registry) {
        // A Service that the plan changes or deletes gives up what it has now.
        let stays = |key: &[u8], service: &KubernetesObject| {
            judge.only_missing || !judge.selection.has(key) || !service.metadata.finalizers.is_empty()
        };
        let allocations = AllocationHolders::read(judge.now, registry, &stays)?;
        judge.allocations.insert(registry.to_vec(), allocations);
    }
    Ok(judge.allocations[registry].conflict(subject.key.object, wanted).map(RuleVerdict::Leave))
}

/// One object in a version that its definition lacks keeps the API server from listing the resource.
fn version_is_unknown(judge: &mut ChangeJudge<'_>, subject: &ObjectChange<'_>) -> Result<Option<RuleVerdict>, Failure> {
    let versions_of = |definition: &KubernetesObject| {
        let tree = definition.tree();
        let names = tree["spec"]["versions"].as_array()?.iter().filter_map(|version| version["name"].as_str());
        Some(Vec::from_iter(names.map(str::to_owned)))
    };
    let Some((old, name)) = subject.old_object().zip(subject.key.definition()) else { return Ok(None) };
    let key = subject.key.beside(DEFINITIONS, &name);
    let (stored, known) = if subject.key.is_container() {
        // Its objects stay as they are, unless the flags name them with it.
        let now = subject.present_object().filter(|_| !judge.selection.kubernetes.has(&key));
        let stored = now.and_then(|now| serde_json::from_value(now.tree()["status"]["storedVersions"].take()).ok());
        (stored.unwrap_or_default(), versions_of(old))
    } else {
        if !judge.versions.contains_key(&key) {
            let definition = judge.planned(&key)?;
            judge.versions.insert(key.clone(), definition.as_ref().and_then(StoredValue::object).and_then(versions_of));
        }
        (Vec::from_iter(old.api_version.rsplit('/').next().map(str::to_owned)), judge.versions[&key].clone())
    };
    Ok(known.and_then(|known| stored.into_iter().find(|version| !known.contains(version))).map(|version| {
        let advice = "Add that version to the definition, or convert the object with get --decode and kubectl";
        RuleVerdict::Leave(format!(
            "{} would lack the stored version {}. {advice}",
            shown(&key),
            shown(version.as_bytes())
        ))
    }))
}

/// The controller of EndpointSlices stops updating one whose generation has gone down. It repairs the slice by itself.
fn is_tracked_by_generation(
    _: &mut ChangeJudge<'_>,
    subject: &ObjectChange<'_>,
) -> Result<Option<RuleVerdict>, Failure> {
    let is_overwritten =
        subject.key.object.resource == b"endpointslices" && subject.old.is_some() && !subject.returns();
    Ok((is_overwritten && subject.is_replaceable())
        .then(|| RuleVerdict::Leave("its controller keeps it up to date".to_owned())))
}

/// Such a claim returns all the same. Otherwise a StatefulSet would get a new one, and start with an empty disk.
fn volume_is_gone(judge: &mut ChangeJudge<'_>, subject: &ObjectChange<'_>) -> Result<Option<RuleVerdict>, Failure> {
    let is_claim = subject.key.object.resource == b"persistentvolumeclaims" && subject.returns();
    let Some(claim) = subject.old_object().filter(|_| is_claim) else { return Ok(None) };
    let tree = claim.tree();
    let Some(name) = tree["spec"]["volumeName"].as_str() else { return Ok(None) };
    let key = subject.key.beside(b"persistentvolumes", name.as_bytes());
    let volume = judge.planned(&key)?;
    let tree = volume.as_ref().and_then(StoredValue::object).map(KubernetesObject::tree).unwrap_or_default();
    let (spec, is_released) = (&tree["spec"], tree["status"]["phase"] == "Released");
    let why = match volume {
        None => "is gone. If the disk still exists, undo that key, too",
        Some(it) if it.is_terminating() || (is_released && spec["persistentVolumeReclaimPolicy"] == "Delete") => {
            "is being deleted. To save the disk, set the volume's policy to Retain at once"
        }
        Some(_) if spec["claimRef"]["uid"].as_str().is_some_and(|uid| uid != claim.metadata.uid) => {
            "is bound to another claim"
        }
        Some(_) => return Ok(None),
    };
    Ok(Some(RuleVerdict::Faulty(format!("the claim returns, but its volume {} {why}", shown(&key)))))
}
