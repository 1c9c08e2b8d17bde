//! The keys of Kubernetes that the flags name.
//!
//! A registry is an API server's `--etcd-prefix`, with a slash at both ends. A container is an object whose deletion
//! takes others along without owning them: a namespace, or the definition of a custom resource.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockstep_core::mvcc::folders::{self, ObjectKey};

use super::super::commands::word;
use super::super::shown;
use crate::commands::snapshot::failed;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::kubernetes::value::StoredValue;
use crate::{Failure, code};

pub(crate) const NAMESPACE: Flag =
    flag("kubernetes-namespace", Kind::Text, "", "this namespace with its objects; may be given several times");
pub(crate) const RESOURCE: Flag =
    flag("kubernetes-resource", Kind::Text, "", "the CustomResourceDefinition PLURAL.GROUP with its objects");
pub(crate) const PREFIX: Flag = flag("kubernetes-prefix", Kind::Text, "/registry", "the API server's --etcd-prefix");

const DEFAULT_REGISTRY: &[u8] = b"/registry/";
const NAMESPACES: &[u8] = b"namespaces";
pub(super) const DEFINITIONS: &[u8] = b"apiextensions.k8s.io/customresourcedefinitions";

pub(crate) struct KubernetesScope {
    /// Those in which the names are looked for.
    registries: Vec<Vec<u8>>,
    namespaces: Vec<Vec<u8>>,
    /// Each as `PLURAL.GROUP`.
    definitions: Vec<Vec<u8>>,
}

/// The key of an object, in its parts.
#[derive(Clone, Copy)]
pub(crate) struct RegistryKey<'a> {
    pub registry: &'a [u8],
    pub object: ObjectKey<'a>,
}

