//! Where Kubernetes keeps the objects of a namespace, and whether it is deleting them.
//!
//! Below the API server's `--etcd-prefix`, a key is one of these. An object of the whole cluster lacks the namespace.
//!
//! ```text
//! RESOURCE/NAMESPACE/NAME                   a built-in resource, whose name has no dot
//! services/{specs,endpoints}/NAMESPACE/NAME
//! GROUP/PLURAL/NAMESPACE/NAME               a custom resource, whose group has a dot
//! ```

use std::collections::BTreeSet;

use bytes::Bytes;
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;

use super::commands::word;
use super::shown;
use super::states::{Change, State};
use crate::commands::snapshot::failed;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::{Failure, code, say_error};

pub(super) const NAMESPACE: Flag =
    flag("kubernetes-namespace", Kind::Text, "", "this namespace with its objects; may be given several times");
pub(super) const PREFIX: Flag = flag("kubernetes-prefix", Kind::Text, "/registry", "the API server's --etcd-prefix");
pub(super) const UNCHECKED: Flag =
    flag("skip-deletion-check", Kind::Bool, "false", "go on although Kubernetes may be deleting the namespace");

const TERMINATING: &str = "is Terminating: Kubernetes would delete what returns. Wait until it is gone";
const DEFAULT_ROOT: &[u8] = b"/registry/";

pub(super) struct Namespaces {
    /// The prefixes, each with a slash at both ends. Empty without names.
    pub roots: Vec<Vec<u8>>,
    names: Vec<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Absent,
    Active,
    Terminating,
    Encrypted,
}

/// `runtime.Unknown`, which wraps each object in protobuf.
#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "2")]
    object: Option<Object>,
}

#[derive(Message)]
struct Object {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(bytes = "vec", optional, tag = "9")]
    deletion_timestamp: Option<Vec<u8>>,
}

impl Namespaces {
    pub(super) fn of(flags: &Flags) -> Result<Namespaces, Failure> {
        let (names, mut prefixes) = (flags.texts(NAMESPACE.name), flags.texts(PREFIX.name));
        let is_allowed = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        if let Some(name) = names.iter().find(|name| name.is_empty() || name[0] == b'-' || !name.iter().all(is_allowed))
        {
            let rule = "takes one name of small letters, digits and hyphens";
            return Err(Failure::new(code::BAD_ARGS, format!("--kubernetes-namespace {rule}, not {}", word(name))));
        }
        if prefixes.iter().any(|prefix| prefix.is_empty() || names.is_empty()) {
            let text = "--kubernetes-prefix needs --kubernetes-namespace, and must not be empty";
            return Err(Failure::new(code::BAD_ARGS, text));
        }
        if prefixes.is_empty() && !names.is_empty() {
            prefixes.push(DEFAULT_ROOT.to_vec());
        }
        // The API server cleans its prefix like a path.
        let root = |prefix: &Vec<u8>| {
            let parts = prefix.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b"."));
            parts.fold(b"/".to_vec(), |root, part| [&root[..], part, b"/"].concat())
        };
        Ok(Namespaces { roots: prefixes.iter().map(root).collect(), names })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.of_key(key).is_some_and(|name| self.names.iter().any(|one| one == name))
    }

    /// The namespace that a key is in, by the longest prefix that fits.
    pub(super) fn of_key<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        namespace_of(self.roots.iter().filter(|root| key.starts_with(root)).max_by_key(|root| root.len())?, key)
    }

    /// Refuses a name that has no keys, however many keys the other flags select.
    pub(super) fn check_seen(&self, seen: &BTreeSet<Vec<u8>>, revision: i64) -> Result<(), Failure> {
        let Some(name) = self.names.iter().find(|name| !seen.contains(*name)) else { return Ok(()) };
        Err(failed(format!(
            "no key matches --kubernetes-namespace {}, now or at revision {revision}. Check the name, the moment and \
             --kubernetes-prefix",
            word(name)
        )))
    }

    /// Refuses changes in namespaces that are not named. A prefix beside a namespace is easily taken for a filter.
    pub(super) fn check_no_others(&self, changes: &[Change]) -> Result<(), Failure> {
        let other = changes.iter().find(|change| self.of_key(&change.key).is_some() && !self.has(&change.key));
        let Some(Change { key, .. }) = other else { return Ok(()) };
        Err(failed(format!(
            "{} is in another namespace: --prefix and --pattern add keys to --kubernetes-namespace, and do not narrow \
             it. Give them in a command of their own",
            shown(key)
        )))
    }

    pub(super) fn flags(&self) -> impl Iterator<Item = String> {
        let roots = self.roots.iter().filter(|_| self.roots != [DEFAULT_ROOT]);
        let names = self.names.iter().map(|name| format!("--kubernetes-namespace {}", word(name)));
        names.chain(roots.map(|root| format!("--kubernetes-prefix {}", word(root))))
    }

    /// The keys of the namespaces themselves.
    pub(super) fn keys(&self) -> Vec<Bytes> {
        self.roots.iter().flat_map(|root| self.names.iter().map(|name| key_of(root, name))).collect()
    }
}

