//! Past changes, as a watch of the cluster reports them, or as a store has them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{self, RangeOptions, Read, Revision};
use lockstep_host::client::watch::Watches;
use lockstep_proto::etcdserverpb::WatchCreateRequest;
use lockstep_proto::mvccpb::event::EventType;
use lockstep_proto::mvccpb::{Event, KeyValue};
use tokio::time::timeout;

use crate::Failure;
use crate::client::{Client, block_on};
use crate::commands::snapshot::failed;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// A server that sends neither events nor progress for this long is given up.
const SILENCE: Duration = Duration::from_secs(60);
const PAGE_ROWS: usize = 1_000;
const PAGE_BYTES: usize = 8 << 20;

/// A put or a deletion.
pub(crate) struct Written {
    pub kv: KeyValue,
    pub is_deletion: bool,
    pub unix_ms: Option<u64>,
    /// Only the log of an archive tells it.
    pub user: Option<Arc<str>>,
    pub previous: PreviousValue,
}

/// Where the value is that a write has replaced.
pub(crate) enum PreviousValue {
    Unknown,
    Sent(Bytes),
    InStore(Arc<View>),
}

/// How a watch has ended.
pub(super) enum End {
    /// All events up to this revision were passed on.
    Reached(i64),
    /// The watch has begun before this compaction.
    Compacted(i64),
}

impl Written {
    pub(super) fn new(kv: KeyValue, is_deletion: bool) -> Written {
        Written { kv, is_deletion, unix_ms: None, user: None, previous: PreviousValue::Unknown }
    }

    /// `None` if there was none, or if it is compacted.
    pub(super) fn previous_value(&self) -> Option<Bytes> {
        match &self.previous {
            PreviousValue::Sent(value) => Some(value.clone()),
            PreviousValue::InStore(view) if self.kv.version > 1 => {
                let options = RangeOptions { rev: self.kv.mod_revision - 1, ..RangeOptions::default() };
                view.range(&self.kv.key, b"", options).ok()?.kvs.pop().map(|kv| kv.value)
            }
            _ => None,
        }
    }
}

/// Passes the events of a watch to `take`, up to revision `until`, or to the end of the response in which `take`
/// returns `false`.
pub(super) fn events(
    client: &Client,
    request: WatchCreateRequest,
    until: i64,
    take: &mut dyn FnMut(Written) -> bool,
) -> Result<End, Failure> {
    if request.start_revision > until {
        return Ok(End::Reached(until));
    }
    block_on(async {
        let watches = Watches::of(client);
        let (mut watch, mut silent) = (watches.watch(request), Duration::ZERO);
        while silent < SILENCE {
            let Ok(watched) = timeout(PROGRESS_INTERVAL, watch.recv()).await else {
                watches.request_progress();
                silent += PROGRESS_INTERVAL;
                continue;
            };
            let watched = watched.ok_or_else(|| failed("the watch has ended"))?;
            if watched.compact_revision > 0 {
                return Ok(End::Compacted(watched.compact_revision));
            }
            if watched.canceled || watched.error.is_some() {
                return Err(failed(watched.error.unwrap_or(watched.cancel_reason)));
            }
            let progress = watched.is_progress_notify().then_some(watched.header.revision);
            let reached = watched.events.last().map(revision_of).or(progress);
            let mut goes_on = true;
            for event in watched.events.into_iter().filter(|event| revision_of(event) <= until) {
                let is_deletion = event.r#type() == EventType::Delete;
                let previous = event.prev_kv.map_or(PreviousValue::Unknown, |kv| PreviousValue::Sent(kv.value));
                goes_on &= take(Written { previous, ..Written::new(event.kv.unwrap_or_default(), is_deletion) });
            }
            if let Some(reached) = reached.filter(|reached| *reached >= until || !goes_on) {
                return Ok(End::Reached(reached.min(until)));
            }
            silent = Duration::ZERO;
        }
        Err(failed(format!("the server has sent no events and no progress for {} s", SILENCE.as_secs())))
    })
}

/// Passes on the changes in a store from `next` on, and moves `next` behind them.
pub(super) fn rows(view: &Arc<View>, next: &mut Revision, take: &mut dyn FnMut(Written)) -> Result<(), read::Error> {
    *next = Revision { main: view.compact_rev(), sub: 0 }.max(*next);
    loop {
        let rows = view.rows_within(*next, PAGE_ROWS, PAGE_BYTES)?.rows;
        let Some(last) = rows.last() else { return Ok(()) };
        *next = Revision { sub: last.revision.sub + 1, ..last.revision };
        for row in &rows {
            let previous = PreviousValue::InStore(view.clone());
            take(Written { previous, ..Written::new(row.decode()?, row.is_tombstone()) });
        }
    }
}

/// The write that a store's last compaction has left of a key.
pub(super) fn oldest(view: &View, key: &[u8]) -> Result<Option<Written>, read::Error> {
    let options = RangeOptions { rev: view.compact_rev().max(1), ..RangeOptions::default() };
    Ok(view.range(key, b"", options)?.kvs.pop().map(|kv| Written::new(kv, false)))
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
