//! What the history says about a deletion: when it began, when it ended, and which encrypted values it took along.

use std::collections::HashMap;

use bytes::Bytes;
use lockstep_core::member::archive::catalog::{Plan, Target};
use lockstep_core::mvcc::View;
use lockstep_proto::etcdserverpb::WatchCreateRequest;
use lockstep_proto::etcdserverpb::watch_create_request::FilterType;

use super::super::archived::Archived;
use super::super::past::{self, End, Written};
use super::super::states::{self, State};
use crate::Failure;
use crate::client::Client;
use crate::commands::widen;
use crate::kubernetes::value::StoredValue;
use crate::offline::replay;
use crate::progress::Stages;

/// The garbage collector has finished with a deleted owner after this time.
const QUIET_SECONDS: u32 = 30;
/// It works on for at least this long after each encrypted value that it has deleted.
const GAP_SECONDS: u32 = 12;
/// Revisions have no times, so the renewals of these keys are the clock. Each is a prefix, with its interval in
/// seconds.
const HEARTBEATS: [(&str, u32); 3] =
    [("leases/kube-system/kube-controller-manager", 2), ("leases/kube-system/apiserver-", 10), ("masterleases/", 10)];

/// Follows the writes of one key, to find where its last deletion began.
#[derive(Default)]
pub(crate) struct DeletionSearch {
    /// The last value, unless it was Terminating or has been deleted since.
    intact: Option<StoredValue>,
    /// The revision before the last deletion began, and the value then.
    pub found: Option<(i64, StoredValue)>,
    /// The revision before an earlier deletion.
    pub earlier: Option<i64>,
}

/// The writes of a cluster after some revision.
pub(crate) struct LaterWrites<'a> {
    pub client: &'a Client,
    /// The archive and timeline that have the compacted ones.
    pub archive: Option<(&'a Archived, u64)>,
    /// `None` if the old state is of another history.
    pub since: Option<i64>,
    pub until: i64,
}

impl DeletionSearch {
    pub(crate) fn in_cluster(client: &Client, key: &Bytes) -> Result<DeletionSearch, Failure> {
        let (until, mut since) = (states::revision_of(client, key.clone(), 0)?, 0);
        loop {
            let mut search = DeletionSearch::default();
            let oldest = if since == 0 { None } else { State::Cluster(client, since).value(key)? };
            search.intact = oldest.map(|value| StoredValue::of(&value, true)).filter(|it| !it.is_terminating());
            let request = WatchCreateRequest { key: key.to_vec(), start_revision: since + 1, ..Default::default() };
            match past::events(client, request, until, &mut |written| search.follow(&written))? {
                End::Reached(_) => return Ok(search),
                End::Compacted(revision) => since = revision,
            }
        }
    }

    /// Begins at the newest snapshot, and goes back twice as far each time.
    pub(crate) fn in_archive(
        archive: &Archived,
        newest: &Plan,
        key: &Bytes,
        stages: &mut Stages,
    ) -> Result<DeletionSearch, Failure> {
        let mut count = 1;
        loop {
            let mut search = DeletionSearch::default();
            let since = newest.snapshots[newest.snapshots.len().saturating_sub(count)].moment.revision;
            let oldest = |view: &View| Ok(past::oldest(view, key).map_err(replay::Error::from)?);
            archive.walk(newest, since, &oldest, stages, &mut |written| {
                _ = written.kv.key == key && search.follow(&written)
            })?;
            if search.found.is_some() || count >= newest.snapshots.len() {
                return Ok(search);
            }
            count *= 2;
        }
    }

    /// Returns true, to go on.
    fn follow(&mut self, written: &Written) -> bool {
        let value = (!written.is_deletion).then(|| StoredValue::of(&written.kv.value, true));
        let before = std::mem::replace(&mut self.intact, value.filter(|value| !value.is_terminating()));
        if let (Some(before), None) = (before, &self.intact) {
            self.earlier = self.found.replace((written.kv.mod_revision - 1, before)).map(|(revision, _)| revision);
        }
        true
    }
}

impl LaterWrites<'_> {
    /// A revision by which all keys for which `returns` is true had been deleted for the last time. If the deletions
    /// are compacted, that is the compaction's.
    pub(super) fn deleted_by(&self, registry: &[u8], returns: &dyn Fn(&[u8]) -> bool) -> Result<i64, Failure> {
        let mut since = self.since.unwrap_or(1);
        loop {
            let mut last = since;
            let request = WatchCreateRequest { filters: vec![FilterType::Noput as i32], ..watch_of(registry, since) };
            let end = past::events(self.client, request, self.until, &mut |written| {
                last = if returns(&written.kv.key) { written.kv.mod_revision } else { last };
                true
            })?;
            match end {
                // A watch can begin at the revision of a compaction, but a read cannot precede it.
                End::Reached(_) if states::is_compacted_at(self.client, registry, last)? => return Ok(last + 1),
                End::Reached(_) => return Ok(last),
                End::Compacted(revision) => since = revision,
            }
        }
    }

    /// An encrypted value does not tell its owner. This takes those out of `candidates` that were deleted while the
    /// garbage collector was at work on the keys for which `returns` is true. Without the history, it takes none.
    pub(super) fn take_collected(
        &self,
        registry: &[u8],
        returns: &dyn Fn(&[u8]) -> bool,
        candidates: &mut HashMap<Bytes, usize>,
        stages: &mut Stages,
    ) -> Result<Vec<usize>, Failure> {
        let Some(since) = self.since.filter(|_| !candidates.is_empty()) else { return Ok(Vec::new()) };
        // The seconds since the last deletion, by each clock. `None` if the collector is not at work.
        let (mut quiet, mut collected) = (None::<HashMap<Bytes, u32>>, Vec::new());
        let mut follow = |Written { kv, is_deletion, .. }: Written| {
            let Some(name) = kv.key.strip_prefix(registry).filter(|_| kv.mod_revision > since) else { return true };
            if returns(&kv.key) && (is_deletion || StoredValue::of(&kv.value, true).is_terminating()) {
                quiet = Some(HashMap::new());
            } else if let Some(clocks) = &mut quiet {
                if let Some((_, interval)) = HEARTBEATS.iter().find(|(prefix, _)| name.starts_with(prefix.as_bytes())) {
                    let seconds = clocks.entry(kv.key.clone()).or_default();
                    *seconds += interval;
                    if *seconds >= QUIET_SECONDS {
                        quiet = None;
                    }
                } else if is_deletion && let Some(position) = candidates.remove(&kv.key) {
                    collected.push(position);
                    clocks.values_mut().for_each(|seconds| *seconds = (QUIET_SECONDS - GAP_SECONDS).min(*seconds));
                }
            }
            !candidates.is_empty()
        };
        let end = past::events(self.client, watch_of(registry, since), self.until, &mut follow)?;
        if let (End::Compacted(_), Some((archive, timeline))) = (end, self.archive) {
            let newest = archive.plan(Some(timeline), Target::Newest)?;
            archive.walk(&newest, since, &|_| Ok(None), stages, &mut |written| _ = follow(written))?;
        }
        Ok(collected)
    }
}

fn watch_of(registry: &[u8], since: i64) -> WatchCreateRequest {
    let (key, range_end) = widen(registry, None, true, false);
    WatchCreateRequest {
        key: key.to_vec(),
        range_end: range_end.to_vec(),
        start_revision: since + 1,
        ..Default::default()
    }
}