impl KubernetesScope {
    pub(crate) fn of(flags: &Flags) -> Result<KubernetesScope, Failure> {
        let refused = |text: String| Err(Failure::new(code::BAD_ARGS, text));
        let [namespaces, definitions, prefixes] = [NAMESPACE, RESOURCE, PREFIX].map(|flag| flags.texts(flag.name));
        let is_label = |name: &[u8]| {
            name.first().is_some_and(|first| *first != b'-')
                && name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        };
        if let Some(name) = namespaces.iter().find(|name| !is_label(name)) {
            let rule = "takes one name of small letters, digits and hyphens";
            return refused(format!("--kubernetes-namespace {rule}, not {}", word(name)));
        }
        let is_definition = |name: &[u8]| {
            let labels = name.split(|byte| *byte == b'.');
            labels.clone().count() > 2 && labels.clone().all(is_label)
        };
        if let Some(name) = definitions.iter().find(|name| !is_definition(name)) {
            let rule = "takes the name of a CustomResourceDefinition, such as databases.example.com";
            return refused(format!("--kubernetes-resource {rule}, not {}", word(name)));
        }
        if prefixes.iter().any(Vec::is_empty) {
            return refused("--kubernetes-prefix must not be empty".to_owned());
        }
        // The API server cleans its prefix like a path.
        let cleaned = |prefix: &Vec<u8>| {
            let parts = prefix.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b"."));
            parts.fold(b"/".to_vec(), |registry, part| [&registry[..], part, b"/"].concat())
        };
        let registries =
            if prefixes.is_empty() { vec![DEFAULT_REGISTRY.to_vec()] } else { prefixes.iter().map(cleaned).collect() };
        Ok(KubernetesScope { registries, namespaces, definitions })
    }

    /// Whether no namespace and no custom resource is named.
    pub(crate) fn is_empty(&self) -> bool {
        self.namespaces.is_empty() && self.definitions.is_empty()
    }

    pub(crate) fn has(&self, key: &[u8]) -> bool {
        let Some(key) = self.locate_in_named(key) else { return false };
        let is_named = |definition: Vec<u8>| self.definitions.contains(&definition);
        key.namespace().is_some_and(|name| self.namespaces.iter().any(|named| named == name))
            || (!self.definitions.is_empty() && key.definition().is_some_and(is_named))
    }

    /// Prefixes that cover all keys of the named namespaces and custom resources.
    pub(crate) fn prefixes(&self) -> Vec<Vec<u8>> {
        let mut below = Vec::from_iter((!self.namespaces.is_empty()).then(Vec::new));
        for name in &self.definitions {
            let (plural, group) = name.split_at(name.iter().position(|byte| *byte == b'.').unwrap_or(0));
            below.extend([[DEFINITIONS, b"/", name].concat(), [&group[1..], b"/", plural, b"/"].concat()]);
        }
        self.registries.iter().flat_map(|registry| below.iter().map(|rest| [&registry[..], rest].concat())).collect()
    }

    /// The keys of the named namespaces and definitions themselves.
    pub(crate) fn containers(&self) -> Vec<Bytes> {
        let names = self.namespaces.iter().map(|name| (NAMESPACES, name));
        let names = names.chain(self.definitions.iter().map(|name| (DEFINITIONS, name)));
        names.flat_map(|(resource, name)| self.registries.iter().map(move |it| key_of(it, resource, name))).collect()
    }

    /// Takes a key apart. Beside the registries of the flags, the usual ones are recognised.
    pub(crate) fn locate<'a>(&self, key: &'a [u8]) -> Option<RegistryKey<'a>> {
        let registry = self.named_registry(key).or_else(|| folders::registry(key))?;
        Some(RegistryKey { registry, object: ObjectKey::parse(&key[registry.len()..])? })
    }

    pub(crate) fn read(&self, key: &[u8], value: &Bytes) -> StoredValue {
        StoredValue::of(value, self.locate(key).is_some())
    }

    /// The namespace that a key is in, if namespaces are named.
    pub(crate) fn namespace_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        self.locate_in_named(key).filter(|_| !self.namespaces.is_empty())?.namespace()
    }

    /// Refuses a namespace that has no keys, however many keys the other flags select.
    pub(crate) fn check_seen(&self, seen: &BTreeSet<Vec<u8>>, revision: i64) -> Result<(), Failure> {
        let Some(name) = self.namespaces.iter().find(|name| !seen.contains(*name)) else { return Ok(()) };
        Err(failed(format!(
            "no key matches --kubernetes-namespace {}, now or at revision {revision}. Check the name, the moment and \
             --kubernetes-prefix",
            word(name)
        )))
    }

    /// Refuses a change in a namespace that is not named. A prefix beside a namespace is easily taken for a filter.
    pub(crate) fn check_in_no_other(&self, key: &[u8]) -> Result<(), Failure> {
        if self.namespace_of(key).is_none() || self.has(key) {
            return Ok(());
        }
        Err(failed(format!(
            "{} is in another namespace: --prefix and --pattern add keys to --kubernetes-namespace, and do not narrow \
             it. Give them in a command of their own",
            shown(key)
        )))
    }

    pub(crate) fn flags(&self) -> impl Iterator<Item = String> {
        let registries = if self.registries == [DEFAULT_REGISTRY] { &[] } else { &self.registries[..] };
        let all =
            [(NAMESPACE.name, &self.namespaces[..]), (RESOURCE.name, &self.definitions), (PREFIX.name, registries)];
        all.into_iter().flat_map(|(flag, values)| values.iter().map(move |value| format!("--{flag} {}", word(value))))
    }

    fn locate_in_named<'a>(&self, key: &'a [u8]) -> Option<RegistryKey<'a>> {
        self.named_registry(key).filter(|_| !self.is_empty()).and_then(|_| self.locate(key))
    }

    fn named_registry<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let lengths = self.registries.iter().filter(|registry| key.starts_with(registry)).map(Vec::len);
        lengths.max().map(|length| &key[..length])
    }
}

impl<'a> RegistryKey<'a> {
    /// The key of another object in the same registry.
    pub(crate) fn beside(self, resource: &[u8], name: &[u8]) -> Bytes {
        key_of(self.registry, resource, name)
    }

    pub(crate) fn is_container(self) -> bool {
        [NAMESPACES, DEFINITIONS].contains(&self.object.resource)
    }

    /// The keys of the containers that this object is in. A container is in itself.
    pub(crate) fn containers(self) -> impl Iterator<Item = Bytes> {
        let namespace = self.namespace().map(|name| self.beside(NAMESPACES, name));
        namespace.into_iter().chain(self.definition().map(|name| self.beside(DEFINITIONS, &name)))
    }

    /// The flag that names this container.
    pub(crate) fn flag(self) -> String {
        let flag = if self.object.resource == NAMESPACES { NAMESPACE.name } else { RESOURCE.name };
        format!("--{flag} {}", word(self.object.name))
    }

    fn namespace(self) -> Option<&'a [u8]> {
        if self.object.resource == NAMESPACES { Some(self.object.name) } else { self.object.namespace }
    }

    /// The name of its CustomResourceDefinition.
    pub(crate) fn definition(self) -> Option<Vec<u8>> {
        if self.object.resource == DEFINITIONS {
            return Some(self.object.name.to_vec());
        }
        let (group, plural) = self.object.resource.split_at(self.object.resource.iter().position(|it| *it == b'/')?);
        group.contains(&b'.').then(|| [&plural[1..], b".", group].concat())
    }
}

fn key_of(registry: &[u8], resource: &[u8], name: &[u8]) -> Bytes {
    [registry, resource, b"/", name].concat().into()
}
