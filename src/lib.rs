//! Lockstep, a replacement for etcd: deterministic state machines, which are tested in simulation.
//!
//! A module depends only on modules below it in this list, which `tests/tidy.rs` enforces:
//!
//! ```text
//! proxy/              etcd's proxies, which use the server's connections, pages and log
//! server/   ctl/      the asynchronous code: sockets, files, clocks, threads
//! offline/            tools for data directories of stopped members and for certificates, used by `ctl`
//! client/             a client of etcd's API, used by `ctl` and `proxy`, and by `server` for discovery
//! net/                addresses and connections
//! os/                 the operating system: files, limits, error texts
//! pflag.rs            command lines as those of etcdctl and of etcd's proxies
//! golang/             Go's text formats, as etcd and etcdctl print them
//! member/             one member as synchronous state machines: step(now, input) -> effects
//! interop/            etcd's files: its database, snapshots and write-ahead log
//! mvcc/               revisions, the key index and views; the store, which uses redb
//! wal/                the write-ahead log
//! ports/              Clock, Network, Disk, Dice: a member's interfaces to its environment
//! ```
//!
//! Every module may use [`calendar`] for dates, and [`mod@mutation`] and [`marks`], with which the simulator checks how
//! thorough its tests are. Without the feature `simulation`, the last two add nothing to the program.

#[macro_use]
pub mod mutation;
mod mutation_groups;
#[macro_use]
pub mod marks;

pub mod base64;
pub mod calendar;
#[cfg(any(feature = "server", feature = "ctl"))]
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
pub mod client;
#[cfg(feature = "ctl")]
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
pub mod ctl;
#[cfg(any(feature = "server", feature = "ctl"))]
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
pub mod golang;
pub mod interop;
pub mod member;
pub mod mvcc;
#[cfg(any(feature = "server", feature = "ctl"))]
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
pub mod net;
#[cfg(feature = "ctl")]
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
pub mod offline;
#[cfg(any(feature = "server", feature = "ctl"))]
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
pub mod os;
#[cfg(any(feature = "server", feature = "ctl"))]
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
pub mod pflag;
pub mod ports;
#[cfg(feature = "server")]
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
pub mod proxy;
#[cfg(feature = "server")]
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
pub mod server;
pub mod wal;

pub use lockstep_proto as proto;

/// The etcd release whose API, errors and defaults this build implements.
pub const ETCD_VERSION: &str = "3.7.5";
/// The cluster version when all members run this build.
pub const CLUSTER_VERSION: &str = "3.7.0";
/// The version of Lockstep itself.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
