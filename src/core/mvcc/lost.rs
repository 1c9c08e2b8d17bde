//! Finds the keys whose values lie in a damaged part of the store's file, to name them to operators.
//!
//! Rows are stored in the order of their revisions, so a damaged page contains neighbouring revisions of unrelated
//! keys. Operators need to know these keys. Trial reads find the unreadable revisions, and one walk over the key
//! index finds their keys. The result is cached as long as the file is open, so repeated requests for an unreadable
//! key stay cheap.

use std::sync::Arc;

use parking_lot::Mutex;

use super::blocks::NOT_CACHED;
use super::findings::{Findings, Place};
use super::index::Index;
use super::mended::Mended;
use super::read::{Error, Revision};
use super::reader::Reader;
use super::view::Base;

/// The maximum number of keys cached per damaged part.
const MAX_KEYS: usize = 10_000;
/// The maximum number of keys that an error names. The error is sent in an HTTP header, whose size is limited.
const NAMED_KEYS: usize = 16;
/// The maximum total length of the keys that an error names.
const NAMED_BYTES: usize = 1_000;

/// The damaged parts of one file, as far as reads have found them.
#[derive(Debug, Default)]
pub(super) struct Lost {
    parts: Mutex<Vec<Arc<Part>>>,
    pub(super) findings: Findings,
    pub(super) mended: Mended,
}

/// A range of unreadable revisions, and the keys whose values were written at these revisions, in key order.
#[derive(Debug)]
struct Part {
    first: i64,
    last: i64,
    keys: Vec<(Box<[u8]>, Revision)>,
    /// Whether more than [`MAX_KEYS`] keys are unreadable, so that `keys` is incomplete.
    more: bool,
}

impl Lost {
    pub(super) fn forget_keys(&self) {
        self.parts.lock().clear();
    }

    pub(super) fn describe(&self, index: &Index, at: i64) -> String {
        let parts = self.parts.lock().clone();
        parts.iter().map(|part| part.name(index, at)).collect::<Vec<_>>().join("; ")
    }
}

/// Adds to the text of a read error which keys are unreadable at revision `at`. `revision` is the position of the
/// failed read: the unreadable row is the first one at or after it.
pub(super) fn explain(base: &Base, index: &Index, at: i64, revision: Revision, error: Error) -> Error {
    let text = match error {
        Error::Storage(text) if text != NOT_CACHED => text,
        error => return error,
    };
    let revision = base.reader.first_from(revision).unwrap_or(revision);
    base.reader.suspect(Place::Row(revision));
    let known = base.reader.lost().parts.lock().iter().find(|part| part.holds(revision)).cloned();
    let Some(part) = known.or_else(|| Part::find(base, index, at, revision)) else { return Error::Storage(text) };
    Error::Storage(format!("{text}; not readable on this member: {}; other members have it", part.name(index, at)))
}

/// Finds the range of unreadable revisions around `revision`, but searches no further than `upto`. Returns the
/// first and the last unreadable revision, or `None` if the row at `revision` is readable.
pub(super) fn span(reader: &Reader, revision: Revision, upto: i64) -> Option<(i64, i64)> {
    if reader.row(revision).is_ok() {
        return None;
    }
    let is_lost = |main: i64| reader.row(Revision { main, sub: 0 }).is_err();
    let (main, upto) = (revision.main, upto.max(revision.main));
    let first = main - farthest(main, |distance| is_lost(main - distance));
    let last = main + farthest(upto - main, |distance| is_lost(main + distance));
    Some((first, last))
}

/// Finds out how far the damage extends from an unreadable row in one direction. Returns the greatest distance, at
/// most `max`, at which `is_lost` is true. An exponential and then a binary search find it. They assume that all
/// rows in between are unreadable too, because a page holds consecutive rows.
fn farthest(max: i64, is_lost: impl Fn(i64) -> bool) -> i64 {
    let (mut lost, mut step) = (0i64, 1i64);
    let mut readable = loop {
        let next = max.min(lost.saturating_add(step));
        if next == lost {
            return lost;
        }
        if !is_lost(next) {
            break next;
        }
        (lost, step) = (next, step.saturating_mul(2));
    };
    while readable - lost > 1 {
        let middle = lost + (readable - lost) / 2;
        if is_lost(middle) { lost = middle } else { readable = middle }
    }
    lost
}

impl Part {
    fn holds(&self, revision: Revision) -> bool {
        (self.first..=self.last).contains(&revision.main)
    }

    fn find(base: &Base, index: &Index, at: i64, revision: Revision) -> Option<Arc<Part>> {
        let (first, last) = span(&base.reader, revision, at)?;
        let (mut keys, mut more) = (Vec::new(), false);
        let walked = index.for_each_live(at, |key, found| {
            // The search for the range has read only the first row of each revision. A revision may have more rows,
            // which may be on another page. So the revisions just before and after the range are checked too.
            if (first - 1..=last + 1).contains(&found.main) {
                more = keys.len() == MAX_KEYS;
                if !more {
                    keys.push((Box::<[u8]>::from(key), found));
                }
            }
        });
        keys.retain(|(_, found)| base.row(*found).is_err());
        let part = Arc::new(Part { first, last, keys, more });
        if walked.is_ok() {
            base.reader.lost().parts.lock().push(part.clone());
        }
        Some(part)
    }

    /// Describes the keys whose values at revision `at` are lost. Keys that were overwritten or deleted after the
    /// damage was found are left out.
    fn name(&self, index: &Index, at: i64) -> String {
        let is_lost = |(key, revision): &&(Box<[u8]>, Revision)| index.get(key, at) == Ok(Some(*revision));
        let lost: Vec<_> = self.keys.iter().filter(is_lost).collect();
        let revisions = lost.iter().map(|(_, revision)| revision.main);
        let (Some(least), Some(most)) = (revisions.clone().min(), revisions.max()) else {
            return format!("history between revisions {} and {}", self.first, self.last);
        };
        let mut names = String::new();
        let mut named = 0;
        for (key, _) in &lost {
            let name = key.escape_ascii().to_string();
            if named == NAMED_KEYS || names.len() + name.len() > NAMED_BYTES {
                break;
            }
            names += &format!("{}\"{name}\"", if named == 0 { "" } else { ", " });
            named += 1;
        }
        let more = if self.more { "more than " } else { "" };
        let others = match lost.len() - named {
            0 => String::new(),
            others => format!(" and {more}{others} others"),
        };
        format!("{more}{} keys written at revisions {least} to {most}: {names}{others}", lost.len())
    }
}
