//! Compares the keys and values of both sides, page by page, and prints the difference for `--check`.
//!
//! A side is read at one revision. If that is compacted meanwhile, the remaining pages are read at the newest one, so
//! each comparison ends. The watch then finds its revision compacted, too, and asks for another comparison.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::RangeRequest;
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;
use tokio::time::{Instant, sleep};

use super::Mirror;
use super::side::{DENIED, Side};
use crate::client::block_on;
use crate::commands::difference::{COMPACTED, FUTURE, Keys, Page, Pair, TOO_LARGE, says};
use crate::commands::snapshot::failed;
use crate::commands::undo::shown;
use crate::progress::Stages;
use crate::{Failure, emit, say_error};

/// Pages grow up to these limits.
const PAGE_KEYS: i64 = 2_000;
const PAGE_BYTES: i64 = 1 << 20;
/// `--check` names this many keys.
const SHOWN_KEYS: usize = 20;
/// If at most so many keys differ, `--check` waits for changes that are on their way.
const AWAITED_KEYS: usize = 10_000;
const AWAIT_PAUSE: Duration = Duration::from_millis(100);
const KINDS: [&str; 3] = ["missing", "different", "surplus"];

/// Keys that a comparison has left as they are.
#[derive(Default)]
pub(super) struct Kept {
    count: u64,
    example: Option<String>,
}

/// Reads all mirrored keys of one side.
pub(super) struct Reader<'a> {
    side: &'a Side,
    /// 0 is the newest.
    revision: Cell<i64>,
    limit: Cell<i64>,
    /// The number of keys at the first page. 0 if all were deleted since.
    pub(super) total: Cell<u64>,
    /// Whether keys that the user may not read count as missing.
    is_optional: bool,
}

impl Mirror {
    /// `--check`. The copy is read at an earlier moment than the source, so a running mirror is never ahead.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let (copy_revision, revision) = (self.destination.header()?.revision, self.source.header()?.revision);
        let (source, copy) = (Reader::new(&self.source, revision), Reader::new(&self.destination, copy_revision));
        self.source.reached.set(revision);
        self.destination.reached.set(copy_revision);
        let (mut equal, mut counts, mut differing, mut lasting) = (0u64, [0; 3], Vec::new(), Kept::default());
        walk(&source, &copy, |(name, wanted, found)| {
            let kind = match (&wanted, &found) {
                _ if is_copy(wanted.as_ref(), found.as_ref(), &mut lasting) => {
                    equal += 1;
                    return Ok(());
                }
                (_, None) => 0,
                (Some(_), _) => 1,
                (None, _) => 2,
            };
            counts[kind] += 1;
            if differing.len() < AWAITED_KEYS {
                differing.push((kind, name.to_vec()));
            }
            Ok(())
        })?;
        if counts.iter().sum::<usize>() == differing.len() {
            let deadline = self.source.client.deadline();
            while !differing.is_empty() && Instant::now() < deadline {
                block_on(async { sleep(AWAIT_PAUSE).await });
                let arrived = self.arrived(&differing, revision, deadline, &mut lasting)?;
                for ((kind, name), has_arrived) in std::mem::take(&mut differing).into_iter().zip(arrived) {
                    match has_arrived {
                        true => (counts[kind], equal) = (counts[kind] - 1, equal + 1),
                        false => differing.push((kind, name)),
                    }
                }
            }
        }
        let mut text = String::new();
        for (kind, name) in differing.iter().take(SHOWN_KEYS) {
            text += &format!("{} {}\n", KINDS[*kind], shown(&self.destination.change(name, None).key));
        }
        if let Some(side) = self.side_in_doubt() {
            return Err(failed(format!("the {} was interrupted during the comparison: run it again", side.name)));
        }
        if equal == 0 && counts == [0; 3] {
            say_error("Warning: both sides are empty. Check the endpoints and --prefix.");
        }
        let advice = "Their copies outlast the mirror, and keep locks held. Before a move, let their leases end";
        lasting.warn("have a lease at the source", advice);
        let [missing, different, surplus] = counts;
        let later = if source.revision.get() == 0 { " and, after a compaction, later ones" } else { "" };
        text += &format!("{equal} keys equal, {missing} missing, {different} different, {surplus} surplus");
        emit(format!("{text}, at the source's revision {revision}{later}\n").as_bytes());
        if counts == [0; 3] { Ok(()) } else { Err(failed("the destination differs from the source")) }
    }

    /// For each key: whether its copy now has a state that the source has had at the revision `since`, or later.
    fn arrived(
        &self,
        keys: &[(usize, Vec<u8>)],
        since: i64,
        deadline: Instant,
        lasting: &mut Kept,
    ) -> Result<Vec<bool>, Failure> {
        let mut arrived = Vec::new();
        for keys in keys.chunks(self.plan.ops_max) {
            let read = |side: &Side| side.read_all(&Vec::from_iter(keys.iter().map(|it| side.change(&it.1, None).key)));
            for (found, mut wanted) in read(&self.destination)?.into_iter().zip(read(&self.source)?) {
                // The copy of a key that changes all the time is never the newest.
                arrived.push(loop {
                    if is_copy(wanted.as_ref(), found.as_ref(), lasting) {
                        break true;
                    }
                    let newer = wanted.filter(|kv| kv.mod_revision > since && Instant::now() < deadline);
                    let Some(KeyValue { key, mod_revision, .. }) = newer else { break false };
                    wanted =
                        match self.source.range(RangeRequest { key, revision: mod_revision - 1, ..Default::default() })
                        {
                            Err(why) if says(&why, COMPACTED) => break false,
                            earlier => earlier?.kvs.pop(),
                        };
                });
            }
        }
        Ok(arrived)
    }
}

