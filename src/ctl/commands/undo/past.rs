//! Past changes, as a watch of the cluster reports them.

use std::time::Duration;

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

/// A put or a deletion.
pub(super) struct Written {
    pub kv: KeyValue,
    pub is_deletion: bool,
    pub unix_ms: Option<u64>,
}

/// Passes the events of a watch to `take`, up to revision `until`. If the watch begins before the last compaction,
/// returns the revision of that compaction.
pub(super) fn events(
    client: &Client,
    request: WatchCreateRequest,
    until: i64,
    take: &mut dyn FnMut(Written),
) -> Result<Option<i64>, Failure> {
    if request.start_revision > until {
        return Ok(None);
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
                return Ok(Some(watched.compact_revision));
            }
            if watched.canceled || watched.error.is_some() {
                return Err(failed(watched.error.unwrap_or(watched.cancel_reason)));
            }
            let progress = watched.is_progress_notify().then_some(watched.header.revision);
            let reached = watched.events.last().map(revision_of).or(progress);
            watched.events.into_iter().filter(|event| revision_of(event) <= until).map(written).for_each(&mut *take);
            if reached >= Some(until) {
                return Ok(None);
            }
            silent = Duration::ZERO;
        }
        Err(failed(format!("the server has sent no events and no progress for {} s", SILENCE.as_secs())))
    })
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn written(event: Event) -> Written {
    Written { is_deletion: event.r#type() == EventType::Delete, kv: event.kv.unwrap_or_default(), unix_ms: None }
}
