//! Lockstep, a replacement for etcd: deterministic state machines, which are tested in simulation.
//!
//! This crate is the library's supported API. A path that a release has offered here keeps compiling in every later
//! release. The crates behind it, such as `lockstep-core` and `lockstep-server`, make no such promise.
//!
//! | to | use | feature |
//! | --- | --- | --- |
//! | drive a member from an event loop of your own | [`member`], with your own [`ports`] | |
//! | use the store or the log alone | [`mvcc`], [`wal`] | |
//! | read and write etcd's files | [`interop`] | |
//! | build and read etcd's messages | [`proto`] | |
//! | give these a folder of the file system | [`os::disk`] | `server` or `ctl` |
//! | start and stop members inside your program or test | [`embed`] | `server` |
//! | make your process a server or a proxy | [`server`], [`proxy`] | `server` |
//! | call a cluster | [`client`], with connections from [`net`] | `server` or `ctl` |
//! | run a command of `lockstepctl` | [`ctl`] | `ctl` |
//! | restore, import or inspect a data directory | [`offline`] | `ctl` |
//!
//! Both features are on by default. Without them, the library has no clock, socket or thread. The crate `lockstep-sim`
//! simulates whole clusters.
//!
//! # Examples
//!
//! These run with the tests. They also use the crates `prost` 0.14, `tempfile`, `tokio` and `tonic` 0.14.
//! `docs/library.md` in the source explains them.
//!
//! ## Embed members
//!
//! ```no_run
#![doc = include_str!("../examples/embed.rs")]
//! ```
//!
//! ## Use the store alone
//!
//! ```no_run
#![doc = include_str!("../examples/store.rs")]
//! ```
//!
//! ## Drive members from your own loop
//!
//! ```no_run
#![doc = include_str!("../examples/drive.rs")]
//! ```

mod released;

pub use lockstep_core::{CLUSTER_VERSION, ETCD_VERSION, VERSION};
#[doc(hidden)]
pub use lockstep_core::{mutation, sometimes};
pub use lockstep_proto as proto;

#[doc(hidden)]
pub use self::released::{base64, calendar, marks};
#[cfg(any(feature = "server", feature = "ctl"))]
pub use self::released::{client, net, os};
#[cfg(feature = "ctl")]
pub use self::released::{ctl, offline};
#[cfg(feature = "server")]
pub use self::released::{embed, proxy, server};
#[cfg(any(feature = "server", feature = "ctl"))]
#[doc(hidden)]
pub use self::released::{golang, pflag};
pub use self::released::{interop, member, mvcc, ports, wal};
#[cfg(any(feature = "server", feature = "ctl"))]
pub use lockstep_host::os::process::begin as begin_process;
