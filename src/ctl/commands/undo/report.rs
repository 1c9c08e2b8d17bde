//! Prints the plan of `undo` and its result, for a person or as JSON.

use std::collections::BTreeMap;

use lockstep_host::golang::base64;
use serde_json::{Value, json};

use super::plan::{self, Fate, Plan};
use super::selection::Selection;
use super::states::Change;
use super::{shown, shown_value};
use crate::kubernetes::changes;
use crate::progress::Stages;
use crate::{Failure, emit, say_error_bytes};

/// Without `--dry-run`, the plan shows this many keys.
const SHOWN_KEYS: usize = 20;
const SHOWN_PREFIXES: usize = 50;
/// A prefix in the summary has at most this many slashes.
const MAX_DEPTH: usize = 8;
/// With more prefixes than this, the summary counts those of fewer slashes.
const MAX_COUNTED_PREFIXES: usize = 100_000;
const OUTPUT_BYTES: usize = 64 << 10;

/// The numbers of keys that return, that get their old values, and that are deleted.
type ChangeCounts = [u64; 3];

/// Text that is printed in parts.
pub(super) struct Report {
    /// Beside JSON, a person still needs the plan before the question, and the commands before an interruption.
    pub is_json: bool,
}

/// `-w json` has these fields, and the lists `changes` and `left`. Scripts rely on them.
#[derive(Default)]
pub(super) struct Outcome {
    pub revision: i64,
    pub planned_at: i64,
    /// The positions of the changes that were planned.
    pub changes: Vec<usize>,
    pub is_carried_out: bool,
    pub resume: Option<String>,
    pub revert: Option<String>,
}

/// Counts changes below the longest prefixes that fit in memory.
struct PrefixCounts {
    depth: usize,
    counts: BTreeMap<Vec<u8>, ChangeCounts>,
}

impl Report {
    pub(super) fn say(&self, text: &str) {
        if self.is_json { say_error_bytes(text.as_bytes()) } else { emit(text.as_bytes()) }
    }

    /// Returns how many keys the plan deletes.
    pub(super) fn plan(
        &self,
        plan: &Plan<'_>,
        selection: &Selection,
        is_dry_run: bool,
        stages: &mut Stages,
    ) -> Result<u64, Failure> {
        let most = if is_dry_run && !self.is_json { usize::MAX } else { SHOWN_KEYS };
        let (written, mut text) = (plan.with(|fate| *fate == Fate::Written), String::new());
        let (mut prefixes, mut leased) = (PrefixCounts { depth: MAX_DEPTH, counts: BTreeMap::new() }, Vec::new());
        let (mut dependents, mut listed) = (0, 0);
        // Every namespace has many Events, each with a lease. Only `--dry-run` lists them.
        let is_event =
            |key: &[u8]| selection.kubernetes.locate(key).is_some_and(|key| key.object.resource == b"events");
        for (nth, position) in written.iter().enumerate() {
            let change = plan.change(*position)?;
            prefixes.add(&change);
            leased.extend(plan::leases(&change).next().filter(|_| !is_event(&change.key)).map(|_| *position));
            dependents += usize::from(!selection.has(&change.key));
            if listed < most && (is_dry_run || written.len() == 1 || !is_event(&change.key)) {
                listed += 1;
                text += &change_text(&change, selection);
            } else {
                stages.share("summing up", nth as u64, written.len() as u64);
            }
            if text.len() >= OUTPUT_BYTES {
                self.say(&std::mem::take(&mut text));
            }
        }
        stages.clear();
        self.say(&text);
        let (ended, locks) = (plan.with(|fate| *fate == Fate::LeaseEnded), plan.with(|fate| *fate == Fate::Lock));
        let left = plan.with(|fate| matches!(fate, Fate::Left(_)));
        for positions in [&ended, &locks, &left] {
            self.reasons(plan, &positions[..positions.len().min(most)])?;
        }
        self.faults(plan, 0)?;
        for position in leased.iter().take(most) {
            self.say(&format!("* {}: it has a live lease\n", shown(&plan.change(*position)?.key)));
        }
        if listed < written.len() || [&ended, &locks, &left].iter().any(|positions| positions.len() > most) {
            self.say("… --dry-run shows all keys\n");
        }
        if written.len() > if selection.kubernetes.is_empty() { SHOWN_KEYS } else { 0 } {
            self.say(&prefixes.summary());
        }
        let counts = [
            ("return because they were deleted with their owners", dependents),
            ("are left alone, because their lease has ended", ended.len()),
            ("are left alone, because they belong to locks or elections", locks.len()),
            ("are left alone for Kubernetes' sake", left.len()),
            ("change although they have a live lease, so that a running client may rely on them", leased.len()),
        ];
        for (what, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            self.say(&format!("Keys that {what}: {count}.\n"));
        }
        Ok(prefixes.counts.values().map(|[_, _, deleted]| deleted).sum())
    }

