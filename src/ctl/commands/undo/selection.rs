//! The keys that an argument, or `--prefix`, `--pattern` and the flags for Kubernetes name.

use bytes::Bytes;

use super::commands::word;
use super::kubernetes::scope::KubernetesScope;
use crate::commands::widen;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::kubernetes::changes::ChangeDetail;
use crate::{Failure, code};

pub(super) const PREFIX: Flag = flag("prefix", Kind::Text, "", "the keys with this prefix; may be given several times");
pub(super) const PATTERN: Flag =
    flag("pattern", Kind::Text, "", "the keys that match, where * stands for any text; may be given several times");

pub(crate) struct Selection {
    /// Excludes the others.
    pub key: Option<Bytes>,
    prefixes: Vec<Vec<u8>>,
    patterns: Vec<Vec<u8>>,
    pub kubernetes: KubernetesScope,
}

impl Selection {
    pub(super) fn of(flags: &Flags, command: &str) -> Result<Selection, Failure> {
        let selection = Selection {
            key: flags.args.first().map(|key| Bytes::copy_from_slice(key)),
            prefixes: flags.texts("prefix"),
            patterns: flags.texts("pattern"),
            kubernetes: KubernetesScope::of(flags)?,
        };
        let has_flags = !selection.starts().is_empty();
        let text = if flags.args.len() > usize::from(!has_flags) {
            format!("{command} takes one key, or else --prefix or --pattern; quote patterns and times")
        } else if !has_flags && selection.key.as_ref().is_none_or(Bytes::is_empty) {
            format!("{command} needs --prefix or --pattern, or --kubernetes-namespace, or a key")
        } else if selection.prefixes.iter().chain(&selection.patterns).any(Vec::is_empty) {
            // That is what an unset variable in a script gives.
            "--prefix and --pattern must not be empty; --pattern '*' names all keys".to_owned()
        } else {
            return Ok(selection);
        };
        Err(Failure::new(code::BAD_ARGS, text))
    }

    /// The key and range end of ranges that contain all keys. They are in order, and do not overlap.
    pub(super) fn ranges(&self) -> Vec<(Bytes, Bytes)> {
        if let Some(key) = &self.key {
            return vec![(key.clone(), Bytes::new())];
        }
        let mut starts = self.starts();
        starts.sort_unstable();
        starts.dedup_by(|later, earlier| later.starts_with(earlier));
        starts.iter().map(|start| widen(start, None, true, false)).collect()
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.key.as_deref() == Some(key)
            || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
            || self.patterns.iter().any(|pattern| matches(pattern, key))
            || self.kubernetes.has(key)
    }

    /// How much of an object of Kubernetes is shown.
    pub(super) fn detail(&self, key: &[u8]) -> ChangeDetail {
        if self.key.as_deref() == Some(key) { ChangeDetail::OneKey } else { ChangeDetail::List }
    }

    pub(super) fn flags(&self) -> String {
        // An argument that begins with a hyphen would be taken for a flag.
        let flag = |key: &Bytes| if key.starts_with(b"-") && !key.contains(&b'*') { "--pattern=" } else { "" };
        let key = self.key.iter().map(|key| format!("{}{}", flag(key), word(key)));
        let prefixes = self.prefixes.iter().map(|prefix| format!("--prefix {}", word(prefix)));
        let patterns = self.patterns.iter().map(|pattern| format!("--pattern {}", word(pattern)));
        key.chain(prefixes).chain(patterns).chain(self.kubernetes.flags()).collect::<Vec<_>>().join(" ")
    }

    fn starts(&self) -> Vec<Vec<u8>> {
        let literal = self.patterns.iter().filter_map(|pattern| pattern.split(|byte| *byte == b'*').next());
        self.prefixes.iter().cloned().chain(self.kubernetes.prefixes()).chain(literal.map(<[u8]>::to_vec)).collect()
    }
}

fn matches(pattern: &[u8], key: &[u8]) -> bool {
    let mut parts = pattern.split(|byte| *byte == b'*');
    let Some(rest) = parts.next().and_then(|first| key.strip_prefix(first)) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    let after =
        |rest: &'_ [u8], part: &[u8]| rest.windows(part.len()).position(|some| some == part).map(|at| at + part.len());
    let middle = rest.strip_suffix(last);
    middle
        .and_then(|middle| {
            parts.filter(|part| !part.is_empty()).try_fold(middle, |rest, part| Some(&rest[after(rest, part)?..]))
        })
        .is_some()
}
