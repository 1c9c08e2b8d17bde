//! Evaluates the compares of a txn, in a time that grows with the sum of compares and keys, not with their product.
//!
//! All compares see the same state, those of nested txns included. So the compares of one target are evaluated in one
//! pass over their keys, which reads each key at most once. The compares that cover the current key are sorted by their
//! operands, and a key removes those that it fails.
//!
//! The rules are etcd's:
//!
//! * A compare holds if it holds for every key in its range.
//! * If there is no key, a compare of values fails. For the other targets, the missing key has the number zero.
//! * An operand of the wrong kind counts as zero or empty.
//! * An unknown target compares as equal, and an unknown `result` always holds.

use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::{Compare, TxnRequest};
use lockstep_proto::mvccpb::KeyValue;

use super::command::Command;
use super::touched::Touch;
use crate::mvcc::Span;
use crate::mvcc::read::{Detail, Error, RangeOptions, Read};

/// An unreadable row is an error only for the compares that depend on it.
type Verdict = Result<bool, Error>;

pub(super) struct Compares<'a> {
    txn: &'a TxnRequest,
    /// By the address of the compare.
    verdicts: BTreeMap<*const Compare, Verdict>,
}

/// One side of a compare.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Term<'a> {
    Number(i64),
    Value(&'a [u8]),
}