    /// Says why these keys are left alone.
    pub(super) fn reasons(&self, plan: &Plan<'_>, positions: &[usize]) -> Result<(), Failure> {
        positions.iter().try_for_each(|at| self.objection(plan, *at, plan.fate(*at).reason().unwrap_or_default()))
    }

    /// Prints the faults after the first `known` ones.
    pub(super) fn faults(&self, plan: &Plan<'_>, known: usize) -> Result<(), Failure> {
        plan.faults[known..].iter().try_for_each(|(position, why)| self.objection(plan, *position, why))
    }

    fn objection(&self, plan: &Plan<'_>, position: usize, why: &str) -> Result<(), Failure> {
        self.say(&format!("! {}: {why}\n", shown(&plan.change(position)?.key)));
        Ok(())
    }
}

impl Outcome {
    pub(super) fn print(&self, plan: &Plan<'_>) -> Result<(), Failure> {
        let list = |positions: &[usize], item: &dyn Fn(usize, Change) -> Value| -> Result<(), Failure> {
            for (nth, position) in positions.iter().enumerate() {
                emit(
                    format!("{}{}", if nth == 0 { "" } else { "," }, item(*position, plan.change(*position)?))
                        .as_bytes(),
                );
            }
            Ok(())
        };
        emit(format!(r#"{{"revision":{},"planned_at":{},"changes":["#, self.revision, self.planned_at).as_bytes());
        list(&self.changes, &|_, change| {
            let (what, value) = (["create", "put", "delete"][kind(&change)], change.old.map(|old| base64(&old.value)));
            json!({ "key": base64(&change.key), "change": what, "value": value })
        })?;
        emit(br#"],"left":["#);
        let left = plan.with(|fate| fate.reason().is_some());
        list(&left, &|position, change| json!({ "key": base64(&change.key), "why": plan.fate(position).reason() }))?;
        let rest = json!({ "is_carried_out": self.is_carried_out, "resume": self.resume, "revert": self.revert });
        emit(format!("],{}\n", &rest.to_string()[1..]).as_bytes());
        Ok(())
    }
}

impl PrefixCounts {
    fn add(&mut self, change: &Change) {
        self.counts.entry(folder(&change.key, self.depth).to_vec()).or_default()[kind(change)] += 1;
        if self.counts.len() > MAX_COUNTED_PREFIXES {
            self.depth -= 1;
            self.counts = self.at_depth(self.depth).into_iter().map(|(prefix, it)| (prefix.to_vec(), it)).collect();
        }
    }

    /// Counts the keys below the longest prefixes of which there are few enough.
    fn summary(&self) -> String {
        let depths = (1..=MAX_DEPTH).map(|depth| self.at_depth(depth));
        let chosen =
            depths.reduce(|short, long| if long.len() <= SHOWN_PREFIXES || short.len() == 1 { long } else { short });
        let mut rows: Vec<_> = chosen.into_iter().flatten().map(|(prefix, counts)| (shown(prefix), counts)).collect();
        if rows.len() > SHOWN_PREFIXES {
            rows.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.iter().sum::<u64>()));
            let rest = rows.split_off(SHOWN_PREFIXES - 1);
            let sums = [0, 1, 2].map(|kind| rest.iter().map(|(_, counts)| counts[kind]).sum());
            rows.push((format!("({} other prefixes)", rest.len()), sums));
        }
        let lines =
            rows.iter().map(|(prefix, [back, changed, deleted])| format!("{back:8}{changed:8}{deleted:8}  {prefix}\n"));
        format!("  return  change  delete  prefix\n{}", lines.collect::<String>())
    }

    fn at_depth(&self, depth: usize) -> BTreeMap<&[u8], ChangeCounts> {
        let mut sums = BTreeMap::<&[u8], ChangeCounts>::new();
        for (prefix, counts) in &self.counts {
            let sum = sums.entry(folder(prefix, depth)).or_default();
            *sum = [0, 1, 2].map(|kind| sum[kind] + counts[kind]);
        }
        sums
    }
}

fn change_text(change: &Change, selection: &Selection) -> String {
    let value = change.old.as_ref().map(|old| {
        let read = |value| selection.kubernetes.read(&change.key, value);
        let now = (change.mod_revision != 0).then(|| read(&change.value));
        let fields = changes::fields_undone(now.as_ref(), &read(&old.value), selection.detail(&change.key));
        format!("    {}\n", fields.unwrap_or_else(|| shown_value(&old.value)))
    });
    format!("{} {}\n{}", ['+', '~', '-'][kind(change)], shown(&change.key), value.unwrap_or_default())
}

/// The longest prefix with at most `depth` slashes that ends with one.
fn folder(key: &[u8], depth: usize) -> &[u8] {
    &key[..(1..=key.len()).filter(|end| key[end - 1] == b'/').take(depth).last().unwrap_or(0)]
}

/// The position of a change in [`ChangeCounts`].
fn kind(change: &Change) -> usize {
    change.old.as_ref().map_or(2, |_| usize::from(change.mod_revision != 0))
}
