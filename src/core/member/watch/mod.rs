//! Watching keys: decides which watcher receives which of the changes that the apply machine publishes.
//!
//! [`Watchers`] is a synchronous state machine, like those of consensus and apply. It holds the streams and their
//! watchers, and knows which watchers are synced and which are behind. It reads no clock, never blocks and keeps no
//! view. The server runs one [`Watchers`] on each thread that serves clients, and the simulator runs one per
//! member. Its guarantees are:
//!
//! * A watcher receives every change of its keys from its first revision on, exactly once and in order. All changes
//!   of a revision come in one response, unless the client has asked for fragments. If the next changes of a watcher
//!   were compacted or cannot be read, the watcher is canceled, and its client is notified.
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

mod catch_up;
mod cursors;
mod deliver;
mod groups;
mod intervals;
mod machine;
mod response;
mod shield;

pub use machine::{Effect, Input, Options, StreamId, Totals, Watchers};
pub use response::{Events, Response, What};
