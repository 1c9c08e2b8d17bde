//! Compares the keys and values of both sides, page by page, and writes or prints the difference.
//!
//! A side is read at one revision. If that is compacted meanwhile, the remaining pages are read at the newest one, so
//! each comparison ends. The watch then finds its revision compacted, too, and asks for another comparison.

use std::cell::Cell;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::RangeRequest;
use prost::Message;

use super::Mirror;
use super::side::{DENIED, Side};
use crate::commands::difference::{COMPACTED, FUTURE, Keys, Page, Pair, TOO_LARGE, WRITE_BYTES, says};
use crate::commands::snapshot::failed;
use crate::commands::undo::shown;
use crate::progress::Stages;
use crate::{Failure, emit, say_error};

/// Pages grow up to these limits.
const PAGE_KEYS: i64 = 2_000;
const PAGE_BYTES: i64 = 1 << 20;
/// `--check` names this many keys.
const SHOWN_KEYS: u64 = 20;

/// Reads all mirrored keys of one side.
struct Reader<'a> {
    side: &'a Side,
    /// 0 is the newest.
    revision: Cell<i64>,
    limit: Cell<i64>,
    /// The number of keys at the first page. 0 if all were deleted since.
    total: Cell<u64>,
    /// Whether keys that the user may not read count as missing.
    is_optional: bool,
}

impl Mirror {
    /// `--check`.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let revisions = [self.source.header()?.revision, self.destination.header()?.revision];
        let (source, copy) = (Reader::new(&self.source, revisions[0]), Reader::new(&self.destination, revisions[1]));
        let (mut equal, mut counts, mut text) = (0u64, [0; 3], String::new());
        walk(&source, &copy, |(name, wanted, found)| {
            let (kind, word) = match (wanted, found) {
                (Some(wanted), Some(found)) if wanted.value == found.value => {
                    equal += 1;
                    return Ok(());
                }
                (_, None) => (0, "missing"),
                (Some(_), _) => (1, "different"),
                (None, _) => (2, "surplus"),
            };
            counts[kind] += 1;
            if counts.iter().sum::<u64>() <= SHOWN_KEYS {
                text += &format!("{word} {}\n", shown(&self.destination.change(&name, None).key));
            }
            Ok(())
        })?;
        if let Some(side) = self.side_in_doubt() {
            return Err(failed(format!("the {} was interrupted during the comparison: run it again", side.name)));
        }
        let [missing, different, surplus] = counts;
        let later = if source.revision.get() == 0 { " and, after a compaction, later ones" } else { "" };
        text += &format!("{equal} keys equal, {missing} missing, {different} different, {surplus} surplus");
        emit(format!("{text}, at the source's revision {}{later}\n", revisions[0]).as_bytes());
        if counts == [0; 3] { Ok(()) } else { Err(failed("the destination differs from the source")) }
    }

    /// Makes the destination equal to the source. If possible, this happens at the revision that has been mirrored,
    /// so that the watch delivers all later deletions, which need no `--prune`.
    pub(super) fn converge(&mut self) -> Result<(), Failure> {
        self.progress.resume_at(0);
        self.probe_destination()?;
        let mirrored = RangeRequest { revision: self.next - 1, count_only: true, ..self.source.all() };
        let is_readable = self.next > 1 && self.source.range(mirrored).is_ok();
        let revision = if is_readable { self.next - 1 } else { self.source.header()?.revision };
        let source = Reader::new(&self.source, revision);
        let copy = Reader { is_optional: !self.plan.prunes, ..Reader::new(&self.destination, 0) };
        let (mut batch, mut batch_bytes, mut surplus, mut example) = (Vec::new(), 0, 0u64, None);
        walk(&source, &copy, |(name, wanted, found)| {
            if wanted.as_ref().is_some_and(|kv| kv.mod_revision == revision) {
                self.source.witness.replace(wanted.clone());
            }
            match (&wanted, found) {
                // A lease at the destination would delete the key there.
                (Some(wanted), Some(found)) if wanted.value == found.value && found.lease == 0 => {
                    // etcdctl's count begins with the number of all keys.
                    self.progress.count(usize::from(self.next == 0));
                    return Ok(());
                }
                (None, Some(found)) if !self.may_delete(&source) => {
                    surplus += 1;
                    example.get_or_insert_with(|| shown(&found.key));
                    return Ok(());
                }
                _ => {}
            }
            let change = self.destination.change(&name, wanted.as_ref().map(|kv| &kv.value));
            if batch.len() == self.plan.ops_max || batch_bytes + change.encoded_len() > WRITE_BYTES {
                self.flush(&mut batch)?;
                batch_bytes = 0;
            }
            batch_bytes += change.encoded_len();
            batch.push(change);
            Ok(())
        })?;
        self.flush(&mut batch)?;
        if let Some(key) = example.filter(|_| !self.source.is_in_doubt.get()) {
            let advice = match self.was_empty.get() {
                true => "The source was empty, so this run does not prune; `del` deletes them",
                false => "They stay; --prune deletes them",
            };
            say_error(&format!("Warning: keys that only the destination has: {surplus}, such as {key}. {advice}."));
        }
        self.next = revision + 1;
        Ok(())
    }

    /// An empty source has probably lost its data, and its first new keys do not disprove that.
    fn may_delete(&self, source: &Reader<'_>) -> bool {
        self.was_empty.update(|was| was || source.total.get() == 0);
        self.plan.prunes && !self.was_empty.get() && !self.source.is_in_doubt.get()
    }
}

impl<'a> Reader<'a> {
    fn new(side: &'a Side, revision: i64) -> Reader<'a> {
        Reader { side, revision: revision.into(), limit: 16.into(), total: 0.into(), is_optional: false }
    }

    fn keys(&self) -> Keys<'_> {
        self.side.begin_comparison();
        Keys::new(self.side.all().key, self.side.prefix.len(), |key| self.page(key))
    }

    fn page(&self, key: Bytes) -> Result<Page, Failure> {
        let side = self.side;
        loop {
            let (limit, revision) = (self.limit.get(), self.revision.get());
            match side.range(RangeRequest { key: key.clone(), limit, revision, ..side.all() }) {
                Ok(page) => {
                    let fitting = limit * PAGE_BYTES / page.encoded_len().max(1) as i64;
                    self.limit.set(fitting.clamp(1, PAGE_KEYS.min(2 * limit)));
                    self.total.update(|total| total.max(page.count as u64));
                    if page.kvs.is_empty() && self.total.get() > 0 {
                        self.total.set(side.range(RangeRequest { count_only: true, ..side.all() })?.count as u64);
                    }
                    return Ok((page.kvs, page.more));
                }
                Err(why) if says(&why, TOO_LARGE) && limit > 1 => self.limit.set((limit / 16).max(1)),
                Err(why) if (says(&why, COMPACTED) || says(&why, FUTURE)) && revision > 0 => self.revision.set(0),
                Err(why) if says(&why, DENIED) && self.is_optional => {
                    say_error("Warning: the destination's user may not read the copy, so all keys are written.");
                    return Ok(Page::default());
                }
                Err(why) => return Err(why),
            }
        }
    }
}

fn walk(
    source: &Reader<'_>,
    copy: &Reader<'_>,
    mut visit: impl FnMut(Pair) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (mut wanted, mut found, mut stages, mut done) = (source.keys(), copy.keys(), Stages::default(), 0);
    while let Some(pair) = wanted.next_with(&mut found)? {
        done += u64::from(pair.1.is_some());
        stages.share("comparing", done, source.total.get());
        visit(pair)?;
    }
    Ok(())
}
