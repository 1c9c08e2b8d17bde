//! Watching keys: decides which watcher receives which of the changes that the apply machine publishes.
//!
//! [`Watchers`] is a synchronous state machine, like those of consensus and apply. It holds the streams and their
//! watchers, and knows which watchers are synced and which are behind. It reads no clock, never blocks and keeps no
//! view. A member runs one [`Watchers`] on each thread that serves clients. Its guarantees are:
//!
//! * A watcher receives every change of its keys from its first revision on, exactly once and in order. All changes
//!   of a revision come in one response, unless the client has asked for fragments. If the next changes of a watcher
//!   were compacted or cannot be read, the watcher is canceled, and its client is notified.
//! * Each revision has a response of its own, because widespread clients read only a response's first event. As in
//!   etcd, a watcher that begins in the past gets several revisions together, until it has first caught up.
//! * The data that waits to be sent is limited, for each stream and in total. When a stream is full, its watchers
//!   fall behind, but other streams continue. Once the stream has capacity again, its watchers catch up from a view,
//!   one bounded step at a time.
//! * The header of a response with events, or of a progress notification, never has a revision that is ahead of the
//!   watcher: all changes up to this revision have been sent to it, except for fragments that still follow.
//!
//! ```text
//!   Request ──▶ created ──▶ synced ◀──────────────┐          Published: events for synced watchers
//!                  │          │ stream is full,   │          CatchUp: a step of history for watchers behind
//!                  │          ▼ or revisions missed          Taken: capacity in a stream
//!                  └──────▶ behind ──CatchUp──────┘
//!                             │ history is compacted
//!                             ▼
//!                         canceled, with the oldest revision that is left
//! ```
//!
//! # The way of an event in a server
//!
//! 1. Apply publishes the changes of a transaction together with the view. Keys and values are those of the log entry,
//!    without a copy.
//! 2. The [`Feed`] queues the view for the workers that watch one of its keys, and only these are woken. A worker with
//!    more than 10,000 changes waiting gets only the newest view, and its watchers catch up from that view.
//! 3. The worker finds the watchers of each key, and builds the events once for each group of identical watchers. If
//!    that would take more than 100,000 matches between changes and overlapping groups, or 64 MiB of previous values,
//!    the watchers become unsynced and are served in steps.
//! 4. Responses wait in the stream's queue, which holds at most 1 MiB for a stream and 256 MiB for a worker. Up to four
//!    responses of 1 MiB or more are exempt from the stream's limit, if their watchers have kept up and the other
//!    streams hold less than 64 MiB.
//! 5. A watcher whose stream is full becomes unsynced, and costs nothing until the queue has space. It then reads the
//!    history from the newest view in chunks of 512 rows or 512 KiB. Watchers that need the same rows share a chunk. If
//!    compaction overtakes a watcher, the watcher is canceled with `compact_revision`.
//!    A watcher of few keys that begins in the past takes its changes from the key index instead.
//!    The rows of a watcher that catches up alone stay packed, until its client takes them.
//! 6. The events of a revision that would take more than 4 MiB stay in the store, until the client takes them.
//!
//! # Surprises shared with etcd
//!
//! * A watcher that a compaction has canceled keeps its ID until the client cancels it. The header's revision is 0.
//! * Closing the request side of a stream does not end the stream.

mod account;
mod catch_up;
mod cursors;
mod deliver;
mod event;
mod feed;
mod groups;
mod intervals;
mod large;
mod machine;
mod outline;
mod replay;
mod response;
mod shield;
mod stalled;
mod subscriber;
mod unread;

pub use account::Account;
pub use feed::{BACKLOG_CHANGES, Feed};
pub use machine::{Effect, Input, Options, StreamId, Totals, Watchers};
pub use response::{Events, MaybeUnread, Response, What};
pub use subscriber::{Driver, Step, Subscriber};
pub use unread::Unread;
