//! Bugs in watches.

rows! {
    /// A manual progress request is answered although watchers of the stream are still catching up. So a client
    /// resumes after events that it never received. No fault is needed: watchers that start in the past, and slow
    /// readers, are enough.
    ProgressAhead "progress-ahead" {
        about: "watchers that are still catching up receive progress notifications",
        source: "etcd #15220",
        checkers: &["watches"],
        trigger: &[],
        knobs: [],
    }

    /// All watchers that catch up together receive the whole batch of events, so a watcher that was further ahead
    /// receives old revisions again. No fault is needed: watchers that are behind by different amounts are enough.
    WatchGoesBack "watch-goes-back" {
        about: "a watcher that catches up with others receives events from before its own position",
        source: "etcd promises that events are ordered",
        checkers: &["watches"],
        trigger: &[],
        knobs: [],
    }

    /// Events for a stream with a full buffer are dropped, but its watcher counts as synced. A slow reader is enough.
    SlowStreamLosesEvents "slow-stream-loses-events" {
        about: "events for a stream whose buffer is full are dropped",
        source: "etcd promises that a watch drops no event",
        checkers: &["watches"],
        trigger: &[],
        knobs: [("watch_stream_bytes", 256)],
    }

    /// A watcher whose next revision was compacted is not canceled. It continues with the history that is left, and
    /// misses events. No fault is needed: a client that compacts is enough.
    CompactionLosesEvents "compaction-loses-events" {
        about: "a watcher continues after a compaction that removed events it had not received",
        source: "etcd promises to cancel a compacted watcher",
        checkers: &["watches"],
        trigger: &[],
        knobs: [("watch_stream_bytes", 256), ("watch_catch_up_rows", 1)],
    }

    /// A watcher that is to start at a future revision receives all events from now on. No fault is needed.
    FutureWatchBeginsNow "future-watch-begins-now" {
        about: "a watch from a future revision receives earlier events",
        source: "etcd promises that a watch begins at its start revision",
        checkers: &["watches"],
        trigger: &[],
        knobs: [],
    }

    /// The last event of a txn with several changes is published twice. No fault is needed.
    TxnEventTwice "txn-event-twice" {
        about: "the last event of a txn is published twice",
        source: "etcd promises that events are unique",
        checkers: &["watches"],
        trigger: &[],
        knobs: [],
    }
}
