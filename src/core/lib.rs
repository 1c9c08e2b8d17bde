//! The deterministic core of a member: consensus, log and store as synchronous state machines. The server drives them
//! from threads, and the simulator from one event loop.
//!
//! Nothing here has a clock, a file, a socket, a thread or a random number that was not seeded. The crate cannot name
//! an asynchronous runtime or the system calls, because it does not depend on them. `src/core/clippy.toml` and
//! `tests/tidy.rs` ban what `std` offers.
//!
//! A module uses only modules below it in this list, which `tests/tidy.rs` enforces:
//!
//! ```text
//! member    one member as synchronous state machines: step(now, input) -> effects
//! interop   etcd's files: its database, snapshots and write-ahead log
//! mvcc      revisions, the key index and views; the store, which uses redb
//! wal       the write-ahead log
//! ports     Clock, Network, Disk, Dice, Bucket: a member's interfaces to its environment
//! ```
//!
//! Every module may use [`calendar`] for dates, [`base64`], [`encoding`], [`bit_flip`], and three modules for the
//! simulator:
//! [`mod@mutation`], [`marks`] and `tunable`. Without the feature `simulation`, no mutation is compiled in.
//!
//! # Assertions
//!
//! A member that stops is better than one that writes wrong data, so release builds assert these invariants, too. Each
//! check takes constant time, or shares a lookup that is done anyway.
//!
//! * **consensus:** terms ascend, and each has one vote; an applied entry is never overwritten; the log is released
//!   only below the store's durable index.
//! * **log:** records and indexes have no gaps; a write stays within its segment; a mark follows only durable data; a
//!   released segment has no needed entry.
//! * **revisions:** a new row has the next revision; a batch has whole transactions and all their tombstones; views
//!   never go back; a compaction leaves later rows.
//! * **space:** values are durable before their stubs; a value stays within its free blocks; a block is freed once,
//!   when neither a reader nor a recovery needs it.
//!
//! An assertion compares only the member's own state. An invalid request, message or file causes an error instead.
//!
//! The store catches panics, because redb panics on some kinds of damage. A failed assertion in the store therefore
//! becomes an error with the words `bug in Lockstep`: a commit then stops the member, and a defragmentation is
//! abandoned.
#![forbid(unsafe_code)]

#[macro_use]
pub mod mutation;
#[macro_use]
pub mod marks;

pub mod base64;
pub mod bit_flip;
pub mod calendar;
pub mod encoding;
pub mod interop;
pub mod member;
pub mod mvcc;
pub mod ports;
pub mod tunable;
pub mod wal;

pub use self::mutation::catalogue::Mutation;

/// The etcd release whose API, errors and defaults this build implements.
pub const ETCD_VERSION: &str = "3.7.5";
/// The cluster version when all members run this build.
pub const CLUSTER_VERSION: &str = "3.7.0";
/// The version of Lockstep itself.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Whether to assert what a server need not stop for, or has no time for. CI and the simulator do.
const EXTRA_CHECKS: bool = cfg!(any(debug_assertions, feature = "simulation"));
