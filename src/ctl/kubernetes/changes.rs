//! The fields in which two versions of an object differ, and who has written them, as a line for a person.
//!
//! ```text
//! spec.replicas: 2 → 3; spec.template.spec.containers[web].image: "web:1" → "web:2" (by helm)
//! ```
//!
//! Both versions are compared as JSON text, and only the parts that differ are parsed.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use lockstep_host::golang::printable;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::manifest::{HIDDEN, SECRET_FIELDS, SecretData};
use super::value::{KubernetesObject, StoredValue};

/// Below this depth, a part is compared as a whole.
const MAX_DEPTH: usize = 32;
/// Of a larger new object, a list shows only the kind. Its first fields would say little.
const SMALL_OBJECT_BYTES: usize = 1_024;
const SHOWN_VALUE_BYTES: usize = 100;
/// So many equal bytes are shown before the difference in a long value.
const CONTEXT_BYTES: usize = 20;

/// How much a line shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ChangeDetail {
    /// For a key that was asked for by its name.
    OneKey,
    /// Few fields, and no data of Secrets.
    List,
}

/// A step from an object to a field in it.
#[derive(Clone)]
enum Step<'a> {
    Member(Cow<'a, str>),
    /// The name or type of an element in a list, or else its position.
    Element(Cow<'a, str>),
}

/// The name of a member, which is borrowed unless it has escapes.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

type Parts<'a> = BTreeMap<Name<'a>, &'a RawValue>;

#[derive(Deserialize)]
struct Element<'a> {
    name: Option<&'a str>,
    #[serde(rename = "type")]
    kind: Option<&'a str>,
}

struct FieldChange<'a> {
    path: Vec<Step<'a>>,
    old: Option<&'a str>,
    new: Option<&'a str>,
}

struct Comparison<'a> {
    path: Vec<Step<'a>>,
    /// The search ends with one change more than is shown.
    found: Vec<FieldChange<'a>>,
    max_shown: usize,
    /// Whether there is no old version.
    is_new: bool,
}

/// The change from `old` to `new`, with the managers that have written it.
/// `None` for another application's value.
pub fn fields_and_writers(old: Option<&StoredValue>, new: &StoredValue, detail: ChangeDetail) -> Option<String> {
    describe(old, new, detail, |changes| credit("by", old, Some(new), changes))
}

/// Like [`fields_and_writers`], for a return from `now` to the earlier `wanted`, with the managers
/// whose writes that takes back.
pub fn fields_undone(now: Option<&StoredValue>, wanted: &StoredValue, detail: ChangeDetail) -> Option<String> {
    describe(now, wanted, detail, |changes| credit("undoes", Some(wanted), now, changes))
}