/// Refuses an undo after which the namespace would be gone or empty, and returns warnings. `olds` are the old values
/// of `keys`.
pub(super) fn check(keys: &[Bytes], olds: &[Option<KeyValue>], now: &State<'_>) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for ((key, old), new) in keys.iter().zip(olds).zip(now.get(keys)?) {
        let why = match (phase(old.as_ref()), phase(new.as_ref())) {
            (Phase::Terminating, _) => "was Terminating already then. Choose a moment before its deletion",
            (_, Phase::Terminating) => TERMINATING,
            (Phase::Absent, Phase::Active | Phase::Encrypted) => {
                "did not exist then, so all of it would be deleted. Choose another moment"
            }
            (_, Phase::Encrypted) if old.as_ref().map(|old| &old.value) != new.as_ref().map(|new| &new.value) => {
                "is encrypted and has changed, so it may be Terminating. Ask kubectl; then wait until it is gone"
            }
            (Phase::Encrypted, _) => {
                let advice = "Make sure that it was not Terminating then";
                warnings.push(format!("Warning: the namespace {} is encrypted. {advice}.", shown(key)));
                continue;
            }
            _ => continue,
        };
        return Err(failed(format!("the namespace {} {why}, or give --{}", shown(key), UNCHECKED.name)));
    }
    Ok(warnings)
}

/// Refuses a plan of prefixes and patterns that writes to a namespace that is being deleted.
pub(super) fn check_changes(changes: &[Change], now: &State<'_>, is_unchecked: bool) -> Result<(), Failure> {
    let names: BTreeSet<&[u8]> = changes.iter().filter_map(|change| namespace_of(DEFAULT_ROOT, &change.key)).collect();
    let keys: Vec<Bytes> = names.iter().map(|name| key_of(DEFAULT_ROOT, name)).collect();
    // The user may have no right to read these keys.
    for namespace in now.get(&keys).unwrap_or_default().iter().flatten() {
        if phase(Some(namespace)) == Phase::Terminating && !is_unchecked {
            let key = shown(&namespace.key);
            return Err(failed(format!("the namespace {key} {TERMINATING}, or give --{}", UNCHECKED.name)));
        }
    }
    if names.len() > 1 {
        say_error(&format!("Warning: this changes {} namespaces. --kubernetes-namespace names one.", names.len()));
    }
    Ok(())
}

fn namespace_of<'a>(root: &[u8], key: &'a [u8]) -> Option<&'a [u8]> {
    let parts: Vec<&[u8]> = key.strip_prefix(root)?.splitn(5, |byte| *byte == b'/').collect();
    let is_group = parts[0].contains(&b'.') || parts[0] == b"services";
    match parts[..] {
        [b"namespaces", name] => Some(name),
        [_, namespace, _] if !is_group => Some(namespace),
        [_, _, namespace, _] if is_group => Some(namespace),
        _ => None,
    }
}

fn key_of(root: &[u8], name: &[u8]) -> Bytes {
    [root, b"namespaces/", name].concat().into()
}

/// The namespace controller acts on the deletion timestamp.
fn phase(namespace: Option<&KeyValue>) -> Phase {
    let Some(KeyValue { value, .. }) = namespace else { return Phase::Absent };
    let is_deleted = match value.strip_prefix(b"k8s\0") {
        Some(rest) => Envelope::decode(rest).ok().and_then(|all| all.object?.metadata?.deletion_timestamp).is_some(),
        None if value.starts_with(b"k8s:enc:") => return Phase::Encrypted,
        None => serde_json::from_slice::<serde_json::Value>(value).is_ok_and(|object| {
            object["metadata"]["deletionTimestamp"].is_string() || object["status"]["phase"] == "Terminating"
        }),
    };
    if is_deleted { Phase::Terminating } else { Phase::Active }
}