impl Kept {
    pub(super) fn add(&mut self, change: &KeyValue) {
        self.count += 1;
        self.example.get_or_insert_with(|| shown(&change.key));
    }

    pub(super) fn warn(&self, which: &str, advice: &str) {
        if let Some(key) = &self.example {
            say_error(&format!("Warning: keys that {which}: {}, such as {key}. {advice}.", self.count));
        }
    }
}

impl<'a> Reader<'a> {
    pub(super) fn new(side: &'a Side, revision: i64) -> Reader<'a> {
        Reader { side, revision: revision.into(), limit: 16.into(), total: 0.into(), is_optional: false }
    }

    /// Reads the newest keys of the copy. Unless `is_needed`, a user who may only write finds none.
    pub(super) fn of_copy(side: &'a Side, is_needed: bool) -> Reader<'a> {
        Reader { is_optional: !is_needed, ..Reader::new(side, 0) }
    }

    fn keys(&self) -> Keys<'_> {
        Keys::new(self.side.all().key, self.side.prefix.len(), |key| self.page(key))
    }

    /// Reads all keys, and returns how often they were overwritten.
    pub(super) fn count_updates(&self) -> Result<i64, Failure> {
        let mut updates = 0;
        self.each(|kv| updates += kv.version - 1).map(|()| updates)
    }

    pub(super) fn each(&self, mut visit: impl FnMut(&KeyValue)) -> Result<(), Failure> {
        let (mut keys, mut none) = (self.keys(), Keys::new(Bytes::new(), 0, |_| Ok(Page::default())));
        while let Some((_, Some(kv), _)) = keys.next_with(&mut none)? {
            visit(&kv);
        }
        Ok(())
    }

    fn page(&self, key: Bytes) -> Result<Page, Failure> {
        let side = self.side;
        loop {
            let (limit, revision) = (self.limit.get(), self.revision.get());
            match side.range(RangeRequest { key: key.clone(), limit, revision, ..side.all() }) {
                Ok(page) => {
                    page.kvs.iter().for_each(|kv| side.remember(kv));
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
                    if !side.is_blind.replace(true) {
                        say_error(
                            "Warning: the destination's user may not read the copy, so all keys count as missing, and \
                             the writes of other clients are not protected.",
                        );
                    }
                    return Ok(Page::default());
                }
                Err(why) => return Err(why),
            }
        }
    }
}

/// A lease at the destination would delete the key there. `lasting` gets a copy that lacks the lease of its original.
fn is_copy(wanted: Option<&KeyValue>, found: Option<&KeyValue>, lasting: &mut Kept) -> bool {
    let (Some(wanted), Some(found)) = (wanted, found) else { return wanted.is_none() && found.is_none() };
    let is_equal = wanted.value == found.value && (found.lease == 0 || wanted.lease != 0);
    if is_equal && wanted.lease != 0 && found.lease == 0 {
        lasting.add(found);
    }
    is_equal
}

pub(super) fn walk(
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