fn describe(
    old: Option<&StoredValue>,
    new: &StoredValue,
    detail: ChangeDetail,
    ending: impl FnOnce(&[FieldChange<'_>]) -> String,
) -> Option<String> {
    let Some(object) = new.object() else { return new.is_opaque().then(|| new.summary()) };
    if old.is_none() && detail == ChangeDetail::List && object.stored_bytes() > SMALL_OBJECT_BYTES {
        return Some(for_terminal(format!("{}, {} bytes{}", new.summary(), object.stored_bytes(), ending(&[]))));
    }
    let texts =
        |old: &KubernetesObject| Some((old.json_beside(Some(object)).ok()?, object.json_beside(Some(old)).ok()?));
    let (old_json, new_json) = match old.and_then(StoredValue::object).and_then(texts) {
        Some((old_json, new_json)) => (Some(old_json), new_json),
        None => match object.json_beside(None) {
            Ok(new_json) => (None, new_json),
            Err(form) => return Some(form.to_owned()),
        },
    };
    let is_new = old_json.is_none();
    let max_shown = match (detail, is_new) {
        (ChangeDetail::OneKey, false) => 100,
        (ChangeDetail::OneKey, true) | (ChangeDetail::List, false) => 8,
        (ChangeDetail::List, true) => 2,
    };
    let mut comparison = Comparison { path: Vec::new(), found: Vec::new(), max_shown, is_new };
    let old_text = old_json.as_ref().and_then(|json| str::from_utf8(&json.text).ok());
    comparison.compare(old_text, str::from_utf8(&new_json.text).ok());
    let has_secret = object.is_secret() || old.and_then(StoredValue::object).is_some_and(KubernetesObject::is_secret);
    let secrets = if has_secret && detail == ChangeDetail::List { SecretData::Hidden } else { SecretData::Shown };
    let mut parts = Vec::from_iter(is_new.then(|| new.summary()));
    parts.extend(new_json.unknown.iter().map(|what| format!("{what} is unknown")));
    parts.extend(comparison.found.iter().take(max_shown).map(|change| change.text(is_new, secrets)));
    parts.extend((comparison.found.len() > max_shown).then(|| "…".to_owned()));
    let text = if parts.is_empty() { "no field has changed".to_owned() } else { parts.join("; ") };
    Some(for_terminal(text + &ending(&comparison.found)))
}

/// Names the managers that have set a field between two versions.
///
/// `managedFields` has the second of each manager's last such write. Within one second, the writer is the one that owns
/// a changed field, because a write takes a field from its former owner. Nobody is recorded for a deletion.
fn credit(
    word: &str,
    earlier: Option<&StoredValue>,
    later: Option<&StoredValue>,
    changes: &[FieldChange<'_>],
) -> String {
    let [earlier, later] =
        [earlier, later].map(|it| it.and_then(StoredValue::object).map_or(Vec::new(), |it| it.managers()));
    let known = earlier.iter().map(|manager| manager.unix_seconds).max();
    let recent = Vec::from_iter(later.iter().filter(|manager| Some(manager.unix_seconds) >= known));
    let mut writers = Vec::from_iter(recent.iter().filter(|manager| Some(manager.unix_seconds) > known));
    for change in if writers.len() < recent.len() { changes } else { &[] } {
        let depths = Vec::from_iter(recent.iter().map(|manager| owned_depth(&manager.fields, &change.path)));
        let deepest = depths.iter().flatten().max();
        writers
            .extend(recent.iter().zip(&depths).filter(|(_, it)| it.is_some() && it.as_ref() == deepest).map(|it| it.0));
    }
    let names = BTreeSet::from_iter(writers.into_iter().map(|manager| manager.name.as_str()));
    if names.is_empty() { String::new() } else { format!(" ({word} {})", Vec::from_iter(names).join(" and ")) }
}

/// How many steps of a path a manager's fields have, if they end there, or if a list follows.
fn owned_depth(fields: &[u8], path: &[Step<'_>]) -> Option<usize> {
    let mut owned = str::from_utf8(fields).ok()?;
    for (depth, step) in path.iter().enumerate() {
        let Step::Member(name) = step else { return Some(depth) };
        let inner = members(owned)?;
        match inner.iter().find(|(Name(owned), _)| owned.strip_prefix("f:") == Some(name)) {
            Some((_, next)) => owned = next.get(),
            None => return inner.is_empty().then_some(depth),
        }
    }
    Some(path.len())
}

impl<'a> Comparison<'a> {
    fn compare(&mut self, old: Option<&'a str>, new: Option<&'a str>) {
        if old == new || self.found.len() > self.max_shown || self.is_omitted() {
            return;
        }
        let before = self.found.len();
        if self.path.len() < MAX_DEPTH {
            if let (Some(olds), Some(news)) = (members(old.unwrap_or("{}")), members(new.unwrap_or("{}"))) {
                let is_empty = olds.is_empty() && news.is_empty();
                self.compare_parts(olds, news, Step::Member);
                if !is_empty || self.is_new {
                    return;
                }
            } else if let (Some(olds), Some(news)) = (named(old.unwrap_or("[]")), named(new.unwrap_or("[]"))) {
                self.compare_parts(olds, news, Step::Element);
            }
        }
        // A list whose elements have only moved is shown as a whole.
        if self.found.len() == before {
            self.found.push(FieldChange { path: self.path.clone(), old, new });
        }
    }

    fn compare_parts(&mut self, mut olds: Parts<'a>, news: Parts<'a>, step: fn(Cow<'a, str>) -> Step<'a>) {
        let kept = Vec::from_iter(news.into_iter().map(|(name, new)| (olds.remove(&name), Some(new), name)));
        for (old, new, Name(name)) in
            kept.into_iter().chain(olds.into_iter().map(|(name, old)| (Some(old), None, name)))
        {
            self.path.push(step(name));
            let (old, new) = (old.map(RawValue::get), new.map(RawValue::get));
            // A new or removed element is one change, and not one for each of its fields.
            let is_whole = matches!(self.path.last(), Some(Step::Element(_))) && old.is_some() != new.is_some();
            if is_whole && !self.is_new && self.found.len() <= self.max_shown {
                self.found.push(FieldChange { path: self.path.clone(), old, new });
            } else {
                self.compare(old, new);
            }
            self.path.pop();
        }
    }

    /// The writers stand for `managedFields`. The key and the kind stand for the metadata of a new object.
    fn is_omitted(&self) -> bool {
        match &self.path[..] {
            [Step::Member(name)] => self.is_new && matches!(&**name, "apiVersion" | "kind" | "metadata"),
            [Step::Member(outer), Step::Member(name)] => outer == "metadata" && name == "managedFields",
            _ => false,
        }
    }
}

impl FieldChange<'_> {
    fn text(&self, is_new: bool, secrets: SecretData) -> String {
        let mut text = String::new();
        for step in &self.path {
            let _ = match step {
                Step::Member(name) => write!(text, "{}{}", if text.is_empty() { "" } else { "." }, cut(name, 0)),
                Step::Element(name) => write!(text, "[{}]", cut(name, 0)),
            };
        }
        let is_hidden = secrets == SecretData::Hidden && self.may_have_secret_data();
        let (old, new) = (self.old.unwrap_or_default(), self.new.unwrap_or_default());
        let equal = old.bytes().zip(new.bytes()).take_while(|(one, other)| one == other).count();
        let skipped =
            if old.len().max(new.len()) > SHOWN_VALUE_BYTES { equal.saturating_sub(CONTEXT_BYTES) } else { 0 };
        let [old, new] = [self.old, self.new].map(|value| match value {
            None => Cow::Borrowed("(none)"),
            Some(_) if is_hidden => Cow::Borrowed(HIDDEN),
            Some(value) => cut(value, skipped),
        });
        if is_new { format!("{text}: {new}") } else { format!("{text}: {old} → {new}") }
    }

    fn may_have_secret_data(&self) -> bool {
        let names = self.path.iter().map(|(Step::Member(name) | Step::Element(name))| name);
        let overlaps = |secret: &[&str]| names.clone().zip(secret).all(|(name, secret)| name == secret);
        SECRET_FIELDS.into_iter().any(overlaps) || names.clone().any(|name| name.starts_with("unknownField"))
    }
}

fn members(json: &str) -> Option<Parts<'_>> {
    json.starts_with('{').then(|| serde_json::from_str(json).ok()).flatten()
}

/// The elements of a list of objects, by their names or types if those are unique, or else by their positions.
fn named(json: &str) -> Option<Parts<'_>> {
    let elements: Vec<&RawValue> = json.starts_with('[').then(|| serde_json::from_str(json).ok()).flatten()?;
    if !elements.iter().all(|element| element.get().starts_with('{')) {
        return None;
    }
    let by_name = Parts::from_iter(elements.iter().map_while(|element| {
        let Element { name, kind } = serde_json::from_str(element.get()).ok()?;
        Some((Name(name.or(kind)?.into()), *element))
    }));
    let by_position = || (0..).map(|position: usize| Name(position.to_string().into())).zip(elements.clone()).collect();
    Some(if by_name.len() == elements.len() { by_name } else { by_position() })
}

/// The part of a text that is shown, after `skipped` bytes.
fn cut(text: &str, skipped: usize) -> Cow<'_, str> {
    let (start, end) = (text.floor_char_boundary(skipped), text.floor_char_boundary(skipped + SHOWN_VALUE_BYTES));
    if end - start == text.len() {
        return text.into();
    }
    let [before, after] = [start > 0, end < text.len()].map(|is_cut| if is_cut { "…" } else { "" });
    format!("{before}{}{after}", &text[start..end]).into()
}

/// Escapes what is not printable. Quotes and backslashes stay, because the values are JSON already.
fn for_terminal(text: String) -> String {
    let is_plain = |c: char| matches!(c, ' '..='~' | '→' | '…');
    if text.chars().all(is_plain) {
        return text;
    }
    text.chars().map(|c| if is_plain(c) { c.to_string() } else { printable(c.to_string().as_bytes()) }).collect()
}