/// A pass over the keys. Compares are named by their positions in `compares`.
struct Pass<'a> {
    target: CompareTarget,
    compares: &'a [&'a Compare],
    verdicts: Vec<Verdict>,
    keys_seen: u64,
    /// The compares that cover the current key and have not failed, each with `keys_seen` at its beginning.
    open: BTreeMap<usize, u64>,
    /// Those of them that fail if a key is less than, equal to, and greater than the operand.
    failing: [BTreeSet<(Term<'a>, usize)>; 3],
}

impl<'a> Compares<'a> {
    pub(super) fn of(txn: &'a TxnRequest) -> Compares<'a> {
        Compares { txn, verdicts: BTreeMap::new() }
    }

    /// `compare` must be a part of the txn.
    pub(super) fn holds<R: Read + ?Sized>(&mut self, reader: &R, compare: &Compare) -> Verdict {
        let Ok(target) = CompareTarget::try_from(compare.target) else { return Ok(accepts(compare, Equal)) };
        let is_lookup = |compare: &Compare| compare.range_end.is_empty() && detail(target) == Detail::Index;
        if is_lookup(compare) {
            let options = RangeOptions { keys_only: true, ..Default::default() };
            let kv = reader.range(&compare.key, b"", options)?.kvs.pop().unwrap_or_default();
            return Ok(accepts(compare, field(target, &kv).cmp(&operand(target, compare))));
        }
        let address = std::ptr::from_ref(compare);
        if !self.verdicts.contains_key(&address) {
            let mut alike = Vec::new();
            Command::Txn(self.txn).touches(&mut |touch| match touch {
                Touch::Compare(other) if other.target == compare.target && !is_lookup(other) => alike.push(other),
                _ => {}
            });
            let verdicts = Pass::new(target, &alike).run(reader);
            self.verdicts.extend(alike.into_iter().map(std::ptr::from_ref).zip(verdicts));
        }
        self.verdicts[&address].clone()
    }
}

impl<'a> Pass<'a> {
    fn new(target: CompareTarget, compares: &'a [&'a Compare]) -> Pass<'a> {
        let without_keys = |compare: &&Compare| {
            Ok(target != CompareTarget::Value && accepts(compare, Term::Number(0).cmp(&operand(target, compare))))
        };
        let (verdicts, (open, failing)) = (compares.iter().map(without_keys).collect(), Default::default());
        Pass { target, compares, verdicts, keys_seen: 0, open, failing }
    }

    fn run<R: Read + ?Sized>(mut self, reader: &R) -> Vec<Verdict> {
        let borders = self.borders();
        for (at, (key, begins, compare)) in borders.iter().enumerate() {
            if *begins {
                self.begin(*compare)
            } else {
                self.end(*compare)
            }
            let next = borders.get(at + 1).map(|(next, ..)| &**next);
            if self.open.is_empty() || next == Some(key) {
                continue;
            }
            let end = match next {
                Some(next) if next.strip_suffix(b"\0") == Some(key) => b"",
                next => next.unwrap_or(b"\0"),
            };
            if let Err(error) = reader.scan(key, end, detail(self.target), &mut |kv| self.see(kv)) {
                while let Some((&compare, _)) = self.open.first_key_value() {
                    self.end(compare);
                    self.verdicts[compare] = Err(error.clone());
                }
            }
        }
        (0..self.compares.len()).for_each(|compare| self.end(compare));
        self.verdicts
    }

    /// The keys at which compares begin (`true`) and end, in order.
    fn borders(&self) -> Vec<(Bytes, bool, usize)> {
        let mut borders = Vec::new();
        for (at, compare) in self.compares.iter().enumerate() {
            let span = Span::new(&compare.key, &compare.range_end);
            if span.ends_after(&span.begin) {
                borders.push((span.begin, true, at));
                borders.extend(span.end.map(|end| (end, false, at)));
            }
        }
        borders.sort_unstable();
        borders
    }

    fn begin(&mut self, at: usize) {
        self.open.insert(at, self.keys_seen);
        for (failing, order) in self.failing.iter_mut().zip([Less, Equal, Greater]) {
            if !accepts(self.compares[at], order) {
                failing.insert((operand(self.target, self.compares[at]), at));
            }
        }
    }

    fn end(&mut self, at: usize) {
        let Some(seen_before) = self.open.remove(&at) else { return };
        let place = (operand(self.target, self.compares[at]), at);
        self.failing.iter_mut().for_each(|failing| _ = failing.remove(&place));
        if self.keys_seen > seen_before {
            self.verdicts[at] = Ok(true);
        }
    }

    /// Returns whether a compare is still open.
    fn see(&mut self, kv: &KeyValue) -> bool {
        self.keys_seen += 1;
        while let Some(failed) = self.failed_by(field(self.target, kv)) {
            self.end(failed);
            self.verdicts[failed] = Ok(false);
        }
        !self.open.is_empty()
    }

    fn failed_by(&self, field: Term<'_>) -> Option<usize> {
        let [if_less, if_equal, if_greater] = &self.failing;
        None.or_else(|| if_less.last().filter(|(operand, _)| field < *operand))
            .or_else(|| if_greater.first().filter(|(operand, _)| field > *operand))
            .or_else(|| if_equal.range((field, 0)..).next().filter(|(operand, _)| field == *operand))
            .map(|(_, at)| *at)
    }
}

/// What a compare must know about a key.
pub(super) fn detail(target: CompareTarget) -> Detail {
    match target {
        CompareTarget::Version | CompareTarget::Create | CompareTarget::Mod => Detail::Index,
        CompareTarget::Lease => Detail::Head,
        CompareTarget::Value => Detail::Row,
    }
}

fn field(target: CompareTarget, kv: &KeyValue) -> Term<'_> {
    match target {
        CompareTarget::Version => Term::Number(kv.version),
        CompareTarget::Create => Term::Number(kv.create_revision),
        CompareTarget::Mod if mutation!(ModCompareReadsCreate) => Term::Number(kv.create_revision),
        CompareTarget::Mod => Term::Number(kv.mod_revision),
        CompareTarget::Lease => Term::Number(kv.lease),
        CompareTarget::Value => Term::Value(&kv.value),
    }
}

fn operand(target: CompareTarget, compare: &Compare) -> Term<'_> {
    match (target, &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(number)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(number)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(number)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => Term::Number(*number),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Term::Value(value),
        (CompareTarget::Value, _) => Term::Value(b""),
        _ => Term::Number(0),
    }
}

/// `order` is that of the key's field against the operand.
fn accepts(compare: &Compare, order: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}
